//! Answering a scan with one page of keys.

use std::ops::ControlFlow::{Break, Continue};

use bytes::BytesMut;

use super::KvStore;
use crate::backend::Value;
use crate::base::error::KvError;
use crate::{Answer, Item, MAX_SCAN_BYTES, MAX_SCAN_ITEMS};

/// What a scan has found so far.
#[derive(Default)]
struct ScanPage {
    /// Key and value of each item.
    bytes: Vec<u8>,
    /// For each item: the length of its key, its revision, and the length of its value.
    items: Vec<(usize, u64, usize)>,
}

impl ScanPage {
    fn is_full(&self, limit: usize) -> bool {
        self.items.len() == limit || self.bytes.len() + self.items.len() * size_of::<u64>() >= MAX_SCAN_BYTES
    }

    fn add(&mut self, key: &[u8], revision: i64, value: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.items.push((key.len(), revision.cast_unsigned(), value.len()));
    }

    fn items(&self) -> impl Iterator<Item = Item<'_>> {
        let mut rest = &self.bytes[..];
        self.items.iter().map(move |&(key_length, revision, value_length)| {
            let item;
            (item, rest) = rest.split_at(key_length + value_length);
            let (key, value) = item.split_at(key_length);
            Item { key, revision, value }
        })
    }
}

impl KvStore {
    /// Answers a [`Query::Scan`](crate::Query::Scan).
    pub(super) fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        limit: u32,
        answer: &mut BytesMut,
    ) -> Result<(), KvError> {
        let (mut page, limit) = (ScanPage::default(), limit.min(MAX_SCAN_ITEMS) as usize);
        let more = self.backend.walk_keys((start, end), &[], |key, stored| {
            if page.is_full(limit) {
                return Ok(Break(()));
            }
            let record = self.backend.record(stored)?;
            match record.value {
                Value::Inline(value) => page.add(key, record.mod_revision, value),
                Value::Separate { .. } => page.add(key, record.mod_revision, &self.backend.value(record)?),
            }
            Ok(Continue(()))
        })?;
        Answer::Items { more: more.is_some(), items: page.items().collect() }.encode_to(answer);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
