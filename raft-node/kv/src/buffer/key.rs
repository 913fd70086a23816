//! Keys that are quick to compare.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

/// Bytes of a key that are stored in place, and not behind a pointer.
const INLINE: usize = 24;

/// The first bytes of a key, as numbers. A pair of head and key compares as the key does, and mostly without a look at
/// the key, which is seldom in the processor's cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Head(u64, u64, u64);

impl Head {
    pub(super) fn of(key: &[u8]) -> Self {
        let head = head_of(key);
        Head(word(&head, 0), word(&head, 1), word(&head, 2))
    }
}

/// The beginning of a key, filled up with zeros.
fn head_of(key: &[u8]) -> [u8; INLINE] {
    let (mut head, length) = ([0; INLINE], key.len().min(INLINE));
    head[..length].copy_from_slice(&key[..length]);
    head
}

/// The eight bytes of `head` from `8 * at` on, as a number: it compares as they do.
#[inline]
fn word(head: &[u8; INLINE], at: usize) -> u64 {
    head[8 * at..].first_chunk().map_or(0, |word| u64::from_be_bytes(*word))
}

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
        let long = if key.len() > INLINE { key.into() } else { Box::default() };
        Key { head: head_of(key), length: key.len().min(INLINE) as u8, long }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        if self.long.is_empty() { &self.head[..usize::from(self.length)] } else { &self.long }
    }
}

impl Ord for Key {
    /// Keys compare as their bytes. Two heads may be equal although one key ends earlier, and the other has zeros
    /// there: the shorter one comes first.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // Word by word, each of them a comparison of numbers.
        for at in 0..INLINE / 8 {
            let (own, others) = (word(&self.head, at), word(&other.head, at));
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

/// Keys of lengths around those of a word and of a head, and keys that differ only where one ends.
#[cfg(test)]
pub(super) fn tricky_keys() -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    for length in [0, 1, 7, 8, 9, 23, 24, 25, 31, 40] {
        for last in [0, 1, 0x7f, 0x80, 0xff] {
            keys.push([vec![b'k'; length], vec![last]].concat());
            keys.push([vec![0; length], vec![last]].concat());
        }
        keys.push(vec![0xff; length]);
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_as_their_bytes() {
        let keys = tricky_keys();
        for a in &keys {
            assert_eq!(Key::new(a).bytes(), a.as_slice());
            for b in &keys {
                assert_eq!(Key::new(a).cmp(&Key::new(b)), a.cmp(b), "{a:?} {b:?}");
                assert_eq!((Head::of(a), a).cmp(&(Head::of(b), b)), a.cmp(b), "{a:?} {b:?}");
            }
        }
    }
}
