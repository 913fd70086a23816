//! [`Raft`], the entry point of the core: dispatches every input, and collects every output.
//!
//! The rules of the paper's Figure 2 are in five files. Read them in this order:
//!
//! | file | part of Figure 2 |
//! |---|---|
//! | `all_servers.rs`, `applying.rs` | persistent state, and the rules for all servers |
//! | `election.rs` | RequestVote, and the rules for followers and candidates |
//! | `follower.rs` | AppendEntries |
//! | `leader.rs` | the rules for leaders |
//!
//! Each of the other files has one extension, and can be skipped at first. ARCHITECTURE.md lists the function and a
//! test for each rule.

mod all_servers;
mod applying;
mod catch_up;
mod conflict;
mod election;
mod election_timing;
#[cfg(feature = "sim")]
mod explored;
mod follower;
mod heartbeat;
mod leader;
mod lease;
mod limits;
mod lost_entries;
mod pre_vote;
mod quiescence;
mod read;
mod reconfigure;
mod recovery;
mod returning;
mod snapshot;
mod status;
mod step_down;
mod transfer;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::flow::Lag;
use crate::log::{Durability, Log, Memberships};
use crate::state::{
    Applying, Belonging, ElectionTimer, Forwarded, Integrity, Progress, Replay, Restoring, RoleState, Serials, Sleep,
    Yielded,
};
use crate::types::{
    Anomaly, Config, ConfigError, Entries, Envelope, Event, Fetch, FetchId, HardState, Input, Instant, LogId, LogIndex,
    Message, NodeId, Output, Pending, Recovered, Term, WakeReason, WriteSeq,
};
pub(crate) use limits::RETRY_AFTER;

/// One server of a Raft cluster, as a deterministic state machine. See the [crate]'s documentation for the order of calls.
///
/// Invariants, checked by [`Raft::check_invariants`] and in simulation after every step:
///
/// 1. `log start <= applied <= applying <= min(commit, durable) <= last`, where what lies at or before the start of the log counts as durable.
/// 2. Term and vote change only together with a write that records them; no promise leaves before that write is durable.
/// 3. The term never goes back, and a vote given in a term is never taken back.
/// 4. A leader's commit index moves only to entries of its own term (paper, section 5.4.2), or to the end of a snapshot that it has taken over.
/// 5. While the state machine takes over a snapshot, no entries are handed to it, and the commit index stays below the
///    snapshot's last entry, unless the log holds that entry. A leader's log always does.
/// 6. A leader never truncates or overwrites its log (Leader Append-Only, paper, section 5.3).
#[derive(Clone, Debug)]
pub struct Raft {
    config: Config,
    /// The latest time handed in.
    now: Instant,

    // The state of the paper's Figure 2.
    hard_state: HardState,
    /// The entries, with the commit index and the applied index.
    log: Log,
    durability: Durability,
    memberships: Memberships,
    role: RoleState,
    election: ElectionTimer,
    applying: Applying,

    // The state of the extensions, as far as it outlives a role.
    restoring: Restoring,
    forwarded: Forwarded,
    sleep: Sleep,
    integrity: Integrity,
    belonging: Belonging,
    replay: Replay,
    yielded: Yielded,
    lag: Lag,
    /// The last [`Raft::needed_after`] that a leader reported, or that this server determined as the leader.
    needed_after: LogIndex,
    /// Whether this group shares budgets with others. Committed entries then need a [permit](Raft::permit).
    shares_budgets: bool,

    // The output.
    serials: Serials,
    out: Pending,
    /// See [`Raft::has_output`].
    has_output: bool,
}

impl Raft {
    /// Starts a server from what its disk and its state machine remember.
    ///
    /// # Errors
    /// When settings or recovered state contradict themselves; nothing has happened then.
    pub fn new(config: Config, recovered: Recovered, now: Instant) -> Result<Raft, ConfigError> {
        config.validate()?;
        let installed = crate::log::recovery::check(&recovered)?;
        let Recovered { hard_state, log_start, runs, last_index, applied, membership, changes, restored: _ } =
            recovered;
        let seed = config.seed ^ config.id.0.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        // From the lower half of the range, so that counting up cannot overflow.
        let mut names = SmallRng::seed_from_u64(!seed);
        let (first_request, wake_epoch) = (names.random_range(1..u64::MAX / 2), names.random_range(1..u64::MAX / 2));
        let memberships = Memberships::new(log_start.index, membership, changes);
        let is_member = memberships.at(applied).has_member(config.id, config.identity);
        let mut raft = Raft {
            election: ElectionTimer::new(config.election_timeout, seed, now),
            belonging: Belonging { checked: memberships.index().min(applied), is_member },
            config,
            now,
            hard_state,
            log: Log::new(log_start, runs, last_index, applied),
            durability: Durability::new(last_index),
            memberships,
            role: RoleState::Follower(None),
            applying: Applying::default(),
            restoring: Restoring::default(),
            forwarded: Forwarded::new(first_request),
            sleep: Sleep::awake(wake_epoch),
            integrity: Integrity { commit_at_start: applied, ..Integrity::default() },
            replay: Replay::default(),
            yielded: Yielded::default(),
            lag: Lag::new(last_index),
            needed_after: log_start.index,
            shares_budgets: false,
            serials: Serials::default(),
            out: Pending::default(),
            has_output: true,
        };
        if let Some(start) = installed {
            raft.finish_install(start);
        }
        raft.start_election_timer();
        Ok(raft)
    }

