//! Stores the shared parts of the map like plain values. Serde's feature `rc` would change every user's build.

pub(super) mod value {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<T: Serialize, S: Serializer>(value: &Arc<T>, out: S) -> Result<S::Ok, S::Error> {
        T::serialize(value, out)
    }

    pub(crate) fn deserialize<'a, T: Deserialize<'a>, D: Deserializer<'a>>(input: D) -> Result<Arc<T>, D::Error> {
        T::deserialize(input).map(Arc::new)
    }
}

pub(super) mod entries {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use raft_node_api::ShardId;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::map::ShardEntry;

    type Entries = BTreeMap<ShardId, Arc<ShardEntry>>;

    pub(crate) fn serialize<S: Serializer>(entries: &Entries, out: S) -> Result<S::Ok, S::Error> {
        out.collect_map(entries.iter().map(|(shard, entry)| (shard, &**entry)))
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<Entries, D::Error> {
        let plain = BTreeMap::<ShardId, ShardEntry>::deserialize(input)?;
        Ok(plain.into_iter().map(|(shard, entry)| (shard, Arc::new(entry))).collect())
    }
}
