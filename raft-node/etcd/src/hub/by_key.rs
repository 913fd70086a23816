//! Some changes, sorted so that each watcher finds its own quickly.

use std::sync::Arc;

use bytes::Bytes;
use raft_node_kv::commands::{Change, KeyRange};

pub(super) struct ByKey {
    pub(super) changes: Vec<Arc<Change>>,
    /// The positions of the changes, in the order of their keys.
    order: Vec<usize>,
}

impl ByKey {
    pub(super) fn new(changes: Vec<Change>) -> Self {
        let mut order: Vec<_> = (0..changes.len()).collect();
        order.sort_unstable_by_key(|at| &changes[*at].current.key);
        ByKey { changes: changes.into_iter().map(Arc::new).collect(), order }
    }

    fn key(&self, at: usize) -> &Bytes {
        &self.changes[at].current.key
    }

    /// Each key that has changed, once.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.order.chunk_by(|a, b| self.key(*a) == self.key(*b)).map(|same| self.key(same[0]))
    }

    /// The changes of these keys from a revision on, in the order in which they were made.
    pub(super) fn of(&self, keys: &KeyRange, from: i64) -> Vec<Arc<Change>> {
        let rest = &self.order[self.order.partition_point(|at| *self.key(*at) < keys.start)..];
        let mut positions: Vec<_> = rest.iter().copied().take_while(|at| keys.contains(self.key(*at))).collect();
        positions.sort_unstable();
        let changes = positions.into_iter().map(|at| &self.changes[at]);
        changes.filter(|change| change.current.mod_revision >= from).cloned().collect()
    }
}

/// Memory that these changes take, roughly.
pub(super) fn bytes_of(changes: &[Arc<Change>]) -> usize {
    changes.iter().map(|change| change.bytes()).sum()
}
