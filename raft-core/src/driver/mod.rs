//! The order of events around the core: which input goes in when, where each output goes, and who waits for what.
//!
//! [`Raft`] says what must be done; a [`Driver`] also keeps the pending requests (commands to be applied, reads to be
//! confirmed) until their answer is known or it is certain that there will be none. It is as pure as the core: it has
//! no thread, no clock and no queue of its own. Its owner feeds it what has come in, calls [`Driver::turn`], and
//! carries things through its [`Ports`]. So the same code orders events in a node, where ports are threads and sockets,
//! and in the simulator (`sim`), where they are events in virtual time.
//!
//! This is a single server. The example `driver` has several, with a change of the leader and of the membership.
//!
//! ```
//! use raft_core::driver::{Driver, Job, Ports, RequestError, settle};
//! use raft_core::*;
//!
//! /// A disk that is done at once, and a state machine that only says what it was told. Who waits is known by a number.
//! #[derive(Default)]
//! struct Everything { written: Vec<WriteSeq>, said: Vec<String> }
//!
//! impl Ports for Everything {
//!     type Proposer = u32;
//!     type Reader = u32;
//!     fn send(&mut self, messages: &mut Vec<Envelope>) { messages.clear() }
//!     fn write(&mut self, write: Write) { self.written.push(write.seq) }
//!     fn fetch(&mut self, _: Fetch) {}
//!     fn send_snapshot(&mut self, _: SendSnapshot) {}
//!     fn event(&mut self, _: &Event) {}
//!     fn apply(&mut self, job: Job<u32, u32>) {
//!         match job {
//!             Job::Apply { entries, waiting } => {
//!                 settle(&entries, waiting, |who, what| self.said.push(format!("{who}: {what:?}")));
//!             }
//!             Job::Query(readers) => self.said.push(format!("{readers:?} may read")),
//!             Job::Restore(_) => unreachable!("there is no other server"),
//!         }
//!     }
//!     fn fail_proposal(&mut self, who: u32, error: RequestError) { self.said.push(format!("{who}: {error}")) }
//!     fn changed(&mut self, who: u32, entry: LogId) { self.said.push(format!("{who}: changed by {entry}")) }
//!     fn fail_read(&mut self, who: u32, error: RequestError) { self.said.push(format!("{who}: {error}")) }
//! }
//!
//! let recovered = Recovered::fresh(Membership::of_voters([NodeId(1)]));
//! let core = Raft::new(Config::new(NodeId(1), 0), recovered, Instant(0)).unwrap();
//! let mut driver = Driver::new(core);
//! let mut ports = Everything::default();
//! driver.propose(Instant(0), b"too early".to_vec().into(), 7);
//! for turn in 0..8 {
//!     let now = driver.deadline().max(Instant(turn));
//!     if driver.core().is_leader() && turn == 4 {
//!         driver.propose(now, b"command".to_vec().into(), 8);
//!         driver.read(9);
//!     }
//!     driver.step(now, Input::Wake);
//!     driver.turn(now, &mut ports);
//!     ports.written.drain(..).for_each(|seq| driver.step(now, Input::Persisted(seq)));
//! }
//! assert_eq!(ports.said[0], "7: not the leader");
//! assert!(ports.said[1..].iter().any(|line| line.starts_with("8: Applied")));
//! assert!(ports.said[1..].iter().any(|line| line == "[9] may read"));
//! ```

mod batching;
mod budgets;
mod lane;
mod ports;
mod reads;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::raft::{RETRY_AFTER, Raft};
use crate::types::{
    Event, Input, Instant, LogId, LogIndex, MembershipChange, NodeId, Output, ProposeError, Proposed, ReadId,
    StepDownReason, TransferError,
};

use batching::Batching;
use budgets::Account;
pub use budgets::{Budgets, Permit};
pub use ports::{Job, Ports, RequestError, Settled, Waiting, settle};
use reads::{Confirmed, ReadBatch};

/// Most bytes of commands that are proposed to the core as one batch (and so become one record on disk).
const MAX_BATCH_BYTES: usize = 4 << 20;
/// Most commands that wait while leadership is being handed over; their bytes are limited as those of a batch.
const MAX_HELD: usize = 1 << 16;

