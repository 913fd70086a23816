//! A write that the disk refuses poisons the storage, and loses nothing that was acknowledged before.

use std::env;
use std::path::Path;
use std::process::Command;

use raft_core::LogIndex;
use raft_storage::{Engine, Storage, StorageError, Store, StoreOptions};
use testkit::eventually_blocking;

use crate::support::{GROUP, append, me};

/// Tells a test that it has been started again as a child process, and names the directory of its log.
pub(crate) const DIR: &str = "RAFT_STORAGE_TEST_DIRECTORY";

/// The operating system refuses to let a file of this process grow beyond a limit, as a full disk would. The limit cannot be taken
/// back, so this is a process of its own: this very test, started again.
#[test]
fn a_full_disk_poisons() {
    if let Some(dir) = env::var_os(DIR) {
        return write_until_it_fails(Path::new(&dir));
    }
    [Engine::RocksDb, Engine::Journal].into_iter().for_each(fills_the_disk);
}

fn fills_the_disk(engine: Engine) {
    let dir = made_with(engine);
    let test = "directory::failing_disk::a_full_disk_poisons";
    let script = format!("trap '' XFSZ; ulimit -f 4096; exec \"$0\" --exact {test} --nocapture");
    let output =
        Command::new("sh").arg("-c").arg(script).arg(env::current_exe().unwrap()).env(DIR, dir.path()).output();
    let output = output.unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
    let acknowledged = acknowledged(&text).unwrap();
    assert!(if engine == Engine::Journal { acknowledged == 199 } else { acknowledged > 0 }, "{acknowledged}");
    let last = open_store(dir.path()).recover(GROUP).unwrap().last_index;
    assert!(last == LogIndex(acknowledged) || last == LogIndex(acknowledged + 1), "{last} of {acknowledged}");
}

/// Creates a directory with this engine, which is recognised when it is opened again.
///
/// Waits until the second segment of a journal is prepared, so that for some time only writes are synced.
pub(crate) fn made_with(engine: Engine) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut options = StoreOptions::default();
    options.engine = Some(engine);
    let store = Store::open(dir.path(), &me(), &options).unwrap();
    if engine == Engine::Journal {
        eventually_blocking("the second segment is prepared", || {
            dir.path().join(format!("{:020}.journal", 2)).exists()
        });
    }
    drop(store);
    dir
}

pub(crate) fn open_store(dir: &Path) -> Store {
    Store::open(dir, &me(), &StoreOptions::default()).unwrap()
}

/// How many writes succeeded before one failed, if one did.
pub(crate) fn acknowledged(text: &str) -> Option<u64> {
    text.split("acknowledged ").nth(1)?.split(' ').next()?.parse().ok()
}

/// For a file that is missing, the advice is to replace the node.
#[test]
fn a_file_that_cannot_be_looked_at_is_not_taken_to_be_missing() {
    for (engine, file) in [(Engine::RocksDb, "CURRENT"), (Engine::Journal, "meta/CURRENT")] {
        let dir = made_with(engine);
        let path = dir.path().join(file);
        // Unlike permissions, a link to itself stops root, too.
        std::fs::remove_file(&path).and_then(|()| std::os::unix::fs::symlink(&path, &path)).unwrap();
        let error = Store::open(dir.path(), &me(), &StoreOptions::default()).unwrap_err();
        assert!(matches!(error, StorageError::Engine { .. }) && error.to_string().contains("os error"), "{error}");
    }
}

pub(crate) fn write_until_it_fails(dir: &Path) {
    let mut storage = open_store(dir);
    let payload = vec![7; 3_000_000];
    for index in 1..=200u64 {
        // A journal copes with files that are smaller than it wants, but not with a write that fits in none.
        let payload = if index < 200 { &payload[..100_000] } else { &payload };
        if let Err(error) = storage.write(&[append(index, 1, &[payload])]) {
            assert!(matches!(error, StorageError::Engine { .. }), "{error}");
            let later = storage.write(&[append(index, 1, &[b"x"])]).unwrap_err();
            assert!(matches!(later, StorageError::Poisoned { .. }), "{later}");
            assert!(later.to_string().contains(&error.to_string()), "it says why: {later}");
            assert!(matches!(storage.recover(GROUP), Err(StorageError::Poisoned { .. })));
            println!("acknowledged {} writes", index - 1);
            return;
        }
    }
    panic!("200 writes, and the disk refused none");
}
