//! The handle through which a program uses its replica.
//!
//! # The path of `Replica::submit`
//!
//! 1. The handle encodes the command, and decodes it again as a test. In the log, a command that cannot be decoded
//!    would stop every node.
//! 2. If the command needs a newer version of the application than the cluster requires so far, `peers/versions.rs`
//!    asks all members, and proposes an entry that requires that version.
//! 3. The pool of sessions, which a `Remote` uses too, gives the command a session and its next serial number.
//! 4. The runtime's `cluster/route.rs` brings the command to the leader. For a forwarded command, the leader checks
//!    that the sender is a member and, in `port/clients/forwarded.rs`, that the command can be decoded.
//! 5. The command is committed. On each node, `machine/mod.rs` calls `App::apply` for a new serial number, and keeps
//!    the reply. For a repeated serial number it returns the kept reply.
//! 6. If no reply arrives, the pool goes back to step 4 with the same serial number, until the timeout.

pub(crate) mod changes;
pub(crate) mod leadership;

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use raft_core::{LogIndex, NodeId};
#[cfg(feature = "monitoring")]
use raft_node_cluster::monitoring::Monitoring;
use raft_node_remote::sessions::Pool;
use raft_node_runtime::cluster::route::{Attempts, Repeat, Router};
use raft_node_runtime::{Backup, BackupError, Fatal, Node, Raft, SnapshotError};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout_at;

use super::error::ReplicaError;
use crate::application::disk::{ConcurrentReads, OnDisk};
use crate::application::format::{self, Entry};
use crate::application::replicated::{Replicated, State};
use crate::peers::members::{self, Addition};
use crate::peers::route::{self, AsMember};
use crate::peers::verify::{self, VerifyError};
use crate::peers::versions::{self, Gate};
use crate::state::reads;
use crate::state::shared::Shared;
use crate::state::view::View;

/// A node that replicates an [`App`](crate::App), or a [`DiskApp`](crate::DiskApp). Every call works on any member,
/// whichever leads.
///
/// Clones are handles to the same node. It runs until [`shutdown`](Self::shutdown) or a failure, whether handles are left
/// or not. Calls wait through elections, and give up after the [timeout](crate::ReplicaBuilder::timeout).
pub struct Replica<A> {
    pub(super) member: Arc<Member>,
    pub(super) state: State<A>,
}

/// The parts of a replica that do not depend on the type of its application.
pub(super) struct Member {
    pub(super) router: Arc<Router>,
    pub(super) shared: Arc<Shared>,
    pub(super) sessions: Pool,
    pub(super) versions: Gate,
    /// The runtime that has started the replica.
    runtime: Handle,
    /// The node, if this replica is its home group, with which it ends. `None` in the copy of a shard.
    pub(crate) home_of: Option<OwnNode>,
}

/// What a home group holds beside its own parts.
#[derive(Clone)]
pub(crate) struct OwnNode {
    pub(crate) node: Node,
    #[cfg(feature = "monitoring")]
    pub(crate) monitoring: Option<Arc<Monitoring>>,
}

impl OwnNode {
    /// Returns when the node has stopped, and its ports are free.
    pub(crate) async fn stopped(&self) -> Result<(), Arc<Fatal>> {
        let end = self.node.stopped().await;
        #[cfg(feature = "monitoring")]
        if let Some(monitoring) = &self.monitoring {
            monitoring.close().await;
        }
        end
    }
}

impl Member {
    /// Must be called within the application's runtime.
    pub(crate) fn new(router: Arc<Router>, shared: Arc<Shared>, home_of: Option<OwnNode>) -> Self {
        Member {
            router,
            shared,
            sessions: Pool::default(),
            versions: Gate::default(),
            runtime: Handle::current(),
            home_of,
        }
    }
}

impl<A> Clone for Replica<A> {
    fn clone(&self) -> Self {
        Replica { member: self.member.clone(), state: self.state.clone() }
    }
}

