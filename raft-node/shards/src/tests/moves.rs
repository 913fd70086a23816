//! Moves, drains, balances, zones and leaders.
//!
//! A `verify` fails if the leader changes meanwhile, as it may after a move. So the tests repeat it. States that differ stay so.

use raft_node_runtime::SnapshotPolicy;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn copies_move_away_and_back_while_each_command_counts_once() {
    let cluster = start(4).await;
    let first = node(&cluster, NodeId(1));
    let (holders, others) = create(&first, SHARD, 3).await;
    let mut load = Load::default();
    (1..=4).for_each(|id| load.add_at(&node(&cluster, NodeId(id))));
    let remote = cluster.remote("web").await.unwrap();
    load.add(move || {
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
    let count = load.end().await;
    for id in (1..=4).map(NodeId) {
        assert_eq!(node(&cluster, id).shard(SHARD).query(()).await, Ok(count));
        until(async || node(&cluster, id).shard(SHARD).verify().await.is_ok()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_in_progress_outlasts_the_copy_at_which_it_began() {
    let cluster = start(2).await;
    let first = node(&cluster, NodeId(1));
    let (holders, others) = create(&first, SHARD, 1).await;
    until(async || node(&cluster, holders[0]).local(SHARD).is_some()).await;
    let copy = node(&cluster, holders[0]).local(SHARD).unwrap();
    assert_eq!(copy.submit(1).await, Ok(1));
    first.move_copy(SHARD, holders[0], others[0]).await.unwrap();
    copy.stopped().await.unwrap();
    assert_eq!(copy.submit(1).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_that_has_missed_its_removal_returns() {
    let policy = SnapshotPolicy { keep_entries: 0, lag_bytes: 0, ..SnapshotPolicy::default() };
    let mut cluster = start_with(4, move |_| builder().snapshot_policy(policy.clone())).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    let (away, caller) = (holders[2], node(&cluster, others[0]));
    caller.shard(SHARD).submit(1).await.unwrap();
    until(async || node(&cluster, away).local(SHARD).is_some_and(|copy| copy.read_stale(|sum| sum.0) == Ok(1))).await;
    cluster.crash(away).await.unwrap();
    caller.move_copy(SHARD, away, others[0]).await.unwrap();
    // A leader whose log still has the removal would tell the founder of it.
    for id in [holders[0], holders[1], others[0]] {
        until(async || node(&cluster, id).local(SHARD).is_some()).await;
        let copy = node(&cluster, id).local(SHARD).unwrap();
        copy.submit(1).await.unwrap();
        copy.ready().await.unwrap();
        let snapshot = copy.raft().snapshot().await.unwrap();
        until(async || {
            copy.raft().compact_log();
            copy.raft().status().await.unwrap().log_start.index >= snapshot
        })
        .await;
    }
    caller.host.submit(crate::map::Command::Move { shard: SHARD, from: others[0], to: away }).await.unwrap();
    cluster.restart(away).await.unwrap();
    assert!(settled(&cluster).await.shards[&SHARD].voters.contains(&away));
    until(async || cluster.verify().await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_grows_balances_spreads_its_leaders_and_shrinks() {
    let mut cluster = start(3).await;
    let first = node(&cluster, NodeId(1));
    let shards = || (0..4).map(ShardId);
    for shard in shards() {
        first.create(shard, 3).await.unwrap();
        first.shard(shard).submit(shard.0.into()).await.unwrap();
    }
    assert_refused(first.drain(NodeId(2)).await, "needs 3 nodes, but only 2");

    let (new, address) = cluster.start_spare().await.unwrap();
    first.add_node(new, &address).await.unwrap();
    first.balance().await.unwrap();
    settled(&cluster).await;
    (1..=4).for_each(|id| assert_eq!(node(&cluster, NodeId(id)).local_shards().len(), 3));
    for (shard, placed) in first.placement().await.unwrap().shards {
        let preferred = node(&cluster, placed.wanted[0]);
        // `ready` keeps the shard awake. After a hand-over that has failed, a sleeping shard would keep its leader.
        until(async || {
            let Some(copy) = preferred.local(shard) else { return false };
            copy.ready().await == Ok(preferred.id())
        })
        .await;
    }

    // The node that was added founds a shard, too.
    assert!(create(&first, SHARD, 4).await.0.contains(&new));
    settled(&cluster).await;
    until(async || cluster.verify().await.is_ok()).await;
    first.delete(SHARD).await.unwrap();

    cluster.crash(NodeId(2)).await.unwrap();
    first.remove_node(NodeId(2)).await.unwrap();
    assert!(settled(&cluster).await.nodes.keys().eq(&[NodeId(1), NodeId(3), new]));
    for shard in shards() {
        assert_eq!(node(&cluster, new).shard(shard).query(()).await, Ok(shard.0.into()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_keep_to_different_zones_through_a_drain() {
    let cluster = start_with(4, |id| builder().zone(if id.0 <= 2 { "east" } else { "west" })).await;
    let first = node(&cluster, NodeId(1));
    for shard in (0..4).map(ShardId) {
        first.create(shard, 2).await.unwrap();
    }
    first.drain(NodeId(1)).await.unwrap();
    let placement = settled(&cluster).await;
    assert_eq!(first.local_shards(), []);
    for shard in placement.shards.values() {
        assert_eq!(shard.voters.iter().filter(|id| id.0 <= 2).count(), 1, "{placement:?}");
    }

    first.undrain(NodeId(1)).await.unwrap();
    first.balance().await.unwrap();
    settled(&cluster).await;
    assert_eq!(first.local_shards().len(), 2);
}
