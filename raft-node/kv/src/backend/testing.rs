//! What the store's unit tests may see of a backend, and do to it.

use std::sync::Arc;

use raft_core::{GroupId, SnapshotMeta};
use rocksdb::DB;

use super::Backend;
use crate::db::collector::Collector;

impl Backend {
    pub(crate) fn db(&self) -> &DB {
        &self.db
    }

    pub(crate) fn space(&self) -> GroupId {
        self.space
    }

    pub(crate) fn collector(&mut self) -> &mut Collector {
        &mut self.collector
    }

    pub(crate) fn is_in_value_cache(&self, key: &[u8]) -> bool {
        self.recent.get(key).is_some()
    }

    pub(crate) fn cached_values(&self) -> usize {
        self.value_cache.entries()
    }

    pub(crate) fn is_flush_urgent(&self) -> bool {
        self.flusher.is_urgent()
    }

    /// The bytes of each buffer.
    pub(crate) fn buffer_sizes(&self) -> impl Iterator<Item = usize> {
        self.flushing.iter().map(|it| it.bytes()).chain([self.active.bytes()])
    }

    pub(crate) fn set_write_buffer_bytes(&mut self, bytes: usize) {
        self.options.write_buffer_bytes = bytes;
    }

    /// Acts as if an empty buffer were being written, until [`abandon_flush`](Self::abandon_flush).
    pub(crate) fn fake_flush(&mut self) {
        self.flushing = Some(Arc::default());
    }

    /// The same with the active buffer.
    pub(crate) fn fake_flush_of_active(&mut self) {
        self.flushing = Some(Arc::new(std::mem::take(&mut self.active)));
    }

    pub(crate) fn abandon_flush(&mut self) {
        self.flushing = None;
    }

    /// The one step of a restore that makes `space` count on the disk.
    pub(crate) fn only_switch(&self, space: GroupId, meta: &SnapshotMeta) {
        self.switch(space, meta).unwrap();
    }
}
