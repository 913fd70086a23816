//! What the flags for clients demand of them, at every listener.

use std::net::SocketAddr;
use std::sync::Arc;

use http_body_util::{BodyExt as _, Empty};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, ClientConfig, HandshakeKind, RootCertStore, SupportedProtocolVersion};
use testkit::etcd::{Http, Member, initial};
use testkit::{Cluster, eventually, free_address};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::ca::{Authority, BOTH};
use super::{members, start_alone};

/// Starts a member with three listeners for TLS, besides its plain ones. Returns their addresses.
async fn start_with_tls(cluster: &mut Cluster, member: Member, ca: &Authority, more: &str) -> [SocketAddr; 3] {
    ca.issue("server", &["127.0.0.1"], BOTH);
    let listeners @ [grpc, http, metrics] = [(); 3].map(|()| free_address());
    let flags = format!(
        "--listen-client-urls https://{grpc},http://{}, --listen-client-http-urls https://{http} --listen-metrics-urls \
         https://{metrics},http://{} --cert-file server.pem --key-file server.key {more}",
        member.client, member.metrics
    );
    start_alone(cluster, member, &flags).await;
    listeners
}

async fn connect(
    cluster: &Cluster,
    address: SocketAddr,
    name: Option<&str>,
    version: &'static SupportedProtocolVersion,
) -> Option<TlsStream<TcpStream>> {
    connect_with(client_config(cluster, name, version), address).await
}

fn client_config(cluster: &Cluster, name: Option<&str>, version: &'static SupportedProtocolVersion) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(cluster.path("ca.pem")).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
    let config = config.with_root_certificates(roots);
    match name {
        None => config.with_no_client_auth(),
        Some(name) => {
            let cert = CertificateDer::from_pem_file(cluster.path(&format!("{name}.pem"))).unwrap();
            config
                .with_client_auth_cert(
                    vec![cert],
                    PrivateKeyDer::from_pem_file(cluster.path(&format!("{name}.key"))).unwrap(),
                )
                .unwrap()
        }
    }
}

async fn connect_with(config: ClientConfig, address: SocketAddr) -> Option<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(address).await.unwrap();
    TlsConnector::from(Arc::new(config)).connect(address.ip().into(), stream).await.ok()
}

/// Whether one more request is answered on this connection.
async fn answers(stream: &mut TlsStream<TcpStream>) -> bool {
    let exchange = async {
        stream.write_all(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n").await?;
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\nok\n") {
            response.push(stream.read_u8().await?);
        }
        std::io::Result::Ok(())
    };
    exchange.await.is_ok()
}

async fn is_served(cluster: &Cluster, address: SocketAddr, name: Option<&str>) -> bool {
    match connect(cluster, address, name, &TLS13).await {
        Some(mut stream) => answers(&mut stream).await,
        None => false,
    }
}

/// In etcd, the listener for `--listen-client-http-urls` has passed over the list (GHSA-3wh4-j44w-pg92).
#[tokio::test]
async fn every_listener_refuses_a_revoked_client_and_ends_its_connections() {
    let (mut cluster, [member]) = members();
    let ca = Authority::new(&cluster);
    ["early", "late", "kept"].into_iter().for_each(|name| ca.issue(name, &[], BOTH));
    ca.revoke(&["early"]);
    let listeners =
        start_with_tls(&mut cluster, member, &ca, "--trusted-ca-file ca.pem --client-crl-file crl.pem").await;
    let mut open = Vec::new();
    for address in listeners {
        assert!(!is_served(&cluster, address, None).await && !is_served(&cluster, address, Some("early")).await);
    }
    for address in listeners {
        let mut stream = connect(&cluster, address, Some("late"), &TLS13).await.unwrap();
        assert!(answers(&mut stream).await);
        open.push(stream);
    }
    ca.revoke(&["early", "late"]);
    // All are kept busy, so none ends for being idle.
    eventually("the connections end", async || {
        let answered = futures_util::future::join_all(open.iter_mut().map(answers)).await;
        !answered.contains(&true)
    })
    .await;
    for address in listeners {
        assert!(!is_served(&cluster, address, Some("late")).await && is_served(&cluster, address, Some("kept")).await);
    }
}

