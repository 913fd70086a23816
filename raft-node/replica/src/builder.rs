//! Describing a replica.

use std::path::Path;

#[cfg(doc)]
use raft_node_runtime::Builder;
use raft_node_runtime::{Backup, NodeSettings, StartError, Survivor};

use crate::application::app::App;
use crate::application::disk::{AppError, DiskApp, OnDisk};
use crate::application::replicated::Replicated;
use crate::handle::Replica;
use crate::machine::opener::{Opener, blocking};
use crate::port::rights::{Call, TryQueries};
use crate::settings::{ReplicaSettings, replica_setters};
use crate::start::HomeGroup;

/// Collects what a [`Replica`] needs: [`tls`](Self::tls), [`data_dir`](Self::data_dir), and either
/// [`peers`](Self::peers) or [`join`](Self::join) and [`listen`](Self::listen).
#[must_use = "a builder does nothing until it is started"]
pub struct ReplicaBuilder<A> {
    pub(crate) node: NodeSettings,
    pub(crate) replica: ReplicaSettings<A>,
    opener: Opener<A>,
}

impl<A: App> Replica<A> {
    /// Begins to describe a node. `app` is the state before the first command: the same on all nodes and at each start.
    pub fn builder(app: A) -> ReplicaBuilder<A> {
        ReplicaBuilder::new(Opener::in_memory(|| app))
    }
}

impl<D: DiskApp> Replica<OnDisk<D>> {
    /// Begins to describe a node whose state is on a disk.
    ///
    /// `open` is called when the node starts, with the folder `state` in the data directory. It opens the database there,
    /// or creates one with the state before the first command. Keep all files in that folder, which a
    /// [repair](Self::start_with_repair) replaces together with the log. The file `raft.lock` in there is the library's.
    pub fn on_disk(open: impl FnOnce(&Path) -> Result<D, AppError> + Send + 'static) -> ReplicaBuilder<OnDisk<D>> {
        ReplicaBuilder::new(Opener::on_disk(open))
    }
}

impl<A: Replicated> Replica<A> {
    /// Starts the node that `builder` describes. If its files are damaged and a majority works without it, sets them aside,
    /// and starts a new node in its place, which gets its vote once it has caught up. `builder` is called for each start.
    ///
    /// When [`stopped`](Self::stopped) reports [damage](raft_node_runtime::Fatal::is_damage), call this again. The node may
    /// have been started with [`ReplicaBuilder::start`] until then, and so may the others.
    ///
    /// # Errors
    /// As for [`ReplicaBuilder::start`]. If the error is about damage, the log says why there was no repair.
    pub async fn start_with_repair(mut builder: impl FnMut() -> ReplicaBuilder<A>) -> Result<Self, StartError> {
        loop {
            let (node, home) = builder().into_parts();
            match home.start(node).await {
                Ok(replica) => return Ok(replica),
                Err(failure) => failure.prepare_repair().await?,
            }
        }
    }
}

impl<A: Replicated> ReplicaBuilder<A> {
    fn new(opener: Opener<A>) -> Self {
        ReplicaBuilder { node: NodeSettings::default(), replica: ReplicaSettings::default(), opener }
    }

    fn into_parts(self) -> (NodeSettings, HomeGroup<A>) {
        (self.node, HomeGroup { settings: self.replica, opener: self.opener, shards: None })
    }

    replica_setters!();

    /// Serves [`Remote`](crate::Remote)s, which are clients that are no members. By default none is served.
    ///
    /// `allows` decides each [`Call`] by the name in the client's certificate. That includes administration: without this
    /// setting, only the client `admin` may administer. Every client can ask for the node's status. Give all
    /// nodes the same rules, since a client chooses its node.
    ///
    /// The closure and the [`Queries`](crate::Queries) run on the Tokio runtime that starts the node, and must be short. A command is
    /// decided again each time that it is sent. After a panic the call is refused, and the node goes on. For a
    /// [quick](crate::App::is_quick) command, the closure may run on the node's event loop, and must not block.
    ///
    /// A denial is final at any node, and leaves a line in the audit log. If a right is withdrawn between two attempts,
    /// the outcome of the command is unknown. A node without this setting refuses a client's commands while it leads.
    pub fn serve_clients(
        mut self,
        allows: impl Fn(&str, Call<'_, A::Command, <A::State as TryQueries>::Query>) -> bool + Send + Sync + 'static,
    ) -> Self
    where
        A::State: TryQueries,
    {
        self.replica.serve_clients(move |name, _, call| allows(name, call));
        self
    }

    /// Starts the node on a thread of its own, and returns when it listens. Forwarding and events are tasks of the calling
    /// Tokio runtime, which needs I/O and timers, and must live as long as the node.
    ///
    /// # Errors
    /// Nothing is left running. The message says what to mend.
    pub async fn start(self) -> Result<Replica<A>, StartError> {
        let (node, home) = self.into_parts();
        Ok(home.start(node).await?)
    }

    /// Prepares an empty directory to begin a cluster from a backup: see [`Builder::restore`].
    ///
    /// # Errors
    /// As there.
    pub async fn restore_async(self, backup: impl AsRef<Path>) -> Result<Backup, StartError> {
        let backup = backup.as_ref().to_owned();
        blocking(move || self.restore(&backup)).await
    }

    /// Like [`restore_async`](Self::restore_async), but it blocks the calling thread.
    ///
    /// # Errors
    /// As there.
    pub fn restore(self, backup: &Path) -> Result<Backup, StartError> {
        let (node, home) = self.into_parts();
        home.restore(node, backup)
    }

    /// Opens a stopped node, to continue alone after a majority is lost: see [`Builder::survivor`]. The
    /// [recovery](Survivor::recover_async) gives up a [repair](Replica::start_with_repair) of this node that was under way.
    ///
    /// The recovery also writes a snapshot with a far higher index, so that a reader of [changes](Replica::changes_after)
    /// who knows a lost index is told of the gap. If the recovery fails or is interrupted after it has made the node the only
    /// voter, the next start finishes it.
    ///
    /// # Errors
    /// As there.
    pub async fn survivor_async(self) -> Result<Survivor, StartError> {
        blocking(|| self.survivor()).await
    }

    /// Like [`survivor_async`](Self::survivor_async), but it blocks the calling thread.
    ///
    /// # Errors
    /// As there.
    pub fn survivor(self) -> Result<Survivor, StartError> {
        let (node, home) = self.into_parts();
        home.survivor(node)
    }
}
