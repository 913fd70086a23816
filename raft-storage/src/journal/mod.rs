//! A second store for production: the logs and hard states of all groups in a journal of our own, built for one purpose: small writes become durable quickly.

mod active;
pub(crate) mod copies;
mod direct;
mod file;
mod frame;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod index;
mod newest;
mod pages;
mod parts;
mod reader;
mod record;
mod replay;
mod spans;
mod spares;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Mutex, RwLock};
use raft_core::{GroupId, HardState, LogId, LogIndex, NodeId, Write};
use rand::TryRng;
use rand::rngs::SysRng;

use active::Active;
use file::{Fill, PAGE, SegmentFile, Title};
use index::{Index, Location};
use pages::Pages;
use parts::Parts;
pub use reader::JournalReader;
use record::Piece;
use replay::Replayed;
use spares::Spares;

use crate::error::StorageError;
use crate::mark::{self, IfShort, MarkFile, Position};
use crate::metrics::StorageMetrics;
use crate::outline;
use crate::rocks::{self, Identity, KnownPeers, Options, RocksStorage, check_exists, create_log_dir, has_database};
use crate::storage::{RecoveredLog, Remains, Storage};

/// Subdirectory of the [`RocksStorage`] that holds what is rarely written.
pub(crate) const META: &str = "meta";
/// Capacity of the first segment, in bytes. Each later one gets twice that of the one before, up to the limit.
const FIRST_CAPACITY: u64 = 1 << 20;
/// Least and most bytes of entries that are moved along with one write. In between it is half of what is written, so that moving keeps up with writing.
const MOVED_AT_ONCE: (usize, usize) = (256 << 10, 64 << 20);
/// Bytes that a moved piece counts for at least, since each piece is read on its own.
const LEAST_MOVED: usize = 1 << 10;
/// Number of segments up to which nothing is moved, however little of them is needed.
const FEW_SEGMENTS: usize = 4;
/// Mean size of a segment's frames, in bytes, above which the next segment to be prepared is not filled with zeros. Filling costs time for each byte, and saves time for each
/// sync. (Measured on ext4: it costs 4 µs for each KiB, and saves 120 µs.)
const LARGE_FRAMES: u64 = 24 << 10;

/// Settings of a [`JournalStorage`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalOptions {
    /// Size up to which segments grow, in bytes; at most 1 GiB, and a 32nd of the disk. Larger ones cost disk space, and time
    /// at open; smaller ones a little throughput. Default: 64 MiB.
    pub segment_bytes: u64,
    /// Number of obsolete segments that are kept for reuse; further ones are removed. Default: 4.
    pub spare_segments: usize,
    /// Whether writes of up to 2 MiB bypass the kernel's page cache (`O_DIRECT`), if the file system allows it and the
    /// journal has a single group. They then take less processor time, and do not fill the machine's memory; but whatever
    /// is read of it comes from the disk at first. They are made from a transparent huge page, which the journal keeps; where
    /// these are switched off for the whole machine, the limit is 256 KiB.
    /// Either way each write is synced, and the files are the same. Default: `true`.
    pub direct_io: bool,
}

impl Default for JournalOptions {
    fn default() -> Self {
        JournalOptions { segment_bytes: 64 << 20, spare_segments: 4, direct_io: true }
    }
}

impl JournalOptions {
    /// For a disk of so many bytes. A journal has several segments, however little of them is needed.
    fn for_disk(&self, bytes: u64) -> JournalOptions {
        JournalOptions { segment_bytes: self.segment_bytes.min(bytes / 32), ..self.clone() }
    }

    fn limit(&self) -> u64 {
        self.segment_bytes.clamp(2 * PAGE as u64, 1 << 30)
    }

    /// Whether a segment of a journal with these logs is written directly. With several groups entries often move, and the writer would wait for the disk to read them.
    fn is_direct(&self, logs: &BTreeMap<GroupId, RecoveredLog>) -> bool {
        self.direct_io && logs.values().filter(|log| !outline::is_deleted(log)).count() <= 1
    }
}

