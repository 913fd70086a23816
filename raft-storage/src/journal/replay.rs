//! Reads and verifies a journal when it is opened, and rebuilds the index and the outlines of all logs.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use raft_core::{GroupId, HardState, LogIndex, Segment, WriteError};

use super::file::{self, FORMAT, PAGE, SegmentFile, Title, Titled};
use super::frame::{self, FramePosition};
use super::index::{self, Index, Location, read_error};
use super::newest::Newest;
use super::record::{self, JournalRecord, Piece, Start};
use super::spans::Spans;
use crate::error::StorageError;
use crate::mark::{MarkFile, Position};
use crate::rocks::Identity;
use crate::storage::RecoveredLog;

/// Largest possible size of a segment, in bytes: room for the title and the largest frame.
pub(super) const MAX_CAPACITY: u64 = (frame::MAX_BODY + 2 * PAGE) as u64;

/// The content of a journal.
pub(super) struct Replayed {
    pub(super) journal: u128,
    pub(super) index: Index,
    pub(super) logs: BTreeMap<GroupId, RecoveredLog>,
    /// The segment that is written to.
    pub(super) active: Arc<SegmentFile>,
    /// Offset in `active` at which its frames end.
    pub(super) end: u64,
    /// Checksum of the last frame in `active`.
    pub(super) previous: u32,
    /// The file that was prepared to be the next segment, if there is one.
    pub(super) spare: Option<SegmentFile>,
}

/// State of a group according to the records that were replayed so far.
struct Group {
    hard_state: HardState,
    start: Start,
}

struct Replay<'a> {
    owner: &'a Identity,
    dir: &'a Path,
    index: Index,
    states: BTreeMap<GroupId, Group>,
    spans: BTreeMap<GroupId, Spans>,
    deleted: &'a BTreeSet<GroupId>,
    marks: &'a MarkFile,
    hole: Option<Position>,
}

/// Why some segments could not be replayed.
enum Failure {
    /// One is damaged, or cannot be read. The later ones may do without it.
    Unusable(StorageError),
    /// A write or a sync failed. That is final: the next sync may succeed without having written anything.
    Unwritten(StorageError),
}

impl From<StorageError> for Failure {
    fn from(error: StorageError) -> Self {
        Failure::Unusable(error)
    }
}

fn unwritten(action: &'static str) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::Unwritten(StorageError::engine(action, error))
}

/// Segments by their numbers.
type Files<'a> = BTreeMap<u64, &'a SegmentFile>;

/// Where the frames of a segment end.
#[derive(Clone, Copy)]
struct Ends {
    /// Offset of the last frame.
    last: usize,
    /// Offset behind the last frame.
    end: u64,
    /// Checksum of the last frame.
    previous: u32,
}

