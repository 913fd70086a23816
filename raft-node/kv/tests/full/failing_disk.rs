//! The key-value store on a disk that fails. Each test runs itself again under strace, and lets one write or sync
//! after the other fail.

use std::env;
use std::ops::Range;
use std::path::Path;

use raft_core::{EntryKind, Membership, NodeId, Segment, SnapshotMeta, Term};
use raft_node_api::{Replies, StateMachine};
use raft_node_kv::{Command, KvIdentity, KvOptions, KvStore};
use testkit::{require_strace, strace};

/// Tells the process under strace where its store is.
const DIR: &str = "RAFT_TEST_FAILING_STORE";
/// The keys of one buffer after the other. A store begins with the first. The last one becomes several files.
const STEPS: [Range<u32>; 7] = [0..10, 1..11, 2..12, 3..13, 4..14, 5..15, 6..2000];
const LAST: usize = STEPS.len() - 1;
/// Buffers with such values are ingested.
const SMALL: &[u8] = &[7; 3000];
/// Buffers with such values are written as batches.
const LARGE: &[u8] = &[7; 5000];

fn try_open(dir: &Path) -> Result<KvStore, impl std::error::Error> {
    KvStore::open(dir, &KvIdentity { cluster: "test".into(), node: NodeId(1) }, &KvOptions::default())
}

fn put(store: &mut KvStore, keys: Range<u32>, value: &[u8]) {
    let commands: Vec<_> = keys.map(|key| Command::Put { key: &key.to_be_bytes(), value }.encode()).collect();
    let entries = Segment::pack(store.applied().next(), Term(1), EntryKind::Command, &commands).unwrap();
    store.apply(&entries.into(), &mut Replies::new(false)).unwrap();
}

/// The applied index, and all content.
fn snapshot(store: &mut KvStore) -> (SnapshotMeta, Vec<u8>) {
    let mut bytes = Vec::new();
    store.cut().unwrap().unwrap().write_to(&mut bytes).unwrap();
    (SnapshotMeta { last: store.applied_id(), membership: Membership::of_voters([NodeId(1)]) }, bytes)
}

/// Takes a store through the [`STEPS`]. It gets their value and a snapshot of their end, and returns the last step that
/// it has made durable.
type Work = fn(&mut KvStore, &[u8], &[u8]) -> usize;

fn restore(store: &mut KvStore, _value: &[u8], mut new: &[u8]) -> usize {
    let (mut meta, _) = snapshot(store);
    meta.last.index.0 = STEPS.iter().map(|keys| keys.len() as u64).sum();
    store.restore(&meta, &mut new).map_or(0, |()| LAST)
}

fn flush(store: &mut KvStore, value: &[u8], _new: &[u8]) -> usize {
    STEPS.into_iter().skip(1).take_while(|keys| (put(store, keys.clone(), value), store.flush().is_ok()).1).count()
}

/// A test that can run itself again.
struct Trial {
    test: &'static str,
    value: &'static [u8],
    all: tempfile::TempDir,
    /// Those after each step.
    states: [(SnapshotMeta, Vec<u8>); STEPS.len()],
}

impl Trial {
    /// `None` if there is no strace; and in the process under strace, once that has done the `work`.
    fn begin(test: &'static str, value: &'static [u8], work: Work) -> Option<Self> {
        if let Some(dir) = env::var_os(DIR) {
            let new = std::fs::read(Path::new(&dir).with_file_name("snapshot")).unwrap();
            match try_open(Path::new(&dir)) {
                Ok(mut store) => println!("done: {}", work(&mut store, value, &new)),
                Err(_) => println!("not opened"),
            }
            return None;
        }
        require_strace();
        let all = tempfile::tempdir().unwrap();
        let mut model = try_open(&all.path().join("model")).unwrap();
        let states = STEPS.map(|keys| (put(&mut model, keys, value), snapshot(&mut model)).1);
        std::fs::write(all.path().join("snapshot"), &states[LAST].1).unwrap();
        Some(Trial { test, value, all, states })
    }

