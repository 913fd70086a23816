//! Streams for requests on the connection between two peers.

use raft_net::NoStream;
use testkit::{Site, soon};

use crate::support::{Node, SiteExt as _, connect, heartbeat};

#[tokio::test]
async fn only_a_peer_that_forwards_takes_requests_and_heartbeats_pass_those_that_it_does_not_read() {
    let site = Site::new();
    let mut nodes = [1, 2].map(|id| Node::start(site.config_with(id, |config| config.forwarding = id == 2)));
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
