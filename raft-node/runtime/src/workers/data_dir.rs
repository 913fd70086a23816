//! A node's data directory: how it is made, how its log is opened, and whether it is still there.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use raft_storage::background::file_number;
use raft_storage::{Identity, Store, StoreOptions};

use super::inbox::{Inbox, News};
use crate::base::error::{Fatal, StartError};
use crate::base::files::damage::Damage;
use crate::base::files::divergence::Divergence;
use crate::base::files::layout::{self, LOG, Layout, MARK, SNAPSHOTS};
use crate::snapshot::names::{group_of, kind_of, sync_dir};

/// Time between two checks that the directory is still there.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Creates a node's data directory durably, for its owner only. A node does that when it starts; call this first if a
/// state machine keeps its files in there.
///
/// Other users lose their access to a directory that exists, unless it holds files of others, too: then only to the
/// node's folders in it.
///
/// # Errors
/// [`StartError::Damaged`] or [`StartError::Diverged`] if that is on record there, [`StartError::Storage`] if an older
/// copy was written over newer files, or [`StartError::DataDir`].
pub fn prepare_data_dir(dir: &Path) -> Result<(), StartError> {
    Layout::default().prepare(dir)
}

impl Layout {
    /// As [`prepare_data_dir`], which takes the files of this layout for files of others.
    ///
    /// # Errors
    /// As for [`prepare_data_dir`].
    pub fn prepare(self, dir: &Path) -> Result<(), StartError> {
        Divergence::check(dir)?;
        Damage::check(dir)?;
        // Here, because a state machine that opens its own older files deletes the newer ones.
        Store::check_unmixed(&dir.join(LOG), &dir.join(MARK))?;
        create(dir).map_err(|source| StartError::DataDir { dir: dir.to_owned(), source })?;
        let mut names = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
        if names.all(|name| self.names().any(|known| name == known)) {
            make_private(dir);
        }
        layout::folders().for_each(|name| make_private(&dir.join(name)));
        Ok(())
    }
}

/// It holds votes, so it must survive a power failure.
fn create(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let new = dir.ancestors().take_while(|path| !path.exists()).count();
    if let Some(parent) = dir.parent().filter(|_| new > 1) {
        fs::create_dir_all(parent)?;
    }
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    for parent in dir.canonicalize()?.ancestors().skip(1).take(new.max(1)) {
        match File::open(parent).and_then(|parent| parent.sync_all()) {
            // The parent of a directory that was provided may be read-only, or closed to this user.
            Err(error) if new == 0 => tracing::debug!(parent = %parent.display(), %error, "not synced"),
            synced => synced?,
        }
    }
    Ok(())
}

fn make_private(path: &Path) {
    let Ok(mode) = fs::metadata(path).map(|found| found.mode()) else { return };
    // A volume may belong to another user.
    if mode & 0o077 != 0
        && let Err(error) = fs::set_permissions(path, Permissions::from_mode(mode & 0o7700))
    {
        tracing::warn!(path = %path.display(), %error, "other users keep their access");
    }
}

/// Moves the node's file or folder `name` from `dir` into the folder `to`, if `dir` has it. Files of others stay in the
/// folder of the snapshots. The move is durable once `dir` and `to` are synced, and can be repeated after a crash.
///
/// # Errors
/// A file cannot be moved, or is in both places.
pub fn move_own(dir: &Path, name: &str, to: &Path) -> io::Result<()> {
    let (source, target) = (dir.join(name), to.join(name));
    let found = match source.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    if name != SNAPSHOTS || !found.is_dir() {
        return rename_new(&source, &target);
    }
    DirBuilder::new().recursive(true).mode(0o700).create(&target)?;
    sync_dir(to)?;
    for entry in fs::read_dir(&source)?.collect::<io::Result<Vec<_>>>()? {
        if kind_of(&entry.path()).is_some() || group_of(&entry.path()).is_some() {
            rename_new(&entry.path(), &target.join(entry.file_name()))?;
        }
    }
    sync_dir(&target)?;
    sync_dir(&source)?;
    // Fails if there are files of others.
    let _ = fs::remove_dir(source);
    Ok(())
}

fn rename_new(source: &Path, target: &Path) -> io::Result<()> {
    // The source was made by a start of another version since, and the target may be all that is left.
    if target.symlink_metadata().is_ok() {
        return Err(io::Error::other(format!("{} exists already", target.display())));
    }
    fs::rename(source, target)
}

/// Opens the log in a data directory, which is [prepared](prepare_data_dir) first.
pub(crate) fn open_log(dir: &Path, owner: &Identity, options: &StoreOptions) -> Result<Store, StartError> {
    prepare_data_dir(dir)?;
    Ok(Store::open(dir.join(LOG), owner, &with_mark(dir, options))?)
}

/// The same for a recovery, for which the log may be [short](Store::open_copy).
pub(crate) fn open_copied_log(dir: &Path, owner: &Identity, options: &StoreOptions) -> Result<Store, StartError> {
    prepare_data_dir(dir)?;
    Ok(Store::open_copy(dir.join(LOG), owner, &with_mark(dir, options))?)
}

fn with_mark(dir: &Path, options: &StoreOptions) -> StoreOptions {
    let mut options = options.clone();
    options.mark_file.get_or_insert_with(|| dir.join(MARK));
    options
}

