//! Where the outputs of the groups' cores go: parts that all groups of the node share, and parts of each group.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;

use raft_core::driver::{Ports, RequestError};
use raft_core::{
    Anomaly, Envelope, Event, Fetch, GroupId, Instant, LogId, LogIndex, SendSnapshot, SnapshotId, Write, WriteSeq,
};
use raft_net::Transport;

use super::activity::Activity;
use super::elections::Elections;
use super::outbox::{Outbox, Taken};
use super::yielding::Courtesy;
use crate::base::error::Fatal;
use crate::base::metrics::durations::Durations;
use crate::base::metrics::timings::{Pulse, Timings};
use crate::base::requests::reply::{Flusher, Outcome, Responder};
use crate::base::requests::request::{Life, ReadRequest};
use crate::lifecycle::Lifecycle;
use crate::lifecycle::event::Gate;
use crate::peers::origin::Origin;
use crate::peers::roster::Roster;
use crate::snapshot::incoming::Incoming;
use crate::snapshot::manager::{Manager, Task};
use crate::workers::applier::{Job, requests_in};
use crate::workers::pool::Submit;
use crate::workers::queries::Spent;
use crate::workers::reader::Question;

/// What all groups share: one log, one connection to each peer.
pub(crate) struct Outlets<T> {
    pub(crate) transport: T,
    pub(crate) roster: Roster,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) outbox: Outbox,
    pub(crate) reader: mpsc::Sender<Question>,
    pub(crate) incoming: Arc<Incoming>,
    /// Name of a thread that has ended and does not take its work any more. The node stops then.
    pub(crate) lost: Option<&'static str>,
    /// Why the node must stop, if a group has found that out.
    pub(crate) failure: Option<Fatal>,
    pub(crate) flusher: Flusher,
    pub(crate) timings: Option<Arc<Timings>>,
    /// How long entries take to commit that were proposed on this node.
    pub(crate) commits: Arc<Durations>,
    pub(crate) activity: Activity,
    pub(crate) courtesy: Courtesy,
    /// What the loop has spent on queries in the present turn of a group.
    pub(crate) spent: Spent,
}

impl<T> Outlets<T> {
    /// Sends what turns have collected for other threads and for clients.
    pub(crate) fn flush(&mut self) {
        self.lost = self.lost.or(self.outbox.close().err());
        self.flusher.flush();
    }
}

/// The parts of one group.
pub(crate) struct GroupState {
    pub(crate) life: Life,
    pub(crate) applier: Box<dyn Submit>,
    pub(crate) snapshots: Manager,
    pub(crate) origin: Origin,
    /// Set by the node's lifecycle.
    pub(crate) gate: Gate,
    /// The last write that was durable as soon as it was handed over, until the core hears of it in the same turn.
    pub(crate) written: Option<WriteSeq>,
    /// Index of the entry that has removed this node from the group, until it is applied. The state machine is then
    /// told to make it durable: otherwise the node would not know of its removal after a restart.
    pub(crate) removed: Option<LogIndex>,
    /// Received snapshots that the core may still have the state machine restored from.
    pub(crate) arrived: Vec<SnapshotId>,
    /// Index of the newest membership, until it is applied. Only then may other nodes be told that it is settled.
    pub(crate) unsettled: Option<LogIndex>,
    /// When the leader compares the log's information about the members with what they say of themselves.
    pub(crate) look_at_members: Instant,
    pub(crate) elections: Elections,
    /// Whether the group was opened to join, with an empty log, and has not caught up since. What a leader misses in
    /// such a copy was acknowledged by a former member with the same id.
    pub(crate) is_new_copy: bool,
    /// Tells the handles whether the core has [lost entries](raft_core::Raft::lost_entries).
    pub(crate) lost_entries: Arc<AtomicBool>,
    /// Whether it has, at any time since the start.
    pub(crate) was_reverted: Arc<AtomicBool>,
    /// Measures heartbeats, if timings are on.
    pub(crate) pulse: Pulse,
}

/// The ports of one group's driver: the node's shared parts, and the group's own.
pub(crate) struct DriverPorts<'a, T> {
    pub(crate) node: &'a mut Outlets<T>,
    pub(crate) own: &'a mut GroupState,
}

impl<T> DriverPorts<'_, T> {
    /// Gives the state machine a task for a snapshot.
    pub(crate) fn order(&mut self, task: Option<Task>) {
        if let Some(task) = task
            && !self.own.applier.order(task, self.node.outbox.batch())
        {
            self.node.lost = Some("applier");
        }
    }
}

