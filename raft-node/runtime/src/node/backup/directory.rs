//! Backups that are copies of the newest snapshot in a data directory.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use raft_core::{EntryKind, GroupId, LogIndex};
use raft_storage::{Storage as _, StorageError, StorageReader as _, Store, StoreOptions};

use super::{Backup, NewBackup, check_lock, newest};
use crate::base::error::SnapshotFileError;
use crate::base::files::layout::{LOG, MARK};
use crate::base::files::reserve::Reserve;
use crate::base::files::stored::Stored;
use crate::event_loop::open;
use crate::snapshot::file;
use crate::workers::data_dir;

/// Attempts to copy the newest snapshot. The node may remove it meanwhile, when there is a newer one.
const TRIES: u32 = 5;
/// Bytes of the log that are read at a time.
const PIECE: usize = 1 << 20;

/// Copies the newest snapshot of a node into the new file `to`, verifies the copy, and makes it durable. Only its owner
/// may read it. Returns `None` if there is no snapshot yet.
///
/// **For a running node, use [`Raft::back_up`](crate::Raft::back_up)**, which has all acknowledged commands. This backup is
/// as old as the snapshot:
///
/// - If the node is stopped, the call fails unless the snapshot has every command of the node's log. It reads that log in
///   a temporary copy beside `to`, so `data_dir` is only read.
/// - If the node runs, or has a storage of your own, its log cannot be read. The call logs a warning, and sets
///   [`Backup::may_be_stale`]. The backup has every command that was acknowledged before a linearizable
///   [read](crate::Raft::read) at this node, if [`Raft::snapshot`](crate::Raft::snapshot) is called after that read.
///
/// # Errors
/// [`SnapshotFileError::Stale`] if the node is stopped, and its log has later commands.
///
/// [`SnapshotFileError::OtherGroup`] for the directory of a [`Node`](crate::Node) with any group but the first.
///
/// Another [`SnapshotFileError`], for example if `to` exists already or the disk is full. A backup leaves
/// as much space for a log on that disk as a received snapshot does. No partial copy is left, unless the process is killed: that
/// leaves `<to>.part`, which the next backup to the same file replaces.
pub fn back_up(data_dir: &Path, to: &Path) -> Result<Option<Backup>, SnapshotFileError> {
    let others = open::other_groups(data_dir).map_err(at(&open::folder(data_dir, GroupId::FIRST)))?;
    if let Some(group) = others.into_iter().min() {
        return Err(SnapshotFileError::OtherGroup { dir: data_dir.to_owned(), group });
    }
    back_up_group(data_dir, GroupId::FIRST, to)
}

/// Like [`back_up`], for one group of a [`Node`](crate::Node). [`Node::restore_group`](crate::Node::restore_group) founds a
/// group from the file.
///
/// # Errors
/// A [`SnapshotFileError`], for example if the snapshot is [stale](SnapshotFileError::Stale), `to` exists already or the
/// disk is full.
pub fn back_up_group(data_dir: &Path, group: GroupId, to: &Path) -> Result<Option<Backup>, SnapshotFileError> {
    let dir = open::folder(data_dir, group);
    let mut tries = 0;
    loop {
        let Some(newest) = newest(&dir)? else { return Ok(None) };
        tries += 1;
        match copy(data_dir, group, &newest, to) {
            Ok(backup) => return Ok(Some(backup)),
            Err(error) if newest.exists() || tries == TRIES => return Err(error),
            Err(_) => {}
        }
    }
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> SnapshotFileError {
    move |source| SnapshotFileError::Io { path: path.to_owned(), source }
}

/// Makes the backup `to` of a `snapshot` of the `group`.
fn copy(data_dir: &Path, group: GroupId, snapshot: &Path, to: &Path) -> Result<Backup, SnapshotFileError> {
    let source = File::open(snapshot).map_err(at(snapshot))?;
    // The node may remove the file at any moment. It does not truncate one that is locked.
    check_lock(&source.try_lock_shared(), "the node is removing it").map_err(at(snapshot))?;
    let is_running = data_dir::is_running(data_dir);
    let new = NewBackup::create(to)?;
    let fill = || {
        Reserve::full(new.folder())?.check(new.folder(), source.metadata()?.len())?;
        new.fill(is_running.then_some(data_dir), |out| io::copy(&mut &source, out).map(drop))
    };
    fill().map_err(at(new.part()))?;
    // If the copy is damaged because the snapshot is, the error names the snapshot.
    let (header, _) = file::check(new.part()).or_else(|error| file::check(snapshot).and(Err(error)))?;
    let last = header.meta.last;

    // Only a log that the node opens itself has its mark there.
    let may_be_stale = is_running || !Stored::read(data_dir).has_log_mark;
    if may_be_stale {
        tracing::warn!(
            group = %group.name(),
            %last,
            "the backup is the node's newest snapshot, and lacks any later commands; `Raft::back_up` includes them"
        );
    } else if log_has_more(data_dir, group, last.index, new.folder()).map_err(at(&data_dir.join(LOG)))? {
        return Err(SnapshotFileError::Stale { snapshot: snapshot.to_owned(), last: last.index });
    }
    let bytes = new.finish_with(|_| Ok(())).map_err(at(to))?;
    Ok(Backup { last, bytes, may_be_stale })
}

/// Whether a stopped node has commands after the index `last`.
///
/// Opening a log changes its files, and would keep the node from starting. So this opens a copy in the directory `beside`.
fn log_has_more(data_dir: &Path, group: GroupId, last: LogIndex, beside: &Path) -> io::Result<bool> {
    let private = Permissions::from_mode(0o700);
    let scratch = tempfile::Builder::new().prefix("raft-log-copy-").permissions(private).tempdir_in(beside)?;
    let reserve = Reserve::full(beside)?;
    for name in [MARK, LOG] {
        copy_files(&data_dir.join(name), &scratch.path().join(name), beside, reserve)?;
    }
    has_commands_after(scratch.path(), group, last).map_err(io::Error::other)
}

/// Copies a file or a directory, and leaves the `reserve` on the `disk`.
fn copy_files(from: &Path, to: &Path, disk: &Path, reserve: Reserve) -> io::Result<()> {
    let found = fs::metadata(from)?;
    if found.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_files(&from.join(&name), &to.join(&name), disk, reserve)?;
        }
    } else if found.is_file() && found.len() > 0 {
        // RocksDB's file `LOCK` is empty. If this process has it locked, closing it here would release that lock.
        reserve.check(disk, found.len())?;
        // Not `fs::copy`, which would keep a file read-only.
        io::copy(&mut File::open(from)?, &mut File::create_new(to)?)?;
    } else if found.is_file() {
        File::create_new(to)?;
    }
    Ok(())
}

fn has_commands_after(data_dir: &Path, group: GroupId, mut last: LogIndex) -> Result<bool, StorageError> {
    let dir = data_dir.join(LOG);
    let mut options = StoreOptions::default();
    options.mark_file = Some(data_dir.join(MARK));
    let mut storage = Store::open_copy(&dir, &Store::owner(&dir)?, &options)?;
    let log = storage.recover(group)?;
    // A state machine with a disk of its own has had the log compacted beyond the snapshot.
    if last < log.log_start.index {
        return Ok(true);
    }
    let reader = storage.reader();
    while last < log.last_index {
        let entries = reader.entries(group, last.next(), log.last_index, PIECE)?;
        if entries.iter().any(|entry| entry.kind == EntryKind::Command) {
            return Ok(true);
        }
        last = entries.last_index().ok_or(StorageError::Gap { group, expected: last.next(), found: LogIndex::ZERO })?;
    }
    Ok(false)
}
