//! Changes that are not in the database yet: a map in memory, written out in one piece.
//!
//! The Raft log is this store's write-ahead log, so nothing is lost if memory is. What the buffer saves is work: a key that is
//! written a thousand times between two flushes reaches RocksDB once, in order, off the path of the writes. (Measured: inserting
//! every change into RocksDB's own memtable took half of a node's CPU time under load.)

use std::borrow::Borrow;
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeSet, BinaryHeap, HashMap};
use std::hash::{Hash, Hasher};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use foldhash::fast::RandomState;

/// Memory that a key takes besides its bytes, roughly, as long as the buffer has no `order`.
pub(super) const OVERHEAD: usize = 128;
/// Half of the size, in bytes, up to which a value's memory is reused for a new value, however short that is. Larger
/// memory is reused only if the new value fills at least half of it.
const SMALL: usize = 512;
/// Bytes of a key that are stored in the map itself, and not behind a pointer.
const INLINE: usize = 24;
/// Scans that go through all keys of a buffer before these are sorted. Together they take about as long as that.
const UNSORTED_SCANS: usize = 8;

/// A key, with its first [`INLINE`] bytes in place. Most keys are short: comparing or copying them touches no other
/// memory.
///
/// Invariant: `head` is the beginning of the key, filled up with zeros; `long` is the whole key if it does not fit there, and empty otherwise.
#[derive(Clone, Debug)]
pub(super) struct Key {
    head: [u8; INLINE],
    /// Bytes of `head` that are part of the key.
    length: u8,
    long: Box<[u8]>,
}

impl Key {
    pub(super) fn new(key: &[u8]) -> Self {
        let mut head = [0; INLINE];
        let length = key.len().min(INLINE);
        head[..length].copy_from_slice(&key[..length]);
        let long = if key.len() > INLINE { key.into() } else { Box::default() };
        Key { head, length: length as u8, long }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        if self.long.is_empty() { &self.head[..usize::from(self.length)] } else { &self.long }
    }

    /// The eight bytes of `head` from `8 * at` on, as a number: it compares as they do.
    #[inline]
    fn word(&self, at: usize) -> u64 {
        self.head[8 * at..].first_chunk().map_or(0, |word| u64::from_be_bytes(*word))
    }

    /// Compares as the key does. With a copy of the head, most comparisons need no look into the map, which is larger
    /// than a processor's cache.
    fn with_head(&self) -> ([u64; INLINE / 8], &Key) {
        (std::array::from_fn(|at| self.word(at)), self)
    }
}

impl Ord for Key {
    /// Keys compare as their bytes. Two heads may be equal although one key ends earlier, and the other has zeros
    /// there: the shorter one comes first.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // Word by word, each of them a comparison of numbers.
        for at in 0..INLINE / 8 {
            let (own, others) = (self.word(at), other.word(at));
            if own != others {
                return own.cmp(&others);
            }
        }
        self.length.cmp(&other.length).then_with(|| match (self.long.is_empty(), other.long.is_empty()) {
            (true, true) => Ordering::Equal,
            _ => self.long.cmp(&other.long),
        })
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Key {}

/// So a long key can be looked for without a copy of it. Keys compare and hash as their bytes.
impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.bytes()
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.bytes().hash(state);
    }
}

/// The newest change of a key.
#[derive(Debug)]
pub(super) struct Change {
    /// Log index of the command that made it.
    pub(super) revision: u64,
    /// The value; `None` when the key was deleted.
    pub(super) value: Option<Vec<u8>>,
}

/// The newest change of every key that was changed.
///
/// Puts and gets find their key by its hash. (Measured: in a sorted map, looking for the place of a put was an eighth
/// of a follower's CPU time under load.) `foldhash` is seeded, but does not protect against somebody who studies the
/// process: keys come from clients that may do everything anyway.
///
/// Only scans need the order of the keys. It is made when there have been several, and kept up to date from then on.
///
/// Invariant: `order`, once it is there, holds the keys of `changes`.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    changes: HashMap<Key, Change, RandomState>,
    order: OnceLock<BTreeSet<Key>>,
    scans: AtomicUsize,
    bytes: usize,
    /// Sessions that have changed, encoded (`None`: ended); set when the buffer takes no more changes.
    sessions: Vec<(u64, Option<Vec<u8>>)>,
}

