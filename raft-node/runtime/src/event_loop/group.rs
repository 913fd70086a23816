//! One group of a node: its driver, and the handling of everything that comes in for it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use raft_core::driver::{Driver, RequestError};
use raft_core::{
    FollowerStatus, Input, Instant, LogIndex, MemberRole, Membership, MembershipChange, NodeId, TransferError,
};
use raft_net::Transport;
use raft_node_api::Consistency;
use tokio::sync::watch;

use super::alarms::Alarm;
use super::commits::Commits;
use super::handover::Handover;
use super::held::Held;
use super::log_budget::Charge;
use super::ports::{DriverPorts, GroupState, Outlets};
use crate::base::defaults::STRICT_CATCH_UP_BELOW;
use crate::base::error::{Fatal, SnapshotError};
use crate::base::metrics::timings::Probe;
use crate::base::requests::reply::Responder;
use crate::base::requests::request::{Life, ReadRequest, Request, RequestBatch, Stopped, refuse};
use crate::base::requests::state::RaftState;
use crate::handle::Raft;
use crate::lifecycle::Lifecycle;
use crate::lifecycle::event::Gate;
use crate::snapshot::event::SnapshotEvent;
use crate::snapshot::manager::Task;
use crate::workers::applier::Progress;
use crate::workers::inbox::{Inbox, Internal};
use crate::workers::queries::trimmed;
use crate::workers::shutdown::Farewell;

/// Reads that may wait: to be confirmed, or for the state machine, which may be slow or busy with a snapshot. More are
/// refused, to be repeated after [`READS_AGAIN_AFTER`].
const MAX_WAITING_READS: usize = 1 << 17;
const READS_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// A group that is open on this node.
pub(crate) struct Group {
    pub(crate) driver: Driver<Responder, ReadRequest>,
    pub(crate) own: GroupState,
    /// Leadership transfers that somebody waits for.
    pub(crate) handover: Handover,
    pub(crate) held: Held,
    pub(crate) progress: Arc<Progress>,
    /// What `progress` was last told. It lies elsewhere, and with many groups is not in the processor's cache.
    pub(crate) told_catching_up: bool,
    /// The applied index that the core was last told.
    pub(crate) seen: LogIndex,
    /// Up to where the state machine's own state is known to be durable.
    pub(crate) durable: LogIndex,
    pub(crate) leader: watch::Sender<Option<NodeId>>,
    pub(crate) state: watch::Sender<RaftState>,
    /// What `state` and `leader` hold. To look there takes a lock.
    pub(crate) told: RaftState,
    pub(crate) stopped: watch::Sender<Stopped>,
    /// Measures the stages of writes, if that is switched on.
    pub(crate) probe: Probe,
    pub(crate) commits: Commits,
    /// The group's handle, to be cloned for callers.
    pub(crate) raft: Raft,
    pub(crate) alarm: Alarm,
    pub(crate) charge: Charge,
    /// The group is in the host's list for the next turn, because something has happened in it.
    pub(crate) active: bool,
    /// The group is to be ended after this turn.
    pub(crate) over: bool,
}

impl Group {
    pub(crate) fn life(&self) -> Life {
        self.own.life
    }

    /// The newest membership in the log.
    pub(crate) fn membership(&self) -> &Membership {
        self.driver.core().membership().1
    }

    /// Whether the core may get inputs.
    pub(crate) fn takes_part(&self) -> bool {
        self.own.gate.takes_inputs()
    }

    /// When the group needs a turn, even if nothing happens.
    pub(crate) fn deadline(&self) -> Instant {
        self.handover.deadline(if self.takes_part() { self.driver.deadline() } else { Instant::NEVER })
    }

    /// Tells the core the time if its deadline has come. Under a steady stream of messages the loop's timer never does.
    pub(crate) fn wake_if_due(&mut self, now: Instant) {
        if self.takes_part() && now >= self.deadline() {
            self.driver.step(now, Input::Wake);
        }
    }

    /// Handles a message from one of the node's threads.
    pub(crate) fn take_in<T: Transport>(&mut self, now: Instant, internal: Internal, node: &mut Outlets<T>) {
        match internal {
            Internal::Core(input) => {
                if let (Input::Persisted(_), Some(timings)) = (&input, &node.timings) {
                    timings.noticed();
                }
                self.driver.step(now, input);
            }
            Internal::Snapshot(event) => self.snapshot_event(now, event, node),
            Internal::Durable { up_to, size } => {
                self.durable = self.durable.max(up_to);
                self.own.snapshots.state_has(size);
            }
            Internal::NeverCut => self.own.snapshots.keeps_log(),
            Internal::Restored { id, last } => {
                self.durable = self.durable.max(last);
                self.own.snapshots.restored(last);
                self.driver.step(now, Input::Restored(id));
            }
            // Handled by the host, which ends the group.
            Internal::Failed(_) => {}
        }
    }

