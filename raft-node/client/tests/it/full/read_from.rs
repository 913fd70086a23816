//! Reads leave a node of the user's choice that fails, and return to it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft_core::NodeId;
use raft_node_client::Consistency::{Linearizable, Stale};
use raft_node_client::protocol::Response;
use testkit::scripted::Action::{self, HangUp, Ignore, Say};
use testkit::scripted::done;
use testkit::{Site, TIMEOUT, eventually};
use tokio::time::{sleep, timeout};

use crate::client_with;
use crate::routing::read_from::{follower, leader, read, reading_from, reads};

#[tokio::test]
async fn a_node_that_fails_gets_no_reads_until_it_answers_a_linearizable_one() {
    let failures: [fn() -> Action; 4] = [
        || HangUp,
        || Say(Response::NotLeader { hint: None }),
        || Say(Response::NoGroup),
        || Say(Response::ShuttingDown),
    ];
    for failure in failures {
        let (site, is_well) = (Site::new(), Arc::new(AtomicBool::new(false)));
        let (_leader, well) = (leader(&site), is_well.clone());
        let script = move |asked| if asked == Stale || well.load(Ordering::Relaxed) { done(b"2") } else { failure() };
        let node = follower(&site, 2, script);
        let (client, begun) = (reading_from(&site, &[2], |_| {}).await, std::time::Instant::now());
        assert_eq!(read(&client, Linearizable).await, "1");
        for _ in 0..100 {
            assert_eq!(read(&client, Stale).await, "1");
        }
        assert!(reads(&node) as u64 <= 2 + begun.elapsed().as_secs(), "one read, and a check each second");
        is_well.store(true, Ordering::Relaxed);
        eventually("the node gets reads again", async || read(&client, Stale).await == "2").await;
    }
}

#[tokio::test]
async fn a_node_that_is_down_leaves_time_for_the_others() {
    let site = Site::new();
    let _leader = leader(&site);
    let client = reading_from(&site, &[2], |config| config.timeout = Duration::from_secs(8)).await;
    assert_eq!(read(&client, Linearizable).await, "1");
}

#[tokio::test]
async fn callers_get_away_from_a_node_that_does_not_answer_even_if_they_give_up_early() {
    for limit in [TIMEOUT, Duration::from_millis(50)] {
        let site = Site::new();
        let (_leader, node) = (leader(&site), follower(&site, 2, |_| Ignore));
        let client = reading_from(&site, &[2], |config| config.attempt_timeout = Duration::from_secs(2)).await;
        eventually("another node answers", async || {
            timeout(limit, read(&client, Linearizable)).await.is_ok() && reads(&node) > 0
        })
        .await;
    }
}

#[tokio::test]
async fn stale_reads_leave_a_node_that_is_cut_off_when_the_others_are_back() {
    let site = Site::new();
    let cut_off = |asked| if asked == Stale { done(b"2") } else { Say(Response::NotLeader { hint: None }) };
    let _node = follower(&site, 2, cut_off);
    let client =
        client_with(&site, &[1, 2], |config| (config.read_from, config.timeout) = ([NodeId(2)].into(), TIMEOUT));
    timeout(Duration::from_secs(2), read(&client, Linearizable)).await.expect_err("there is no leader");
    // Until all attempts to connect have failed.
    sleep(Duration::from_secs(2)).await;
    assert_eq!(read(&client, Stale).await, "2", "it is better than none");
    let _leader = leader(&site);
    eventually("the leader answers", async || read(&client, Stale).await == "1").await;
}
