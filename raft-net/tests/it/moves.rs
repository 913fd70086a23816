//! Nodes whose address has changed, and what nodes say about themselves.

use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_net::{Inbound, NetError, Transport};

use crate::support::{Node, Pki, heartbeat, soon};

const HOUR: Duration = Duration::from_hours(1);

/// An address where nobody listens.
fn nowhere() -> String {
    std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string()
}

/// Node 1 has to dial node 2. It is told a wrong address, and has the right one in `elsewhere`.
#[tokio::test]
async fn a_peer_is_found_elsewhere() {
    let pki = Pki::new();
    let mut two = Node::start(pki.config(2));
    let elsewhere = [(NodeId(2), two.address.to_string())].into();
    let mut one = Node::start(pki.config_with(1, |config| config.elsewhere = elsewhere));
    one.transport.set_peers(&[(NodeId(2), nowhere())].into());
    two.transport.set_peers(&[(NodeId(1), one.address.to_string())].into());
    one.link_reset(NodeId(2)).await;
    one.send(heartbeat(1, 2, 7));
    assert_eq!(two.messages(1).await, [heartbeat(1, 2, 7)]);
}

/// Whichever of the two is told the right address does not sit out the pause after its failures at the wrong one.
#[tokio::test]
async fn a_corrected_address_is_tried_at_once() {
    for told in [0, 1] {
        let is_found = || finds_after_correction(told);
        assert!(is_found().await || is_found().await || is_found().await, "{told}");
    }
}

/// Both of two nodes have a wrong address of the other. Returns whether they connect after one was told the right one;
/// `false` only if it has dialled in vain. It has one short handshake for that, which a stall of this machine spoils.
async fn finds_after_correction(told: usize) -> bool {
    let pki = Pki::new();
    let mut nodes = [1, 2].map(|id| {
        let mut config = pki.config(id);
        if id == told as u64 + 1 {
            (config.limits.dial_backoff_min, config.limits.dial_backoff_max) = (HOUR, HOUR);
        }
        Node::start(config)
    });
    let others = [NodeId(2), NodeId(1)];
    for (node, other) in nodes.iter_mut().zip(others) {
        node.transport.set_peers(&[(other, nowhere())].into());
    }
    soon("a dial fails", async {
        while nodes[0].stats().dial_failures == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    let address = nodes[1 - told].address.to_string();
    let metrics = nodes[told].transport.metrics();
    let before = metrics.snapshot().dial_failures;
    nodes[told].transport.set_peers(&[(others[told], address)].into());
    let has_failed = async {
        while metrics.snapshot().dial_failures == before {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        () = nodes[0].link_reset(NodeId(2)) => true,
        () = has_failed => false,
    }
}

/// Nor does it wait for the end of a handshake at the wrong address.
#[tokio::test]
async fn a_corrected_address_ends_the_knock_at_the_wrong_one() {
    let pki = Pki::new();
    let mut config = pki.config(2);
    (config.limits.handshake_timeout, config.limits.idle_timeout) = (HOUR, HOUR);
    let (mut one, mut two) = (Node::start(pki.config(1)), Node::start(config));
    let silent = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    one.transport.set_peers(&[(NodeId(2), nowhere())].into());
    two.transport.set_peers(&[(NodeId(1), silent.local_addr().unwrap().to_string())].into());
    soon("it knocks", silent.recv(&mut [0; 1500])).await.unwrap();
    two.transport.set_peers(&[(NodeId(1), one.address.to_string())].into());
    one.link_reset(NodeId(2)).await;
}

/// A node that has to be dialled, and has moved, knocks at its peers: so they see where it is now.
#[tokio::test]
async fn who_has_moved_is_found_where_it_comes_from() {
    let pki = Pki::new();
    let (mut one, mut two) = (Node::start(pki.config(1)), Node::start(pki.config(2)));
    one.transport.set_peers(&[(NodeId(2), nowhere())].into());
    two.transport.set_peers(&[(NodeId(1), one.address.to_string())].into());
    one.link_reset(NodeId(2)).await;
    // After a restart it is found there at once.
    let (limits, listen) = (pki.config(2).limits, two.address);
    drop(two);
    one.link_reset(NodeId(2)).await;
    let mut config = pki.config(2);
    config.listen = listen;
    config.limits = limits;
    let mut two = Node::restart(&config).await;
    two.transport.set_peers(&[(NodeId(1), nowhere())].into());
    one.link_reset(NodeId(2)).await;
    one.send(heartbeat(1, 2, 7));
    assert_eq!(two.messages(1).await, [heartbeat(1, 2, 7)]);
}

#[tokio::test]
async fn each_hears_what_the_other_says_of_itself() {
    let pki = Pki::new();
    let about = Bytes::from(vec![7; 448]);
    let mut one = Node::start(pki.config_with(1, |config| config.about = about.clone()));
    let mut two = Node::start(pki.config(2));
    one.transport.set_peers(&[(NodeId(2), two.address.to_string())].into());
    two.transport.set_peers(&[(NodeId(1), one.address.to_string())].into());
    let told = Inbound::About { peer: NodeId(1), about };
    soon("it is told", async { while two.next().await != told {} }).await;
    one.link_reset(NodeId(2)).await;
    one.send(heartbeat(1, 2, 7));
    assert_eq!(two.messages(1).await, [heartbeat(1, 2, 7)]);
    two.send(heartbeat(2, 1, 7));
    // An empty `about` is not reported.
    while let Inbound::LinkReset { .. } | Inbound::Accepted { .. } = one.next().await {}
    tokio::time::sleep(Duration::from_millis(50)).await;
    while let Ok(more) = one.inbox.try_recv() {
        assert!(!matches!(more, Inbound::About { .. }), "{more:?}");
    }
    let (inbound, _inbox) = tokio::sync::mpsc::channel(1);
    let (clients, _clients) = tokio::sync::mpsc::channel(1);
    let wordy = pki.config_with(3, |config| config.about = vec![7; 449].into());
    let refused = raft_net::QuicTransport::bind(wordy, inbound, clients);
    assert!(matches!(refused, Err(NetError::Setting { key: "about", .. })));
}

/// As after copying a data directory, or a whole machine: each connection of one node replaces the other's. They must
/// not go on with that without a pause.
#[tokio::test]
async fn two_nodes_under_one_id_do_not_fight_without_a_pause() {
    let pki = Pki::new();
    let mut two = Node::start(pki.config(2));
    let mut copies = [Node::start(pki.config(1)), Node::start(pki.config(1))];
    two.transport.set_peers(&[(NodeId(1), copies[0].address.to_string())].into());
    for copy in &mut copies {
        copy.transport.set_peers(&[(NodeId(2), two.address.to_string())].into());
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    let connects = two.stats().connects;
    assert!((2..20).contains(&connects), "{connects} connections in three seconds");
}
