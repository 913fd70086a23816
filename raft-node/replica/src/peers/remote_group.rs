//! A node's calls of a group in which it need not have a copy.
//!
//! Such a node has neither the group's clock nor its required version. So it sends what a `Remote` sends, and the leader writes
//! the log entry. The requests take the peers' connections, like all others between nodes.

use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, LogIndex};
use raft_node_api::Consistency;
use raft_node_api::protocol::Request;
use raft_node_client::retry::{Failure, GivenUp, WaitsOut};
use raft_node_remote::sessions::{Courier, Opening, Pool};
use raft_node_remote::wire::{Place, Submission};
use raft_node_remote::{ChangeSource, Polled};
use raft_node_runtime::cluster::route::{Attempts, Repeat, Router};
use tokio::time::Instant;

use super::verify::{self, VerifyError};
use crate::error::ReplicaError;

/// One group, as this node reaches it through other nodes.
pub struct RemoteGroup {
    /// The home group's, with the holders of `group`.
    router: Router,
    group: GroupId,
    sessions: Pool,
}

impl RemoteGroup {
    pub(crate) fn new(router: Router, group: GroupId) -> Self {
        RemoteGroup { router, group, sessions: Pool::default() }
    }

    /// Has an encoded command applied at most once. Returns the encoded reply.
    ///
    /// # Errors
    /// As for `Remote::submit`.
    pub async fn submit(&self, command: &[u8]) -> Result<Bytes, ReplicaError> {
        self.sessions.submit(AsRemote(self.router.begin(Repeat::Recognised), self.group), command).await
    }

    /// Has any copy answer an encoded query linearizably.
    ///
    /// # Errors
    /// As for `Remote::query`.
    pub async fn query(&self, query: Bytes) -> Result<Bytes, ReplicaError> {
        let request = Request::Read { group: self.group, consistency: Consistency::Linearizable, query };
        Ok(self.router.begin(Repeat::Harmless).at_leader(&request, &self.router.raft).await?)
    }

    /// Compares the checksums of the group's voters.
    ///
    /// # Errors
    /// As for [`Replica::verify`](crate::Replica::verify).
    pub async fn verify(&self) -> Result<LogIndex, VerifyError> {
        // The router stays with the node that answers, whose members are then the present ones.
        self.query(Bytes::new()).await?;
        verify::verify_remote(&self.router, self.group).await
    }
}

impl ChangeSource for RemoteGroup {
    fn timeout(&self) -> Duration {
        self.router.policy.timeout
    }

    fn poll(&self, query: Bytes) -> Polled<'_> {
        Box::pin(self.query(query))
    }
}

struct AsRemote<'a>(Attempts<'a>, GroupId);

impl Courier for AsRemote<'_> {
    fn deadline(&self) -> Instant {
        self.0.end
    }

    async fn open(&self, command: &[u8]) -> Result<Opening, ReplicaError> {
        let request = Request::Write { group: self.1, command: Submission { place: None, command }.encode() };
        let mut attempts = self.0.aside();
        // The pool waits out a refusal, since a session may become idle meanwhile.
        attempts.retries.rules.waits_out = WaitsOut::Elections;
        match attempts.at_leader(&request, &self.0.router.raft).await {
            Ok(answer) => Ok(Opening::Answered(answer)),
            Err(GivenUp { failure: Failure::RefusedForNow(why), .. }) => Ok(Opening::RefusedForNow(why)),
            Err(given_up) => Err(given_up.into()),
        }
    }

    async fn send(&mut self, place: Place, command: &[u8]) -> Result<(Bytes, Option<String>), ReplicaError> {
        let AsRemote(attempts, group) = self;
        let request = Request::Write { group: *group, command: Submission { place: Some(place), command }.encode() };
        let answer = attempts.at_leader(&request, &attempts.router.raft).await?;
        Ok((answer, attempts.doubt().map(str::to_owned)))
    }
}