/// Logs and hard states in a journal of segments.
///
/// # What is on the disk
///
/// A directory holds numbered *segments* (`00000000000000000007.journal`), and in `meta` a small [`RocksStorage`] for what is rarely written: the directory's owner, founders,
/// peers, deleted groups.
///
/// Each [`write`](Storage::write) appends one *frame* to the newest segment and syncs it. The blocks of a segment have been written before it is used (but for new ones while
/// frames are large, or come faster than files are filled), so the sync has no new file length or blocks to record. That makes it faster than the write-ahead log of a general engine. A write does nothing else: no sorted table, no flush, no compaction. The
/// positions of entries are kept in memory only: 24 bytes for each append, however many entries it has.
///
/// The first frame of a segment ends with a *checkpoint*: hard state, log start and last index of every group. So an older segment is needed only as long as a log has entries in
/// it. Once compaction of the logs has left none in the oldest segment, its file is reused for a later one. A group that is hardly ever written to, or not compacted, would prevent
/// that. So when less than half of the held bytes is needed (with a single group, a quarter), entries *move* from the oldest segment to the newest, along
/// with later writes.
///
/// # What is noticed, and what is not
///
/// Opening reads and verifies everything. A frame is valid in one place of one segment of one journal only, and names the checksum of the frame before it; a segment names where
/// the one before it ends. A frame is written only when the one before it is durable. So a damaged frame with a valid one behind it was acknowledged, and the journal is refused.
///
/// The very last frame is refused, too, if a single flipped bit explains why it is invalid. Other damage to it looks like a write that a power failure interrupted, which it nearly
/// always is: the log ends before that frame, unless the [high-water mark](crate#the-high-water-mark) lies behind it. A newest segment that is shorter than it was made is refused.
///
/// A write repeats the page in which the frame before it ends. The disk must leave each sector of it old or new, also if the write fails: if it loses the page instead, the
/// acknowledged frames in it are taken for a part of the interrupted write, as far as the mark has not reached them.
///
/// A batch may have at most 1 GiB. A larger one is an error, after which nothing can be written any more, as after any other. (`raft-node` writes about 64 MiB at a time.)
///
/// The directory stays locked until the storage *and* all its readers are dropped.
pub struct JournalStorage {
    /// Dropped before `meta`, which holds the directory's lock: its thread must not touch the directory once the lock is gone.
    spares: Spares,
    dir: PathBuf,
    owner: Identity,
    journal: u128,
    options: JournalOptions,
    meta: RocksStorage,
    logs: BTreeMap<GroupId, RecoveredLog>,
    index: Arc<RwLock<Index>>,
    active: Active,
    /// Where the durable frames end, for the thread that keeps the high-water mark.
    end: Arc<Mutex<Position>>,
    /// The segment after the active one, if it was found prepared when the journal was opened; otherwise it comes from `spares`.
    next: Option<SegmentFile>,
    /// Entries that are still to move out of the oldest segment: group and first index of each location.
    moving: VecDeque<(GroupId, LogIndex)>,
    /// Buffer in which frames are built, kept to save an allocation for each. Empty between writes.
    body: Parts,
    metrics: Arc<StorageMetrics>,
    /// Until the first write, if the journal is a copy that lacks its end.
    short: Option<Short>,
}

/// What stays on the disk as it was found, so that a short journal is refused until it is written to.
struct Short {
    marks: MarkFile,
    /// See [`copies::find_hole`].
    hole: Option<Position>,
}

/// A write, and what it adds to the index once it is durable. The byte ranges of `pieces` count from the beginning of the frame's body.
struct Change<'a> {
    group: GroupId,
    write: &'a Write,
    replaced: bool,
    pieces: Vec<Piece>,
}

impl JournalStorage {
    /// Opens the directory of `owner`, creates it when it is absent or empty, and verifies everything in it: about a second for each GiB, if the disk is that fast.
    ///
    /// # Errors
    /// The directory is in use, belongs to another node or cluster, was made by another store, comes from a newer version, or is damaged. The message says where, and the data are
    /// left as they are.
    pub fn open(dir: impl AsRef<Path>, owner: &Identity, options: &JournalOptions) -> Result<Self, StorageError> {
        Self::open_with_mark(dir.as_ref(), owner, options, None, IfShort::Refuse)
    }

