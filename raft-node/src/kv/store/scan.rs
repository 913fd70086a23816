//! Answering a scan with one page of keys.

use std::ops::ControlFlow;

use bytes::BytesMut;

use super::KvStore;
use crate::kv::backend::Record;
use crate::kv::base::error::KvError;
use crate::kv::{Answer, Item, MAX_SCAN_BYTES, MAX_SCAN_ITEMS};

/// What a scan has found so far.
#[derive(Default)]
struct Page {
    /// Key, revision and value of each item.
    bytes: Vec<u8>,
    /// For each item: the lengths of its key, and of its revision and value.
    lengths: Vec<(usize, usize)>,
}

impl Page {
    /// Breaks off, without adding it, if the page has `limit` items or enough bytes.
    fn add(&mut self, key: &[u8], stored: &[u8], limit: usize) -> ControlFlow<()> {
        if self.lengths.len() == limit || self.bytes.len() >= MAX_SCAN_BYTES {
            return ControlFlow::Break(());
        }
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(stored);
        self.lengths.push((key.len(), stored.len()));
        ControlFlow::Continue(())
    }

    /// The keys, and their values as the database stores them.
    fn items(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.bytes[..];
        self.lengths.iter().map(move |&(key, stored)| {
            let item;
            (item, rest) = rest.split_at(key + stored);
            item.split_at(key)
        })
    }
}

impl KvStore {
    /// Answers a [`Query::Scan`](crate::kv::Query::Scan).
    pub(super) fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        limit: u32,
        answer: &mut BytesMut,
    ) -> Result<(), KvError> {
        let (mut page, limit) = (Page::default(), limit.min(MAX_SCAN_ITEMS) as usize);
        let more = self.backend.walk_keys((start, end), &[], |key, value| Ok(page.add(key, value, limit)))?.is_some();
        let mut items = Vec::with_capacity(page.lengths.len());
        for (key, stored) in page.items() {
            let Record { mod_revision, value, .. } = self.backend.record(stored)?;
            items.push(Item { key, revision: mod_revision.cast_unsigned(), value });
        }
        Answer::Items { more, items }.encode_to(answer);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
