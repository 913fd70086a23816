//! What describes a replica, beside the [`NodeSettings`](raft_node_runtime::NodeSettings) of its node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raft_core::GroupId;
use raft_node_runtime::cluster::route::Router;

use crate::application::replicated::{Application, Replicated, State};
use crate::peers::backfill::Fetches;
use crate::port::clients::Clients;
use crate::port::rights::{Call, Rights, TryQueries};
use crate::port::service::ReplicaService;
use crate::state::checksums::Mode;
use crate::state::ignored_deadline::IgnoredDeadline;
use crate::state::shared::Shared;

/// Long enough for an election, and for the first start, at which a node waits 5 s for peers that are missing.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Longer timeouts could overflow the clock.
const LONGEST_TIMEOUT: Duration = Duration::from_hours(365 * 24);

/// The settings of a replica. On a node with many groups, all replicas have the same.
pub struct ReplicaSettings<A> {
    pub(crate) timeout: Duration,
    /// See [`ReplicaBuilder::keep_changes`](crate::ReplicaBuilder::keep_changes).
    pub kept_change_bytes: usize,
    /// Where the node serves its metrics, if it has the feature `monitoring`.
    pub metrics: Option<SocketAddr>,
    /// The number of shards that the program sets. Only for a node with shards.
    pub shard_count: Option<u32>,
    pub(crate) rights: Rights<A>,
    /// By how many nanoseconds the clock of a test cluster's node is ahead of the system's.
    pub(crate) clock_offset: i128,
    pub(crate) ignored_deadline: IgnoredDeadline,
    fetches: Arc<Fetches>,
}

impl<A> Default for ReplicaSettings<A> {
    fn default() -> Self {
        ReplicaSettings {
            timeout: TIMEOUT,
            kept_change_bytes: 0,
            metrics: None,
            shard_count: None,
            rights: Rights::default(),
            clock_offset: 0,
            ignored_deadline: IgnoredDeadline::default(),
            fetches: Arc::default(),
        }
    }
}

impl<A: Replicated> ReplicaSettings<A> {
    /// See [`ReplicaBuilder::timeout`](crate::ReplicaBuilder::timeout).
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout.min(LONGEST_TIMEOUT);
    }

    /// See [`ReplicaBuilder::serve_clients`](crate::ReplicaBuilder::serve_clients). The closure is also told the group. The
    /// home group of a node with many groups asks it about administrative calls.
    pub fn serve_clients(
        &mut self,
        allows: impl Fn(&str, GroupId, Call<'_, A::Command, <A::State as TryQueries>::Query>) -> bool
        + Send
        + Sync
        + 'static,
    ) where
        A::State: TryQueries,
    {
        self.rights = Rights::new(allows);
    }

    /// Has the replicas answer the queries of their own program and of other nodes. That admits no client.
    pub fn answer_queries(&mut self)
    where
        A::State: TryQueries,
    {
        self.rights.answer_members();
    }

    /// The settings of the home group, on a node whose other groups have these settings.
    pub(crate) fn of_home<H>(&self) -> ReplicaSettings<H> {
        ReplicaSettings {
            timeout: self.timeout,
            kept_change_bytes: 0,
            metrics: self.metrics,
            shard_count: self.shard_count,
            rights: self.rights.of_home(),
            clock_offset: self.clock_offset,
            ignored_deadline: self.ignored_deadline.clone(),
            fetches: self.fetches.clone(),
        }
    }

    /// What the parts of a new replica share.
    pub(crate) fn shared(&self) -> Shared {
        let mut shared = Shared::new(A::VERSION, A::USES_TIME);
        shared.migrates = A::MIGRATES;
        shared.starts_without_schema = A::STARTS_WITHOUT_SCHEMA;
        shared.shard_count = self.shard_count;
        shared.ignored_deadline = self.ignored_deadline.clone();
        shared.checksums.set_mode(Mode::Replaying);
        shared.feed.keep(self.kept_change_bytes);
        shared.clock.set_offset(self.clock_offset);
        shared
    }

    pub(crate) fn service(&self, router: Arc<Router>, shared: Arc<Shared>, state: State<A>) -> Arc<ReplicaService<A>>
    where
        A: Application,
    {
        let clients = Clients::new(router.clone(), shared.clone(), state, self.rights.clone());
        ReplicaService::new(router, shared, clients, self.fetches.clone())
    }
}

impl<A> std::fmt::Debug for ReplicaSettings<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicaSettings").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

/// Gives a builder the setters for the `NodeSettings` in its field `node`, and the `ReplicaSettings` in its field `replica`.
#[doc(hidden)]
#[macro_export]
macro_rules! replica_setters {
    () => {
        raft_node_runtime::node_setters!(any);
        raft_node_runtime::node_setters!(home);

        /// The initial voters with their addresses (`host:port`), this node included. Give all of them the same list.
        ///
        /// A node tells the others its own address from this list, and so is found again after it has moved. A node that
        /// [joins](Self::join) may list itself for that purpose.
        pub fn peers(mut self, peers: impl IntoIterator<Item = (raft_core::NodeId, impl Into<String>)>) -> Self {
            self.node.peers.extend(peers.into_iter().map(|(id, address)| (id, address.into())));
            self
        }

        /// Changes any settings of the node at once. It is for a program that reads them from a file.
        pub fn node_settings(mut self, change: impl FnOnce(&mut raft_node_runtime::NodeSettings)) -> Self {
            change(&mut self.node);
            self
        }

        /// How long a call tries before it gives up. Default: 30 s.
        pub fn timeout(mut self, timeout: std::time::Duration) -> Self {
            self.replica.set_timeout(timeout);
            self
        }

        /// Keeps so many bytes of the last [changes](Replica::changes) in memory, from the start and with or without readers. A
        /// reader can then go on [from its cursor](Replica::changes_from) at any node. A remote reader needs this in any case.
        ///
        /// Set the same limit on all nodes. A node that starts fetches the changes from the other members, and is
        /// [ready](Replica::ready) only then. So a rolling restart loses none.
        ///
        /// A change counts with its command, its reply, its events and 192 bytes more. The newest change is kept whatever its
        /// size is. Each shard has this limit for itself. With 0, the default, 32 MiB are kept while this node has a reader.
        ///
        /// A node fetches for 16 shards at a time, also after it was sent a snapshot, and waits 5 s for a member that
        /// is down. In a move of a shard and in `replace_member`, the new copy fetches the changes before the old one
        /// is removed. After all copies were down at once, the changes up to their snapshots are gone, or up to the
        /// last commit of a `DiskApp`. So are the changes before a restore or a recovery.
        pub fn keep_changes(mut self, bytes: usize) -> Self {
            self.replica.kept_change_bytes = bytes;
            self
        }

        /// Serves `/metrics`, `/health`, `/livez`, `/readyz` and the status page at this address, as the program does: over
        /// plain HTTP, to anybody. Needs the feature `monitoring`.
        ///
        /// The node then also hands leadership over when another node is in better health, as when its own disk is nearly
        /// full. For that it uses the default topic of `Raft::reports`.
        #[cfg(feature = "monitoring")]
        pub fn metrics(mut self, address: std::net::SocketAddr) -> Self {
            self.replica.metrics = Some(address);
            self
        }
    };
}
pub(crate) use replica_setters;
