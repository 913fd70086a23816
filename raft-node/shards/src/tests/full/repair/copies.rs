//! A copy whose database or snapshot is corrupt.

use std::fs;

use raft_node_runtime::SnapshotPolicy;

use crate::tests::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_a_damaged_database_is_reported_and_rebuilt() {
    let mut cluster = start_with(3, |_| on_disk()).await;
    let first = node(&cluster, NodeId(1));
    first.create(SHARD, 3).await.unwrap();
    assert_eq!(first.shard(SHARD).submit(5).await, Ok(5));
    let (pair, _) = create(&first, ShardId(1), 2).await;
    settled(&cluster).await;
    assert_refused(node(&cluster, pair[0]).repair_copy(ShardId(1)).await, "no quorum without");

    let file = state_file(&first);
    eventually("the state is written", async || file.exists()).await;
    cluster.crash(first.id()).await.unwrap();
    fs::write(&file, [0xc1]).unwrap();
    let first = cluster.restart(first.id()).await.unwrap();
    reports(&first, |trouble| matches!(trouble, Trouble::Failed(_))).await;
    assert_eq!(first.shard(SHARD).submit(1).await, Ok(6));

    first.repair_copy(SHARD).await.unwrap();
    assert_eq!(sound_copy(&first).await.read(|state| state.sum).await, Ok(6));
}

fn snapshots(cluster: &Cluster, id: NodeId) -> impl Iterator<Item = PathBuf> {
    let folder = cluster.data_dir(id).join(format!("snapshots/group-{}", SHARD.group(1)));
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("snapshot-"))
}

/// Flips a bit in the only snapshot of a node's copy. Returns the file, and what it has now.
fn damage_snapshot(cluster: &Cluster, id: NodeId) -> (PathBuf, Vec<u8>) {
    let file = snapshots(cluster, id).next().unwrap();
    let mut bytes = fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&file, &bytes).unwrap();
    (file, bytes)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_copy_replaces_its_damaged_snapshot_and_survives_a_restart() {
    let policy = SnapshotPolicy { keep_entries: 0, keep_bytes: 0, ..SnapshotPolicy::default() };
    let builder = move |_| builder().scrub(1 << 30, Duration::ZERO).snapshot_policy(policy.clone());
    let mut cluster = start_with(1, builder).await;
    let only = node(&cluster, NodeId(1));
    only.create(SHARD, 1).await.unwrap();
    assert_eq!(only.shard(SHARD).submit(5).await, Ok(5));
    let copy = only.local(SHARD).unwrap();
    let last = copy.raft().snapshot().await.unwrap();
    eventually("the log is compacted", async || copy.raft().status().await.unwrap().log_start.index == last).await;

    let (damaged, _) = damage_snapshot(&cluster, only.id());
    eventually("a new snapshot is made", async || snapshots(&cluster, only.id()).any(|file| file != damaged)).await;
    let only = cluster.restart(only.id()).await.unwrap();
    assert_eq!(only.shard(SHARD).query(()).await, Ok(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_snapshot_is_reported_and_its_remedy_works() {
    let mut cluster = start_with(3, |_| builder().scrub(1 << 30, Duration::ZERO)).await;
    let first = node(&cluster, NodeId(1));
    first.create(SHARD, 3).await.unwrap();
    assert_eq!(first.shard(SHARD).submit(5).await, Ok(5));
    let copy = ready_copy(&first).await;
    copy.raft().snapshot().await.unwrap();

    let (file, bytes) = damage_snapshot(&cluster, first.id());
    let trouble = reports(&first, |trouble| matches!(trouble, Trouble::DamagedSnapshot(_))).await;
    assert!(trouble.remedy().contains("`raft-node shards repair`"));
    assert_eq!(first.shard(SHARD).submit(1).await, Ok(6));

    first.repair_copy(SHARD).await.unwrap();
    sound_copy(&first).await;
    assert_ne!(fs::read(&file).ok(), Some(bytes));
    let first = cluster.restart(first.id()).await.unwrap();
    assert_eq!(local_copy(&first).await.read(|counter| counter.0).await, Ok(6));
}
