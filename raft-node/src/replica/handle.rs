//! The handle through which a program uses its replica.

use std::fmt;
use std::sync::Arc;

use raft_core::{LogIndex, NodeId};
use raft_node_runtime::{Fatal, Raft};
use tokio::sync::watch;

use super::app::App;
use super::error::ReplicaError;
use super::machine::State;
use super::sessions::Pool;
use super::view::View;
use super::{format, members, route};
use crate::cluster::route::{Repeat, Router};

/// A node that replicates an [`App`]. Every call works on any member, whichever leads.
///
/// Clones are handles to the same node. It runs until [`shutdown`](Self::shutdown) or a failure, whether handles are left
/// or not. Calls wait through elections, and give up after the [timeout](crate::ReplicaBuilder::timeout).
pub struct Replica<A> {
    router: Arc<Router>,
    sessions: Arc<Pool>,
    state: State<A>,
    view: watch::Receiver<View>,
}

impl<A> Clone for Replica<A> {
    fn clone(&self) -> Self {
        let Replica { router, sessions, state, view } = self;
        Replica { router: router.clone(), sessions: sessions.clone(), state: state.clone(), view: view.clone() }
    }
}

impl<A> fmt::Debug for Replica<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("id", &self.router.raft.id()).finish_non_exhaustive()
    }
}

impl<A: App> Replica<A> {
    pub(super) fn new(router: Arc<Router>, sessions: Pool, state: State<A>, view: watch::Receiver<View>) -> Self {
        Replica { router, sessions: Arc::new(sessions), state, view }
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.router.raft.id()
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
        let refused = |what, why| ReplicaError::Refused(format!("the command cannot be {what}: {why}"));
        let command = format::encode(format::COMMAND, &command).map_err(|why| refused("encoded", why))?;
        // In the log, such a command would stop all nodes.
        format::decode::<A::Command>(format::COMMAND, &command[..]).map_err(|why| refused("decoded again", why))?;
        let reply = self.sessions.submit(self.router.begin(Repeat::Recognised), &command).await?;
        format::decode_reply(&reply).map_err(ReplicaError::ReplyLost)
    }

    /// Runs `query` on this node's state, once that has every command that was acknowledged, on any node, before the
    /// call. So reads are linearizable.
    ///
    /// Commands wait while `query` runs. It must be short, and must not call this replica.
    ///
    /// # Errors
    /// [`ReplicaError::Unavailable`] or [`ReplicaError::Stopped`].
    pub async fn read<T>(&self, query: impl FnOnce(&A) -> T) -> Result<T, ReplicaError> {
        self.ready().await?;
        self.read_stale(query)
    }

    /// Like [`read`](Self::read), but at once, on whatever this node has applied. That may be old, and after a restart
    /// older than before.
    ///
    /// # Errors
    /// Only [`ReplicaError::Stopped`].
    pub fn read_stale<T>(&self, query: impl FnOnce(&A) -> T) -> Result<T, ReplicaError> {
        self.view.has_changed().map_err(|_| ReplicaError::Stopped)?;
        self.state.read().as_ref().map(query).ok_or(ReplicaError::Stopped)
    }

    /// Waits until a majority confirms a leader, and this node has applied all that was committed before the call.
    /// Returns the leader. Other calls do not need this: they wait by themselves.
    ///
    /// # Errors
    /// [`ReplicaError::Unavailable`] says what is missing; or [`ReplicaError::Stopped`].
    pub async fn ready(&self) -> Result<NodeId, ReplicaError> {
        route::catch_up(&mut self.router.begin(Repeat::Harmless)).await
    }

    /// Waits, without a timeout, until this node has applied the entry at `index`.
    ///
    /// # Errors
    /// Only [`ReplicaError::Stopped`].
    pub async fn wait_applied(&self, index: LogIndex) -> Result<(), ReplicaError> {
        self.events().wait_for(|view| view.applied >= index).await.map(drop).map_err(|_| ReplicaError::Stopped)
    }

    /// The role, the leader, the members, the applied index and the restores, as they change. A slow receiver skips to
    /// the newest value. The channel closes when the node stops.
    ///
    /// Commands wait while you borrow the value, so copy what you need.
    pub fn events(&self) -> watch::Receiver<View> {
        self.view.clone()
    }

    /// Adds the node at `address` (`host:port`), which was started with [`join`](crate::ReplicaBuilder::join): reads its
    /// identity, makes it a learner, and gives it a vote once it has caught up. The timeout begins anew for each step, and
    /// as long as the node makes progress. Change the members from one place, one call at a time.
    ///
    /// # Errors
    /// See [`ReplicaError`]. The node may have become a learner. Repeating the call is safe, and does what is left.
    pub async fn add_voter(&self, id: NodeId, address: &str) -> Result<(), ReplicaError> {
        members::add_voter(&self.router, id, address, None).await
    }

    /// Like [`add_voter`](Self::add_voter), and `old` leaves in the change that gives `new` its vote. If the ids are
    /// equal, as after a lost disk, the old member is removed first, so another node must make the call.
    ///
    /// # Errors
    /// As for `add_voter`. With equal ids, the old member may have been removed, whatever the error is.
    pub async fn replace_member(&self, old: NodeId, new: NodeId, address: &str) -> Result<(), ReplicaError> {
        members::add_voter(&self.router, new, address, Some(old)).await
    }

    /// Removes a member, which may be the leader or this node. It can be stopped then. Succeeds if `id` is no member.
    ///
    /// # Errors
    /// See [`ReplicaError`]. Repeating the call is safe, on a node that remains.
    pub async fn remove_member(&self, id: NodeId) -> Result<(), ReplicaError> {
        members::remove(&self.router, id).await
    }

    /// Stops the node, and waits for its end. A leader hands over first.
    ///
    /// # Errors
    /// As for [`stopped`](Self::stopped).
    pub async fn shutdown(&self) -> Result<(), Arc<Fatal>> {
        self.router.raft.shutdown();
        self.stopped().await
    }

    /// Waits until the node has stopped. This is how you learn of a failed disk, or of a command that cannot be applied.
    ///
    /// # Errors
    /// The failure that made it stop, if it was not asked to.
    pub async fn stopped(&self) -> Result<(), Arc<Fatal>> {
        self.router.raft.stopped().await
    }

    /// The node below, for its status, metrics, snapshots and transfers of leadership. Bytes that are proposed there do
    /// not reach the [`App`].
    pub fn raft(&self) -> &Raft {
        &self.router.raft
    }

    /// The port from which requests are forwarded.
    pub(crate) fn forwarding_port(&self) -> Option<u16> {
        self.router.forwarder().port()
    }
}
