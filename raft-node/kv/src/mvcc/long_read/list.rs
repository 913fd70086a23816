//! The ranges of a long read. Values are read last and in batches, and only those that the reply has.

use super::{Page, Prepared};
use crate::backend::{Layers, Source as _};
use crate::base::readers::{Allow, Halt, Sink, Size};
use crate::commands::{End, Failure, Field, KeyRange, KeySet, KeyValue, Range, RangeReply};
use crate::mvcc::past::Past;
use crate::mvcc::scan::{Item, RangeHead, SLICE_BYTES, SLICE_KEYS, Scanner, places_of, work_of};
use crate::mvcc::work::Work;

/// Reads the ranges of one request.
pub(super) struct Lister<'a> {
    read: &'a Prepared,
    work: Work,
    /// Most bytes of all replies, counted as in [`KeyValue::bytes`].
    most_bytes: usize,
    allow: Allow<'a>,
    /// Of the keys that the sinks have got, or are about to get.
    listed: Size,
    /// Where there is no key at the present revision. There may be many deleted keys, which each range would pass again.
    gaps: KeySet,
}

/// A range that is being scanned.
pub(super) struct RangeScan {
    /// The rest of the range.
    pub(super) rest: Range,
    past: Option<Past>,
    is_done: bool,
}

/// The memory that these items take now.
fn size_of(items: &[Item]) -> Size {
    let bytes = items.iter().map(|item| item.key_value.key.len() + item.key_value.value.len()).sum();
    Size { keys: items.len(), bytes }
}

/// The bytes of an item's value that have yet to be read.
fn unread_bytes(item: &Item) -> usize {
    item.place.map_or(0, |place| place.length as usize)
}

impl Prepared {
    /// The layers that have this revision.
    fn layers(&self, revision: i64) -> Layers<'_> {
        self.view.with(if revision > self.saved { &self.excerpt } else { &self.no_excerpt })
    }

    /// Lends a scanner for this revision.
    fn with_scanner<T>(&self, revision: i64, read: impl FnOnce(Scanner<'_, Layers<'_>>) -> T) -> T {
        let newest = if revision > self.saved { self.revision } else { self.saved };
        read(Scanner { source: &self.layers(revision), revision: newest, flushed: self.flushed })
    }
}

impl<'a> Lister<'a> {
    pub(super) fn new(read: &'a Prepared, work: Work, most_bytes: usize, allow: Allow<'a>) -> Self {
        Lister { read, work, most_bytes, allow, listed: Size::default(), gaps: KeySet::default() }
    }

    /// Begins a range whose revision has been checked.
    pub(super) fn begin(&self, range: Range) -> RangeScan {
        let revision = if range.revision > 0 { range.revision } else { self.read.revision };
        RangeScan { rest: Range { revision, ..range }, past: None, is_done: false }
    }

    /// Gives the sink the keys of a range whose revision has been checked. The reply has no keys.
    pub(super) fn list(&mut self, range: &Range, sink: &mut dyn Sink) -> Result<RangeReply, Halt> {
        let read = self.read;
        let mut cursor = self.begin(range.clone());
        let revision = cursor.rest.revision;
        let shortcut = Page::of(range, revision).and_then(|page| read.shortcuts.get(&page));
        let mut reply = RangeReply::default();
        if !range.count_only {
            if !range.is_in_key_order() {
                return self.list_sorted(cursor, sink);
            }
            if let Some(shortcut) = shortcut {
                cursor.rest.keys = shortcut.head(range);
            }
            reply = self.list_in_order(cursor, sink)?;
            if !reply.more || !read.wants_counts {
                return Ok(reply);
            }
        }
        reply.count = shortcut.map_or(0, |shortcut| shortcut.tally.known);
        let walks = shortcut.map_or(std::slice::from_ref(&range.keys), |shortcut| &shortcut.tally.walks);
        for keys in walks {
            let mut cursor = self.begin(Range { revision, count_only: true, ..Range::of(keys.clone()) });
            while let Some(found) = self.next(&mut cursor)? {
                reply.count += found.count;
                self.check(Size::default())?;
            }
        }
        Ok(reply)
    }

    /// Ends at the limit, and counts only the keys that it has passed.
    fn list_in_order(&mut self, mut cursor: RangeScan, sink: &mut dyn Sink) -> Result<RangeReply, Halt> {
        let mut wanted = cursor.rest.most_items();
        let mut reply = RangeReply::default();
        while !reply.more
            && let Some(RangeHead { mut items, count, .. }) = self.next(&mut cursor)?
        {
            reply.count += count;
            reply.more = items.len() > wanted;
            items.truncate(wanted);
            wanted -= items.len();
            if cursor.rest.limit > 0 {
                cursor.rest.limit = wanted.max(1) as u64;
            }
            self.give(items, cursor.rest.revision, sink)?;
        }
        Ok(reply)
    }

