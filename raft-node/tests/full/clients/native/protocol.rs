//! The native protocol on connections without the client library, also from clients that misbehave.

use std::assert_matches;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quinn::{Connection, ConnectionError, RecvStream, SendStream};
use raft_core::{GroupId, NodeId};
use raft_net::{ClientEndpoint, Limits};
use raft_node::Consistency;
use raft_node::client::protocol::{FrameReader, Request, Response};
use raft_node::client::{Error, Missing};
use testkit::{Cluster, eventually, soon};

/// A connection to node 1, and its stream.
async fn connect(cluster: &Cluster) -> (Connection, SendStream, RecvStream) {
    let endpoint = ClientEndpoint::new(cluster.tls(), Limits::default()).expect("an endpoint");
    let connection = endpoint.connect(NodeId(1), &cluster.address(NodeId(1))).await.expect("it listens");
    let (send, recv) = connection.open_bi().await.expect("a stream");
    (connection, send, recv)
}

/// So many requests for the status.
fn status_requests(count: u64) -> Bytes {
    let mut out = BytesMut::new();
    for id in 0..count {
        Request::Status { group: GroupId::FIRST }.encode_to(id, &mut out).expect("short");
    }
    out.freeze()
}

#[tokio::test]
async fn requests_may_be_pipelined_and_responses_are_complete_at_the_end() {
    let cluster = Cluster::start(1).await;
    let (_connection, mut send, mut recv) = connect(&cluster).await;
    let mut out = BytesMut::new();
    for id in 0..20_000 {
        let group = if id % 2 == 0 { GroupId::FIRST } else { GroupId(7) };
        Request::Status { group }.encode_to(id, &mut out).expect("short");
    }
    // More requests than may be in progress, and then the end of the stream at once. Every request must get its
    // response all the same.
    let writing = tokio::spawn(async move {
        send.write_all(&out).await.expect("it reads");
        send.finish().expect("open");
        send
    });
    let mut reader = FrameReader::new(1 << 20);
    let mut answered = vec![false; 20_000];
    while let Some(chunk) = recv.read_chunk(1 << 16, true).await.expect("no error") {
        reader.push(&chunk.bytes);
        while let Some(frame) = reader.next_frame().expect("well-formed") {
            let id = frame.id;
            let response = frame.into_response().expect("well-formed");
            assert_eq!(matches!(response, Response::Done(_)), id % 2 == 0, "{response:?}");
            assert!(!std::mem::replace(&mut answered[id as usize], true), "{id} was answered twice");
        }
    }
    assert!(answered.iter().all(|&answered| answered));
    writing.await.expect("no panic");
}

/// A client may connect long before its first request. Until then the node sees no stream, and must keep the
/// connection.
#[tokio::test]
async fn a_connection_is_of_use_however_late_the_first_request_comes() {
    let cluster = Cluster::start(1).await;
    let (_connection, mut send, mut recv) = connect(&cluster).await;
    // Long enough to notice a timeout of 10 s for the first stream. No setting could shorten that.
    tokio::time::sleep(Duration::from_secs(11)).await;
    send.write_all(&status_requests(1)).await.expect("it reads");
    recv.read_chunk(1 << 16, true).await.expect("it answers").expect("something");
}

#[tokio::test]
async fn nonsense_closes_the_connection_and_nothing_else() {
    let cluster = Cluster::start(1).await;
    let garbage: [(&[u8], &str); 4] = [
        (b"\xff\xff\xff\xff", "over the limit"),
        (b"\x01\0\0\0", "too short"),
        (b"\x11\0\0\0\x07\0\0\0\0\0\0\0\x63\x01\0\0\0\0\0\0\0", "unknown kind 99"),
        (b"\x12\0\0\0\x07\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0\0\x09", "malformed body"),
    ];
    for (bytes, expected) in garbage {
        let (connection, mut send, _recv) = connect(&cluster).await;
        send.write_all(bytes).await.expect("it reads");
        let closed = soon("it is closed", connection.closed()).await.to_string();
        assert!(closed.contains(expected), "{closed}");
    }
    cluster.client().put(b"k", b"v").await.expect("others are served as before");
}

#[tokio::test]
async fn a_client_that_resets_its_stream_is_disconnected() {
    let cluster = Cluster::start(1).await;
    let (connection, mut send, _recv) = connect(&cluster).await;
    send.write_all(b"\x11").await.expect("it reads");
    send.reset(0u32.into()).expect("open");
    assert_matches!(soon("it is closed", connection.closed()).await, ConnectionError::ApplicationClosed(_));
}