/// Reads and verifies the whole journal. Returns `None` if no segment was ever begun.
///
/// The oldest segments may be obsolete, and kept only for reuse. If one of them is damaged or missing, it is removed
/// together with all older ones. What its segment has behind a [`hole`](super::copies::find_hole) is ignored.
///
/// # Errors
/// The journal belongs to another node or cluster, comes from a newer version, is damaged, or ends below its
/// high-water mark; or the disk fails.
pub(super) fn replay(
    dir: &Path,
    owner: &Identity,
    numbers: &[u64],
    deleted: &BTreeSet<GroupId>,
    marks: &MarkFile,
    hole: Option<Position>,
) -> Result<Option<Replayed>, StorageError> {
    let (mut titles, mut unreadable) = (Vec::new(), Vec::new());
    for (at, number) in numbers.iter().enumerate() {
        let page = first_page(dir, *number).map_err(|error| unreadable.push((at, error)));
        titles.push(page.map_or(Ok(None), |page| title(dir, *number, &page, owner))?);
    }
    let mut journals = titles.iter().flatten().map(|title| title.journal);
    let journal = journals.next();
    if journals.any(|other| Some(other) != journal) {
        return Err(damaged(dir, numbers[0], "it is of another journal than others here"));
    }
    // A file that was renamed for reuse still has its old title.
    for (title, number) in titles.iter_mut().zip(numbers) {
        title.take_if(|title| title.number != *number);
    }
    let last = titles.iter().rposition(Option::is_some);
    // If a segment cannot be read, the later ones show whether it is needed. Behind the newest there are none, so that
    // is an error.
    if let Some((_, error)) = unreadable.pop_if(|(at, _)| Some(*at) > last) {
        return Err(error);
    }
    let Some(last) = last else { return Ok(None) };
    let first = titles.iter().position(Option::is_some).unwrap_or(last);
    let mut refused = unreadable.into_iter().next().map(|(_, error)| error);
    // The newest segments, back to the last gap. What lies before a gap may be obsolete; if it is not, replaying the
    // others finds entries missing.
    let mut begun: Vec<Title> = Vec::new();
    for at in first..=last {
        match (&titles[at], begun.last()) {
            (Some(title), None) => begun.push(title.clone()),
            (Some(title), Some(before)) if title.number == before.number + 1 => begun.push(title.clone()),
            (title, before) => {
                let missing = before.map_or(numbers[at], |before| before.number + 1);
                refused.get_or_insert_with(|| damaged(dir, missing, "it is missing, or does not say which one it is"));
                begun = title.iter().cloned().collect();
            }
        }
    }
    let run = |from: usize, reached: &mut usize| {
        let (states, spans) = (BTreeMap::new(), BTreeMap::new());
        let replay = Replay { owner, dir, index: Index::default(), states, spans, deleted, marks, hole };
        replay.run(&begun[from..], &numbers[last + 1..], reached)
    };
    // Each segment begins with a checkpoint of every group. So if all needed entries lie behind the damage, the rest of
    // the journal is complete: try again from there.
    let (mut from, mut reached) = (0, 0);
    while from < begun.len() {
        match run(from, &mut reached) {
            Ok(Some(found)) => {
                let useless: Vec<u64> = numbers.iter().copied().filter(|number| *number < begun[from].number).collect();
                if !useless.is_empty() {
                    let why = refused.map(|refused| refused.to_string());
                    tracing::error!(segments = ?useless, why, "a part of the log that is no longer needed is corrupt, \
                        and is removed");
                }
                remove(dir, &useless).map_err(|error| StorageError::engine("remove a corrupt segment", error))?;
                return Ok(Some(found));
            }
            Ok(None) => break,
            Err(Failure::Unwritten(error)) => return Err(error),
            Err(Failure::Unusable(error)) => {
                refused.get_or_insert(error);
                from += reached.max(1);
            }
        }
    }
    refused.map_or(Ok(None), Err)
}

/// Removes segments, the oldest first, so that no gap is left between the others at any time.
fn remove(dir: &Path, segments: &[u64]) -> io::Result<()> {
    segments.iter().try_for_each(|number| {
        std::fs::remove_file(file::path_of(dir, *number))?;
        file::sync_dir(dir)
    })
}

