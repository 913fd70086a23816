//! The typed facts that a node's status carries among its counters.
//!
//! The wire format of [`NodeStatus`] is fixed, so later facts travel in [`NodeStatus::metrics`], under the [`names`]
//! below. [`Facts::of`] decodes them. Code that decides something uses the typed fields; only code that writes, prints or
//! exports a counter uses its name.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_core::{LogIndex, NodeId, Term};

use crate::protocol::NodeStatus;

/// The names of the counters that more than one crate writes or reads. They are part of the protocol.
pub mod names {
    /// The founding id, once the node has one.
    pub const FOUNDING_ID: &str = "founding.id";
    /// The term of the last entry in the log.
    pub const LAST_TERM: &str = "log.last_term";
    /// In the home group of restored `Shards`: the highest term of a restored shard.
    pub const RESTORED_TERM: &str = "shards.restored_term";
    /// In the home group of `Shards`: the newest version of the map that the node's library knows.
    pub const MAP_VERSION: &str = "shards.map_version";
    /// The version that the map requires.
    pub const REQUIRED_MAP_VERSION: &str = "shards.required_map_version";
    /// The number of shards that the node's program sets, if it sets one.
    pub const SHARD_COUNT: &str = "shards.count";
    /// The number of shards in the map, once it is stored.
    pub const STORED_SHARD_COUNT: &str = "shards.stored_count";
    /// The CRL's time of issue, its number, and how many entries it has.
    pub const CRL_VERSION: [&str; 3] = ["crl.issued", "crl.number", "crl.entries"];
    /// Present while the node is not ready only for a reason that the cluster shares.
    pub const SHARED_PROBLEM: &str = "not_ready.shared";
    /// The CRC-32C of the address that the node advertises.
    pub const OWN_ADDRESS: &str = "address.own_crc32c";
    /// Present in etcd mode while the first peer URLs of all members have https.
    pub const ONLY_HTTPS: &str = "etcd.only_https_peers";

    /// The number of keys in the key-value store, once they are counted.
    pub const STORE_KEYS: &str = "store.keys";
    /// The size of the key-value store.
    pub const STORE_BYTES: &str = "store.size_bytes";
    /// The store's quota, if it has one.
    pub const STORE_QUOTA: &str = "store.quota_bytes";
    /// The bytes of the store that count against that quota.
    pub const STORE_QUOTA_USED: &str = "store.quota_used_bytes";
    /// When the node last sent a whole backup, in seconds since 1970; 0 if it has not since its start.
    pub const LAST_BACKUP: &str = "backup.finished";
    /// The free inodes of the node's disk. Present only while they limit its free space.
    pub const SCARCE_INODES: &str = "disk.scarce_inodes";
    /// 1 if the store keeps history, so that a delete alone frees no space.
    pub const HAS_HISTORY: &str = "history.on";

    /// The highest index at which a peer was found equal. Every node with a monitor has this counter.
    pub const DIGEST_INDEX: &str = "digest.index";
    /// Followed by the id of a peer that has diverged. The value is the index at which that was found.
    pub const DIFFERS_FROM: &str = "digest.differs_from.";

    /// The id of the last request for a checksum that the node has applied.
    pub const CHECKSUM_ID: &str = "checksum.id";
    /// The index of that request.
    pub const CHECKSUM_INDEX: &str = "checksum.index";
    /// The checksum, once it is computed.
    pub const CHECKSUM_VALUE: &str = "checksum.value";
    /// Present instead of the value if the application gives no checksum.
    pub const CHECKSUM_MISSING: &str = "checksum.missing";
    /// Present until a `Replica` has caught up after its start.
    pub const CHECKSUM_REPLAYING: &str = "checksum.replaying";

    /// The version of the application. Only a `Replica` and `Shards` have this counter.
    pub const APP_VERSION: &str = "app.version";
    /// The version of the application that its state requires.
    pub const APP_REQUIRED_VERSION: &str = "app.required_version";
    /// 1 if the application uses the agreed time.
    pub const APP_USES_TIME: &str = "app.uses_time";
    /// 1 once the agreed time is on.
    pub const APP_REQUIRES_TIME: &str = "app.requires_time";
    /// The node's clock in nanoseconds since the Unix epoch, if it uses the agreed time.
    pub const APP_CLOCK: &str = "app.clock_ns";
    /// The agreed time that an entry would get at the same moment, once the node has heard the clocks of a majority.
    pub const APP_TIME: &str = "app.time_ns";
    /// Present while a `Replica` restores a snapshot.
    pub const APP_RESTORING: &str = "app.restoring";
    /// Present if a `Replica` keeps changes: the last entry that it has applied, or 0 until it has fetched the changes that
    /// the other members have kept.
    pub const APP_CHANGES_THROUGH: &str = "app.changes_through";
}

