//! The fuzz target of the journal: files whose checksums are right, whatever they say.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use raft_core::fuzzing::Choices;
use raft_core::{
    EntryKind, GroupId, HardState, LogId, LogIndex, Membership, NodeId, Segment, SnapshotMeta, Term, Write, WriteSeq,
};

use super::file::{self, PAGE, Title};
use super::frame::{self, FramePosition};
use super::parts::Parts;
use super::replay::{Replayed, replay};
use super::{index, record};
use crate::mark::{self, MarkFile};
use crate::outline::{self, Outline};
use crate::rocks::Identity;

const JOURNAL: u128 = 7;
const MOST_SEGMENTS: usize = 5;

/// Writes a journal in which some records may break the rules, loses or damages parts of it, and replays it.
///
/// One that is accepted must hold every entry that its outlines promise, and say the same when it is replayed again. One
/// that keeps the rules must be accepted, with the logs that were written, exactly if no needed segment is lost.
pub fn journal(data: &[u8]) -> bool {
    let mut choices = Choices::new(data);
    let (lost, damage) = (choices.one_of([0, 0, 1, 2]), choices.chance(1, 6).then(|| Damage::choose(&mut choices)));
    let mut author = Author::new();
    while !choices.is_over() {
        author.step(&mut choices);
    }
    author.end_frame();
    let lost = lost.min(author.files.len() - 1);
    let is_honest = !author.has_lied && damage.is_none();
    let is_complete = author.pieces.iter().all(|piece| piece.file >= lost);

    let dir = tempfile::tempdir().expect("there is a temporary directory");
    let numbers = author.save(dir.path(), lost, damage);
    let marks = MarkFile::read(dir.path().join(mark::NAME)).expect("there is none");
    let found = match replay(dir.path(), &owner(), &numbers, &BTreeSet::new(), &marks, None) {
        Ok(Some(found)) => found,
        refused => {
            let why = refused.err().map(|error| error.to_string());
            assert!(!(is_honest && is_complete), "a sound journal is refused: {why:?}");
            return false;
        }
    };
    let entries = entries_of(&found);
    if is_honest {
        assert!(is_complete, "entries are lost, and nobody says so");
        assert_eq!((&found.logs, &entries), (&author.outlines(), &author.entries()));
    }
    let (numbers, _) = file::list(dir.path()).expect("the directory can be listed");
    let again = replay(dir.path(), &owner(), &numbers, &BTreeSet::new(), &marks, None).expect("it was accepted before");
    let again = again.expect("it had a segment before");
    assert_eq!((&again.logs, again.end, entries_of(&again)), (&found.logs, found.end, entries.clone()));
    !entries.is_empty()
}

fn owner() -> Identity {
    Identity::new("fuzz", NodeId(1))
}

/// Term and payload of each entry.
type Content = BTreeMap<(GroupId, LogIndex), (Term, Vec<u8>)>;

fn note(content: &mut Content, group: GroupId, entries: &Segment) {
    for entry in entries.iter() {
        let before = content.insert((group, entry.index), (entry.term, entry.payload.to_vec()));
        assert_eq!(before, None, "entry {} of group {group} is there twice", entry.index);
    }
}

/// Reads all entries as a reader would, and compares them with the outlines.
fn entries_of(found: &Replayed) -> Content {
    let mut content = Content::new();
    for (&group, log) in &found.logs {
        let (mut last, mut bytes) = (log.log_start.index, 0);
        for (location, file) in found.index.find(group, last.next(), log.last_index, usize::MAX) {
            let entries = index::read(&file, group, location).expect("what was accepted can be read");
            assert_eq!(entries.first_index(), last.next());
            assert!(entries.iter().all(|entry| log.term_at(entry.index) == Some(entry.term)), "{log:?}");
            (last, bytes) = (entries.last_index(), bytes + entries.byte_len() as u64);
            note(&mut content, group, &entries);
        }
        assert_eq!((last, bytes, found.index.bytes(group)), (log.last_index, log.bytes, log.bytes), "{log:?}");
    }
    content
}

