//! Two versions of an application in one cluster.

use std::time::Duration;

use raft_core::NodeId;
use raft_node_replica::{App, Replica, ReplicaBuilder};
use testkit::Site;
use testkit::apps::{assert_refused, keep_no_entries, never_leads, sees};

use crate::calculator::{Calculator, Command, OldCalculator, OldCommand};
use crate::support::address;

const VOTERS: [u64; 3] = [1, 2, 3];

type Old = OldCalculator;
type New = Calculator;

/// A node that keeps no entries behind its snapshots, so that others get those.
fn builder<A: App + Default>(site: &Site, id: u64, voters: &[u64]) -> ReplicaBuilder<A> {
    site.builder(A::default(), id, voters).snapshot_policy(keep_no_entries()).timeout(Duration::from_mins(1))
}

/// Stops a node after a snapshot, and starts another version from that.
async fn change<A: App, B: App + Default>(site: &Site, node: Replica<A>) -> Replica<B> {
    node.ready().await.unwrap();
    node.raft().snapshot().await.unwrap();
    node.shutdown().await.unwrap();
    let node = builder(site, node.id().0, &VOTERS).start().await.unwrap();
    node.ready().await.unwrap();
    node
}

#[tokio::test]
async fn nodes_are_upgraded_one_by_one_and_go_back_until_a_new_command_is_used() {
    let site = Site::new();
    let old = async |id| builder::<Old>(&site, id, &VOTERS).start().await.unwrap();
    let (one, two, three) = (old(1).await, old(2).await, old(3).await);
    assert_eq!(one.submit(OldCommand::Add(1)).await, Ok(1));

    let one: Replica<New> = change(&site, one).await;
    let two: Replica<New> = change(&site, two).await;
    assert_eq!(one.submit(Command::Add(1)).await, Ok(2));
    assert_refused(one.submit(Command::Limit(9)).await, "needs version 1 on all members, but node 3 has version 0");
    assert_eq!(two.oldest_version().await, Ok(0));

    let two: Replica<Old> = change(&site, two).await;
    assert_eq!(two.submit(OldCommand::Add(1)).await, Ok(3));
    three.verify().await.unwrap();

    let two: Replica<New> = change(&site, two).await;
    let three: Replica<New> = change(&site, three).await;
    assert_eq!(one.oldest_version().await, Ok(1));
    three.shutdown().await.unwrap();
    assert_refused(one.submit(Command::Limit(9)).await, "the version of node 3 is not known");

    let three = builder::<New>(&site, 3, &VOTERS).start().await.unwrap();
    three.ready().await.unwrap();
    assert_eq!(one.submit(Command::Limit(9)).await, Ok(3));
    sees(&three, |view| view.required_version == 1).await;
    three.shutdown().await.unwrap();
    assert_eq!(two.submit(Command::Limit(5)).await, Ok(3), "a member that is down holds nothing up any more");

    let refusal = builder::<Old>(&site, 3, &VOTERS).start().await.unwrap_err().to_string();
    assert!(refusal.contains("requires version 1 of the application, but this program has version 0"), "{refusal}");
    let three = builder::<New>(&site, 3, &VOTERS).start().await.unwrap();
    assert_eq!(three.submit(Command::Add(7)).await, Ok(5));
    one.verify().await.unwrap();
    for node in [one, two, three] {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn an_older_learner_holds_a_command_back_and_an_older_node_is_not_added_later() {
    let site = Site::for_one();
    let new = builder::<New>(&site, 1, &[1]).start().await.unwrap();
    let old = builder::<Old>(&site, 2, &[]).start().await.unwrap();
    new.add_learner(old.id(), &address(&site, 2)).await.unwrap();
    assert_refused(new.submit(Command::Limit(9)).await, "node 2 has version 0");
    new.remove_member(old.id()).await.unwrap();
    old.shutdown().await.unwrap();
    assert_eq!(new.submit(Command::Limit(9)).await, Ok(0));

    // The required version also comes back from a snapshot.
    new.raft().snapshot().await.unwrap();
    new.shutdown().await.unwrap();
    let new = builder::<New>(&site, 1, &[1]).start().await.unwrap();
    let old = builder::<Old>(&site, 2, &[]).start().await.unwrap();
    assert_refused(new.add_voter(NodeId(2), &address(&site, 2)).await, "but the cluster requires version 1");
    old.shutdown().await.unwrap();
    new.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_program_that_is_too_old_for_a_backup_leaves_the_directory_to_a_newer_one() {
    let site = Site::for_one();
    let file = site.dir().join("backup");
    let node = builder::<New>(&site, 1, &[1]).start().await.unwrap();
    node.submit(Command::Limit(3)).await.unwrap();
    node.back_up(&file).await.unwrap();
    node.shutdown().await.unwrap();

    let error = builder::<Old>(&site, 2, &[2]).restore_async(&file).await.unwrap_err().to_string();
    assert!(error.contains("requires version 1") && error.ends_with("restore it with a newer program"), "{error}");
    builder::<New>(&site, 2, &[2]).restore_async(&file).await.unwrap();
    let node = builder::<New>(&site, 2, &[2]).start().await.unwrap();
    assert_eq!(node.submit(Command::Add(5)).await, Ok(3));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn an_older_program_refuses_a_new_command_as_the_leader_and_stops_as_a_follower() {
    let site = Site::for_one();
    let old = site.builder(Old::default(), 1, &[1]).start().await.unwrap();
    let new = site.builder(New::default(), 2, &[]).start().await.unwrap();
    old.add_voter(new.id(), &address(&site, 2)).await.unwrap();
    assert_eq!(new.submit(Command::Add(8)).await, Ok(8));
    old.shutdown().await.unwrap();
    new.shutdown().await.unwrap();

    let old = site.builder(Old::default(), 1, &[1]).start().await.unwrap();
    let new = site.builder(New::default(), 2, &[]).tune(never_leads).start().await.unwrap();
    assert_refused(new.submit(Command::Divide(2)).await, "cannot decode the command: unknown variant `Divide`");
    new.shutdown().await.unwrap();
    old.shutdown().await.unwrap();

    let old = site.builder(Old::default(), 1, &[1]).tune(never_leads).start().await.unwrap();
    let new = site.builder(New::default(), 2, &[]).start().await.unwrap();
    let submitted = tokio::spawn({
        let new = new.clone();
        async move { new.submit(Command::Divide(2)).await }
    });
    let failure = old.stopped().await.unwrap_err().to_string();
    assert!(failure.contains("cannot be decoded: unknown variant `Divide`"), "{failure}");
    let upgraded = site.builder(New::default(), 1, &[1]).start().await.unwrap();
    assert_eq!(submitted.await.unwrap(), Ok(4));
    assert_eq!(upgraded.read(|state| state.sum).await, Ok(4));
    new.shutdown().await.unwrap();
    upgraded.shutdown().await.unwrap();
}