    fn list_sorted(&mut self, mut cursor: RangeScan, sink: &mut dyn Sink) -> Result<RangeReply, Halt> {
        let range = cursor.rest.clone();
        let sort = |items: &mut [Item]| items.sort_by(|a, b| range.compare(&a.key_value, &b.key_value));
        let mut reply = RangeReply::default();
        let mut kept = Vec::new();
        let mut size = Size::default();
        while let Some(RangeHead { mut items, count, .. }) = self.next(&mut cursor)? {
            reply.count += count;
            if range.sort_by == Field::Value {
                self.load(&mut items, range.revision)?;
            }
            size = size + size_of(&items);
            kept.append(&mut items);
            if kept.len() > range.most_items() {
                sort(&mut kept);
                kept.truncate(range.most_items());
                reply.more = true;
                size = size_of(&kept);
                self.work.add((kept.len() * KeyValue::OVERHEAD) as u64);
            }
            self.check(size)?;
        }
        sort(&mut kept);
        if range.keys_only {
            kept.iter_mut().for_each(|item| item.key_value.value.clear());
        }
        self.give(kept, range.revision, sink)?;
        Ok(reply)
    }

    /// The next slice of a range.
    pub(super) fn next(&mut self, cursor: &mut RangeScan) -> Result<Option<RangeHead>, Halt> {
        let RangeScan { rest, past, is_done } = cursor;
        if *is_done {
            return Ok(None);
        }
        let KeyRange { start, end } = rest.keys.clone();
        let has_gaps = rest.revision == self.read.revision && !rest.keys.is_one();
        match self.gaps.end_of(&start).filter(|_| has_gaps) {
            Some(End::Before(behind)) if rest.keys.contains(behind) => rest.keys.start = behind.clone(),
            Some(_) => return Ok(None),
            None => {}
        }
        let found = self.read.with_scanner(rest.revision, |scanner| scanner.scan(rest, past, &mut self.work))?;
        if has_gaps && found.count == 0 {
            self.gaps.insert(&KeyRange { start, end: found.next.clone().unwrap_or(end) });
        } else if let Some(first) = found.items.first().map(|item| &item.key_value.key)
            && has_gaps
            && !rest.has_filter()
            && *first > start
        {
            self.gaps.insert(&KeyRange { start, end: first.clone() });
        }
        match &found.next {
            Some(next) => rest.keys.start = next.clone(),
            None => *is_done = true,
        }
        Ok(Some(found))
    }

    /// Gives the items of a slice their values.
    pub(super) fn load(&mut self, items: &mut [Item], revision: i64) -> Result<(), Halt> {
        self.work.add(work_of(&places_of(items)));
        Ok(self.read.with_scanner(revision, |scanner| scanner.load(items))?)
    }

    /// Fails unless the read may go on, and keep so many keys besides those that it has listed.
    pub(super) fn check(&mut self, kept: Size) -> Result<(), Halt> {
        let size = self.listed + kept;
        self.work.left()?;
        if size.bytes + size.keys * KeyValue::OVERHEAD > self.most_bytes {
            return Err(Failure::ReplyTooLarge.into());
        }
        if self.read.view.is_closed() || !(self.allow)(size, self.work.done()) {
            return Err(Halt::Abandoned);
        }
        Ok(())
    }

    /// Gives items to the sink, with their values. These count before the first is read.
    fn give(&mut self, items: Vec<Item>, revision: i64, sink: &mut dyn Sink) -> Result<(), Halt> {
        let unread = Size { keys: 0, bytes: items.iter().map(unread_bytes).sum() };
        self.listed = self.listed + size_of(&items) + unread;
        let layers = self.read.layers(revision);
        let mut items = items.into_iter();
        loop {
            let batch = first_batch(items.as_slice());
            let (length, places) = (batch.len(), places_of(batch));
            self.work.add(work_of(&places));
            self.check(Size::default())?;
            let mut values = layers.values(&places)?.into_iter();
            for Item { mut key_value, place } in items.by_ref().take(length) {
                let inline = std::mem::take(&mut key_value.value);
                match place.and_then(|_| values.next()) {
                    Some(separate) => sink.push(key_value, separate.bytes()),
                    None => sink.push(key_value, &inline),
                }
            }
            if items.as_slice().is_empty() {
                return Ok(());
            }
        }
    }
}

/// The first items, whose values are read together.
fn first_batch(items: &[Item]) -> &[Item] {
    let mut bytes = 0;
    let fits = |item: &&Item| {
        let has_space = bytes < SLICE_BYTES;
        bytes += unread_bytes(item);
        has_space
    };
    &items[..items.iter().take(SLICE_KEYS).take_while(fits).count()]
}
