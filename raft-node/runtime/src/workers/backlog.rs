//! The writes that wait for the disk, and which of them share the next sync.

use std::collections::VecDeque;
use std::time::Instant;

use foldhash::HashMap;
use raft_core::{Entries, GroupId, Write, WriteSeq};
use raft_net::Contention;

use crate::base::requests::request::Life;

/// Bytes of entries at which a batch is complete. After a disk has hung for a while, it must not be given gigabytes in
/// one piece.
const MAX_BATCH_BYTES: usize = 64 << 20;
/// Bytes of entries that one group may have in a batch while other groups write too. A larger entry is its whole share.
const SHARE_BYTES: usize = 1 << 20;

/// The writes that are in no batch yet, oldest first.
///
/// While several groups write, each gets only its [share](SHARE_BYTES) of a batch. So a small write waits for two shares
/// of a busy group at most: one in the batch that is being written, and one in its own. A group's writes stay in order.
#[derive(Default)]
pub(super) struct Backlog {
    writes: VecDeque<(Life, Write)>,
    /// Of the entries in `writes`.
    bytes: usize,
    contention: Contention,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) fn push(&mut self, life: Life, write: Write) {
        self.contention.note(life.group);
        self.bytes += write.entries.byte_len();
        self.writes.push_back((life, write));
    }

    /// Moves the next writes into `batch`, and lists in `complete` what to report when that is durable.
    ///
    /// For a part of a write, that is the write before it. The core takes the repeated report as a sign that the disk works.
    pub(super) fn take(&mut self, batch: &mut Vec<(GroupId, Write)>, complete: &mut Vec<(Life, WriteSeq)>) {
        let is_limited = self.bytes > SHARE_BYTES && self.contention.is_contended(Instant::now());
        self.fill(is_limited, batch, complete);
    }

    /// Like [`take`](Self::take), but without shares, which only cost syncs while no further write is pushed.
    pub(super) fn drain(&mut self, batch: &mut Vec<(GroupId, Write)>, complete: &mut Vec<(Life, WriteSeq)>) {
        self.fill(false, batch, complete);
    }

    fn fill(&mut self, is_limited: bool, batch: &mut Vec<(GroupId, Write)>, complete: &mut Vec<(Life, WriteSeq)>) {
        let mut used = HashMap::<GroupId, usize>::default();
        let mut passed_over = Vec::new();
        let mut bytes = 0;
        while bytes < MAX_BATCH_BYTES
            && let Some((life, mut write)) = self.writes.pop_front()
        {
            if is_limited {
                let used = used.entry(life.group).or_default();
                let size = write.entries.byte_len();
                if *used > 0 && *used + size > SHARE_BYTES {
                    // The group's later writes must not overtake this one.
                    *used = SHARE_BYTES + 1;
                    passed_over.push((life, write));
                    continue;
                }
                *used += size;
                if let Some(head) = split_head(&mut write) {
                    bytes += head.entries.byte_len();
                    complete.push((life, WriteSeq(head.seq.0.saturating_sub(1))));
                    batch.push((life.group, head));
                    passed_over.push((life, write));
                    continue;
                }
            }
            bytes += write.entries.byte_len();
            complete.push((life, write.seq));
            batch.push((life.group, write));
        }
        self.bytes -= bytes;
        passed_over.into_iter().rev().for_each(|write| self.writes.push_front(write));
    }
}

/// Takes a share of the entries out of a `write` that has more, together with all its other changes. After a crash between
/// the two parts, the log is as if the rest of the entries had not arrived.
fn split_head(write: &mut Write) -> Option<Write> {
    if write.entries.byte_len() <= SHARE_BYTES {
        return None;
    }
    let entries = first_share(&write.entries);
    let last = entries.last_index().filter(|last| Some(*last) < write.entries.last_index())?;
    write.entries.skip_to(last.next());
    Some(Write {
        seq: write.seq,
        hard_state: write.hard_state.take(),
        log_start: write.log_start.take(),
        truncate_from: write.truncate_from.take(),
        entries,
    })
}

/// As many of the first entries as fit into a share, and at least one.
fn first_share(entries: &Entries) -> Entries {
    let mut share = Entries::new();
    let mut room = SHARE_BYTES;
    for segment in entries.segments() {
        let part = segment.prefix(room);
        let size = part.byte_len();
        // A part is refused if the segment before it was cut.
        if size > room && !share.is_empty() || share.push(part).is_err() {
            break;
        }
        room = room.saturating_sub(size);
    }
    share
}

#[cfg(test)]
mod tests {
    use raft_core::{EntryKind, HardState, LogIndex, Segment, Term};

    use super::*;

    const BUSY: u64 = 1;
    const QUIET: u64 = 2;
    /// Two such entries fit into a share, and three do not.
    const LARGE: usize = SHARE_BYTES * 2 / 5;

