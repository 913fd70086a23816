//! Keys that are set only once, with their values: appended to large blocks, and sorted only when somebody needs that.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::key::{Head, Key};

/// Size of a block, in bytes. A larger entry has a block to itself.
const BLOCK: usize = 64 << 10;

/// Where a key and its value are in their block.
#[derive(Clone, Copy, Debug)]
struct Entry {
    offset: u32,
    key_length: u16,
    value_length: u32,
}

/// Entries that were appended one after the other.
#[derive(Clone, Debug, Default)]
struct Block {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
}

impl Block {
    fn item(&self, entry: Entry) -> (&[u8], &[u8]) {
        let (key, rest) = self.bytes[entry.offset as usize..].split_at(entry.key_length.into());
        (key, &rest[..entry.value_length as usize])
    }

    fn first_key(&self) -> Option<&[u8]> {
        self.entries.first().map(|entry| self.item(*entry).0)
    }

    fn last_key(&self) -> Option<&[u8]> {
        self.entries.last().map(|entry| self.item(*entry).0)
    }
}

/// Where an entry is in a list.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    block: u32,
    entry: u32,
}

/// Invariant: `order`, once it is there, holds all entries. No full block is empty.
#[derive(Debug, Default)]
pub(crate) struct List {
    /// These blocks never change, so that other threads can [share](Self::share) them. Beside each is the head of its
    /// last key, so that a search need not visit the block.
    full: Arc<Vec<(Head, Arc<Block>)>>,
    /// The block behind them, to which entries are added.
    open: Block,
    bytes: usize,
    /// Whether a key has come after a greater one. If not, the blocks are in order.
    is_unsorted: bool,
    order: OnceLock<BTreeMap<Key, Position>>,
    is_order_used: AtomicBool,
}

impl List {
    /// An empty list to follow this one. If it is likely to be sorted, then key by key, and not all at once while writes wait.
    pub(super) fn next(&self) -> Self {
        let order = if self.is_order_used.load(Relaxed) { BTreeMap::new().into() } else { OnceLock::new() };
        List { order, ..List::default() }
    }

    /// The list as it is now, for another thread. Only the open block is copied.
    pub(crate) fn share(&self) -> Self {
        let List { full, open, bytes, is_unsorted, .. } = self;
        List { full: full.clone(), open: open.clone(), bytes: *bytes, is_unsorted: *is_unsorted, ..List::default() }
    }

    /// Adds a key of less than 64 KiB that the list does not have. Its value comes in parts.
    pub(crate) fn append(&mut self, key: &[u8], value: &[&[u8]]) {
        if !self.is_unsorted {
            let last = self.open.last_key().or_else(|| self.full.last()?.1.last_key());
            self.is_unsorted = last.is_some_and(|last| last > key);
        }
        let value_length: usize = value.iter().map(|part| part.len()).sum();
        let size = key.len() + value_length;
        if self.open.bytes.len() + size > BLOCK {
            self.close_block();
        }
        let Block { bytes, entries } = &mut self.open;
        if entries.is_empty() {
            bytes.reserve_exact(size.max(BLOCK));
        }
        let position = Position { block: self.full.len() as u32, entry: entries.len() as u32 };
        let offset = bytes.len() as u32;
        entries.push(Entry { offset, key_length: key.len() as u16, value_length: value_length as u32 });
        bytes.extend_from_slice(key);
        value.iter().for_each(|part| bytes.extend_from_slice(part));
        self.bytes += size + size_of::<Entry>();
        if let Some(order) = self.order.get_mut() {
            order.insert(Key::new(key), position);
        }
        if size > BLOCK {
            self.close_block();
        }
    }

    fn close_block(&mut self) {
        if self.open.entries.is_empty() {
            return;
        }
        let next = Block { bytes: Vec::new(), entries: Vec::with_capacity(self.open.entries.len()) };
        let mut block = std::mem::replace(&mut self.open, next);
        if block.bytes.len() < BLOCK - BLOCK / 16 {
            block.bytes.shrink_to_fit();
        }
        block.entries.shrink_to_fit();
        let head = Head::of(block.last_key().unwrap_or_default());
        Arc::make_mut(&mut self.full).push((head, Arc::new(block)));
    }

    fn block(&self, number: usize) -> &Block {
        self.full.get(number).map_or(&self.open, |(_, block)| block)
    }

    fn item(&self, position: Position) -> (&[u8], &[u8]) {
        let block = self.block(position.block as usize);
        block.item(block.entries[position.entry as usize])
    }

    /// The positions from `first` on, in the order in which their entries were appended.
    fn positions(&self, first: Position) -> impl Iterator<Item = Position> {
        (first.block..=self.full.len() as u32).flat_map(move |block| {
            let start = if block == first.block { first.entry } else { 0 };
            (start..self.block(block as usize).entries.len() as u32).map(move |entry| Position { block, entry })
        })
    }

    fn order(&self) -> &BTreeMap<Key, Position> {
        self.is_order_used.store(true, Relaxed);
        let all = || self.positions(Position::default()).map(|at| (Key::new(self.item(at).0), at)).collect();
        self.order.get_or_init(all)
    }

    /// Where the keys from `start` on begin in a sorted list. That may be the end of the open block.
    fn search(&self, start: &[u8]) -> Position {
        let head = Head::of(start);
        let number = self
            .full
            .partition_point(|(last, block)| last.cmp(&head).then_with(|| block.last_key().cmp(&Some(start))).is_lt());
        let block = self.block(number);
        let entry = block.entries.partition_point(|entry| block.item(*entry).0 < start);
        Position { block: number as u32, entry: entry as u32 }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        if self.is_unsorted {
            return self.order().get(&Key::new(key)).map(|position| self.item(*position).1);
        }
        // Most keys that are looked for are older than the whole list.
        if self.first_key()? > key {
            return None;
        }
        let (found, value) = self.item(self.positions(self.search(key)).next()?);
        (found == key).then_some(value)
    }

    /// The key that was appended first.
    pub(super) fn first_key(&self) -> Option<&[u8]> {
        self.block(0).first_key()
    }

    /// The keys from `start` on with their values, in order.
    pub(crate) fn starting_at<'a>(&'a self, start: &[u8]) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let positions: Box<dyn Iterator<Item = Position>> = if self.is_unsorted {
            Box::new(self.order().range(Key::new(start)..).map(|(_, position)| *position))
        } else {
            Box::new(self.positions(self.search(start)))
        };
        positions.map(|position| self.item(position))
    }

    /// All keys with their values, in order. It does not keep that order for the next time.
    pub(super) fn in_order(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let appended = self.positions(Position::default());
        let positions: Box<dyn Iterator<Item = Position>> = if self.is_unsorted {
            let mut ranked: Vec<_> = appended.map(|position| (Head::of(self.item(position).0), position)).collect();
            ranked.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| self.item(a.1).0.cmp(self.item(b.1).0)));
            Box::new(ranked.into_iter().map(|(_, position)| position))
        } else {
            Box::new(appended)
        };
        positions.map(|position| self.item(position))
    }

    /// Number of keys.
    pub(crate) fn len(&self) -> usize {
        self.full.iter().map(|(_, block)| block.entries.len()).sum::<usize>() + self.open.entries.len()
    }

    /// Memory that it takes, roughly.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::seq::SliceRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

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
                let most = 1 << random.random_range(0..18);
                let value = vec![key[1]; random.random_range(0..most)];
                let (first, second) = value.split_at(value.len() / 3);
                let shared = list.share();
                list.append(key, &[first, second]);
                assert!(shared.get(key).is_none() && shared.in_order().count() == model.len());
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
