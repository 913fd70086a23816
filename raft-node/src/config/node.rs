//! The configuration file of a node.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_core::{Lease, NodeId};
use raft_net::CongestionControl;
use raft_node_api::MemberInfo;
use raft_node_kv::{KvOptions, MAX_KEY_BYTES, MAX_VALUE_BYTES};
use raft_node_runtime::cluster::address::{is_same, parse_listen_address, parse_peer_address};
use raft_node_runtime::server::ServiceLimits;
use raft_node_runtime::startup::{Marker, Stored};
use raft_node_runtime::{INFLIGHT_BYTES, SnapshotPolicy, suited};
use raft_storage::{Engine, JournalOptions};
use serde::Deserialize;

use super::etcd::{EtcdConfig, EtcdSection};
use super::value::{Id, count, millis, optional_word, rate, size, switch, word};
use super::{Access, ConfigError, Content, Naming, Source, TlsFiles, Variables};

/// Bytes that a command needs besides its key and value, at most.
const COMMAND_OVERHEAD: usize = 64;

/// Smallest write buffer, in bytes: each time that it is full a file is made.
const MIN_WRITE_BUFFER: usize = 1 << 20;

/// Smallest quota, in bytes. A smaller number most likely lacks its unit.
const MIN_QUOTA: u64 = 1 << 20;

/// Most bytes of entries in one AppendEntries. It must fit into a frame of the network, whose length has 32 bits.
const MAX_APPEND_BYTES: usize = 1 << 30;

/// Everything that `raft-node serve` needs to know, validated.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeConfig {
    /// This node.
    pub id: NodeId,
    /// Name of the cluster.
    pub cluster: String,
    /// Name of this node for humans; may be empty.
    pub name: String,
    /// Directory for log and state.
    pub data_dir: PathBuf,
    /// UDP address to listen at.
    pub listen: SocketAddr,
    /// Whether the node also listens at the TCP port of that number, for those whose UDP does not pass.
    pub tcp: bool,
    /// Whether it dials its peers over TCP at once.
    pub tcp_at_once: bool,
    /// For all that this node sends over QUIC.
    pub congestion_control: CongestionControl,
    /// Whether this node joins a running cluster.
    pub join: bool,
    /// Whether a damaged node is rebuilt from the others without a person.
    pub repair: bool,
    /// Addresses (`host:port`) of all nodes with which the cluster begins, this one included, as others reach them. A
    /// node that joins needs none: the members that are to add it know its address, and introduce themselves.
    pub peers: BTreeMap<NodeId, String>,
    /// The members with which this node bootstraps a cluster if it is asked to. These are the `peers`, if the settings
    /// have a list of them and this node is among them. Otherwise there are none.
    pub initial_members: BTreeMap<NodeId, String>,
    /// Certificates.
    pub tls: TlsFiles,
    /// Settings of the protocol.
    pub raft: raft_core::Config,
    /// Whether `raft` holds for the node. If not, the node keeps the settings of its builder.
    pub(super) tunes_raft: bool,
    /// Limits for clients.
    pub limits: Limits,
    /// Which clients may do what.
    pub access: Access,
    /// When the log is compacted, and what is kept of it.
    pub snapshot: SnapshotPolicy,
    /// Most bytes a second with which each snapshot is sent; 0: 500 MB beside clients, and otherwise no limit.
    pub snapshot_bytes_per_second: u64,
    /// Storage engine of the log. Absent: the one that made the data directory; in a new one, RocksDB.
    pub engine: Option<Engine>,
    /// Whether the log bypasses the kernel's page cache.
    pub direct_io: bool,
    /// Memory for the key-value store.
    pub kv: KvOptions,
    /// Bytes a second that the scrub reads; 0: there is none.
    pub scrub_bytes_per_second: u64,
    /// Time before each pass of the scrub.
    pub scrub_pause: Duration,
    /// Whether it is measured where the time of writes goes.
    pub timings: bool,
    /// Address at which Prometheus reads the node's metrics (HTTP, `/metrics`); absent: none.
    pub metrics_listen: Option<SocketAddr>,
    /// What is logged, and how.
    pub log: LogSettings,
    /// Where and how etcd's API is served; absent: not at all.
    pub etcd: Option<EtcdConfig>,
    /// Where history is on, the age from which revisions are compacted; absent: only on request.
    pub history_retention: Option<Duration>,
    /// The size of the store from which the leader refuses puts; absent: only the disk limits it.
    pub quota_bytes: Option<u64>,
    /// There if the node is started in place of etcd. Then `tls` is not used.
    #[cfg(feature = "program")]
    #[doc(hidden)]
    pub drop_in: Option<super::drop_in::DropIn>,
}

/// Limits for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Longest value, in bytes.
    pub max_value_bytes: usize,
    /// Limits of the client service.
    pub service: ServiceLimits,
}