    fn snapshot_event<T: Transport>(&mut self, now: Instant, event: SnapshotEvent, node: &mut Outlets<T>) {
        match event {
            SnapshotEvent::Sent { to, epoch, last } => {
                if last.is_none() {
                    self.own.snapshots.holds.failed(to, epoch);
                }
                self.driver.step(now, Input::SnapshotSent { to, epoch, last });
            }
            SnapshotEvent::Received(received, _) => {
                self.own.arrived.push(received.id);
                self.driver.step(now, Input::SnapshotReceived(received));
            }
            SnapshotEvent::Carried(to, carried) => self.driver.limit_catch_up(to, carried.rate, carried.bytes),
            SnapshotEvent::Begun(growth) => self.own.snapshots.begun(growth, &mut node.transport),
            SnapshotEvent::Made(made) => {
                if matches!(made, Err(SnapshotError::Failed(_))) {
                    // If the state could not be read, the machine says so when it is used next.
                    self.desk(node).order(Some(Task::Persist));
                }
                let task = self.own.snapshots.made(made, &mut node.transport);
                self.desk(node).order(task);
            }
        }
    }

    /// Whether the group is stopping, so that a new proposal might end without an answer.
    fn refuses(&self) -> bool {
        self.over || self.handover.seeks_successor(self.driver.core())
    }

    /// Handles a request from a handle.
    pub(crate) fn request<T: Transport>(&mut self, now: Instant, request: Request, node: &mut Outlets<T>) {
        let appends =
            matches!(request, Request::Propose { .. } | Request::Start { .. } | Request::ChangeMembership { .. });
        if self.holds_commands(&node.lifecycle) {
            if appends {
                return self.held.push(request, self.driver.core().config().max_uncommitted_bytes);
            }
            if matches!(request, Request::Shutdown) {
                self.held.take().into_iter().for_each(refuse);
            }
        }
        if appends || matches!(request, Request::Shutdown) {
            self.release(now, node);
        }
        self.handle(now, request, node);
    }

    fn holds_commands(&self, lifecycle: &Lifecycle) -> bool {
        lifecycle.holds_commands(self.own.life.group, self.driver.core())
    }

    /// Makes sure that the membership has the cluster UUID after this `change`.
    fn keep_cluster_id(&self, lifecycle: &Lifecycle, change: &mut MembershipChange) {
        let transport = self.raft.foundings();
        let group = (self.own.life.group, self.driver.core());
        lifecycle.complete(group, |peer| transport.stated_by(peer), SystemTime::now(), change);
    }

    /// Handles the requests that were held, in their order.
    fn release<T: Transport>(&mut self, now: Instant, node: &mut Outlets<T>) {
        for request in self.held.take() {
            self.handle(now, request, node);
        }
    }

