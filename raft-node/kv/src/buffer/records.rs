//! The memory of a [buffer](super::Buffer): keys and values, one after the other in large blocks.
//!
//! With an allocation for each value, a new key missed the processor's cache several times when it was put, and again
//! when it was freed. Here it is appended, and the blocks are freed whole.
//!
//! ```text
//! record   room u32 | length of the stored value u32 | key | stored value | rest of the room
//! ```
//!
//! A stored value is what [the database gets](crate::db::layout): the revision, and the user's value. That of a deleted key
//! is empty.

use super::cache_lines;
use crate::MAX_KEY_BYTES;

/// Size of a block, in bytes. An allocator would ask the kernel anew for each much larger one.
const BLOCK: usize = 64 << 10;
/// A record of more bytes than this has a block to itself. So less than a sixteenth of a shared one stays unused.
const LARGE: usize = BLOCK / 16;
/// A record with a block to itself keeps room for twice its stored value at most, or for twice this many bytes.
const SMALL: usize = 256;
/// Bytes of a record before its key.
const HEADER: usize = 8;

const _: () = assert!(BLOCK <= 1 << u16::BITS && MAX_KEY_BYTES < 1 << u16::BITS, "a `Place` can hold them");

/// Where a record begins. Valid for the [`Records`] that returned it, until the record is moved.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordOffset {
    block: u32,
    offset: u16,
    /// Length of the key, so that its slice can be made without a look at the record.
    key: u16,
}

/// The newest change of a key: its revision and value as the database stores them, or `None` if it was deleted.
pub(crate) type BufferedChange<'a> = Option<&'a [u8]>;

/// A change that is to be recorded: the log index of its command and the user's value, or `None` to delete the key.
pub(super) type Update<'a> = Option<(u64, &'a [u8])>;

/// Bytes that an update takes as a stored value.
fn stored_len(update: Update<'_>) -> usize {
    update.map_or(0, |(_, value)| size_of::<u64>() + value.len())
}

/// Records of keys. The memory of a small one is not reused for another key, nor freed before all others.
///
/// Invariant: no block grows beyond the capacity that it was made with.
#[derive(Debug, Default)]
pub(super) struct Records {
    blocks: Vec<Vec<u8>>,
    /// The block to which small records are added.
    shared: Option<usize>,
    /// Capacity of all blocks, but for what is still free in the shared one.
    bytes: usize,
}

impl Records {
    /// Adds a record with just enough room for this update.
    pub(super) fn add(&mut self, key: &[u8], update: Update<'_>) -> RecordOffset {
        self.add_with_room(key, update, stored_len(update), false)
    }

    /// `alone`: it gets a block to itself even if it is small.
    fn add_with_room(&mut self, key: &[u8], update: Update<'_>, room: usize, alone: bool) -> RecordOffset {
        let size = HEADER + key.len() + room;
        let number = if alone || size > LARGE { self.new_block(size) } else { self.shared_block_for(size) };
        let block = &mut self.blocks[number];
        let offset = block.len();
        // A value has far less than 4 GiB, and that many blocks fit into no memory.
        block.extend_from_slice([room, stored_len(update)].map(|length| (length as u32).to_ne_bytes()).as_flattened());
        block.extend_from_slice(key);
        if let Some((revision, value)) = update {
            block.extend_from_slice(&revision.to_be_bytes());
            block.extend_from_slice(value);
        }
        block.resize(offset + size, 0);
        self.bytes += size;
        let key = u16::try_from(key.len()).expect("the store has refused longer keys");
        RecordOffset { block: number as u32, offset: offset as u16, key }
    }

    /// Replaces the change in the record of `key`. Returns the record's new place, if it had to be moved.
    #[inline]
    pub(super) fn update(&mut self, place: RecordOffset, key: &[u8], update: Update<'_>) -> Option<RecordOffset> {
        let block = &mut self.blocks[place.block as usize];
        let ([room, _], stored) = (lengths(&block[usize::from(place.offset)..]), stored_len(update));
        let is_alone = HEADER + key.len() + room > LARGE || block.capacity() < BLOCK;
        if is_alone && (stored > room || room > 2 * stored.max(SMALL)) {
            self.bytes -= std::mem::take(block).len();
            // It stays alone. Otherwise a value that grows and shrinks in turn would leave a record behind each time.
            return Some(self.add_with_room(key, update, stored, true));
        }
        if stored > room {
            // With room to spare, or a value that grows bit by bit would leave a record behind each time. One that is
            // alone leaves none.
            let spacious = stored.max(room + room / 2);
            let alone = HEADER + key.len() + spacious > LARGE;
            return Some(self.add_with_room(key, update, if alone { stored } else { spacious }, alone));
        }
        let record = &mut block[usize::from(place.offset)..];
        record[HEADER - size_of::<u32>()..HEADER].copy_from_slice(&(stored as u32).to_ne_bytes());
        if let Some((revision, value)) = update {
            let (for_revision, for_value) = record[HEADER + key.len()..][..stored].split_at_mut(size_of::<u64>());
            for_revision.copy_from_slice(&revision.to_be_bytes());
            for_value.copy_from_slice(value);
        }
        None
    }

