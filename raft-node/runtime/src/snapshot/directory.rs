//! The directory of the snapshot files: what is in it, what is kept, what is cleared away.
//!
//! ```text
//! snapshot-<index>-<term>-<id>   whole and checked; the newest two are kept, and one that a follower has a part of
//! part-<index>-<term>-<id>       arriving; kept over a restart, so that the transfer can go on
//! new-<id>                       being made, or removed; worthless after a restart
//! damaged-<name>                 found to be damaged at a start; for whoever wants to know why
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft_core::{GroupId, LogId, LogIndex, NodeId, SnapshotId, SnapshotMeta, Term};
use raft_node_api::Staged;
use tokio::sync::SetOnce;

use super::file::{FileHeader, FileReader, FileWriter};
use super::names::{ASIDE, Kind, index_of, kind_of, last_of, name, parts_in, rename, sync_dir};
use super::rate_limiter::RateLimiter;
use super::removal::{Aside, Removers, remove};
use super::source::{Growth, Unfinished};
use super::staging::Intake;
use crate::base::error::SnapshotFileError;
use crate::base::files::reserve::{Reserve, Shortage};
use crate::base::threads::cancel::CallOff;

/// Number of whole snapshots that are kept.
const KEPT: usize = 2;
/// Number of received snapshots that are kept for the core to ask for, besides the one that is being restored.
const PINNED: usize = 3;
/// A spare snapshot that no caller has asked for stays for so long, in case another member needs one.
const FOR_MEMBERS: Duration = Duration::from_mins(1);

/// A whole snapshot file. Readers hold a clone: a file that nobody else uses may be truncated piece by piece.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(crate) path: PathBuf,
    pub(crate) header: FileHeader,
    /// Size of the file in bytes.
    pub(crate) size: u64,
    /// When the file got its name, or was found at the start.
    since: Instant,
    /// Its reference count tells whether others use the file.
    users: Arc<()>,
}

/// A file is the same whenever it was found.
impl PartialEq for Stored {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path && self.header == other.header && self.size == other.size
    }
}

impl Stored {
    pub(crate) fn index(&self) -> LogIndex {
        self.header.meta.last.index
    }
}

/// The last entry of a snapshot that cannot be read, but is not known to be damaged, and why.
pub(crate) type Unreadable = (LogId, SnapshotFileError);

/// The directory of a group's snapshots. Shared by the threads that make, send, receive and restore them.
///
/// The event loop only calls methods that stay in memory. It leaves the files to [`tidy`](Self::tidy).
#[derive(Debug)]
pub(crate) struct Directory {
    dir: PathBuf,
    group: GroupId,
    limiter: Arc<RateLimiter>,
    /// Never locked during a call to the file system: the event loop locks it, too.
    state: Mutex<DirectoryState>,
    /// Locked from when a file leaves `state` until it has lost its name, so that the same snapshot, if it arrives again,
    /// does not get that name first. Locked before `state`.
    renaming: Mutex<()>,
    /// Whether some files may have become useless since the last call of [`tidy`](Self::tidy).
    is_untidy: AtomicBool,
    /// Bytes that the log could still take on this disk, when that was [last measured](Self::measure_room).
    room: AtomicU64,
    /// The state machine has a disk of its own, and needs none of the files.
    are_spare: AtomicBool,
    /// Highest term whose leader has offered a snapshot.
    term: AtomicU64,
    /// If the last file failed for lack of disk space.
    shortage: Mutex<Option<Shortage>>,
    /// The intake of the transfer that broke off last, waiting for the next attempt.
    parked: Mutex<Option<Intake>>,
    removers: Removers,
    /// The first damage that was found in a whole file.
    pub(crate) damage: Arc<SetOnce<String>>,
}

/// A received snapshot. Its file is in `DirectoryState::stored`, too.
#[derive(Debug)]
struct Arrived {
    path: PathBuf,
    /// The last entry in it.
    last: LogIndex,
    /// What the state machine has staged of it, until that is taken to be restored.
    staged: Option<Staged>,
    /// Whether the snapshot was staged, so that restoring it needs no more disk space.
    was_staged: bool,
    /// Number of reports to the core that are still undecided. At zero the core does not need the snapshot.
    announced: usize,
}

