//! A set of shard ids in the map.

use std::collections::BTreeSet;

use raft_node_api::ShardId;
use serde::ser::SerializeSeq as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::trie::Trie;

/// It is stored as a list of the ids, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ids(Trie<()>);

impl Ids {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "as in the standard collections")]
    pub(crate) fn contains(&self, shard: &ShardId) -> bool {
        self.0.contains_key(shard)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = ShardId> {
        self.0.keys().copied()
    }

    /// See [`Trie::differences`].
    pub(crate) fn differences(&self, other: &Self) -> BTreeSet<ShardId> {
        self.0.differences(&other.0)
    }

    pub(super) fn insert(&mut self, shard: ShardId) {
        self.0.insert(shard, ());
    }

    pub(super) fn remove(&mut self, shard: ShardId) {
        self.0.remove(shard);
    }
}

impl FromIterator<ShardId> for Ids {
    fn from_iter<I: IntoIterator<Item = ShardId>>(shards: I) -> Self {
        let mut ids = Ids::default();
        shards.into_iter().for_each(|shard| ids.insert(shard));
        ids
    }
}

impl Serialize for Ids {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let mut list = out.serialize_seq(Some(self.len()))?;
        self.iter().try_for_each(|shard| list.serialize_element(&shard))?;
        list.end()
    }
}

impl<'a> Deserialize<'a> for Ids {
    fn deserialize<D: Deserializer<'a>>(input: D) -> Result<Self, D::Error> {
        Ok(Vec::deserialize(input)?.into_iter().collect())
    }
}
