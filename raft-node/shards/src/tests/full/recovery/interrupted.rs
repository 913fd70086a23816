//! Recoveries that a crash, a returning majority or another recovery interrupts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use testkit::machines::Gate;

use super::*;
use crate::operation::scratch::{Scratch, with_scratch};

/// Calls `opening` whenever an application is opened.
fn builder_with(opening: impl Fn() + Send + Sync + 'static) -> ShardsBuilder<Counter> {
    let make = move |_| {
        opening();
        Counter::default()
    };
    Shards::builder(make).timeout(TIMEOUT)
}

/// Five nodes. The shard has the sum 1. Its copy at the node that is returned runs, and the two other nodes are cut off.
async fn start_without_majority(gate: &Gate) -> (Cluster, NodeId, [NodeId; 2]) {
    let gate = gate.clone();
    let builder = move |_| {
        let gate = gate.clone();
        builder_with(move || gate.pass().unwrap())
    };
    let (cluster, [own, away @ ..], _) = start_with_shard(builder).await;
    away.into_iter().for_each(|id| cluster.isolate(id));
    (cluster, own, away)
}

async fn stores_new_generation(node: &Shards<Counter>) {
    let stored = async || node.host.groups.node().stored_groups().await.unwrap();
    eventually("the second generation is stored", async || stored().await.contains(&SHARD.group(2))).await;
}

