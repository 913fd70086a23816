//! A `DiskApp` on one node.

use std::path::Path;
use std::{assert_matches, fs};

use raft_core::NodeId;
use raft_node_replica::Replica;
use raft_node_runtime::StartError;
use raft_storage::StorageError;
use testkit::apps::{DiskCounter, keep_no_entries};
use testkit::{Site, eventually};

#[tokio::test]
async fn a_database_or_a_log_that_is_lost_is_named() {
    let site = Site::for_one();
    let (dir, aside) = (site.data_dir(NodeId(1)), site.dir().join("aside"));
    let start = async || {
        site.place(Replica::on_disk(DiskCounter::open).snapshot_policy(keep_no_entries()), 1, &[1]).start().await
    };
    let node = start().await.unwrap();
    node.submit(5).await.unwrap();
    node.shutdown().await.unwrap();

    // The log is whole, and fills a new database.
    fs::remove_dir_all(dir.join("state")).unwrap();
    let node = start().await.unwrap();
    assert_eq!(node.read(|counter| counter.sum).await, Ok(5));
    let index = node.raft().snapshot().await.unwrap();
    eventually("the log is compacted", async || node.raft().status().await.unwrap().log_start.index >= index).await;
    node.shutdown().await.unwrap();

    fs::remove_dir_all(dir.join("snapshots")).unwrap();
    fs::rename(dir.join("state"), &aside).unwrap();
    let error = start().await.unwrap_err();
    assert!(error.is_damage() && error.to_string().contains("its files are lost"), "{error}");

    // The database is back, and all the rest is gone.
    fs::remove_dir_all(&dir).and_then(|()| fs::create_dir(&dir)).unwrap();
    fs::rename(&aside, dir.join("state")).unwrap();
    let error = start().await.unwrap_err();
    assert!(error.is_damage() && error.to_string().contains("the log is lost"), "{error}");
    assert_eq!(DiskCounter::open(&dir.join("state")).unwrap().sum, 5);
}

/// It would read records that the first node is about to outdate.
#[tokio::test]
async fn a_second_node_does_not_open_a_database_that_is_in_use() {
    let site = Site::for_one();
    let node = site.place(Replica::on_disk(DiskCounter::open), 1, &[1]).start().await.unwrap();
    let refuse = |_: &Path| Err::<DiskCounter, _>("it was opened".into());
    let second = site.place(Replica::on_disk(refuse), 1, &[1]).start().await;
    assert_matches!(second, Err(StartError::Storage(StorageError::InUse { .. })));
    node.shutdown().await.unwrap();
}
