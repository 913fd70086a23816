//! The backoff between the dials of a peer.

use std::time::Duration;

use raft_core::NodeId;
use raft_net::Transport;
use testkit::{Site, eventually};

use super::moves::{HOUR, nowhere};
use crate::support::{Node, SiteExt as _};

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
    let site = Site::new();
    let mut nodes = [1, 2].map(|id| {
        let mut config = site.config(id);
        if id == told as u64 + 1 {
            (config.limits.dial_backoff_min, config.limits.dial_backoff_max) = (HOUR, HOUR);
        }
        Node::start(config)
    });
    let others = [NodeId(2), NodeId(1)];
    for (node, other) in nodes.iter_mut().zip(others) {
        node.transport.set_peers(&[(other, nowhere())].into());
    }
    eventually("a dial fails", async || nodes[0].stats().dial_failures > 0).await;
    let address = nodes[1 - told].address.to_string();
    let metrics = nodes[told].transport.metrics();
    let before = metrics.snapshot().dial_failures;
    nodes[told].transport.set_peers(&[(others[told], address)].into());
    let has_failed = eventually("another dial fails", async || metrics.snapshot().dial_failures > before);
    tokio::select! {
        () = nodes[0].link_reset(NodeId(2)) => true,
        () = has_failed => false,
    }
}

/// As after copying a data directory, or a whole machine: each connection of one node replaces the other's. They must
/// not go on with that without a pause.
#[tokio::test]
async fn two_nodes_under_one_id_do_not_fight_without_a_pause() {
    let site = Site::new();
    let mut two = Node::start(site.config(2));
    let mut copies = [Node::start(site.config(1)), Node::start(site.config(1))];
    two.set_peer(NodeId(1), copies[0].address);
    for copy in &mut copies {
        copy.set_peer(NodeId(2), two.address);
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    let connects = two.stats().connects;
    assert!((2..20).contains(&connects), "{connects} connections in three seconds");
}
