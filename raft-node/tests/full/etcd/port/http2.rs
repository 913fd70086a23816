//! Clients that send a large request, many small frames, or a body that the node has no use for.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use raft_core::NodeId;
use testkit::etcd::{Api, Http, endpoint};
use testkit::{Cluster, eventually, soon};
use tokio::io::copy;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::codegen::Service as _;

/// Sends each piece in a frame of its own.
async fn post(
    api: &Api,
    path: &str,
    kind: &str,
    pieces: impl Stream<Item = Bytes> + Send + 'static,
) -> hyper::Response<Body> {
    let body = Body::new(StreamBody::new(pieces.map(|piece| Ok::<_, Infallible>(Frame::data(piece)))));
    let request = hyper::Request::post(path).header("content-type", kind).body(body).unwrap();
    let mut channel = api.0.clone();
    std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    channel.call(request).await.unwrap()
}

#[tokio::test]
async fn a_large_request_is_sent_without_waiting_for_the_node() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let distant = Api::new(relay.local_addr().unwrap());
    let (mute, is_muted) = oneshot::channel();
    let relaying = async {
        let (mut client, _) = relay.accept().await.unwrap();
        let mut node = TcpStream::connect(cluster.etcd_address(NodeId(1))).await.unwrap();
        let (mut from_client, mut to_client) = client.split();
        let (mut from_node, mut to_node) = node.split();
        let replies = async {
            tokio::select! {
                _ = copy(&mut from_node, &mut to_client) => {}
                _ = is_muted => {}
            }
        };
        let _ = tokio::join!(copy(&mut from_client, &mut to_node), replies);
    };
    let putting = async {
        // Two calls, so that the client has seen the node's windows.
        distant.put("small", "1").await.unwrap();
        distant.put("small", "2").await.unwrap();
        mute.send(()).unwrap();
        distant.put("large", vec![7; 1_500_000]).await
    };
    let near = cluster.api(NodeId(1));
    tokio::select! {
        () = relaying => panic!("the connection has ended"),
        reply = putting => panic!("the relay has passed on {reply:?}"),
        _ = eventually("the value is stored", async || near.get("large").await) => {}
    }
}

#[tokio::test]
async fn a_burst_of_keep_alives_does_not_end_the_connection() {
    /// The shortest there is: for lease 7.
    const KEEP_ALIVE: Bytes = Bytes::from_static(&[0, 0, 0, 0, 2, 8, 7]);
    const COUNT: usize = 50_000;
    let cluster = Cluster::start_with_etcd(1, "").await;
    // This client has the same limit on small frames as the node.
    let endpoint = endpoint(cluster.etcd_address(NodeId(1)));
    let api = Api::at(&endpoint.initial_connection_window_size(1 << 30).initial_stream_window_size(4096));
    api.grant(7, 1000).await;
    let burst = stream::repeat(KEEP_ALIVE).take(COUNT);
    let response = post(&api, "/etcdserverpb.Lease/LeaseKeepAlive", "application/grpc", burst).await;
    // The client takes no replies yet, so the node cannot answer most of the requests.
    eventually("the burst is read ahead", async || {
        let buffered = Http::metric(cluster.etcd_address(NodeId(1)), "raft_etcd_buffered_bytes").await.unwrap_or(0);
        buffered as usize >= COUNT * KEEP_ALIVE.len() * 9 / 10
    })
    .await;
    let body = soon("a reply", response.into_body().collect()).await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
    let replies = body.to_bytes();
    assert_eq!(replies.len(), COUNT * (5 + usize::from(replies[4])));
}

#[tokio::test]
async fn the_body_of_a_refused_request_is_read_so_that_its_stream_is_not_reset() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let api = cluster.api(NodeId(1));
    for (path, kind) in
        [("/v3/maintenance/downgrade", "application/json"), ("/etcdserverpb.Maintenance/Downgrade", "application/grpc")]
    {
        // More than a stream's window, so that it is only sent if it is read.
        eventually("the whole body is sent", async || {
            let (sent, is_sent) = oneshot::channel();
            let last = stream::once(async move {
                let _ = sent.send(());
                Bytes::from_static(b" ")
            });
            let pieces = stream::repeat(Bytes::from_static(&[b' '; 16 << 10])).take(200).chain(last);
            let _response = post(&api, path, kind, pieces).await;
            soon("a reply", is_sent).await.ok()
        })
        .await;
    }
}
