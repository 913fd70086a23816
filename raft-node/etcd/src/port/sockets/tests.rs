use std::os::unix::net;

use tokio::io::AsyncWriteExt as _;

use super::*;

/// As etcd's flags are translated.
fn urls(list: &str) -> Vec<Listen> {
    let url = |url: &str| {
        let (scheme, address) = url.split_once("://").unwrap();
        let address: SocketAddr = address.parse().unwrap();
        let is_dual_stack = address.ip().is_unspecified();
        Listen { address: Address::Tcp(address), is_dual_stack, has_tls: scheme == "https", serves_grpc: true }
    };
    list.split(',').map(url).collect()
}

fn at_path(path: &Path) -> [Listen; 1] {
    [Listen { address: Address::Unix(path.to_owned()), is_dual_stack: false, has_tls: false, serves_grpc: true }]
}

#[test]
fn urls_that_overlap_share_the_socket_of_the_widest() {
    for (list, expected) in [
        ("http://127.0.0.1:1,http://0.0.0.0:1,http://[::1]:1", vec![("0.0.0.0:1", 3)]),
        ("http://0.0.0.0:1,https://[::]:1", vec![("[::]:1", 2)]),
        ("http://127.0.0.1:1,https://127.0.0.1:1,http://127.0.0.2:1", vec![("127.0.0.1:1", 2), ("127.0.0.2:1", 1)]),
        ("http://127.0.0.1:1,http://0.0.0.0:2", vec![("127.0.0.1:1", 1), ("0.0.0.0:2", 1)]),
    ] {
        let urls = urls(list);
        let groups = merge(&urls).into_iter().map(|(widest, group)| (widest.address.to_string(), group.len()));
        assert!(groups.eq(expected.into_iter().map(|(widest, count)| (widest.to_owned(), count))), "{list}");
    }
}

#[tokio::test]
async fn merging_opens_no_address_without_tls_that_was_meant_to_have_it() {
    let plain = b'G';
    for (list, dialled, first_byte, has_tls) in [
        ("https://0.0.0.0:0,http://127.0.0.1:0", "127.0.0.1", plain, false),
        ("https://0.0.0.0:0,http://127.0.0.1:0", "127.0.0.1", TLS_HANDSHAKE, true),
        ("https://0.0.0.0:0,http://127.0.0.2:0", "127.0.0.1", plain, true),
        ("http://0.0.0.0:0,https://127.0.0.1:0", "127.0.0.1", plain, true),
        ("http://0.0.0.0:0,https://127.0.0.2:0", "127.0.0.1", TLS_HANDSHAKE, false),
        ("http://127.0.0.1:0,https://127.0.0.1:0", "127.0.0.1", plain, false),
        ("http://127.0.0.1:0,https://127.0.0.1:0", "127.0.0.1", TLS_HANDSHAKE, true),
    ] {
        let reserved = reserve(&urls(list)).unwrap();
        let listener = reserved[0].listen().unwrap();
        let mut client = TcpStream::connect((dialled, reserved[0].address().tcp().unwrap().port())).await.unwrap();
        client.write_u8(first_byte).await.unwrap();
        let accepted = listener.accept().await.unwrap();
        assert!(accepted.from.is_ipv4());
        assert_eq!(accepted.open().await.unwrap().has_tls, has_tls, "{list} {first_byte}");
    }
    let both = urls("http://0.0.0.0:1,https://[::]:1");
    assert!(allows_plain(&both, Ipv4Addr::LOCALHOST.into()) && !allows_plain(&both, Ipv6Addr::LOCALHOST.into()));
}

#[tokio::test]
async fn the_wildcard_takes_ipv6_where_it_can_and_ipv4_in_any_case() {
    let other = TcpListener::bind("[::1]:0").await;
    let port = other.as_ref().map_or(0, |other| other.local_addr().unwrap().port());
    let wildcard = urls(&format!("http://0.0.0.0:{port}"));
    let reserved = reserve(&wildcard).unwrap();
    let listener = reserved[0].listen().unwrap();
    TcpStream::connect(("127.0.0.1", reserved[0].address().tcp().unwrap().port())).await.unwrap();
    assert!(listener.accept().await.unwrap().from.is_ipv4());
    if other.is_ok() {
        let reserved = reserve(&urls("http://0.0.0.0:0")).unwrap();
        let listener = reserved[0].listen().unwrap();
        TcpStream::connect(("::1", reserved[0].address().tcp().unwrap().port())).await.unwrap();
        assert!(listener.accept().await.unwrap().from.is_ipv6());
    }
}

#[tokio::test]
async fn a_unix_socket_replaces_only_one_at_which_nobody_listens() {
    let dir = tempfile::tempdir().unwrap();
    let why_not = |path: &Path| reserve(&at_path(path)).err().map(|error| error.source.kind());
    let file = dir.path().join("file");
    fs::write(&file, "kept").unwrap();
    assert_eq!(why_not(&file), Some(io::ErrorKind::AlreadyExists));
    assert_eq!(fs::read(&file).unwrap(), b"kept");

    let path = dir.path().join("socket");
    let other = net::UnixListener::bind(&path).unwrap();
    assert_eq!(why_not(&path), Some(io::ErrorKind::AddrInUse));
    net::UnixStream::connect(&path).unwrap();
    drop(other);
    let reserved = reserve(&at_path(&path)).unwrap();
    // The port closes and opens again when its node cannot serve for a while.
    for _ in 0..2 {
        assert!(!path.exists());
        let listener = reserved[0].listen().unwrap();
        let _client = UnixStream::connect(&path).await.unwrap();
        listener.accept().await.unwrap();
    }
    assert_eq!(why_not(&dir.path().join("x".repeat(200))), Some(io::ErrorKind::InvalidInput));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_kernel_queues_little_for_a_client_that_does_not_read() {
    use futures_util::FutureExt as _;
    use tokio::io::AsyncWriteExt as _;

    let reserved = reserve(&urls("http://127.0.0.1:0")).unwrap();
    let listener = reserved[0].listen().unwrap();
    let client = TcpSocket::new_v4().unwrap();
    client.set_recv_buffer_size(64 << 10).unwrap();
    let _client = client.connect(reserved[0].address().tcp().unwrap()).await.unwrap();
    let mut stream = listener.accept().await.unwrap().open().await.unwrap().stream;
    let bytes = vec![0; 1 << 20];
    let mut taken = stream.write(&bytes).await.unwrap();
    while let Some(written) = stream.write(&bytes).now_or_never() {
        taken += written.unwrap();
    }
    assert!(taken < 512 << 10, "{taken}");
}
