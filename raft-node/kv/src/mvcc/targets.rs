//! The records that the writes of a transaction replace. They are looked up once, when the transaction is checked.

use std::ops::Range;

use smallvec::SmallVec;

/// Where a key and its record are among the bytes.
struct Target {
    key: Range<usize>,
    record: Range<usize>,
}

/// For each put and delete of a transaction, in their order: the keys that it finds, with their records from before the
/// transaction. A few of these need no allocation.
///
/// No other write changes the key of a put, since that is [refused](crate::commands::Txn::check). But deletes may
/// overlap.
#[derive(Default)]
pub(super) struct Targets {
    bytes: SmallVec<u8, 256>,
    all: SmallVec<Target, 4>,
    /// Where the targets of each write end.
    ends: SmallVec<usize, 4>,
}

impl Targets {
    /// Adds a key to the present write.
    pub(super) fn add(&mut self, key: &[u8], stored: &[u8]) {
        let [key, record] = [key, stored].map(|part| {
            let start = self.bytes.len();
            self.bytes.extend_from_slice_copy(part);
            start..self.bytes.len()
        });
        self.all.push(Target { key, record });
    }

    /// Further keys belong to the next write.
    pub(super) fn end_write(&mut self) {
        self.ends.push(self.all.len());
    }

    /// The keys and records of the write with this number.
    pub(super) fn of_write(&self, number: usize) -> impl Iterator<Item = (&[u8], &[u8])> {
        let start = number.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        let targets = self.all[start..self.ends[number]].iter();
        targets.map(|Target { key, record }| (&self.bytes[key.clone()], &self.bytes[record.clone()]))
    }
}