/// What is logged, and how.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogSettings {
    /// `error`, `warn`, `info`, `debug`, `trace`, `off`, or directives such as `info,raft_net=debug`.
    pub level: String,
    /// `text`, or `json` for one object on each line.
    #[serde(deserialize_with = "word")]
    pub format: LogFormat,
}

impl Default for LogSettings {
    fn default() -> Self {
        LogSettings { level: "info".into(), format: LogFormat::Text }
    }
}

/// Form of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Deserialize)]
#[cfg_attr(feature = "program", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Plain text, for people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// Storage engine of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "program", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum EngineName {
    /// RocksDB.
    #[cfg_attr(feature = "program", value(name = "rocksdb"))]
    RocksDb,
    /// A journal: small writes are durable sooner, with less work.
    Journal,
}

impl From<EngineName> for Engine {
    fn from(name: EngineName) -> Engine {
        match name {
            EngineName::RocksDb => Engine::RocksDb,
            EngineName::Journal => Engine::Journal,
        }
    }
}

/// Settings from the command line, which override the file.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    /// Instead of `node.data_dir`.
    pub data_dir: Option<PathBuf>,
    /// Instead of `node.listen`.
    pub listen: Option<SocketAddr>,
    /// As if `node.join` were set.
    pub join: bool,
    /// Instead of `storage.engine`.
    pub engine: Option<EngineName>,
    /// Instead of `log.level`.
    pub log_level: Option<String>,
    /// Instead of `log.format`.
    pub log_format: Option<LogFormat>,
}

