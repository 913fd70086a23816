//! Moves of a copy: under load, across faults, and with all that belongs to the shard.

use futures_util::FutureExt as _;
use raft_core::{MembershipChange, Role};
use testkit::apps::{AlarmCommand, Alarms, keep_no_entries};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn copies_move_away_and_back_while_each_command_counts_once() {
    let cluster = start(4).await;
    let first = node(&cluster, NodeId(1));
    let (holders, others) = create(&first, SHARD, 3).await;
    let mut load = Load::new();
    (1..=4).for_each(|id| increment_at(&mut load, &node(&cluster, NodeId(id))));
    let remote = cluster.remote("web").await.unwrap();
    increment(&mut load, move || {
        let shard = remote.shard(SHARD);
        async move { shard.submit(1).await }
    });

    // The first holder leads, and the second follows.
    for holder in [holders[0], holders[1], holders[0]] {
        first.move_copy(SHARD, holder, others[0]).await.unwrap();
        settled(&cluster).await;
        first.move_copy(SHARD, others[0], holder).await.unwrap();
    }
    settled(&cluster).await;
    let count = counted_once(load).await;
    for id in (1..=4).map(NodeId) {
        assert_eq!(node(&cluster, id).shard(SHARD).query(()).await, Ok(count));
        eventually("the copies agree", async || node(&cluster, id).shard(SHARD).verify().await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_outlasts_its_caller_and_a_crash_of_all_nodes() {
    let mut cluster = start(4).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    let (from, to) = (holders[0], others[0]);
    let caller = node(&cluster, from);
    assert_eq!(caller.shard(SHARD).submit(5).await, Ok(5));
    // So the move cannot end before the crash.
    cluster.crash(to).await.unwrap();
    tokio::select! {
        outcome = caller.move_copy(SHARD, from, to) => panic!("{outcome:?}"),
        () = eventually("the map has the move", async || caller.placement().await.unwrap().shards[&SHARD].wanted.contains(&to)) => {}
    }
    eventually("the move is reported as stuck", async || {
        matches!(caller.troubles()[..], [(SHARD, Trouble::StuckMove { .. })])
    })
    .await;
    for id in holders {
        cluster.crash(id).await.unwrap();
    }
    for id in (1..=4).map(NodeId) {
        cluster.restart(id).await.unwrap();
    }
    assert!(!settled(&cluster).await.shards[&SHARD].voters.contains(&from));
    assert_eq!(node(&cluster, to).shard(SHARD).query(()).await, Ok(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_that_has_missed_its_removal_returns() {
    let mut cluster = start_with(4, |_| builder().snapshot_policy(keep_no_entries())).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    let (away, caller) = (holders[2], node(&cluster, others[0]));
    caller.shard(SHARD).submit(1).await.unwrap();
    has_applied(&node(&cluster, away), 1).await;
    cluster.crash(away).await.unwrap();
    caller.move_copy(SHARD, away, others[0]).await.unwrap();
    // A leader whose log still has the removal would tell the founder of it.
    for id in [holders[0], holders[1], others[0]] {
        let copy = local_copy(&node(&cluster, id)).await;
        copy.submit(1).await.unwrap();
        copy.ready().await.unwrap();
        compact(&copy).await;
    }
    caller.host.submit(Command::Move { shard: SHARD, from: others[0], to: away }).await.unwrap();
    cluster.restart(away).await.unwrap();
    assert!(settled(&cluster).await.shards[&SHARD].voters.contains(&away));
    verifies(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_was_removed_while_cut_off_deletes_its_copy_despite_a_longer_log() {
    let cluster = start(4).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    all_have_copies(&cluster, &holders).await;
    let (cut_off, target) = (node(&cluster, holders[0]), node(&cluster, others[0]));
    let copy = cut_off.local(SHARD).unwrap();
    // The call keeps the shard awake until its preferred copy leads.
    eventually("the preferred copy leads", async || {
        copy.ready().await.is_ok() && *copy.raft().leader().borrow() == Some(cut_off.id())
    })
    .await;
    assert_eq!(copy.submit(5).await, Ok(5));

    cluster.isolate(cut_off.id());
    // These go on without their caller, and are never committed.
    eventually("the log has uncommitted entries", async || {
        (0..20).for_each(|_| drop(copy.raft().propose("filler").now_or_never()));
        let status = copy.raft().status().await.unwrap();
        status.role != Role::Leader || status.last_log.index.0 >= status.commit_index.0 + 20
    })
    .await;
    let _ = copy.raft().change_membership(MembershipChange::new().remove(holders[1]).forced()).now_or_never();
    target.move_copy(SHARD, cut_off.id(), target.id()).await.unwrap();

    cluster.reconnect(cut_off.id());
    eventually("the copy is deleted", async || cut_off.local_shards().is_empty()).await;
    assert_eq!(cut_off.shard(SHARD).submit(1).await, Ok(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stream_of_changes_follows_a_shard() {
    let cluster = start_with(2, |_| builder().keep_changes(1 << 20)).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 1).await;
    let first = node(&cluster, holders[0]);
    let shard = first.shard(SHARD);
    let mut changes = shard.changes_after(shard.query_with_index(()).await.unwrap().0);
    let (index, _) = shard.submit_with_index(1).await.unwrap();
    assert_eq!(changes.next().await.unwrap().index, index);
    first.move_copy(SHARD, holders[0], others[0]).await.unwrap();
    let (index, _) = shard.submit_with_index(2).await.unwrap();
    assert_eq!(changes.next().await.unwrap().index, index);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_and_the_leaders_task_move_with_a_shard() {
    let mut cluster = start_with(2, |_| Shards::builder(|_| Alarms::<true>::default()).timeout(TIMEOUT)).await;
    let (told, mut tasks) = tokio::sync::mpsc::unbounded_channel();
    for id in [1, 2].map(NodeId) {
        let told = told.clone();
        tokio::spawn(node(&cluster, id).while_leading(move |shard, leadership| {
            let told = told.clone();
            async move { leadership.submit(AlarmCommand::Note(0)).await.map(|_| _ = told.send((shard, id))) }
        }));
    }
    let mut has_run_at =
        async |id| eventually("the task runs at the leader", async || tasks.try_recv() == Ok((SHARD, id))).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 1).await;
    has_run_at(holders[0]).await;
    let before = node(&cluster, others[0]).shard(SHARD).submit(AlarmCommand::Note(0)).await.unwrap();

    let day = Duration::from_hours(24);
    cluster.advance_time(day).await.unwrap();
    let copy = node(&cluster, holders[0]).local(SHARD).unwrap();
    assert!(copy.read(Alarms::now).await.unwrap() >= before + day);
    node(&cluster, NodeId(1)).move_copy(SHARD, holders[0], others[0]).await.unwrap();
    has_run_at(others[0]).await;
    assert!(node(&cluster, holders[0]).shard(SHARD).submit(AlarmCommand::Note(0)).await.unwrap() >= before + day);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_files_of_a_copy_leave_with_it_and_a_returning_copy_begins_empty() {
    let mut cluster = start_with(2, |_| on_disk()).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 1).await;
    let (mut from, mut to) = (holders[0], others[0]);
    for sum in 1..=2 {
        let folder = node(&cluster, from).host.groups.folder(SHARD.group(1));
        assert_eq!(node(&cluster, to).shard(SHARD).submit(1).await, Ok(sum));
        assert!(folder.join("state/sum").exists());
        node(&cluster, to).move_copy(SHARD, from, to).await.unwrap();
        settled(&cluster).await;
        eventually("the directory is deleted", async || !folder.exists()).await;
        cluster.restart(from).await.unwrap();
        (from, to) = (to, from);
    }
    assert_eq!(node(&cluster, from).shard(SHARD).submit(0).await, Ok(2));
}
