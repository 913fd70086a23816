//! When a backup is refused, or is marked as stale.

use std::{assert_matches, fs};

use raft_node_runtime::{BackupError, RequestError, SnapshotError, SnapshotFileError, back_up};
use raft_storage::Engine;
use testkit::machines::Counter;
use testkit::nodes::{Nodes, ONE, TWO};

use super::{Index, Lone, commands, write};

#[tokio::test]
async fn a_node_without_a_quorum_or_without_snapshots_gives_no_backup() {
    let nodes = Nodes::quic([ONE, TWO]);
    let raft = nodes.start_raft(ONE, Counter::default()).await;
    let file = nodes.site().dir().join("backup");
    assert_matches!(raft.back_up(&file).await, Err(BackupError::Unconfirmed(RequestError::NotLeader { .. })));
    nodes.stop(ONE).await;

    let node = Lone::new(Index::Nowhere, Engine::RocksDb);
    let raft = node.start().await;
    assert_matches!(raft.back_up(&file).await, Err(BackupError::Snapshot(SnapshotError::Unsupported)));
    assert!(!file.exists());
    node.stop().await;
}

#[tokio::test]
async fn a_backup_from_a_directory_says_if_the_directory_has_later_commands() {
    for engine in [Engine::RocksDb, Engine::Journal] {
        let node = Lone::new(Index::InMeta, engine);
        let (raft, dir) = (node.start().await, node.data_dir());
        write(&raft).await;
        raft.snapshot().await.unwrap();
        write(&raft).await;
        assert!(back_up(&dir, &node.path("running")).unwrap().unwrap().may_be_stale, "{engine}");
        node.stop().await;
        let file = node.path("stopped");
        assert_matches!(back_up(&dir, &file), Err(SnapshotFileError::Stale { .. }), "{engine}");
        assert!(!file.exists());

        // The entry of a later election is no command.
        let raft = node.start().await;
        commands(&raft).await;
        raft.snapshot().await.unwrap();
        node.stop().await;
        let raft = node.start().await;
        commands(&raft).await;
        node.stop().await;
        assert!(!back_up(&dir, &file).unwrap().unwrap().may_be_stale, "{engine}");
        assert_eq!(fs::read_dir(node.path("")).unwrap().count(), 3, "no copy of the log is left");
    }
}
