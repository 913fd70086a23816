//! Starting a node.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use raft_node_api::{MemberInfo, ShardId};
use raft_node_replica::groups::{Groups, Opener, ReplicaSettings, StartFailure};
#[cfg(feature = "sqlite")]
use raft_node_replica::sqlite::{SqlApp, Sqlite};
use raft_node_replica::{App, AppError, Call, DiskApp, OnDisk, Replicated, TryQueries};
#[cfg(doc)]
use raft_node_replica::{Replica, ReplicaBuilder};
use raft_node_runtime::{GroupError, NodeSettings, StartError, Survivor};
use tokio::sync::{Mutex, watch};

use crate::admin;
use crate::copies::Copies;
use crate::follow::Follower;
use crate::handle::Shards;
use crate::host::{Host, Known, Open};
use crate::map::{MAX_SHARDS, Map};
use crate::route;
use crate::steps::Own;

/// Collects what a node of [`Shards`] needs. That is what a [`ReplicaBuilder`] needs, and its settings hold for each shard.
#[must_use = "a builder does nothing until it is started"]
pub struct ShardsBuilder<A> {
    pub(crate) node: NodeSettings,
    pub(crate) replica: ReplicaSettings<A>,
    open: Open<A>,
    zone: Option<String>,
}

impl<A: App> Shards<A> {
    /// Begins to describe a node. `make` returns the state of a shard before its first command: the same on all nodes and
    /// at each start.
    pub fn builder(make: impl Fn(ShardId) -> A + Send + Sync + 'static) -> ShardsBuilder<A> {
        let make = Arc::new(make);
        ShardsBuilder::new(Box::new(move |shard| {
            let make = make.clone();
            Opener::in_memory(move || make(shard))
        }))
    }
}

impl<D: DiskApp> Shards<OnDisk<D>> {
    /// Begins to describe a node whose shards are on a disk. `open` is called each time a copy is opened, with a folder
    /// that belongs to that copy alone: see [`Replica::on_disk`].
    pub fn on_disk(
        open: impl Fn(ShardId, &Path) -> Result<D, AppError> + Send + Sync + 'static,
    ) -> ShardsBuilder<OnDisk<D>> {
        let open = Arc::new(open);
        ShardsBuilder::new(Box::new(move |shard| {
            let open = open.clone();
            Opener::on_disk(move |dir| open(shard, dir))
        }))
    }
}

#[cfg(feature = "sqlite")]
impl Shards<()> {
    /// Begins to describe a node that has a SQLite database for each copy of a shard. Needs the feature `sqlite`.
    pub fn sqlite<A: SqlApp>() -> ShardsBuilder<OnDisk<Sqlite<A>>> {
        Shards::on_disk(|_, dir| Sqlite::open(dir))
    }
}

impl<A: Replicated> ShardsBuilder<A> {
    fn new(open: Open<A>) -> Self {
        ShardsBuilder { node: NodeSettings::default(), replica: ReplicaSettings::default(), open, zone: None }
    }

    raft_node_replica::replica_setters!();

    /// Names what this node shares with others that may fail together with it, such as a machine or a rack. The copies of a shard go to
    /// different zones. A name has up to 63 letters, digits, `-`, `_` or `.`. By default a node shares a zone with no other.
    ///
    /// To use many cores, run several nodes on each machine, with the machine as their zone. All nodes vote in the home
    /// group, whatever their zones are, so its leader logs a warning if the loss of one zone would cost that group its
    /// quorum. More nodes on a machine have these costs:
    ///
    /// - The same commands take more and smaller syncs, and fewer messages share a packet.
    /// - Each node has its own caches, write buffers and rate of catch-up, and sizes its budget for the log as if the
    ///   disk were its own.
    /// - The cluster's connections grow with the square of the nodes, and each node stores every change of the map.
    /// - More of the commands from inside a node are forwarded. A `Remote` sends its commands to the leader.
    pub fn zone(self, zone: impl Into<String>) -> Self {
        ShardsBuilder { zone: Some(zone.into()), ..self }
    }

    /// Says that the application spreads its keys over the shards 0 to `count` − 1, as [`ShardId::for_key`] does. `count` is 1
    /// to 10 000. The shards are still [created](Shards::create) or [restored](Shards::restore) by a call.
    ///
    /// The map stores the number as soon as all members set it, and no shard is created at this node before. From then on it
    /// cannot change: a node with another number, or with none, neither starts nor joins. Clients and backups with another
    /// number are refused.
    ///
    /// A cluster that has shards can adopt the setting in a rolling restart. A node whose number contradicts those shards
    /// [stops](Shards::stopped) before it serves a call.
    ///
    /// For that, the cluster must have exactly the shards 0 to `count` − 1, apart from deleted ones. Add the setting to
    /// the nodes, and then to the clients. A node can go back to the former program until the last one has restarted.
    /// Create no shard meanwhile, since a node compares its number with the shards only at its start.
    ///
    /// A client without a number, such as `raft-node`, is served unchecked. A backup without a number is restored if it
    /// has exactly those shards; `restore_shard` also takes one that lacks some.
    pub fn shard_count(mut self, count: u32) -> Self {
        self.replica.shard_count = Some(count);
        self
    }