impl<A> fmt::Debug for Replica<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("id", &self.member.router.raft.id()).finish_non_exhaustive()
    }
}

/// The command with which a client has all nodes of a `Replica` compute a checksum. For `raft-node verify`.
pub fn checksum_request(id: u32) -> Bytes {
    Entry::checksum(id)
}

impl<A: Replicated> Replica<A> {
    pub(super) fn new(member: Member, state: State<A>) -> Self {
        Replica { member: Arc::new(member), state }
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.member.router.raft.id()
    }

    /// Has a command applied on all nodes, and returns the reply. With `Ok` it is on the disks of a majority, and has
    /// taken effect exactly once. In any case it takes effect at most once.
    ///
    /// Commands that are in progress together are applied in any order. A node has up to 1024 of them, and more wait. An
    /// encoded command may have 8 MiB.
    ///
    /// Dropping the future is safe, but does not withdraw the command: that is like [`ReplicaError::OutcomeUnknown`].
    ///
    /// # Errors
    /// See [`ReplicaError`], which says whether the command [may have an effect](ReplicaError::may_have_effect).
    pub async fn submit(&self, command: A::Command) -> Result<A::Reply, ReplicaError> {
        Ok(self.submit_with_index(command).await?.1)
    }

    /// Like [`submit`](Self::submit), and also returns the index at which the command was applied, for
    /// [`wait_applied`](Self::wait_applied) on any node.
    ///
    /// # Errors
    /// As for `submit`.
    pub async fn submit_with_index(&self, command: A::Command) -> Result<(LogIndex, A::Reply), ReplicaError> {
        let attempts = self.member.router.begin(Repeat::Recognised);
        let command = self.prepare(command, &attempts).await?;
        let reply = self.member.sessions.submit(AsMember(attempts, &self.member.shared.clock), &command).await?;
        format::decode_outcome(&reply)
    }

    /// Encodes a command, and waits until all members can apply it.
    pub(super) async fn prepare(&self, command: A::Command, attempts: &Attempts<'_>) -> Result<Vec<u8>, ReplicaError> {
        let refused = |what, why| ReplicaError::Refused(format!("the command cannot be {what}: {why}"));
        let version = A::needs(&command);
        let needs_time = A::USES_TIME && A::needs_time(&command);
        let command = format::encode(format::COMMAND, &command).map_err(|why| refused("encoded", why))?;
        // In the log, such a command would stop all nodes.
        format::decode::<A::Command>(format::COMMAND, &command[..]).map_err(|why| refused("decoded again", why))?;
        self.wait_until_applicable(version, needs_time, attempts).await?;
        Ok(command)
    }

    /// Waits until all members can apply a command that needs this `version`, and perhaps the agreed time.
    pub(super) async fn wait_until_applicable(
        &self,
        version: u32,
        needs_time: bool,
        attempts: &Attempts<'_>,
    ) -> Result<(), ReplicaError> {
        let Member { shared, versions, .. } = &*self.member;
        if version > 0 && version > shared.events.required_version() {
            // Boxed: the future is large and rarely needed.
            Box::pin(versions.require(attempts.aside(), shared, version)).await?;
        }
        if needs_time && !shared.clock.is_on() {
            Box::pin(shared.clock.wait_until_on(attempts)).await?;
        }
        Ok(())
    }

    /// Runs `query` on this node's state, once that has every command that was acknowledged, on any node, before the
    /// call. So reads are linearizable.
    ///
    /// Commands wait while `query` runs. It must be short, must change nothing, and must not call this replica. With
    /// state on a disk, the calling thread waits for a transaction that is under way, and for other queries, but not for a
    /// restore or a checksum. [`query`](Self::query) holds nobody up.
    ///
    /// # Errors
    /// [`ReplicaError::Unavailable`] or [`ReplicaError::Stopped`].
    pub async fn read<T>(&self, query: impl FnOnce(&A::State) -> T) -> Result<T, ReplicaError> {
        let mut attempts = self.member.router.begin(Repeat::Harmless);
        self.catch_up(&mut attempts).await?;
        let late =
            |_| ReplicaError::Unavailable("this node's state is busy with a restore, a checksum or a command".into());
        timeout_at(attempts.end, self.read_stale_async(query)).await.map_err(late)?
    }

