//! The entries of the shards, and what they add up to for each node.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use raft_core::NodeId;
use raft_node_api::ShardId;
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ShardEntry;
use super::trie::Trie;

/// It is read as a [`Trie`], and stored as a plain map from ids to entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entries {
    by_id: Trie<Arc<ShardEntry>>,
    /// Invariant: the sums over `by_id`, for each node that some entry wants. So no choice of a node reads all entries.
    loads: BTreeMap<NodeId, Load>,
}

/// How many copies a node should have, and how many of them should lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) copies: usize,
    pub(crate) leads: usize,
}

impl Entries {
    pub(crate) fn load(&self, node: NodeId) -> Load {
        self.loads.get(&node).copied().unwrap_or_default()
    }

    /// Of the nodes that should have a copy.
    pub(crate) fn loads(&self) -> impl Iterator<Item = (NodeId, Load)> {
        self.loads.iter().map(|(node, load)| (*node, *load))
    }

    /// Adds or replaces an entry.
    pub(super) fn insert(&mut self, shard: ShardId, entry: ShardEntry) {
        for (place, node) in entry.wanted.iter().enumerate() {
            let load = self.loads.entry(*node).or_default();
            load.copies += 1;
            load.leads += usize::from(place == 0);
        }
        if let Some(old) = self.by_id.insert(shard, Arc::new(entry)) {
            self.subtract(&old);
        }
    }

    pub(super) fn remove(&mut self, shard: ShardId) -> Option<Arc<ShardEntry>> {
        self.by_id.remove(shard).inspect(|old| self.subtract(old))
    }

    fn subtract(&mut self, entry: &ShardEntry) {
        for (place, node) in entry.wanted.iter().enumerate() {
            let Load { copies, leads } = self.load(*node);
            match copies - 1 {
                0 => self.loads.remove(node),
                copies => self.loads.insert(*node, Load { copies, leads: leads - usize::from(place == 0) }),
            };
        }
    }
}

impl Deref for Entries {
    type Target = Trie<Arc<ShardEntry>>;

    fn deref(&self) -> &Self::Target {
        &self.by_id
    }
}

#[cfg(test)]
impl std::ops::Index<&ShardId> for Entries {
    type Output = ShardEntry;

    fn index(&self, shard: &ShardId) -> &ShardEntry {
        self.get(shard).unwrap()
    }
}

impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let mut map = out.serialize_map(Some(self.len()))?;
        self.iter().try_for_each(|(shard, entry)| map.serialize_entry(shard, &**entry))?;
        map.end()
    }
}

impl<'a> Deserialize<'a> for Entries {
    fn deserialize<D: Deserializer<'a>>(input: D) -> Result<Self, D::Error> {
        let mut entries = Entries::default();
        BTreeMap::deserialize(input)?.into_iter().for_each(|(shard, entry)| entries.insert(shard, entry));
        Ok(entries)
    }
}
