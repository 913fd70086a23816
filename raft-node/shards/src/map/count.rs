//! The rules for the number of shards.

use std::collections::BTreeSet;

use raft_node_api::ShardId;

use super::{Map, MapError};

impl Map {
    /// Refuses an id that the stored number leaves out.
    pub(crate) fn check_in_range(&self, shard: ShardId) -> Result<(), MapError> {
        match self.shard_count {
            Some(count) if shard.0 >= count => Err(MapError::OutOfRange { shard, count }),
            _ => Ok(()),
        }
    }

    /// Checks that `count` is the stored number, or could become that.
    pub(crate) fn check_count(&self, count: u32) -> Result<(), MapError> {
        if let Some(stored) = self.shard_count {
            return (stored == count).ok_or(MapError::OtherCount { stored });
        }
        let pending = self.restore.iter().flat_map(|restore| restore.pending.iter());
        check_ids(count, &self.shards.keys().copied().chain(pending).collect(), |shard| self.deleted.contains(&shard))
    }
}

/// Checks that `shards` which were created without a number are none, or exactly those below `count` that were not deleted.
/// A missing one shows that the keys were spread over fewer shards.
pub(crate) fn check_ids(
    count: u32,
    shards: &BTreeSet<ShardId>,
    is_deleted: impl Fn(ShardId) -> bool,
) -> Result<(), MapError> {
    let Some(&last) = shards.last() else { return Ok(()) };
    if last.0 >= count {
        return Err(MapError::OutOfRange { shard: last, count });
    }
    let missing = (0..count).map(ShardId).find(|shard| !shards.contains(shard) && !is_deleted(*shard));
    missing.map_or(Ok(()), |shard| Err(MapError::Missing { shard, count }))
}