    fn handle<T: Transport>(&mut self, now: Instant, request: Request, node: &mut Outlets<T>) {
        match request {
            Request::Propose { proposals, .. } if self.refuses() => {
                proposals.into_iter().for_each(|proposal| proposal.responder.fail(RequestError::ShuttingDown));
            }
            Request::Propose { proposals, asked } => {
                self.probe.candidate(asked);
                for proposal in proposals {
                    self.driver.propose(now, proposal.command, proposal.responder);
                }
            }
            Request::Start { responder, placed, .. } if self.refuses() => {
                responder.fail(RequestError::ShuttingDown);
                // The caller may be gone.
                let _ = placed.send(Err(RequestError::ShuttingDown));
            }
            Request::Start { term: Some(term), responder, .. } if term != self.driver.core().status().current_term => {
                responder.fail(RequestError::NotLeader { hint: None });
            }
            Request::Start { command, responder, placed, .. } => {
                // The caller may be gone.
                let _ = placed.send(self.driver.start(now, command, responder).map_err(RequestError::from));
            }
            Request::Read(reads) => self.read(reads),
            Request::ChangeMembership { mut change, responder } => {
                let core = self.driver.core();
                if core.is_leader()
                    && let Err(error) = self.own.origin.check(&change)
                {
                    return responder.fail(error.into());
                }
                node.roster.complete(self.own.life.group, core.membership().1, &mut change);
                let (status, patience) = (core.status(), core.config().election_timeout / 2);
                let is_silent = |id| status.followers.iter().any(|f| f.id == id && f.silent_for >= patience);
                // Otherwise what a silent member said of itself before would overwrite the new information.
                change.info.iter().filter(|(id, _)| is_silent(*id)).for_each(|(id, _)| node.roster.forget_told(*id));
                self.keep_cluster_id(&node.lifecycle, &mut change);
                self.own.origin.complete(core.membership().1, &mut change);
                self.driver.change_membership(now, &change, responder);
            }
            Request::Transfer { to, done } => match self.driver.transfer_leadership(now, to) {
                Ok(to) => self.handover.await_end(now, to, self.driver.core(), done),
                // The caller may be gone.
                Err(error) => drop(done.send(Err(error.into()))),
            },
            Request::Status(reply) => {
                // In an idle group the core may not have been told yet of everything that was applied.
                self.hear_progress(now);
                let _ = reply.send(self.driver.core().status());
            }
            Request::Snapshot(reply) => {
                let task = self.own.snapshots.ask(reply);
                self.desk(node).order(task);
            }
            Request::View(reply) => {
                self.progress.want_view(reply);
                self.desk(node).order(Some(Task::View));
            }
            Request::Upkeep(upkeep) => {
                if !self.own.applier.keep_up(upkeep, node.outbox.batch()) {
                    node.lost = Some("applier");
                }
            }
            Request::RemoveSpareSnapshots { older_than } => {
                let task = self.own.snapshots.remove_spare(older_than);
                self.desk(node).order(task);
            }
            Request::CompactLog => {
                let task = self.own.snapshots.compact_fully();
                self.desk(node).order(task);
            }
            Request::SetPriority(priority) => self.driver.set_priority(now, priority),
            Request::Introduce(peer, address) => node.roster.introduce(peer, &address, &mut node.transport),
            Request::Shutdown => self.leave(now),
        }
    }

    /// Has the log compacted, because the node's logs exceed their budget. The group needs a turn afterwards.
    pub(crate) fn shrink_log<T: Transport>(&mut self, now: Instant, node: &mut Outlets<T>) {
        let task = self.own.snapshots.shrink(now);
        self.desk(node).order(task);
    }

    /// Takes in reads, unless too many wait already.
    fn read(&mut self, reads: RequestBatch<ReadRequest>) {
        let queued = self.own.applier.waiting_reads();
        let has_room = queued + self.driver.waiting_reads() < MAX_WAITING_READS;
        // The usual batch goes on as a whole.
        let all_are = |wanted| has_room && reads.spilled() && reads.iter().all(|read| read.consistency == wanted);
        if all_are(Consistency::Linearizable) {
            return self.driver.read_all(trimmed(reads.into_vec()));
        } else if all_are(Consistency::Lease) {
            return self.driver.read_all_by_lease(trimmed(reads.into_vec()));
        } else if all_are(Consistency::Stale) {
            return self.driver.read_stale(trimmed(reads.into_vec()));
        }
        let mut stale = Vec::new();
        for read in reads {
            match read.consistency {
                Consistency::Linearizable if has_room => self.driver.read(read),
                Consistency::Lease if has_room => self.driver.read_by_lease(read),
                // These do not wait behind those in the driver, which pile up when this node is cut off.
                Consistency::Stale if queued < MAX_WAITING_READS => stale.push(read),
                _ => read.responder.fail(RequestError::Busy { retry_after: READS_AGAIN_AFTER }),
            }
        }
        self.driver.read_stale(stale);
    }

    /// Answers a request while this node takes no part in the group: it does not lead, and the core must not learn the
    /// time.
    pub(crate) fn decline<T: Transport>(&mut self, now: Instant, request: Request, node: &mut Outlets<T>) {
        let error = || RequestError::NotLeader { hint: None };
        match request {
            Request::Propose { proposals, .. } => {
                proposals.into_iter().for_each(|proposal| proposal.responder.fail(error()));
            }
            Request::Start { placed, responder, .. } => {
                responder.fail(error());
                // The caller may be gone.
                let _ = placed.send(Err(error()));
            }
            Request::Read(reads) => reads.into_iter().for_each(|read| read.responder.fail(error())),
            Request::ChangeMembership { responder, .. } => responder.fail(error()),
            Request::Transfer { done, .. } => drop(done.send(Err(TransferError::NotLeader { hint: None }.into()))),
            // If it learned the time, the core would start an election.
            Request::SetPriority(priority) => self.driver.set_priority(Instant(0), priority),
            Request::Status(_)
            | Request::Snapshot(_)
            | Request::View(_)
            | Request::Upkeep(_)
            | Request::CompactLog
            | Request::RemoveSpareSnapshots { .. }
            | Request::Introduce(..)
            | Request::Shutdown => {
                self.request(now, request, node);
            }
        }
    }

