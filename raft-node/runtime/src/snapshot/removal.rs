//! Removing snapshot files, some of which have gigabytes.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, JoinHandle};

use parking_lot::Mutex;
use raft_node_api::Staged;
use raft_storage::background::{FREES_AFTER, free_piece};

/// A file to be removed, usually renamed already so that nobody begins to use it.
#[derive(Debug)]
pub(super) struct Aside {
    pub(super) path: PathBuf,
    /// Whether nobody uses the file, so that it may be truncated piece by piece.
    pub(super) is_free: bool,
}

/// Threads that remove files.
#[derive(Debug, Default)]
pub(super) struct Removers {
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Set while a caller of `now` waits for the disk space: files are then removed without pauses.
    is_urgent: Arc<AtomicBool>,
    /// Makes the callers of `now` take turns.
    turn: Mutex<()>,
}

impl Removers {
    /// Removes the files in the background, slowly enough not to delay syncs of the log. If no thread can be started,
    /// the files go at the next start.
    pub(super) fn later(&self, files: Vec<Aside>) {
        if files.is_empty() {
            return;
        }
        let is_urgent = self.is_urgent.clone();
        self.spawn(move || {
            for Aside { path, is_free } in files {
                if is_free && let Err(error) = shrink(&path, &is_urgent) {
                    tracing::debug!(path = %path.display(), %error, "removed in one piece");
                }
                remove(&path);
            }
        });
    }

    /// Drops staged state that is no longer wanted, and with it its files, in the background.
    pub(super) fn unstage(&self, staged: Vec<Staged>) {
        if !staged.is_empty() {
            self.spawn(move || drop(staged));
        }
    }

    fn spawn(&self, removal: impl FnOnce() + Send + 'static) {
        Builder::new().name("raft-remover".into()).spawn(removal).into_iter().for_each(|thread| self.adopt(thread));
    }

    /// Adds a thread that also frees disk space and ends soon, so that [`now`](Self::now) waits for it, too.
    pub(super) fn adopt(&self, thread: JoinHandle<()>) {
        let mut threads = self.threads.lock();
        threads.retain(|thread| !thread.is_finished());
        threads.push(thread);
    }

    /// Removes the files, and returns when their disk space is free, and also that of the files which are being removed
    /// in the background.
    pub(super) fn now(&self, files: &[Aside]) {
        let _turn = self.turn.lock();
        self.is_urgent.store(true, Ordering::Relaxed);
        files.iter().for_each(|file| remove(&file.path));
        let threads = std::mem::take(&mut *self.threads.lock());
        // A thread that has panicked has removed what it could.
        threads.into_iter().for_each(|thread| drop(thread.join()));
        self.is_urgent.store(false, Ordering::Relaxed);
    }
}

/// Truncates a file piece by piece, unless somebody may still want what is in it.
fn shrink(path: &Path, is_urgent: &AtomicBool) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    if file.metadata()?.nlink() > 1 || matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        // The file has another name, or a backup is copying it.
        return Ok(());
    }
    while !is_urgent.load(Ordering::Relaxed) && free_piece(&file)? {
        std::thread::sleep(FREES_AFTER);
    }
    Ok(())
}

/// Removes a file that is of no use any more, if it is still there.
pub(crate) fn remove(path: &Path) {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(path = %path.display(), %error, "a file that is of no use any more cannot be removed");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use testkit::eventually_blocking;

    use super::*;

    /// Removed at once, a gigabyte would make all syncs wait until the disk has freed it.
    #[test]
    fn a_large_file_goes_in_pieces_unless_somebody_reads_it_or_waits() {
        let tmp = tempfile::tempdir().unwrap();
        let removers = Removers::default();
        let size = 3 * raft_storage::background::FREED + 1;
        for (is_free, left) in [(true, 1), (false, size)] {
            let path = tmp.path().join("large");
            let file = File::create(&path).unwrap();
            file.set_len(size).unwrap();
            removers.later(vec![Aside { path: path.clone(), is_free }]);
            eventually_blocking("removed", || !path.exists());
            assert_eq!(file.metadata().unwrap().len(), left);
        }
        let (path, other) = (tmp.path().join("large"), tmp.path().join("backed up"));
        File::create(&path).unwrap().set_len(size).unwrap();
        fs::hard_link(&path, &other).unwrap();
        removers.later(vec![Aside { path: path.clone(), is_free: true }]);
        eventually_blocking("removed", || !path.exists());
        assert_eq!(fs::metadata(other).unwrap().len(), size, "it has another name");
        let copied = File::create(&path).unwrap();
        copied.set_len(size).and_then(|()| copied.lock_shared()).unwrap();
        removers.later(vec![Aside { path: path.clone(), is_free: true }]);
        eventually_blocking("removed", || !path.exists());
        assert_eq!(copied.metadata().unwrap().len(), size, "a backup copies it");
        let path = tmp.path().join("enormous");
        // At the usual pace this would take hours.
        File::create(&path).unwrap().set_len(1 << 42).unwrap();
        removers.later(vec![Aside { path: path.clone(), is_free: true }]);
        removers.now(&[]);
        assert!(!path.exists());
    }
}
