//! The names of shards, and of their groups.

use std::fmt;

use raft_core::GroupId;
use serde::{Deserialize, Serialize};

/// The name of a shard. The application chooses it. The id of a deleted shard cannot be used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardId(pub u32);

impl ShardId {
    /// In a request, this stands for the generation that the shard has now.
    pub const ANY_GENERATION: u32 = u32::MAX;

    /// The shard of a `key` among the shards 0 to `count` − 1: the CRC-32C of its bytes, modulo `count`. This never changes,
    /// so every version and every language finds the same shard.
    ///
    /// For a `count` of 0 the result is `ShardId(u32::MAX)`, which is outside every such range.
    pub fn for_key(key: impl AsRef<[u8]>, count: u32) -> ShardId {
        ShardId(crc32c::crc32c(key.as_ref()).checked_rem(count).unwrap_or(u32::MAX))
    }

    /// The Raft group of one generation of the shard. Generations count from 1, and a recovery begins a higher one.
    ///
    /// Its number is generation · 2^32 + shard, and names its directories. Logs call it `shard 3 (generation 1)`.
    pub fn group(self, generation: u32) -> GroupId {
        GroupId(u64::from(generation) << 32 | u64::from(self.0))
    }

    /// What a caller names as the group if it does not know the generation.
    pub fn any_generation(self) -> GroupId {
        self.group(Self::ANY_GENERATION)
    }

    /// The shard and the generation of a group. `None` for a group that is no shard, such as the home group.
    pub fn of(group: GroupId) -> Option<(ShardId, u32)> {
        let generation = (group.0 >> 32) as u32;
        (generation > 0).then_some((ShardId(group.0 as u32), generation))
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored keys depend on these values. The first two are published check values of CRC-32C.
    #[test]
    fn the_shard_of_a_key_never_changes() {
        assert_eq!(ShardId::for_key("123456789", u32::MAX), ShardId(0xe306_9283));
        assert_eq!(ShardId::for_key([0; 32], u32::MAX), ShardId(0x8a91_36aa));
        for (count, shard) in [(1, 0), (8, 3), (1000, 755), (0, u32::MAX)] {
            assert_eq!(ShardId::for_key("123456789", count), ShardId(shard), "{count}");
        }
        assert_eq!(ShardId::for_key("", 8), ShardId(0));
    }

    #[test]
    fn a_group_names_its_shard_and_generation() {
        assert_eq!(ShardId(7).group(2), GroupId(0x2_0000_0007));
        assert_eq!(ShardId::of(ShardId(u32::MAX).group(1)), Some((ShardId(u32::MAX), 1)));
        assert_eq!(ShardId::of(GroupId::FIRST), None);
    }

    #[test]
    fn logs_and_errors_name_the_shard_and_directories_keep_the_number() {
        let cases = [
            (GroupId(7), "7", "group 7", "7"),
            (ShardId(3).group(1), "shard 3 (generation 1)", "shard 3 (generation 1)", "4294967299"),
            (ShardId(0).any_generation(), "shard 0", "shard 0", "18446744069414584320"),
        ];
        for (group, in_logs, in_errors, in_paths) in cases {
            assert_eq!(group.name().to_string(), in_logs);
            assert_eq!(format!("{:#}", group.name()), in_errors);
            assert_eq!(group.to_string(), in_paths);
        }
    }
}
