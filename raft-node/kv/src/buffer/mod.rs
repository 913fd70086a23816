//! Changes that are not in the database yet: a map in memory, written out in one piece.
//!
//! The Raft log is this store's write-ahead log, so nothing is lost if memory is. What the buffer saves is work: a key that is
//! written a thousand times between two flushes reaches RocksDB once, in order, off the path of the writes. (Measured: inserting
//! every change into RocksDB's own memtable took half of a node's CPU time under load.)

mod cache_lines;
mod key;
pub(super) mod list;
pub(super) mod recent;
pub(super) mod records;
mod tagged;
pub(super) mod value_cache;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::hash::BuildHasher;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use smallvec::SmallVec;

use key::{Head, Key};
use records::{BufferedChange, RecordOffset, Records, Update};
use tagged::Tagged;

/// Size from which a value is stored in a blob file, apart from its key, in bytes. It would have a block to itself
/// anyway.
pub(super) const LARGE_VALUE_BYTES: usize = 4 << 10;
/// Memory that a key takes besides its record, roughly, as long as the buffer has no `order`: its slot, its head, and a
/// copy of that while the buffer is written out.
pub(super) const OVERHEAD: usize = 112;
/// Scans that go through all keys of a buffer before these are sorted. Together they take about as long as that.
const UNSORTED_SCANS: usize = 8;
/// Most keys that are sorted in microseconds.
const QUICKLY_SORTED: usize = 256;
/// Records that are prefetched together.
pub(super) const AT_ONCE: usize = 32;

#[cfg(test)]
thread_local! {
    /// For each call of [`Buffer::prefetch`] on this thread: the records that it found.
    pub(super) static PREFETCHED: std::cell::RefCell<Vec<usize>> = const { std::cell::RefCell::new(Vec::new()) };
}

/// A key of a buffer, and its newest change there.
pub(super) type Changed<'a> = (&'a [u8], BufferedChange<'a>);

/// Merges the changes of two sources, both in the order of their keys. Of a key that is in both, the `newer` one counts.
pub(super) fn newest<'a>(
    newer: impl Iterator<Item = Changed<'a>>,
    older: impl Iterator<Item = Changed<'a>>,
) -> impl Iterator<Item = Changed<'a>> {
    let (mut newer, mut older) = (newer.peekable(), older.peekable());
    std::iter::from_fn(move || {
        let Some(&(key, _)) = newer.peek() else { return older.next() };
        older.next_if(|(old, _)| *old < key).or_else(|| {
            older.next_if(|(old, _)| *old == key);
            newer.next()
        })
    })
}

/// What the table knows of a key. It is small, so that the table stays in the processor's cache.
#[derive(Clone, Copy, Debug)]
struct Slot {
    /// Spares a look at each key when the table grows.
    hash: u32,
    place: RecordOffset,
    /// Its position in `heads`.
    number: u32,
}

/// The table chooses a bucket by the low bits of a hash, and tells keys apart by the highest ones.
fn widened(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

/// The newest change of every key that was changed.
///
/// Puts and gets find their key by its hash. (Measured: in a sorted map, looking for the place of a put was an eighth
/// of a follower's CPU time under load.) `foldhash` is seeded, but does not protect against somebody who studies the
/// process: keys come from clients that may do everything anyway.
///
/// Only scans need the order of the keys. It is made when there have been several, and kept up to date from then on.
///
/// Invariants: each key is once in `slots` and once in `heads`, both times with the place of its record. `order`, once
/// it is there, holds the same keys.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    slots: HashTable<Slot>,
    hasher: RandomState,
    /// Close together, for going through all keys: by their records that takes ten times as long.
    heads: Vec<(Head, RecordOffset)>,
    records: Records,
    /// The position of each key in `heads`.
    order: OnceLock<BTreeMap<Key, u32>>,
    scans: AtomicUsize,
    had_large_values: bool,
    had_deletes: bool,
    /// Bytes of `sessions`.
    session_bytes: usize,
    /// Sessions that have changed, encoded (`None`: ended); set when the buffer takes no more changes.
    sessions: Vec<(u64, Option<Vec<u8>>)>,
    pub(super) tagged: Tagged,
}