    /// Ends the group soon. A leader hands over first, so that the others need not wait until they miss it.
    fn leave(&mut self, now: Instant) {
        if !self.takes_part() {
            self.over = true;
            return;
        }
        let core = self.driver.core();
        let patience = core.config().election_timeout.saturating_mul(2);
        let near = |follower: &FollowerStatus| follower.member == MemberRole::Voter && follower.silent_for < patience;
        let may_find_someone = core.status().followers.iter().any(near);
        match self.driver.transfer_leadership(now, None) {
            Ok(_) | Err(TransferError::InProgress { .. }) => self.handover.leave(now, self.driver.core()),
            // A voter that was heard a moment ago may reconnect, or complete its snapshot, in time.
            Err(TransferError::NoCandidate) if may_find_someone => self.handover.leave(now, self.driver.core()),
            // Commands in the log have yet to be applied, and can only be answered here.
            Err(_) if self.driver.awaits_commands() => self.handover.leave(now, self.driver.core()),
            Err(_) => self.over = true,
        }
    }

    /// Carries out what follows from everything that has come in.
    ///
    /// First come the timer, the progress of the state machine, snapshots, compaction, and corrections of the
    /// membership, all of which may cause outputs of the core. Then the outputs are carried out, and whoever waits for
    /// their effects is told.
    ///
    /// `now` must have been read after all of that was taken in. Leases and promises depend on it, and what has come in
    /// must not seem younger than it is.
    pub(crate) fn turn<T: Transport>(&mut self, now: Instant, node: &mut Outlets<T>) {
        self.wake_if_due(now);
        self.hear_progress(now);
        if !self.held.is_empty() && !self.holds_commands(&node.lifecycle) {
            self.release(now, node);
        }
        let task = self.own.snapshots.task();
        self.desk(node).order(task);
        let applied = self.seen;
        if self.own.removed.take_if(|removed| *removed <= applied).is_some() {
            self.desk(node).order(Some(Task::Persist));
        }
        let core = self.driver.core();
        if let Some(index) = self.own.unsettled.take_if(|index| *index <= core.applied_index()) {
            node.roster.settle(self.own.life.group, index);
            self.raft.reports().inspect(|reports| reports.addresses_are_committed());
        }
        let (start, others) = (core.log_start().index, || (core.needed_after(), core.status().followers));
        if let Some(up_to) = self.own.snapshots.compact(now, self.durable, start, others) {
            self.driver.compact(now, up_to);
        }
        if now >= self.own.look_at_members {
            if self.driver.core().is_leader() {
                self.correct_members(now, node);
            } else if let Some(identity) = node.roster.own_identity(self.own.life.group, self.driver.core()) {
                self.driver.set_identity(identity);
                if self.driver.core().config().identity == identity {
                    self.own.look_at_members = Instant::NEVER;
                }
            }
        }
        if self.handover.seeks_successor(self.driver.core()) {
            // If nobody can take over now, somebody may be able to before the time limit.
            let _ = self.driver.transfer_leadership(now, None);
        }
        let is_limited = self.driver.core().config().catch_up_bytes_per_second < STRICT_CATCH_UP_BELOW;
        node.activity.look(now);
        self.driver.suspend_throttle(node.activity.is_idle(now) && !is_limited);
        self.carry_out(now, node);
        while let Some(seq) = self.own.written.take() {
            self.take_in(now, Internal::Core(Input::Persisted(seq)), node);
            self.carry_out(now, node);
        }
        // What was applied right here is still in the processor's cache, which it may not be at the next turn. If that
        // makes room for entries that were held back, the applier has asked for another turn.
        self.hear_progress(now);
        if !self.own.arrived.is_empty() && !self.driver.core().status().is_restoring {
            // The core does not take these snapshots over: the entries came first, or there was an election.
            self.own.arrived.drain(..).for_each(|id| self.own.snapshots.ignored(id));
        }
        if self.own.is_new_copy && self.driver.core().has_caught_up() && !self.driver.core().lost_entries() {
            self.own.is_new_copy = false;
        }
        self.own.snapshots.log.begins_after(self.driver.core().log_start().index);
        self.own.snapshots.has_applied(self.driver.core().applied_index());
        let task = self.own.snapshots.tidying();
        self.desk(node).order(task);
        self.over |= self.handover.look(now, &self.driver);
        if !self.told.is_up_to_date(self.driver.core(), self.own.was_reverted.load(Relaxed)) {
            self.tell_state();
        }
    }