impl Replay<'_> {
    /// Replays the segments `begun`, and checks that those in `later` are unused. `reached` is set to the position in
    /// `begun` of the segment that was read last, also if that fails.
    fn run(mut self, begun: &[Title], later: &[u64], reached: &mut usize) -> Result<Option<Replayed>, Failure> {
        let (mut end, mut previous) = (begun[0].previous_end, begun[0].previous);
        let (mut active, mut spare, mut buffer) = (None, None, Vec::new());
        for (at, title) in begun.iter().enumerate() {
            *reached = at;
            if (title.previous_end, title.previous) != (end, previous) {
                return Err(damaged(self.dir, title.number - 1, "it does not end where the next one says").into());
            }
            let file = self.open(title.number)?;
            let mut bytes = file.read_whole(std::mem::take(&mut buffer)).map_err(read_error)?;
            if let Some(hole) = self.hole.filter(|hole| hole.file == title.number) {
                bytes.get_mut(hole.offset as usize..).unwrap_or_default().fill(0);
            }
            let bytes = Bytes::from(bytes);
            let is_last = at + 1 == begun.len();
            // Where the others end is known from the title of the next.
            if is_last && was_shortened(title, &file) {
                let what = format!("it has been cut short to {} bytes, and may have lost writes", file.capacity);
                return Err(damaged(self.dir, title.number, &what).into());
            }
            if is_last && let Some(at) = frame_with_flipped_bit(title, &bytes) {
                return Err(damaged(self.dir, title.number, &format!("one bit of the frame at {at} is wrong")).into());
            }
            // Title and first frame are written with one sync. If the frame is missing, that sync never returned.
            if is_last && self.unused(title.journal, title.number, &bytes)? {
                spare = Some(file);
                break;
            }
            let file = Arc::new(file);
            self.index.add_segment(file.clone());
            let ends = self.segment(title, &bytes, is_last)?;
            (end, previous) = (ends.end, ends.previous);
            // The last segment may turn out to be unused, and then the one before it is the newest.
            if at + 2 >= begun.len() {
                drop(active);
                active = Some(Newest::new(file, &bytes, ends.last..ends.end as usize));
            }
            buffer = bytes.into();
        }
        let journal = begun[0].journal;
        for number in later {
            // A segment is prepared only once the first frame of the one before it is durable. So the one before it
            // must be the active one.
            if active.as_ref().is_none_or(|active| *number != active.file.number + 1) {
                return Err(
                    damaged(self.dir, number - 1, "it has been written to, since the next one was prepared").into()
                );
            }
            let file = self.open(*number)?;
            buffer = file.read_whole(buffer).map_err(read_error)?;
            if !self.unused(journal, *number, &buffer)? {
                return Err(damaged(self.dir, *number, "it does not say which one it is, but holds frames").into());
            }
            spare = Some(file);
        }
        drop(buffer);
        let Some(newest) = active else { return Ok(None) };
        self.check_end(Position { file: newest.file.number, offset: end })?;
        self.index.complete();
        let logs = self.outlines()?;
        newest.settle().map_err(unwritten("write the log"))?;
        spare.as_ref().map_or(Ok(()), wipe).map_err(unwritten("wipe a segment"))?;
        Ok(Some(Replayed { journal, index: self.index, logs, active: newest.file, end, previous, spare }))
    }

    fn check_end(&self, end: Position) -> Result<(), StorageError> {
        let Some(mark) = self.marks.mark().filter(|mark| end < mark.journal) else { return Ok(()) };
        let [end, mark] = [end, mark.journal].map(|at| format!("byte {} of segment {}", at.offset, at.file));
        Err(self
            .marks
            .refuse(self.dir, &format!("the log has lost its end: it goes up to {end}, but had reached {mark}")))
    }

    fn open(&self, number: u64) -> Result<SegmentFile, StorageError> {
        SegmentFile::open(self.dir, number).map_err(read_error)
    }

    /// Whether no frame of the segment was ever acknowledged: at most its first one was being written.
    fn unused(&self, journal: u128, segment: u64, bytes: &[u8]) -> Result<bool, StorageError> {
        let place = FramePosition { journal, segment, offset: PAGE as u64 };
        let Some(rest) = bytes.get(PAGE..) else { return Err(damaged(self.dir, segment, "it is too short")) };
        Ok(match frame::parse(rest, place) {
            // If the title is missing, the sync that was to write both never returned. But a title with just one flipped
            // bit, or a second frame, shows that it did.
            Some(first) => {
                !was_titled(&bytes[..PAGE], segment) && frame::find(bytes, place, PAGE + first.size).is_none()
            }
            None => frame::find(bytes, place, PAGE).is_none(),
        })
    }

    /// Replays the frames of a segment.
    fn segment(&mut self, title: &Title, bytes: &Bytes, is_last: bool) -> Result<Ends, StorageError> {
        let (mut last, mut at, mut previous) = (PAGE, PAGE, title.previous);
        loop {
            let place = FramePosition { journal: title.journal, segment: title.number, offset: at as u64 };
            let Some(frame) = bytes.get(at..).and_then(|rest| frame::parse(rest, place)) else {
                // At the very end, this may be a write that was interrupted. With another frame behind it, it is
                // damage.
                if is_last && let Some(later) = frame::find(bytes, place, at) {
                    let what = format!("no frame at {at}, but one at {later}: something in between is corrupt");
                    return Err(damaged(self.dir, title.number, &what));
                }
                if bytes.get(at..).is_some_and(|rest| frame::was_begun(rest, place, previous)) {
                    tracing::warn!(
                        segment = title.number,
                        offset = at,
                        "the last write to the log is incomplete and is left out: the power failed before it was \
                         done, or the disk has corrupted it since"
                    );
                }
                return Ok(Ends { last, end: at as u64, previous });
            };
            if frame.previous != previous {
                return Err(damaged(self.dir, title.number, &format!("the frame at {at} follows on another one")));
            }
            let body = bytes.slice_ref(frame.body);
            let records: Option<Vec<JournalRecord>> = record::records(&body).collect();
            let mut records = records
                .ok_or_else(|| damaged(self.dir, title.number, &format!("the frame at {at} holds no records")))?;
            // Moved entries come last, because their place in the log depends on the rest of the frame. If this is the
            // first frame there is, the logs are known only from its checkpoints.
            records.sort_by_key(|record| matches!(record, JournalRecord::Moved { .. }));
            for record in records {
                self.record(record, title.number, at + frame::HEADER, &body)?;
            }
            (last, at) = (at, at + frame.size);
            previous = frame.checksum;
        }
    }

    /// Applies a record to the index and to the state of its group, as `JournalStorage::advance_index` did when the
    /// record was written.
    ///
    /// One thing differs: if entries lay in a segment that is gone by now, the index has a hole there, up to the record
    /// that moved or removed them.
    fn record(&mut self, record: JournalRecord, segment: u64, base: usize, body: &Bytes) -> Result<(), StorageError> {
        match record {
            JournalRecord::Write { group, hard_state, start, replaced, truncate_from, pieces } => {
                let state = self.state(group);
                state.hard_state = hard_state.unwrap_or(state.hard_state);
                if let Some(start) = start {
                    let index = start.last.index;
                    state.start = start;
                    self.index.begin_after(group, index, replaced)?;
                    if replaced {
                        self.spans(group).forget();
                    }
                }
                if let Some(from) = truncate_from {
                    self.index.truncate(group, from)?;
                    self.spans(group).truncate(from);
                }
                for piece in &pieces {
                    let (location, entries) = locate(group, piece, segment, base, body)?;
                    if !self.index.append(group, location, entries.last_index()) {
                        return Err(self.misplaced(segment, group, piece));
                    }
                    self.spans(group).append(&entries);
                }
            }
            JournalRecord::Checkpoint { group, hard_state, start, last } => {
                self.index.begin_after(group, start.last.index, false)?;
                self.index.set_last(group, last)?;
                self.spans(group).truncate(last.next());
                self.states.insert(group, Group { hard_state, start });
            }
            JournalRecord::Moved { group, piece } => {
                let (location, _) = locate(group, &piece, segment, base, body)?;
                if !self.index.moved(group, location) {
                    return Err(self.misplaced(segment, group, &piece));
                }
                // Entries move only when logs are short beside the journal, so little has to be read again.
                self.spans(group).forget();
            }
        }
        Ok(())
    }

    fn misplaced(&self, segment: u64, group: GroupId, piece: &Piece) -> StorageError {
        damaged(self.dir, segment, &format!("entry {} of {:#} has no place in its log", piece.first, group.name()))
    }

    fn state(&mut self, group: GroupId) -> &mut Group {
        let start = Start { last: raft_core::LogId::ZERO, membership: None };
        self.states.entry(group).or_insert(Group { hard_state: HardState::default(), start })
    }

    fn spans(&mut self, group: GroupId) -> &mut Spans {
        self.spans.entry(group).or_default()
    }

    /// The outlines of all logs, as the index has them in the end. Debug builds compare each with the one that comes
    /// from reading all entries again, and fail if these cannot be read.
    fn outlines(&self) -> Result<BTreeMap<GroupId, RecoveredLog>, StorageError> {
        let (mut logs, none) = (BTreeMap::new(), Spans::default());
        let files: Files = self.index.segments().map(|held| (held.file.number, &*held.file)).collect();
        // Segments with entries of a deleted group may be gone already.
        for (&group, state) in self.states.iter().filter(|(group, _)| !self.deleted.contains(group)) {
            let log = self.outline(group, state, self.spans.get(&group).unwrap_or(&none), &files);
            if cfg!(debug_assertions) {
                let again = self.outline(group, state, &none, &files);
                let is_unread = |log: &_| matches!(log, Err(StorageError::Engine { .. } | StorageError::Record { .. }));
                let agree = is_unread(&log) || is_unread(&again) || format!("{log:?}") == format!("{again:?}");
                assert!(agree, "the spans of group {group} are wrong: {log:?}, and without them {again:?}");
                again?;
            }
            logs.insert(group, log?);
        }
        tracing::debug!(owner = %self.owner.node, groups = logs.len(), "journal replayed");
        Ok(logs)
    }

    /// Makes the outline of a log, and checks that the log is complete. Reads the entries that lie in none of `spans`.
    fn outline(
        &self,
        group: GroupId,
        state: &Group,
        spans: &Spans,
        files: &Files,
    ) -> Result<RecoveredLog, StorageError> {
        let mut log = RecoveredLog {
            hard_state: state.hard_state,
            log_start: state.start.last,
            membership: state.start.membership.clone(),
            last_index: state.start.last.index,
            ..RecoveredLog::default()
        };
        let mut end_of_span = LogIndex::ZERO;
        for location in self.index.locations(group) {
            let Some(file) = files.get(&location.segment) else { continue };
            log.bytes += u64::from(location.length);
            if location.first <= end_of_span {
                continue;
            }
            let appended = if let Some(last) = spans.end_of(location.first) {
                end_of_span = last.index;
                log.append_span(location.first, last)
            } else {
                log.append(&index::read(file, group, location)?)
            };
            appended.map_err(|misfit| self.misfit(group, &log, location, misfit))?;
        }
        let last = self.index.last(group);
        if log.last_index != last {
            return Err(StorageError::Gap { group, expected: log.last_index.next(), found: last.next() });
        }
        Ok(log)
    }

    fn misfit(&self, group: GroupId, log: &RecoveredLog, location: Location, misfit: WriteError) -> StorageError {
        match misfit {
            WriteError::Gap => StorageError::Gap { group, expected: log.last_index.next(), found: location.first },
            other => damaged(
                self.dir,
                location.segment,
                &format!("{:#}, the entries from {} on: {}", group.name(), location.first, other.rule()),
            ),
        }
    }
}

