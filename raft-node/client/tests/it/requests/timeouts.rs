//! Requests that time out, and what that means for the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use raft_core::NodeId;
use raft_node_api::kv::{Command, Reply};
use raft_node_client::protocol::{Request, Response};
use raft_node_client::{Client, Error, Missing};
use testkit::scripted::Action::{Ignore, Say, SayLater};
use testkit::scripted::{ScriptedNode, done, is_write, refers_to};
use testkit::{Site, soon};
use tokio::task::JoinSet;

use crate::client_with;

/// Starts writes, with this interval, until one of them succeeds.
async fn write_until_it_succeeds(client: &Client, between: Duration) {
    let mut writes = JoinSet::new();
    while !std::iter::from_fn(|| writes.try_join_next()).any(|written| matches!(written, Ok(Ok(_)))) {
        let client = client.clone();
        writes.spawn(async move { client.put(b"k", b"v").await });
        tokio::time::sleep(between).await;
    }
}

#[tokio::test]
async fn nobody_there_is_a_timeout_that_says_so() {
    let site = Site::new();
    let client = client_with(&site, &[1, 2], |config| config.timeout = Duration::from_millis(300));
    let error = client.put(b"k", b"v").await.expect_err("nobody listens");
    let Error::Timeout { reason: Missing::Nodes, nodes, .. } = &error else { panic!("{error}") };
    assert!(!nodes.0.is_empty(), "{error}");
}

/// Writes succeed again after an outage. Each waits for the one before it to open a session, and
/// when that gives up, has only the interval between the two left.
#[tokio::test]
async fn writes_go_on_after_an_outage_although_all_want_a_session() {
    let site = Site::new();
    let (begin, asked) = (Instant::now(), Arc::new(AtomicUsize::new(0)));
    let registers = asked.clone();
    let _node = ScriptedNode::start(&site, 1, move |request| {
        let Request::Write { command, .. } = request else { return Ignore };
        let register = matches!(Command::decode(command), Ok(Command::Register));
        let reply = if register { Reply::Registered { session: 7 } } else { Reply::Written { revision: 8 } };
        let mut body = BytesMut::new();
        reply.encode_to(&mut body);
        let answer = Response::Done(body.freeze());
        if !register {
            return Say(answer);
        }
        registers.fetch_add(1, Ordering::Relaxed);
        if begin.elapsed() < Duration::from_millis(600) { Ignore } else { SayLater(Duration::from_millis(50), answer) }
    });
    let client = client_with(&site, &[1], |config| config.timeout = Duration::from_millis(300));
    soon("a write succeeds", write_until_it_succeeds(&client, Duration::from_millis(5))).await;
    let asked = asked.load(Ordering::Relaxed);
    assert!(asked < 20, "{asked} sessions were asked for");
}

/// An attempt to connect goes on when the requests that wait for it time out. Here none of them
/// has as much time as a connection needs.
#[tokio::test]
async fn a_node_is_reached_although_nobody_has_the_time_to_wait_for_it() {
    let site = Site::new();
    let _node = ScriptedNode::start(&site, 1, |_| {
        let mut body = BytesMut::new();
        Reply::Written { revision: 8 }.encode_to(&mut body);
        Say(Response::Done(body.freeze()))
    });
    let client =
        client_with(&site, &[1], |config| (config.timeout, config.sessions) = (Duration::from_millis(1), false));
    soon("a write succeeds", write_until_it_succeeds(&client, Duration::from_millis(10))).await;
}

/// Requests that wait for a session time out at the same time, not one after the other.
#[tokio::test]
async fn those_who_wait_for_a_session_fail_together() {
    let site = Site::new();
    let _mute = ScriptedNode::start(&site, 1, |_| Ignore);
    let timeout = Duration::from_millis(500);
    let client = client_with(&site, &[1], |config| config.timeout = timeout);
    let (start, mut puts) = (Instant::now(), JoinSet::new());
    for _ in 0..64 {
        let client = client.clone();
        puts.spawn(async move { client.put(b"k", b"v").await });
    }
    while let Some(put) = puts.join_next().await {
        let error = put.expect("no panic").expect_err("there is no answer");
        // The put itself was never sent.
        assert!(matches!(error, Error::Timeout { reason: Missing::Answer, .. }), "{error}");
    }
    // In turn it would take 64 times as long; a machine that is busy with other things may need more than one.
    assert!(start.elapsed() < 32 * timeout, "{:?}", start.elapsed());
}

/// A request that times out is no reason to avoid the leader.
#[tokio::test]
async fn one_slow_request_does_not_keep_others_from_the_leader() {
    let site = Site::new();
    let leader = ScriptedNode::start(&site, 1, |request| match request {
        Request::Write { command, .. } if command == "quick" => done(b"done"),
        _ => Ignore,
    });
    let _follower = ScriptedNode::start(&site, 2, move |_| refers_to(1, &leader.address));
    let client =
        client_with(&site, &[1, 2], |config| (config.sessions, config.timeout) = (false, Duration::from_millis(500)));
    let slow = client.write(Bytes::from_static(b"slow")).await.expect_err("no answer");
    assert!(matches!(slow, Error::OutcomeUnknown { .. }), "{slow}");
    client.write(Bytes::from_static(b"quick")).await.expect("it leads as before");
}

/// Its outcome would be unknown, and its caller could not simply repeat it.
#[tokio::test]
async fn a_write_that_has_no_time_left_is_not_sent() {
    let site = Site::new();
    let node = ScriptedNode::start(&site, 1, |_| done(&[0; 8]));
    let client = client_with(&site, &[1], |config| (config.timeout, config.sessions) = (Duration::ZERO, false));
    // This request has a time of its own. It connects, and later shows that nothing was on its way.
    let ask = || client.snapshot(NodeId(1), Duration::from_secs(20));
    ask().await.expect("it is answered");
    let outcome = client.write(Bytes::new()).await;
    assert!(matches!(outcome, Err(Error::Timeout { reason: Missing::Answer, .. })), "{outcome:?}");
    ask().await.expect("it is answered");
    assert_eq!(node.asked(is_write), 0);
}