impl Buffer {
    /// An empty buffer to follow this one, with room for about as many keys: to grow, all keys have to be moved, while
    /// a write waits.
    pub(super) fn next(&self) -> Self {
        let room = self.slots.len().max(self.slots.capacity() / 2);
        let slots = HashTable::with_capacity(room);
        let heads = Vec::with_capacity(slots.capacity());
        // If it is going to be sorted anyway, then key by key, and not all at once while writes wait.
        let order = if self.scans.load(Relaxed) > UNSORTED_SCANS { BTreeMap::new().into() } else { OnceLock::new() };
        Buffer { slots, heads, order, tagged: self.tagged.next(), ..Buffer::default() }
    }

    /// Sets a key.
    pub(super) fn put(&mut self, key: &[u8], revision: u64, value: &[u8]) {
        self.had_large_values |= size_of_val(&revision) + value.len() >= LARGE_VALUE_BYTES;
        self.update(key, Some((revision, value)));
    }

    /// Notes that a key is gone.
    pub(super) fn delete(&mut self, key: &[u8]) {
        self.had_deletes = true;
        self.update(key, None);
    }

    fn update(&mut self, key: &[u8], update: Update<'_>) {
        let hash = self.hash(key);
        let Buffer { slots, heads, records, order, .. } = self;
        if let Some(slot) = slots.find_mut(widened(hash), |slot| slot.hash == hash && records.key(slot.place) == key) {
            if let Some(moved) = records.update(slot.place, key, update) {
                (slot.place, heads[slot.number as usize].1) = (moved, moved);
            }
        } else {
            let slot = Slot { hash, place: records.add(key, update), number: heads.len() as u32 };
            heads.push((Head::of(key), slot.place));
            slots.insert_unique(widened(hash), slot, |slot| widened(slot.hash));
            if let Some(order) = order.get_mut() {
                order.insert(Key::new(key), slot.number);
            }
        }
    }

    fn hash(&self, key: &[u8]) -> u32 {
        self.hasher.hash_one(key) as u32
    }

