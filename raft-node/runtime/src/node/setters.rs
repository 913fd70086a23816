//! The setters of [`NodeSettings`](super::settings::NodeSettings), written once for all builders.

/// Gives a builder setters for the [`NodeSettings`](crate::NodeSettings) in its field `node`.
///
/// Every builder has those of `any`. One whose state machine is that of the home group has those of `home`. The builders
/// of this crate also have those of `runtime`.
#[doc(hidden)]
#[macro_export]
macro_rules! node_setters {
    (any) => {
        /// Directory for the node's data: the log in `log`, its high-water mark in `log.mark`, snapshots in `snapshots`,
        /// and in `quic.keys` the keys that let peers notice a restart at once. If it does not exist, it is created for
        /// its owner only.
        pub fn data_dir(mut self, dir: impl Into<std::path::PathBuf>) -> Self {
            self.node.data_dir = Some(dir.into());
            self
        }

        /// Where to listen for peers and clients (UDP). Port 0 takes any free port.
        ///
        /// A `Replica` and `Shards` by default listen at their own address among the [`peers`](Self::peers), if that has
        /// no host name.
        pub fn listen(mut self, address: std::net::SocketAddr) -> Self {
            self.node.listen = Some(address);
            self
        }

        /// Also listens at the TCP port of the same number, for peers and clients whose UDP does not pass. Off by default.
        pub fn tcp(mut self, listens: bool) -> Self {
            self.node.net.tcp = listens;
            self
        }

        /// Dials peers over TCP at once, and not only when UDP brings no answer. Off by default.
        pub fn tcp_at_once(mut self, at_once: bool) -> Self {
            self.node.net.tcp_at_once = at_once;
            self
        }

        /// This node's certificate and key. A `Replica` and `Shards` take their id and the name of their cluster from it.
        pub fn tls(mut self, tls: raft_net::TlsIdentity) -> Self {
            self.node.tls = Some(tls);
            self
        }

        /// A channel for renewed certificates and keys, each of which replaces the one before, such as that of
        /// [`TlsFiles::watch`](raft_net::TlsFiles::watch). Without [`tls`](Self::tls), the node starts with its present value.
        ///
        /// Existing connections stay as they are. A certificate that is not this node's is refused, with a warning.
        pub fn renewed_tls(mut self, renewed: tokio::sync::watch::Receiver<raft_net::TlsIdentity>) -> Self {
            self.node.tls.get_or_insert_with(|| renewed.borrow().clone());
            self.node.renewed_tls = Some(renewed);
            self
        }

        /// Limits and timeouts of the network. They are raised, if necessary, to what a group needs with the settings
        /// known at the start.
        pub fn net_limits(mut self, limits: raft_net::Limits) -> Self {
            self.node.net.limits = limits;
            self
        }

        /// The congestion control for all that this node sends. Cubic by default.
        pub fn congestion_control(mut self, algorithm: raft_net::CongestionControl) -> Self {
            self.node.net.congestion_control = algorithm;
            self
        }

        /// The budget for the logs of all groups together, in bytes of entries. Default: a 16th of the disk, and at most
        /// 128 MiB on a node with many groups.
        ///
        /// A group's log counts only as far as it is larger than the group's state, so that no large snapshot is written
        /// for little gain. Above the budget the node compacts the largest logs, whatever their snapshot policy says. A
        /// member that lacks those entries then gets a snapshot.
        ///
        /// The log's files are larger than its entries: allow three times as much.
        ///
        /// The default follows the size that the disk has at the start. The size of a `DiskApp`'s state is that of its
        /// last snapshot, and 0 without one. After a compaction for the budget, a group has one snapshot file, and none
        /// to fall back on. A node that is short of space also compacts, once a second, each log that has an eighth of
        /// the size of its snapshot.
        pub fn max_log_bytes(mut self, bytes: u64) -> Self {
            self.node.max_log_bytes = Some(bytes);
            self
        }

        /// Settings of the log's storage: its engine, and the options of that.
        ///
        /// By default a new directory gets RocksDB, and an existing one keeps its engine.
        pub fn storage_options(mut self, options: raft_storage::StoreOptions) -> Self {
            self.node.storage = options;
            self
        }

        /// Has the log and the snapshots of all open groups read again and again, at this rate and with a `pause` before
        /// each pass, so that corruption is found before the data are needed. By default, or with a rate of 0, nothing is
        /// read. The database of a `DiskApp` is never read.
        ///
        /// A corrupt log stops the node. A corrupt snapshot shows in `SnapshotMetrics::damage`. The scrub needs
        /// [`start`](Self::start) and a home group, whose `Raft::checks` show the progress.
        pub fn scrub(mut self, bytes_per_second: u64, pause: std::time::Duration) -> Self {
            self.node.scrub_rate = bytes_per_second;
            self.node.scrub_pause = pause;
            self
        }
    };
    (home) => {
        /// Whether this node joins a running cluster, instead of being one of the initial voters.
        ///
        /// It then waits until it is added, as by `add_voter`. This has no effect on a node that has started before. Leave
        /// it set all the same: without it, a node that has lost its disk bootstraps a cluster if no former member answers
        /// or calls.
        ///
        /// Without it, an empty node bootstraps a cluster once all its [peers](Self::peers) have answered, and have no
        /// cluster either. To do without an initial member that is down, put a file `NEW_CLUSTER` into the data directory,
        /// and start the node again. The node deletes that file.
        pub fn join(mut self, join: bool) -> Self {
            self.node.change_home(|home| home.join(join));
            self
        }

        /// Whether a [recovery](Self::survivor_async) or a restore goes ahead without asking the other nodes. Off by
        /// default. A builder without a certificate cannot ask, and so needs this if there are other members.
        ///
        /// Beside a cluster that works, both sides then acknowledge writes until they meet, and one side's writes are lost.
        pub fn force(mut self, force: bool) -> Self {
            self.node.is_forced = force;
            self
        }

        /// When the log is compacted.
        pub fn snapshot_policy(mut self, policy: $crate::SnapshotPolicy) -> Self {
            self.node.change_home(|home| home.snapshot_policy(policy));
            self
        }

        /// Changes settings of the protocol, such as timeouts and limits. Several calls add up, in their order.
        pub fn tune(mut self, tune: impl FnOnce(&mut raft_core::Config) + Send + 'static) -> Self {
            self.node.change_home(|home| home.tune(tune));
            self
        }
    };
    (runtime) => {
        /// This node's id, and the name of its cluster. Only nodes of one cluster can have groups together.
        ///
        /// Both are written into the data directory and the certificate.
        pub fn identity(mut self, id: raft_core::NodeId, cluster: impl Into<String>) -> Self {
            self.node.identity = Some(raft_storage::Identity { cluster: cluster.into(), node: id });
            self
        }

        /// A name for people: 1 to 63 letters, digits, `-`, `_` or `.`. The other nodes learn it, and it is written
        /// into the log; nothing depends on it.
        pub fn name(mut self, name: impl Into<String>) -> Self {
            self.node.name = name.into();
            self
        }

        /// Measures where the time of writes goes: see [`Timings`](crate::Timings), which are part of the
        /// [`Metrics`](crate::Metrics). Off by default.
        pub fn timings(mut self, measured: bool) -> Self {
            self.node.timings = measured;
            self
        }
    };
}
pub(super) use node_setters;
