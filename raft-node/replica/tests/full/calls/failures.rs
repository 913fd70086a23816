//! Calls that cannot succeed, and what they say.

use std::assert_matches;
use std::time::Duration;

use raft_core::Role;
use raft_node_replica::ReplicaError;
use raft_node_replica::testing::TestCluster;
use testkit::Site;
use testkit::apps::{assert_refused, sees};

use crate::calculator::{Calculator, Command};

#[tokio::test]
async fn a_command_that_cannot_be_decoded_or_is_too_large_is_refused() {
    let cluster = TestCluster::<Calculator>::start(2).await.unwrap();
    for node in [cluster.leader().await.unwrap(), cluster.follower().await.unwrap()] {
        assert_refused(node.submit(Command::Undecodable).await, "cannot be decoded again");
        assert_refused(node.submit(Command::Padding("x".repeat(9 << 20))).await, "over the limit");
    }
}

#[tokio::test]
async fn without_a_majority_a_call_ends_and_says_why() {
    let site = Site::new();
    let node =
        site.builder(<Calculator>::default(), 1, &[1, 2, 3]).timeout(Duration::from_millis(300)).start().await.unwrap();
    let outcome = node.submit(Command::Add(1)).await;
    assert_matches!(outcome, Err(ReplicaError::Unavailable(why)) if why.contains("no leader"));
    assert_matches!(node.ready().await, Err(ReplicaError::Unavailable(_)));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_command_that_panics_is_named_and_a_mended_program_loses_nothing() {
    let site = Site::for_one();
    let node = site.builder(<Calculator>::default(), 1, &[1]).start().await.unwrap();
    let (index, _) = node.submit_with_index(Command::Add(3)).await.unwrap();
    assert!(node.submit(Command::Divide(0)).await.unwrap_err().may_have_effect());
    let failure = node.stopped().await.unwrap_err().to_string();
    let named = format!("the command at index {} has panicked: attempt to divide by zero", index.0 + 1);
    assert!(failure.contains(&named) && failure.contains("whose `apply` handles"), "{failure}");
    assert_eq!(node.read_stale(|state| state.sum), Err(ReplicaError::Stopped));

    let node =
        site.builder(Calculator::<false> { is_fixed: true, ..Calculator::default() }, 1, &[1]).start().await.unwrap();
    assert_eq!(node.read(|state| state.sum).await, Ok(3));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_borrowed_view_holds_up_no_command() {
    let cluster = TestCluster::<Calculator>::start(1).await.unwrap();
    let node = cluster.leader().await.unwrap();
    let mut events = node.events();
    let view = events.wait_for(|view| view.role == Role::Leader).await.unwrap();
    let (mut index, before) = (view.applied, view.applied);
    for _ in 0..3 {
        index = node.submit_with_index(Command::Add(1)).await.unwrap().0;
        node.wait_applied(index).await.unwrap();
    }
    assert_eq!(view.applied, before);
    drop(view);
    sees(&node, |view| view.applied == index).await;
    node.shutdown().await.unwrap();
    assert!(events.wait_for(|_| false).await.is_err(), "the channel closes");
}
