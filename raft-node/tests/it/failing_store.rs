//! The key-value store on a disk that fails. Each test runs itself again under strace, once for each system call that
//! may fail.

use std::env;
use std::ops::Range;
use std::path::Path;
use std::process;

use raft_core::{EntryKind, Membership, NodeId, Segment, SnapshotMeta, Term};
use raft_node::kv::{Command, KvIdentity, KvOptions, KvStore};
use raft_node::{Replies, StateMachine};

/// Tells the process under strace where its store is.
const DIR: &str = "RAFT_TEST_FAILING_STORE";
const OLD: Range<u32> = 0..10;
const NEW: Range<u32> = 5..2000;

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

/// Lets each call fail in turn while `work` takes a store from the [`OLD`] keys to the [`NEW`] ones, of which it gets a
/// snapshot. Afterwards the store must have one state or the other; the new one if `work` has returned `true`.
fn survives(test: &str, work: impl Fn(&mut KvStore, &[u8]) -> bool) {
    if let Some(dir) = env::var_os(DIR) {
        let new = std::fs::read(Path::new(&dir).with_file_name("snapshot")).unwrap();
        let done = try_open(Path::new(&dir)).map(|mut store| work(&mut store, &new));
        return println!("done: {:?}", done.ok());
    }
    let strace = || process::Command::new("strace");
    if !strace().args(["-qq", "-o", "/dev/null", "true"]).status().is_ok_and(|status| status.success()) {
        return eprintln!("skipped: strace is not installed (`cargo xtask setup` installs it), or may not trace");
    }
    let all = tempfile::tempdir().unwrap();
    let mut model = try_open(&all.path().join("model")).unwrap();
    let [old, new] = [OLD, NEW].map(|keys| (put(&mut model, keys), snapshot(&mut model)).1);
    std::fs::write(all.path().join("snapshot"), &new.1).unwrap();
    // strace counts the calls of each thread by itself. So opening would always fail first, but for the paths.
    let failures = |call: &str, paths: &dyn Fn(u32) -> String| {
        let run = |nth: u32| {
            let dir = tempfile::tempdir_in(all.path().canonicalize().unwrap()).unwrap();
            put(&mut try_open(dir.path()).unwrap(), OLD);
            let output = strace()
                .args([
                    "-f",
                    "-qq",
                    "-e",
                    &format!("trace={call}"),
                    "-e",
                    &format!("inject={call}:error=EIO:when={nth}"),
                ])
                .args((1..40).flat_map(|number| ["-P".into(), dir.path().join(paths(number))]))
                .arg(env::current_exe().unwrap())
                .args(["--exact", &format!("failing_store::{test}"), "--nocapture"])
                .env(DIR, dir.path())
                .output()
                .unwrap();
            let (said, trace) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
            assert!(said.contains("done: "), "{said}{trace}");
            let found = snapshot(&mut try_open(dir.path()).unwrap_or_else(|error| panic!("{call} {nth}: {error}")));
            assert!(found == new || (found == old && !said.contains("Some(true)")), "{call} {nth}: {:?}", found.0);
            trace.contains("(INJECTED)").then(|| said.contains("Some(false)"))
        };
        (1..).map_while(run).filter(|has_failed| *has_failed).count()
    };
    for call in ["write", "fdatasync"] {
        assert!(failures(call, &|number| format!("MANIFEST-{number:06}")) > 0, "{call}");
    }
    assert!(failures("fdatasync", &|number| format!("{number:06}.sst")) > 0);
}

#[test]
fn a_restore_that_fails_leaves_the_old_state_or_the_new() {
    survives("a_restore_that_fails_leaves_the_old_state_or_the_new", |store, mut new| {
        let (mut meta, _) = snapshot(store);
        meta.last.index.0 += NEW.len() as u64;
        store.restore(&meta, &mut new).is_ok()
    });
}
