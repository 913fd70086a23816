//! Two versions of an application in one cluster, written as the reference of `App` advises.

use std::time::Duration;

use raft_node::{App, NodeId, Replica, ReplicaBuilder, SnapshotPolicy};
use serde::{Deserialize, Serialize};

use crate::replica::{Site, assert_refused, sees};

const VOTERS: [u64; 3] = [1, 2, 3];

#[derive(Default, Serialize, Deserialize)]
struct Old {
    sum: u64,
}

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add(u64),
}

impl App for Old {
    type Command = OldCommand;
    type Reply = u64;

    fn apply(&mut self, OldCommand::Add(more): OldCommand) -> u64 {
        self.sum += more;
        self.sum
    }

    fn checksum(&self) -> Option<u64> {
        raft_node::checksum(self)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct New {
    sum: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limit: Option<u64>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Add(u64),
    Limit(u64),
}

impl App for New {
    type Command = Command;
    type Reply = u64;
    const VERSION: u32 = 1;

    fn needs(command: &Command) -> u32 {
        matches!(command, Command::Limit(_)).into()
    }

    fn apply(&mut self, command: Command) -> u64 {
        match command {
            Command::Add(more) => self.sum = (self.sum + more).min(self.limit.unwrap_or(u64::MAX)),
            Command::Limit(limit) => self.limit = Some(limit),
        }
        self.sum
    }

    fn checksum(&self) -> Option<u64> {
        raft_node::checksum(self)
    }
}

/// A node that keeps no entries behind its snapshots, so that others get those.
fn builder<A: App + Default>(site: &Site, id: u64, voters: &[u64]) -> ReplicaBuilder<A> {
    let policy = SnapshotPolicy { keep_entries: 0, lag_bytes: 0, ..SnapshotPolicy::default() };
    site.builder(A::default(), id, voters).snapshot_policy(policy).timeout(Duration::from_mins(1))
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
    let site = Site::new(3);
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
    let site = Site::new(2);
    let new = builder::<New>(&site, 1, &[1]).start().await.unwrap();
    let old = builder::<Old>(&site, 2, &[]).start().await.unwrap();
    new.add_learner(old.id(), site.address(2)).await.unwrap();
    assert_refused(new.submit(Command::Limit(9)).await, "node 2 has version 0");
    new.remove_member(old.id()).await.unwrap();
    old.shutdown().await.unwrap();
    assert_eq!(new.submit(Command::Limit(9)).await, Ok(0));

    // The required version also comes back from a snapshot.
    new.raft().snapshot().await.unwrap();
    new.shutdown().await.unwrap();
    let new = builder::<New>(&site, 1, &[1]).start().await.unwrap();
    let old = builder::<Old>(&site, 2, &[]).start().await.unwrap();
    assert_refused(new.add_voter(NodeId(2), site.address(2)).await, "but the cluster requires version 1");
    old.shutdown().await.unwrap();
    new.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_program_that_is_too_old_for_a_backup_leaves_the_directory_to_a_newer_one() {
    let site = Site::new(2);
    let file = site.dir.path().join("backup");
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