    /// See [`StoreOptions::mark_file`](crate::StoreOptions::mark_file).
    pub(crate) fn open_with_mark(
        dir: &Path,
        owner: &Identity,
        options: &JournalOptions,
        mark_file: Option<PathBuf>,
        if_short: IfShort,
    ) -> Result<Self, StorageError> {
        let begin = Instant::now();
        let mut marks = MarkFile::read(mark_file.unwrap_or_else(|| dir.join(META).join(mark::NAME)))?;
        check_exists(&dir.join(META), &marks)?;
        copies::check_unmixed(dir, &marks)?;
        create_log_dir(dir)?;
        check_dir(dir, &marks)?;
        let options = &options.for_disk(crate::background::disk_bytes(dir));
        let accepts_short = if_short == IfShort::Accept;
        let is_meta_short = accepts_short && rocks::copies::is_short(&dir.join(META), &mut marks)?;
        let required = if accepts_short { &marks.without_end() } else { &marks };
        let meta_options = Options { accepts_short_wal: is_meta_short, direct_io: false, ..small() };
        // Opening `meta` locks the directory.
        let mut meta = RocksStorage::open_without_records(&dir.join(META), owner, &meta_options, required)?;
        file::settle_names(dir).map_err(|error| StorageError::engine("sync the log's directory", error))?;
        let (numbers, _) = file::list(dir).map_err(|error| StorageError::engine("list the log's directory", error))?;
        let deleted: BTreeSet<GroupId> = meta.deleted_groups().collect();
        let mut replayed = replay::replay(dir, owner, &numbers, &deleted, required, None);
        let mut hole = None;
        if accepts_short && replayed.as_ref().is_err_and(StorageError::is_damage) {
            hole = copies::find_hole(dir, &numbers).map_err(index::read_error)?;
        }
        if let Some(Position { file, .. }) = hole {
            let before = &numbers[..numbers.partition_point(|number| *number <= file)];
            replayed = replay::replay(dir, owner, before, &deleted, required, hole);
        }
        let replayed = match replayed? {
            Some(replayed) => replayed,
            None if marks.mark().is_none() && meta.is_unused() && replay::never_begun(dir, &numbers)? => {
                // Either a creation was interrupted, or all segments are lost: that looks the same. So the node gets a new incarnation.
                meta.begin_life(owner)?;
                create(dir, owner, options.limit())?
            }
            None => {
                let what = "its segments are missing, and with them this node's term and vote".to_owned();
                return Err(StorageError::Damaged { place: dir.display().to_string(), what });
            }
        };
        let Replayed { journal, mut index, mut logs, active, end, previous, spare } = replayed;
        // Both files have just been read in one piece: see `leave_cache`.
        active.leave_cache();
        spare.iter().for_each(SegmentFile::leave_cache);
        for group in deleted {
            index.forget(group);
            logs.insert(group, outline::deleted());
        }
        let active = Active::resume(active, end, previous, options.is_direct(&logs).then(Pages::new).flatten());
        tracing::info!(
            dir = %dir.display(),
            groups = logs.len(),
            bytes = logs.values().map(|log| log.bytes).sum::<u64>(),
            segments = index.segments().count(),
            direct_io = active.is_direct(),
            millis = begin.elapsed().as_millis() as u64,
            "journal opened and verified"
        );
        let is_short = is_meta_short || hole.is_some() || marks.mark().is_some_and(|mark| active.end() < mark.journal);
        let end = Arc::new(Mutex::new(active.end()));
        let spares = Spares::start(dir.to_owned(), options.spare_segments)?;
        let mut storage = JournalStorage {
            dir: dir.to_owned(),
            owner: owner.clone(),
            journal,
            options: options.clone(),
            meta,
            logs,
            index: Arc::new(RwLock::new(index)),
            active,
            end,
            next: spare,
            spares,
            moving: VecDeque::new(),
            body: Parts::default(),
            metrics: Arc::default(),
            short: None,
        };
        if is_short {
            storage.short = Some(Short { marks, hole });
        } else {
            storage.keep_mark(marks)?;
            storage.order_segments();
        }
        Ok(storage)
    }

    fn keep_mark(&mut self, marks: MarkFile) -> Result<(), StorageError> {
        let end = self.end.clone();
        self.meta.keep_mark(marks, move || *end.lock())
    }

    /// Gives `spares` its first orders.
    fn order_segments(&mut self) {
        self.retire();
        if self.next.is_none() {
            self.prepare(true);
        }
    }

