//! Nodes on disks that are small, nearly full, or full. Each test starts itself again, in a process with such a disk.

use std::io::Write as _;
use std::process::Command;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::*;

/// Set in the process that runs the test itself.
const IS_CHILD: &str = "RAFT_SHARDS_TEST_CHILD";
const DISK: usize = 64 << 20;
const VALUE: usize = 32 << 10;
const SHARDS: u32 = 20;

/// Runs the calling test by `command`, to which the program is appended. Returns `true` in that process.
fn is_child_of(mut command: Command) -> bool {
    if std::env::var_os(IS_CHILD).is_some() {
        return true;
    }
    let dir = tempfile::tempdir().unwrap();
    command.arg(std::env::current_exe().unwrap()).args(["--exact", std::thread::current().name().unwrap()]);
    let output = command.env(IS_CHILD, "1").env("TMPDIR", dir.path()).output().unwrap();
    let [out, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success() && out.contains(" 1 passed"), "{command:?}\n{out}\n{errors}");
    false
}

/// The temporary directory is a file system of [`DISK`] bytes. That needs `unshare` and user namespaces.
fn is_on_a_small_disk() -> bool {
    let script = format!("mount -t tmpfs -o size={DISK} none \"$TMPDIR\" && exec \"$0\" \"$@\"");
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", &script]);
    is_child_of(command)
}

/// A limit on the size of files fails a write, and does not kill the process. That needs no privileges.
fn survives_a_limit_on_files() -> bool {
    let mut command = Command::new("sh");
    command.args(["-c", "trap '' XFSZ; exec \"$0\" \"$@\""]);
    is_child_of(command)
}

fn limit_files(bytes: Option<u64>) {
    let maximum = getrlimit(Resource::Fsize).maximum;
    setrlimit(Resource::Fsize, Rlimit { current: bytes.or(maximum), maximum }).unwrap();
}

fn ballast() -> PathBuf {
    std::env::temp_dir().join("ballast")
}

/// Fills the disk but for so many bytes.
fn leave_free(bytes: u64) {
    let disk = rustix::fs::statvfs(std::env::temp_dir()).unwrap();
    let surplus = (disk.f_bavail * disk.f_frsize).saturating_sub(bytes);
    let mut file = std::fs::File::options().create(true).append(true).open(ballast()).unwrap();
    // The node may take some of it first.
    let _ = file.write_all(&vec![1; surplus as usize]);
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_with_default_settings_write_more_than_their_disk_holds() {
    if !is_on_a_small_disk() {
        return;
    }
    for engine in ENGINES {
        let mut cluster = start_with(1, move |_| registers().storage_options(with_engine(engine))).await;
        create_all(&node(&cluster, NodeId(1)), SHARDS, 1).await;
        let rounds = (2 * DISK / VALUE) as u32 / SHARDS;
        write(&node(&cluster, NodeId(1)), (0..rounds).flat_map(|_| 0..SHARDS), VALUE).await;
        let again = cluster.restart(NodeId(1)).await.unwrap();
        for shard in (0..SHARDS).map(ShardId) {
            assert_eq!(again.shard(shard).submit(String::new()).await, Ok(u64::from(rounds) + 1), "{engine}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_with_default_settings_writes_more_than_its_disk_holds() {
    if !is_on_a_small_disk() {
        return;
    }
    for engine in ENGINES {
        let builder = move |_| Replica::builder(Register::default()).storage_options(with_engine(engine));
        let cluster = TestCluster::start_with(1, builder).await.unwrap();
        let only = cluster.leader().await.unwrap();
        for _ in 0..2 * DISK / VALUE {
            only.submit("x".repeat(VALUE)).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_monitoring_logs_are_compacted_when_others_fill_the_disk() {
    if !is_on_a_small_disk() {
        return;
    }
    let sharded = start_with(1, |_| registers()).await;
    let shards = node(&sharded, NodeId(1));
    create_all(&shards, 1, 1).await;
    write(&shards, std::iter::once(0), VALUE).await;
    let single = TestCluster::<Register>::start(1).await.unwrap();
    let replica = single.leader().await.unwrap();
    replica.submit("x".repeat(VALUE)).await.unwrap();
    let starts =
        async || [log_start(&shards, ShardId(0)).await, replica.raft().status().await.unwrap().log_start.index];
    assert_eq!(starts().await, [LogIndex::ZERO; 2]);
    leave_free(DISK as u64 / 5);
    eventually("both logs are compacted", async || !starts().await.contains(&LogIndex::ZERO)).await;
}

/// Writes until the node stops, while `take_space` is called again and again. After `give_space` the node has to start
/// with all that it has acknowledged.
async fn outlives_a_full_disk(take_space: impl Fn(), give_space: impl Fn()) {
    for engine in ENGINES {
        let mut cluster = start_with(1, move |_| registers().storage_options(with_engine(engine))).await;
        let only = node(&cluster, NodeId(1));
        create_all(&only, SHARDS, 1).await;
        write(&only, (0..10).flat_map(|_| 0..SHARDS), VALUE).await;
        let mut acknowledged = [10; SHARDS as usize];
        for shard in (0..SHARDS).cycle() {
            take_space();
            let Ok(writes) = only.shard(ShardId(shard)).submit("x".repeat(VALUE)).await else { break };
            acknowledged[shard as usize] = writes;
        }
        assert!(!only.stopped().await.unwrap_err().is_damage(), "{engine}");
        cluster.crash(NodeId(1)).await.unwrap_err();
        drop(only);

        // A supervisor starts it again at once. Whatever becomes of that, it must do no harm.
        take_space();
        if cluster.restart(NodeId(1)).await.is_ok() {
            let _ = cluster.crash(NodeId(1)).await;
        }

        give_space();
        let again = cluster.restart(NodeId(1)).await.unwrap();
        for (shard, acknowledged) in (0..).map(ShardId).zip(acknowledged) {
            let writes = again.shard(shard).submit(String::new()).await.unwrap() - 1;
            assert!((acknowledged..=acknowledged + 1).contains(&writes), "{engine}: {writes} of {acknowledged}");
        }
        // For the next engine.
        let _ = std::fs::remove_file(ballast());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_was_full_starts_again_with_all_commands() {
    if is_on_a_small_disk() {
        let give_an_eighth = || {
            let file = std::fs::File::options().write(true).open(ballast()).unwrap();
            file.set_len(file.metadata().unwrap().len() - DISK as u64 / 8).unwrap();
        };
        outlives_a_full_disk(|| leave_free(0), give_an_eighth).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_files_could_not_grow_starts_again_with_all_commands() {
    if survives_a_limit_on_files() {
        outlives_a_full_disk(|| limit_files(Some(VALUE as u64)), || limit_files(None)).await;
    }
}
