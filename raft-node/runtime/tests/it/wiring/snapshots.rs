//! Three nodes over QUIC, with a state machine in memory: they restart from snapshot files, and send them to each other.

use std::sync::Arc;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_runtime::{Consistency, Raft, SnapshotPolicy};
use testkit::eventually;
use testkit::machines::{Gated, List, Probe};
use testkit::nodes::{IDS, Nodes, assert_has};

/// Snapshots are made often, and little of the log is kept.
const OFTEN: SnapshotPolicy =
    SnapshotPolicy { entries: 20, bytes: 0, keep_entries: 10, keep_bytes: 1 << 20, lag_bytes: 0, hold_bytes: 1 << 20 };

/// Snapshots are made on request only.
const NEVER: SnapshotPolicy =
    SnapshotPolicy { entries: 0, bytes: 0, keep_entries: 0, keep_bytes: 0, lag_bytes: 0, hold_bytes: 0 };

/// Starts a node with a new, empty machine.
async fn start(nodes: &Nodes, id: NodeId, policy: SnapshotPolicy) -> Arc<Probe> {
    let machine = Gated::new(List::default());
    let probe = machine.probe();
    nodes.start_raft_from(id, nodes.raft_builder(id, machine).snapshot_policy(policy)).await;
    probe
}

/// The commands in the node's machine, in their order, once it has applied all that is committed.
async fn state(raft: &Raft) -> Bytes {
    eventually("a read is answered", async || raft.read("", Consistency::Linearizable).await).await
}

async fn log_start(raft: &Raft) -> u64 {
    raft.status().await.expect("it runs").log_start.index.0
}

fn files(nodes: &Nodes, id: NodeId) -> usize {
    std::fs::read_dir(nodes.site().data_dir(id).join("snapshots")).map_or(0, Iterator::count)
}

#[tokio::test]
async fn a_snapshot_that_is_asked_for_holds_what_was_applied_and_compacts_the_log() {
    let nodes = Nodes::quic(IDS);
    for id in IDS {
        start(&nodes, id, NEVER).await;
    }
    for number in 0..60 {
        nodes.rafts().write(number).await;
    }
    let leader = nodes.rafts().leader().await;
    assert_eq!((log_start(&leader).await, files(&nodes, leader.id())), (0, 0), "the policy asks for none");
    let committed = leader.status().await.expect("it runs").commit_index;
    // A snapshot holds what is applied, and nobody has waited for the entries that the leader writes by itself.
    let expected = state(&leader).await;
    let last = leader.snapshot().await.expect("made");
    assert!(last >= committed, "{last} holds less than {committed}, which was acknowledged before");
    eventually("the log is compacted up to it", async || log_start(&leader).await == last.0).await;
    let stats = leader.metrics().snapshots.snapshot();
    assert_eq!((stats.made, stats.newest), (1, last.0));

    // All of the log is compacted, so the state comes from the file alone.
    nodes.stop_all().await;
    for id in IDS.into_iter().filter(|id| *id != leader.id()) {
        start(&nodes, id, NEVER).await;
    }
    let probe = start(&nodes, leader.id(), NEVER).await;
    assert_eq!(state(&nodes.raft(leader.id())).await, expected);
    assert_eq!(probe.restores(), 1);
    nodes.stop_all().await;
}

#[tokio::test]
async fn a_machine_in_memory_starts_from_its_last_file_and_another_is_brought_up_by_one() {
    let nodes = Nodes::quic(IDS);
    for id in IDS {
        start(&nodes, id, OFTEN).await;
    }
    for number in 0..50 {
        nodes.rafts().write(number).await;
    }
    let group = nodes.rafts();
    let follower = group.without(group.leader().await.id())[0].clone();
    let away = follower.id();
    eventually("files are written by policy", async || log_start(&follower).await > 0 && files(&nodes, away) > 0).await;
    let before = state(&follower).await;
    let applied = follower.applied().await.expect("it runs").0;
    nodes.stop(away).await;

    // It starts with an empty machine, from its own file and the rest of its log: it is not fed from the beginning.
    let probe = start(&nodes, away, OFTEN).await;
    assert_eq!(state(&nodes.raft(away)).await, before);
    assert_eq!(probe.restores(), 1, "from a file");
    assert!(probe.entries() < applied, "{} entries, though it had applied up to {applied}", probe.entries());
    nodes.stop(away).await;

    // The entries that it lacks are compacted on the others, so it is sent a snapshot file.
    for number in 50..150 {
        nodes.rafts().write(number).await;
    }
    let leader = nodes.rafts().leader().await;
    eventually("the log is compacted", async || log_start(&leader).await > applied + 10).await;
    assert_has(&leader, 0..150).await;
    let expected = state(&leader).await;
    let probe = start(&nodes, away, OFTEN).await;
    assert_eq!(state(&nodes.raft(away)).await, expected);
    // The state is visible before the restore is counted.
    eventually("the restore is counted", async || {
        let snapshots = nodes.raft(away).metrics().snapshots.snapshot();
        snapshots.received >= 1 && snapshots.restored >= 1
    })
    .await;
    assert_eq!(probe.restores(), 2, "from its own file first, then from the one that came");

    // From now on the received file serves like one of its own.
    nodes.stop(away).await;
    start(&nodes, away, OFTEN).await;
    assert_eq!(state(&nodes.raft(away)).await, expected);
    assert_eq!(nodes.raft(away).metrics().snapshots.snapshot().received, 0, "nothing is sent again");
    nodes.stop_all().await;
}
