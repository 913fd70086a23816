//! States that ordinary events lead to, and the calls that lead out of them.

use std::sync::mpsc;

use parking_lot::Mutex;
use raft_node_replica::Replica;

use super::*;
use crate::Trouble;
use crate::map::Command;
use crate::operation::scratch::{Scratch, with_scratch};

/// Holds up one opening of an application.
#[derive(Clone, Default)]
struct Gate(Arc<Mutex<Option<Closed>>>);

/// Tells that the opening has begun, and lets it go on.
type Closed = (tokio::sync::oneshot::Sender<()>, mpsc::Receiver<()>);

impl Gate {
    /// The future ends when the next opening has begun. That goes on when the sender is dropped.
    fn close(&self) -> (impl Future + use<>, mpsc::Sender<()>) {
        let (reach, reached) = tokio::sync::oneshot::channel();
        let (open, opened) = mpsc::channel();
        *self.0.lock() = Some((reach, opened));
        (reached, open)
    }

    /// Blocks if the gate is closed.
    fn pass(&self) {
        let closed = self.0.lock().take();
        if let Some((reach, opened)) = closed {
            let _ = reach.send(());
            let _ = opened.recv();
        }
    }
}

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
        builder_with(move || gate.pass())
    };
    let cluster = start_with(5, builder).await;
    let (holders, _) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    let [own, away @ ..] = <[NodeId; 3]>::try_from(holders.clone()).unwrap();
    assert_eq!(node(&cluster, own).shard(SHARD).submit(1).await, Ok(1));
    until(async || holders.iter().all(|id| node(&cluster, *id).local(SHARD).is_some())).await;
    node(&cluster, own).local(SHARD).unwrap().ready().await.unwrap();
    away.into_iter().for_each(|id| cluster.isolate(id));
    (cluster, own, away)
}