    /// Like [`read`](Self::read), but on whatever this node has applied. That may be old, and after a restart older than
    /// before. It asks no other node, and waits without a timeout for a restore or a checksum that has the state locked.
    ///
    /// # Errors
    /// Only [`ReplicaError::Stopped`].
    pub async fn read_stale_async<T>(&self, query: impl FnOnce(&A::State) -> T) -> Result<T, ReplicaError> {
        reads::read(&self.state, &self.member.shared.work, query).await
    }

    /// Like [`read_stale_async`](Self::read_stale_async), for threads outside a runtime: it blocks the calling thread for
    /// as long as a checksum, or the restore of a [`DiskApp`](crate::DiskApp), takes.
    ///
    /// # Errors
    /// Only [`ReplicaError::Stopped`].
    pub fn read_stale<T>(&self, query: impl FnOnce(&A::State) -> T) -> Result<T, ReplicaError> {
        self.state.read().as_ref().map(|app| app.read(query)).ok_or(ReplicaError::Stopped)
    }

    /// Waits until a majority confirms a leader, and this node has applied all that was committed before the call.
    /// Returns the leader. Other calls do not need this: they wait by themselves.
    ///
    /// A node that [keeps changes](crate::ReplicaBuilder::keep_changes) also waits until it has fetched those of the other
    /// members. So in a rolling restart, the next node can be stopped.
    ///
    /// # Errors
    /// [`ReplicaError::Unavailable`] says what is missing; or [`ReplicaError::Stopped`].
    pub async fn ready(&self) -> Result<NodeId, ReplicaError> {
        let mut attempts = self.member.router.begin(Repeat::Harmless);
        let leader = self.catch_up(&mut attempts).await?;
        let late = |_| ReplicaError::Unavailable("this node still fetches the changes that other members keep".into());
        timeout_at(attempts.end, self.backfilled()).await.map_err(late)??;
        Ok(leader)
    }

    /// The first half of [`ready`](Self::ready), which is all that a read needs.
    pub(crate) async fn caught_up(&self) -> Result<NodeId, ReplicaError> {
        self.catch_up(&mut self.member.router.begin(Repeat::Harmless)).await
    }

    async fn catch_up(&self, attempts: &mut Attempts<'_>) -> Result<NodeId, ReplicaError> {
        let leader = route::catch_up(attempts).await?;
        if self.member.shared.awaits_first_migration() {
            self.wait_until_applicable(1, false, attempts).await?;
        }
        Ok(leader)
    }

    /// Waits until no backfill is due.
    pub(crate) async fn backfilled(&self) -> Result<(), ReplicaError> {
        let mut backfill = self.member.shared.feed.backfill();
        tokio::select! {
            biased;
            _ = backfill.wait_for(|state| !state.is_due()) => Ok(()),
            _ = self.raft().stopped() => Err(ReplicaError::Stopped),
        }
    }

    /// Waits, without a timeout, until this node has applied the entry at `index`.
    ///
    /// # Errors
    /// Only [`ReplicaError::Stopped`].
    pub async fn wait_applied(&self, index: LogIndex) -> Result<(), ReplicaError> {
        let mut view = self.member.shared.events.watch();
        tokio::select! {
            biased;
            _ = view.wait_for(|view| view.applied >= index) => Ok(()),
            _ = self.stopped() => Err(ReplicaError::Stopped),
        }
    }

    /// The role, the leader, the members, the applied index and the restores, as they change. A slow receiver skips to
    /// the newest value. The channel closes when the node stops.
    ///
    /// The receiver begins with the present value. Later values come at most once in 10 ms, so to wait for one command, use
    /// [`wait_applied`](Self::wait_applied).
    ///
    /// While you borrow the value, the node goes on, but no receiver gets a newer one. So copy what you need.
    pub fn events(&self) -> watch::Receiver<View> {
        self.member.shared.events.subscribe(&self.member.runtime)
    }