/// Only a full handshake checks the dates of the client's certificate.
#[tokio::test]
async fn no_listener_resumes_a_session() {
    let (mut cluster, [member]) = members();
    let ca = Authority::new(&cluster);
    ca.issue("app", &[], BOTH);
    let listeners = start_with_tls(&mut cluster, member, &ca, "--trusted-ca-file ca.pem").await;
    for address in listeners {
        for version in [&TLS12, &TLS13] {
            // Its clones share the cache of sessions.
            let config = client_config(&cluster, Some("app"), version);
            for _ in 0..2 {
                let mut stream = connect_with(config.clone(), address).await.unwrap();
                assert!(answers(&mut stream).await);
                assert_eq!(stream.get_ref().1.handshake_kind(), Some(HandshakeKind::Full), "{version:?}");
            }
        }
    }
}

#[tokio::test]
async fn every_listener_enforces_the_allowed_hosts_and_the_cipher_suites() {
    let (mut cluster, [member]) = members();
    let ca = Authority::new(&cluster);
    ca.issue("allowed", &["app.example"], BOTH);
    ca.issue("other", &["other.example"], BOTH);
    let flags = "--trusted-ca-file ca.pem --client-cert-allowed-hostname app.example \
                 --cipher-suites TLS_RSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305";
    let listeners = start_with_tls(&mut cluster, member, &ca, flags).await;
    for address in listeners {
        assert!(
            is_served(&cluster, address, Some("allowed")).await && !is_served(&cluster, address, Some("other")).await
        );
        let stream = connect(&cluster, address, Some("allowed"), &TLS12).await.unwrap();
        let suite = stream.get_ref().1.negotiated_cipher_suite().unwrap().suite();
        assert_eq!(suite, CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256);
    }
}