impl Buffer {
    /// An empty buffer to follow this one, with room for about as many keys: to grow, all keys have to be moved, while
    /// a write waits.
    pub(super) fn next(&self) -> Self {
        let room = self.changes.len().max(self.changes.capacity() / 2);
        let changes = HashMap::with_capacity_and_hasher(room, RandomState::default());
        // If it is going to be sorted anyway, then key by key, and not all at once while writes wait.
        let order = if self.scans.load(Relaxed) > UNSORTED_SCANS { BTreeSet::new().into() } else { OnceLock::new() };
        Buffer { changes, order, ..Buffer::default() }
    }

    /// Sets a key, in place if it is already here.
    pub(super) fn put(&mut self, key: &[u8], revision: u64, value: &[u8]) {
        if let Some(change) = self.changes.get_mut(key) {
            change.revision = revision;
            let old = change.value.get_or_insert_default();
            self.bytes = self.bytes - old.len() + value.len();
            if old.capacity() / 2 > value.len().max(SMALL) {
                // The old value's memory is much more than `bytes` would tell.
                *old = value.to_vec();
            } else {
                old.clear();
                old.extend_from_slice(value);
            }
        } else {
            self.insert(Key::new(key), Change { revision, value: Some(value.to_vec()) });
        }
    }

    /// Notes that a key is gone.
    pub(super) fn delete(&mut self, key: &[u8], revision: u64) {
        let gone = Change { revision, value: None };
        if let Some(change) = self.changes.get_mut(key) {
            let old = std::mem::replace(change, gone);
            self.bytes -= old.value.map_or(0, |value| value.len());
        } else {
            self.insert(Key::new(key), gone);
        }
    }

