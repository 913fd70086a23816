//! The part of the map in the restore of a backup.

use std::collections::BTreeSet;

use raft_core::Term;
use raft_node_api::ShardId;
use serde::{Deserialize, Serialize};

use super::{Ids, MAX_IDS, MAX_SHARDS, Map, MapError};

/// The backup that was restored last, or is being restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restore {
    backup: u64,
    /// Its shards that are not in the map yet. An empty shard must not take their place.
    pub(crate) pending: Ids,
}

impl Map {
    pub(crate) fn is_to_be_restored(&self, shard: ShardId) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.pending.contains(&shard))
    }

    /// Whether the restore of this `backup` has begun, and is unfinished.
    pub(crate) fn is_restoring(&self, backup: u64) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.backup == backup && !restore.pending.is_empty())
    }

    /// The highest term that a shard has reported since the `older` map, if a backup was restored in this cluster. A restore
    /// takes the term from the clock, so a later restore has a higher one.
    pub(crate) fn restored_term(&self, older: &Map) -> Option<Term> {
        self.restore.as_ref()?;
        let term = |shard: ShardId| Some(self.shards.get(&shard)?.members.as_ref()?.term);
        self.changed_since(older).into_iter().filter_map(term).max()
    }

    pub(super) fn stop_restoring(&mut self, shard: ShardId) {
        if let Some(restore) = &mut self.restore {
            restore.pending.remove(shard);
        }
    }

    pub(super) fn begin_restore(
        &mut self,
        backup: u64,
        shards: BTreeSet<ShardId>,
        deleted: BTreeSet<ShardId>,
    ) -> Result<(), MapError> {
        match &self.restore {
            Some(restore) if restore.backup == backup => return Ok(()),
            Some(Restore { pending, .. }) => pending.iter().next().map_or(Ok(()), |id| Err(MapError::Restoring(id)))?,
            None => {}
        }
        shards.last().map_or(Ok(()), |last| self.check_in_range(*last))?;
        let unlisted = self.nodes.values().flat_map(|node| &node.unlisted).filter_map(|group| ShardId::of(*group));
        let present = self.shards.keys().copied().chain(unlisted.map(|(shard, _)| shard));
        // To take over the id of a deleted shard would delete a present one.
        let mut used = present.filter(|shard| shards.contains(shard) || deleted.contains(shard));
        if let Some(shard) = used.next().or_else(|| shards.iter().copied().find(|shard| self.deleted.contains(shard))) {
            return Err(MapError::Used(shard));
        }
        let all = self.shards.len() + shards.len();
        if all > MAX_SHARDS || all + self.deleted.len() + deleted.len() > MAX_IDS {
            return Err(MapError::Full);
        }
        deleted.into_iter().for_each(|shard| self.deleted.insert(shard));
        self.restore = Some(Restore { backup, pending: shards.into_iter().collect() });
        Ok(())
    }
}