#[tokio::test]
async fn without_an_authority_clients_need_no_certificate_but_the_version_and_the_gateway_are_restricted() {
    let (mut cluster, [member]) = members();
    let ca = Authority::new(&cluster);
    let listeners =
        start_with_tls(&mut cluster, member, &ca, "--tls-min-version TLS1.3 --enable-grpc-gateway=false").await;
    for address in listeners {
        assert!(is_served(&cluster, address, None).await && connect(&cluster, address, None, &TLS12).await.is_none());
    }
    member.put("a").await;
    assert_eq!(Http::send(member.client, "POST /v3/kv/range", r#"{"key": "YQ=="}"#).await.status, 404);
}

#[tokio::test]
async fn the_metrics_port_speaks_the_http2_that_it_offers_and_closes_an_idle_connection() {
    let (mut cluster, [member]) = members();
    let ca = Authority::new(&cluster);
    let listeners = start_with_tls(&mut cluster, member, &ca, "").await;
    let [_, _, metrics] = listeners;
    let mut config = client_config(&cluster, None, &TLS13);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let stream = TokioIo::new(connect_with(config, metrics).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let request = hyper::Request::get(format!("https://{metrics}/metrics")).body(Empty::<bytes::Bytes>::new());
    let page = sender.send_request(request.unwrap()).await.unwrap().collect().await.unwrap().to_bytes();
    assert!(String::from_utf8_lossy(&page).contains("etcd_server_has_leader 1"));
    eventually("the connection ends", async || connection.is_finished()).await;
}

#[tokio::test]
async fn auto_tls_makes_a_certificate_unless_one_is_given_and_keeps_the_demands_on_clients() {
    let (mut cluster, [member, secured]) = members();
    let ca = Authority::new(&cluster);
    ca.issue("app", &[], BOTH);
    let flags = format!("--auto-tls --listen-client-urls https://{} --trusted-ca-file ca.pem", secured.client);
    start_alone(&mut cluster, member, &flags).await;
    let ctl =
        format!("etcdctl --endpoints https://{} --insecure-transport=false --insecure-skip-tls-verify", secured.client);
    cluster.run(&format!("{ctl} --cert app.pem --key app.key put a 1")).assert_says(0, "OK");
    let _anonymous = cluster.shell().start(&format!("{ctl} get a"));
    cluster.prints(member.node, "it has shown no certificate").await;
    cluster.kill(member.node);
    let listeners = start_with_tls(&mut cluster, member, &ca, "--auto-tls --data-dir other").await;
    assert!(is_served(&cluster, listeners[0], None).await);
}

#[tokio::test]
async fn a_certificate_names_a_user_only_with_client_cert_auth() {
    for (flag, expected) in [("--client-cert-auth", "OK"), ("", "user name is empty")] {
        let (mut cluster, [member]) = members();
        let ca = Authority::new(&cluster);
        ca.issue("root", &[], BOTH);
        let listeners = start_with_tls(&mut cluster, member, &ca, &format!("--trusted-ca-file ca.pem {flag}")).await;
        for line in ["user add root --no-password", "user grant-role root root", "auth enable"] {
            member.ctl(&cluster, line).await;
        }
        let put = format!(
            "etcdctl --endpoints https://{} --cacert ca.pem --cert root.pem --key root.key put a 1",
            listeners[0]
        );
        cluster.run(&put).assert_says(i32::from(flag.is_empty()), expected);
    }
}

/// The steps of "A lost password of root" in `docs/server/users.md`.
#[tokio::test]
async fn a_certificate_of_ones_own_replaces_a_lost_password_of_root() {
    let (mut cluster, [member]) = members();
    start_alone(&mut cluster, member, "").await;
    for line in ["put kept 1", "user add root:lost", "user grant-role root root", "auth enable"] {
        member.ctl(&cluster, line).await;
    }
    cluster.kill(member.node);
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name.push(rcgen::DnType::CommonName, "root");
    let key = rcgen::KeyPair::generate().unwrap();
    std::fs::write(cluster.path("root.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(cluster.path("root.key"), key.serialize_pem()).unwrap();
    let url = format!("https://{}", member.client);
    let flags = "--cert-file root.pem --key-file root.key --trusted-ca-file root.pem --client-cert-auth";
    start_alone(&mut cluster, member, &format!("--listen-client-urls {url} {flags}")).await;
    let etcdctl = format!("etcdctl --endpoints {url} --cacert root.pem --cert root.pem --key root.key");
    cluster.run(&format!("{etcdctl} auth disable")).assert_says(0, "Disabled");
    cluster.kill(member.node);
    start_alone(&mut cluster, member, "").await;
    assert!(member.ctl(&cluster, "get kept").await.contains("kept"));
}

#[tokio::test]
async fn a_member_with_an_empty_auth_token_takes_no_password_and_no_token_of_another_member() {
    let (mut cluster, [usual, strict]) = members();
    let both = initial(&[usual, strict]);
    cluster.spawn_member(usual, &both);
    cluster.spawn_member(strict, &format!("{both} --auth-token="));
    usual.ready().await;
    strict.ready().await;
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        strict.ctl(&cluster, line).await;
    }
    let login = r#"{"name": "root", "password": "secret"}"#;
    let refusal = Http::send(strict.client, "POST /v3/auth/authenticate", login).await.json().await;
    assert!(refusal["message"].as_str().unwrap().contains("authentication failed"), "{refusal}");
    let token = Http::send(usual.client, "POST /v3/auth/authenticate", login).await.json().await["token"].clone();
    let headers = [("authorization", token.as_str().unwrap())];
    for (member, status) in [(usual, 200), (strict, 401)] {
        assert_eq!(
            Http::send_with(member.client, "POST /v3/kv/range", &headers, r#"{"key": "YQ=="}"#).await.status,
            status
        );
    }
}

#[tokio::test]
async fn a_token_in_place_of_a_jwt_ends_although_it_is_used() {
    let (mut cluster, [member]) = members();
    start_alone(&mut cluster, member, "--auth-token jwt,priv-key=unread.pem,sign-method=RS256,ttl=3s").await;
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        member.ctl(&cluster, line).await;
    }
    let login = r#"{"name": "root", "password": "secret"}"#;
    let token = Http::send(member.client, "POST /v3/auth/authenticate", login).await.json().await["token"].clone();
    let headers = [("authorization", token.as_str().unwrap())];
    let status =
        async || Http::send_with(member.client, "POST /v3/kv/range", &headers, r#"{"key": "YQ=="}"#).await.status;
    assert_eq!(status().await, 200);
    eventually("the token ends", async || status().await == 401).await;
}

#[tokio::test]
async fn the_last_of_several_common_names_is_the_user_and_must_be_allowed() {
    let (mut cluster, [member]) = members();
    let ca = Authority::new(&cluster);
    ["users+root", "root+alice", "root+mallory"].into_iter().for_each(|name| ca.issue(name, &[], BOTH));
    let flags = "--trusted-ca-file ca.pem --client-cert-auth --client-cert-allowed-cn root,alice";
    let listeners = start_with_tls(&mut cluster, member, &ca, flags).await;
    assert!(!is_served(&cluster, listeners[0], Some("root+mallory")).await);
    for line in ["user add root --no-password", "user grant-role root root", "auth enable"] {
        member.ctl(&cluster, line).await;
    }
    for (name, expected) in [("users+root", "OK"), ("root+alice", "permission denied")] {
        let files = format!("--cacert ca.pem --cert {name}.pem --key {name}.key");
        let output = cluster.run(&format!("etcdctl --endpoints https://{} {files} put a 1", listeners[0])).text();
        assert!(output.contains(expected), "{name}: {output}");
    }
}