/// What the counters of a status say about its node. A fact that the node does not report has its default value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Facts {
    /// The founding id that the node is bound to: the UUID of its cluster.
    pub founding_id: Option<u64>,
    /// The term of the last entry in its log.
    pub last_term: Term,
    /// The highest term of a shard that was restored from a backup. The home group is new in such a cluster, so its own term
    /// does not show the restore. Version 0.4.0 does not report it.
    pub restored_term: Term,
    /// In the home group of `Shards`: the newest version of the map that its library knows.
    pub map_version: u32,
    /// The version that its map requires.
    pub required_map_version: u32,
    /// The number of shards that its program sets.
    pub shard_count: Option<u32>,
    /// The number of shards that its map has stored.
    pub stored_shard_count: Option<u32>,
    /// When its CRL was issued, in seconds since 1970; the CRL's number; and how many entries it has. All are 0 without a
    /// CRL. Version 0.4.0 does not report them.
    pub crl_version: Option<[u64; 3]>,
    /// Whether it is not ready only because the whole cluster is short of space, or because its leader is not ready.
    pub has_shared_problem: bool,
    /// The CRC-32C of the address that it advertises, if it advertises one.
    pub address_crc: Option<u32>,
    /// In etcd mode: whether the first peer URLs of all members have https.
    pub has_only_https_peers: bool,
    /// Whether its state machine is the server's key-value store.
    pub is_store: bool,
    /// The version of the application, if the node is a `Replica` or has `Shards`.
    pub app_version: Option<u32>,
    /// The version of the application that its state requires. In a home group: the highest that a copy on the node requires.
    pub required_version: u32,
    /// Whether it can apply entries with the agreed time.
    pub uses_time: bool,
    /// Whether it has applied such an entry.
    pub requires_time: bool,
    /// What its clock showed, since the Unix epoch, if it uses the agreed time.
    pub clock: Option<Duration>,
    /// Whether a `Replica` is restoring a snapshot.
    pub is_restoring: bool,
    /// If a `Replica` keeps changes: the index up to which it has all that the members could give it. 0 while it fetches
    /// those. Version 0.4.0 does not report it.
    pub changes_through: Option<LogIndex>,
    /// Whether a `Replica` has yet to catch up after its start. Until then it skips requests for a checksum.
    pub is_replaying: bool,
    /// The last request for a checksum of its state that it has applied.
    pub checksum: Option<ChecksumProgress>,
    /// The peers that it knows to have applied other entries.
    pub diverged_peers: BTreeSet<NodeId>,
}

/// How far a node has got with a request for a checksum of its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChecksumProgress {
    /// The id that the requester has chosen.
    pub id: u32,
    /// The index of the request in the log.
    pub index: LogIndex,
    /// The checksum, once it is computed.
    pub value: Option<u64>,
    /// Whether there will be no value, because the application gives no checksum.
    pub is_unsupported: bool,
}

impl Facts {
    /// Decodes the counters of `status`.
    pub fn of(status: &NodeStatus) -> Self {
        let get = |name: &str| status.metrics.get(name).copied();
        let get_u32 = |name| u32::try_from(get(name)?).ok();
        let has = |name| get(name).is_some();
        let checksum = get_u32(names::CHECKSUM_ID).zip(get(names::CHECKSUM_INDEX));
        let diverged = status.metrics.keys().filter_map(|name| name.strip_prefix(names::DIFFERS_FROM)?.parse().ok());
        Facts {
            founding_id: get(names::FOUNDING_ID),
            last_term: Term(get(names::LAST_TERM).unwrap_or(0)),
            restored_term: Term(get(names::RESTORED_TERM).unwrap_or(0)),
            map_version: get_u32(names::MAP_VERSION).unwrap_or(0),
            required_map_version: get(names::REQUIRED_MAP_VERSION).unwrap_or(0).try_into().unwrap_or(u32::MAX),
            shard_count: get_u32(names::SHARD_COUNT),
            stored_shard_count: get_u32(names::STORED_SHARD_COUNT),
            crl_version: match names::CRL_VERSION.map(get) {
                [Some(issued_at), Some(number), Some(entries)] => Some([issued_at, number, entries]),
                _ => None,
            },
            has_shared_problem: has(names::SHARED_PROBLEM),
            address_crc: get_u32(names::OWN_ADDRESS),
            has_only_https_peers: has(names::ONLY_HTTPS),
            // Only the server and the library's replicas have a monitor.
            is_store: has(names::DIGEST_INDEX) && !has(names::APP_VERSION),
            // A version that is out of range admits no node: it offers the least, and requires the most.
            app_version: get(names::APP_VERSION).map(|version| version.try_into().unwrap_or(0)),
            required_version: get(names::APP_REQUIRED_VERSION).unwrap_or(0).try_into().unwrap_or(u32::MAX),
            uses_time: get(names::APP_USES_TIME) == Some(1),
            requires_time: get(names::APP_REQUIRES_TIME) == Some(1),
            clock: get(names::APP_CLOCK).map(Duration::from_nanos),
            is_restoring: has(names::APP_RESTORING),
            changes_through: get(names::APP_CHANGES_THROUGH).map(LogIndex),
            is_replaying: has(names::CHECKSUM_REPLAYING),
            checksum: checksum.map(|(id, index)| ChecksumProgress {
                id,
                index: LogIndex(index),
                value: get(names::CHECKSUM_VALUE),
                is_unsupported: has(names::CHECKSUM_MISSING),
            }),
            diverged_peers: diverged.map(NodeId).collect(),
        }
    }