/// Whether a node runs with this data directory, in this process or in another: its [`Monitor`] locks the log's directory.
///
/// RocksDB's own lock cannot be tested from the process that holds it.
pub(crate) fn is_running(dir: &Path) -> bool {
    let Ok(log) = File::open(dir.join(LOG)) else { return false };
    let is_locked = matches!(log.try_lock(), Err(TryLockError::WouldBlock));
    // Not only by closing it: a process that another thread is starting may have the descriptor, too.
    let _ = log.unlock();
    is_locked
}

/// Stops the node when its log has been deleted, moved, replaced or unmounted. Writes to files that are open would go on
/// succeeding, and be lost.
pub(crate) struct Monitor {
    dir: PathBuf,
    /// The thread ends when this is dropped.
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Monitor {
    /// For a directory whose log is open.
    pub(crate) fn start(dir: &Path, inbox: Inbox) -> Result<Self, StartError> {
        let failed = |source| StartError::DataDir { dir: dir.to_owned(), source };
        let path = std::path::absolute(dir.join(LOG)).map_err(failed)?;
        // As long as it is open, no other folder gets its inode.
        let folder = File::open(&path).map_err(failed)?;
        // For `is_running`. A file system without locks must not keep the node from starting.
        let _ = folder.try_lock_shared();
        let (stop, stopped) = channel();
        let thread = Builder::new().name("raft-data-dir".into()).spawn(move || {
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // Twice: a listing may miss both a file that is being removed and its successor.
                if is_gone(&path, &folder) && is_gone(&path, &folder) {
                    inbox.send(News::Fatal(Fatal::LogGone(path)));
                    break;
                }
            }
            let _ = folder.unlock();
        })?;
        Ok(Monitor { dir: dir.to_owned(), stop, thread })
    }

    /// Records the `failure` with which the node has ended, if a restart must not hide it. Returns the thread, which is about to end.
    pub(crate) fn end(self, failure: Option<&Fatal>) -> JoinHandle<()> {
        if let Some(damage) = failure.filter(|failure| failure.is_damage()) {
            // If the whole directory is gone, a restart without a record would begin anew in an empty one.
            let _ = create(&self.dir);
            Damage::record(&self.dir, &damage.to_string());
        }
        if let Some(divergence) = failure.filter(|failure| failure.is_divergence()) {
            Divergence::record(&self.dir, &divergence.to_string());
        }
        drop(self.stop);
        self.thread
    }
}

/// Whether `path` no longer leads to `folder`, or that has lost the files to which entries are appended. Other errors
/// of the disk are left to the writer.
fn is_gone(path: &Path, folder: &File) -> bool {
    let look = || -> io::Result<bool> {
        let (found, open) = (fs::metadata(path)?, folder.metadata()?);
        if (found.dev(), found.ino()) != (open.dev(), open.ino()) {
            return Ok(true);
        }
        for entry in fs::read_dir(path)? {
            if file_number(&entry?.path(), &["log", "journal"]).is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    };
    look().unwrap_or_else(|error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn others_lose_their_access_to_what_is_the_nodes_alone() {
        let root = tempfile::tempdir().unwrap();
        let [new, old, shared] = ["a/b/new", "old", "shared"].map(|name| root.path().join(name));
        for dir in [&old, &shared] {
            fs::create_dir_all(dir.join("kv")).unwrap();
            for path in [dir.clone(), dir.join("kv")] {
                fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
            }
        }
        fs::write(shared.join("notes.txt"), "").unwrap();
        for dir in [&new, &old, &shared] {
            prepare_data_dir(dir).unwrap();
        }
        assert_eq!([mode(&new), mode(&old), mode(&old.join("kv")), mode(&shared.join("kv"))], [0o700; 4]);
        assert_eq!(mode(&shared), 0o755);
        Layout { kept: &["notes.txt"], ..Layout::default() }.prepare(&shared).unwrap();
        assert_eq!(mode(&shared), 0o700);
    }

    #[test]
    fn the_snapshots_of_all_groups_are_moved_and_the_folders_of_others_are_not() {
        let [dir, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        for name in ["group-7", "group-photos"] {
            fs::create_dir_all(dir.path().join(SNAPSHOTS).join(name)).unwrap();
        }
        move_own(dir.path(), SNAPSHOTS, to.path()).unwrap();
        assert!(to.path().join("snapshots/group-7").exists() && dir.path().join("snapshots/group-photos").exists());
    }

    #[test]
    fn a_file_is_no_data_directory() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(matches!(prepare_data_dir(file.path()), Err(StartError::DataDir { .. })));
    }

    #[test]
    fn a_log_is_gone_however_it_was_taken_away() {
        let ways: [fn(&Path); 4] = [
            |log| fs::remove_dir_all(log).unwrap(),
            |log| fs::rename(log, log.with_extension("old")).unwrap(),
            |log| fs::rename(log.join("000004.log"), log.join("other.log")).unwrap(),
            |log| {
                fs::remove_dir_all(log).and_then(|()| fs::create_dir(log)).unwrap();
                fs::write(log.join("000004.log"), "a copy").unwrap();
            },
        ];
        for (number, take_away) in ways.into_iter().enumerate() {
            let dir = tempfile::tempdir().unwrap();
            let log = dir.path().join(LOG);
            fs::create_dir(&log).and_then(|()| fs::write(log.join("000004.log"), "")).unwrap();
            let folder = File::open(&log).unwrap();
            assert!(!is_gone(&log, &folder));
            take_away(&log);
            assert!(is_gone(&log, &folder), "{number}");
        }
    }
}
