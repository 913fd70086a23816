//! Links that lose so many datagrams that they move to TCP.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use raft_net::{Inbound, Limits, Transport as _};
use testkit::{Site, soon};

use super::tcp::{DAY, Forwarded, start, start_without_timeouts, uses_tcp};
use crate::support::{Node, SiteExt as _, append, connect_through, heartbeat};

/// Connects two nodes over UDP, and then has packets lost as `is_lost` says. Both nodes keep sending until their link
/// travels over TCP.
async fn assert_moves_to_tcp(mut one: Node, mut two: Node, mut is_lost: impl FnMut(bool) -> bool + Send + 'static) {
    let is_lossy = Arc::new(AtomicBool::new(false));
    let has_begun = is_lossy.clone();
    let port = Forwarded::losing(&two, move |to_node| has_begun.load(Relaxed) && is_lost(to_node)).await;
    connect_through(port.address, &mut one, &mut two).await;
    assert!(!uses_tcp(&one, two.id));
    is_lossy.store(true, Relaxed);
    let moved = async {
        while !(uses_tcp(&one, two.id) && uses_tcp(&two, one.id)) {
            one.send(heartbeat(1, 2, 0));
            two.send(heartbeat(2, 1, 0));
            tokio::time::sleep(Duration::from_millis(2)).await;
            while one.inbox.try_recv().is_ok() || two.inbox.try_recv().is_ok() {}
        }
    };
    // Congestion control keeps the loss of a rate limit near the threshold, so it is chance when three periods in a row
    // are bad. The mean wait is about 15 s.
    tokio::time::timeout(Duration::from_mins(5), moved).await.expect("the move to TCP");
    let large = append(1, 2, 1, 1 << 20);
    one.send(large.clone());
    while !matches!(two.next().await, Inbound::Messages { messages, .. } if messages.contains(&large)) {}
    assert_eq!((one.stats().connects, two.stats().connects), (2, 2));
}

/// Loses every other packet to node 2, or from it.
fn half_of(to_node: bool) -> impl FnMut(bool) -> bool {
    let mut is_lost = false;
    move |direction| {
        is_lost ^= direction == to_node;
        is_lost && direction == to_node
    }
}

#[tokio::test]
async fn a_link_that_loses_half_of_its_datagrams_in_either_direction_moves_to_tcp() {
    let site = Site::new();
    let node = |id| start_without_timeouts(&site, id);
    tokio::join!(
        assert_moves_to_tcp(node(1), node(2), half_of(true)),
        assert_moves_to_tcp(node(1), node(2), half_of(false))
    );
}

#[tokio::test]
async fn a_link_that_passes_a_hundred_datagrams_a_second_moves_to_tcp() {
    let site = Site::new();
    let node = |id| start_without_timeouts(&site, id);
    let (mut tokens, mut filled) = (0.0, Instant::now());
    let is_over_the_limit = move |_| {
        tokens = f64::min(tokens + filled.elapsed().as_secs_f64() * 100.0, 5.0);
        filled = Instant::now();
        let is_lost = tokens < 1.0;
        tokens -= f64::from(!is_lost);
        is_lost
    };
    assert_moves_to_tcp(node(1), node(2), is_over_the_limit).await;
}

#[tokio::test]
async fn a_lossy_link_is_kept_while_tcp_does_not_connect() {
    let site = Site::new();
    let mut one = start(site.config_with(1, |config| config.limits.idle_timeout = DAY));
    // No other test listens at this host, so the forwarded connections end at once.
    let mut two = Node::start(site.config_with(2, |config| {
        config.listen = ([127, 0, 0, 79], 0).into();
        config.limits = Limits { idle_timeout: DAY, handshake_timeout: DAY, ..Limits::default() };
    }));
    let port = Forwarded::losing(&two, half_of(true)).await;
    two.transport.set_peers(&[(one.id, String::new())].into());
    one.set_peer(two.id, port.address);
    one.link_reset(two.id).await;
    let tried_again = async {
        while port.carriers.lock().len() < 2 {
            one.send(heartbeat(1, 2, 5));
            two.messages(1).await;
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    soon("two attempts over TCP", tried_again).await;
    assert_eq!((one.stats().disconnects, two.stats().disconnects), (0, 0));
}
