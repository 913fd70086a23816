//! Whatever a command reports as written is synced. strace lists the command's system calls, and a model of the page cache
//! says what a power failure after its end could take away.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_core::NodeId;
use testkit::{Cluster, Run as _, free_address, program_path};
use xtask_cluster::leashed;

/// Names that begin with `?` do not exist on every processor.
const CALLS: &str = "trace=openat,?open,mkdirat,?mkdir,renameat2,?renameat,?rename,write,writev,pwrite64,pwritev,\
                     copy_file_range,fsync,fdatasync";

/// What has changed since its last sync.
#[derive(Default)]
struct PageCache {
    /// Files and folders that were created or renamed, and whose folder has not been synced since.
    names: BTreeSet<PathBuf>,
    /// Files that were written to.
    contents: BTreeSet<PathBuf>,
    /// All files and folders that were created or renamed.
    made: BTreeSet<PathBuf>,
}

impl PageCache {
    /// Takes in a line of strace about a process that runs in `dir`.
    fn follow(&mut self, dir: &Path, line: &str) {
        let Some((call, arguments)) = line.split_once('(') else { return };
        // strace shows the path of a descriptor in angle brackets, and a path as an argument in quotes.
        let descriptor = |position: usize| PathBuf::from(arguments.split(['<', '>']).nth(2 * position + 1).unwrap());
        let path = |position: usize| dir.join(arguments.split('"').nth(2 * position + 1).unwrap());
        match call.split_whitespace().last().unwrap() {
            "open" | "openat" if arguments.contains("O_CREAT") => self.create(path(0)),
            "mkdir" | "mkdirat" => self.create(path(0)),
            "rename" | "renameat" | "renameat2" => {
                if self.contents.remove(&path(0)) {
                    self.contents.insert(path(1));
                }
                self.create(path(1));
            }
            "write" | "writev" | "pwrite64" | "pwritev" => drop(self.contents.insert(descriptor(0))),
            "copy_file_range" => drop(self.contents.insert(descriptor(1))),
            "fsync" | "fdatasync" => {
                let synced = descriptor(0);
                self.names.retain(|name| name.parent() != Some(&synced));
                self.contents.remove(&synced);
            }
            _ => {}
        }
    }

    fn create(&mut self, path: PathBuf) {
        self.made.insert(path.clone());
        self.names.insert(path);
    }
}

/// Runs the program in `dir`. It must end with `code`, make the file `expected`, and leave nothing unsynced.
#[track_caller]
fn assert_syncs(dir: &Path, line: &str, code: i32, expected: &str) {
    let (dir, trace) = (dir.canonicalize().unwrap(), tempfile::NamedTempFile::new().unwrap());
    let mut strace = leashed("strace");
    strace.args(["--follow-forks", "--decode-fds=path", "--successful-only", "-e", CALLS, "-o"]).arg(trace.path());
    strace.arg(program_path()).args(line.split_whitespace()).current_dir(&dir).run().assert_code(code);

    let mut cache = PageCache::default();
    fs::read_to_string(trace.path()).unwrap().lines().for_each(|call| cache.follow(&dir, call));
    assert!(cache.made.contains(&dir.join(expected)), "{line}: {expected} is not among {:?}", cache.made);
    // Nothing depends on lock files, or on RocksDB's text log.
    let is_needed = |path: &&PathBuf| {
        !path.file_prefix().is_some_and(|name| ["LOCK", "lock", "LOG"].iter().any(|needless| name == *needless))
    };
    let unsynced = |paths: &BTreeSet<PathBuf>| -> Vec<PathBuf> {
        paths.iter().filter(|path| path.starts_with(&dir) && path.exists()).filter(is_needed).cloned().collect()
    };
    let (names, contents) = (unsynced(&cache.names), unsynced(&cache.contents));
    assert!(names.is_empty() && contents.is_empty(), "{line}: unsynced names {names:?} and contents {contents:?}");
}

#[test]
fn cert_init_and_man_sync_their_files() {
    let dir = tempfile::tempdir().unwrap();
    for (line, expected) in [
        ("cert ca --cluster prod --out new/ca", "new/ca/ca.cluster"),
        ("cert ca --cluster prod --out new/ca --force", "new/ca/ca.pem"),
        ("cert node --ca new/ca --id 1 --out node", "node/node-1.key"),
        ("cert client --ca new/ca --name admin --out .", "client-admin.pem"),
        ("init --cluster prod --node 1=a:1,2=b:1 --etcd --out init/prod", "init/prod/node-2/node.toml"),
        ("man --out man/pages", "man/pages/raft-node.1"),
    ] {
        assert_syncs(dir.path(), line, 0, expected);
    }
}

#[test]
fn new_cluster_syncs_its_request() {
    let dir = tempfile::tempdir().unwrap();
    assert_syncs(dir.path(), "init --cluster prod --node 1=a:1 --out prod", 0, "prod/node-1/node.toml");
    assert_syncs(dir.path(), "new-cluster --config prod/node-1/node.toml", 0, "prod/node-1/data/NEW_CLUSTER");
}

#[test]
fn dev_syncs_its_files() {
    let dir = tempfile::tempdir().unwrap();
    // With a folder in place of its log the node cannot start, so the command ends once it has written its files.
    let line = format!("dev --nodes 1 --dir demo --base-port {}", free_address().port());
    fs::create_dir_all(dir.path().join("demo/node-1.log")).unwrap();
    fs::write(dir.path().join("demo/cluster.json"), r#"{"cluster": "demo", "nodes": [{}]}"#).unwrap();
    assert_syncs(dir.path(), &line, 1, "demo/client.toml");
}

#[tokio::test]
async fn backup_and_restore_sync_their_files() {
    let cluster = Cluster::start(1).await;
    cluster.client().put(b"key", b"value").await.unwrap();
    cluster.client().snapshot(NodeId(1), Duration::from_mins(1)).await.unwrap();
    assert_syncs(cluster.dir(), "backup --config node-1.toml saved", 0, "saved");
    // `import` finishes its file in the same way.
    assert_syncs(cluster.dir(), "backup --config node-1.toml --format etcd saved.db", 0, "saved.db");
    for engine in ["rocksdb", "journal"] {
        let line = format!("restore --config node-1.toml --data-dir {engine}/data --engine {engine} saved");
        assert_syncs(cluster.dir(), &line, 0, &format!("{engine}/data/log"));
    }
}