/// The comments on these fields, and on the fields of each section, are the text of `docs/reference/configuration.md`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeToml {
    /// The node's identity, data directory and native port.
    node: NodeSection,
    /// One line `ID = "HOST:PORT"` for each initial member, including this node. A node that joins a running cluster
    /// needs no peers. An initial member stores the ids at its first start. Later it refuses to start with other ids,
    /// unless `node.join` is on, the membership has changed or the log was compacted. Addresses may change, and a host
    /// name is resolved again when its last address fails.
    #[serde(default)]
    peers: BTreeMap<String, String>,
    /// The node's certificate, for peers and native clients. A running node reloads these files when they change. The
    /// CRLs apply to peers, native clients and the etcd port. Only the issuer and the serial numbers of a CRL count,
    /// not its signature or dates. A node does not start if the CRL file is missing or corrupt, or revokes the node's
    /// own certificate. A running node keeps its last CRL if the file becomes missing or corrupt, and logs an error.
    tls: TlsFiles,
    /// Elections and replication.
    #[serde(default)]
    raft: RaftSection,
    /// Limits for clients of the native port.
    #[serde(default)]
    limits: LimitsSection,
    /// The rights of clients, by the names in their certificates. See the
    /// [access rules](../server/configuration.md#access-rules).
    #[serde(default)]
    access: Access,
    /// Log compaction and snapshots. The values may differ between nodes. Regardless of them, a node compacts its log
    /// when the log is larger than the state by a 16th of the disk.
    #[serde(default)]
    snapshot: SnapshotSection,
    /// The log goes to standard error. If the reader of standard error stalls, the node drops lines and keeps running.
    #[serde(default)]
    log: LogSettings,
    /// The port for [monitoring](../server/monitoring.md).
    #[serde(default)]
    metrics: MetricsSection,
    /// The log's storage engine, the memory of the key-value store, the quota and the scrub.
    #[serde(default)]
    storage: StorageSection,
    /// The port for [etcd's API](../etcd/api.md). Without this section, the node opens no such port.
    etcd: Option<EtcdSection>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeSection {
    /// The node's id, from 1. The certificate must name the same id.
    id: Id,
    /// The cluster's name: 1 to 63 lower-case letters, digits and inner hyphens. The certificate must name the same
    /// cluster.
    cluster: String,
    /// A name that `status` and `member list` show: 1 to 63 letters, digits, `-`, `_` or `.`.
    name: Option<String>,
    /// The directory for the log, the state and the snapshots. The node creates it if it is missing.
    data_dir: PathBuf,
    /// The IP address and UDP port for peers and native clients.
    listen: String,
    /// Also listen at the TCP port of the same number, for [networks that block UDP](../server/networks.md). etcd's API
    /// then needs another port.
    #[serde(default, deserialize_with = "switch")]
    tcp: Option<bool>,
    /// Dial peers over TCP, and never over UDP. This turns `tcp` on, unless `tcp` is set.
    #[serde(default, deserialize_with = "switch")]
    tcp_at_once: bool,
    /// The `HOST:PORT` at which peers reach this node. If `[peers]` has a line for this node, both addresses must be
    /// equal.
    advertise: Option<String>,
    /// With an empty data directory, wait for `raft-node new-cluster` or to be added to a cluster. With `false`,
    /// initial members that are all empty bootstrap a cluster by themselves. A node that has data ignores this key.
    #[serde(default, deserialize_with = "switch")]
    join: Option<bool>,
    /// [Rebuild a corrupt node](../server/corruption.md) from the others automatically. With `false`, a corrupt node
    /// exits, and no other node is repaired while this one leads.
    #[serde(default, deserialize_with = "switch")]
    repair: Option<bool>,
    /// `cubic` or `bbr`, for all that this node sends over QUIC. BBR suits links that lose packets, but is experimental
    /// in the QUIC library.
    #[serde(default, deserialize_with = "word")]
    congestion_control: CongestionName,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum CongestionName {
    #[default]
    Cubic,
    Bbr,
}

impl From<CongestionName> for CongestionControl {
    fn from(name: CongestionName) -> Self {
        match name {
            CongestionName::Cubic => CongestionControl::Cubic,
            CongestionName::Bbr => CongestionControl::Bbr,
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MetricsSection {
    /// Measure the stages of a write, for `raft-node status --timings`. The rustdoc of `raft_node::Stage` defines the
    /// stages.
    #[serde(deserialize_with = "switch")]
    timings: bool,
    /// The IP address and TCP port for the status page, `/metrics` and the probes. The port has neither TLS nor a
    /// login.
    listen: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct StorageSection {
    /// The log's engine in a new data directory: `rocksdb` (the default) or `journal`. The journal writes faster, but
    /// takes 24 bytes of memory for each append in the log, so it suits few groups. To change the engine, [replace the
    /// node's disk](../server/replace-disk.md).
    #[serde(deserialize_with = "optional_word")]
    engine: Option<EngineName>,
    /// Bypass the page cache for the log, where the file system allows it: for all writes of the journal, and for the
    /// sorted files of RocksDB. The value may change at any restart.
    #[serde(deserialize_with = "switch")]
    direct_io: Option<bool>,
    /// The changes that the store collects in memory before it writes a file, at least 1 MiB. With many keys, a larger
    /// buffer saves RocksDB compactions. A node needs four to eight times this much memory, besides
    /// `etcd.max_buffered_bytes`. After a crash, it replays up to about six times this much log, or 192 MiB if that is
    /// more.
    #[serde(deserialize_with = "size")]
    write_buffer_bytes: Option<usize>,
    /// The cache for blocks, indexes and filters of the store's files.
    #[serde(deserialize_with = "size")]
    block_cache_bytes: Option<usize>,
    /// The cache for recently read values. With history, three caches share six times this size: at most one part for
    /// recently read keys, at most four for recently written keys, and the rest for values of up to 16 KiB. Range reads
    /// are fastest if their values fit.
    #[serde(deserialize_with = "size")]
    value_cache_bytes: Option<usize>,
    /// With history, the leader compacts revisions that are older than this time, at least 1 s. Without this key,
    /// revisions stay until a client compacts them.
    #[serde(deserialize_with = "millis")]
    history_retention_ms: Option<u64>,
    /// The [quota](../server/space.md): the size of the store from which puts are refused, at least 1 MiB. With 0, only
    /// the disk limits the store.
    #[serde(deserialize_with = "size")]
    quota_bytes: Option<u64>,
    /// The rate at which the [scrub](../server/corruption.md) reads the log, the snapshots and the store. 0 turns the
    /// scrub off.
    #[serde(deserialize_with = "rate")]
    scrub_bytes_per_second: Option<u64>,
    /// The pause before each pass of the scrub, including the first.
    #[serde(deserialize_with = "millis")]
    scrub_pause_ms: Option<u64>,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RaftSection {
    /// A follower that hears no leader starts an election after a random time between one and two timeouts. At most an
    /// hour.
    #[serde(deserialize_with = "millis")]
    election_timeout_ms: Option<u64>,
    /// The time between heartbeats, at most half the election timeout.
    #[serde(deserialize_with = "millis")]
    heartbeat_interval_ms: Option<u64>,
    /// A leader steps down if one write to its own disk takes this long while the followers commit without it. If the
    /// followers commit nothing either, the leader waits at least four times as long. The default is two election
    /// timeouts.
    #[serde(deserialize_with = "millis")]
    max_write_stall_ms: Option<u64>,
    /// A node asks whether it can win an election before it raises the term.
    #[serde(deserialize_with = "switch")]
    pre_vote: Option<bool>,
    /// A leader steps down if it hears from no quorum for an election timeout.
    #[serde(deserialize_with = "switch")]
    check_quorum: Option<bool>,
    /// A new leader appends an empty entry, so that it can serve reads at once. Otherwise reads wait for the first
    /// write of the term, and are refused after two election timeouts.
    #[serde(deserialize_with = "switch")]
    no_op_on_election: Option<bool>,
    /// From 0 to 255. A leader transfers leadership to an up-to-date voter of higher priority. A node that is unhealthy
    /// or has a slow disk counts as 0.
    #[serde(deserialize_with = "count")]
    priority: Option<u8>,
    /// Turns on [lease reads](../server/configuration.md#lease-reads). The value is the greatest difference in speed
    /// between any two nodes' clocks, in thousandths, and below 1000.
    #[serde(deserialize_with = "count")]
    lease_drift_per_mille: Option<u32>,
    /// The committed entries by which a learner may be behind and still be promoted. Raise it if a distant node is
    /// always further behind. The learner must also have finished a round of catch-up within three election timeouts,
    /// and be behind by at most twice the bytes of that round plus `max_append_bytes`.
    #[serde(deserialize_with = "count")]
    max_promotion_lag: Option<u64>,
    /// The bytes of entries in one message, at most 1 GiB. A larger entry travels alone. Set more than 16 MiB on all
    /// nodes or on none.
    #[serde(deserialize_with = "size")]
    max_append_bytes: Option<usize>,
    /// The unacknowledged messages with entries for one follower.
    #[serde(deserialize_with = "count")]
    max_inflight_appends: Option<usize>,
    /// The unacknowledged bytes of entries for one follower. A follower gets at most this much in each round trip: 8
    /// MiB allow 40 MB/s at 200 ms. If you raise it, do so on all nodes.
    #[serde(deserialize_with = "size")]
    max_inflight_bytes: Option<usize>,
    /// The bytes that may be proposed but not committed. Beyond that, clients are told to retry.
    #[serde(deserialize_with = "size")]
    max_uncommitted_bytes: Option<usize>,
    /// The bytes that may be committed but not applied. Beyond that, clients are told to retry.
    #[serde(deserialize_with = "size")]
    max_unapplied_bytes: Option<usize>,
    /// The memory for entries that followers still need. Older entries are read from the disk. The value may be 0.
    #[serde(deserialize_with = "size")]
    max_cached_bytes: Option<usize>,
    /// The rate at which the log goes to a follower that is behind by more than a quarter of `max_cached_bytes`, while
    /// a quorum works without that follower. The leader slows down on a full link, but sends at least four times what
    /// it commits. After 2 s without clients there is no limit, unless the value is below 16 MB/s.
    #[serde(deserialize_with = "rate")]
    catch_up_bytes_per_second: Option<usize>,
    /// `auto` and `always` turn early elections on, and `never` turns them off. They shorten a failover: a follower
    /// that refuses a pre-vote because its own log is newer campaigns after one election timeout, without the rest of
    /// its random wait. They need `pre_vote`.
    #[serde(deserialize_with = "word")]
    thrift: ThriftMode,
    /// Has no effect, so the reference leaves it out. Files that began as a copy of an earlier sample have this key.
    #[serde(rename = "thrift_patience_ms", deserialize_with = "millis")]
    _thrift_patience_ms: Option<u64>,
}

/// Whether [`raft_core::Config::early_election`] is on. `Auto` and `Always` have the same effect.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ThriftMode {
    #[default]
    Auto,
    Always,
    Never,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SnapshotSection {
    /// Compact the log after this many entries. With 0, entries are not counted.
    #[serde(deserialize_with = "count")]
    entries: Option<u64>,
    /// Compact the log after this many bytes of entries. With 0, bytes are not counted.
    #[serde(deserialize_with = "size")]
    bytes: Option<u64>,
    /// The entries that a log compaction keeps for followers that are slightly behind.
    #[serde(deserialize_with = "count")]
    keep_entries: Option<u64>,
    /// The limit in bytes for the entries of `keep_entries`.
    #[serde(deserialize_with = "size")]
    keep_bytes: Option<u64>,
    /// The most log that each node keeps for a member that is down. A node also keeps no more than twice the state's
    /// size (or `bytes`, if that is more), 5 000 000 entries, or what fits on the disk. A member that is further behind
    /// gets a snapshot.
    #[serde(deserialize_with = "size")]
    lag_bytes: Option<u64>,
    /// The most bytes of newer entries that the leader keeps for a follower that is receiving a snapshot. For a larger
    /// snapshot, the leader keeps up to the snapshot's size if its disk has the space.
    #[serde(deserialize_with = "size")]
    hold_bytes: Option<u64>,
    /// The limit for each snapshot transfer. With 0, the limit is 500 MB/s, and there is none after 2 s without
    /// clients. Only the sender's value counts, so set it on every node that may lead. Keep it well above the rate at
    /// which the log grows, or a follower may never catch up.
    #[serde(deserialize_with = "rate")]
    max_bytes_per_second: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[expect(clippy::struct_field_names, reason = "the names are the keys of the file")]
struct LimitsSection {
    /// The longest value, at most 8 MiB less 8 KiB.
    #[serde(deserialize_with = "size")]
    max_value_bytes: Option<usize>,
    /// The connections of all clients. One client, as named by its certificate, gets at most seven eighths of them.
    /// Beyond either limit, the node evicts idle connections.
    #[serde(deserialize_with = "count")]
    max_client_connections: Option<usize>,
    /// The requests in progress on all connections of one client. Further requests are refused as busy.
    #[serde(deserialize_with = "count")]
    max_requests_per_client: Option<usize>,
    /// The unread replies on one connection. Beyond that, the node stops reading the connection's requests. All
    /// connections of one client may have 16 times as much.
    #[serde(deserialize_with = "size")]
    max_reply_bytes_per_connection: Option<usize>,
}

impl NodeToml {
    /// The first key that is set although a service has no use for it, and why.
    fn key_of_the_server(&self) -> Option<(&'static str, &'static str)> {
        const OF_STORE: &str = "it is for the key-value store of `raft-node serve`";
        let NodeToml { limits, access, log, metrics, storage, etcd, .. } = self;
        let keys = [
            ("access", *access != Access::default(), "the closure of `serve_clients` decides what clients may do"),
            ("log", *log != LogSettings::default(), "the program sets up its own log"),
            (
                "metrics.listen",
                metrics.listen.is_some() && cfg!(not(feature = "monitoring")),
                "the program was built without the feature `monitoring`",
            ),
            ("etcd", etcd.is_some(), OF_STORE),
            ("limits.max_value_bytes", limits.max_value_bytes.is_some(), OF_STORE),
            ("storage.write_buffer_bytes", storage.write_buffer_bytes.is_some(), OF_STORE),
            ("storage.block_cache_bytes", storage.block_cache_bytes.is_some(), OF_STORE),
            ("storage.value_cache_bytes", storage.value_cache_bytes.is_some(), OF_STORE),
            ("storage.history_retention_ms", storage.history_retention_ms.is_some(), OF_STORE),
            ("storage.quota_bytes", storage.quota_bytes.is_some(), OF_STORE),
        ];
        keys.into_iter().find_map(|(key, is_set, why)| is_set.then_some((key, why)))
    }
}

impl Content for NodeToml {
    const SECTION: &str = "node";
    const OTHER_SECTION: &str = "nodes";
    const MIXED_UP: &str = "looks like a client's file, but a node's is needed, with `[node]`";
    const NAMING: Naming = Naming {
        prefix: "RAFT_NODE_",
        sections: &["tls", "raft", "limits", "access", "snapshot", "log", "metrics", "storage", "etcd"],
        plain: Some("node"),
    };
}

impl Variables {
    /// The variables of an environment that set keys of a node's file.
    pub fn of_node(environment: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        Self::of::<NodeToml>(environment)
    }
}

impl NodeConfig {
    /// Reads and validates the file at `path`.
    ///
    /// # Errors
    /// [`ConfigError`] names the file, the key and the fix.
    pub fn load(path: &Path, overrides: Overrides) -> Result<Self, ConfigError> {
        let source = Source::of_file(path);
        Self::validate(&source, source.read()?, overrides, |_| false)
    }

    /// The same from a text; `path` is for messages, and relative paths are relative to it.
    ///
    /// # Errors
    /// [`ConfigError`] names the file, the key and the fix.
    pub fn parse(path: &Path, text: &str, overrides: Overrides) -> Result<Self, ConfigError> {
        let source = Source::of_file(path);
        Self::validate(&source, source.parse(text)?, overrides, |_| false)
    }

    /// Reads the file of a [service](crate::service). It refuses the keys that only the program `raft-node` acts on.
    pub(crate) fn of_service(path: &Path) -> Result<Self, ConfigError> {
        let source = Source::of_file(path);
        let file: NodeToml = source.read()?;
        if let Some((key, why)) = file.key_of_the_server() {
            return Err(source.invalid(key, format!("has no effect in this program, so remove it: {why}")));
        }
        let tunes_raft = file.raft != RaftSection::default();
        Ok(NodeConfig { tunes_raft, ..Self::validate(&source, file, Overrides::default(), |_| false)? })
    }

    /// The settings of the program: variables override the file, if there is one, and a file `NEW_CLUSTER` counts.
    #[doc(hidden)]
    pub fn of_program(file: Option<&Path>, variables: Variables, overrides: Overrides) -> Result<Self, ConfigError> {
        let source = Source { file, variables: variables.checked(file)? };
        Self::validate(&source, source.read()?, overrides, has_request)
    }

    /// Like [`of_program`](Self::of_program), with the `text` of a file that has been read.
    #[doc(hidden)]
    pub fn of_program_text(
        file: Option<&Path>,
        text: &str,
        variables: Variables,
        overrides: Overrides,
    ) -> Result<Self, ConfigError> {
        let source = Source { file, variables: variables.checked(file)? };
        Self::validate(&source, source.parse(text)?, overrides, has_request)
    }

    /// The settings for all connections of this node.
    #[doc(hidden)]
    pub fn net_settings(&self) -> raft_net::NetSettings {
        let mut settings = raft_net::NetSettings::default();
        settings.limits = self.net_limits();
        settings.congestion_control = self.congestion_control;
        settings.tcp = self.tcp;
        settings.tcp_at_once = self.tcp_at_once;
        settings
    }

    /// The limits of the network that follow from these settings.
    pub fn net_limits(&self) -> raft_net::Limits {
        let limits = raft_net::Limits {
            max_clients: self.limits.service.connections,
            // The service uses one, and closes the connection if there is a second. QUIC keeps memory for each.
            max_client_streams: 2,
            snapshot_bytes_per_second: self.snapshot_bytes_per_second,
            ..raft_net::Limits::default()
        };
        let inflight = self.raft.max_inflight_bytes;
        if inflight > INFLIGHT_BYTES { limits.with_stream_window(inflight) } else { limits }
    }

    fn validate(
        source: &Source<'_>,
        file: NodeToml,
        overrides: Overrides,
        is_new_cluster: fn(&Path) -> bool,
    ) -> Result<Self, ConfigError> {
        let NodeToml { node, peers, tls, raft, limits, access, snapshot, log, metrics, storage, etcd } = file;
        if node.id.0 == 0 {
            return Err(source.invalid("node.id", "must be at least 1; 0 is no node"));
        }
        let (id, cluster) = (NodeId(node.id.0), node.cluster.trim().to_owned());
        if let Err(error) = raft_net::CertifiedName::node(cluster.as_str(), id).dns_name() {
            return Err(source.invalid("node.cluster", format!("cannot be used: {error}")));
        }
        let listen = match overrides.listen {
            Some(listen) => listen,
            None => source.address("node.listen", &node.listen, parse_listen_address)?,
        };
        let data_dir = overrides.data_dir.map_or_else(|| source.data_dir(&node.data_dir), Ok)?;
        let joins_by_itself = node.join.unwrap_or(true);
        let join = overrides.join || joins_by_itself && !is_new_cluster(&data_dir);
        let lists_peers = !peers.is_empty();
        let mut peers = match peers.is_empty() {
            true if join => BTreeMap::new(),
            true if joins_by_itself => {
                let problem = "must name every initial member, since the data directory has the file NEW_CLUSTER";
                return Err(source.invalid("peers", problem));
            }
            true => {
                let problem = "must name every initial member; for a node that is added later, remove `join = false` \
                    from `[node]`";
                return Err(source.invalid("peers", problem));
            }
            false => source.addresses("peers", peers)?,
        };
        if let Some(address) = node.advertise {
            let own = source.address("node.advertise", &address, parse_peer_address)?;
            if let Some((other, _)) = peers.iter().find(|(other, address)| **other != id && is_same(address, &own)) {
                let problem = format!("is `{own}`, which is the address of node {other}");
                return Err(source.invalid("node.advertise", problem));
            }
            if let Some(other) = peers.insert(id, own.clone()).filter(|other| !is_same(other, &own)) {
                let problem = format!("is `{own}`, but `peers.{id}` is `{other}`: the others are told one address");
                return Err(source.invalid("node.advertise", problem));
            }
        }
        let name = node.name.unwrap_or_default().trim().to_owned();
        if !name.is_empty() {
            MemberInfo::check_name(&name)
                .map_err(|problem| source.invalid("node.name", format!("is `{name}`, but {problem}")))?;
        }
        // The address of a node that joins is told to `member add`.
        if !join && !peers.contains_key(&id) {
            let problem = format!("must also name this node: add {id} = \"host:port\", as the others reach it");
            return Err(source.invalid("peers", problem));
        }
        let limits = limits.validate(source)?;
        let raft = raft.validate(source, id, &limits)?;
        let log = LogSettings {
            level: plain_level(&overrides.log_level.unwrap_or(log.level)),
            format: overrides.log_format.unwrap_or(log.format),
        };
        let metrics_listen = metrics.listen.map(|text| source.address("metrics.listen", &text, parse_listen_address));
        let tls = source.tls_files(tls)?;
        let own = peers.get(&id).map(String::as_str);
        let etcd = etcd.map(|etcd| etcd.validate(source, own, tls.crl.clone())).transpose()?;
        if storage.history_retention_ms.is_some_and(|ms| ms < 1000) {
            let problem = "must be at least a second; write its unit, like \"1h\", or leave it out to keep everything";
            return Err(source.invalid("storage.history_retention_ms", problem));
        }
        let port = etcd.as_ref().and_then(|etcd| etcd.tls.as_ref());
        let has_other_authority = port.is_some_and(|port| !raft_net::tcp::is_among(&port.ca, &tls.ca));
        super::access::validate(&access, source, &cluster, has_other_authority)?;
        Ok(NodeConfig {
            etcd,
            #[cfg(feature = "program")]
            drop_in: None,
            quota_bytes: storage.quota(source)?,
            history_retention: storage.history_retention_ms.map(Duration::from_millis),
            id,
            cluster,
            name,
            data_dir,
            listen,
            tcp: node.tcp.unwrap_or(node.tcp_at_once),
            tcp_at_once: node.tcp_at_once,
            congestion_control: node.congestion_control.into(),
            join,
            repair: node.repair.unwrap_or(true),
            initial_members: if lists_peers && peers.contains_key(&id) { peers.clone() } else { BTreeMap::new() },
            peers,
            tls,
            raft,
            tunes_raft: true,
            limits,
            access,
            snapshot_bytes_per_second: snapshot.max_bytes_per_second.unwrap_or(0),
            snapshot: snapshot.or_default(),
            kv: storage.validate(source)?,
            engine: overrides.engine.or(storage.engine).map(Engine::from),
            direct_io: storage.direct_io.unwrap_or(JournalOptions::default().direct_io),
            scrub_bytes_per_second: storage.scrub_bytes_per_second.unwrap_or(2_000_000),
            scrub_pause: storage.scrub_pause_ms.map_or(Duration::from_mins(1), Duration::from_millis),
            timings: metrics.timings,
            metrics_listen: metrics_listen.transpose()?,
            log,
        })
    }
}

/// Whether the server bootstraps a cluster in spite of `node.join`.
fn has_request(data_dir: &Path) -> bool {
    Stored::read(data_dir).has(Marker::NewCluster)
}

impl RaftSection {
    fn validate(self, source: &Source<'_>, id: NodeId, limits: &Limits) -> Result<raft_core::Config, ConfigError> {
        let mut config = suited(id, 0);
        let millis = |key: &str, value: Option<u64>, default: Duration| match value {
            None => Ok(default),
            Some(ms @ 1..=3_600_000) => Ok(Duration::from_millis(ms)),
            Some(ms) => {
                Err(source.invalid(format!("raft.{key}"), format!("is {ms}, but must be from 1 to 3600000 (ms)")))
            }
        };
        config.election_timeout = millis("election_timeout_ms", self.election_timeout_ms, config.election_timeout)?;
        config.heartbeat_interval =
            millis("heartbeat_interval_ms", self.heartbeat_interval_ms, config.heartbeat_interval)?;
        if self.max_write_stall_ms.is_some() {
            // If absent, it follows the election timeout.
            config.max_write_stall = Some(millis("max_write_stall_ms", self.max_write_stall_ms, Duration::ZERO)?);
        }
        if config.heartbeat_interval * 2 > config.election_timeout {
            let problem = format!(
                "is {}, but must be at most half of `raft.election_timeout_ms` ({}), so that one lost heartbeat \
                 causes no election",
                config.heartbeat_interval.as_millis(),
                config.election_timeout.as_millis()
            );
            return Err(source.invalid("raft.heartbeat_interval_ms", problem));
        }
        for (switch, value) in [
            (&mut config.pre_vote, self.pre_vote),
            (&mut config.check_quorum, self.check_quorum),
            (&mut config.no_op_on_election, self.no_op_on_election),
        ] {
            *switch = value.unwrap_or(*switch);
        }
        config.early_election = self.thrift != ThriftMode::Never;
        config.priority = self.priority.unwrap_or(config.priority);
        config.max_promotion_lag = self.max_promotion_lag.unwrap_or(config.max_promotion_lag);
        if let Some(drift_per_mille) = self.lease_drift_per_mille {
            if drift_per_mille >= 1000 {
                let problem = format!("is {drift_per_mille}, but must be below 1000: nothing would be left of a lease");
                return Err(source.invalid("raft.lease_drift_per_mille", problem));
            }
            if !config.check_quorum {
                let problem = "needs `raft.check_quorum`, without which a lease is not safe";
                return Err(source.invalid("raft.lease_drift_per_mille", problem.to_owned()));
            }
            config.lease = Some(Lease { drift_per_mille });
        }
        for (key, setting, value) in [
            ("max_append_bytes", &mut config.max_append_bytes, self.max_append_bytes),
            ("max_inflight_appends", &mut config.max_inflight_appends, self.max_inflight_appends),
            ("max_inflight_bytes", &mut config.max_inflight_bytes, self.max_inflight_bytes),
            ("max_uncommitted_bytes", &mut config.max_uncommitted_bytes, self.max_uncommitted_bytes),
            ("max_unapplied_bytes", &mut config.max_unapplied_bytes, self.max_unapplied_bytes),
            ("catch_up_bytes_per_second", &mut config.catch_up_bytes_per_second, self.catch_up_bytes_per_second),
        ] {
            *setting = positive(source, &format!("raft.{key}"), value, *setting)?;
        }
        if config.max_append_bytes > MAX_APPEND_BYTES {
            let problem = format!("is {}, but must be at most {MAX_APPEND_BYTES}", config.max_append_bytes);
            return Err(source.invalid("raft.max_append_bytes", problem));
        }
        config.max_cached_bytes = self.max_cached_bytes.unwrap_or(config.max_cached_bytes);
        config.max_entry_bytes = limits.max_value_bytes + MAX_KEY_BYTES + COMMAND_OVERHEAD;
        Ok(config)
    }
}

impl SnapshotSection {
    /// Fills in the defaults. Every number is valid: with 0, entries or bytes are not counted, or none are kept.
    fn or_default(self) -> SnapshotPolicy {
        let default = SnapshotPolicy::default();
        SnapshotPolicy {
            entries: self.entries.unwrap_or(default.entries),
            bytes: self.bytes.unwrap_or(default.bytes),
            keep_entries: self.keep_entries.unwrap_or(default.keep_entries),
            keep_bytes: self.keep_bytes.unwrap_or(default.keep_bytes),
            lag_bytes: self.lag_bytes.unwrap_or(default.lag_bytes),
            hold_bytes: self.hold_bytes.unwrap_or(default.hold_bytes),
        }
    }
}

impl StorageSection {
    fn quota(&self, source: &Source<'_>) -> Result<Option<u64>, ConfigError> {
        let quota = self.quota_bytes.filter(|bytes| *bytes > 0);
        if quota.is_some_and(|bytes| bytes < MIN_QUOTA) {
            let problem = "must be at least 1 MiB; write its unit, like \"8GiB\", or 0 for no quota";
            return Err(source.invalid("storage.quota_bytes", problem));
        }
        Ok(quota)
    }

    fn validate(&self, source: &Source<'_>) -> Result<KvOptions, ConfigError> {
        let default = KvOptions::default();
        let bytes = |key: &str, value, default| positive(source, &format!("storage.{key}"), value, default);
        let write_buffer_bytes = bytes("write_buffer_bytes", self.write_buffer_bytes, default.write_buffer_bytes)?;
        if write_buffer_bytes < MIN_WRITE_BUFFER {
            let problem = format!("is {write_buffer_bytes}, but must be at least {MIN_WRITE_BUFFER}");
            return Err(source.invalid("storage.write_buffer_bytes", problem));
        }
        Ok(KvOptions {
            write_buffer_bytes,
            // With less, the buffer would be written out before it is full.
            max_replay_bytes: default.max_replay_bytes.max(write_buffer_bytes.saturating_mul(2)),
            block_cache_bytes: bytes("block_cache_bytes", self.block_cache_bytes, default.block_cache_bytes)?,
            value_cache_bytes: bytes("value_cache_bytes", self.value_cache_bytes, default.value_cache_bytes)?,
        })
    }
}

impl LimitsSection {
    fn validate(self, source: &Source<'_>) -> Result<Limits, ConfigError> {
        let max_value_bytes = positive(source, "limits.max_value_bytes", self.max_value_bytes, 1 << 20)?;
        if max_value_bytes > MAX_VALUE_BYTES {
            let problem = format!("is {max_value_bytes}, but must be at most {MAX_VALUE_BYTES}");
            return Err(source.invalid("limits.max_value_bytes", problem));
        }
        let default = ServiceLimits::default();
        let limit = |key: &str, value, default| positive(source, &format!("limits.{key}"), value, default);
        let service = ServiceLimits {
            connections: limit("max_client_connections", self.max_client_connections, default.connections)?,
            in_flight: limit("max_requests_per_client", self.max_requests_per_client, default.in_flight)?,
            // A value somewhat over the limit is to be refused with a message, not with a broken connection.
            request_bytes: (2 * max_value_bytes).max(MAX_VALUE_BYTES) + MAX_KEY_BYTES + COMMAND_OVERHEAD,
            query_bytes: default.query_bytes,
            reply_bytes: limit(
                "max_reply_bytes_per_connection",
                self.max_reply_bytes_per_connection,
                default.reply_bytes,
            )?,
        };
        Ok(Limits { max_value_bytes, service })
    }
}

/// Log directives without blanks around them, and with `warn` for the `warning` of other programs.
fn plain_level(level: &str) -> String {
    let directives = level.split(',').map(str::trim).filter(|directive| !directive.is_empty());
    let plain = directives.map(|word| if word.eq_ignore_ascii_case("warning") { "warn" } else { word });
    plain.collect::<Vec<_>>().join(",")
}

fn positive(source: &Source<'_>, key: &str, value: Option<usize>, default: usize) -> Result<usize, ConfigError> {
    match value {
        None => Ok(default),
        Some(0) => Err(source.invalid(key, "is 0, but must be at least 1; leave it out for the default")),
        Some(value) => Ok(value),
    }
}

#[cfg(test)]
mod tests;