impl<T: Transport> Ports for DriverPorts<'_, T> {
    type Proposer = Responder;
    type Reader = ReadRequest;

    fn send(&mut self, messages: &mut Vec<Envelope>) {
        self.own.gate.filter(messages);
        if let Some(timings) = &self.node.timings {
            self.own.pulse.sent(timings, messages);
        }
        self.node.activity.sends(messages);
        self.own.origin.mark(messages);
        self.node.transport.send(self.own.life.group, messages);
    }

    fn write(&mut self, write: Write) {
        if let Some(timings) = &self.node.timings {
            timings.ordered();
        }
        self.node.activity.writes(&write);
        let seq = write.seq;
        match self.node.outbox.write(self.own.life, write) {
            Taken::Pending => {}
            Taken::Durable => self.own.written = Some(seq),
            Taken::Lost => self.node.lost = Some("writer"),
        }
    }

    fn send_snapshot(&mut self, wanted: SendSnapshot) {
        let task = self.own.snapshots.send(wanted, &mut self.node.transport);
        self.order(task);
    }

    fn apply(&mut self, job: Job) {
        self.node.activity.applies(&job);
        self.node.courtesy.answers(requests_in(&job));
        if let Job::Restore(restore) = &job {
            self.own.snapshots.restores(restore.id);
        }
        if let Job::Apply { entries, .. } = &job
            && let Some(last) = entries.last_index()
        {
            self.own.snapshots.applied(last, entries.byte_len() as u64);
        }
        // If the state machine has failed, the job is dropped, and its requests are answered with an unknown outcome.
        if !self.own.applier.submit(job, &mut self.node.spent, self.node.outbox.batch()) {
            self.node.lost = Some("applier");
        }
    }

    fn fetch(&mut self, fetch: Fetch) {
        if self.node.reader.send((self.own.life, fetch)).is_err() {
            self.node.lost = Some("reader");
        }
    }

    fn event(&mut self, event: &Event) {
        let group = self.own.life.group;
        match event {
            Event::BecameLeader { term } => {
                tracing::info!(group = %group.name(), %term, "became leader");
                self.own.look_at_members = Instant(0);
            }
            Event::SteppedDown { term, reason } => {
                tracing::info!(group = %group.name(), %term, ?reason, "stepped down");
            }
            Event::LeaderChanged { term, leader } => {
                match leader {
                    Some(leader) => {
                        tracing::info!(group = %group.name(), %term, %leader, "leader");
                        self.own.elections.led_by(*leader);
                    }
                    None => {
                        let former = self.own.elections.last_leader().map(tracing::field::display);
                        tracing::info!(group = %group.name(), %term, former, "no leader");
                    }
                }
                self.node.roster.led_by(group, *term, *leader, &mut self.node.transport);
            }
            Event::Campaigning { term, pre_vote } => {
                if let Some(why) = self.own.elections.campaigns(*term, *pre_vote) {
                    tracing::info!(group = %group.name(), %term, pre_vote, "campaigning: {why}");
                } else {
                    tracing::debug!(group = %group.name(), %term, pre_vote, "campaigning");
                }
            }
            Event::TransferBegun { term, to } => {
                tracing::info!(group = %group.name(), %term, %to, "transferring leadership");
            }
            Event::TransferFailed { term, to } => {
                tracing::warn!(group = %group.name(), %term, %to, "the leadership transfer has timed out");
            }
            Event::MembershipChanged { index, settled, membership } => {
                tracing::info!(group = %group.name(), %index, voters = ?membership.voters(), outgoing = ?membership.outgoing(),
                    learners = ?membership.learners(), "membership");
                self.own.unsettled = Some(*index);
                self.own.origin.follow(membership);
                self.node.roster.follow(group, (*settled, membership), &mut self.node.transport);
                self.own.look_at_members = Instant(0);
            }
            Event::Removed { index } => {
                if group == GroupId::FIRST {
                    // A later entry may add it again. A node that was away gets both entries, one after the other.
                    tracing::warn!(group = %group.name(), %index,
                        "this node has been removed from the cluster; it can be stopped, \
                        unless the list of members shows that it was added again");
                } else {
                    // The node's other groups still need it.
                    tracing::info!(group = %group.name(), %index, "this node has been removed from the group");
                }
                self.own.removed = Some(*index);
                self.own.look_at_members = Instant(0);
                self.node.roster.removed(group, *index);
            }
            Event::Truncated { from } => {
                tracing::info!(group = %group.name(), %from, "uncommitted entries were replaced by the leader's");
            }
            // For an election timeout after a removal, the leader goes on telling the member what it has acknowledged.
            Event::Rejected { reason: Anomaly::CommitBeyondLog, .. }
            | Event::EntriesLost { .. }
            | Event::EntriesRegained { .. }
                if self.own.is_new_copy =>
            {
                tracing::debug!(group = %group.name(), ?event, "concerns a former member with this id");
            }
            Event::Rejected { from, reason } => tracing::warn!(group = %group.name(), %from, ?reason, "input rejected"),
            Event::EntriesLost { leader, index } => {
                tracing::error!(group = %group.name(), %leader, %index,
                    "this node has lost entries that it had acknowledged: was its \
                    disk reverted to an older copy? The leader sends them again");
                self.own.lost_entries.store(true, Ordering::Relaxed);
                self.own.was_reverted.store(true, Ordering::Relaxed);
            }
            Event::EntriesRegained { index } => {
                tracing::info!(group = %group.name(), %index, "this node has the lost entries again");
                self.own.lost_entries.store(false, Ordering::Relaxed);
            }
            Event::FollowerLostEntries { follower, match_index } => {
                tracing::error!(group = %group.name(), %follower, %match_index,
                    "a follower has lost entries that it had acknowledged: \
                    was its disk reverted to an older copy? It gets them again");
            }
            &Event::CommittedConflict { from, index } => {
                self.node.failure = Some(Fatal::CommittedConflict { group, from, index });
            }
            other => tracing::debug!(group = %group.name(), ?other, "event"),
        }
    }

    fn fail_proposal(&mut self, responder: Responder, error: RequestError) {
        self.node.flusher.add(responder.reply(Outcome::Failed(error)));
    }

    fn changed(&mut self, responder: Responder, entry: LogId) {
        // Clients are told the index.
        let reply = postcard::to_vec(&entry.index.0).unwrap_or_default();
        self.node.flusher.add(responder.reply(Outcome::Applied {
            term: entry.term,
            index: entry.index,
            reply: &reply,
        }));
    }

    fn fail_read(&mut self, read: ReadRequest, error: RequestError) {
        self.node.flusher.add(read.responder.reply(Outcome::Failed(error)));
    }
}