/// A [`Raft`] core together with the requests that wait for it.
///
/// `P` and `R` are the handles of waiting clients: see [`Ports::Proposer`] and [`Ports::Reader`].
///
/// Invariants: `waiting` ascends in index; every request is in here until it is handed to [`Ports::apply`], is
/// complete, or has failed.
pub struct Driver<P, R> {
    core: Raft,
    /// Output of the last turn, already carried out. It is kept to reuse its memory.
    output: Option<Box<Output>>,
    /// Time of the last turn.
    turned_at: Instant,
    /// Commands that came in since the last turn.
    proposals: Vec<Bytes>,
    proposers: Vec<P>,
    proposal_bytes: usize,
    batching: Batching,
    /// Until then at the latest, commands wait for the end of a leadership transfer instead of being refused.
    hold_until: Instant,
    waiting: VecDeque<Waiting<P>>,
    /// The membership change that is under way: its proposer and its first entry. There is one at a time.
    changing: Option<(P, LogId)>,
    /// Completed membership changes that are still to be reported: the proposer, and the entry that completed the
    /// change.
    changed: Vec<(P, LogId)>,
    /// Reads pass through three stages: those that came in since the last turn (`reads`, `lease_reads`), those that the
    /// core has yet to confirm (`unconfirmed`), and those whose index has yet to be applied (`unapplied`).
    reads: Vec<R>,
    lease_reads: Vec<R>,
    unconfirmed: BTreeMap<ReadId, ReadBatch<R>>,
    unapplied: VecDeque<Confirmed<R>>,
    /// Invariant: the number of readers in these three stages and in `failed_reads`.
    waiting_reads: usize,
    /// Failed requests that are still to be reported.
    failed: Vec<(P, RequestError)>,
    failed_reads: Vec<(R, RequestError)>,
    /// Highest index handed to the state machine.
    dispatched: LogIndex,
    account: Account,
}

impl<P, R> Driver<P, R> {
    /// A driver without pending requests.
    pub fn new(core: Raft) -> Self {
        Driver {
            dispatched: core.status().applied_index,
            core,
            output: None,
            turned_at: Instant(0),
            proposals: Vec::new(),
            proposers: Vec::new(),
            proposal_bytes: 0,
            batching: Batching::default(),
            hold_until: Instant(0),
            waiting: VecDeque::new(),
            changing: None,
            changed: Vec::new(),
            reads: Vec::new(),
            lease_reads: Vec::new(),
            unconfirmed: BTreeMap::new(),
            unapplied: VecDeque::new(),
            waiting_reads: 0,
            failed: Vec::new(),
            failed_reads: Vec::new(),
            account: Account::default(),
        }
    }

    /// See [`Raft::restart_election_timer`].
    pub fn restart_election_timer(&mut self, now: Instant) {
        self.core.restart_election_timer(now);
    }

    /// Read-only access to the core.
    pub fn core(&self) -> &Raft {
        &self.core
    }

    /// Number of pending requests: commands and reads that were not handed to the state machine, membership changes,
    /// and failures that were not reported.
    pub fn waits(&self) -> usize {
        let changers = usize::from(self.changing.is_some()) + self.changed.len();
        let proposers = self.proposers.len() + self.waiting.len() + self.failed.len() + changers;
        proposers + self.count_reads()
    }

