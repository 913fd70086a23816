//! The commands that other members forward. They come as log entries, in the sessions of those members.

use bytes::Bytes;
use raft_node_api::protocol::Response;
use raft_node_api::sessions::command_of;
use raft_node_runtime::server::Ticket;

use super::Clients;
use crate::application::format::{self, Entry};
use crate::application::replicated::Application;
use crate::application::stamp;
use crate::error::caught;
use crate::machine::{check_time, check_version};

impl<A: Application> Clients<A> {
    /// Gives the commands this node's time, and proposes those that it can apply in one batch.
    pub(super) fn submit_forwarded(&self, writes: Vec<(Ticket, Bytes)>) {
        let mut proposals = Vec::with_capacity(writes.len());
        for (ticket, mut command) in writes {
            match self.prepare_forwarded(&mut command) {
                Ok(()) => proposals.push(ticket.propose(command)),
                Err(refusal) => ticket.respond(&refusal),
            }
        }
        if !proposals.is_empty() {
            self.router.raft.propose_batch(proposals);
        }
    }

    fn prepare_forwarded(&self, command: &mut Bytes) -> Result<(), Response> {
        self.shared.clock.restamp(command)?;
        let panicked = |text| Err(format!("cannot decode the command: that has panicked: {text}"));
        caught(|| check::<A>(command)).unwrap_or_else(panicked).map_err(|why| {
            // Only the leader's refusal is final: another node may run an older program.
            if self.leads() {
                Response::BadRequest(format!("the leader, node {}, {why}", self.router.raft.id()))
            } else {
                Response::NotLeader { hint: None }
            }
        })
    }
}

/// Refuses a proposal that would stop this node if it were in the log. An error is the rest of the sentence "the leader ...".
pub(crate) fn check<A: Application>(proposal: &[u8]) -> Result<(), String> {
    let (time, proposal) = stamp::split(proposal);
    check_time::<A>(time.is_some()).map_err(|_| "does not use the agreed time".to_owned())?;
    let Some(payload) = command_of(proposal) else { return Ok(()) };
    match Entry::of(payload) {
        Entry::Command | Entry::Tick | Entry::Other => match format::decode::<A::Command>(format::COMMAND, payload) {
            Ok(_) => Ok(()),
            Err(why) => Err(format!("cannot decode the command: {why}")),
        },
        Entry::RequireVersion(version) => {
            check_version::<A>(version).map_err(|_| format!("has only version {} of the application", A::VERSION))
        }
        Entry::Checksum(_) => Ok(()),
    }
}