/// Whether the files are what an interrupted creation leaves behind: at most the first segment, with nothing after the
/// header of its first frame.
pub(super) fn never_begun(dir: &Path, numbers: &[u64]) -> Result<bool, StorageError> {
    match numbers {
        [] => Ok(true),
        [1] => {
            let file = SegmentFile::open(dir, 1).map_err(read_error)?;
            let bytes = file.read(0, file.capacity as usize).map_err(read_error)?;
            Ok(bytes.iter().skip(PAGE + frame::HEADER).all(|byte| *byte == 0))
        }
        _ => Ok(false),
    }
}

/// A file has its length before its segment is begun, so no interrupted write explains that it is shorter.
fn was_shortened(title: &Title, file: &SegmentFile) -> bool {
    title.capacity.map_or(!file.capacity.is_multiple_of(PAGE as u64), |capacity| file.capacity < capacity)
}

/// Offset of the first invalid frame, if a single flipped bit explains why it is invalid.
///
/// Such a frame was durable, and may hold a vote: it must not be left out like a torn one. Nor may the bit be corrected.
/// A torn frame can look the same by chance, even to the checksums of its entries, which are of the same kind.
fn frame_with_flipped_bit(title: &Title, bytes: &[u8]) -> Option<usize> {
    let place = |at: usize| FramePosition { journal: title.journal, segment: title.number, offset: at as u64 };
    let mut at = PAGE;
    while let Some(frame) = frame::parse(bytes.get(at..)?, place(at)) {
        at += frame.size;
    }
    let bit = frame::wrong_bit(&bytes[at..], place(at))?;
    let mut flipped = bytes[at..].to_vec();
    flipped[bit / 8] ^= 1 << (bit % 8);
    // Tells most of the torn frames apart, unless a single entry makes up much of them.
    is_sound(frame::parse(&flipped, place(at))?.body).then_some(at)
}

