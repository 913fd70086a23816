//! The flags that limit streams, silence and learners.

use raft_node_etcd_proto::etcdserverpb::MemberAddRequest;
use testkit::etcd::{Http, assert_fails};
use testkit::{eventually, soon};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Code;

use super::{members, start_alone};

#[tokio::test]
async fn a_client_of_http2_is_told_the_limit_on_streams() {
    const MAX_CONCURRENT_STREAMS: [u8; 2] = [0, 3];
    let (mut cluster, [member]) = members();
    start_alone(&mut cluster, member, "--max-concurrent-streams 7").await;
    let mut stream = TcpStream::connect(member.client).await.unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    // A server's first frame has its settings.
    let mut header = [0; 9];
    stream.read_exact(&mut header).await.unwrap();
    let mut settings = vec![0; header[2].into()];
    stream.read_exact(&mut settings).await.unwrap();
    let limit = settings.chunks(6).find_map(|setting| setting.strip_prefix(&MAX_CONCURRENT_STREAMS));
    assert_eq!(limit, Some(&7_u32.to_be_bytes()[..]));
}

#[tokio::test]
async fn a_silent_client_of_http2_is_pinged_and_cut_off_if_it_does_not_answer() {
    const EMPTY_SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
    const PING_HEADER: &[u8] = b"\0\0\x08\x06\0\0\0\0\0";
    let (mut cluster, [member]) = members();
    start_alone(&mut cluster, member, "--grpc-keepalive-interval 1s --grpc-keepalive-timeout 1s").await;
    let mut stream = TcpStream::connect(member.client).await.unwrap();
    stream.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", EMPTY_SETTINGS].concat()).await.unwrap();
    let mut received = Vec::new();
    soon("a reply", stream.read_to_end(&mut received)).await.unwrap();
    assert!(received.windows(PING_HEADER.len()).any(|bytes| bytes == PING_HEADER), "{received:?}");
}

#[tokio::test]
async fn calls_of_the_gateway_beyond_the_limit_on_streams_wait() {
    let (mut cluster, [member]) = members();
    start_alone(&mut cluster, member, "--max-concurrent-streams 1").await;
    let mut watch = Http::send(member.client, "POST /v3/watch", r#"{"create_request": {"key": "YQ=="}}"#).await;
    assert_eq!(watch.json().await["result"]["created"], true);
    let put = tokio::spawn(Http::send(member.client, "POST /v3/kv/put", r#"{"key": "Yg=="}"#));
    let started = r#"grpc_server_started_total{grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    eventually("the put has arrived", async || member.metric(started).await.filter(|count| *count == 1)).await;
    assert_eq!(member.api().put("c", "").await.unwrap(), 2, "a later put over gRPC comes first");
    drop(watch);
    assert_eq!(put.await.unwrap().json().await["header"]["revision"], "3");
}

#[tokio::test]
async fn a_login_at_the_gateway_does_not_count_against_the_limit_on_streams() {
    let (mut cluster, [member]) = members();
    start_alone(&mut cluster, member, "--max-concurrent-streams 1").await;
    let mut watch = Http::send(member.client, "POST /v3/watch", r#"{"create_request": {"key": "YQ=="}}"#).await;
    assert_eq!(watch.json().await["result"]["created"], true);
    let login = tokio::spawn(Http::send(member.client, "POST /v3/auth/authenticate", r#"{"name": "root"}"#));
    eventually("the login is answered", async || login.is_finished()).await;
    assert_eq!(login.await.unwrap().json().await["message"], "etcdserver: authentication is not enabled");
}

#[tokio::test]
async fn only_members_that_are_added_as_learners_count_against_their_limit() {
    let (mut cluster, [member, voter, second_voter, first, second]) = members();
    cluster.start_member(member, "--max-learners 1").await;
    let add = async |url, is_learner| {
        member.api().cluster().member_add(MemberAddRequest { peer_ur_ls: vec![url], is_learner }).await
    };
    add(voter.url(), false).await.unwrap();
    let (added, refused) = match tokio::join!(add(first.url(), true), add(second.url(), true)) {
        (Ok(added), other) | (other, Ok(added)) => (added.into_inner().member.unwrap(), other),
        neither => panic!("{neither:?}"),
    };
    assert_fails(refused, Code::FailedPrecondition, "too many learner members in cluster");
    add(second_voter.url(), false).await.unwrap();
    member.ctl(&cluster, &format!("member remove {:x}", added.id)).await;
    add(first.url(), true).await.unwrap();
}
