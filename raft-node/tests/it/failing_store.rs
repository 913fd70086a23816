//! The key-value store on a disk that fails. Each test runs itself again under strace, and lets one write or sync
//! after the other fail.

use std::env;
use std::ops::Range;
use std::path::Path;
use std::process;

use raft_core::{EntryKind, Membership, NodeId, Segment, SnapshotMeta, Term};
use raft_node::kv::{Command, KvIdentity, KvOptions, KvStore};
use raft_node::{Replies, StateMachine};

/// Tells the process under strace where its store is.
const DIR: &str = "RAFT_TEST_FAILING_STORE";
/// The keys of one buffer after the other. A store begins with the first. The last one becomes several files.
const STEPS: [Range<u32>; 7] = [0..10, 1..11, 2..12, 3..13, 4..14, 5..15, 6..2000];

fn try_open(dir: &Path) -> Result<KvStore, impl std::error::Error> {
    KvStore::open(dir, &KvIdentity { cluster: "test".into(), node: NodeId(1) }, &KvOptions::default())
}

fn put(store: &mut KvStore, keys: Range<u32>) {
    let commands: Vec<_> =
        keys.map(|key| Command::Put { key: &key.to_be_bytes(), value: &[7; 3000] }.encode()).collect();
    let entries = Segment::pack(store.applied().next(), Term(1), EntryKind::Command, &commands).unwrap();
    store.apply(&entries.into(), &mut Replies::new(false)).unwrap();
}

/// The applied index, and all content.
fn snapshot(store: &mut KvStore) -> (SnapshotMeta, Vec<u8>) {
    let mut bytes = Vec::new();
    store.cut().unwrap().unwrap().write_to(&mut bytes).unwrap();
    (SnapshotMeta { last: store.applied_id(), membership: Membership::of_voters([NodeId(1)]) }, bytes)
}

/// Lets each call fail in turn while `work` takes a store through the [`STEPS`]. It gets a snapshot of their end, and
/// returns the last step that it has made durable. Afterwards the store must have the state of that one, or of a later one.
fn survives(test: &str, work: impl Fn(&mut KvStore, &[u8]) -> usize) {
    if let Some(dir) = env::var_os(DIR) {
        let new = std::fs::read(Path::new(&dir).with_file_name("snapshot")).unwrap();
        let store = try_open(Path::new(&dir));
        return store.map_or_else(|_| println!("not opened"), |mut store| println!("done: {}", work(&mut store, &new)));
    }
    let strace = || process::Command::new("strace");
    if !strace().args(["-qq", "-o", "/dev/null", "true"]).status().is_ok_and(|status| status.success()) {
        return eprintln!("skipped: strace is not installed (`cargo xtask setup` installs it), or may not trace");
    }
    let all = tempfile::tempdir().unwrap();
    let mut model = try_open(&all.path().join("model")).unwrap();
    let states = STEPS.map(|keys| (put(&mut model, keys), snapshot(&mut model)).1);
    std::fs::write(all.path().join("snapshot"), &states[STEPS.len() - 1].1).unwrap();
    // strace counts the calls of each thread by itself. So the first few can only fail while the store is opened.
    let failures = |call: &str, error: &str, paths: &[String]| {
        let run = |nth: u32| {
            let dir = tempfile::tempdir_in(all.path().canonicalize().unwrap()).unwrap();
            put(&mut try_open(dir.path()).unwrap(), STEPS[0].clone());
            let output = strace()
                .args([
                    "-f",
                    "-qq",
                    "-e",
                    &format!("trace={call}"),
                    "-e",
                    &format!("inject={call}:error={error}:when={nth}"),
                ])
                .args(paths.iter().flat_map(|path| ["-P".into(), dir.path().join(path)]))
                .arg(env::current_exe().unwrap())
                .args(["--exact", &format!("failing_store::{test}"), "--nocapture"])
                .env(DIR, dir.path())
                .output()
                .unwrap();
            let (said, trace) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
            let done = (0..STEPS.len()).find(|step| said.contains(&format!("done: {step}")));
            assert!(output.status.success() && (done.is_some() || said.contains("not opened")), "{said}{trace}");
            let found = snapshot(&mut try_open(dir.path()).unwrap_or_else(|error| panic!("{call} {nth}: {error}")));
            assert!(states[done.unwrap_or(0)..].contains(&found), "{call} {nth}: {:?}", found.0);
            trace.contains("(INJECTED)").then(|| done.is_some_and(|step| step < STEPS.len() - 1))
        };
        (1..).map_while(run).filter(|has_failed| *has_failed).count()
    };
    let manifests: Vec<_> = (1..40).map(|number| format!("MANIFEST-{number:06}")).collect();
    let tables: Vec<_> = (1..40).map(|number| format!("{number:06}.sst")).collect();
    let calls = [
        ("write", &manifests[..]),
        ("fdatasync", &manifests),
        ("fdatasync", &tables),
        ("fsync", &[]),
        ("pwrite64", &[]),
    ];
    for (call, paths) in calls {
        assert!(failures(call, "EIO", paths) > 0, "{call} of {:?}", paths.first());
    }
    // RocksDB tries to recover from this by itself.
    assert!(failures("fdatasync", "ENOSPC", &manifests) > 0);
}

#[test]
fn a_restore_that_fails_leaves_the_old_state_or_the_new() {
    survives("a_restore_that_fails_leaves_the_old_state_or_the_new", |store, mut new| {
        let (mut meta, _) = snapshot(store);
        meta.last.index.0 = STEPS.iter().map(|keys| keys.len() as u64).sum();
        store.restore(&meta, &mut new).map_or(0, |()| STEPS.len() - 1)
    });
}

#[test]
fn a_flush_that_fails_leaves_all_of_its_buffer_or_nothing() {
    survives("a_flush_that_fails_leaves_all_of_its_buffer_or_nothing", |store, _| {
        STEPS.into_iter().skip(1).take_while(|keys| (put(store, keys.clone()), store.flush().is_ok()).1).count()
    });
}
