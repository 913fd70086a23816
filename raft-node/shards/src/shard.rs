//! The way to one shard: through this node's copy, or else as a client of the nodes that have one.

use std::fmt;
use std::sync::Arc;

use raft_core::{LogIndex, Membership};
use raft_node_api::ShardId;
use raft_node_replica::groups::verify_elsewhere;
use raft_node_replica::{Queries, Remote, RemoteChanges, Replica, ReplicaError, Replicated, VerifyError};
use raft_node_runtime::Raft;

use crate::host::Host;

/// One shard, as any node reaches it. Calls wait through elections and moves, and give up after the
/// [timeout](crate::ShardsBuilder::timeout). A shard that does not exist is [refused](ReplicaError::Refused).
pub struct Shard<A> {
    host: Arc<Host<A>>,
    /// Of the home group.
    remote: Remote<(), ()>,
    id: ShardId,
}

impl<A: Replicated> Shard<A> {
    pub(crate) fn new(host: Arc<Host<A>>, remote: Remote<(), ()>, id: ShardId) -> Self {
        Shard { host, remote, id }
    }

    /// The id of the shard.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// Has a command applied in this shard exactly once, as [`Replica::submit`] does. That holds while the shard moves.
    ///
    /// # Errors
    /// See [`ReplicaError`], which says whether the command [may have an effect](ReplicaError::may_have_effect).
    pub async fn submit(&self, command: A::Command) -> Result<A::Reply, ReplicaError> {
        Ok(self.submit_with_index(command).await?.1)
    }

    /// Like [`submit`](Self::submit), and also returns the index in the shard's log at which the command was applied.
    ///
    /// # Errors
    /// As for `submit`.
    pub async fn submit_with_index(&self, command: A::Command) -> Result<(LogIndex, A::Reply), ReplicaError> {
        let outcome = match self.usable_copy()? {
            Some(copy) => copy.submit_with_index(command).await,
            // Boxed, so that the usual future stays small.
            None => Box::pin(self.remote::<(), ()>().submit_with_index(command)).await,
        };
        outcome.map_err(|error| self.explain(error))
    }

    /// Has a copy answer `query`, from a state with every command that was acknowledged before the call.
    ///
    /// All nodes must have called [`serve_clients`](crate::ShardsBuilder::serve_clients). Its closure is not asked.
    ///
    /// # Errors
    /// As for [`Remote::query`].
    pub async fn query(
        &self,
        query: <A::State as Queries>::Query,
    ) -> Result<<A::State as Queries>::Answer, ReplicaError>
    where
        A::State: Queries,
    {
        if !self.host.answers_queries {
            return Err(ReplicaError::Refused("queries need `serve_clients` on the builder of each node".to_owned()));
        }
        let mut query = Some(query);
        if let Some(copy) = self.usable_copy()? {
            match copy.read(|state| query.take().map(|query| state.query(query))).await {
                Ok(Some(answer)) => return Ok(answer),
                // The copy has been moved away.
                Ok(None) | Err(ReplicaError::Stopped) => self.check_running()?,
                Err(error) => return Err(error),
            }
        }
        Box::pin(self.remote().query(query.ok_or(ReplicaError::Stopped)?)).await
    }

    /// Like [`query`](Self::query), and also returns the index of the state that was read, for
    /// [`changes_after`](Self::changes_after).
    ///
    /// # Errors
    /// As for `query`.
    pub async fn query_with_index(
        &self,
        query: <A::State as Queries>::Query,
    ) -> Result<(LogIndex, <A::State as Queries>::Answer), ReplicaError>
    where
        A::State: Queries,
    {
        self.remote().query_with_index(query).await
    }

    /// A stream of the shard's changes after `index`, as [`Remote::changes_after`] gives it. It goes on while the shard moves.
    ///
    /// All nodes must have called [`keep_changes`](crate::ShardsBuilder::keep_changes).
    pub fn changes_after(&self, index: LogIndex) -> RemoteChanges<A::Command, A::Reply> {
        self.remote::<(), ()>().changes_after(index)
    }

    /// Like [`changes_after`](Self::changes_after), and begins after all that was acknowledged before the call.
    ///
    /// # Errors
    /// As for [`Remote::changes`].
    pub async fn changes(&self) -> Result<RemoteChanges<A::Command, A::Reply>, ReplicaError> {
        self.remote::<(), ()>().changes().await
    }

    /// Has all copies compute a checksum at one index, and compares these, as [`Replica::verify`] does.
    ///
    /// # Errors
    /// [`VerifyError`] names the nodes that differ, or that were not compared. A copy that moves may be among those.
    pub async fn verify(&self) -> Result<LogIndex, VerifyError> {
        if let Some(copy) = self.local()? {
            return copy.verify().await;
        }
        let map = self.host.newest_map().await?;
        let entry = map.entry(self.id).map_err(ReplicaError::from)?;
        let client = self.remote.shard(self.id).client();
        verify_elsewhere(self.host.groups.home_router(), &client, &Membership::of_voters(entry.voters())).await
    }

    /// This node's copy, if commands and queries should go through it.
    ///
    /// A copy that knows no leader may have missed its own removal. The map tells the node of that, but only while the home
    /// group has a leader. Without either leader, the other nodes are asked.
    fn usable_copy(&self) -> Result<Option<Replica<A>>, ReplicaError> {
        let has_leader = |raft: &Raft| raft.leader().borrow().is_some();
        Ok(self.local()?.filter(|copy| has_leader(copy.raft()) || has_leader(self.host.home.raft())))
    }

    /// This node's copy, if it serves.
    fn local(&self) -> Result<Option<Replica<A>>, ReplicaError> {
        self.check_running()?;
        Ok(self.host.serving(self.id))
    }

    fn remote<Q, T>(&self) -> Remote<A::Command, A::Reply, Q, T> {
        self.remote.shard(self.id).with_types()
    }

    fn check_running(&self) -> Result<(), ReplicaError> {
        if self.host.has_stopped() { Err(ReplicaError::Stopped) } else { Ok(()) }
    }

    /// A copy that stops says that its node has stopped.
    fn explain(&self, error: ReplicaError) -> ReplicaError {
        if error != ReplicaError::Stopped || self.host.has_stopped() {
            return error;
        }
        match self.host.map().entry(self.id) {
            Ok(_) => ReplicaError::Unavailable(format!("this node's copy of shard {} has stopped", self.id)),
            Err(gone) => gone.into(),
        }
    }
}

impl<A> Clone for Shard<A> {
    fn clone(&self) -> Self {
        Shard { host: self.host.clone(), remote: self.remote.clone(), id: self.id }
    }
}

impl<A> fmt::Debug for Shard<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard").field("id", &self.id).finish_non_exhaustive()
    }
}
