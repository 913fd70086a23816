//! How many keys each block of neighbouring keys has, so that a count need not walk its whole range.
//!
//! The blocks are only in memory, and differ between nodes. A store that was opened or restored has one block, whose
//! count is not known. [`Mvcc::count_block`] divides that block step by step, and later each block that has grown. Every
//! change keeps the counts up to date. A count walks only those parts of its range that the blocks cannot answer for.
//!
//! A node also remembers how many keys are left after a page of a list, so that later pages need no count.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;

use super::Mvcc;
use super::scan::{SLICE_BYTES, SLICE_KEYS};
use super::work::Work;
use crate::backend::Backend;
use crate::base::error::KvError;
use crate::commands::{KEY_WORK, KeyRange, Range, SEARCH_WORK, Slice};

/// The keys of a new block, as long as the memory suffices. Tests cross many blocks.
const BLOCK_KEYS: u64 = if cfg!(test) { 2 } else { 128 };
/// A block is divided when it has more than so many times the keys of a new block.
const MAX_GROWTH: u64 = if cfg!(test) { 2 } else { 8 };
/// Earlier counts that a block keeps, for reads of older revisions.
const EARLIER_COUNTS: usize = if cfg!(test) { 3 } else { 8 };
/// Memory that a block takes at most besides its first key, roughly.
const BLOCK_BYTES: usize = 320;
/// Memory of all blocks, beyond which neighbours are merged.
const MAX_BYTES: usize = if cfg!(test) { 24 * BLOCK_BYTES } else { 16 << 20 };
/// The [work](Work) of adding a block's count.
const BLOCK_WORK: u64 = 16;
/// No key comes before this one.
const FIRST_KEY: Bytes = Bytes::from_static(&[0]);

/// The keys from one key on, up to the next block.
#[derive(Debug)]
struct KeyBlock {
    /// `None`: the keys have not been counted yet.
    count: Option<u64>,
    /// After this revision, no key of the block was created or deleted.
    since: i64,
    /// The values that `since` and `count` had before, oldest first.
    earlier: VecDeque<(i64, u64)>,
}

impl KeyBlock {
    fn new(count: Option<u64>, since: i64) -> Self {
        KeyBlock { count, since, earlier: VecDeque::new() }
    }

    fn count_at(&self, revision: i64) -> Option<u64> {
        if revision >= self.since {
            return self.count;
        }
        self.earlier.iter().rev().find(|(since, _)| revision >= *since).map(|(_, count)| *count)
    }

    /// Whether the block should be counted and divided, if new blocks have so many keys.
    fn is_due(&self, block_keys: u64) -> bool {
        self.count.is_none_or(|count| count > block_keys.saturating_mul(MAX_GROWTH))
    }
}

/// The beginning of a range: either whole blocks whose counts are known, or keys that have to be walked.
#[derive(Debug, Default)]
struct Part {
    count: Option<u64>,
    blocks: u64,
    /// Where the next part begins, if there is one.
    next: Option<Bytes>,
}

/// How the keys of a range are counted.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The keys of whole blocks.
    pub(super) known: u64,
    /// The rest of the range.
    pub(super) walks: Vec<KeyRange>,
}

#[derive(Debug)]
pub(super) struct Counts {
    /// By their first keys. Together they cover all keys.
    blocks: BTreeMap<Bytes, KeyBlock>,
    /// The memory of `blocks`.
    bytes: usize,
    /// The keys of a new block.
    block_keys: u64,
    /// No block before this key is [due](KeyBlock::is_due). `None`: no block at all is.
    due_from: Option<Bytes>,
}

impl Counts {
    /// For a store at this revision, whose keys have not been counted.
    pub(super) fn new(revision: i64) -> Self {
        let mut counts =
            Counts { blocks: BTreeMap::new(), bytes: 0, block_keys: BLOCK_KEYS, due_from: Some(FIRST_KEY) };
        counts.insert(FIRST_KEY, KeyBlock::new(None, revision));
        counts
    }

    /// The number of blocks.
    pub(super) fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// Must be called for each key that is created (1) or deleted (-1).
    pub(super) fn add(&mut self, key: &[u8], revision: i64, difference: i64) {
        let Some((start, block)) = self.blocks.range_mut::<[u8], _>((Unbounded, Included(key))).next_back() else {
            return;
        };
        if let Some(count) = block.count.filter(|_| block.since < revision) {
            if block.earlier.len() == EARLIER_COUNTS {
                block.earlier.pop_front();
            }
            block.earlier.push_back((block.since, count));
        }
        block.since = revision;
        block.count = block.count.and_then(|count| count.checked_add_signed(difference));
        if block.is_due(self.block_keys) && self.due_from.as_ref().is_none_or(|from| start < from) {
            self.due_from = Some(start.clone());
        }
    }

