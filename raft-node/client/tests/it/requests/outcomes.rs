//! Lost connections: which requests are repeated, and which have an unknown outcome.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::sessions::Route;
use raft_node_client::protocol::{MemberChange, Request, Response};
use raft_node_client::{Consistency, Error};
use testkit::Site;
use testkit::scripted::Action::{HangUp, Ignore, Say, SayAndHangUp};
use testkit::scripted::{ScriptedNode, done, is_write};

use crate::{client_with, without_sessions};

/// An answer counts even if the connection ends right after it. On a busy machine the client finds both at once,
/// and may have something to send just then.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_answer_counts_although_the_connection_ends_right_after_it() {
    let site = Site::new();
    let script = |request: &Request| {
        if is_write(request) { SayAndHangUp(Response::Done(Bytes::from_static(b"done"))) } else { Ignore }
    };
    let _node = ScriptedNode::start(&site, 1, script);
    let busy = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            for _ in 0..10 {
                // The last one's connection may not have ended yet.
                let client = without_sessions(&site, &[1]);
                let others = async {
                    loop {
                        let reader = client.clone();
                        tokio::spawn(async move { drop(reader.get(b"k", Consistency::Stale).await) });
                        std::thread::sleep(Duration::from_millis(20));
                        tokio::task::yield_now().await;
                    }
                };
                tokio::select! {
                    written = client.write(Bytes::new()) => assert_eq!(written.expect("it was answered"), "done"),
                    () = others => {}
                }
            }
        });
    };
    tokio::task::spawn_blocking(busy).await.expect("no panic");
}

/// A command that is refused when it is repeated has an unknown outcome. The first node may have carried it out before
/// it was lost; the next one has other limits.
#[tokio::test]
async fn what_is_refused_when_it_is_repeated_may_have_been_done() {
    let site = Site::new();
    let writes = Arc::new(AtomicUsize::new(0));
    let script = |writes: Arc<AtomicUsize>| {
        move |request: &Request| match request {
            Request::Write { .. } if writes.fetch_add(1, Ordering::Relaxed) == 0 => HangUp,
            Request::Write { .. } => Say(Response::TooLarge { size: 2, limit: 1 }),
            _ => Ignore,
        }
    };
    let _nodes = [1, 2].map(|id| ScriptedNode::start(&site, id, script(writes.clone())));
    let outcome = Route::send(&client_with(&site, &[1, 2], |_| {}), Bytes::from_static(b"x")).await;
    assert!(matches!(&outcome, Err(Error::OutcomeUnknown { why }) if why.contains("2 bytes")), "{outcome:?}");
}

/// The response is the one that a node of 0.4.0 sends, too.
#[tokio::test]
async fn only_a_command_of_the_store_is_refused_for_lack_of_space() {
    let site = Site::new();
    let _node = ScriptedNode::start(&site, 1, |_| Say(Response::Refused { later: true, why: "full".into() }));
    for client in [client_with(&site, &[1], |_| {}), without_sessions(&site, &[1])] {
        assert_matches!(client.put(b"k", b"v").await, Err(Error::NoSpace { why, .. }) if why == "full");
        assert_matches!(client.cas(b"k", 0, b"v").await, Err(Error::NoSpace { .. }));
        assert_matches!(client.write(Bytes::new()).await, Err(Error::ChangeRefused { later: true, .. }));
        let changed = client.change_membership(MemberChange::default()).await;
        assert_matches!(changed, Err(Error::ChangeRefused { later: true, .. }));
    }
}

/// A transfer without a target is not repeated after a lost reply: the next leader would hand over as well.
#[tokio::test]
async fn a_transfer_to_anybody_is_asked_for_once() {
    let site = Site::new();
    let is_transfer = |request: &Request| matches!(request, Request::Transfer { .. });
    let nodes = [1, 2].map(|id| ScriptedNode::start(&site, id, |_| HangUp));
    let client = client_with(&site, &[1, 2], |_| {});
    let error = client.transfer_leadership(None).await.expect_err("the reply is lost");
    assert_matches!(error, Error::OutcomeUnknown { .. });
    assert_eq!(nodes.iter().map(|node| node.asked(is_transfer)).sum::<usize>(), 1);
}

#[tokio::test]
async fn a_snapshot_is_asked_for_again_whenever_the_connection_is_lost() {
    let site = Site::new();
    let asked = AtomicUsize::new(0);
    let _node = ScriptedNode::start(&site, 1, move |_| {
        if asked.fetch_add(1, Ordering::Relaxed) < 4 { HangUp } else { done(&[9, 0, 0, 0, 0, 0, 0, 0]) }
    });
    assert_eq!(client_with(&site, &[1], |_| {}).snapshot(NodeId(1), Duration::from_mins(1)).await, Ok(9));
}
