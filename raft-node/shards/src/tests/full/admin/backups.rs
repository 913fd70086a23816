//! Backups and restores through the client's disk.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use raft_node_remote::job::PIECE;
use testkit::apps::Notes;

use super::*;

const SMALL: ShardId = ShardId(1);
/// More than one piece of a download, and several of an upload.
const NOTE_BYTES: usize = 5 * PIECE;

async fn start_notes(nodes: u64) -> TestCluster<Shards<Notes>> {
    start_with(nodes, |_| Shards::builder(|_| Notes::default()).timeout(TIMEOUT)).await
}

/// Has a client write the `backup` of two nodes, each of which has one shard.
async fn write(backup: &Path) {
    let cluster = start_notes(2).await;
    let first = node(&cluster, NodeId(1));
    let mut indices = Vec::new();
    for (shard, bytes) in [(SMALL, 1), (SHARD, NOTE_BYTES)] {
        first.create(shard, 1).await.unwrap();
        indices.push(first.shard(shard).submit_with_index("n".repeat(bytes)).await.unwrap().0);
    }
    let admin = admin(&cluster).await;
    let saved = admin.back_up(backup).await.unwrap();
    assert!(saved.keys().eq(&[SMALL, SHARD]));
    assert!(saved.values().zip(indices).all(|(saved, index)| saved.last.index >= index));
    assert_eq!(saved[&SHARD].bytes, fs::metadata(backup.join("shard-7")).unwrap().len());
    assert_refused(admin.back_up(backup).await, "exists already");
}

async fn assert_restored(node: &Shards<Notes>) {
    for (shard, bytes) in [(SMALL, 1), (SHARD, NOTE_BYTES)] {
        let copy = eventually("the node serves its copy", async || node.local(shard)).await;
        assert_eq!(copy.read(|notes| notes.0 == ["n".repeat(bytes)]).await, Ok(true));
    }
}

fn uploads<A: Replicated>(node: &Shards<A>) -> Vec<PathBuf> {
    let files = fs::read_dir(node.host.groups.folder(ShardId(1).any_generation()));
    files.into_iter().flatten().map(|file| file.unwrap().path()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_a_client_is_private_and_the_handle_restores_it() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    write(&backup).await;
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    for name in ["", "map", "shard-1", "shard-7"] {
        assert_eq!(fs::metadata(backup.join(name)).unwrap().permissions().mode() & 0o77, 0, "{name}");
    }
    let cluster = start_notes(1).await;
    let only = node(&cluster, NodeId(1));
    only.restore(&backup).await.unwrap();
    assert_restored(&only).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_changes_nothing_unless_every_file_is_usable() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    write(&backup).await;
    let other_application = start_with(1, |_| plain()).await;
    assert_refused(admin(&other_application).await.restore(&backup).await, "this program cannot read");

    let cluster = start_notes(1).await;
    let (only, file) = (node(&cluster, NodeId(1)), backup.join("shard-7"));
    let whole = fs::read(&file).unwrap();
    // The file changes after the client has checked it, so only the node can notice.
    let changed = file.clone();
    let admin = admin(&cluster).await;
    let changing = admin.clone().on_progress(move |progress| {
        if matches!(progress, AdminProgress::Uploading { shard: SMALL, .. }) {
            fs::write(&changed, "another file").unwrap();
        }
    });
    assert_refused(changing.restore(&backup).await, "is corrupt");
    assert_refused(admin.restore(&backup).await, &format!("{} is corrupt", file.display()));
    assert!(only.host.newest_map().await.unwrap().restore.is_none() && uploads(&only).is_empty());

    fs::write(&file, whole).unwrap();
    admin.restore(&backup).await.unwrap();
    assert_restored(&only).await;
    assert_eq!(uploads(&only), [] as [PathBuf; 0]);
}

/// Restores until the large shard is being uploaded for the second time, and then drops the call.
async fn interrupt(admin: ShardsAdmin, backup: &Path) {
    let (admin, mut told) = observed(admin);
    let is_first_piece = |progress: &&AdminProgress| matches!(progress, AdminProgress::Uploading { shard: SHARD, bytes, .. } if *bytes == PIECE as u64);
    tokio::select! {
        biased;
        _ = told.wait_for(|all| all.iter().filter(is_first_piece).count() == 2) => {}
        outcome = admin.restore(backup) => panic!("{outcome:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restore_leaves_no_upload_and_is_finished_by_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    write(&backup).await;
    let cluster = start_notes(1).await;
    let (only, admin) = (node(&cluster, NodeId(1)), admin(&cluster).await);
    interrupt(admin.clone(), &backup).await;
    eventually("the upload is on the disk", async || uploads(&only).len() == 1).await;
    assert_refused(admin.create(SHARD, 1).await, "yet to be restored");
    only.shard(SMALL).submit("later".to_owned()).await.unwrap();

    assert_eq!(admin.restore(&backup).await, Ok(vec![SHARD]));
    assert_eq!(admin.restore(&backup).await, Ok(Vec::new()));
    assert_eq!(local_copy(&only).await.read(|notes| notes.0[0].len()).await, Ok(NOTE_BYTES));
    assert_eq!(only.local(SMALL).unwrap().read(|notes| notes.0.len()).await, Ok(2), "it was restored only once");
    eventually("the node gives the first upload up", async || uploads(&only).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_goes_on_after_a_crash_of_its_node_which_removes_what_was_uploaded() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    write(&backup).await;
    let mut cluster = start_notes(1).await;
    let former = node(&cluster, NodeId(1));
    // The job cannot try the first file out.
    let scratch = former.host.scratch.lock().await;
    let admin = admin(&cluster).await;
    let restored = tokio::spawn(async move { admin.restore(backup).await });
    let upload = eventually("the upload is on the disk", async || uploads(&former).pop()).await;
    cluster.crash(NodeId(1)).await.unwrap();
    drop(scratch);
    // A killed process leaves its file.
    let left = upload.with_extension("left");
    fs::write(&left, "a part").unwrap();

    let only = cluster.restart(NodeId(1)).await.unwrap();
    assert!(!left.exists());
    restored.await.unwrap().unwrap();
    assert_restored(&only).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copies_of_a_node_are_saved_without_a_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    let mut cluster = start_with(2, |_| plain()).await;
    let first = node(&cluster, NodeId(1));
    first.create(SHARD, 2).await.unwrap();
    assert_eq!(first.shard(SHARD).submit(5).await, Ok(5));
    let left = admin(&cluster).await;
    cluster.crash(NodeId(2)).await.unwrap();
    let shards = left.local_shards(first.id()).await.unwrap();
    assert!(left.back_up_local_copies(first.id(), &backup, shards).await.unwrap()[&SHARD].may_be_stale);

    let cluster = start_with(1, |_| plain()).await;
    admin(&cluster).await.restore_shard(&backup, SHARD, 1).await.unwrap();
    assert_eq!(node(&cluster, NodeId(1)).shard(SHARD).query(()).await, Ok(5));
}