    /// The progress of the request for a checksum with this `id`, if that is the last one that the node has applied.
    pub fn checksum_for(&self, id: u32) -> Option<ChecksumProgress> {
        self.checksum.filter(|checksum| checksum.id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names are spelled out, because other releases use them.
    #[test]
    fn counters_become_typed_facts() {
        const BEGUN: ChecksumProgress =
            ChecksumProgress { id: 7, index: LogIndex(9), value: None, is_unsupported: false };
        type Expected = fn(&mut Facts);
        let cases: &[(&str, Expected)] = &[
            ("", |_| {}),
            ("unknown=1 store.keys=5", |_| {}),
            ("founding.id=7", |facts| facts.founding_id = Some(7)),
            ("log.last_term=3", |facts| facts.last_term = Term(3)),
            ("shards.restored_term=4", |facts| facts.restored_term = Term(4)),
            ("shards.map_version=1", |facts| facts.map_version = 1),
            ("shards.required_map_version=1", |facts| facts.required_map_version = 1),
            ("shards.count=8", |facts| facts.shard_count = Some(8)),
            ("shards.stored_count=8", |facts| facts.stored_shard_count = Some(8)),
            ("crl.issued=1 crl.number=2 crl.entries=3", |facts| facts.crl_version = Some([1, 2, 3])),
            ("crl.issued=1 crl.number=2", |_| {}),
            ("not_ready.shared=1", |facts| facts.has_shared_problem = true),
            ("address.own_crc32c=5", |facts| facts.address_crc = Some(5)),
            ("etcd.only_https_peers=1", |facts| facts.has_only_https_peers = true),
            ("digest.index=0", |facts| facts.is_store = true),
            ("digest.index=0 app.version=0", |facts| facts.app_version = Some(0)),
            ("app.version=2", |facts| facts.app_version = Some(2)),
            ("app.version=4294967297", |facts| facts.app_version = Some(0)),
            ("app.required_version=2", |facts| facts.required_version = 2),
            ("app.required_version=4294967297", |facts| facts.required_version = u32::MAX),
            ("app.uses_time=1 app.requires_time=0", |facts| facts.uses_time = true),
            ("app.requires_time=1", |facts| facts.requires_time = true),
            ("app.clock_ns=1000000", |facts| facts.clock = Some(Duration::from_millis(1))),
            ("app.restoring=1", |facts| facts.is_restoring = true),
            ("app.changes_through=8", |facts| facts.changes_through = Some(LogIndex(8))),
            ("checksum.replaying=1", |facts| facts.is_replaying = true),
            ("checksum.id=7 checksum.index=9", |facts| facts.checksum = Some(BEGUN)),
            ("checksum.id=7 checksum.index=9 checksum.value=0", |facts| {
                facts.checksum = Some(ChecksumProgress { value: Some(0), ..BEGUN });
            }),
            ("checksum.id=7 checksum.index=9 checksum.missing=1", |facts| {
                facts.checksum = Some(ChecksumProgress { is_unsupported: true, ..BEGUN });
            }),
            ("digest.differs_from.2=9 digest.differs_from.10=9 digest.differs_from.x=9", |facts| {
                facts.diverged_peers = [NodeId(2), NodeId(10)].into();
            }),
        ];
        for (counters, expect) in cases {
            let pairs = counters.split_whitespace().map(|pair| pair.split_once('=').unwrap());
            let metrics = pairs.map(|(name, value)| (name.to_owned(), value.parse().unwrap())).collect();
            let mut expected = Facts::default();
            expect(&mut expected);
            assert_eq!(Facts::of(&NodeStatus { metrics, ..NodeStatus::default() }), expected, "{counters}");
        }
    }
}
