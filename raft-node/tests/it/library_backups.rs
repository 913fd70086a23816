//! Backups in the library's lower layer: from a handle, and from a data directory.

use std::{assert_matches, fs};

use raft_core::NodeId;
use raft_node::{BackupError, Raft, RequestError, SnapshotError, SnapshotFileError, back_up};
use raft_storage::Engine;

use crate::guest::Counter;
use crate::numbers::{Index, Lone, commands, stop, write};
use crate::replica::Site;

#[tokio::test]
async fn a_backup_from_the_handle_has_the_commands_after_the_last_snapshot() {
    let node = Lone::new(Index::InMeta, Engine::RocksDb);
    let (raft, file) = (node.start().await, node.path("backup"));
    write(&raft).await;
    raft.snapshot().await.unwrap();
    let last = write(&raft).await;
    let backup = raft.back_up(&file).await.unwrap();
    assert!(backup.last.index >= last.index && !backup.may_be_stale, "{backup:?}");
    assert_eq!(backup.bytes, fs::metadata(&file).unwrap().len());
    assert_matches!(raft.back_up(&file).await, Err(BackupError::File(SnapshotFileError::Io { .. })));
    stop(&raft).await;

    node.restore(&file);
    let raft = node.start().await;
    assert_eq!(commands(&raft).await, 2);
    stop(&raft).await;
}

#[tokio::test]
async fn a_node_without_a_quorum_or_without_snapshots_gives_no_backup() {
    let site = Site::new(2);
    let builder = Raft::builder(Counter::default()).identity(NodeId(1), "site").data_dir(site.dir.path().join("1"));
    let builder = builder.listen(site.address(1).parse().unwrap()).tls(site.node_tls(1));
    let raft = builder.peers(site.addresses.clone()).start().await.unwrap();
    let file = site.dir.path().join("backup");
    assert_matches!(raft.back_up(&file).await, Err(BackupError::Unconfirmed(RequestError::NotLeader { .. })));
    stop(&raft).await;

    let node = Lone::new(Index::Nowhere, Engine::RocksDb);
    let raft = node.start().await;
    assert_matches!(raft.back_up(&file).await, Err(BackupError::Snapshot(SnapshotError::Unsupported)));
    assert!(!file.exists());
    stop(&raft).await;
}

#[tokio::test]
async fn a_backup_from_a_directory_says_if_the_directory_has_later_commands() {
    for engine in [Engine::RocksDb, Engine::Journal] {
        let node = Lone::new(Index::InMeta, engine);
        let (raft, dir) = (node.start().await, node.path("data"));
        write(&raft).await;
        raft.snapshot().await.unwrap();
        write(&raft).await;
        assert!(back_up(&dir, &node.path("running")).unwrap().unwrap().may_be_stale, "{engine}");
        stop(&raft).await;
        let file = node.path("stopped");
        assert_matches!(back_up(&dir, &file), Err(SnapshotFileError::Stale { .. }), "{engine}");
        assert!(!file.exists());

        // The entry of a later election is no command.
        let raft = node.start().await;
        commands(&raft).await;
        raft.snapshot().await.unwrap();
        stop(&raft).await;
        let raft = node.start().await;
        commands(&raft).await;
        stop(&raft).await;
        assert!(!back_up(&dir, &file).unwrap().unwrap().may_be_stale, "{engine}");
        assert_eq!(fs::read_dir(node.path("")).unwrap().count(), 3, "no copy of the log is left");
    }
}