    /// A write whose entries begin at `first`, with a segment for each list of sizes. Its number is `first`, too.
    fn write(first: u64, segments: &[&[usize]]) -> Write {
        let mut entries = Entries::new();
        for sizes in segments {
            let payloads: Vec<_> = sizes.iter().map(|size| vec![0; *size]).collect();
            let index = entries.last_index().map_or(LogIndex(first), LogIndex::next);
            entries.push(Segment::pack(index, Term(1), EntryKind::Command, &payloads).unwrap()).unwrap();
        }
        Write { seq: WriteSeq(first), hard_state: None, log_start: None, truncate_from: None, entries }
    }

    fn push(backlog: &mut Backlog, group: u64, write: Write) {
        backlog.push(Life { group: GroupId(group), number: 1 }, write);
    }

    /// Groups, each with an index or the number of a write.
    type Listed = Vec<(u64, u64)>;

    /// The entries of the next batch, and the writes that it completes.
    fn take(backlog: &mut Backlog) -> (Listed, Listed) {
        let (mut batch, mut complete) = (Vec::new(), Vec::new());
        backlog.take(&mut batch, &mut complete);
        let entries =
            batch.iter().flat_map(|(group, write)| write.entries.iter().map(|entry| (group.0, entry.index.0)));
        (entries.collect(), complete.iter().map(|(life, seq)| (life.group.0, seq.0)).collect())
    }

    #[test]
    fn a_lone_group_has_all_its_writes_in_one_batch() {
        let mut backlog = Backlog::default();
        push(&mut backlog, BUSY, write(1, &[&[LARGE; 5]]));
        push(&mut backlog, BUSY, write(6, &[&[LARGE; 5]]));
        assert_eq!(take(&mut backlog).1, [(BUSY, 1), (BUSY, 6)]);
    }

    #[test]
    fn a_small_write_overtakes_the_backlog_of_another_group_but_not_that_of_its_own() {
        let mut backlog = Backlog::default();
        (1..=3).for_each(|first| push(&mut backlog, BUSY, write(first, &[&[LARGE]])));
        push(&mut backlog, BUSY, write(4, &[]));
        push(&mut backlog, QUIET, write(1, &[&[10]]));
        assert_eq!(take(&mut backlog).1, [(BUSY, 1), (BUSY, 2), (QUIET, 1)]);
        assert_eq!(take(&mut backlog).1, [(BUSY, 3), (BUSY, 4)]);
        assert!(backlog.is_empty() && backlog.bytes == 0);
    }

    #[test]
    fn a_large_write_is_split_and_is_complete_only_with_its_last_entry() {
        let mut backlog = Backlog::default();
        push(&mut backlog, BUSY, write(1, &[&[LARGE], &[LARGE, LARGE], &[10, 2 * SHARE_BYTES, 2 * SHARE_BYTES]]));
        push(&mut backlog, BUSY, write(7, &[]));
        push(&mut backlog, QUIET, write(1, &[&[10]]));
        assert_eq!(take(&mut backlog), (vec![(BUSY, 1), (BUSY, 2), (QUIET, 1)], vec![(BUSY, 0), (QUIET, 1)]));
        assert_eq!(take(&mut backlog), (vec![(BUSY, 3), (BUSY, 4)], vec![(BUSY, 0)]));
        assert_eq!(take(&mut backlog), (vec![(BUSY, 5)], vec![(BUSY, 0)]));
        assert_eq!(take(&mut backlog), (vec![(BUSY, 6)], vec![(BUSY, 1)]));
        assert_eq!(take(&mut backlog), (vec![], vec![(BUSY, 7)]));
    }

    /// A second truncation would delete the first part.
    #[test]
    fn only_the_first_part_of_a_write_has_its_other_changes() {
        let hard_state = Some(HardState { current_term: Term(1), voted_for: None });
        let mut rest = Write { hard_state, truncate_from: Some(LogIndex(4)), ..write(4, &[&[LARGE; 3]]) };
        let head = Write { hard_state, truncate_from: Some(LogIndex(4)), ..write(4, &[&[LARGE; 2]]) };
        assert_eq!(split_head(&mut rest), Some(head));
        assert_eq!(rest, Write { seq: WriteSeq(4), ..write(6, &[&[LARGE]]) });
    }

    #[test]
    fn groups_that_do_not_fit_into_a_batch_are_in_the_next() {
        let mut backlog = Backlog::default();
        let groups = (MAX_BATCH_BYTES / SHARE_BYTES) as u64 + 1;
        let share = write(1, &[&[SHARE_BYTES]]);
        (1..=groups).for_each(|group| push(&mut backlog, group, share.clone()));
        assert_eq!(take(&mut backlog).1.len() as u64, groups - 1);
        assert_eq!(take(&mut backlog).1, [(groups, 1)]);
    }
}
