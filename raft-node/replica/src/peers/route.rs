//! How a replica uses the [route](raft_node_runtime::cluster::route) to the leader.

use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::Consistency;
use raft_node_api::protocol::Request;
use raft_node_api::sessions::{Envelope, Ticket};
use raft_node_client::retry::Failure;
use raft_node_remote::sessions::{Courier, Opening};
use raft_node_remote::wire::Place;
use raft_node_runtime::cluster::route::{Attempts, Policy};
use tokio::time::Instant;

use crate::error::ReplicaError;
use crate::state::clock::{Clock, Stamping};

/// A session makes it safe to ask the next leader at once, so a deposed one is not waited for.
pub(crate) fn policy(timeout: Duration) -> Policy {
    Policy { timeout, last_answer: Duration::ZERO, waits_out_refusals: true }
}

/// Waits until this node has applied all that was committed before the call. Returns the leader.
pub(crate) async fn catch_up(attempts: &mut Attempts<'_>) -> Result<NodeId, ReplicaError> {
    loop {
        attempts.read(Bytes::new(), Consistency::Linearizable).await?;
        let leader = *attempts.router.raft.leader().borrow();
        match leader {
            Some(leader) => return Ok(leader),
            None => attempts.after(Failure::NoLeader).await?,
        }
    }
}

/// The courier of a node that has a copy of the group. It writes the log entries itself, with stamps from the copy's clock.
pub(crate) struct AsMember<'a>(pub(crate) Attempts<'a>, pub(crate) &'a Clock);

impl Courier for AsMember<'_> {
    fn deadline(&self) -> Instant {
        self.0.end
    }

    async fn open(&self, _: &[u8]) -> Result<Opening, ReplicaError> {
        let raft = &self.0.router.raft;
        let request = Request::Write { group: raft.group(), command: Envelope::Open.encode() };
        Ok(Opening::Answered(self.0.aside().at_leader(&request, raft).await?))
    }

    async fn send(&mut self, place: Place, command: &[u8]) -> Result<(Bytes, Option<String>), ReplicaError> {
        let AsMember(attempts, clock) = self;
        let ticket = Ticket { session: place.session, serial: place.serial, first_unanswered: place.serial };
        let entry = Envelope::Command { ticket, command }.encode();
        loop {
            match Stamping(attempts, clock).send(entry.clone()).await {
                Ok(answer) => return Ok((answer, attempts.doubt().map(str::to_owned))),
                Err(failure) => attempts.after(failure).await?,
            }
        }
    }
}