#[tokio::test]
async fn a_query_that_is_too_long_is_refused() {
    let cluster = Cluster::start(1).await;
    let (_connection, mut send, mut recv) = connect(&cluster).await;
    let mut out = BytesMut::new();
    let query = Bytes::from(vec![7; 4 << 20]);
    Request::Read { group: GroupId::FIRST, consistency: Consistency::Linearizable, query }
        .encode_to(1, &mut out)
        .expect("short");
    send.write_all(&out).await.expect("it reads");
    let mut reader = FrameReader::new(1 << 20);
    let frame = loop {
        if let Some(frame) = reader.next_frame().expect("well-formed") {
            break frame;
        }
        reader.push(&recv.read_chunk(1 << 16, true).await.expect("no error").expect("a reply").bytes);
    };
    assert_matches!(frame.into_response(), Ok(Response::TooLarge { .. }));
}

#[tokio::test]
async fn a_client_that_takes_no_replies_and_vanishes_leaves_its_place() {
    // For the observer of the cluster, and one client of the test.
    let limits = "[limits]\nmax_client_connections = 2\nmax_reply_bytes_per_connection = 1000";
    let cluster = Cluster::start_with(1, limits).await;
    let (connection, mut send, _recv) = connect(&cluster).await;
    // The replies fill what the client lets in, then what the node keeps for it; then the node reads no more.
    send.write_all(&status_requests(10_000)).await.expect("QUIC takes as much");
    tokio::time::sleep(Duration::from_secs(1)).await;
    connection.close(0u32.into(), b"gone");
    let client = cluster.client_with(|config| config.timeout = Duration::from_secs(1));
    eventually("the connection slot is free", async || client.put(b"k", b"v").await).await;
}

#[tokio::test]
async fn answers_that_nobody_reads_do_not_fill_the_memory() {
    let cluster = Cluster::start_with(1, "[limits]\nmax_reply_bytes_per_connection = 65536").await;
    let before = resident(cluster.pid(NodeId(1)));
    let out = status_requests(20_000);
    let mut ignorant = Vec::new();
    for _ in 0..2 {
        let (connection, mut send, recv) = connect(&cluster).await;
        let out = out.clone();
        let writing = tokio::spawn(async move { send.write_all(&out).await });
        ignorant.push((connection, recv, writing));
    }
    let (mut grown, mut stands_still) = (0, 0);
    while stands_still < 10 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let now = resident(cluster.pid(NodeId(1))).saturating_sub(before);
        stands_still = if now > grown + (64 << 10) { 0 } else { stands_still + 1 };
        grown = grown.max(now);
    }
    // For each connection, the answers to all the requests that the node reads at a time would take 10 MiB.
    assert!(grown < 12 << 20, "{} KiB for {} connections", grown >> 10, ignorant.len());
    cluster.client().status(NodeId(1)).await.expect("others are answered");
}

/// Memory of a process, in bytes.
fn resident(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("it has memory");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") << 10
}

/// Large requests that are never finished hold up no other connection. Here there are as many as may be in flight at a
/// time under one client name.
#[tokio::test]
async fn large_requests_that_are_never_finished_hold_up_no_other_connection() {
    let cluster = Cluster::start(1).await;
    let mut request = BytesMut::new();
    let command = Bytes::from(vec![0; 900_000]);
    Request::Write { group: GroupId::FIRST, command }.encode_to(1, &mut request).expect("short enough");
    let mut unfinished = Vec::new();
    for _ in 0..16 {
        let (connection, mut send, recv) = connect(&cluster).await;
        send.write_all(&request[..200_000]).await.expect("QUIC takes as much");
        unfinished.push((connection, send, recv));
    }
    // The timeout ends between two attempts: after the fourth refusal, too little of it is left for another one.
    let client = cluster.client_with(|config| config.timeout = Duration::from_millis(2500));
    client.put(b"first", b"opens the session").await.expect("written");
    let large = vec![7; 900_000];
    let (refused, small) = tokio::join!(client.put(b"large", &large), client.put(b"small", b"v"));
    let reason = refused.expect_err("nobody else has finished");
    assert!(matches!(reason, Error::Timeout { reason: Missing::Room { .. }, .. }), "{reason}");
    small.expect("it is behind the large one, on the same connection");
    drop(unfinished);
    client.put(b"large", &large).await.expect("there is room again");
}
