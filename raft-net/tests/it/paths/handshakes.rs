//! With ML-KEM's key share, the `ClientHello` takes two datagrams. Nothing on the way may depend on its fitting into one.

use std::time::Duration;

use raft_net::Limits;
use testkit::{Relay, Site, soon};

use crate::support::{Node, SiteExt as _, append, connect_through};

/// Connects node 1 to node 2 through the relay, and sends a message of many packets.
async fn assert_connects(relay: &Relay, mut one: Node, mut two: Node) {
    connect_through(relay.address, &mut one, &mut two).await;
    let large = append(1, 2, 1, 100_000);
    one.send(large.clone());
    assert!(two.messages(1).await == [large], "the contents differ");
    assert_eq!(one.stats().dial_failures, 0);
}

/// A node whose handshakes have no timeout, so that a second attempt cannot hide a failure of the first.
fn start(site: &Site, id: u64, retry_above: usize) -> Node {
    let hour = Duration::from_hours(1);
    let limits = Limits { handshake_timeout: hour, idle_timeout: hour, retry_above, ..Limits::default() };
    Node::start(site.config_with(id, |config| config.limits = limits))
}

#[tokio::test]
async fn a_handshake_passes_an_mtu_of_1280_with_and_without_a_retry() {
    let site = Site::new();
    for retry_above in [32, 0] {
        let [one, two] = [1, 2].map(|id| start(&site, id, retry_above));
        assert_connects(&Relay::with_mtu(two.address, 1280).await, one, two).await;
    }
}

#[tokio::test]
async fn a_handshake_passes_if_its_second_datagram_arrives_first() {
    let site = Site::new();
    for retry_above in [32, 0] {
        let [one, two] = [1, 2].map(|id| start(&site, id, retry_above));
        assert_connects(&Relay::losing(1, two.address, Duration::ZERO, Duration::ZERO).await, one, two).await;
    }
}

#[tokio::test]
async fn a_handshake_takes_one_slot_over_udp_and_over_tcp() {
    let site = Site::new();
    for client in [site.alice(Limits::default()), site.alice(Limits::default()).over_tcp()] {
        let config = site.config_with(1, |config| {
            config.tcp = true;
            config.limits.max_handshakes = 1;
        });
        let mut node = Node::bind(config, 16).unwrap();
        let _connection = client.connect(node.id, &node.address.to_string()).await.unwrap();
        assert_eq!(soon("the client", node.clients.recv()).await.unwrap().name, "alice");
        assert_eq!(node.stats().rejected.iter().sum::<u64>(), 0);
    }
}