    /// Adds the change of a key that has none here yet.
    fn insert(&mut self, key: Key, change: Change) {
        self.bytes += key.bytes().len() + change.value.as_ref().map_or(0, Vec::len) + OVERHEAD;
        if let Some(order) = self.order.get_mut() {
            order.insert(key.clone());
        }
        self.changes.insert(key, change);
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Change> {
        self.changes.get(key)
    }

    /// Changes of the keys from `start` on and before `end`, in order.
    pub(super) fn range(&self, start: &[u8], end: Option<&[u8]>) -> impl Iterator<Item = (&[u8], &Change)> {
        let (start, end) = (Key::new(start), end.map(Key::new));
        let is_before_end = move |key: &&Key| end.as_ref().is_none_or(|end| *key < end);
        let is_seldom = self.scans.fetch_add(1, Relaxed) < UNSORTED_SCANS;
        let keys: Box<dyn Iterator<Item = &Key>> = if is_seldom && self.order.get().is_none() {
            let in_range = self.changes.keys().filter(|key| **key >= start).filter(is_before_end);
            // Only as many are sorted as are asked for.
            let mut heap: BinaryHeap<_> = in_range.map(|key| Reverse(key.with_head())).collect();
            Box::new(std::iter::from_fn(move || heap.pop().map(|Reverse((_, key))| key)))
        } else {
            let order = self.order.get_or_init(|| self.changes.keys().cloned().collect());
            Box::new(order.range(start..).take_while(is_before_end))
        };
        keys.filter_map(|key| Some((key.bytes(), self.changes.get(key)?)))
    }

    /// All changes, in the order of their keys. Unlike [`range`](Self::range), it never keeps that order for the next
    /// time.
    pub(super) fn in_order(&self) -> impl Iterator<Item = (&[u8], &Change)> {
        let mut changes: Vec<_> = self.changes.iter().map(|(key, change)| (key.with_head(), change)).collect();
        changes.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        changes.into_iter().map(|((_, key), change)| (key.bytes(), change))
    }

    /// Sets the sessions that are written together with the changes, as they are after the last change.
    pub(super) fn set_sessions(&mut self, sessions: Vec<(u64, Option<Vec<u8>>)>) {
        self.bytes += sessions.iter().map(|(_, state)| 8 + state.as_ref().map_or(0, Vec::len)).sum::<usize>();
        self.sessions = sessions;
    }

    pub(super) fn sessions(&self) -> &[(u64, Option<Vec<u8>>)] {
        &self.sessions
    }

    /// Memory it takes, in bytes, roughly.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys of lengths around those of a word and of `head`, and keys that differ only where one ends.
    #[test]
    fn keys_are_ordered_as_their_bytes() {
        let mut keys: Vec<Vec<u8>> = Vec::new();
        for length in [0, 1, 7, 8, 9, 23, 24, 25, 31, 40] {
            for last in [0, 1, 0x7f, 0x80, 0xff] {
                keys.push([vec![b'k'; length], vec![last]].concat());
                keys.push([vec![0; length], vec![last]].concat());
                keys.push(vec![0xff; length]);
            }
        }
        for a in &keys {
            assert_eq!(Key::new(a).bytes(), a.as_slice());
            for b in &keys {
                assert_eq!(Key::new(a).cmp(&Key::new(b)), a.cmp(b), "{a:?} {b:?}");
            }
        }
        let mut buffer = Buffer::default();
        keys.iter().for_each(|key| buffer.put(key, 1, b""));
        keys.sort();
        keys.dedup();
        assert_eq!(buffer.in_order().map(|(key, _)| key).collect::<Vec<_>>(), keys);
    }

    #[test]
    fn a_buffer_takes_no_more_memory_than_it_says() {
        let mut buffer = Buffer::default();
        buffer.put(b"key", 1, &vec![7; 100_000]);
        buffer.put(b"key", 2, b"short");
        let capacity = |buffer: &Buffer| buffer.get(b"key").unwrap().value.as_ref().unwrap().capacity();
        assert!(capacity(&buffer) <= 2 * SMALL + 1 && buffer.bytes() < 1000);
        buffer.set_sessions(vec![(1, Some(vec![0; 5000])), (2, None)]);
        assert!(buffer.bytes() > 5000);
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
    fn the_newest_change_counts_and_bytes_are_kept() {
        let mut buffer = Buffer::default();
        buffer.put(b"a", 1, b"one");
        buffer.put(b"b", 2, b"two");
        let both = buffer.bytes();
        buffer.put(b"a", 3, b"eleven");
        assert_eq!(buffer.bytes(), both + 3);
        buffer.delete(b"a", 4);
        assert_eq!(buffer.bytes(), both - 3);
        assert!(matches!(buffer.get(b"a"), Some(Change { revision: 4, value: None })));
        buffer.put(b"a", 5, b"one");
        buffer.delete(b"c", 6);
        assert_eq!(buffer.bytes(), both + 1 + OVERHEAD);
        let keys = |buffer: &Buffer| buffer.range(b"b", None).map(|(key, _)| key.to_vec()).collect::<Vec<_>>();
        for _ in 0..=UNSORTED_SCANS {
            assert!(buffer.order.get().is_none(), "a few scans are not worth it");
            assert_eq!(keys(&buffer), [b"b", b"c"]);
        }
        assert!(buffer.order.get().is_some());
        buffer.put(b"bb", 7, b"");
        buffer.delete(b"b", 8);
        assert_eq!(keys(&buffer), [&b"b"[..], b"bb", b"c"], "also what came after somebody had asked for the order");
        let in_order: Vec<_> = buffer.in_order().map(|(key, change)| (key, change.revision)).collect();
        assert_eq!(in_order, [(&b"a"[..], 5), (b"b", 8), (b"bb", 7), (b"c", 6)]);
    }
}