    /// Asks all members for their [version](crate::App::VERSION) of the application, and returns the lowest. A member that
    /// states none, or does not answer, has version 0.
    ///
    /// # Errors
    /// [`ReplicaError::Unavailable`] or [`ReplicaError::Stopped`].
    pub async fn oldest_version(&self) -> Result<u32, ReplicaError> {
        versions::oldest(self.member.router.begin(Repeat::Harmless), &self.member.shared).await
    }

    /// Has all members compute a [checksum](crate::App::checksum) of their state at one index, and compares these.
    /// Returns that index if all are equal. Commands may be in progress, but only one such call in the cluster.
    ///
    /// The timeout applies to a member that lags. A member that has begun its checksum gets all the time that it needs.
    ///
    /// A node that has just started computes no checksum until it has caught up. A node that differs keeps running.
    ///
    /// # Errors
    /// [`VerifyError`] names the members that differ, or that were not compared.
    pub async fn verify(&self) -> Result<LogIndex, VerifyError> {
        verify::verify(&self.member.router, &self.member.shared).await
    }

    /// Writes a backup with every command that was acknowledged before the call into the new file `to`. Commands go on
    /// meanwhile. [`ReplicaBuilder::restore`](crate::ReplicaBuilder::restore) begins a cluster from it.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if the file exists or cannot be written; otherwise as for [`ready`](Self::ready).
    pub async fn back_up(&self, to: impl AsRef<Path>) -> Result<Backup, ReplicaError> {
        const TRIES: u32 = 3;
        let to = to.as_ref().to_owned();
        let mut tries = 0;
        loop {
            self.caught_up().await?;
            tries += 1;
            match self.raft().back_up(&to).await {
                Ok(backup) => return Ok(backup),
                // The leader has just changed, or the node stops. `caught_up` waits for the next leader, or fails.
                Err(BackupError::Unconfirmed(_)) if tries < TRIES => {}
                Err(error @ BackupError::Unconfirmed(_)) => return Err(ReplicaError::Unavailable(error.to_string())),
                Err(BackupError::Snapshot(SnapshotError::ShuttingDown)) => return Err(ReplicaError::Stopped),
                Err(error) => return Err(ReplicaError::Refused(error.to_string())),
            }
        }
    }

    /// Like [`add_voter`](Self::add_voter), but the node stays a learner: it gets every command, serves all calls, and has
    /// no vote. `add_voter` promotes it.
    ///
    /// # Errors
    /// As for `add_voter`.
    pub async fn add_learner(&self, id: NodeId, address: &str) -> Result<(), ReplicaError> {
        members::check_changeable(&self.member.router)?;
        members::add(&self.member.router, &self.member.shared, id, address, Addition::Learner).await
    }

    /// Adds the node at `address` (`host:port`), which was started with [`join`](crate::ReplicaBuilder::join): reads its
    /// identity, makes it a learner, and gives it a vote once it has caught up. The timeout begins anew for each step, and
    /// as long as the node makes progress. Change the members from one place, one call at a time.
    ///
    /// # Errors
    /// See [`ReplicaError`]. The node may have become a learner. Repeating the call is safe, and does what is left.
    pub async fn add_voter(&self, id: NodeId, address: &str) -> Result<(), ReplicaError> {
        members::check_changeable(&self.member.router)?;
        members::add(&self.member.router, &self.member.shared, id, address, Addition::Voter { in_place_of: None }).await
    }

    /// Like [`add_voter`](Self::add_voter), and `old` leaves in the change that gives `new` its vote. If the ids are
    /// equal, as after a lost disk, the old member is removed first, so another node must make the call.
    ///
    /// # Errors
    /// As for `add_voter`. With equal ids, the old member may have been removed, whatever the error is.
    pub async fn replace_member(&self, old: NodeId, new: NodeId, address: &str) -> Result<(), ReplicaError> {
        members::check_changeable(&self.member.router)?;
        members::add(&self.member.router, &self.member.shared, new, address, Addition::Voter { in_place_of: Some(old) })
            .await
    }