/// Whether all records of a body can be decoded, and all entries in it pass their checksums.
fn is_sound(body: &[u8]) -> bool {
    let is_whole = |piece: &Piece| {
        matches!(Segment::unpack(piece.first, Bytes::copy_from_slice(&body[piece.bytes.clone()])), Ok(Some(_)))
    };
    record::records(body).all(|record| match record {
        Some(JournalRecord::Write { pieces, .. }) => pieces.iter().all(is_whole),
        Some(JournalRecord::Moved { piece, .. }) => is_whole(&piece),
        Some(JournalRecord::Checkpoint { .. }) => true,
        None => false,
    })
}

/// Erases the title and the first frame's header of a segment that was never begun. Otherwise, remains of the
/// interrupted attempt could be taken for part of the next one.
fn wipe(spare: &SegmentFile) -> io::Result<()> {
    spare.write(&mut [IoSlice::new(&[0; PAGE + frame::HEADER])], 0)?;
    spare.sync()
}

/// Reads the first page of a segment, which holds its title.
///
/// Drops the file's clean pages from the cache first. Some kernels have kept an old page there beside a direct write;
/// acknowledged frames would then look like an interrupted write, and be erased. What is read afterwards need not be
/// durable all the same: see [`Newest::settle`].
fn first_page(dir: &Path, number: u64) -> Result<Vec<u8>, StorageError> {
    let file = SegmentFile::open(dir, number).map_err(read_error)?;
    if file.capacity < PAGE as u64 {
        return Err(damaged(dir, number, "it is too short"));
    }
    // The whole file will be read into memory.
    if file.capacity > MAX_CAPACITY {
        return Err(damaged(dir, number, "it is longer than a segment can be"));
    }
    file.leave_cache();
    file.read(0, PAGE).map_err(read_error)
}