    /// Processes one event. Never fails and never panics: invalid input is dropped, with an [`Event::Rejected`].
    ///
    /// A `now` before the latest one counts as the latest one. With [leases](Config::lease), read the clock only after
    /// the input has arrived: a promise not to vote lasts from `now` on.
    ///
    /// Timers are only checked in [`take_output`](Self::take_output). So after a pause, the heartbeats, replies and
    /// finished writes that have arrived by then count before any timeout does, whatever the order in a batch of
    /// events.
    #[expect(
        clippy::inline_always,
        reason = "whoever calls it knows which input it is: nothing is moved, nothing is asked again"
    )]
    #[inline(always)]
    pub fn step(&mut self, now: Instant, input: Input) {
        self.now = self.now.max(now);
        match input {
            Input::Message(mut message) => self.receive(&mut message),
            Input::Persisted(seq) => {
                // Nothing in this variant needs to be dropped: `forget` saves the check.
                std::mem::forget(input);
                self.persisted(seq);
            }
            Input::Applied(index) => {
                std::mem::forget(input);
                self.applied(index);
            }
            other => self.step_seldom(other),
        }
    }

    /// Lets the time pass without an input.
    pub(crate) fn advance_clock(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    fn step_seldom(&mut self, input: Input) {
        self.has_output = true;
        match input {
            Input::Wake | Input::Message(_) | Input::Persisted(_) | Input::Applied(_) => {}
            Input::Fetched { id, entries } => self.fetched(id, &entries),
            Input::LinkReset(peer) => self.link_reset(peer),
            Input::SnapshotSent { to, epoch, last } => self.snapshot_sent(to, epoch, last),
            Input::SnapshotReceived(_) if self.integrity.is_halted => {}
            Input::SnapshotReceived(received) => self.snapshot_received(received),
            Input::Restored(id) => self.restored(id),
        }
    }

    /// Processes a message as [`step`](Self::step) does, but without moving it: only the entries are taken out of it,
    /// if they are of use.
    pub fn step_message(&mut self, now: Instant, message: &mut Envelope) {
        self.now = self.now.max(now);
        self.receive(message);
    }

    /// Whether to call [`take_output`](Self::take_output) now: something has come in since the last call, or output was
    /// left.
    ///
    /// Otherwise nothing is urgent before the [`deadline`](Self::deadline). A call in vain does no harm.
    pub fn has_output(&self) -> bool {
        self.has_output
    }

    /// The latest time for the next [`step`](Self::step), with [`Input::Wake`] if nothing else happens before.
    ///
    /// [`Instant::NEVER`] while the group [sleeps](Config::quiesce_after), except on a leader that is writing: its disk
    /// may hang. Ask again after every [`take_output`](Self::take_output).
    pub fn deadline(&self) -> Instant {
        self.timer_due_at().min(self.reads_wait_until())
    }

    /// The deadline, apart from reads that wait for a round.
    pub(crate) fn timer_due_at(&self) -> Instant {
        match &self.role {
            RoleState::Follower(_) if self.sleep.is_asleep() || self.integrity.is_halted => Instant::NEVER,
            RoleState::Leader(leader) => {
                let mut at = if self.sleep.is_asleep() { Instant::NEVER } else { leader.round_due_at() };
                if self.config.check_quorum && !self.sleep.is_asleep() {
                    at = at.min(self.quorum_heard_at(leader) + self.config.election_timeout);
                }
                at = leader.transfer.map_or(at, |transfer| at.min(transfer.until));
                at = at.min(leader.throttling.held_until);
                at = leader.notify_commit_at.map_or(at, |news| at.min(news));
                self.stall_deadline().map_or(at, |stalled| at.min(stalled))
            }
            role => {
                let mut at = self.election.deadline();
                if let RoleState::PreCandidate(votes) | RoleState::Candidate(votes) = role {
                    at = at.min(votes.again_at);
                }
                self.forwarded_deadline().map_or(at, |forwarded| at.min(forwarded))
            }
        }
    }

    /// Returns everything that is to be done now. Call it after one step or after many: the more steps, the larger the
    /// batches.
    pub fn take_output(&mut self) -> Output {
        let mut output = Output::default();
        self.take_output_into(&mut output);
        output
    }

    /// As [`take_output`](Self::take_output), but reuses the memory of an output that was carried out. What is left in
    /// it is dropped.
    pub fn take_output_into(&mut self, output: &mut Output) {
        let expected = !cfg!(debug_assertions) || self.has_output || self.now >= self.deadline() || self.tries_again();
        self.has_output = false;
        // The order matters: timers may end a leadership, and a leader may append entries, which belong into this
        // write. The state machine gets entries before a snapshot, which ends after them.
        if !self.restoring.is_empty() {
            self.drop_useless_snapshot();
        }
        self.check_timers();
        self.lead();
        self.ask_leader();
        self.notice_removal();
        self.acknowledge();
        self.check_lost();
        self.write(&mut output.write);
        if self.durability.holds_back() {
            self.release();
        }
        self.apply(&mut output.apply);
        if output.restore.is_some() || !self.restoring.is_empty() {
            output.restore = if self.integrity.is_halted { None } else { self.hand_out_restore() };
        }
        if self.log.may_free(self.needed_after, self.config.max_cached_bytes) {
            self.free_memory();
        }
        if self.integrity.is_halted {
            self.out.messages.clear();
        }
        self.out.hand_over(output);
        debug_assert!(expected || output.is_empty(), "was quiet, and has output: {self:?} {output:?}");
        // There may be more to apply than fits into one output. If entries are held back, the input that ends this asks
        // for output anyway.
        self.has_output |= self.may_apply() && !self.holds_back_entries();
    }

    /// Drops entries from memory: those that are compacted, those that all members have, and those beyond the limit.
    #[inline(never)]
    fn free_memory(&mut self) {
        let (durable, most) = (self.durability.durable(), self.config.max_cached_bytes);
        let first = self.log.cached_from();
        // Entries leave little by little; all at once before a sleep, because no output follows for a while.
        self.log.drop_old(self.sleep.is_asleep());
        self.log.drop_spare(self.needed_after, self.config.spare_bytes(), most, self.sleep.is_asleep());
        self.log.evict(durable, most, self.config.max_unapplied_bytes);
        if let RoleState::Leader(leader) = &self.role {
            // What a follower lacks is estimated from the entries in memory, so its throttle may end now.
            let is_throttling = || leader.progress.values().any(|progress| progress.catch_up.throttle.is_active());
            self.has_output |= self.log.cached_from() != first && is_throttling();
        }
    }

    /// Sends the messages that have waited for the disk. Out of line, because it is rarely needed and would slow the
    /// caller down.
    #[inline(never)]
    fn release(&mut self) {
        let term = self.hard_state.current_term;
        let is_candidate = matches!(self.role, RoleState::Candidate(_));
        let mut voted = false;
        self.out.messages.extend(self.durability.released().filter(|message| {
            let (request, vote) = match &message.body {
                Message::RequestVote(_) => (true, false),
                Message::RequestVoteReply(reply) => (false, reply.granted),
                _ => return true,
            };
            let current = message.term == term && (!request || is_candidate);
            voted |= current && (request || vote);
            // Vote requests of an election that is over are dropped; the log that they describe may have changed, too.
            !request || current
        }));
        if voted && self.election.is_open() {
            // The message leaves only now: a slow disk must not use up the time that the others have to answer.
            self.reset_election_timer();
        }
    }

    fn check_timers(&mut self) {
        if self.is_leader() {
            self.check_leadership();
        } else {
            self.check_election_timer();
        }
    }

    fn receive(&mut self, message: &mut Envelope) {
        if self.integrity.is_halted {
            return;
        }
        self.has_output = true;
        let (from, own) = (message.from, self.config.id);
        // Fast path for nearly all messages: they are of the current term, and nothing in them is out of range.
        if message.term == self.hard_state.current_term && message.to == own && from != own && from.0 != 0 {
            match &mut message.body {
                Message::AppendAck(ack) => return self.on_append_ack(from, *ack),
                Message::Heartbeat(heartbeat) => return self.on_heartbeat(from, *heartbeat),
                Message::AppendEntries(append)
                    if append.prev_log.term <= Term::MAX && append.prev_log.index <= LogIndex::MAX =>
                {
                    return self.on_append(from, append);
                }
                _ => {}
            }
        }
        self.receive_any(message);
    }

    /// Checks a message's addresses, and the range of its terms and indices. Returns what is wrong.
    fn anomaly(&self, message: &Envelope) -> Option<Anomaly> {
        let last = match &message.body {
            Message::PreVote(request) | Message::RequestVote(request) => request.last_log,
            Message::AppendEntries(append) => append.prev_log,
            Message::TimeoutNow(request) => request.last_log,
            Message::Quiesce(quiesce) => quiesce.last,
            _ => LogId::ZERO,
        };
        if message.to != self.config.id {
            Some(Anomaly::Misaddressed)
        } else if message.from == self.config.id || message.from.0 == 0 {
            // Non-members get answers, too: this server's membership may be outdated (paper, section 6).
            Some(Anomaly::Stranger)
        } else if message.term > Term::MAX || last.term > Term::MAX || last.index > LogIndex::MAX {
            Some(Anomaly::OutOfRange)
        } else {
            None
        }
    }

    fn reject(&mut self, from: NodeId, reason: Anomaly) {
        self.out.events.push(Event::Rejected { from, reason });
    }

    /// As a follower: stops following the leader, if one is known.
    fn forget_leader(&mut self) {
        if let RoleState::Follower(following) = &mut self.role
            && let Some(following) = following.take()
        {
            self.leadership_ended(following.leader);
        }
    }

    /// Tells the state that outlives roles that `leader`, which may be this server, no longer counts as the leader.
    fn leadership_ended(&mut self, leader: NodeId) {
        /// A leadership that lasted for this many [`trial`](Raft::trial) periods clears the failed attempts to transfer
        /// leadership to that server. So one that fails every few seconds is not tried anew each time.
        const PROVED_AFTER: u32 = 10;
        if self.end_sleep(WakeReason::Message) {
            self.reset_election_timer();
        }
        // Another server may be winning an election after all.
        self.election.put_back();
        self.forwarded.ask_anew();
        self.yielded.has_led(leader, self.election.leader_heard_at(), self.trial().saturating_mul(PROVED_AFTER));
        self.out.events.push(Event::LeaderChanged { term: self.hard_state.current_term, leader: None });
    }

    fn persisted(&mut self, seq: WriteSeq) {
        let led = self.is_leader();
        if self.durability.persisted(seq, self.now) {
            if matches!(self.role, RoleState::PreCandidate(_) | RoleState::Candidate(_)) {
                self.tally();
            }
            self.advance_commit();
            // A leader has new output only if something has waited for this write.
            self.has_output |= !led || self.durability.holds_back() || self.may_apply();
        } else {
            self.has_output = true;
            self.reject(self.config.id, Anomaly::Driver);
        }
    }

    /// Asks for entries that are only on the disk.
    fn fetch(&mut self, first: LogIndex, last: LogIndex, max_bytes: usize) -> FetchId {
        let id = self.serials.next_fetch();
        self.out.fetches.push(Fetch { id, first, last, max_bytes });
        id
    }

    /// Whether all these entries are in the log as it is now.
    fn is_own(&self, entries: &Entries) -> bool {
        entries.segments().iter().all(|segment| match segment.one_term() {
            // Terms never decrease in a log, so all entries between these two have that term, too.
            Some(term) => {
                [segment.first_index(), segment.last_index()].iter().all(|&end| self.log.term_at(end) == Some(term))
            }
            None => segment.iter().all(|entry| self.log.contains(entry.id())),
        })
    }

    /// Runs `f` for every follower, with its progress taken out of the leader's state: meanwhile, `leader.progress` is
    /// empty.
    fn with_each_progress(&mut self, mut f: impl FnMut(&mut Raft, NodeId, &mut Progress)) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let mut all = std::mem::take(&mut leader.progress);
        for (peer, progress) in all.iter_mut() {
            f(self, peer, progress);
        }
        if let RoleState::Leader(leader) = &mut self.role {
            leader.progress = all;
        }
    }

    fn progress_mut(&mut self, peer: NodeId) -> Option<&mut Progress> {
        match &mut self.role {
            RoleState::Leader(leader) => leader.progress.get_mut(peer),
            _ => None,
        }
    }

    /// Sends a message at once. Whatever it promises about the disk must be durable already.
    fn send(&mut self, to: NodeId, body: Message) {
        self.out.messages.push(self.envelope(to, body));
    }

    /// Sends a message as soon as the present term and vote are durable.
    fn send_gated(&mut self, to: NodeId, body: Message) {
        let envelope = self.envelope(to, body);
        self.durability.gate(envelope);
    }

    fn envelope(&self, to: NodeId, body: Message) -> Envelope {
        Envelope { from: self.config.id, to, term: self.hard_state.current_term, body }
    }
}
