//! A copy whose snapshot is corrupt.

use std::fs;

use super::*;
use crate::Trouble;

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_snapshot_is_reported_and_its_remedy_works() {
    let mut cluster = start_with(3, |_| builder().scrub(1 << 30, Duration::ZERO)).await;
    let first = node(&cluster, NodeId(1));
    first.create(SHARD, 3).await.unwrap();
    assert_eq!(first.shard(SHARD).submit(5).await, Ok(5));
    until(async || first.local(SHARD).is_some()).await;
    let copy = first.local(SHARD).unwrap();
    copy.ready().await.unwrap();
    copy.raft().snapshot().await.unwrap();

    let snapshots = cluster.data_dir(first.id()).join(format!("snapshots/group-{}", SHARD.group(1)));
    let mut files = fs::read_dir(snapshots).unwrap().map(|entry| entry.unwrap().path());
    let file = files.find(|path| path.file_name().unwrap().to_string_lossy().starts_with("snapshot-")).unwrap();
    let mut bytes = fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&file, &bytes).unwrap();
    let is_damage = |found: &(ShardId, Trouble)| matches!(found, (SHARD, Trouble::DamagedSnapshot(_)));
    until(async || first.troubles().iter().any(is_damage)).await;
    assert!(first.troubles().iter().any(|found| is_damage(found) && found.1.remedy().contains("repair_copy")));
    assert_eq!(first.shard(SHARD).submit(1).await, Ok(6));

    first.repair_copy(SHARD).await.unwrap();
    until(async || first.troubles().is_empty() && first.local(SHARD).is_some()).await;
    assert_ne!(fs::read(&file).ok(), Some(bytes));
    let first = cluster.restart(first.id()).await.unwrap();
    until(async || first.local(SHARD).is_some()).await;
    assert_eq!(first.local(SHARD).unwrap().read(|counter| counter.0).await, Ok(6));
}
