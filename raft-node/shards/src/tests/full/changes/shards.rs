//! Cursors of shards that move, are recovered, or begin empty.

use raft_node_replica::{Cursor, GapCause};
use testkit::apps::keep_no_entries;
use testkit::soon;

use super::KEPT_BYTES;
use crate::tests::*;

fn keeping(_: NodeId) -> ShardsBuilder<Counter> {
    builder().keep_changes(KEPT_BYTES).snapshot_policy(keep_no_entries())
}

/// Adds to the sum of [`SHARD`], and returns the cursor after that.
async fn add(node: &Shards<Counter>, amount: u64) -> Cursor {
    node.shard(SHARD).submit(amount).await.unwrap();
    node.shard(SHARD).query_with_cursor(()).await.unwrap().0
}

/// The command that follows a cursor, or the cause of the gap.
async fn next(node: &Shards<Counter>, cursor: Cursor) -> Result<u64, GapCause> {
    match soon("a change", node.shard(SHARD).changes_from(cursor).next()).await {
        Err(ReplicaError::Missed { cause, .. }) => Err(cause),
        change => Ok(change.unwrap().command.unwrap()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cursor_of_another_shard_or_of_a_cluster_that_was_begun_anew_is_refused() {
    let (one, other) = tokio::join!(start_with(2, keeping), start_with(2, keeping));
    let [one, other] = [&one, &other].map(|cluster| node(cluster, NodeId(1)));
    for (node, shard) in [(&one, SHARD), (&one, ShardId(8)), (&other, SHARD)] {
        node.create(shard, 1).await.unwrap();
        node.shard(shard).submit(1).await.unwrap();
    }
    let cursor = add(&one, 2).await;
    assert_eq!(cursor.shard(), Some(SHARD));
    for shard in [one.shard(ShardId(8)), other.shard(SHARD)] {
        let mut changes = shard.changes_from(cursor);
        for _ in 0..2 {
            assert_matches!(soon("a refusal", changes.next()).await, Err(ReplicaError::ForeignCursor(_)));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_copy_takes_its_changes_along_when_it_moves() {
    let cluster = start_with(3, keeping).await;
    let first = node(&cluster, NodeId(1));
    let (holders, others) = create(&first, SHARD, 1).await;
    let cursor = add(&first, 1).await;
    add(&first, 2).await;
    for pair in [holders, others].concat().windows(2) {
        let copy = local_copy(&node(&cluster, pair[0])).await;
        // So the new copy is sent a snapshot.
        eventually("the log is compacted", async || {
            let snapshot = copy.raft().snapshot().await.unwrap();
            copy.raft().status().await.unwrap().log_start.index >= snapshot
        })
        .await;
        first.move_copy(SHARD, pair[0], pair[1]).await.unwrap();
    }
    assert_eq!(next(&first, cursor).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_outlasts_the_recovery_of_the_home_group_and_of_its_shard() {
    let mut cluster = start_with(2, keeping).await;
    let (left, lost) = (NodeId(1), NodeId(2));
    let first = node(&cluster, left);
    first.create(SHARD, 2).await.unwrap();
    let behind = add(&first, 1).await;
    let last = add(&first, 2).await;
    cluster.crash(lost).await.unwrap();
    cluster.crash(left).await.unwrap();
    let stopped = builder().tls(Site::new().node_tls(left)).data_dir(cluster.data_dir(left)).force(true);
    stopped.survivor_async().await.unwrap().recover_async().await.unwrap();

    let left = cluster.restart(left).await.unwrap();
    left.recover(SHARD, 1).await.unwrap();
    add(&left, 3).await;
    assert_eq!((next(&left, behind).await, next(&left, last).await), (Err(GapCause::NotKept), Ok(3)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_is_restored_or_begun_empty_tells_what_is_undone() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    let mut cluster = start_with(3, keeping).await;
    create(&node(&cluster, NodeId(1)), SHARD, 1).await;
    let saved = add(&node(&cluster, NodeId(1)), 1).await;
    node(&cluster, NodeId(1)).back_up(&backup).await.unwrap();
    let later = add(&node(&cluster, NodeId(1)), 2).await;
    for is_restore in [true, false] {
        let holder = settled(&cluster).await.shards[&SHARD].wanted[0];
        let wiped = cluster.wipe(holder).await.unwrap();
        reports(&wiped, |trouble| *trouble == Trouble::NoCopies).await;
        if is_restore {
            wiped.restore_shard(&backup, SHARD, 1).await.unwrap();
        } else {
            wiped.begin_empty(SHARD, 1).await.unwrap();
        }
        add(&wiped, 3).await;
        assert_eq!(next(&wiped, saved).await, if is_restore { Ok(3) } else { Err(GapCause::Undone) });
        assert_eq!(next(&wiped, later).await, Err(GapCause::Undone));
    }
}

/// There are more shards than fetch at a time, and a `DiskApp` replays nothing.
#[cfg(feature = "monitoring")]
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_that_waits_for_the_probe_keeps_the_changes_of_all_shards() {
    let any_port = (std::net::Ipv4Addr::LOCALHOST, 0).into();
    let mut cluster =
        start_with(3, move |_| on_disk().answer_queries().keep_changes(KEPT_BYTES).metrics(any_port)).await;
    let first = node(&cluster, NodeId(1));
    let mut cursors = Vec::new();
    for shard in (0..20).map(ShardId) {
        first.create(shard, 3).await.unwrap();
        cursors.push((shard, first.shard(shard).query_with_cursor(()).await.unwrap().0));
        first.shard(shard).submit(1).await.unwrap();
    }
    for id in (1..=3).map(NodeId) {
        let probe = cluster.restart(id).await.unwrap().metrics_address().unwrap();
        eventually("the node is ready", async || {
            let response = testkit::apps::http_get(probe, "/readyz").await;
            response.ends_with("\r\nok\n").ok_or(response)
        })
        .await;
    }
    let last = node(&cluster, NodeId(3));
    for (shard, cursor) in cursors {
        assert_eq!(soon("a change", last.shard(shard).changes_from(cursor).next()).await.unwrap().command, Some(1));
    }
}
