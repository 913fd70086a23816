//! A backup is restored in another cluster.

use std::fs;

use crate::placement::MAX_MOVES;
use crate::tests::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_grows_under_load_drains_a_node_and_is_restored_on_fewer() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    let (other, deleted) = (ShardId(1), ShardId(2));
    let mut cluster = start(3).await;
    let [first, drained] = [1, 2].map(|id| node(&cluster, NodeId(id)));
    for shard in [SHARD, other, deleted] {
        first.create(shard, 3).await.unwrap();
    }
    first.delete(deleted).await.unwrap();
    assert_eq!(first.shard(other).submit(1_000_000).await, Ok(1_000_000));
    let mut load = Load::new();
    increment_at(&mut load, &drained);
    for _ in 0..2 {
        let (id, address) = cluster.start_spare().await.unwrap();
        first.add_node(id, &address).await.unwrap();
    }
    first.balance().await.unwrap();
    first.drain(drained.id()).await.unwrap();
    let before = first.shard(SHARD).query(()).await.unwrap();
    assert!(drained.back_up(&backup).await.unwrap().keys().eq(&[other, SHARD]));
    let after = counted_once(load).await;
    assert_refused(first.back_up(&backup).await, "exists already");
    assert_refused(first.restore(&backup).await, "is in use");
    drop(cluster);

    let cluster = start(2).await;
    let first = node(&cluster, NodeId(1));
    assert_refused(first.restore(&backup).await, "needs 3 nodes");
    let [own, whole] = [backup.join("shard-7"), dir.path().join("whole")];
    fs::rename(&own, &whole).and_then(|()| fs::copy(backup.join("shard-1"), &own)).unwrap();
    assert_refused(first.restore_with_copies(&backup, 1).await, "shard-7 is corrupt, or does not belong");
    assert!(first.placement().await.unwrap().shards.is_empty());
    fs::rename(&whole, &own).unwrap();

    // One of the two shards belongs to the node that does not restore.
    first.restore_with_copies(&backup, 1).await.unwrap();
    settled(&cluster).await;
    assert_eq!(first.local_shards().len(), 1);
    assert!((before..=after).contains(&first.shard(SHARD).query(()).await.unwrap()));
    assert_eq!(first.shard(other).submit(1).await, Ok(1_000_001));
    assert_refused(first.create(deleted, 1).await, "was deleted");
    node(&cluster, NodeId(2)).restore_with_copies(&backup, 1).await.unwrap();
    assert_eq!(first.shard(other).query(()).await, Ok(1_000_001), "a repeated restore changes nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_is_finished_after_a_crash_of_its_node() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    // One more than a restore founds at a time.
    let last = ShardId(MAX_MOVES as u32);
    let shards = || (0..=last.0).map(ShardId);
    let former = start(1).await;
    let only = node(&former, NodeId(1));
    for shard in shards() {
        only.create(shard, 1).await.unwrap();
        only.shard(shard).submit(shard.0.into()).await.unwrap();
    }
    only.back_up(&backup).await.unwrap();

    // Without this node no shard gets all its copies, so the last one is not begun.
    let mut cluster = start(3).await;
    cluster.crash(NodeId(3)).await.unwrap();
    let first = node(&cluster, NodeId(1));
    tokio::select! {
        outcome = first.restore_with_copies(&backup, 3) => panic!("{outcome:?}"),
        () = eventually("the restore has begun its first shards", async || first.host.map().shards.len() == MAX_MOVES) => {}
    }
    // As if the crash came after the last shard was founded on the disk, and before the map heard of that.
    let unlisted = last.group(first.host.map().reserved_generation);
    first.host.groups.node().restore_group(unlisted, &backup.join(format!("shard-{last}"))).await.unwrap();
    let first = cluster.restart(NodeId(1)).await.unwrap();
    cluster.restart(NodeId(3)).await.unwrap();
    assert_refused(first.create(last, 3).await, "restore");

    first.restore_with_copies(&backup, 3).await.unwrap();
    for shard in shards() {
        assert_eq!(first.shard(shard).submit(100).await, Ok(u64::from(shard.0) + 100));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_shard_serves_only_with_all_its_copies() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    let former = start(1).await;
    let only = node(&former, NodeId(1));
    only.create(SHARD, 1).await.unwrap();
    assert_eq!(only.shard(SHARD).submit(5).await, Ok(5));
    only.back_up(&backup).await.unwrap();

    let mut cluster = start(3).await;
    cluster.crash(NodeId(3)).await.unwrap();
    let first = node(&cluster, NodeId(1));
    let restoring = first.clone();
    let restored = tokio::spawn(async move { restoring.restore_with_copies(backup, 3).await });
    eventually("the first copy runs", async || first.host.copies.get(SHARD).is_some()).await;
    assert!(first.local(SHARD).is_none() && !restored.is_finished());

    cluster.restart(NodeId(3)).await.unwrap();
    restored.await.unwrap().unwrap();
    assert_eq!(first.placement().await.unwrap().shards[&SHARD].voters.len(), 3);
    assert_eq!(first.shard(SHARD).submit(1).await, Ok(6));
}