    fn insert(&mut self, start: Bytes, block: KeyBlock) {
        let bytes = BLOCK_BYTES + start.len();
        if self.blocks.insert(start, block).is_none() {
            self.bytes += bytes;
        }
    }

    fn first_part(&self, keys: &KeyRange, revision: i64) -> Part {
        let bound = keys.bound();
        let mut blocks = self.blocks.range::<[u8], _>((Included(&keys.start[..]), Unbounded)).peekable();
        let mut part = Part::default();
        while let Some((start, block)) = blocks.next_if(|(start, _)| keys.contains(start)) {
            let is_whole = bound.is_none_or(|end| blocks.peek().is_some_and(|(next, _)| next[..] <= *end));
            match (part.count, block.count_at(revision).filter(|_| is_whole)) {
                (_, count) if *start == keys.start => part.count = count,
                (Some(sum), Some(count)) => part.count = Some(sum + count),
                // One slice does not walk further than that.
                (None, None) if part.blocks * BLOCK_KEYS < SLICE_KEYS as u64 => {}
                _ => return Part { next: Some(start.clone()), ..part },
            }
            part.blocks += 1;
        }
        part
    }

    /// Adds up what the blocks know of a range, which is not one key. It counts the work of the walks' searches, too.
    pub(super) fn tally(&self, keys: &KeyRange, revision: i64, work: &mut Work) -> Tally {
        let mut tally = Tally::default();
        let mut next = Some(keys.start.clone());
        while let Some(start) = next {
            let rest = KeyRange { start, end: keys.end.clone() };
            let part = self.first_part(&rest, revision);
            work.add(BLOCK_WORK * part.blocks);
            let end = part.next.clone().unwrap_or(rest.end);
            match (part.count, tally.walks.last_mut()) {
                (Some(count), _) => tally.known += count,
                (None, Some(last)) if last.end == rest.start => last.end = end,
                (None, _) => {
                    work.add(SEARCH_WORK);
                    tally.walks.push(KeyRange { start: rest.start, end });
                }
            }
            next = part.next;
        }
        tally
    }

    /// A key before which a range has more than so many keys, if the blocks know one.
    pub(super) fn behind(&self, keys: &KeyRange, revision: i64, count: u64, work: &mut Work) -> Option<Bytes> {
        let blocks = self.blocks.range::<[u8], _>((Included(&keys.start[..]), Unbounded));
        let mut sum = 0;
        for (start, block) in blocks.take_while(|(start, _)| keys.contains(start)) {
            if sum > count {
                return Some(start.clone());
            }
            work.add(BLOCK_WORK);
            sum += block.count_at(revision).unwrap_or(0);
        }
        None
    }

    /// The first key of the first block that is [due](KeyBlock::is_due).
    fn first_due(&mut self) -> Option<Bytes> {
        let mut blocks = self.blocks.range(self.due_from.take()?..);
        self.due_from = blocks.find(|(_, block)| block.is_due(self.block_keys)).map(|(start, _)| start.clone());
        self.due_from.clone()
    }

    /// Replaces the block at `start` by the blocks that were `counted` in it, and by one for the `rest` of its keys.
    fn divide(&mut self, start: &Bytes, counted: Vec<(Bytes, u64)>, rest: Option<Bytes>) {
        let Some(&KeyBlock { count, since, .. }) = self.blocks.get(start) else { return };
        if let Some(rest) = rest {
            let passed = counted.iter().map(|(_, count)| count).sum();
            self.insert(rest, KeyBlock::new(count.and_then(|count| count.checked_sub(passed)), since));
        }
        for (start, count) in counted {
            self.insert(start, KeyBlock::new(Some(count), since));
        }
        if self.bytes > MAX_BYTES {
            self.merge_neighbours();
            while self.bytes > MAX_BYTES / 2 && self.blocks.len() > 2 {
                self.block_keys = self.block_keys.saturating_mul(2);
                self.merge_neighbours();
            }
        }
    }

    /// Merges blocks that together have no more keys than a new one.
    fn merge_neighbours(&mut self) {
        self.bytes = 0;
        for (start, block) in std::mem::take(&mut self.blocks) {
            if let Some(last) = self.blocks.values_mut().next_back()
                && let Some((before, count)) = last.count.zip(block.count)
                && before + count <= self.block_keys
            {
                *last = KeyBlock::new(Some(before + count), last.since.max(block.since));
            } else {
                self.insert(start, block);
            }
        }
    }
}