    /// The change of a key, if it has one here.
    pub(super) fn get(&self, key: &[u8]) -> Option<BufferedChange<'_>> {
        let hash = self.hash(key);
        let slot = self.slots.find(widened(hash), |slot| slot.hash == hash && self.records.key(slot.place) == key)?;
        Some(self.records.change(slot.place))
    }

    /// Brings the records of these keys into the processor's cache. For up to about [`AT_ONCE`] that are needed next.
    /// Returns how many of them it seems to have.
    ///
    /// A lookup waits for memory three times in a row: for slot, key and value. Here each step is a short loop over all
    /// keys, so that the processor waits for many of them at the same time.
    pub(super) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> usize {
        let hashes: SmallVec<u32, AT_ONCE> = keys.map(|key| self.hash(key)).collect();
        // To compare the keys would wait for their records. A wrong one is only loaded in vain.
        let slots = hashes.iter().filter_map(|&hash| self.slots.find(widened(hash), |slot| slot.hash == hash));
        let places: SmallVec<RecordOffset, AT_ONCE> = slots.map(|slot| slot.place).collect();
        #[cfg(test)]
        PREFETCHED.with_borrow_mut(|all| all.push(places.len()));
        self.records.prefetch(places.iter().copied(), self.average_record());
        places.len()
    }

    /// In bytes.
    fn average_record(&self) -> usize {
        self.records.bytes() / self.heads.len().max(1)
    }

    /// A key as it is compared.
    #[inline]
    fn ranked(&self, &(head, place): &(Head, RecordOffset)) -> (Head, &[u8]) {
        (head, self.records.key(place))
    }

    /// Whether a [`range`](Self::range) finds its first key in microseconds.
    pub(super) fn is_quick_to_scan(&self) -> bool {
        self.order.get().is_some() || self.len() <= QUICKLY_SORTED
    }

    /// Changes of the keys from `start` on and before `end`, in order.
    pub(super) fn range<'a>(&'a self, start: &[u8], end: Option<&'a [u8]>) -> impl Iterator<Item = Changed<'a>> {
        let is_seldom = self.scans.fetch_add(1, Relaxed) < UNSORTED_SCANS;
        let places: Box<dyn Iterator<Item = RecordOffset>> = if is_seldom && self.order.get().is_none() {
            let (start, end) = ((Head::of(start), start), end.map(|end| (Head::of(end), end)));
            let keys = self.heads.iter().map(|head| self.ranked(head)).zip(0usize..);
            // Only as many are sorted as are asked for.
            let mut heap: BinaryHeap<_> =
                keys.filter(|(key, _)| *key >= start && end.is_none_or(|end| *key < end)).map(Reverse).collect();
            Box::new(std::iter::from_fn(move || heap.pop().map(|Reverse((_, number))| self.heads[number].1)))
        } else {
            let all = || self.heads.iter().map(|&(_, place)| Key::new(self.records.key(place))).zip(0..).collect();
            let keys = self.order.get_or_init(all).range(Key::new(start)..);
            let keys = keys.take_while(move |(key, _)| end.is_none_or(|end| key.bytes() < end));
            Box::new(keys.map(|(_, number)| self.heads[*number as usize].1))
        };
        places.map(|place| (self.records.key(place), self.records.change(place)))
    }

    /// All changes, in the order of their keys. Unlike [`range`](Self::range), it never keeps that order for the next
    /// time.
    pub(super) fn in_order(&self) -> impl Iterator<Item = Changed<'_>> {
        let (mut heads, records) = (self.heads.clone(), &self.records);
        heads.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| records.key(a.1).cmp(records.key(b.1))));
        let average = self.average_record();
        (0..heads.len()).map(move |at| {
            if at % AT_ONCE == 0 {
                records.prefetch(heads[at..].iter().take(AT_ONCE).map(|(_, place)| *place), average);
            }
            (records.key(heads[at].1), records.change(heads[at].1))
        })
    }

    /// Sets the sessions that are written together with the changes, as they are after the last change, in the order
    /// of their ids.
    pub(super) fn set_sessions(&mut self, sessions: Vec<(u64, Option<Vec<u8>>)>) {
        self.session_bytes = sessions.iter().map(|(_, state)| 8 + state.as_ref().map_or(0, Vec::len)).sum();
        self.sessions = sessions;
    }

    pub(super) fn sessions(&self) -> &[(u64, Option<Vec<u8>>)] {
        &self.sessions
    }

    /// Memory it takes, in bytes, roughly.
    pub(super) fn bytes(&self) -> usize {
        self.record_bytes() + self.session_bytes + self.tagged.bytes() + self.len() * OVERHEAD
    }

    /// The part of [`bytes`](Self::bytes) that is keys and values.
    pub(super) fn record_bytes(&self) -> usize {
        self.records.bytes()
    }

    /// Whether a value for a blob file was put. It may have been replaced since.
    pub(super) fn had_large_values(&self) -> bool {
        self.had_large_values || self.tagged.had_large_values()
    }

    /// Whether a key was deleted. It may have been put again since.
    pub(super) fn had_deletes(&self) -> bool {
        self.had_deletes
    }

    /// Number of the keys that do not come after `last`, unless there are more than `most`.
    pub(super) fn keys_up_to(&self, last: &[u8], most: usize) -> Option<usize> {
        let last = (Head::of(last), last);
        let found = self.heads.iter().filter(|head| self.ranked(head) <= last).take(most + 1).count();
        (found <= most).then_some(found)
    }

    /// Number of keys.
    pub(super) fn len(&self) -> usize {
        self.heads.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.tagged.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::key::tricky_keys;
    use super::*;

    fn stored(revision: u64, value: &[u8]) -> Vec<u8> {
        [&revision.to_be_bytes(), value].concat()
    }

    /// Values grow and shrink, across the size from which they have blocks of their own.
    #[test]
    fn a_buffer_holds_what_a_map_would() {
        let (keys, mut random) = (tricky_keys(), SmallRng::seed_from_u64(1));
        let (mut buffer, mut model) = (Buffer::default(), BTreeMap::new());
        for revision in 1..=4000 {
            let [key, start, end] = [(); 3].map(|()| &keys[random.random_range(0..keys.len())][..]);
            let most = 1 << random.random_range(0..18);
            let value = vec![revision as u8; random.random_range(0..most)];
            let is_put = random.random_bool(0.8);
            if is_put {
                buffer.put(key, revision, &value);
            } else {
                buffer.delete(key);
            }
            model.insert(key, is_put.then(|| stored(revision, &value)));
            assert_eq!(buffer.get(start), model.get(start).map(Option::as_deref));
            if revision % 200 == 0 {
                let all = || model.iter().map(|(key, change)| (*key, change.as_deref()));
                assert!(buffer.in_order().eq(all()));
                let (start, end) = (start.min(end), (revision % 600 > 0).then_some(start.max(end)));
                let in_range = all().filter(|(key, _)| *key >= start && end.is_none_or(|end| *key < end));
                assert!(buffer.range(start, end).eq(in_range));
                assert_eq!(buffer.order.get().is_some(), revision / 200 > UNSORTED_SCANS as u64);
            }
        }
    }

    /// A slot has only 32 bits of the hash, so a full buffer is likely to have such a pair.
    #[test]
    fn keys_with_the_same_hash_are_told_apart() {
        let mut random = SmallRng::seed_from_u64(2);
        let (mut buffer, mut seen) = (Buffer::default(), BTreeMap::new());
        let [a, b] = loop {
            let key: [u8; 16] = random.random();
            if let Some(other) = seen.insert(buffer.hash(&key), key) {
                break [other, key];
            }
        };
        buffer.put(&a, 1, b"a");
        assert_eq!(buffer.get(&b), None);
        buffer.put(&b, 2, b"b");
        assert_eq!(
            [buffer.get(&a), buffer.get(&b)],
            [Some(Some(&stored(1, b"a")[..])), Some(Some(&stored(2, b"b")[..]))]
        );
    }

    #[test]
    fn a_buffer_takes_about_as_much_memory_as_it_says() {
        let mut buffer = Buffer::default();
        for key in 0..20_000u32 {
            if key % 2 == 0 {
                buffer.put(&key.to_be_bytes(), 1, b"value");
            } else {
                buffer.delete(&key.to_be_bytes());
            }
        }
        let heads = (buffer.heads.capacity() + buffer.heads.len()) * size_of::<(Head, RecordOffset)>();
        let (says, takes) = (buffer.bytes(), buffer.records.bytes() + buffer.slots.allocation_size() + heads);
        assert!(says.abs_diff(takes) < takes / 10, "{says} and {takes}");
        buffer.set_sessions(vec![(1, Some(vec![0; 5000])), (2, None)]);
        assert!(buffer.bytes() > says + 5000);
    }

    #[test]
    fn a_large_value_that_is_replaced_does_not_count_any_more() {
        let mut buffer = Buffer::default();
        buffer.put(b"key", 1, &vec![7; 100_000]);
        buffer.put(b"key", 2, b"short");
        assert!(buffer.bytes() < 1000);
    }

    #[test]
    fn a_key_that_is_changed_again_and_again_takes_no_more_room() {
        let mut buffer = Buffer::default();
        buffer.put(b"a", 1, b"eleven");
        let before = buffer.bytes();
        buffer.put(b"a", 2, b"one");
        buffer.delete(b"a");
        buffer.put(b"a", 4, b"twelve");
        assert_eq!((buffer.bytes(), buffer.get(b"a")), (before, Some(Some(&stored(4, b"twelve")[..]))));
    }

    #[test]
    fn a_buffer_is_sorted_from_the_start_as_long_as_scans_are_frequent() {
        let mut buffer = Buffer::default();
        for (scans, is_next_sorted) in [(UNSORTED_SCANS, false), (100, true), (100, true), (UNSORTED_SCANS, false)] {
            buffer.put(b"key", 1, b"");
            (0..scans).for_each(|_| assert_eq!(buffer.range(b"", None).count(), 1));
            buffer = buffer.next();
            assert_eq!(buffer.order.get().is_some(), is_next_sorted);
        }
    }

    #[test]
    fn keys_that_come_after_a_buffer_was_sorted_are_in_order_too() {
        let mut buffer = Buffer::default();
        buffer.put(b"a", 1, b"one");
        buffer.put(b"b", 2, b"two");
        buffer.delete(b"c");
        let keys = |buffer: &Buffer| buffer.range(b"b", None).map(|(key, _)| key.to_vec()).collect::<Vec<_>>();
        for _ in 0..=UNSORTED_SCANS {
            assert!(buffer.order.get().is_none(), "a few scans are not worth it");
            assert_eq!(keys(&buffer), [b"b", b"c"]);
        }
        assert!(buffer.order.get().is_some());
        buffer.put(b"bb", 7, b"");
        buffer.delete(b"b");
        assert_eq!(keys(&buffer), [&b"b"[..], b"bb", b"c"]);
    }
}