/// Decodes the title of a segment, and checks that it belongs to `owner`. `None` if there is no valid title.
fn title(dir: &Path, number: u64, page: &[u8], owner: &Identity) -> Result<Option<Title>, StorageError> {
    let title = match Title::decode(page) {
        Titled::Yes(title) => title,
        Titled::Newer(found) => {
            let place = file::path_of(dir, number).display().to_string();
            return Err(StorageError::NewerFormat { place, found, supported: FORMAT });
        }
        Titled::No => return Ok(None),
    };
    if title.owner.cluster != owner.cluster {
        let (expected, found) = (owner.cluster.clone(), title.owner.cluster);
        return Err(StorageError::WrongCluster { dir: dir.to_owned(), expected, found });
    }
    if title.owner.node != owner.node {
        return Err(StorageError::WrongNode { dir: dir.to_owned(), expected: owner.node, found: title.owner.node });
    }
    if number == u64::MAX {
        return Err(damaged(dir, number, "no other could follow it"));
    }
    Ok(Some(title))
}

/// Whether the page holds the title of this segment, perhaps with one flipped bit.
fn was_titled(page: &[u8], segment: u64) -> bool {
    let says_so = |page: &[u8]| matches!(Title::decode(page), Titled::Yes(title) if title.number == segment);
    let mut page = page.to_vec();
    says_so(&page)
        || (0..Title::MOST * 8).any(|bit| {
            page[bit / 8] ^= 1 << (bit % 8);
            let did = says_so(&page);
            page[bit / 8] ^= 1 << (bit % 8);
            did
        })
}

/// Verifies the entries of a piece. Returns them with their location. `base` is the offset of the frame's body in the
/// segment.
fn locate(
    group: GroupId,
    piece: &Piece,
    segment: u64,
    base: usize,
    body: &Bytes,
) -> Result<(Location, Segment), StorageError> {
    let entries = index::verify(group, piece.first, body.slice(piece.bytes.clone()))?;
    let location = Location {
        first: piece.first,
        segment,
        // Segments are smaller than 4 GiB.
        offset: (base + piece.bytes.start) as u32,
        length: piece.bytes.len() as u32,
    };
    Ok((location, entries))
}

fn damaged(dir: &Path, segment: u64, what: &str) -> StorageError {
    StorageError::Damaged { place: file::path_of(dir, segment).display().to_string(), what: what.to_owned() }
}