impl Mvcc {
    /// Counts and divides the first block that is due, or its beginning if it is long. Returns whether there was one.
    pub(crate) fn count_block(&mut self, backend: &Backend) -> Result<bool, KvError> {
        let counts = &mut self.counts;
        let Some(start) = counts.first_due() else { return Ok(false) };
        let end = counts.blocks.range::<Bytes, _>((Excluded(&start), Unbounded)).next().map(|(end, _)| &end[..]);
        let mut counted = vec![(start.clone(), 0)];
        let (mut keys, mut bytes) = (0, 0);
        let rest = backend.walk_keys((&start, end), &[], |key, stored| {
            if keys >= SLICE_KEYS || bytes >= SLICE_BYTES {
                return Ok(Break(Bytes::copy_from_slice(key)));
            }
            keys += 1;
            bytes += key.len() + stored.len();
            match counted.last_mut() {
                Some((_, count)) if *count < counts.block_keys => *count += 1,
                _ => counted.push((Bytes::copy_from_slice(key), 1)),
            }
            Ok(Continue(()))
        })?;
        counts.divide(&start, counted, rest);
        Ok(true)
    }

    /// A [slice](Self::slice) for a query. If only the count is wanted, the slice passes over whole blocks.
    pub(super) fn query_slice(&self, backend: &Backend, range: &Range, work: &mut Work) -> Result<Slice, KvError> {
        if !range.count_only || range.keys.is_one() {
            return self.slice(backend, range, work);
        }
        let revision = if range.revision > 0 { range.revision } else { self.state.revision };
        let enough = work.done() + KEY_WORK * SLICE_KEYS as u64;
        let mut next = Some(range.keys.start.clone().max(FIRST_KEY));
        let mut count = 0;
        while let Some(start) = next.take_if(|_| work.done() < enough) {
            let mut keys = KeyRange { start, end: range.keys.end.clone() };
            let part = self.counts.first_part(&keys, revision);
            work.add(BLOCK_WORK * part.blocks);
            if let Some(known) = part.count {
                count += known;
                next = part.next;
            } else {
                keys.end = part.next.clone().unwrap_or(keys.end);
                let walked = self.slice(backend, &Range { revision, count_only: true, ..Range::of(keys) }, work)?;
                count += walked.count;
                next = walked.next.or(part.next);
            }
        }
        Ok(Slice { revision, items: Vec::new(), count, next })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u32) -> Bytes {
        Bytes::copy_from_slice(&(number + 1).to_be_bytes())
    }

    /// Appends so many blocks with this count each, and checks the memory after each.
    fn append(counts: &mut Counts, blocks: u32, count: u64) {
        let mut start = FIRST_KEY;
        for number in 0..blocks {
            counts.divide(&start, vec![(start.clone(), count)], Some(key(number)));
            start = key(number);
            let bytes: usize = counts.blocks.keys().map(|start| BLOCK_BYTES + start.len()).sum();
            assert!(counts.bytes == bytes && bytes <= MAX_BYTES, "{} and {bytes}", counts.bytes);
        }
    }

    #[test]
    fn blocks_grow_when_their_memory_is_used_up() {
        let mut counts = Counts::new(1);
        append(&mut counts, 1000, BLOCK_KEYS);
        let part = counts.first_part(&KeyRange::ALL, 1);
        assert_eq!((part.count, part.next), (Some(1000 * BLOCK_KEYS), Some(key(999))));
        assert!(part.blocks > 4, "{}", part.blocks);
    }

    #[test]
    fn empty_blocks_make_room_without_making_new_ones_larger() {
        let mut counts = Counts::new(1);
        append(&mut counts, 1000, 0);
        assert_eq!(counts.block_keys, BLOCK_KEYS);
    }

    #[test]
    fn a_merged_block_does_not_answer_for_the_time_before_either_half_changed() {
        let mut counts = Counts::new(1);
        counts.divide(&FIRST_KEY, vec![(FIRST_KEY, 1), (key(5), 0)], None);
        counts.add(&key(6), 2, 1);
        let count_at = |counts: &Counts, revision| counts.first_part(&KeyRange::ALL, revision).count;
        assert_eq!([1, 2].map(|revision| count_at(&counts, revision)), [Some(1), Some(2)]);
        counts.merge_neighbours();
        assert_eq!([1, 2].map(|revision| count_at(&counts, revision)), [None, Some(2)]);
    }
}