    pub(crate) fn is_short(&self) -> bool {
        self.short.is_some()
    }

    /// The first write to a short journal, after which that counts as whole.
    fn write_to_short(&mut self, short: Short, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        let Short { mut marks, hole } = short;
        if let Some(hole) = hole {
            // After a crash in between, nothing else would show that frames are gone.
            marks.raise(|mark| mark.journal = mark.journal.max(Position { offset: hole.offset + 1, ..hole }))?;
            copies::cut_at(&self.dir, hole).map_err(|error| StorageError::engine("cut the journal back", error))?;
        }
        self.order_segments();
        self.write_synced(batch)?;
        self.keep_mark(marks)
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Random id, drawn when the directory was created. A node that has lost its disk can be recognised by its new one.
    pub fn incarnation(&self) -> u128 {
        self.meta.incarnation()
    }

    /// The incarnations by which a group knows its other nodes. If a change to them cannot be written, the whole storage is poisoned.
    ///
    /// # Errors
    /// The stored incarnations are damaged.
    pub fn known_peers(&self, group: GroupId) -> Result<KnownPeers, StorageError> {
        self.meta.known_peers(group)
    }

    pub(crate) fn unpin_founders(&mut self, group: GroupId) -> Result<(), StorageError> {
        self.meta.unpin_founders(group)
    }

    /// Counters since it was opened.
    pub fn metrics(&self) -> Arc<StorageMetrics> {
        self.metrics.clone()
    }

    /// Number of segments in use, and their total size in bytes. Spare ones do not count.
    pub fn held(&self) -> (usize, u64) {
        let index = self.index.read();
        index.segments().fold((0, 0), |(number, bytes), held| (number + 1, bytes + held.file.capacity))
    }

    /// Applies a batch to `logs`, then writes it as one frame with one sync. After an error `logs` may be ahead of the disk: the caller poisons the storage.
    fn write_synced(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        let mut body = std::mem::take(&mut self.body);
        let mut changes = Vec::with_capacity(batch.len());
        for (group, write) in batch {
            let log = self.logs.entry(*group).or_default();
            let replaced = outline::advance(log, *group, write)?;
            let mut pieces = Vec::with_capacity(write.entries.segments().len());
            record::put_write(&mut body, *group, write, replaced, &mut pieces);
            changes.push(Change { group: *group, write, replaced, pieces });
        }
        let moved = self.put_moved(&mut body, batch)?;
        let (segment, base, bytes) = self.commit(&mut body)?;
        self.advance_index(&changes, &moved, segment, base)?;
        let entries = batch.iter().map(|(_, write)| write.entries.len() as u64).sum();
        self.metrics.count_sync(batch.len() as u64, entries, bytes);
        body.clear();
        self.body = body;
        Ok(())
    }

    /// Deletes a group, and keeps its `remains` if there are any. Returns `false` if the group is unknown.
    fn erase(&mut self, group: GroupId, remains: Option<Remains>) -> Result<bool, StorageError> {
        self.meta.poison().check()?;
        let log = self.logs.get(&group);
        if log.is_some_and(|log| !outline::is_deleted(log)) {
            // `meta` deletes only groups that it knows.
            self.meta.know(group);
        }
        let deleted = self.meta.erase(group, remains)?;
        if deleted {
            self.index.write().forget(group);
            self.logs.insert(group, outline::deleted());
            self.retire();
        }
        Ok(deleted)
    }

    /// Writes a frame that replaces what older frames have of a deleted group by an empty log and this hard state.
    fn write_return(&mut self, group: GroupId, hard_state: HardState) -> Result<(), StorageError> {
        if self.is_short() {
            return Err(StorageError::engine("let a group return", "the journal lacks its end"));
        }
        self.logs.insert(group, RecoveredLog { hard_state, ..RecoveredLog::default() });
        let mut body = Parts::default();
        record::put_return(&mut body, group, hard_state);
        self.commit(&mut body).map(drop)
    }

    /// Makes a frame with this body durable. Returns the number of its segment, the offset of the body in there, and the size of the frame.
    fn commit(&mut self, body: &mut Parts) -> Result<(u64, u64, u64), StorageError> {
        let is_full = self.active.at + frame::size(body.len()) as u64 > self.active.file.capacity;
        if is_full {
            for (group, log) in self.logs.iter().filter(|(_, log)| !outline::is_deleted(log)) {
                record::put_checkpoint(body, *group, log);
            }
        }
        if body.len() > frame::MAX_BODY {
            return Err(StorageError::engine("write so much at once", format!("{} bytes", body.len())));
        }
        if is_full {
            self.begin_segment(body)?;
        } else {
            self.active.append(self.journal, body)?;
        }
        *self.end.lock() = self.active.end();
        let size = frame::size(body.len()) as u64;
        // So that no write has to wait for the next segment.
        if self.active.at > self.active.file.capacity / 4 * 3 {
            self.spares.hurry();
        }
        Ok((self.active.file.number, self.active.at - size + frame::HEADER as u64, size))
    }

    /// Begins a new segment: makes its title durable, together with a first frame that has this body.
    fn begin_segment(&mut self, body: &Parts) -> Result<(), StorageError> {
        let mut file = match self.next.take() {
            Some(file) => file,
            None => self.spares.take().or_else(|error| {
                // That error is as old as the current segment. The disk may have been full then, and have room now.
                tracing::warn!(dir = %self.dir.display(), %error, "the next segment could not be prepared; trying again");
                // The smallest size, since a quota does not show in the disk's free space.
                self.spares.prepare(self.active.file.number + 1, FIRST_CAPACITY.min(self.options.limit()), false);
                self.spares.take()
            })?,
        };
        let end = (PAGE + frame::size(body.len())) as u64;
        if file.capacity < end {
            file.extend(end, |_| Fill::Allocate).map_err(|error| StorageError::engine("enlarge a segment", error))?;
        }
        let title = Title {
            journal: self.journal,
            number: file.number,
            previous_end: self.active.at,
            previous: self.active.previous,
            owner: self.owner.clone(),
            capacity: Some(file.capacity),
        };
        let pages = self.options.is_direct(&self.logs).then(|| self.active.pass_on_pages()).flatten();
        let begun = Active::begin(file, &title, body, pages)?;
        self.index.write().add_segment(begun.file.clone());
        let before = std::mem::replace(&mut self.active, begun);
        self.prepare(before.bytes <= before.frames * LARGE_FRAMES);
        // Segments that hold nothing but hard states are obsolete now: the new checkpoint has them.
        self.retire();
        Ok(())
    }

    /// Orders the segment after the active one from `spares`; `filled` with zeros, as far as there is time.
    fn prepare(&self, filled: bool) {
        let file = &self.active.file;
        let capacity = (2 * file.capacity).max(FIRST_CAPACITY).min(self.options.limit());
        self.spares.prepare(file.number + 1, capacity, filled);
    }

    /// Enters durable writes and moved entries into the index, where readers find them.
    fn advance_index(
        &mut self,
        changes: &[Change<'_>],
        moved: &[(GroupId, Piece)],
        segment: u64,
        base: u64,
    ) -> Result<(), StorageError> {
        let locate = |piece: &Piece| Location {
            first: piece.first,
            segment,
            // Segments are smaller than 4 GiB.
            offset: (base + piece.bytes.start as u64) as u32,
            length: piece.bytes.len() as u32,
        };
        let mut index = self.index.write();
        for Change { group, write, replaced, pieces } in changes {
            if let Some(start) = &write.log_start {
                index.begin_after(*group, start.last.index, *replaced)?;
            }
            if let Some(from) = write.truncate_from {
                index.truncate(*group, from)?;
            }
            for (piece, entries) in pieces.iter().zip(write.entries.segments()) {
                if !index.append(*group, locate(piece), entries.last_index()) {
                    return Err(StorageError::engine("note where entries are", "they are there already"));
                }
            }
        }
        for (group, piece) in moved {
            if !index.moved(*group, locate(piece)) {
                return Err(StorageError::engine("note where entries are", "they are not there any more"));
            }
        }
        for Change { group, pieces, .. } in changes {
            if let Some(log) = self.logs.get_mut(group) {
                log.bytes += pieces.iter().map(|piece| piece.bytes.len() as u64).sum::<u64>();
            }
        }
        for Change { group, .. } in changes.iter().filter(|change| cuts(change.write)) {
            if let Some(log) = self.logs.get_mut(group) {
                log.bytes = index.bytes(*group);
            }
        }
        drop(index);
        if !moved.is_empty() || changes.iter().any(|change| cuts(change.write)) {
            self.retire();
        }
        Ok(())
    }

    /// Gives up the segments in which nothing is needed any more, so that their files can be reused. Then checks whether entries should move out of the oldest one.
    fn retire(&mut self) {
        let retired = self.index.write().retire(self.active.file.number);
        if !retired.is_empty() {
            // That plan was for a segment which is gone, and would hold up the next one.
            self.moving.clear();
        }
        retired.into_iter().for_each(|file| self.spares.retired(file));
        self.plan_moves();
    }

    /// If too little of the held bytes is needed, plans to move all entries out of the oldest segment.
    fn plan_moves(&mut self) {
        let needed: u64 = self.logs.values().map(|log| log.bytes).sum();
        let (segments, held) = self.held();
        if self.moving.is_empty() && segments > FEW_SEGMENTS && is_wasteful(self.logs.len(), needed, held) {
            let index = self.index.read();
            let oldest = index.segments().next().map(|held| held.file.number);
            self.moving = oldest.into_iter().flat_map(|oldest| index.located_in(oldest)).collect();
        }
    }

    /// Appends some of the entries in `moving` to a body, if it has room. Leaves out groups from whose logs `batch`
    /// removes entries: the index has these until the batch is durable.
    fn put_moved(
        &mut self,
        body: &mut Parts,
        batch: &[(GroupId, Write)],
    ) -> Result<Vec<(GroupId, Piece)>, StorageError> {
        let mut moved = Vec::new();
        if self.moving.is_empty() {
            return Ok(moved);
        }
        let cut: BTreeSet<GroupId> = batch.iter().filter(|(_, write)| cuts(write)).map(|(group, _)| *group).collect();
        let (mut bytes, most) = (0, (body.len() / 2).clamp(MOVED_AT_ONCE.0, MOVED_AT_ONCE.1));
        for _ in 0..self.moving.len() {
            let Some((group, first)) = self.moving.pop_front_if(|_| bytes < most) else { break };
            let index = self.index.read();
            // The entries may be obsolete by now, or have moved already.
            let (Some(location), Some(held)) = (index.at(group, first), index.segments().next()) else { continue };
            if held.file.number != location.segment {
                continue;
            }
            // A frame that is too long is an error. The margin is for the checkpoints at the beginning of a segment.
            let fits = body.len() + location.length as usize <= frame::MAX_BODY - MOVED_AT_ONCE.1;
            if !fits || cut.contains(&group) {
                self.moving.push_back((group, first));
                continue;
            }
            let entries = index::read(&held.file, group, location)?;
            bytes += (location.length as usize).max(LEAST_MOVED);
            moved.push((group, record::put_moved(body, group, first, entries.bytes())));
        }
        Ok(moved)
    }
}

impl Storage for JournalStorage {
    type Reader = JournalReader;

    fn incarnation(&self) -> Option<u128> {
        Some(self.incarnation())
    }

    fn recover(&mut self, group: GroupId) -> Result<RecoveredLog, StorageError> {
        self.meta.poison().check()?;
        match self.logs.get(&group) {
            Some(log) if outline::is_deleted(log) => Err(StorageError::Deleted { group }),
            log => Ok(log.cloned().unwrap_or_default()),
        }
    }

    fn write(&mut self, batch: &[(GroupId, Write)]) -> Result<(), StorageError> {
        self.meta.poison().check()?;
        let written = match self.short.take() {
            Some(short) => self.write_to_short(short, batch),
            None => self.write_synced(batch),
        };
        written.inspect_err(|error| {
            tracing::error!(dir = %self.dir.display(), %error, "the log cannot be written any more");
            self.meta.poison().by(error);
        })
    }

    fn reader(&self) -> JournalReader {
        JournalReader::new(self.index.clone(), self.meta.reader())
    }

    fn groups(&self) -> Vec<GroupId> {
        let logs = self.logs.iter().filter(|(_, log)| !outline::is_deleted(log)).map(|(group, _)| *group);
        let mut groups: Vec<_> = logs.chain(self.meta.groups()).collect();
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    fn founders(&self, group: GroupId) -> Result<Option<Vec<NodeId>>, StorageError> {
        self.meta.founders(group)
    }

    fn pin_founders(&mut self, group: GroupId, voters: &[NodeId]) -> Result<(), StorageError> {
        self.meta.pin_founders(group, voters)
    }

    fn delete(&mut self, group: GroupId) -> Result<bool, StorageError> {
        self.erase(group, None)
    }

    fn vacate(&mut self, group: GroupId) -> Result<bool, StorageError> {
        let Some(remains) = Remains::of(self, group)? else { return Ok(true) };
        self.erase(group, Some(remains))
    }

    fn readmit(&mut self, group: GroupId) -> Result<bool, StorageError> {
        let Some(remains) = self.meta.remains(group)? else { return Ok(false) };
        // The frame comes first. After a crash in between, `meta` still has the tombstone, and the frame is ignored.
        self.write_return(group, remains.hard_state).inspect_err(|error| self.meta.poison().by(error))?;
        self.meta.revive(group, remains).map(|()| true)
    }

    fn former_last(&self, group: GroupId) -> Result<LogId, StorageError> {
        self.meta.former_last(group)
    }
}

impl std::fmt::Debug for JournalStorage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JournalStorage")
            .field("dir", &self.dir)
            .field("poison", self.meta.poison())
            .finish_non_exhaustive()
    }
}

/// Whether entries should move, if so many `groups` need `needed` of the `held` bytes.
///
/// A single group frees its segments in their order, so moving gains it little, and direct writes make it slow.
fn is_wasteful(groups: usize, needed: u64, held: u64) -> bool {
    needed < held / if groups > 1 { 2 } else { 4 }
}

/// Whether this write removes entries from the log, at its beginning or its end.
fn cuts(write: &Write) -> bool {
    write.log_start.is_some() || write.truncate_from.is_some()
}

/// Options of the database in `meta`, which needs little memory.
fn small() -> Options {
    Options {
        write_buffer_bytes: 1 << 20,
        max_wal_bytes: 4 << 20,
        block_cache_bytes: 1 << 20,
        background_jobs: 2,
        ..Options::default()
    }
}

/// Refuses a directory that holds anything but the files of a journal.
fn check_dir(dir: &Path, marks: &MarkFile) -> Result<(), StorageError> {
    let (numbers, others) = file::list(dir).map_err(|error| StorageError::engine("list the log's directory", error))?;
    if !numbers.is_empty() && !has_database(&dir.join(META))? {
        let what = format!("its directory `{META}` is missing; which groups were deleted is not known any more");
        return Err(StorageError::Damaged { place: dir.display().to_string(), what });
    }
    let strange = |found| Err(StorageError::NotALog { dir: dir.to_owned(), found });
    if others.iter().any(|name| name == "CURRENT") {
        return strange("it is one, but of the engine `rocksdb`, not a journal".to_owned());
    }
    match others.iter().find(|name| ![META, "lost+found"].contains(&name.as_str()) && !marks.is_at(&dir.join(name))) {
        Some(other) => strange(format!("it holds `{other}`")),
        None => Ok(()),
    }
}

/// Begins a journal: its first segment, with a first frame.
fn create(dir: &Path, owner: &Identity, limit: u64) -> Result<Replayed, StorageError> {
    let failed = |error| StorageError::engine("create the journal", error);
    let mut random = [0; 16];
    SysRng
        .try_fill_bytes(&mut random)
        .map_err(|error| StorageError::engine("draw a random number", error.to_string()))?;
    let journal = u128::from_be_bytes(random);
    let file = SegmentFile::create(dir, 1, FIRST_CAPACITY.min(limit), |_| Fill::On).map_err(failed)?;
    let title =
        Title { journal, number: 1, previous_end: 0, previous: 0, owner: owner.clone(), capacity: Some(file.capacity) };
    let Active { file: active, at: end, previous, .. } = Active::begin(file, &title, &Parts::default(), None)?;
    let mut index = Index::default();
    index.add_segment(active.clone());
    Ok(Replayed { journal, index, logs: BTreeMap::new(), active, end, previous, spare: None })
}

#[cfg(test)]
mod tests;