    /// Memory that the records take, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(super) fn key(&self, place: RecordOffset) -> &[u8] {
        &self.starting_at(place)[HEADER..][..usize::from(place.key)]
    }

    #[inline]
    pub(super) fn change(&self, place: RecordOffset) -> BufferedChange<'_> {
        let record = self.starting_at(place);
        let [_, stored] = lengths(record);
        (stored > 0).then(|| &record[HEADER + usize::from(place.key)..][..stored])
    }

    /// [Loads](cache_lines::load) the first `bytes` of these records.
    pub(super) fn prefetch(&self, places: impl Iterator<Item = RecordOffset>, bytes: usize) {
        cache_lines::load(places.map(|place| self.starting_at(place)).map(|rest| rest.get(..bytes).unwrap_or(rest)));
    }

    /// The rest of a record's block, from the record on.
    #[inline]
    fn starting_at(&self, place: RecordOffset) -> &[u8] {
        &self.blocks[place.block as usize][usize::from(place.offset)..]
    }

    /// Returns its number.
    fn new_block(&mut self, capacity: usize) -> usize {
        self.blocks.push(Vec::with_capacity(capacity));
        self.blocks.len() - 1
    }

    /// The number of a block that takes a small record of this `size` without growing.
    fn shared_block_for(&mut self, size: usize) -> usize {
        if let Some(shared) = self.shared {
            let free = BLOCK - self.blocks[shared].len();
            if size <= free {
                return shared;
            }
            self.bytes += free;
        }
        let number = self.new_block(BLOCK);
        *self.shared.insert(number)
    }
}

/// The two numbers of a record's header.
#[inline]
fn lengths(record: &[u8]) -> [usize; 2] {
    let (numbers, _) = record[..HEADER].as_chunks();
    std::array::from_fn(|at| u32::from_ne_bytes(numbers[at]) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &[u8] = b"key";

    /// A value whose record has this size.
    fn value(size: usize, byte: u8) -> Vec<u8> {
        vec![byte; size - HEADER - KEY.len() - size_of::<u64>()]
    }

    fn assert_counts_its_memory(records: &Records) {
        let free = records.shared.map_or(0, |shared| BLOCK - records.blocks[shared].len());
        assert_eq!(records.bytes() + free, records.blocks.iter().map(Vec::capacity).sum::<usize>());
    }

    /// Puts values of these sizes into one record. Returns the memory in the end.
    fn after(sizes: impl Iterator<Item = usize>) -> usize {
        let mut records = Records::default();
        let mut place = records.add(KEY, None);
        for size in sizes {
            let value = value(size, size as u8);
            place = records.update(place, KEY, Some((1, &value))).unwrap_or(place);
            assert!(records.change(place).is_some_and(|stored| stored[size_of::<u64>()..] == value));
            assert_counts_its_memory(&records);
        }
        records.bytes()
    }

    #[test]
    fn blocks_are_filled_to_the_brim_and_large_records_go_between() {
        for (size, blocks) in [(LARGE, 3), (LARGE - 1, 3), (LARGE + 1, 33), (32, 1)] {
            let mut records = Records::default();
            let places: Vec<_> = (0..33).map(|n| records.add(KEY, Some((n.into(), &value(size, n))))).collect();
            for (n, place) in (0..).zip(places) {
                let stored = [&u64::from(n).to_be_bytes()[..], &value(size, n)].concat();
                assert_eq!((records.key(place), records.change(place)), (KEY, Some(&stored[..])));
            }
            assert_eq!((records.blocks.len(), records.blocks[0].len() == BLOCK), (blocks, size == LARGE));
            assert_counts_its_memory(&records);
        }
    }

    #[test]
    fn a_value_that_grows_bit_by_bit_leaves_little_behind() {
        assert!(after(20..2000) < 5 * 2000);
        assert!(after(20..30_000) < 30_000 + 4 * LARGE);
    }

    #[test]
    fn a_value_that_grows_and_shrinks_in_turn_leaves_little_behind() {
        for sizes in [[2000, 3000, 3100], [50, 9000, 20], [3000, 100_000, 5000]] {
            let [once, often] = [3, 3000].map(|puts| after(sizes.into_iter().cycle().take(puts)));
            assert_eq!(once, often, "{sizes:?}");
        }
    }

    #[test]
    fn a_large_value_that_is_replaced_by_a_short_one_is_freed() {
        assert!(after([100_000, 50].into_iter()) < 100);
        assert!(after([100_000, 60_000].into_iter()) > 100_000, "half of its room is used");
    }
}