/// Waits until a node has a sound copy of the first generation, and no other.
async fn is_as_before(node: &Shards<Counter>, sum: u64) {
    assert_eq!(sound_copy(node).await.read(|counter| counter.0).await, Ok(sum));
    let stored = node.host.groups.node().stored_groups().await.unwrap();
    assert!(stored.into_iter().filter_map(ShardId::of).eq([(SHARD, 1)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_that_a_crash_interrupts_is_undone() {
    let gate = Gate::default();
    let (mut cluster, own, away) = start_without_majority(&gate).await;
    let recovering = node(&cluster, own);
    let closed = gate.closed();
    let recovery = tokio::spawn(async move { recovering.recover(SHARD, 3).await });
    gate.reached().await;
    cluster.isolate(own);
    drop(closed);
    stores_new_generation(&node(&cluster, own)).await;
    cluster.crash(own).await.unwrap();
    assert!(recovery.await.unwrap().is_err());

    away.into_iter().for_each(|id| cluster.reconnect(id));
    let returned = cluster.restart(own).await.unwrap();
    assert_eq!(returned.shard(SHARD).submit(1).await, Ok(2));
    is_as_before(&returned, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_is_undone_if_the_majority_returns_before_it_reaches_the_map() {
    let gate = Gate::default();
    let (cluster, own, away) = start_without_majority(&gate).await;
    let recovering = node(&cluster, own);
    let closed = gate.closed();
    let majority_returns = async {
        gate.reached().await;
        away.into_iter().for_each(|id| cluster.reconnect(id));
        assert_eq!(node(&cluster, away[0]).shard(SHARD).submit(1).await, Ok(2));
        eventually("the nodes are connected", async || recovering.host.connected().contains(&away[0])).await;
        drop(closed);
    };
    assert_refused(tokio::join!(recovering.recover(SHARD, 3), majority_returns).0, "is connected to node");
    is_as_before(&recovering, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_whose_node_is_cut_off_does_not_commit_after_the_majority_has_returned() {
    let gate = Gate::default();
    let (cluster, own, away) = start_without_majority(&gate).await;
    let recovering = node(&cluster, own);
    let closed = gate.closed();
    let majority_returns = async {
        gate.reached().await;
        cluster.isolate(own);
        drop(closed);
        stores_new_generation(&recovering).await;
        // So that the node could have made its last check before the others are back.
        sleep(2 * crate::condition::ANSWER_WITHIN).await;
        away.into_iter().for_each(|id| cluster.reconnect(id));
        assert_eq!(node(&cluster, away[0]).shard(SHARD).submit(1).await, Ok(2));
        cluster.reconnect(own);
    };
    assert!(tokio::join!(recovering.recover(SHARD, 3), majority_returns).0.is_err());
    is_as_before(&recovering, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_is_undone_if_failed_copies_run_again_before_it_reaches_the_map() {
    let (gate, is_broken) = (Gate::default(), Arc::new(AtomicBool::new(false)));
    let shared = (gate.clone(), is_broken.clone());
    let builder = move |id| {
        let (gate, is_broken) = shared.clone();
        builder_with(
            move || if id == NodeId(1) { gate.pass().unwrap() } else { assert!(!is_broken.load(Ordering::Relaxed)) },
        )
    };
    let mut cluster = start_with(3, builder).await;
    let recovering = node(&cluster, NodeId(1));
    recovering.create(SHARD, 3).await.unwrap();
    assert_eq!(recovering.shard(SHARD).submit(1).await, Ok(1));
    all_have_copies(&cluster, &[1, 2, 3].map(NodeId)).await;
    ready_copy(&recovering).await;
    is_broken.store(true, Ordering::Relaxed);
    for id in [2, 3].map(NodeId) {
        let restarted = cluster.restart(id).await.unwrap();
        reports(&restarted, |trouble| matches!(trouble, Trouble::Failed(_))).await;
    }
    let closed = gate.closed();
    let copies_open = async {
        gate.reached().await;
        is_broken.store(false, Ordering::Relaxed);
        assert_eq!(node(&cluster, NodeId(2)).shard(SHARD).submit(1).await, Ok(2));
        drop(closed);
    };
    // An election may have given a failed copy one more entry.
    assert_refused(tokio::join!(recovering.recover_from_older_copy(SHARD, 3), copies_open).0, "has changed");
    is_as_before(&recovering, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_that_another_has_overtaken_leaves_no_files() {
    let cluster = start(1).await;
    let only = node(&cluster, NodeId(1));
    only.create(SHARD, 1).await.unwrap();
    let held = only.follower.hold(SHARD).await.unwrap();
    // As `discard_older_copies` does after the other recovery.
    only.host.delete_for_good(SHARD.group(1)).await.unwrap();
    let backup = cluster.data_dir(only.id()).with_file_name("backup");
    let save = |scratch: Scratch<Counter>| async move { scratch.save_copy(1, &backup).await };
    assert!(with_scratch(&only.host, SHARD, save).await.is_err());
    assert!(!only.host.groups.folder(SHARD.group(1)).exists());
    drop(held);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_is_finished_without_its_caller() {
    let gate = Gate::default();
    let (cluster, own, _) = start_without_majority(&gate).await;
    let recovering = node(&cluster, own);
    let closed = gate.closed();
    tokio::select! {
        outcome = recovering.recover(SHARD, 3) => panic!("{outcome:?}"),
        () = gate.reached() => drop(closed),
    }
    assert_eq!(recovering.shard(SHARD).submit(1).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_an_interrupted_recovery_of_0_4_0_has_left_is_repaired() {
    let mut cluster = start(3).await;
    let first = node(&cluster, NodeId(1));
    first.create(SHARD, 3).await.unwrap();
    assert_eq!(first.shard(SHARD).submit(1).await, Ok(1));
    ready_copy(&first).await;
    // That release sets the copy aside first, and runs the new group although the map lacks it.
    let held = first.follower.hold(SHARD).await.unwrap();
    let (groups, open) = (&first.host.groups, &first.host.open);
    first.follower.mark_as_set_aside(SHARD.group(1)).await.unwrap();
    let machine = groups.machine(SHARD.group(1), open(SHARD)).await.unwrap();
    groups.node().recover_group(SHARD.group(1), machine, SHARD.group(2)).await.unwrap();
    let unlisted = groups.open(SHARD.group(2), groups.options().join(true), open(SHARD)).await.unwrap();
    unlisted.ready().await.unwrap();
    cluster.crash(first.id()).await.unwrap();
    drop(held);

    let first = cluster.restart(NodeId(1)).await.unwrap();
    let kinds = || first.troubles().iter().map(|(_, trouble)| trouble.kind()).collect::<Vec<_>>();
    eventually("the node reports all three troubles", async || kinds() == ["failed", "too_few_copies", "set_aside"])
        .await;
    first.repair_copy(SHARD).await.unwrap();
    first.discard_older_copies(SHARD).await.unwrap();
    is_as_before(&first, 1).await;
}
