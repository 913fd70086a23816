//! Shards serve while the home group, another shard or an address fails.

use testkit::apps::POISON;

use crate::copies::CopyState;
use crate::tests::*;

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
        local_copy(&node(&cluster, id)).await;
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
    reports_only(&restarted, &[(lone, Trouble::NoMap), (SHARD, Trouble::NoMap)]).await;
    assert!(restarted.local(lone).is_none());
    cluster.restart(holders[2]).await.unwrap();
    assert_eq!(restarted.shard(lone).submit(1).await, Ok(3));
    reports_only(&restarted, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_missed_its_removal_reaches_the_shard_while_the_home_group_has_no_leader() {
    let mut cluster = start(6).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    let absent = holders[0];
    local_copy(&node(&cluster, absent)).await;
    assert_eq!(node(&cluster, absent).shard(SHARD).submit(5).await, Ok(5));
    cluster.isolate(absent);
    // All copies move, so that no voter whom the absent node knows can tell it of its removal.
    for (from, to) in holders.iter().zip(&others) {
        node(&cluster, *to).move_copy(SHARD, *from, *to).await.unwrap();
    }
    let survivors = [others[0], others[1]];
    all_have_copies(&cluster, &survivors).await;
    for id in [holders[1], holders[2], others[2]] {
        cluster.crash(id).await.unwrap();
    }
    eventually("the home group has no leader", async || {
        survivors.iter().all(|id| node(&cluster, *id).raft().leader().borrow().is_none())
    })
    .await;

    let returned = node(&cluster, absent);
    let copy = returned.local(SHARD).unwrap();
    // The call wakes the copy, which then misses its leader.
    tokio::select! {
        outcome = copy.ready() => assert!(outcome.is_err()),
        () = eventually("the node misses both leaders", async || [copy.raft(), returned.raft()].iter().all(|raft| raft.leader().borrow().is_none())) => {}
    }
    cluster.reconnect(absent);
    assert_eq!(returned.shard(SHARD).submit(1).await, Ok(6));
    assert_eq!(returned.shard(SHARD).query(()).await, Ok(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_panics_stops_no_other_and_can_be_deleted() {
    let cluster = start(1).await;
    let only = node(&cluster, NodeId(1));
    only.create(SHARD, 1).await.unwrap();
    only.create(ShardId(1), 1).await.unwrap();
    let poisoned = only.shard(SHARD);
    let submitted = tokio::spawn(async move { poisoned.submit(POISON).await });
    eventually("the copy fails", async || {
        only.host.copies.all().iter().any(|(_, state)| matches!(state, CopyState::Failed(..)))
    })
    .await;
    assert_eq!(only.shard(ShardId(1)).submit(1).await, Ok(1));

    only.delete(SHARD).await.unwrap();
    assert!(submitted.await.unwrap().unwrap_err().may_have_effect());
    eventually("the failed copy is deleted", async || only.local_shards() == [ShardId(1)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_reach_its_advertised_address_verifies_its_own_copy() {
    let cluster = start(1).await;
    let only = node(&cluster, NodeId(1));
    cluster.isolate(only.id());
    only.create(SHARD, 1).await.unwrap();
    assert_eq!(only.shard(SHARD).submit(1).await, Ok(1));
    only.shard(SHARD).verify().await.unwrap();
}

/// The two nodes share no group but the home group.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_copy_reaches_a_shard_although_it_can_make_no_new_connection() {
    let cluster = start_with(3, |_| builder().keep_changes(1 << 20)).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 1).await;
    for (before, id) in [0, 5].into_iter().zip(others) {
        let caller = node(&cluster, id);
        let forwarder = &caller.host.groups.home_router().forwarder;
        forwarder.close().await;
        assert!(forwarder.client(TIMEOUT).status(holders[0]).await.is_err(), "it cannot dial");

        let shard = caller.shard(SHARD);
        let mut changes = shard.changes().await.unwrap();
        assert_eq!(shard.submit(5).await, Ok(before + 5));
        assert_eq!(shard.query(()).await, Ok(before + 5));
        assert_eq!(changes.next().await.unwrap().reply, Some(before + 5));
        shard.verify().await.unwrap();
    }
}
