//! The way to one shard.
//!
//! Every call is that of a [`Remote`](raft_node_replica::Remote). If the node has a copy, a command or a query is offered to that copy first, with the
//! same bytes and without the network. What the copy cannot serve goes on to the nodes that can.

use std::fmt;
use std::sync::Arc;

use raft_core::LogIndex;
use raft_node_api::ShardId;
use raft_node_remote::wire;
use raft_node_replica::groups::RemoteGroup;
use raft_node_replica::{Cursor, RemoteChanges, Replica, ReplicaError, Replicated, TryQueries, VerifyError};
use raft_node_runtime::Raft;

use crate::host::Host;

/// One shard, as any node reaches it. Calls wait through elections and moves, and give up after the
/// [timeout](crate::ShardsBuilder::timeout). A shard that does not exist is [refused](ReplicaError::Refused).
///
/// Each call has the results, limits and errors that it has at a [`Remote`](raft_node_replica::Remote), whether or not the node has a copy.
pub struct Shard<A> {
    host: Arc<Host<A>>,
    id: ShardId,
}

impl<A: Replicated> Shard<A> {
    pub(crate) fn new(host: Arc<Host<A>>, id: ShardId) -> Self {
        Shard { host, id }
    }

    /// The id of the shard.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// Has a command applied in this shard exactly once, as [`Remote::submit`](raft_node_replica::Remote::submit) does. That holds while the shard moves.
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
        if let Some(copy) = self.usable_copy() {
            let encoded = wire::encode_command(&command)?;
            match self.host.groups.submit(&copy, encoded).await {
                // The command has no effect. The shard may have moved, or have a new generation, or be deleted.
                Err(ReplicaError::Stopped) => {}
                Err(ReplicaError::Refused(_)) if !self.still_serves(&copy) => {}
                outcome => return wire::decode_reply(&outcome?),
            }
        }
        self.check_running()?;
        self.host.confirm_shard_count().await?;
        // Boxed, so that the usual future stays small.
        let encoded = wire::encode_command(&command)?;
        wire::decode_reply(&Box::pin(self.remote().submit(&encoded)).await?)
    }

    /// Has a copy answer `query`, from a state with every command that was acknowledged before the call.
    ///
    /// The nodes must have called [`answer_queries`](crate::ShardsBuilder::answer_queries) or
    /// [`serve_clients`](crate::ShardsBuilder::serve_clients), whose closure is not asked.
    ///
    /// # Errors
    /// As for [`Remote::query`](raft_node_replica::Remote::query).
    pub async fn query(
        &self,
        query: <A::State as TryQueries>::Query,
    ) -> Result<<A::State as TryQueries>::Answer, ReplicaError>
    where
        A::State: TryQueries,
    {
        Ok(self.query_with_index(query).await?.1)
    }

    /// Like [`query`](Self::query), and also returns the index of the state that was read, for
    /// [`changes_after`](Self::changes_after).
    ///
    /// # Errors
    /// As for `query`.
    pub async fn query_with_index(
        &self,
        query: <A::State as TryQueries>::Query,
    ) -> Result<(LogIndex, <A::State as TryQueries>::Answer), ReplicaError>
    where
        A::State: TryQueries,
    {
        self.ask(wire::encode_query(wire::QUERY, &query)?, wire::decode_answer).await
    }

    /// Like [`query`](Self::query), and also returns the cursor of the very state that was read, for
    /// [`changes_from`](Self::changes_from).
    ///
    /// # Errors
    /// As for `query`.
    pub async fn query_with_cursor(
        &self,
        query: <A::State as TryQueries>::Query,
    ) -> Result<(Cursor, <A::State as TryQueries>::Answer), ReplicaError>
    where
        A::State: TryQueries,
    {
        self.ask(wire::encode_query(wire::QUERY_CURSOR, &query)?, wire::decode_answer_with_cursor).await
    }

    async fn ask<T>(&self, query: Vec<u8>, decode: fn(&[u8]) -> Result<T, ReplicaError>) -> Result<T, ReplicaError> {
        if let Some(copy) = self.usable_copy()
            && let Some(answer) = self.host.groups.query(&copy, &query).await
        {
            return decode(&answer?);
        }
        self.check_running()?;
        self.host.confirm_shard_count().await?;
        decode(&Box::pin(self.remote().query(query.into())).await?)
    }

    /// A stream of the shard's changes after `cursor`, as [`Remote::changes_from`](raft_node_replica::Remote::changes_from) gives it. It goes on while the shard moves.
    ///
    /// All nodes must have called [`keep_changes`](crate::ShardsBuilder::keep_changes).
    pub fn changes_from(&self, cursor: Cursor) -> RemoteChanges<A::Command, A::Reply> {
        RemoteChanges::from_cursor(self.remote(), cursor)
    }

    /// Like [`changes_from`](Self::changes_from), but begins after `index`, which names neither its cluster nor its shard.
    pub fn changes_after(&self, index: LogIndex) -> RemoteChanges<A::Command, A::Reply> {
        RemoteChanges::after(self.remote(), index)
    }

    /// Like [`changes_after`](Self::changes_after), and begins after all that was acknowledged before the call.
    ///
    /// # Errors
    /// As for [`Remote::changes`](raft_node_replica::Remote::changes).
    pub async fn changes(&self) -> Result<RemoteChanges<A::Command, A::Reply>, ReplicaError> {
        self.check_running()?;
        RemoteChanges::from_now(self.remote()).await
    }

    /// Has all copies that vote compute a checksum at one index, and compares these, as [`Replica::verify`] does.
    ///
    /// # Errors
    /// [`VerifyError`] names the nodes that differ, or that were not compared. A copy that moves may be among those.
    pub async fn verify(&self) -> Result<LogIndex, VerifyError> {
        self.check_running()?;
        self.remote().verify().await
    }

    /// This node's copy, if commands and queries should go through it.
    ///
    /// A copy that knows no leader may have missed its own removal. The map tells the node of that, but only while the home
    /// group has a leader. Without either leader, the other nodes are asked.
    fn usable_copy(&self) -> Option<Replica<A>> {
        let has_leader = |raft: &Raft| raft.leader().borrow().is_some();
        self.host.serving(self.id).filter(|copy| has_leader(copy.raft()) || has_leader(self.host.home.raft()))
    }

    /// Whether `copy` runs, and is this node's copy of the shard's present generation.
    fn still_serves(&self, copy: &Replica<A>) -> bool {
        let is_running = copy.raft().leader().has_changed().is_ok();
        is_running && self.host.serving(self.id).is_some_and(|present| present.raft().group() == copy.raft().group())
    }

    fn remote(&self) -> Arc<RemoteGroup> {
        self.host.groups.remote(self.id.any_generation())
    }

    fn check_running(&self) -> Result<(), ReplicaError> {
        if self.host.has_stopped() { Err(ReplicaError::Stopped) } else { Ok(()) }
    }
}

impl<A> Clone for Shard<A> {
    fn clone(&self) -> Self {
        Shard { host: self.host.clone(), id: self.id }
    }
}

impl<A> fmt::Debug for Shard<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard").field("id", &self.id).finish_non_exhaustive()
    }
}
