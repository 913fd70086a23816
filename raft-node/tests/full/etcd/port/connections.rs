//! Clients that leak connections, leave calls unfinished or do not read, and what that leaves for the others.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::process::Command;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper_util::rt::{TokioExecutor, TokioIo};
use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest};
use testkit::etcd::{Api, Http, framed, watch_all};
use testkit::{Cluster, eventually, free_address, soon};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const VERSION: &str = "GET /version HTTP/1.1\r\nhost: a\r\n\r\n";

async fn send(address: SocketAddr, bytes: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    // The node may have displaced it already.
    let _ = stream.write_all(bytes.as_bytes()).await;
    stream
}

/// Asks for the version, and returns whether the node answers.
async fn is_served(stream: &mut TcpStream) -> bool {
    let _ = stream.write_all(VERSION.as_bytes()).await;
    let mut response = Vec::new();
    while !response.ends_with(b"}") {
        if !soon("a reply", stream.read_buf(&mut response)).await.is_ok_and(|length| length > 0) {
            return false;
        }
    }
    true
}

#[tokio::test]
async fn leaked_connections_take_neither_the_files_of_the_node_nor_the_place_of_an_earlier_client() {
    let (mut cluster, metrics) = (Cluster::prepare_for_etcd(1), free_address());
    let sections = format!("{}[metrics]\nlisten = \"{metrics}\"\n", cluster.etcd_section(NodeId(1)));
    cluster.rewrite_config(NodeId(1), &sections);
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 256 && exec \"$@\"", "sh"]);
    cluster.spawn_in(NodeId(1), &limited);
    let mut watches = cluster.api(NodeId(1)).ready().await.watch(watch_all(0)).await;
    let mut early = send(cluster.etcd_address(NodeId(1)), "").await;
    assert!(is_served(&mut early).await);

    let mut leaked = Vec::new();
    for _ in 0..100 {
        let mut idle = send(cluster.etcd_address(NodeId(1)), "").await;
        assert!(is_served(&mut idle).await);
        leaked.extend([
            idle,
            send(cluster.etcd_address(NodeId(1)), "").await,
            send(cluster.etcd_address(NodeId(1)), "POST /v3/kv").await,
        ]);
        leaked.push(send(metrics, &"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n".repeat(3)).await);
    }
    assert_eq!(Http::get(metrics, "/livez").await.status, 200);
    assert!(Http::metric(metrics, "process_open_fds").await.unwrap() < 160);
    assert!(Http::metric(metrics, "raft_etcd_evicted_connections_total").await.unwrap() > 200);
    assert!(is_served(&mut early).await);
    cluster.api(NodeId(1)).put("a", "1").await.unwrap();
    assert_eq!(watches.next().await.events.len(), 1);
}

#[tokio::test]
async fn health_fails_while_every_connection_has_a_stream() {
    let metrics = free_address();
    let cluster =
        Cluster::start_with_etcd(1, &format!("max_connections = 1\n[metrics]\nlisten = \"{metrics}\"\n")).await;
    let api = cluster.api(NodeId(1));
    let mut watches = api.watch(watch_all(0)).await;
    assert!(!is_served(&mut send(cluster.etcd_address(NodeId(1)), "").await).await);
    let says = async |text: &str| Http::get(metrics, "/health").await.text().await.contains(text);
    eventually("health fails", async || says("all 1 connections have a call in progress").await).await;
    api.put("a", "1").await.unwrap();
    assert_eq!(watches.next().await.events.len(), 1);
    drop(watches);
    eventually("health passes", async || says("ready").await).await;
    assert!(is_served(&mut send(cluster.etcd_address(NodeId(1)), "").await).await);
}