    /// Whether a command is in the log that has a proposer and was not handed to the state machine.
    pub fn awaits_commands(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The highest index that was handed to the state machine, in entries or in a snapshot.
    pub fn dispatched(&self) -> LogIndex {
        self.dispatched
    }

    /// Whether commands wait for others, to share a batch with them ([`Config::batch_delay`](crate::Config)).
    pub fn gathers(&self) -> bool {
        self.batching.until().is_some()
    }

    /// When [`Driver::turn`] is due at the latest, after a [`Driver::step`] with [`Input::Wake`].
    pub fn deadline(&self) -> Instant {
        let at = self.core.deadline();
        // During a transfer, the core's own deadline covers its end.
        let is_held = !self.proposals.is_empty() && self.core.transferring_to().is_none();
        let at = if is_held { at.min(self.batching.until().unwrap_or(self.hold_until)) } else { at };
        let at = self.oldest_read_ends_at().map_or(at, |ends_at| at.min(ends_at));
        let hangs_at = self.core.disk_hangs_at();
        // A leader steps down if its disk hangs, and the core's own deadline covers that.
        hangs_at.filter(|_| !self.core.is_leader() && self.waits_for_disk()).map_or(at, |hangs_at| at.min(hangs_at))
    }

    /// Takes in an event; what follows from it is carried out at the next [`Driver::turn`].
    #[inline]
    pub fn step(&mut self, now: Instant, input: Input) {
        self.core.step(now, input);
    }

    /// Forgets the log up to `up_to`, which the state machine has durably: see [`Raft::compact`]. The disk hears of it at the next turn.
    pub fn compact(&mut self, now: Instant, up_to: LogIndex) {
        // The group may have slept until now. A write that seems to have begun hours ago would be taken for one that
        // hangs.
        self.core.advance_clock(now);
        self.core.compact(up_to);
    }

    /// For a leader that is about to end while its links live on: wakes a sleeping group, see [`Raft::wake_others`].
    /// The messages leave with the next turn.
    pub fn wake_others(&mut self, now: Instant) {
        self.core.wake_others(now);
    }

    /// Takes in a command. All that come in before the next turn become one batch: one record, one sync, one message.
    pub fn propose(&mut self, now: Instant, command: Bytes, proposer: P) {
        let (size, limit) = (command.len(), self.core.config().max_entry_bytes);
        if size > limit {
            return self.failed.push((proposer, RequestError::TooLarge { size, limit }));
        }
        if self.proposal_bytes + size > MAX_BATCH_BYTES {
            self.propose_at_once(now);
        }
        if self.holds(now) && (self.proposal_bytes + size > MAX_BATCH_BYTES || self.proposals.len() >= MAX_HELD) {
            return self.failed.push((proposer, RequestError::Busy { retry_after: RETRY_AFTER }));
        }
        self.proposal_bytes += size;
        self.proposals.push(command);
        self.proposers.push(proposer);
    }

    /// Takes in a command, and says at once which place in the log it will have, if it is ever committed.
    ///
    /// # Errors
    /// On any error the command is not in the log.
    pub fn start(&mut self, now: Instant, command: Bytes, proposer: P) -> Result<Proposed, ProposeError> {
        self.propose_at_once(now);
        let placed = self.core.propose(now, &[command])?;
        self.waiting.push_back(Waiting { term: placed.term, index: placed.first, proposer });
        Ok(placed)
    }

    /// Begins a change of the membership. The proposer is told when it is complete ([`Ports::changed`]), or why it is
    /// refused ([`RequestError::Change`]), or that its outcome is unknown ([`RequestError::OutcomeUnknown`]).
    pub fn change_membership(&mut self, now: Instant, change: &MembershipChange, proposer: P) {
        self.settle_change();
        match self.core.change_membership(now, change) {
            Ok(first) => self.changing = Some((proposer, first)),
            Err(error) => self.failed.push((proposer, error.into())),
        }
    }

    /// Hands leadership over, to `to` or to the best successor: see [`Raft::transfer_leadership`].
    ///
    /// Commands that come in meanwhile wait, up to a limit. If the transfer fails, they are proposed here. Otherwise
    /// they are refused as soon as the next leader is known, with a hint to it.
    ///
    /// # Errors
    /// When this server does not lead, or nobody can take over.
    pub fn transfer_leadership(&mut self, now: Instant, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        self.propose_at_once(now);
        let to = self.core.transfer_leadership(now, to)?;
        self.hold(now);
        Ok(to)
    }

    /// See [`Raft::set_priority`].
    pub fn set_priority(&mut self, now: Instant, priority: u8) {
        self.core.set_priority(now, priority);
    }

    /// See [`Raft::set_identity`].
    pub fn set_identity(&mut self, identity: u64) {
        self.core.set_identity(identity);
    }

    /// See [`Raft::suspend_throttle`].
    pub fn suspend_throttle(&mut self, suspended: bool) {
        self.core.suspend_throttle(suspended);
    }

    /// See [`Raft::limit_catch_up`].
    pub fn limit_catch_up(&mut self, follower: NodeId, bytes_per_second: u64, bytes: u64) {
        self.core.limit_catch_up(follower, bytes_per_second, bytes);
    }

    /// Carries out what follows from everything that came in since the last turn. Returns whether there was anything.
    ///
    /// If there was, call it again, until there is nothing: another turn may find more, because entries that were
    /// handed out make room for the next ones. `now` must have been read after everything was taken in.
    pub fn turn(&mut self, now: Instant, ports: &mut impl Ports<Proposer = P, Reader = R>) -> bool {
        if !self.batching.goes_on(now, self.proposals.len(), &self.core) {
            self.propose_queued(now);
        }
        self.ask_for_reads(now);
        let mut output = self.output.take().unwrap_or_default();
        // A turn that is only repeated mostly finds nothing, and the core knows that without looking.
        if std::mem::replace(&mut self.turned_at, now) != now || self.core.has_output() {
            self.core.take_output_into(&mut output);
        }
        let busy = !output.is_empty();
        // The disk first: it works while the messages are being encoded.
        if let Some(write) = output.write.take() {
            ports.write(write);
        }
        if !output.messages.is_empty() {
            ports.send(&mut output.messages);
            output.messages.clear();
        }
        for fetch in output.fetches.drain(..) {
            ports.fetch(fetch);
        }
        for wanted in output.snapshots.drain(..) {
            ports.send_snapshot(wanted);
        }
        self.apply(&mut output, ports);
        self.restore(&mut output, ports);
        self.settle_change();
        for event in output.events.drain(..) {
            ports.event(&event);
            match event {
                Event::SteppedDown { reason, .. } => {
                    self.give_up();
                    if reason == StepDownReason::Removed {
                        // A removed server does not learn who leads next. So commands no longer wait here: their
                        // clients had better ask another server.
                        self.hold_until = now;
                    }
                }
                // The core may begin to hand over by itself, too.
                Event::TransferBegun { .. } => self.hold(now),
                _ => {}
            }
        }
        let busy = self.finish_reads(now, &mut output, ports) || busy;
        self.output = Some(output);
        self.give_up_on_reads(now);
        self.give_up_on_disk();
        self.tell_failed(ports) || busy
    }

    /// The server stops: fails all pending requests, so that every client gets an answer.
    pub fn stop(&mut self, ports: &mut impl Ports<Proposer = P, Reader = R>) {
        self.proposals.clear();
        let queued = self.proposers.drain(..).map(|proposer| (proposer, RequestError::ShuttingDown));
        let waiting = self.waiting.drain(..).map(|waiting| (waiting.proposer, RequestError::OutcomeUnknown));
        self.failed.extend(queued.chain(waiting));
        self.failed.extend(self.changing.take().map(|(proposer, _)| (proposer, RequestError::OutcomeUnknown)));
        let unconfirmed = std::mem::take(&mut self.unconfirmed).into_values().flat_map(|asked| asked.readers);
        let unapplied = self.unapplied.drain(..).flat_map(|confirmed| confirmed.readers);
        let reads = unconfirmed.chain(unapplied).chain(self.reads.drain(..)).chain(self.lease_reads.drain(..));
        self.failed_reads.extend(reads.map(|reader| (reader, RequestError::ShuttingDown)));
        self.tell_failed(ports);
    }

    fn hold(&mut self, now: Instant) {
        self.hold_until = now + self.core.config().election_timeout;
    }

    /// Whether commands wait because leadership is being handed over, or was and the next leader is not known yet.
    fn holds(&self, now: Instant) -> bool {
        self.core.transferring_to().is_some() || self.core.leader().is_none() && now < self.hold_until
    }

    /// Proposes the queued commands now, without letting them wait for more.
    fn propose_at_once(&mut self, now: Instant) {
        if !self.proposals.is_empty() {
            self.batching.is_passed(now);
            self.propose_queued(now);
        }
    }

    fn propose_queued(&mut self, now: Instant) {
        if self.proposals.is_empty() {
            return;
        }
        if self.holds(now) {
            // The core may extend a transfer by up to a heartbeat interval.
            self.hold_until = self.core.transfer_ends_at().map_or(self.hold_until, |end| end.max(self.hold_until));
            return;
        }
        self.proposal_bytes = 0;
        let proposed = self.core.propose(now, &self.proposals);
        self.proposals.clear();
        match proposed {
            Ok(Proposed { term, first, .. }) => {
                self.batching.are_under_way(&self.core);
                let waiting = self.proposers.drain(..).enumerate();
                self.waiting.extend(waiting.map(|(i, proposer)| Waiting { term, index: first + i as u64, proposer }));
            }
            Err(error) => self.failed.extend(self.proposers.drain(..).map(|proposer| (proposer, error.into()))),
        }
    }

    fn apply(&mut self, output: &mut Output, ports: &mut impl Ports<Proposer = P, Reader = R>) {
        let entries = std::mem::take(&mut output.apply);
        let Some(last) = entries.last_index() else { return };
        let split = self.waiting.partition_point(|waiting| waiting.index <= last);
        // The commands that go on waiting are not touched: there may be thousands.
        let all = split == self.waiting.len();
        let waiting = if all { std::mem::take(&mut self.waiting) } else { self.waiting.drain(..split).collect() };
        self.dispatched = last;
        ports.apply(Job::Apply { entries, waiting });
    }

    /// A change is complete when its first entry is committed and the newest membership is, too, and not joint.
    fn settle_change(&mut self) {
        let Some((_, first)) = &self.changing else { return };
        let (commit, (index, membership)) = (self.core.commit_index(), self.core.membership());
        // While this server leads, its log keeps what it appended. But the entry may have been compacted by now.
        let term = self.core.term_at(first.index);
        let begun = first.index <= commit && term.is_none_or(|term| term == first.term);
        if begun && index <= commit && !membership.is_joint() {
            let entry = LogId::new(self.core.term_at(index).unwrap_or(first.term), index);
            self.changed.extend(self.changing.take().map(|(proposer, _)| (proposer, entry)));
        }
    }

    /// Hands out a received snapshot. A command whose entry is in the snapshot fails with an unknown outcome: other
    /// servers may have applied it, but its reply will never come from here.
    fn restore(&mut self, output: &mut Output, ports: &mut impl Ports<Proposer = P, Reader = R>) {
        let Some(restore) = output.restore.take() else { return };
        let last = restore.meta.last.index;
        while let Some(waiting) = self.waiting.pop_front_if(|waiting| waiting.index <= last) {
            self.failed.push((waiting.proposer, RequestError::OutcomeUnknown));
        }
        self.dispatched = self.dispatched.max(last);
        ports.apply(Job::Restore(restore));
    }

    /// After leadership is lost: a command that is committed will still be applied here and answered; of all others the
    /// outcome is unknown.
    fn give_up(&mut self) {
        self.failed.extend(self.changing.take().map(|(proposer, _)| (proposer, RequestError::OutcomeUnknown)));
        let commit = self.core.commit_index();
        for waiting in std::mem::take(&mut self.waiting) {
            let certain = waiting.index <= commit && self.core.term_at(waiting.index) == Some(waiting.term);
            if certain {
                self.waiting.push_back(waiting);
            } else {
                self.failed.push((waiting.proposer, RequestError::OutcomeUnknown));
            }
        }
    }

    /// Whether a pending command is not on this server's disk yet, and so cannot be applied here.
    fn waits_for_disk(&self) -> bool {
        let durable = self.core.durable_index();
        self.waiting.back().is_some_and(|waiting| waiting.index > durable)
    }

    /// Gives up on pending commands that wait for a hung disk: their outcome is unknown.
    ///
    /// A command that the others have committed is answered here only once this server's disk has it, too, which may
    /// never happen. The next leader can tell the client what came of it, at once if the client has a session. A leader
    /// steps down before it comes to that.
    fn give_up_on_disk(&mut self) {
        if self.core.is_leader() || !self.core.disk_hangs() || !self.waits_for_disk() {
            return;
        }
        let durable = self.core.durable_index();
        let split = self.waiting.partition_point(|waiting| waiting.index <= durable);
        let unknown = self.waiting.split_off(split).into_iter();
        self.failed.extend(unknown.map(|waiting| (waiting.proposer, RequestError::OutcomeUnknown)));
    }

    fn tell_failed(&mut self, ports: &mut impl Ports<Proposer = P, Reader = R>) -> bool {
        if self.failed.is_empty() && self.failed_reads.is_empty() && self.changed.is_empty() {
            return false;
        }
        self.changed.drain(..).for_each(|(proposer, entry)| ports.changed(proposer, entry));
        self.failed.drain(..).for_each(|(proposer, error)| ports.fail_proposal(proposer, error));
        self.waiting_reads -= self.failed_reads.len();
        self.failed_reads.drain(..).for_each(|(reader, error)| ports.fail_read(reader, error));
        true
    }
}

impl<P, R> std::fmt::Debug for Driver<P, R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Driver")
            .field("core", &self.core)
            .field("waiting", &self.waiting.len())
            .field("unconfirmed", &self.unconfirmed.len())
            .field("waiting_reads", &self.waiting_reads)
            .finish_non_exhaustive()
    }
}