/// Bits that are flipped in a byte of a file, after its checksums were made.
#[derive(Clone, Copy)]
struct Damage {
    file: usize,
    offset: usize,
    bits: u8,
}

impl Damage {
    fn choose(choices: &mut Choices<'_>) -> Self {
        let offset = if choices.chance(1, 4) { choices.pick(80) } else { PAGE + 2 * choices.pick(256) };
        Damage { file: choices.pick(MOST_SEGMENTS), offset, bits: choices.one_of([1, 16, 128, 255]) }
    }
}

/// Entries that belong to a log, and the position of the file in which they lie.
struct LocatedEntries {
    group: GroupId,
    entries: Segment,
    file: usize,
}

/// Writes frames as the store does, or nearly so, and knows what they should mean.
struct Author {
    files: Vec<Vec<u8>>,
    /// Of the next frame.
    body: Parts,
    previous: u32,
    logs: BTreeMap<GroupId, Outline>,
    pieces: Vec<LocatedEntries>,
    /// Whether anything was written that the store would not write.
    has_lied: bool,
}

impl Author {
    fn new() -> Self {
        let (files, body, logs, pieces) = (Vec::new(), Parts::default(), BTreeMap::new(), Vec::new());
        let mut author = Author { files, body, previous: 0, logs, pieces, has_lied: false };
        author.begin_segment();
        author
    }

    fn step(&mut self, choices: &mut Choices<'_>) {
        let group = GroupId(choices.one_of([1, 1, 2]));
        match choices.between(0, 31) {
            0..=17 => self.write(group, choices),
            18..=21 => self.end_frame(),
            22..=26 if self.files.len() < MOST_SEGMENTS => {
                self.end_frame();
                self.begin_segment();
            }
            22..=30 => self.move_piece(choices),
            _ => self.forge(group, choices),
        }
    }

    fn write(&mut self, group: GroupId, choices: &mut Choices<'_>) {
        let mut log = self.logs.get(&group).cloned().unwrap_or_default();
        let write = write_after(&log, choices);
        let Ok(replaced) = outline::advance(&mut log, group, &write) else {
            if choices.chance(1, 4) {
                self.has_lied = true;
                record::put_write(&mut self.body, group, &write, choices.flip(), &mut Vec::new());
            }
            return;
        };
        record::put_write(&mut self.body, group, &write, replaced, &mut Vec::new());
        let last = if replaced { LogIndex::ZERO } else { write.truncate_from.map_or(LogIndex::MAX, LogIndex::prev) };
        self.pieces.retain_mut(|piece| {
            let kept = piece.entries.slice(log.log_start.index.next(), last);
            piece.group != group || kept.map(|kept| piece.entries = kept).is_some()
        });
        let file = self.files.len() - 1;
        let appended =
            write.entries.segments().iter().map(|entries| LocatedEntries { group, entries: entries.clone(), file });
        self.pieces.extend(appended);
        self.logs.insert(group, log);
    }

    /// In a frame of its own, since the store moves nothing along with a write that cuts the same log.
    fn move_piece(&mut self, choices: &mut Choices<'_>) {
        self.end_frame();
        let which = choices.pick(self.pieces.len());
        if let Some(LocatedEntries { group, entries, file }) = self.pieces.get_mut(which) {
            record::put_moved(&mut self.body, *group, entries.first_index(), entries.bytes());
            *file = self.files.len() - 1;
        }
        self.end_frame();
    }

    /// A checkpoint or moved entries that are nearly right, or any bytes.
    fn forge(&mut self, group: GroupId, choices: &mut Choices<'_>) {
        self.has_lied = true;
        let mut log = self.logs.get(&group).cloned().unwrap_or_default();
        match choices.pick(3) {
            0 => {
                log.log_start.index.0 = choices.number(log.log_start.index.0);
                log.last_index.0 = choices.number(log.last_index.0);
                record::put_checkpoint(&mut self.body, group, &log);
            }
            1 => {
                let first = LogIndex(choices.number(log.last_index.prev().0));
                if let Some(entries) = entries(first, Term(choices.number(log.last().term.0)), choices) {
                    record::put_moved(&mut self.body, group, first, entries.bytes());
                }
            }
            _ => self.body.put(choices.bytes(60)),
        }
    }