/// Waits until a node has a sound copy of the first generation, and no other.
async fn is_as_before(node: &Shards<Counter>, sum: u64) {
    until(async || node.local(SHARD).is_some() && node.troubles().is_empty()).await;
    assert_eq!(node.local(SHARD).unwrap().read(|counter| counter.0).await, Ok(sum));
    let stored = node.host.groups.node().stored_groups().await.unwrap();
    assert!(stored.into_iter().filter_map(ShardId::of).eq([(SHARD, 1)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_that_a_crash_interrupts_is_undone() {
    let gate = Gate::default();
    let (mut cluster, own, away) = start_without_majority(&gate).await;
    let recovering = node(&cluster, own);
    let (reached, open) = gate.close();
    let recovery = tokio::spawn(async move { recovering.recover(SHARD, 3).await });
    reached.await;
    cluster.isolate(own);
    drop(open);
    let groups = node(&cluster, own).host.groups.clone();
    until(async || groups.node().stored_groups().await.unwrap().contains(&SHARD.group(2))).await;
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
    let (reached, open) = gate.close();
    let majority_returns = async {
        reached.await;
        away.into_iter().for_each(|id| cluster.reconnect(id));
        assert_eq!(node(&cluster, away[0]).shard(SHARD).submit(1).await, Ok(2));
        until(async || recovering.host.connected().contains(&away[0])).await;
        drop(open);
    };
    assert_refused(tokio::join!(recovering.recover(SHARD, 3), majority_returns).0, "is connected to node");
    is_as_before(&recovering, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_whose_node_is_cut_off_does_not_commit_after_the_majority_has_returned() {
    let gate = Gate::default();
    let (cluster, own, away) = start_without_majority(&gate).await;
    let recovering = node(&cluster, own);
    let (reached, open) = gate.close();
    let majority_returns = async {
        reached.await;
        cluster.isolate(own);
        drop(open);
        let stored = async || recovering.host.groups.node().stored_groups().await.unwrap();
        until(async || stored().await.contains(&SHARD.group(2))).await;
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
        builder_with(move || if id == NodeId(1) { gate.pass() } else { assert!(!is_broken.load(Ordering::Relaxed)) })
    };
    let mut cluster = start_with(3, builder).await;
    let recovering = node(&cluster, NodeId(1));
    recovering.create(SHARD, 3).await.unwrap();
    assert_eq!(recovering.shard(SHARD).submit(1).await, Ok(1));
    until(async || (1..=3).all(|id| node(&cluster, NodeId(id)).local(SHARD).is_some())).await;
    recovering.local(SHARD).unwrap().ready().await.unwrap();
    is_broken.store(true, Ordering::Relaxed);
    for id in [2, 3].map(NodeId) {
        let restarted = cluster.restart(id).await.unwrap();
        until(async || restarted.troubles().iter().any(|(_, trouble)| matches!(trouble, Trouble::Failed(_)))).await;
    }
    let (reached, open) = gate.close();
    let copies_open = async {
        reached.await;
        is_broken.store(false, Ordering::Relaxed);
        assert_eq!(node(&cluster, NodeId(2)).shard(SHARD).submit(1).await, Ok(2));
        drop(open);
    };
    // An election may have given a failed copy one more entry.
    assert_refused(tokio::join!(recovering.recover_from_older_copy(SHARD, 3), copies_open).0, "has changed");
    is_as_before(&recovering, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_after_one_that_has_never_served_compares_the_copies_that_were_set_aside() {
    let mut cluster = start(3).await;
    let [best, behind, founder] = [1, 2, 3].map(|id| node(&cluster, NodeId(id)));
    best.create(SHARD, 3).await.unwrap();
    assert_eq!(best.shard(SHARD).submit(1).await, Ok(1));
    until(async || behind.local(SHARD).is_some()).await;
    behind.local(SHARD).unwrap().ready().await.unwrap();
    let held = behind.follower.hold(SHARD).await.unwrap();
    assert_eq!(best.shard(SHARD).submit(1).await, Ok(2));
    // As if the third node had recovered the shard, and was lost before it had filled another copy.
    let crate::steps::Own { id, disk } = founder.host.own;
    cluster.crash(id).await.unwrap();
    let renew = Command::Renew { shard: SHARD, after: Some(1), generation: 2, founder: id, disk, wanted: vec![id] };
    for command in [Command::Reserve { generation: 2 }, renew] {
        behind.host.submit(command).await.unwrap();
    }
    drop(held);
    until(async || [&best, &behind].iter().all(|node| node.troubles().contains(&(SHARD, Trouble::SetAside)))).await;

    assert_refused(behind.recover(SHARD, 2).await, "node 1 has the best copy");
    best.recover(SHARD, 2).await.unwrap();
    assert_eq!(behind.shard(SHARD).submit(0).await, Ok(2));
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
    let (reached, open) = gate.close();
    tokio::select! {
        outcome = recovering.recover(SHARD, 3) => panic!("{outcome:?}"),
        _ = reached => drop(open),
    }
    assert_eq!(recovering.shard(SHARD).submit(1).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_an_interrupted_recovery_of_the_former_release_has_left_is_repaired() {
    let mut cluster = start(3).await;
    let first = node(&cluster, NodeId(1));
    first.create(SHARD, 3).await.unwrap();
    assert_eq!(first.shard(SHARD).submit(1).await, Ok(1));
    until(async || first.local(SHARD).is_some()).await;
    first.local(SHARD).unwrap().ready().await.unwrap();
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
    until(async || kinds() == ["failed", "too_few_copies", "set_aside"]).await;
    first.repair_copy(SHARD).await.unwrap();
    first.discard_older_copies(SHARD).await.unwrap();
    is_as_before(&first, 1).await;
}

/// Three nodes. [`SHARD`] has had the sum 1 in the `backup`, and has lost its only copy. Another shard has the sum 2.
async fn start_with_lost_shard(backup: &std::path::Path, other: ShardId) -> (Cluster, Shards<Counter>) {
    let mut cluster = start(3).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 1).await;
    let sound = node(&cluster, others[0]);
    sound.create(other, 3).await.unwrap();
    for shard in [SHARD, other] {
        assert_eq!(sound.shard(shard).submit(1).await, Ok(1));
    }
    sound.back_up(backup).await.unwrap();
    assert_eq!(sound.shard(other).submit(1).await, Ok(2));
    cluster.wipe(holders[0]).await.unwrap();
    for node in (1..=3).map(|id| node(&cluster, NodeId(id))) {
        until(async || node.troubles().contains(&(SHARD, Trouble::NoCopies))).await;
    }
    (cluster, sound)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_without_copies_is_left_out_of_backups_and_restored_beside_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let [backup, partial] = ["backup", "partial"].map(|name| dir.path().join(name));
    let other = ShardId(8);
    let (cluster, sound) = start_with_lost_shard(&backup, other).await;
    assert!(sound.back_up_except(&partial, [SHARD]).await.unwrap().keys().eq(&[other]));
    assert_refused(sound.restore_shard(&partial, SHARD, 1).await, "does not have shard 7");
    assert_refused(sound.restore_shard(&backup, other, 3).await, "a majority of shard 8 runs");
    assert_refused(sound.recover(SHARD, 1).await, "`restore_shard`");

    sound.restore_shard(&backup, SHARD, 2).await.unwrap();
    assert_eq!(sound.shard(SHARD).submit(0).await, Ok(1));
    assert_eq!(sound.shard(other).submit(0).await, Ok(2));
    for node in (1..=3).map(|id| node(&cluster, NodeId(id))) {
        node.discard_older_copies(SHARD).await.unwrap();
        until(async || node.troubles().is_empty()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_in_the_same_cluster_changes_only_the_shards_without_copies() {
    let dir = tempfile::tempdir().unwrap();
    let (backup, other) = (dir.path().join("backup"), ShardId(8));
    let (_cluster, sound) = start_with_lost_shard(&backup, other).await;
    // Until the node has asked the successor, it does not know that the successor's copy is empty.
    until(async || sound.restore(&backup).await.is_ok()).await;
    assert_eq!(sound.shard(SHARD).submit(0).await, Ok(1));
    assert_eq!(sound.shard(other).submit(0).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_whose_command_has_stopped_all_copies_begins_empty_on_request() {
    let cluster = start(2).await;
    let first = node(&cluster, NodeId(1));
    first.create(SHARD, 2).await.unwrap();
    let (before, _) = first.shard(SHARD).submit_with_index(5).await.unwrap();
    assert_refused(first.begin_empty(SHARD, 2).await, "a majority of shard 7 runs");
    assert_refused(first.begin_empty(ShardId(1), 2).await, "there is no shard 1");
    let poisoned = first.shard(SHARD);
    let submitted = tokio::spawn(async move { poisoned.submit(POISON).await });
    until(async || first.troubles().iter().any(|(_, trouble)| matches!(trouble, Trouble::NoMajority { .. }))).await;
    // It would repeat the command in the new generation.
    submitted.abort();

    first.begin_empty(SHARD, 2).await.unwrap();
    let (after, sum) = first.shard(SHARD).submit_with_index(1).await.unwrap();
    assert_eq!(sum, 1);
    assert!(after > before, "a reader of the changes must not take the new commands for known ones");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_shard_avoids_nodes_that_are_down() {
    let mut cluster = start(5).await;
    let (busy, dead) = create(&node(&cluster, NodeId(1)), ShardId(1), 3).await;
    for id in dead {
        cluster.crash(id).await.unwrap();
    }
    let node = node(&cluster, busy[0]);
    node.create(SHARD, 3).await.unwrap();
    let placed = node.placement().await.unwrap().shards[&SHARD].clone();
    assert_eq!((placed.generation, placed.voters), (1, busy.into_iter().collect()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_has_never_had_a_leader_is_placed_anew() {
    let mut cluster = start(5).await;
    let (first, dead) = (node(&cluster, NodeId(1)), [4, 5].map(NodeId));
    for id in dead {
        cluster.crash(id).await.unwrap();
    }
    // As if the two had crashed just after they were chosen.
    let [created, recovered] = [SHARD, ShardId(8)];
    for shard in [created, recovered] {
        first.host.submit(Command::Create { shard, nodes: vec![NodeId(2), dead[0], dead[1]] }).await.unwrap();
    }
    tokio::try_join!(first.create(created, 3), first.recover(recovered, 3)).unwrap();
    for shard in [created, recovered] {
        assert_eq!(first.shard(shard).submit(1).await, Ok(1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_without_a_majority_does_not_keep_a_replaced_node_from_the_other_shards() {
    let mut cluster = start(3).await;
    let (sound, stuck) = (ShardId(1), SHARD);
    let (holders, others) = create(&node(&cluster, NodeId(1)), stuck, 2).await;
    let (left, lost) = (node(&cluster, holders[0]), holders[1]);
    left.create(sound, 3).await.unwrap();
    for shard in [sound, stuck] {
        assert_eq!(left.shard(shard).submit(1).await, Ok(1));
    }
    let successor = cluster.wipe(lost).await.unwrap();
    let has_rejoined = |copy: Replica<Counter>| {
        let state = copy.raft().watch().borrow().clone();
        // A joint configuration still needs both other voters.
        state.identity != 0 && !state.membership.is_joint() && state.is_membership_committed
    };
    until(async || successor.local(sound).is_some_and(has_rejoined)).await;

    // Now the two nodes need each other: in the sound shard, in a new one, and in the home group.
    cluster.crash(others[0]).await.unwrap();
    assert_eq!(successor.shard(sound).submit(1).await, Ok(2));
    left.create(ShardId(2), 2).await.unwrap();
    assert_eq!(successor.shard(ShardId(2)).submit(1).await, Ok(1));
    left.recover(stuck, 2).await.unwrap();
    assert_eq!(successor.shard(stuck).submit(1).await, Ok(2));
}

#[derive(Default, Serialize, Deserialize)]
struct Names(Vec<String>);

impl App for Names {
    type Command = String;
    type Reply = ();

    fn apply(&mut self, name: String) {
        self.0.push(name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_another_application_is_refused_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let former = start_with(1, |_| Shards::builder(|_| Names::default()).timeout(TIMEOUT)).await;
    node(&former, NodeId(1)).create(SHARD, 1).await.unwrap();
    node(&former, NodeId(1)).back_up(dir.path().join("names")).await.unwrap();

    let cluster = start(1).await;
    let only = node(&cluster, NodeId(1));
    assert_refused(only.restore(dir.path().join("names")).await, "this program cannot read");
    only.create(SHARD, 1).await.unwrap();
    only.back_up(dir.path().join("counters")).await.unwrap();
}
