//! Keys that are set only once, with their values: appended to large blocks, and sorted only when somebody needs that.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::key::Key;

/// Size of a block, in bytes.
const BLOCK: usize = 64 << 10;
/// An entry of more bytes than this has a block to itself. So less than a sixteenth of a shared one stays unused.
const LARGE: usize = BLOCK / 16;

/// Where a key and its value are.
#[derive(Clone, Copy, Debug)]
struct Entry {
    block: u32,
    offset: u16,
    key_length: u16,
    value_length: u32,
}

/// Invariant: `order`, once it is there, holds all entries. No block grows beyond the capacity that it was made with.
#[derive(Debug, Default)]
pub(super) struct List {
    blocks: Vec<Vec<u8>>,
    /// The block to which small entries are added.
    shared: Option<usize>,
    entries: Vec<Entry>,
    bytes: usize,
    /// Whether a key has come after a greater one. If not, `entries` is the order.
    is_unsorted: bool,
    order: OnceLock<BTreeMap<Key, Entry>>,
    is_order_used: AtomicBool,
}

impl List {
    /// An empty list to follow this one. If it is likely to be sorted, then key by key, and not all at once while writes wait.
    pub(super) fn next(&self) -> Self {
        let order = if self.is_order_used.load(Relaxed) { BTreeMap::new().into() } else { OnceLock::new() };
        List { entries: Vec::with_capacity(self.entries.len()), order, ..List::default() }
    }

    /// Adds a key of less than 64 KiB that the list does not have. Its value comes in parts.
    pub(super) fn append(&mut self, key: &[u8], value: &[&[u8]]) {
        self.is_unsorted |= self.entries.last().is_some_and(|last| self.item(*last).0 > key);
        let value_length: usize = value.iter().map(|part| part.len()).sum();
        let size = key.len() + value_length;
        let number = self.block_for(size);
        let block = &mut self.blocks[number];
        let entry = Entry {
            block: number as u32,
            offset: block.len() as u16,
            key_length: key.len() as u16,
            value_length: value_length as u32,
        };
        block.extend_from_slice(key);
        value.iter().for_each(|part| block.extend_from_slice(part));
        self.entries.push(entry);
        self.bytes += size + size_of::<Entry>();
        if let Some(order) = self.order.get_mut() {
            order.insert(Key::new(key), entry);
        }
    }

    fn block_for(&mut self, size: usize) -> usize {
        let is_large = size > LARGE;
        if let Some(shared) = self.shared.filter(|shared| !is_large && self.blocks[*shared].len() + size < BLOCK) {
            return shared;
        }
        self.blocks.push(Vec::with_capacity(if is_large { size } else { BLOCK }));
        let number = self.blocks.len() - 1;
        if !is_large {
            self.shared = Some(number);
        }
        number
    }

    fn item(&self, entry: Entry) -> (&[u8], &[u8]) {
        let rest = &self.blocks[entry.block as usize][usize::from(entry.offset)..];
        let (key, rest) = rest.split_at(entry.key_length.into());
        (key, &rest[..entry.value_length as usize])
    }

    fn order(&self) -> &BTreeMap<Key, Entry> {
        self.is_order_used.store(true, Relaxed);
        self.order.get_or_init(|| self.entries.iter().map(|entry| (Key::new(self.item(*entry).0), *entry)).collect())
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        if self.is_unsorted {
            return self.order().get(&Key::new(key)).map(|entry| self.item(*entry).1);
        }
        // Most keys that are looked for are older than the whole list.
        if self.first_key()? > key {
            return None;
        }
        let at = self.entries.binary_search_by(|entry| self.item(*entry).0.cmp(key)).ok()?;
        Some(self.item(self.entries[at]).1)
    }

    /// The key that was appended first.
    pub(super) fn first_key(&self) -> Option<&[u8]> {
        self.entries.first().map(|entry| self.item(*entry).0)
    }

    /// The keys from `start` on with their values, in order.
    pub(super) fn starting_at<'a>(&'a self, start: &[u8]) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let entries: Box<dyn Iterator<Item = &Entry>> = if self.is_unsorted {
            Box::new(self.order().range(Key::new(start)..).map(|(_, entry)| entry))
        } else {
            Box::new(self.entries[self.entries.partition_point(|entry| self.item(*entry).0 < start)..].iter())
        };
        entries.map(|entry| self.item(*entry))
    }

    /// All keys with their values, in order. It does not keep that order for the next time.
    pub(super) fn in_order(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut items: Vec<_> = self.entries.iter().map(|entry| self.item(*entry)).collect();
        if self.is_unsorted {
            items.sort_unstable_by_key(|(key, _)| *key);
        }
        items.into_iter()
    }

    /// Memory that it takes, roughly.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::seq::SliceRandom as _;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    #[test]
    fn a_list_holds_what_a_map_would_in_whichever_order_the_keys_come() {
        let mut random = SmallRng::seed_from_u64(1);
        let mut list = List::default();
        for is_shuffled in [false, true, true, false] {
            let mut keys: Vec<_> = (0..300u16).map(u16::to_be_bytes).collect();
            if is_shuffled {
                keys.shuffle(&mut random);
            }
            let mut model = BTreeMap::new();
            for key in &keys {
                let most = 1 << random.random_range(0..15);
                let value = vec![key[1]; random.random_range(0..most)];
                let (first, second) = value.split_at(value.len() / 3);
                list.append(key, &[first, second]);
                model.insert(&key[..], value);
                let other = &random.random_range(0..300u16).to_be_bytes()[..];
                assert_eq!(list.get(other), model.get(other).map(Vec::as_slice));
                let all = || model.iter().map(|(key, value)| (*key, &value[..]));
                assert!(list.starting_at(other).take(5).eq(all().filter(|(key, _)| *key >= other).take(5)));
            }
            assert!(list.in_order().eq(model.iter().map(|(key, value)| (*key, &value[..]))));
            list = list.next();
            assert_eq!(list.order.get().is_some(), is_shuffled);
        }
    }
}