    fn tell_state(&mut self) {
        let before =
            std::mem::replace(&mut self.told, RaftState::of(self.driver.core(), self.own.was_reverted.load(Relaxed)));
        // First, so that whoever hears of a new leader finds that leader in the state.
        self.state.send_replace(self.told.clone());
        if before.leader != self.told.leader {
            self.leader.send_replace(self.told.leader);
        }
    }

    /// Carries out the outputs of the core, and measures how far writes have come.
    fn carry_out<T: Transport>(&mut self, now: Instant, node: &mut Outlets<T>) {
        if self.own.gate == Gate::Closed {
            return;
        }
        self.probe.look(self.driver.core(), false);
        let is_catching_up = self.driver.core().is_catching_up();
        if std::mem::replace(&mut self.told_catching_up, is_catching_up) != is_catching_up {
            self.progress.set_catching_up(is_catching_up);
        }
        // Some outputs make room for others: entries read back, for the next to be read.
        while self.driver.turn(now, &mut DriverPorts { node, own: &mut self.own }) {}
        let core = self.driver.core();
        self.probe.look(core, !self.driver.gathers());
        self.commits.look(core, &self.progress.latency, &node.commits);
    }

    /// As the leader: writes into the log what members say of themselves, if their address or name has changed, the
    /// identities of founders, and the founding id.
    fn correct_members<T: Transport>(&mut self, now: Instant, node: &mut Outlets<T>) {
        let core = self.driver.core();
        let info = node.roster.corrections(self.own.life.group, core.membership().1);
        let mut change = MembershipChange { info, ..MembershipChange::default() };
        self.keep_cluster_id(&node.lifecycle, &mut change);
        if change.info.is_empty() {
            self.own.look_at_members = Instant::NEVER;
            return;
        }
        // The change may be refused now, or another one may come first: check again soon.
        let is_urgent = self.holds_commands(&node.lifecycle) || node.roster.records_only_in_log();
        self.own.look_at_members = if is_urgent { now } else { now + core.config().heartbeat_interval };
        // Another change would cut the connection to a member that was removed by the last one, and may not know of
        // that yet.
        if core.status().followers.iter().any(|follower| follower.member == MemberRole::Leaving) {
            return;
        }
        self.own.origin.complete(core.membership().1, &mut change);
        self.driver.change_membership(now, &change, Responder::ignore());
    }

    /// As the leader: wakes the followers of a sleeping group before it ends here with a failure, so that they miss the
    /// heartbeats.
    ///
    /// They would otherwise go on sleeping. Their connections to the node stay up: for good if only this group ends, or
    /// else until the node's threads are done.
    pub(crate) fn wake_others<T: Transport>(&mut self, now: Instant, node: &mut Outlets<T>) {
        // A core that does not lead might stand for election if it learned the time, even in a group in which this node
        // takes no part.
        if self.driver.core().is_leader() {
            self.driver.wake_others(now);
            self.driver.turn(now, &mut DriverPorts { node, own: &mut self.own });
        }
    }

    /// Ends the group: answers all who wait, and sends its [`Farewell`] behind the last work for it.
    pub(crate) fn end<T: Transport>(mut self, result: Result<(), Arc<Fatal>>, node: &mut Outlets<T>, inbox: Inbox) {
        let group = self.own.life.group;
        if let Err(error) = &result {
            tracing::error!(group = %group.name(), %error, "the group stops");
        }
        self.held.take().into_iter().for_each(refuse);
        self.driver.stop(&mut DriverPorts { node, own: &mut self.own });
        // Jobs in the outbox must reach the state machine before its end does.
        node.flush();
        node.incoming.remove(group);
        // Dropped here, before the other owners of the snapshot directory: the last one frees what was staged, which
        // may take long with gigabytes.
        drop(self.own.snapshots);
        self.own.applier.end(Farewell { group, result, stopped: self.stopped, inbox });
    }

    /// Tells the core how far the state machine has come, if that has any work.
    fn hear_progress(&mut self, now: Instant) {
        if self.seen >= self.driver.dispatched() {
            return;
        }
        let applied = self.progress.applied();
        if applied > self.seen {
            self.seen = applied;
            self.driver.step(now, Input::Applied(applied));
        }
    }

    fn desk<'a, T>(&'a mut self, node: &'a mut Outlets<T>) -> DriverPorts<'a, T> {
        DriverPorts { node, own: &mut self.own }
    }
}
