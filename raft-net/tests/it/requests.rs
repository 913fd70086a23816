//! Streams for requests on the connection between two peers.

use raft_core::NodeId;
use raft_net::{Channel, FrameSink, Incarnation, NoStream, Preface};

use crate::support::{CLUSTER, Node, Pki, connect, heartbeat, soon, state_no_founding};

#[tokio::test]
async fn only_a_peer_that_forwards_takes_requests_and_heartbeats_pass_those_that_it_does_not_read() {
    let pki = Pki::new();
    let mut nodes = [1, 2].map(|id| Node::start(pki.config_with(id, |config| config.forwarding = id == 2)));
    connect(&mut nodes).await;
    let [one, two] = &mut nodes;
    let refused = two.transport.reports().for_requests(one.id).unwrap().open();
    assert_eq!(soon("the refusal", refused).await.unwrap_err(), NoStream::Unsupported);

    let opened = one.transport.reports().for_requests(two.id).unwrap().open();
    let mut stream = soon("the stream", opened).await.unwrap();
    let client = soon("the client", two.clients.recv()).await.unwrap();
    assert_eq!(client.name, "node 1");
    let (_replies, mut requests) = client.stream.unwrap();
    // Nearly all of the stream's window.
    let sent = vec![7; 8_000_000];
    soon("the requests", stream.send.write_all(&sent)).await.unwrap();
    one.send(heartbeat(1, 2, 5));
    assert_eq!(two.messages(1).await, [heartbeat(1, 2, 5)]);
    stream.send.finish().unwrap();
    assert!(soon("the end", requests.read_to_end(sent.len())).await.unwrap() == sent);
}

#[tokio::test]
async fn a_peer_of_the_former_protocol_is_connected_but_gets_no_requests() {
    let pki = Pki::new();
    let mut node = Node::start(pki.config_with(2, |config| config.peers = [(NodeId(1), String::new())].into()));
    let old = pki.dial(Some(&pki.node(CLUSTER, 1)), b"raft/11", node.address, 2).await.unwrap();
    state_no_founding(&old).await;
    let (incarnation, about) = (Incarnation::default(), bytes::Bytes::new());
    let preface = Preface { channel: Channel::Control, from: NodeId(1), to: node.id, incarnation, about };
    let (mut sink, mut chunks) = (FrameSink::new(), Vec::new());
    raft_net::encode_preface(&preface, &mut sink);
    sink.take_into(&mut chunks);
    let mut control = old.open_uni().await.unwrap();
    control.write_all_chunks(&mut chunks).await.unwrap();
    node.link_reset(NodeId(1)).await;
    let reports = node.transport.reports();
    assert_eq!(reports.connected_peers(), [NodeId(1)].into());
    assert!(reports.for_requests(NodeId(1)).is_none());
}
