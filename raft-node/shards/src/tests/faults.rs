//! Crashes, lost disks, a home group without a leader, and a map that does not know a copy.

use futures_util::FutureExt;
use raft_core::{MembershipChange, Role};

use super::*;
use crate::Trouble;
use crate::copies::CopyState;
use crate::map::Command;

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
        () = until(async || caller.placement().await.unwrap().shards[&SHARD].wanted.contains(&to)) => {}
    }
    until(async || matches!(caller.troubles()[..], [(SHARD, Trouble::StuckMove { .. })])).await;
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
async fn shards_serve_while_the_home_group_has_no_leader_but_not_after_a_restart() {
    let mut cluster = start(4).await;
    let first = node(&cluster, NodeId(1));
    let lone = ShardId(1);
    let (lone_holders, _) = create(&first, lone, 1).await;
    let (holders, _) = create(&first, SHARD, 3).await;
    if lone_holders[0] != holders[0] {
        first.move_copy(lone, lone_holders[0], holders[0]).await.unwrap();
    }
    settled(&cluster).await;
    let survivors = [holders[0], holders[1]];
    for id in survivors {
        // Each has founded the shard, and has all of the map.
        until(async || node(&cluster, id).local(SHARD).is_some()).await;
        node(&cluster, id).placement().await.unwrap();
    }
    for id in (1..=4).map(NodeId).filter(|id| !survivors.contains(id)) {
        cluster.crash(id).await.unwrap();
    }
    for (sum, id) in (1..).zip(survivors) {
        assert_eq!(node(&cluster, id).shard(SHARD).submit(1).await, Ok(sum));
        assert_eq!(node(&cluster, id).shard(lone).submit(1).await, Ok(sum));
    }

    let restarted = cluster.restart(holders[0]).await.unwrap();
    until(async || restarted.troubles() == [(lone, Trouble::NoMap), (SHARD, Trouble::NoMap)]).await;
    assert!(restarted.local(lone).is_none());
    cluster.restart(holders[2]).await.unwrap();
    assert_eq!(restarted.shard(lone).submit(1).await, Ok(3));
    until(async || restarted.troubles().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_missed_its_removal_reaches_the_shard_while_the_home_group_has_no_leader() {
    let mut cluster = start(6).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    let absent = holders[0];
    until(async || node(&cluster, absent).local(SHARD).is_some()).await;
    assert_eq!(node(&cluster, absent).shard(SHARD).submit(5).await, Ok(5));
    cluster.isolate(absent);
    // All copies move, so that no voter whom the absent node knows can tell it of its removal.
    for (from, to) in holders.iter().zip(&others) {
        node(&cluster, *to).move_copy(SHARD, *from, *to).await.unwrap();
    }
    let survivors = [others[0], others[1]];
    until(async || survivors.iter().all(|id| node(&cluster, *id).local(SHARD).is_some())).await;
    for id in [holders[1], holders[2], others[2]] {
        cluster.crash(id).await.unwrap();
    }
    until(async || survivors.iter().all(|id| node(&cluster, *id).raft().leader().borrow().is_none())).await;

    let returned = node(&cluster, absent);
    let copy = returned.local(SHARD).unwrap();
    // The call wakes the copy, which then misses its leader.
    tokio::select! {
        outcome = copy.ready() => assert!(outcome.is_err()),
        () = until(async || [copy.raft(), returned.raft()].iter().all(|raft| raft.leader().borrow().is_none())) => {}
    }
    cluster.reconnect(absent);
    assert_eq!(returned.shard(SHARD).submit(1).await, Ok(6));
    assert_eq!(returned.shard(SHARD).query(()).await, Ok(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_was_removed_while_cut_off_deletes_its_copy_despite_a_longer_log() {
    let cluster = start(4).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    until(async || holders.iter().all(|id| node(&cluster, *id).local(SHARD).is_some())).await;
    let (cut_off, target) = (node(&cluster, holders[0]), node(&cluster, others[0]));
    let copy = cut_off.local(SHARD).unwrap();
    // The call keeps the shard awake until its preferred copy leads.
    until(async || copy.ready().await.is_ok() && *copy.raft().leader().borrow() == Some(cut_off.id())).await;
    assert_eq!(copy.submit(5).await, Ok(5));

    cluster.isolate(cut_off.id());
    // These go on without their caller, and are never committed.
    until(async || {
        (0..20).for_each(|_| drop(copy.raft().propose("filler").now_or_never()));
        let status = copy.raft().status().await.unwrap();
        status.role != Role::Leader || status.last_log.index.0 >= status.commit_index.0 + 20
    })
    .await;
    let _ = copy.raft().change_membership(MembershipChange::new().remove(holders[1]).forced()).now_or_never();
    target.move_copy(SHARD, cut_off.id(), target.id()).await.unwrap();

    cluster.reconnect(cut_off.id());
    until(async || cut_off.local_shards().is_empty()).await;
    assert_eq!(cut_off.shard(SHARD).submit(1).await, Ok(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_majority_advises_calls_of_shards() {
    let mut cluster = start(2).await;
    cluster.crash(NodeId(2)).await.unwrap();
    let left = node(&cluster, NodeId(1));
    let advises = |why: String| why.contains("`ShardsBuilder::survivor_async`");
    until(async || left.raft().not_ready().await.unwrap().is_some_and(advises)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_founder_joins_its_shards() {
    let mut cluster = start(3).await;
    let first = node(&cluster, NodeId(1));
    for shard in (0..3).map(ShardId) {
        first.create(shard, 3).await.unwrap();
        first.shard(shard).submit(5).await.unwrap();
    }
    let wiped = cluster.wipe(NodeId(2)).await.unwrap();
    for shard in (0..3).map(ShardId) {
        until(async || wiped.local(shard).is_some_and(|copy| copy.raft().watch().borrow().identity != 0)).await;
        assert_eq!(wiped.shard(shard).query(()).await, Ok(5));
    }
    settled(&cluster).await;
    cluster.crash(NodeId(3)).await.unwrap();
    assert_eq!(wiped.shard(ShardId(0)).submit(1).await, Ok(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_the_map_lacks_is_kept_served_reported_and_adopted() {
    let mut cluster = start(2).await;
    let host = node(&cluster, NodeId(1)).host;
    let options = host.groups.options().founders([NodeId(1)]);
    let copy = host.groups.open(SHARD.group(1), options, (host.open)(SHARD)).await.unwrap();
    assert_eq!(copy.submit(5).await, Ok(5));
    let holder = cluster.restart(NodeId(1)).await.unwrap();

    let other = node(&cluster, NodeId(2));
    until(async || other.placement().await.unwrap().nodes[&NodeId(1)].unlisted.contains(&SHARD)).await;
    assert_eq!(other.shard(SHARD).submit(1).await, Ok(6));
    until(async || holder.troubles() == [(SHARD, Trouble::Unlisted)]).await;
    assert_refused(other.create(SHARD, 1).await, "which the map lacks");
    assert_refused(other.back_up(cluster.data_dir(NodeId(2)).with_file_name("backup")).await, "which the map lacks");
    holder.recover(SHARD, 1).await.unwrap();
    assert_eq!(other.shard(SHARD).submit(1).await, Ok(7));
    other.delete(SHARD).await.unwrap();
    until(async || holder.local_shards().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_an_older_generation_stays_closed_without_a_map() {
    let mut cluster = start(2).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 1).await;
    let founder = node(&cluster, others[0]).host;
    let (id, disk) = (founder.own.id, founder.own.disk);
    founder
        .submit(Command::Renew { shard: SHARD, after: Some(1), generation: 2, founder: id, disk, wanted: vec![id] })
        .await
        .unwrap();
    let is_aside = |node: &Shards<Counter>| matches!(node.host.copies.all()[..], [(_, CopyState::SetAside)]);
    until(async || is_aside(&node(&cluster, holders[0]))).await;

    cluster.crash(id).await.unwrap();
    let holder = cluster.restart(holders[0]).await.unwrap();
    until(async || is_aside(&holder)).await;
    assert!(holder.host.groups.node().stored_groups().await.unwrap().contains(&SHARD.group(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_panics_stops_no_other_and_can_be_deleted() {
    let cluster = start(1).await;
    let only = node(&cluster, NodeId(1));
    only.create(SHARD, 1).await.unwrap();
    only.create(ShardId(1), 1).await.unwrap();
    let poisoned = only.shard(SHARD);
    let submitted = tokio::spawn(async move { poisoned.submit(POISON).await });
    until(async || only.host.copies.all().iter().any(|(_, state)| matches!(state, CopyState::Failed(..)))).await;
    assert_eq!(only.shard(ShardId(1)).submit(1).await, Ok(1));

    only.delete(SHARD).await.unwrap();
    assert!(submitted.await.unwrap().unwrap_err().may_have_effect());
    until(async || only.local_shards() == [ShardId(1)]).await;
}