    /// Has the work done while `calls` fail as `how` says: those for one of the `paths`, or without any, all. Afterwards
    /// the store must have the state of the step that was made durable, or of a later one.
    ///
    /// Returns whether a call has failed, and that step, unless the store was not opened.
    fn run(&self, calls: &str, how: &str, paths: &[String]) -> (bool, Option<usize>) {
        let dir = tempfile::tempdir_in(self.all.path().canonicalize().unwrap()).unwrap();
        put(&mut try_open(dir.path()).unwrap(), STEPS[0].clone(), self.value);
        let output = strace()
            .args(["-e", &format!("trace={calls}"), "-e", &format!("inject={calls}:error={how}")])
            .args(paths.iter().flat_map(|path| ["-P".into(), dir.path().join(path)]))
            .arg(env::current_exe().unwrap())
            .args(["--exact", &format!("failing_disk::{}", self.test), "--nocapture"])
            .env(DIR, dir.path())
            .output()
            .unwrap();
        let (said, trace) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        let done = (0..=LAST).find(|step| said.contains(&format!("done: {step}")));
        assert!(output.status.success() && (done.is_some() || said.contains("not opened")), "{said}{trace}");
        let found = snapshot(&mut try_open(dir.path()).unwrap_or_else(|error| panic!("{calls} {how}: {error}")));
        assert!(self.states[done.unwrap_or(0)..].contains(&found), "{calls} {how}: {:?}", found.0);
        (trace.contains("(INJECTED)"), done)
    }

    /// Lets each such call fail in turn. At least one must make the work fail.
    ///
    /// strace counts the calls of each thread by itself. So the first few can only fail while the store is opened.
    fn fail_each(&self, call: &str, error: &str, paths: &[String]) {
        let runs = (1..).map(|nth| self.run(call, &format!("{error}:when={nth}"), paths));
        let steps = runs.take_while(|(has_failed, _)| *has_failed).filter_map(|(_, done)| done);
        assert!(steps.filter(|step| *step < LAST).count() > 0, "{call} of {:?}", paths.first());
    }

    /// The calls by which new files become a part of the database.
    fn fail_each_commit(&self) {
        let manifests = numbered("MANIFEST-", "");
        self.fail_each("write", "EIO", &manifests);
        self.fail_each("fdatasync", "EIO", &manifests);
        // RocksDB tries to recover from this by itself.
        self.fail_each("fdatasync", "ENOSPC", &manifests);
        self.fail_each("fdatasync", "EIO", &numbered("", ".sst"));
        self.fail_each("fsync", "EIO", &[]);
    }

    /// File systems differ in how they refuse a hard link.
    fn do_without_links(&self) {
        for error in ["EPERM", "EOPNOTSUPP", "ENOSYS", "EMLINK"] {
            assert_eq!(self.run("?link,linkat", error, &[]), (true, Some(LAST)), "{error}");
        }
    }
}

fn numbered(before: &str, behind: &str) -> Vec<String> {
    (1..40).map(|number| format!("{before}{number:06}{behind}")).collect()
}

#[test]
fn a_restore_that_fails_leaves_the_old_state_or_the_new() {
    if let Some(trial) = Trial::begin("a_restore_that_fails_leaves_the_old_state_or_the_new", SMALL, restore) {
        trial.fail_each_commit();
        trial.fail_each("fdatasync", "EIO", &[]);
    }
}

#[test]
fn a_flush_that_fails_leaves_all_of_its_buffer_or_nothing() {
    if let Some(trial) = Trial::begin("a_flush_that_fails_leaves_all_of_its_buffer_or_nothing", SMALL, flush) {
        trial.fail_each_commit();
        trial.fail_each("fdatasync", "EIO", &[]);
    }
}

#[test]
fn a_batch_that_fails_leaves_all_of_its_buffer_or_nothing() {
    if let Some(trial) = Trial::begin("a_batch_that_fails_leaves_all_of_its_buffer_or_nothing", LARGE, flush) {
        trial.fail_each_commit();
        trial.fail_each("fdatasync", "EIO", &numbered("", ".blob"));
        trial.fail_each("write", "ENOSPC", &numbered("", ".sst"));
    }
}

#[test]
fn a_restore_needs_no_hard_links() {
    if let Some(trial) = Trial::begin("a_restore_needs_no_hard_links", SMALL, restore) {
        trial.do_without_links();
    }
}

#[test]
fn a_flush_needs_no_hard_links() {
    if let Some(trial) = Trial::begin("a_flush_needs_no_hard_links", SMALL, flush) {
        trial.do_without_links();
    }
}
