//! A backup of a running node, and its restore.

use std::{assert_matches, fs};

use raft_node_runtime::{BackupError, Consistency, SnapshotFileError};
use testkit::machines::Counter;
use testkit::nodes::{Nodes, ONE, elected};

#[tokio::test]
async fn a_backup_from_the_handle_has_the_commands_after_the_last_snapshot() {
    let nodes = Nodes::quic([]);
    let file = nodes.site().dir().join("backup");
    let raft = nodes.start_raft(ONE, Counter::default()).await;
    elected(&raft).await;
    raft.propose("before").await.unwrap();
    raft.snapshot().await.unwrap();
    let last = raft.propose("after").await.unwrap();
    let backup = raft.back_up(&file).await.unwrap();
    assert!(backup.last.index >= last.index && !backup.may_be_stale, "{backup:?}");
    assert_eq!(backup.bytes, fs::metadata(&file).unwrap().len());
    assert_matches!(raft.back_up(&file).await, Err(BackupError::File(SnapshotFileError::Io { .. })));
    nodes.stop(ONE).await;

    nodes.wipe(ONE);
    nodes.raft_builder(ONE, Counter::default()).force(true).restore(&file).unwrap();
    let raft = nodes.start_raft(ONE, Counter::default()).await;
    elected(&raft).await;
    assert_eq!(Counter::decode(&raft.read("", Consistency::Linearizable).await.unwrap()), 2);
    nodes.stop(ONE).await;
}