    fn begin_segment(&mut self) {
        let (number, previous_end) = (self.files.len() as u64 + 1, self.files.last().map_or(0, Vec::len) as u64);
        let title =
            Title { journal: JOURNAL, number, previous_end, previous: self.previous, owner: owner(), capacity: None };
        self.files.push(title.encode());
        for (group, log) in &self.logs {
            record::put_checkpoint(&mut self.body, *group, log);
        }
        self.end_frame();
    }

    fn end_frame(&mut self) {
        let segment = self.files.len() as u64;
        let file = self.files.last_mut().expect("a segment is begun first");
        let (body, at) = (std::mem::take(&mut self.body), file.len());
        let (header, checksum) =
            frame::seal(&body, FramePosition { journal: JOURNAL, segment, offset: at as u64 }, self.previous);
        file.extend(header);
        body.iter().for_each(|part| file.extend(part));
        file.resize(at + frame::size(body.len()), 0);
        self.previous = checksum;
    }

    /// Writes the files but for the `lost` oldest ones, and returns their numbers.
    fn save(&self, dir: &Path, lost: usize, damage: Option<Damage>) -> Vec<u64> {
        for (position, file) in self.files.iter().enumerate().skip(lost) {
            let mut file = file.clone();
            file.resize(file.len().next_multiple_of(PAGE), 0);
            if let Some(damage) = damage.filter(|damage| damage.file % self.files.len() == position) {
                file[damage.offset] ^= damage.bits;
            }
            fs::write(file::path_of(dir, position as u64 + 1), file).expect("there is room for it");
        }
        (lost as u64 + 1..=self.files.len() as u64).collect()
    }

    fn outlines(&self) -> BTreeMap<GroupId, Outline> {
        let mut logs = self.logs.clone();
        for piece in &self.pieces {
            logs.entry(piece.group).or_default().bytes += piece.entries.byte_len() as u64;
        }
        logs
    }

    fn entries(&self) -> Content {
        let mut content = Content::new();
        self.pieces.iter().for_each(|piece| note(&mut content, piece.group, &piece.entries));
        content
    }
}

/// A write that mostly fits the log.
fn write_after(log: &Outline, choices: &mut Choices<'_>) -> Write {
    let term = Term(log.hard_state.current_term.0.max(1) + u64::from(choices.chance(1, 4)));
    let voted_for = choices.chance(1, 8).then_some(NodeId(2));
    let hard_state = (term != log.hard_state.current_term).then_some(HardState { current_term: term, voted_for });
    let mut last = log.last_index;
    let log_start = choices.chance(1, 5).then(|| {
        let index = LogIndex(choices.number(log.log_start.index.0.saturating_add(2)));
        let held = log.term_at(index).filter(|_| !choices.chance(1, 8));
        last = if held.is_some() { last } else { index };
        SnapshotMeta { last: LogId::new(held.unwrap_or(term), index), membership: Membership::of_voters([NodeId(1)]) }
    });
    let truncate_from = choices.chance(1, 6).then(|| LogIndex(choices.number(last.0)));
    let first = truncate_from.map_or(last.next(), |from| from.min(last.next()));
    let first = if choices.chance(1, 16) { LogIndex(choices.number(first.0)) } else { first };
    let entries = entries(first, term, choices).map_or_default(Into::into);
    Write { seq: WriteSeq(1), hard_state, log_start, truncate_from, entries }
}

/// Up to three entries.
fn entries(first: LogIndex, term: Term, choices: &mut Choices<'_>) -> Option<Segment> {
    if choices.chance(1, 10) {
        let membership = Membership::of_voters([NodeId(2)]).encode();
        return Segment::pack(first, term, EntryKind::Membership, &[membership]);
    }
    let payloads: Vec<_> = (0..choices.between(0, 3)).map(|_| choices.bytes(2)).collect();
    Segment::pack(first, term, EntryKind::Command, &payloads)
}