#[derive(Debug, Default)]
struct DirectoryState {
    /// Oldest first.
    stored: Vec<Stored>,
    unreadable: Vec<Unreadable>,
    /// The received snapshots, by the id under which the core knows them.
    arrived: BTreeMap<SnapshotId, Arrived>,
    /// The received snapshot from which the state machine is being restored, or will be in a moment.
    held: Option<SnapshotId>,
    /// Id of the file that was offered last, and the followers that do not have all of it: it stays, so that they can get the rest.
    sent: Option<(u64, BTreeSet<NodeId>)>,
    /// Ids of the files that were sent in vain, until they have been checked.
    doubted: BTreeSet<u64>,
    /// Ids of the files that were received or made for followers. No backup waits for these.
    only_for_members: BTreeSet<u64>,
    /// The log begins after this index. A snapshot that ends before it is useless.
    log_start: LogIndex,
    last_id: u64,
}

impl DirectoryState {
    fn add(&mut self, stored: Stored) {
        self.stored.push(stored);
        self.stored.sort_by_key(Stored::index);
        self.only_for_members.retain(|id| self.stored.iter().any(|file| file.header.id == *id));
    }
}

impl Directory {
    /// Opens the directory, makes it if there is none, and clears away what a crash has left. Old snapshots stay until
    /// they are [pruned](Self::prune): the newer ones may turn out to be unusable.
    pub(crate) fn open(dir: &Path, group: GroupId, limiter: Arc<RateLimiter>) -> Result<Self, SnapshotFileError> {
        let io = |source| SnapshotFileError::Io { path: dir.to_owned(), source };
        fs::create_dir_all(dir).map_err(io)?;
        if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            sync_dir(parent).map_err(io)?;
        }
        // The process may have been killed after it had renamed a file, and before that was durable.
        sync_dir(dir).map_err(io)?;
        let (mut stored, mut parts, mut unreadable) = (Vec::new(), Vec::new(), Vec::new());
        let damage = Arc::new(SetOnce::new());
        for entry in fs::read_dir(dir).map_err(io)? {
            let path = entry.map_err(io)?.path();
            let name = path.file_name().map_or_default(|name| name.to_string_lossy().into_owned());
            let kind = kind_of(&path);
            if kind == Some(Kind::Temporary) {
                remove(&path);
            } else if kind == Some(Kind::Part) {
                parts.push(path);
            } else if kind == Some(Kind::Snapshot) {
                let reader = match FileReader::open(&path) {
                    Err(error @ SnapshotFileError::Damaged { .. }) => {
                        // No error yet: a state machine with a disk of its own does not need the file.
                        tracing::error!(%error, "this snapshot is put aside: its name begins with `damaged-` now, and it may be deleted");
                        // The first cause stays.
                        let _ = damage.set(error.to_string());
                        fs::rename(&path, dir.join(format!("damaged-{name}"))).map_err(io)?;
                        continue;
                    }
                    // No error yet, for the same reason.
                    Err(error) => {
                        tracing::error!(%error, "this snapshot cannot be used");
                        unreadable.extend(last_of(&path).map(|last| (last, error)));
                        continue;
                    }
                    Ok(reader) => reader,
                };
                let size = fs::metadata(&path).map_err(io)?.len();
                stored.push(Stored { path, header: reader.header, size, since: Instant::now(), users: Arc::default() });
            }
        }
        // Names sort by index: only the newest transfer can be of use.
        parts.sort();
        parts.pop();
        parts.iter().for_each(|path| remove(path));
        stored.retain(|file| file.header.group == group);
        stored.sort_by_key(Stored::index);
        let state = Mutex::new(DirectoryState { stored, unreadable, ..DirectoryState::default() });
        let directory = Directory {
            dir: dir.to_owned(),
            group,
            limiter,
            state,
            renaming: Mutex::default(),
            is_untidy: AtomicBool::new(false),
            room: AtomicU64::new(0),
            are_spare: AtomicBool::new(false),
            term: AtomicU64::new(0),
            shortage: Mutex::default(),
            parked: Mutex::default(),
            removers: Removers::default(),
            damage,
        };
        directory.measure_room();
        Ok(directory)
    }

    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    /// Notes whether the state machine has a disk of its own, and so needs none of the files.
    pub(crate) fn are_spare(&self, are_spare: bool) {
        self.are_spare.store(are_spare, Ordering::Relaxed);
    }

    /// Notes that the leader of `term` sends a snapshot. Returns `false` if one of a newer term has sent something: the older snapshot is useless,
    /// and takes disk space.
    pub(crate) fn is_newest(&self, term: Term) -> bool {
        self.term.fetch_max(term.0, Ordering::Relaxed) <= term.0
    }

    /// The log begins after this entry.
    pub(crate) fn log_start(&self) -> LogIndex {
        self.state.lock().log_start
    }

    /// How fast work on files may go.
    pub(super) fn limiter(&self) -> Arc<RateLimiter> {
        self.limiter.clone()
    }

    /// Whether the disk with the snapshots had room for `bytes` more of log, when that was last measured.
    pub(crate) fn has_room_for_log(&self, bytes: u64) -> bool {
        bytes < self.room.load(Ordering::Relaxed)
    }

    /// Asks the file system how much room is left for the log. If it does not tell, there is none.
    pub(crate) fn measure_room(&self) {
        let room = Reserve::full(&self.dir).and_then(|reserve| reserve.room(&self.dir));
        self.room.store(room.unwrap_or(0), Ordering::Relaxed);
    }

    /// The newest snapshot.
    pub(crate) fn newest(&self) -> Option<Stored> {
        self.state.lock().stored.last().cloned()
    }

    /// Last index of the second newest snapshot; zero if there is none.
    pub(crate) fn older(&self) -> LogIndex {
        self.state.lock().stored.iter().rev().nth(1).map_or(LogIndex::ZERO, Stored::index)
    }

    /// Chooses the snapshot for a follower that needs one which reaches `at_least`.
    ///
    /// That is the newest, unless the follower already has a part of another one, whose id is `sent`, and that reaches far enough: then the transfer
    /// continues where it broke off.
    pub(crate) fn choose(&self, at_least: LogIndex, sent: Option<u64>) -> Option<Stored> {
        let state = self.state.lock();
        let mut good = state.stored.iter().rev().filter(|stored| stored.index() >= at_least);
        let newest = good.next();
        good.find(|stored| Some(stored.header.id) == sent).or(newest).cloned()
    }

    /// Notes that the snapshot with this id is being sent to the follower `to`.
    pub(crate) fn sends(&self, id: u64, to: NodeId) {
        let mut state = self.state.lock();
        let before = state.sent.take().filter(|(sent, _)| *sent == id);
        let mut lacking = before.map_or_default(|(_, lacking)| lacking);
        lacking.insert(to);
        state.sent = Some((id, lacking));
    }

    /// Notes that the follower `to` has all of the snapshot with this id.
    pub(crate) fn has_sent(&self, id: u64, to: NodeId) {
        self.state.lock().sent.take_if(|(sent, lacking)| {
            if *sent == id {
                lacking.remove(&to);
            }
            lacking.is_empty()
        });
    }

    /// Notes that the snapshot with this id may be damaged.
    pub(super) fn doubt(&self, id: u64) {
        self.state.lock().doubted.insert(id);
    }

    /// Notes why a whole file cannot be read, if that is damage.
    pub(crate) fn note_damage(&self, error: &SnapshotFileError) {
        if matches!(error, SnapshotFileError::Damaged { .. }) {
            // The first cause stays.
            let _ = self.damage.set(error.to_string());
        }
    }

    /// Reads the [doubted](Self::doubt) files, and removes those that are damaged.
    pub(super) fn remove_damaged(&self, call_off: &CallOff) {
        let (is_spare, mut files) = (self.are_spare.load(Ordering::Relaxed), self.all());
        self.state.lock().doubted.retain(|id| files.iter().any(|file| file.header.id == *id));
        files.retain(|file| self.state.lock().doubted.contains(&file.header.id));
        for file in files {
            let reader = FileReader::watched(call_off, &file.path);
            match reader.and_then(|reader| reader.in_background(self.limiter()).check_rest()) {
                Ok(()) => drop(self.state.lock().doubted.remove(&file.header.id)),
                Err(_) if call_off.is_called() => return,
                Err(error) if is_spare || matches!(error, SnapshotFileError::Damaged { .. }) => {
                    tracing::error!(%error, "this snapshot is given up");
                    self.note_damage(&error);
                    self.remove_later(|other, _| *other != file);
                }
                Err(error) => tracing::error!(%error, "this snapshot cannot be checked, and stays for now"),
            }
        }
    }

    /// Last index of the newest snapshot that is not [doubted](Self::doubt), zero if there is none; and the number of newer ones.
    pub(super) fn trusted(&self) -> (LogIndex, usize) {
        let state = self.state.lock();
        let doubted = state.stored.iter().rev().take_while(|file| state.doubted.contains(&file.header.id)).count();
        (state.stored.iter().rev().nth(doubted).map_or(LogIndex::ZERO, Stored::index), doubted)
    }

    /// Bytes that the state machine will write when it is restored from received snapshots, other than `except`.
    pub(crate) fn owes(&self, except: &FileHeader) -> u64 {
        let state = self.state.lock();
        let is_owed = |arrived: &&Arrived| !arrived.was_staged && arrived.announced > 0;
        let unstaged: Vec<_> = state.arrived.values().filter(is_owed).collect();
        let waits = |file: &&Stored| file.header != *except && unstaged.iter().any(|arrived| arrived.path == file.path);
        state.stored.iter().filter(waits).map(|file| file.size).sum()
    }

    /// Bytes of disk space that are needed to receive the snapshot `offered`, which has `size`.
    ///
    /// That is twice its size: the state machine writes as much again when it is restored, or, if it has no disk, when its next snapshot is made. In
    /// the latter case the newest snapshot is subtracted: it is kept until this one is there, and gives up its space then, perhaps only when that is
    /// needed.
    pub(super) fn needs(&self, offered: &FileHeader, size: u64) -> u64 {
        let state = self.state.lock();
        let kept = state.stored.iter().rfind(|file| file.header != *offered && !self.are_spare.load(Ordering::Relaxed));
        size.saturating_mul(2) - kept.map_or(0, |kept| kept.size).min(size)
    }

    /// Whether the state machine has staged this snapshot.
    pub(super) fn is_staged(&self, stored: &Stored) -> bool {
        self.state.lock().arrived.values().any(|arrived| arrived.path == stored.path && arrived.was_staged)
    }

    /// All snapshots, the newest first.
    pub(crate) fn all(&self) -> Vec<Stored> {
        self.state.lock().stored.iter().rev().cloned().collect()
    }

    /// Takes the snapshots that are not among [`all`](Self::all), because their headers could not be read.
    pub(crate) fn take_unreadable(&self) -> Vec<Unreadable> {
        std::mem::take(&mut self.state.lock().unreadable)
    }

    /// Makes a snapshot file. `write` writes the state into it.
    pub(crate) fn make(
        &self,
        meta: SnapshotMeta,
        write: impl FnOnce(&mut FileWriter) -> io::Result<()>,
    ) -> Result<Stored, SnapshotFileError> {
        let (log_start, shortage) = (self.log_start(), *self.shortage.lock());
        let io = |source| SnapshotFileError::Io { path: self.dir.clone(), source };
        if let Some(shortage) = shortage {
            // The last file failed for lack of disk space: older ones are removed, to make room for the new one and for the log.
            let (_, doubted) = self.trusted();
            self.retain(|file, newer| file.index() >= log_start && newer <= doubted);
            shortage.check(&self.dir, Instant::now()).map_err(io)?;
        } else {
            self.remove_later(|file, _| file.index() >= log_start);
        }
        let header = FileHeader { group: self.group, id: rand::random(), meta };
        let growth = Growth::begin(self.dir.join(format!("new-{:016x}", header.id)), header.clone());
        let path = &growth.path;
        // Removes the file unless it gets its name, also when the state machine panics.
        let unfinished = Unfinished(&growth);
        let made = FileWriter::create(growth.clone(), self.limiter()).and_then(|mut file| {
            let written = write(&mut file).map_err(|error| match file.failure() {
                // The state machine may have wrapped the error, but `StorageFull` must be recognized below.
                Some(kind) => io::Error::new(kind, error),
                None => error,
            });
            written.map_err(|source| SnapshotFileError::Io { path: path.clone(), source })?;
            file.finish()
        });
        let written = || fs::metadata(path).map_or(0, |file| file.len());
        let is_full =
            matches!(&made, Err(SnapshotFileError::Io { source, .. }) if source.kind() == io::ErrorKind::StorageFull);
        *self.shortage.lock() = is_full.then(|| Shortage::after(written()));
        let named = made.and_then(|size| growth.whole(|| self.name_it(path, header, size)));
        let stored = named.inspect_err(|error| growth.give_up(&error.to_string()))?;
        std::mem::forget(unfinished);
        self.state.lock().add(stored.clone());
        self.prune();
        Ok(stored)
    }

    /// Path of the file in which a snapshot is collected while it arrives.
    pub(crate) fn part(&self, header: &FileHeader) -> PathBuf {
        self.dir.join(name("part", header))
    }

    /// Keeps the intake of a transfer that has broken off for the next attempt, if it can wait for one.
    pub(super) fn park(&self, intake: Intake) {
        let mut parked = self.parked.lock();
        // Checked under the lock: code that renames a part file looks at `parked` afterwards.
        let ended = if intake.can_wait() { parked.replace(intake) } else { Some(intake) };
        drop(parked);
        self.end(ended);
    }

    /// Returns the parked intake if it can continue with this file, of which `here` bytes have arrived. Otherwise ends it.
    pub(super) fn resume(&self, header: &FileHeader, here: u64) -> Option<Intake> {
        let parked = self.parked.lock().take()?;
        if parked.fits(header, here) {
            return Some(parked);
        }
        self.end([parked]);
        None
    }

    /// Ends the parked intake if its snapshot ends at `up_to` or before.
    pub(super) fn unpark(&self, up_to: LogIndex) {
        let parked = self.parked.lock().take_if(|parked| parked.handle().header().meta.last.index <= up_to);
        self.end(parked);
    }

    fn end(&self, intakes: impl IntoIterator<Item = Intake>) {
        intakes.into_iter().filter_map(Intake::end).for_each(|thread| self.removers.adopt(thread));
    }

    /// Removes the part files for which `is_over` returns `true`, in the background, or at once if their disk space is [needed](Self::make_room).
    pub(super) fn forget_parts(&self, is_over: impl Fn(&Path) -> bool) {
        let aside = parts_in(&self.dir).filter(|path| is_over(path)).filter_map(|path| {
            let name = path.file_name()?.to_str()?;
            let aside = self.dir.join(format!("new-{name}{ASIDE}"));
            fs::rename(&path, &aside).ok()?;
            Some(Aside { path: aside, is_free: true })
        });
        self.removers.later(aside.collect());
    }

    /// Frees disk space at once. Keeps `offered`, received snapshots that may still be restored, and, if the state machine needs files, those from
    /// the newest [trusted](Self::trusted) one on.
    pub(crate) fn make_room(&self, offered: &Path) {
        let (is_spare, (_, doubted)) = (self.are_spare.load(Ordering::Relaxed), self.trusted());
        self.retain(|file, newer| file.path == offered || newer <= doubted && !is_spare);
    }

    /// Nothing relies on this snapshot any more. Its file stays until the next start, when it may be readable again.
    pub(crate) fn leave_out(&self, path: &Path) {
        self.state.lock().stored.retain(|stored| stored.path != path);
    }

    /// Removes a useless file, be it a part file or a whole snapshot.
    pub(crate) fn discard(&self, path: &Path) {
        let mut state = self.state.lock();
        state.stored.retain(|stored| stored.path != path);
        let gone: Vec<_> = state.arrived.extract_if(.., |_, arrived| arrived.path == path).map(|it| it.1).collect();
        drop(state);
        self.unstage(gone);
        remove(path);
    }

    /// Registers a snapshot that has arrived, was checked, and is on the disk. Returns its id for the core.
    ///
    /// If it arrives again, because an answer was lost, it keeps its id: the core keeps to the first one that it has heard.
    pub(crate) fn arrived(
        &self,
        part: &Path,
        header: FileHeader,
        size: u64,
        staged: Option<Staged>,
    ) -> Result<SnapshotId, SnapshotFileError> {
        let renaming = self.renaming.lock();
        let (stored, is_new) = match self.whole(&header) {
            Some(stored) => (stored, false),
            None => (self.name_it(part, header, size)?, true),
        };
        drop(renaming);
        let mut state = self.state.lock();
        if is_new {
            // It may be older than all others: the entry in `arrived`, made under the same lock, keeps it from being pruned.
            state.add(stored.clone());
            state.only_for_members.insert(stored.header.id);
        } else if !state.stored.contains(&stored) {
            let source = io::Error::new(io::ErrorKind::NotFound, "others took its place");
            return Err(SnapshotFileError::Io { path: stored.path, source });
        }
        if let Some((id, arrived)) = state.arrived.iter_mut().find(|(_, arrived)| arrived.path == stored.path) {
            arrived.announced += 1;
            return Ok(*id);
        }
        state.last_id += 1;
        let (id, last) = (SnapshotId(state.last_id), stored.index());
        let was_staged = staged.is_some();
        state.arrived.insert(id, Arrived { path: stored.path, last, staged, was_staged, announced: 1 });
        let held = state.held;
        let others: Vec<SnapshotId> = state.arrived.keys().copied().filter(|id| Some(*id) != held).collect();
        let old = &others[..others.len().saturating_sub(PINNED)];
        let old: Vec<_> = old.iter().filter_map(|id| state.arrived.remove(id)).collect();
        drop(state);
        self.unstage(old);
        self.prune();
        Ok(id)
    }

    /// Keeps the received snapshot with this id until it is [released](Self::release), whatever arrives meanwhile: the state machine is to be
    /// restored from it.
    pub(crate) fn hold(&self, id: SnapshotId) {
        self.state.lock().held = Some(id);
    }

    /// Path of the received snapshot with this id, if it is still here.
    pub(crate) fn find(&self, id: SnapshotId) -> Option<PathBuf> {
        self.state.lock().arrived.get(&id).map(|arrived| arrived.path.clone())
    }

    /// Takes what the state machine has staged of this snapshot.
    pub(crate) fn take_staged(&self, id: SnapshotId) -> Option<Staged> {
        self.state.lock().arrived.get_mut(&id)?.staged.take()
    }

    fn unstage(&self, gone: impl IntoIterator<Item = Arrived>) {
        self.removers.unstage(gone.into_iter().filter_map(|arrived| arrived.staged).collect());
    }

    /// The whole snapshot with this very header, if it is here.
    pub(crate) fn whole(&self, header: &FileHeader) -> Option<Stored> {
        self.state.lock().stored.iter().find(|stored| stored.header == *header).cloned()
    }

    /// Releases the received snapshots that end at `up_to` or before: nobody will ask for them any more. One that ends later stays, even if it
    /// arrived earlier: it may be restored next.
    pub(crate) fn release(&self, up_to: LogIndex) {
        let mut state = self.state.lock();
        let DirectoryState { arrived, held, .. } = &mut *state;
        let gone: Vec<_> = arrived.extract_if(.., |_, arrived| arrived.last <= up_to).map(|it| it.1).collect();
        held.take_if(|held| !arrived.contains_key(held));
        drop(state);
        self.unstage(gone);
        self.is_untidy.store(true, Ordering::Release);
    }

    /// Notes that the core does not ask for the received snapshot with this id. Returns its last index.
    ///
    /// It stays, with what was staged, until it is [released](Self::release) or [another](Self::forget_ignored) is offered: if there was an election
    /// while it arrived, the same leader may offer it once more.
    pub(crate) fn ignore(&self, id: SnapshotId) -> Option<LogIndex> {
        let mut state = self.state.lock();
        let arrived = state.arrived.get_mut(&id)?;
        arrived.announced = arrived.announced.saturating_sub(1);
        Some(arrived.last)
    }

    /// Drops [ignored](Self::ignore) snapshots other than `offered`, which needs their disk space.
    pub(super) fn forget_ignored(&self, offered: &FileHeader) {
        let offered = self.dir.join(name("snapshot", offered));
        let is_over = |arrived: &Arrived| arrived.announced == 0 && arrived.path != offered;
        let mut state = self.state.lock();
        let gone: Vec<_> = state.arrived.extract_if(.., |_, arrived| is_over(arrived)).map(|it| it.1).collect();
        drop(state);
        if !gone.is_empty() {
            self.unstage(gone);
            self.prune();
        }
    }

    /// Durably removes all part files, and all snapshots that contain entries after `last`.
    pub(crate) fn forget_after(&self, last: LogIndex) -> io::Result<()> {
        self.forget_parts(|_| true);
        self.retain(|file, _| file.index() <= last);
        // That does not report what it cannot remove.
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            if index_of(&path).is_some_and(|index| index > last) {
                fs::remove_file(&path).map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
            }
        }
        sync_dir(&self.dir)
    }

    /// Notes that the log begins after `start` now.
    pub(crate) fn log_begins_after(&self, start: LogIndex) {
        self.state.lock().log_start = start;
        self.is_untidy.store(true, Ordering::Release);
    }

    /// Removes the snapshots that were [released](Self::release), and the snapshots and part files that end before the
    /// log begins. It does not wait for a newer file: there may never be one.
    pub(crate) fn tidy(&self) {
        if !self.is_untidy.swap(false, Ordering::Acquire) {
            return;
        }
        let start = self.log_start();
        self.remove_later(|file, _| file.index() >= start);
        // A transfer may have broken off, and the entries have come by the log instead.
        self.forget_parts(|path| index_of(path).is_some_and(|index| index <= start));
        self.unpark(start);
        self.prune();
    }

    /// Notes that no caller has asked for this snapshot.
    pub(crate) fn is_only_for_members(&self, stored: &Stored) {
        self.state.lock().only_for_members.insert(stored.header.id);
    }

    /// Removes the snapshots that are not in use and `older_than` this, if the state machine [needs none](Self::are_spare).
    /// Those that were only for members go after [`FOR_MEMBERS`], unless a follower has a part of them.
    pub(crate) fn remove_spare(&self, older_than: Duration, now: Instant) {
        if !self.are_spare.load(Ordering::Relaxed) {
            return;
        }
        let state = self.state.lock();
        let mut unwanted = state.only_for_members.clone();
        if let Some((sent, _)) = &state.sent {
            unwanted.remove(sent);
        }
        drop(state);
        self.remove_later(|file, _| {
            let stays = if unwanted.contains(&file.header.id) { older_than.min(FOR_MEMBERS) } else { older_than };
            now.saturating_duration_since(file.since) < stays || Arc::strong_count(&file.users) > 1
        });
    }

    /// Removes part files of snapshots that end at `applied` or before. To be called before anything arrives.
    pub(crate) fn has_applied(&self, applied: LogIndex) {
        let parts = parts_in(&self.dir).filter(|path| index_of(path).is_none_or(|index| index <= applied));
        parts.for_each(|path| remove(&path));
    }

    /// Removes the snapshots that `is_kept` rejects, except received ones that may still be restored, and waits until their disk space is free. One
    /// that is being sent is open, and can still be read.
    fn retain(&self, is_kept: impl Fn(&Stored, usize) -> bool) {
        self.removers.now(&self.put_aside(is_kept));
    }

    /// Like [`retain`](Self::retain), but does not wait: removal takes long, and clients may wait for the caller.
    fn remove_later(&self, is_kept: impl Fn(&Stored, usize) -> bool) {
        self.removers.later(self.put_aside(is_kept));
    }

    /// Renames the snapshots that `retain` removes. `is_kept` gets the number of newer ones. They are removed later: that takes long.
    fn put_aside(&self, is_kept: impl Fn(&Stored, usize) -> bool) -> Vec<Aside> {
        let _renaming = self.renaming.lock();
        let mut state = self.state.lock();
        let DirectoryState { stored, arrived, .. } = &mut *state;
        let mut newer = stored.len();
        let is_gone = |file: &mut Stored| {
            newer -= 1;
            !is_kept(file, newer) && !arrived.values().any(|arrived| arrived.path == file.path)
        };
        let gone: Vec<_> = stored.extract_if(.., is_gone).collect();
        drop(state);
        let gone = gone.into_iter().map(|file| {
            let aside = self.dir.join(format!("new-{:016x}{ASIDE}", file.header.id));
            // It is no longer in `stored`, so nobody can begin to use it.
            match fs::rename(&file.path, &aside) {
                Ok(()) => Aside { path: aside, is_free: Arc::strong_count(&file.users) == 1 },
                Err(_) => Aside { path: file.path, is_free: false },
            }
        });
        gone.collect()
    }

    /// Gives a file its final name, durably.
    fn name_it(&self, path: &Path, header: FileHeader, size: u64) -> Result<Stored, SnapshotFileError> {
        let to = self.dir.join(name("snapshot", &header));
        let io = |source| SnapshotFileError::Io { path: to.clone(), source };
        rename(path, &to, || sync_dir(&self.dir)).map_err(io)?;
        Ok(Stored { path: to, header, size, since: Instant::now(), users: Arc::default() })
    }

    /// Removes old snapshots that are not in use, in the background.
    pub(crate) fn prune(&self) {
        let sent = self.state.lock().sent.as_ref().map(|(id, _)| *id);
        // A file that waits to be sent is not open yet, and must keep its name.
        let is_used = |file: &Stored| Some(file.header.id) == sent || Arc::strong_count(&file.users) > 1;
        self.remove_later(|file, newer| newer < KEPT || is_used(file));
    }
}

#[cfg(test)]
pub(super) mod tests;