#[tokio::test]
async fn a_stream_without_work_does_not_keep_its_place() {
    let cluster = Cluster::start_with_etcd(1, "max_connections = 1\n").await;
    let gets_in = async || is_served(&mut send(cluster.etcd_address(NodeId(1)), "").await).await;
    let empty_range = WatchCreateRequest { key: "b".into(), range_end: "a".into(), ..WatchCreateRequest::default() };
    let api = cluster.api(NodeId(1));
    let mut watches = api.watch(watch_all(0)).await;
    watches.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }));
    watches.send(RequestUnion::CreateRequest(empty_range));
    assert!(watches.next().await.canceled && watches.next().await.canceled);
    eventually("a watch without a watcher is displaced", gets_in).await;
    drop((api, watches));

    for path in ["/grpc.health.v1.Health/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"] {
        let stream = TokioIo::new(TcpStream::connect(cluster.etcd_address(NodeId(1))).await.unwrap());
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        let request = hyper::Request::post(format!("http://a{path}")).header("content-type", "application/grpc");
        // The client of keep-alives leaves its half open.
        let rest = stream::pending().take(usize::from(path.ends_with("KeepAlive")));
        let frames = stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::from(framed(&[]))))]).chain(rest);
        let mut response = sender.send_request(request.body(StreamBody::new(frames)).unwrap()).await.unwrap();
        assert!(response.body_mut().frame().await.unwrap().unwrap().is_data());
        eventually(path, gets_in).await;
    }
}

#[tokio::test]
async fn leaked_watches_leave_a_place_for_probes_and_requests() {
    let cluster = Cluster::start_with_etcd(1, "max_connections = 16\n").await;
    let address = cluster.etcd_address(NodeId(1));
    let mut leaked = Vec::new();
    for _ in 0..15 {
        let api = cluster.api(NodeId(1));
        let watches = api.watch(watch_all(0)).await;
        leaked.push((api, watches));
    }
    let watch = async || Http::send(address, "POST /v3/watch", r#"{"create_request":{"key":"YQ=="}}"#).await;
    assert!(watch().await.text().await.contains("too many connections have a watch"));
    assert_eq!(Http::get(address, "/livez").await.status, 200);
    let health = async || Http::get(address, "/health").await.status;
    eventually("health fails", async || health().await == 503).await;
    let mut second = leaked[0].0.watch(watch_all(0)).await;
    cluster.api(NodeId(1)).put("a", "1").await.unwrap();
    assert_eq!(second.next().await.events.len(), 1);
    for (_, watches) in &mut leaked {
        assert_eq!(watches.next().await.events.len(), 1);
    }
    leaked.pop();
    eventually("a watch is taken again", async || watch().await.line().await.filter(|it| it.contains("created"))).await;
}

/// All cases share one wait for the time limit.
#[tokio::test]
async fn a_client_that_keeps_the_node_waiting_is_cut_off_but_no_idle_one_and_no_quiet_watch() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let address = cluster.etcd_address(NodeId(1));
    let evicted = async || Http::metric(address, "raft_etcd_evicted_connections_total").await;
    let api = cluster.api(NodeId(1));
    let mut quiet = cluster.api(NodeId(1)).watch(watch_all(0)).await;
    let mut idle = send(address, "").await;
    assert!(is_served(&mut idle).await);
    let mut second_header = send(address, "").await;
    assert!(is_served(&mut second_header).await);
    second_header.write_all(b"GET /ver").await.unwrap();
    let _silent = send(address, "").await;
    let _half_a_frame = send(address, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0").await;
    let without_window = Api::with_window(address, 1);
    let _unread = without_window.begin("/etcdserverpb.Maintenance/Status", &[], vec![0; 5]).await;

    eventually("four connections are closed", async || evicted().await >= Some(4)).await;
    assert!(is_served(&mut idle).await);
    api.put("a", "1").await.unwrap();
    assert_eq!(quiet.next().await.events.len(), 1);
    assert_eq!(evicted().await, Some(4));
}

#[tokio::test]
async fn calls_without_a_request_do_not_count_as_in_progress() {
    let cluster = Cluster::start_with_etcd(1, "max_connections = 1\n").await;
    let stream = TokioIo::new(TcpStream::connect(cluster.etcd_address(NodeId(1))).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let mut call = |path: &str| {
        let request = hyper::Request::post(format!("http://a{path}")).header("content-type", "application/grpc");
        let body = StreamBody::new(stream::pending::<Result<Frame<Bytes>, Infallible>>());
        sender.send_request(request.body(body).unwrap())
    };
    let put = call("/etcdserverpb.KV/Put");
    let _watch = call("/etcdserverpb.Watch/Watch").await.unwrap();
    cluster.api(NodeId(1)).put("a", "1").await.unwrap();
    put.await.unwrap_err();
}