    /// Answers [`Shard::query`](crate::Shard::query), for this node's program and for the other nodes. It admits no client.
    pub fn answer_queries(mut self) -> Self
    where
        A::State: TryQueries,
    {
        self.replica.answer_queries();
        self
    }

    /// Serves [`Remote`](raft_node_replica::Remote)s, as [`ReplicaBuilder::serve_clients`] does. `allows` gets the client's
    /// name, the shard, and the call. This includes [`answer_queries`](Self::answer_queries).
    ///
    /// The shard is `None` for an administrative call to the home group. A call of a
    /// [`ShardsAdmin`](raft_node_replica::ShardsAdmin) must be allowed there, and in each shard that it names, saves or restores. Every client can
    /// ask where the copies are, and which troubles the node sees, without their details.
    pub fn serve_clients(
        mut self,
        allows: impl Fn(&str, Option<ShardId>, Call<'_, A::Command, <A::State as TryQueries>::Query>) -> bool
        + Send
        + Sync
        + 'static,
    ) -> Self
    where
        A::State: TryQueries,
    {
        self.replica
            .serve_clients(move |name, group, call| allows(name, ShardId::of(group).map(|(shard, _)| shard), call));
        self
    }

    /// Starts the node, and returns when it listens. It opens its copies in the background, and calls wait for that. Its
    /// tasks run on the calling Tokio runtime, which needs I/O and timers, and must live as long as the node.
    ///
    /// # Errors
    /// Nothing is left running. The message says what to mend. The node does not start if one of its copies requires a newer
    /// [version](App::VERSION) of the application, or the agreed time that this program lacks, or if the cluster has stored
    /// another [number of shards](Self::shard_count).
    pub async fn start(self) -> Result<Shards<A>, StartError> {
        Ok(self.launch().await?)
    }

    /// Opens a stopped node, to make it the only voter of the home group after most nodes are lost: see
    /// [`ReplicaBuilder::survivor_async`]. Each shard is then [recovered](Shards::recover) by itself.
    ///
    /// # Errors
    /// As there.
    pub async fn survivor_async(self) -> Result<Survivor, StartError> {
        Groups::survivor(self.node, &self.replica, Map::default(), |map| map.shard_count).await
    }

    async fn launch(self) -> Result<Shards<A>, StartFailure> {
        if let Some(Err(why)) = self.zone.as_deref().map(MemberInfo::check_name) {
            return Err(StartError::Setting(format!("`zone` {why}")).into());
        }
        if self.replica.shard_count.is_some_and(|count| !(1..=MAX_SHARDS).contains(&(count as usize))) {
            return Err(StartError::Setting(format!("`shard_count` must be 1 to {MAX_SHARDS}")).into());
        }
        let known = watch::Sender::<Known>::default();
        let candidates = |home| route::candidates(known.subscribe(), home);
        let (groups, home) =
            Groups::start(self.node, self.replica, Map::default(), |map| map.shard_count, candidates).await?;
        let map = known.subscribe();
        groups.name_histories_with(move |group| map.borrow().history_id(group));
        let host = Arc::new(Host {
            own: Own { id: home.id(), disk: groups.node().disk_id() },
            zone: self.zone,
            home,
            groups,
            open: self.open,
            copies: Copies::new(),
            known,
            scratch: Mutex::default(),
        });
        route::resolve_requests(&host);
        match Follower::start(host.clone()).await {
            Ok(follower) => {
                let shards = Shards::new(host, follower);
                admin::serve(&shards);
                Ok(shards)
            }
            Err(error) => {
                let _ = host.home.shutdown().await;
                Err(if let GroupError::Start(error) = error { error } else { StartError::Died }.into())
            }
        }
    }
}

impl<A: Replicated> Shards<A> {
    /// Like [`Replica::start_with_repair`]. The files of a damaged node are set aside only after each of its shards has
    /// committed its removal, and the home group last. The node then comes back, and gets new copies.
    ///
    /// # Errors
    /// As for [`ShardsBuilder::start`]. If the error is about damage, the log says why there was no repair, and names the
    /// shard that needs this node.
    pub async fn start_with_repair(mut builder: impl FnMut() -> ShardsBuilder<A>) -> Result<Self, StartError> {
        loop {
            match builder().launch().await {
                Ok(shards) => return Ok(shards),
                Err(failure) => failure.prepare_repair().await?,
            }
        }
    }
}

impl<A> fmt::Debug for ShardsBuilder<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardsBuilder").field("zone", &self.zone).finish_non_exhaustive()
    }
}
