//! The calls with which an administrator's client takes a backup, or has a node of `Shards` carry out a job.
//!
//! The right to a job is checked when it is opened, first in the home group, and then in each shard that it names, saves or
//! restores. So a closure that lets a client do anything in the shards gives it no job. Later requests name the job by
//! its id, and only the client that has opened it can.

use std::sync::Arc;

use bytes::Bytes;
use raft_node_api::ShardId;
use raft_node_api::protocol::{BackupPiece, Request};
use raft_node_remote::format;
use raft_node_remote::job::{Ask, ByteBuf, JobState, Operation};
use raft_node_runtime::audit;
use raft_node_runtime::request_log::{Requester, Summary, shown_name};
use raft_node_runtime::server::Ticket;

use super::{Clients, refuse};
use crate::application::replicated::Application;
use crate::error::ReplicaError;
use crate::port::rights::{Admin, Caller};
use crate::state::administration::{Administration, Administrator};

/// The right that an `operation` needs, and the shard that it names.
fn right_to(operation: &Operation) -> (Admin, Option<ShardId>) {
    use Operation as Op;
    match *operation {
        Op::Placement | Op::Troubles | Op::LocalShards => (Admin::Inspect, None),
        Op::Create { shard, .. } => (Admin::CreateShard, Some(shard)),
        Op::Delete { shard } => (Admin::DeleteShard, Some(shard)),
        Op::MoveCopy { shard, .. } => (Admin::MoveCopies, Some(shard)),
        Op::Drain { .. } | Op::Undrain { .. } | Op::Balance => (Admin::MoveCopies, None),
        Op::AddNode { .. } | Op::ReplaceNode { .. } | Op::RemoveNode { .. } => (Admin::ChangeNodes, None),
        Op::Verify { shard } => (Admin::Verify, Some(shard)),
        Op::RepairCopy { shard } => (Admin::Repair, Some(shard)),
        Op::BestCopy { shard }
        | Op::Recover { shard, .. }
        | Op::RecoverFromOlderCopy { shard, .. }
        | Op::BeginEmpty { shard, .. }
        | Op::DiscardOlderCopies { shard } => (Admin::Recover, Some(shard)),
        Op::BackUp { .. } | Op::BackUpLocalCopies { .. } => (Admin::Backup, None),
        Op::Restore { .. } => (Admin::Restore, None),
        Op::RestoreShard { shard, .. } => (Admin::Restore, Some(shard)),
    }
}

impl<A: Application> Clients<A> {
    /// Checks a client's right to a `call`, in a `shard` or else in this group. A denial goes on the record.
    pub(super) fn authorize(
        &self,
        by: Requester<'_>,
        admin: Admin,
        shard: Option<ShardId>,
        call: &str,
    ) -> Result<(), ReplicaError> {
        let here = self.caller(by.user.unwrap_or_default());
        let caller = Caller { group: shard.map_or(here.group, ShardId::any_generation), ..here };
        self.rights.check_admin(caller, admin).inspect_err(|_| {
            audit::denied(by, &format!("the client may not {call}{}", caller.place()), || Summary::of("Admin"));
        })
    }

    /// Answers a client's request for a piece of a backup.
    pub(super) fn send_backup(&self, ticket: Ticket, piece: BackupPiece) {
        let raft = &self.router.raft;
        let allowed = if self.shared.home.is_none() && ShardId::of(raft.group()).is_none() {
            self.authorize(ticket.requester(), Admin::Backup, None, Admin::Backup.action())
        } else {
            // Of shards, a client gets only the files that its job offers.
            self.backups.is_sending(ticket.caller(), piece.backup).ok_or_else(|| {
                ReplicaError::Refused("this cluster has shards: run `raft-node shards backup DIRECTORY`".to_owned())
            })
        };
        if let Err(refusal) = allowed {
            return refuse(ticket, refusal);
        }
        if let Some(piece) = self.backups.handle(raft, ticket.caller(), &Request::Backup { group: raft.group(), piece })
        {
            ticket.respond_later(piece);
        }
    }

    /// Answers an [`Ask`]. Every refusal of the call is a [`JobState`], which tells this node from one of version 0.4.0.
    pub(super) async fn answer_ask(self: Arc<Self>, ticket: Ticket, body: Bytes) {
        let Some(home) = &self.shared.home else {
            return refuse(ticket, ReplicaError::Refused("this group keeps no map of shards".to_owned()));
        };
        let jobs = match home.administration() {
            Ok(jobs) => jobs,
            Err(refusal) => return refuse(ticket, refusal),
        };
        ticket.exempt_from_log();
        let state = self.state_after(&*jobs, &ticket, &body).await.unwrap_or_else(JobState::failed);
        match format::encode([], &state) {
            Ok(answer) => ticket.answer(&answer),
            Err(why) => refuse(ticket, ReplicaError::Refused(why)),
        }
    }

    async fn state_after(
        self: &Arc<Self>,
        jobs: &dyn Administration,
        ticket: &Ticket,
        body: &[u8],
    ) -> Result<JobState, ReplicaError> {
        let unknown =
            |why: String| ReplicaError::Refused(format!("the node does not know the call: {}", shown_name(&why)));
        match Ask::decode(body).map_err(unknown)? {
            Ask::Open { operation, wait } => jobs.open(self.admit_job(ticket, &operation)?, operation, wait),
            Ask::Poll(job) => Ok(jobs.poll(ticket.caller(), job, None).await),
            Ask::Upload { job, step, piece } => {
                Ok(jobs.poll(ticket.caller(), job, Some((step, piece.map(ByteBuf::into_vec)))).await)
            }
        }
    }

    fn admit_job(self: &Arc<Self>, ticket: &Ticket, operation: &Operation) -> Result<Administrator, ReplicaError> {
        let (admin, shard) = right_to(operation);
        let call = shown_name(&operation.to_string());
        self.authorize(ticket.requester(), admin, None, &call)?;
        if shard.is_some() {
            self.authorize(ticket.requester(), admin, shard, &call)?;
        }
        let (clients, name, address) = (self.clone(), ticket.caller().to_owned(), ticket.address());
        let check_shard = Box::new(move |shard| {
            clients.authorize(Requester { user: Some(&name), address: Some(address) }, admin, Some(shard), &call)
        });
        Ok(Administrator { name: ticket.caller().to_owned(), address, check_shard, backups: self.backups.clone() })
    }
}