    /// Tells the cluster that a member has moved to `address`, where it must run. The member may be the leader.
    ///
    /// A node that is among its own [`peers`](crate::ReplicaBuilder::peers) needs no such call, since it tells the others
    /// that address by itself. Any other address is refused for such a node.
    ///
    /// # Errors
    /// See [`ReplicaError`]. Repeating the call is safe.
    pub async fn update_address(&self, id: NodeId, address: &str) -> Result<(), ReplicaError> {
        members::check_changeable(&self.member.router)?;
        members::update_address(&self.member.router, &self.member.shared, id, address).await
    }

    /// Removes a member, which may be the leader or this node. It can be stopped then. Succeeds if `id` is no member.
    ///
    /// # Errors
    /// See [`ReplicaError`]. Repeating the call is safe, on a node that remains.
    pub async fn remove_member(&self, id: NodeId) -> Result<(), ReplicaError> {
        members::check_changeable(&self.member.router)?;
        members::remove(&self.member.router, id).await
    }

    /// Stops the node, and waits for its end. A leader hands over first.
    ///
    /// The copy of a shard stops alone, and its node opens it again.
    ///
    /// # Errors
    /// As for [`stopped`](Self::stopped).
    pub async fn shutdown(&self) -> Result<(), Arc<Fatal>> {
        match &self.member.home_of {
            Some(own) => own.node.shutdown_gracefully().await,
            None => self.raft().shutdown(),
        }
        self.stopped().await
    }

    /// Waits until the node has stopped. This is how you learn of a failed disk, or of a command that cannot be applied.
    ///
    /// # Errors
    /// The failure that made it stop, if it was not asked to.
    pub async fn stopped(&self) -> Result<(), Arc<Fatal>> {
        match &self.member.home_of {
            Some(own) => own.stopped().await,
            None => self.raft().stopped().await,
        }
    }

    /// Where the node serves its metrics, if it does.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        cfg_select! {
            feature = "monitoring" => self.member.home_of.as_ref()?.monitoring.as_ref()?.address(),
            _ => None,
        }
    }

    /// The node below, for its status, metrics, snapshots and transfers of leadership. Bytes that are proposed there do
    /// not reach the application.
    pub fn raft(&self) -> &Raft {
        &self.member.router.raft
    }

    /// The port from which requests are forwarded.
    pub(crate) fn forwarding_port(&self) -> Option<u16> {
        self.member.router.forwarder.port()
    }
}

impl<D: ConcurrentReads> Replica<OnDisk<D>> {
    /// Runs `query` on a thread for blocking work, beside commands and other queries, once this node has applied every
    /// command that was acknowledged, on any node, before the call. So a query that reads in one transaction is
    /// linearizable.
    ///
    /// A node runs up to 64 queries at a time, and more wait. A query that has begun runs to its end, even if the future is
    /// dropped, and a node that stops waits for it.
    ///
    /// # Errors
    /// [`ReplicaError::Unavailable`] or [`ReplicaError::Stopped`].
    pub async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&D::Reader) -> T + Send + 'static,
    ) -> Result<T, ReplicaError> {
        self.caught_up().await?;
        self.query_stale(query).await
    }

    /// Like [`query`](Self::query), but on whatever this node has committed. Only the first query after a start or a restore
    /// waits for a transaction, and at most for the timeout.
    ///
    /// # Errors
    /// As for `query`.
    pub async fn query_stale<T: Send + 'static>(
        &self,
        query: impl FnOnce(&D::Reader) -> T + Send + 'static,
    ) -> Result<T, ReplicaError> {
        let end = self.member.router.begin(Repeat::Harmless).end;
        self.member.shared.readers.clone().run(self.state.clone(), end, D::reader, query).await
    }
}
