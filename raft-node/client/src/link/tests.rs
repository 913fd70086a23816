//! Tests of the order and the time limits of requests on a link to a node that answers nothing.

use std::assert_matches;
use std::task::{Context, Waker};

use raft_core::NodeId;
use testkit::{Site, TIMEOUT, eventually, soon};
use tokio::runtime::{Builder, Runtime};

use super::*;
use crate::nodes::Nodes;
use crate::nodes::tests::listening;

const DAY: Duration = Duration::from_hours(24);
const NODE: NodeId = NodeId(1);

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// A link whose watchdog makes a turn in that time and does not give up. It stands while the second value is kept.
async fn link(turn: Duration) -> (Arc<Link>, impl Sized) {
    let site = Site::new();
    let (transport, ends) = listening(&site);
    let address = transport.local_addr().unwrap().to_string();
    let nodes = Nodes::new([(NODE, address)].into(), &site.client_tls("client"), TIMEOUT, turn * SILENT_TURNS).unwrap();
    let link = nodes.link(NODE).await.unwrap();
    let seems_alive = link.clone();
    tokio::spawn(async move {
        loop {
            seems_alive.lock().heard = true;
            tokio::time::sleep(turn / 2).await;
        }
    });
    // The first turn comes at once.
    eventually("the watchdog is idle", async || link.lock().dozes).await;
    (link, (nodes, transport, ends))
}

/// The outcome of a request with this time limit.
async fn ask(link: &Link, limit: Duration) -> Option<Outcome> {
    let mut call = link.call(&Request::Status { group: GroupId::FIRST }).unwrap();
    soon("the request times out", call.outcome(Span::from_now(limit))).await
}

#[tokio::test]
async fn a_request_that_began_without_a_timer_ends_at_its_deadline() {
    let ((link, _ends), limit) = (link(Duration::from_millis(20)).await, Duration::from_millis(200));
    assert!(link.turns_within(limit));
    // The first one wakes the watchdog, and the second finds it awake.
    for _ in 0..2 {
        let start = Instant::now();
        assert_eq!(ask(&link, limit).await, None);
        assert!(start.elapsed() >= limit);
        assert!(link.lock().waiting.is_empty());
    }
}

#[tokio::test]
async fn a_request_with_little_time_does_not_wait_for_the_watchdog() {
    let (link, _ends) = link(DAY).await;
    assert_eq!(ask(&link, Duration::from_millis(10)).await, None);
}

#[test]
fn a_request_ends_in_time_although_the_runtime_of_its_link_stands_still() {
    let first = runtime();
    let (link, _ends) = first.block_on(link(Duration::from_millis(5)));
    assert_eq!(runtime().block_on(ask(&link, Duration::from_millis(50))), None);
}

#[test]
fn a_link_is_closed_with_its_runtime() {
    let first = runtime();
    let (link, _ends) = first.block_on(link(DAY));
    assert!(link.is_ready(GroupId::FIRST));
    drop(first);
    assert!(link.is_closed());
}

/// The link's writer shares the test's thread, so it takes nothing by itself.
#[tokio::test]
async fn a_small_request_passes_the_backlog_of_another_group_and_only_what_has_left_is_in_doubt() {
    let (link, _ends) = link(DAY).await;
    let (busy, quiet) = (GroupId(7), GroupId(8));
    let large = Request::Write { group: busy, command: vec![0; MAX_UNSENT_BYTES / 2].into() };
    let backlog = [(); 2].map(|()| link.call(&large).unwrap());
    assert!(!link.is_ready(busy) && link.is_ready(quiet));
    let mut small = link.call(&Request::Write { group: quiet, command: "small".into() }).unwrap();
    assert!(link.take().unwrap().ends_with(b"small"));

    link.close("the test has ended");
    assert_matches!(small.outcome(Span::from_now(DAY)).await, Some(Err(Failure::InDoubt(..))));
    for mut call in backlog {
        assert_matches!(call.outcome(Span::from_now(DAY)).await, Some(Err(Failure::NotSent(..))));
    }
}

#[tokio::test]
async fn many_groups_fill_a_link_and_each_has_room_again_when_its_backlog_has_left() {
    const BYTES: usize = 1 << 20;
    let (link, _ends) = link(DAY).await;
    let command = Bytes::from(vec![0; BYTES]);
    let mut calls = Vec::new();
    for group in (2..100).map(GroupId).take_while(|group| link.is_ready(*group)) {
        calls.push(link.call(&Request::Write { group, command: command.clone() }).unwrap());
    }
    assert_eq!(calls.len(), (MAX_UNSENT_BYTES + RESERVE_BYTES) / BYTES);
    link.lock().discard_unsent();

    let (quiet, busy) = (GroupId(1), GroupId(2));
    let _short = link.call(&Request::Write { group: quiet, command }).unwrap();
    let _long = link.call(&Request::Write { group: busy, command: vec![0; MAX_UNSENT_BYTES].into() }).unwrap();
    let mut room = pin!(link.room(quiet));
    let mut has_room = || room.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
    assert!(!has_room());
    assert!(link.take().is_some());
    assert!(has_room() && !link.is_ready(busy));
}
