//! A shard that has lost all its copies is restored beside the others.

use crate::tests::*;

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
        reports(&node, |trouble| *trouble == Trouble::NoCopies).await;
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
    assert_refused(sound.recover(SHARD, 1).await, "`raft-node shards restore-shard`");

    sound.restore_shard(&backup, SHARD, 2).await.unwrap();
    assert_eq!(sound.shard(SHARD).submit(0).await, Ok(1));
    assert_eq!(sound.shard(other).submit(0).await, Ok(2));
    for node in (1..=3).map(|id| node(&cluster, NodeId(id))) {
        node.discard_older_copies(SHARD).await.unwrap();
        reports_only(&node, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_in_the_same_cluster_changes_only_the_shards_without_copies() {
    let dir = tempfile::tempdir().unwrap();
    let (backup, other) = (dir.path().join("backup"), ShardId(8));
    let (_cluster, sound) = start_with_lost_shard(&backup, other).await;
    // Until the node has asked the successor, it does not know that the successor's copy is empty.
    eventually("the restore succeeds", async || sound.restore(&backup).await).await;
    assert_eq!(sound.shard(SHARD).submit(0).await, Ok(1));
    assert_eq!(sound.shard(other).submit(0).await, Ok(2));
}
