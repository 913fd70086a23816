//! Refusals that wait for a backoff or a timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft_core::NodeId;
use raft_net::{ALPN_NODE, Channel, CloseCode, PeerCheck, Reject, Unwelcome};
use testkit::{CLUSTER, Site};

use super::hostile::{control, frame, preface_of, victim};
use crate::support::{Node, SiteExt as _, close_code, heartbeat};

/// A connection must survive others under the same id: from a node with another data directory, and from one that sends
/// nothing.
#[tokio::test]
async fn a_connection_that_stands_is_not_cut_by_who_is_refused() {
    let site = Site::new();
    let mut victim = victim(&site);
    let own = site.node(CLUSTER, 1);
    let real = site.dial(Some(&own), ALPN_NODE, victim.address, 2).await.unwrap();
    let mut stream = real.open_uni().await.unwrap();
    stream.write_all(&control(&[])).await.unwrap();
    victim.link_reset(NodeId(1)).await;
    let silent = site.dial(Some(&own), ALPN_NODE, victim.address, 2).await.unwrap();
    for _ in 0..3 {
        let other = site.dial(Some(&own), ALPN_NODE, victim.address, 2).await.unwrap();
        let mut stream = other.open_uni().await.unwrap();
        stream.write_all(&preface_of(Channel::Control, 1, 2, 7)).await.unwrap();
        assert_eq!(close_code(&other).await, CloseCode::WrongIncarnation as u64);
    }
    assert_eq!(close_code(&silent).await, CloseCode::Malformed as u64);
    stream.write_all(&frame(&heartbeat(1, 2, 7))).await.unwrap();
    assert!(matches!(victim.next().await, raft_net::Inbound::Messages { .. }), "no link reset in between");
    let stats = victim.stats();
    assert_eq!((stats.connects, stats.disconnects, stats.peers_connected), (1, 0, 1));
    assert!(real.close_reason().is_none());
}

/// A node that cannot check its peers, say because its disk fails, closes each connection with `CannotTell`. Its peer
/// took that for a success, and dialled again at once: 30 times a second, for as long as it lasted.
#[tokio::test]
async fn a_peer_that_cannot_tell_is_dialled_less_and_less_often() {
    let (site, refuses) = (Site::new(), AtomicBool::new(false));
    let (mut dialler, mut judge) = (site.config(1), site.config(2));
    // The bound of the random wait doubles each time: a dozen connections take a second, and 25 take minutes.
    for limits in [&mut dialler.limits, &mut judge.limits] {
        (limits.dial_backoff_min, limits.dial_backoff_max) = (Duration::from_millis(1), Duration::from_hours(1));
    }
    // Refuses the second stream of each connection. The dialler opens that one only after it has admitted this node.
    judge.peer_check = PeerCheck(Arc::new(move |_, _| {
        let is_second = refuses.fetch_xor(true, Ordering::Relaxed);
        if is_second { Err(Unwelcome::CannotTell("the disk does not answer".into())) } else { Ok(()) }
    }));
    let (mut dialler, mut judge) = (Node::start(dialler), Node::start(judge));
    judge.set_peer(dialler.id, dialler.address);
    dialler.set_peer(judge.id, judge.address);
    // It is connected, and disconnected again.
    dialler.link_reset(judge.id).await;
    dialler.link_reset(judge.id).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let refusals = judge.stats().rejected(Reject::Busy);
    assert!((1..25).contains(&refusals), "{refusals}");
}
