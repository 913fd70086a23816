//! The state of one run, and its event loop.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::Report;
use super::client::{Answer, Ask, Client, Ticket};
use super::clock::Clock;
use super::greeting::Greeting;
use super::mix::{Fault, Mix};
use super::nemesis::Undo;
use super::network::SwarmNetwork;
use super::old_disks::OldDisks;
use super::once::Once;
use super::operator::Operator;
use super::repair::Repairs;
use super::replica::mixed;
use super::server::{ApplyJob, Item, SwarmServer};
use super::sometimes::{Counts, Situation};
use super::transfer::Transfer;
use super::watch::{Arrow, Lane, Watch, describe};
use super::workload::Workload;
use crate::raft::Raft;
use crate::sim::checker::Checker;
use crate::sim::cluster::{id_of, index_of};
use crate::sim::disk::Disk;
use crate::sim::schedule::{Dice, Schedule};
use crate::types::{Envelope, Fetch, Input, Instant, LogId, Membership, Message, NO_EPOCH, NodeId, Term, WriteSeq};

/// An event in virtual time. Servers and clients are numbered from 0. Events for a former life of a server are ignored.
#[derive(Debug)]
pub(super) enum SwarmEvent {
    /// The time that a core asked for has come.
    Wake { server: usize, life: u64 },
    /// A server processes its inbox.
    Pump { server: usize, life: u64 },
    /// A message arrives.
    Message { server: usize, envelope: Envelope, greeting: Greeting, sent: Instant },
    /// A sync is done.
    Synced { server: usize, life: u64, seq: WriteSeq },
    /// The core learns of a sync that was done before.
    Told { server: usize, life: u64, seq: WriteSeq },
    /// Entries were read back.
    Fetched { server: usize, life: u64, fetch: Fetch },
    /// A snapshot arrives. `reported` is the event that tells its sender; of two copies, only the first has it.
    Snapshot { server: usize, transfer: u64, reported: Option<Box<SwarmEvent>> },
    /// A sender hears how a transfer has ended.
    SnapshotSent { server: usize, life: u64, to: NodeId, epoch: u64, last: Option<LogId> },
    /// A state machine has finished a job.
    Worked { server: usize, life: u64, job: ApplyJob },
    /// A request arrives.
    Request { server: usize, ticket: Ticket, ask: Ask },
    /// An answer arrives.
    Answer { ticket: Ticket, answer: Answer },
    /// A client's timer fires.
    Client { ticket: Ticket },
    /// The next fault.
    Fault,
    /// The servers write their high-water marks.
    Mark,
    /// A log loses the vote that it has just taken.
    LoseVote,
    /// The next step of a repair.
    Repair,
    /// The next change of the membership.
    Change,
    /// The servers that were just removed are added again.
    ComeBack,
    /// A server hears that its connection to another was lost or made anew.
    Reset { server: usize, peer: usize },
    /// The end of a fault, unless all faults have ended since.
    Undo { undo: Undo, era: u32 },
    /// All faults end.
    Heal,
    /// Checks whether the cluster has recovered.
    Look,
}

/// Appends and rejections that have arrived between the leader of `term` and one follower, for the counters.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stream {
    term: Term,
    /// Highest sequence number of an append; `rejection`: of an append that was rejected.
    append: u64,
    rejection: u64,
}

/// A run of one seed.
pub(super) struct SwarmWorld<'w, W> {
    pub(super) seed: u64,
    pub(super) mix: Mix,
    pub(super) schedule: Schedule<SwarmEvent>,
    pub(super) dice: Dice,
    /// Random numbers for everything about snapshots.
    pub(super) snapshot_dice: Dice,
    /// Random numbers for the delay of [`SwarmEvent::Reset`].
    pub(super) reset_dice: Dice,
    pub(super) network: SwarmNetwork,
    pub(super) servers: Vec<SwarmServer<W>>,
    pub(super) clients: Vec<Client>,
    pub(super) operator: Operator,
    pub(super) old_disks: OldDisks<W>,
    pub(super) repairs: Repairs,
    /// Some server has an id that another had before.
    pub(super) replaced: bool,
    pub(super) checker: Checker,
    pub(super) once: Once,
    pub(super) counts: Counts,
    pub(super) streams: Vec<Stream>,
    pub(super) candidates: BTreeMap<Term, usize>,
    /// Snapshots in transfer; `sent_snapshots` counts those of the whole run, to number them.
    pub(super) transfers: BTreeMap<u64, Transfer<W>>,
    pub(super) sent_snapshots: u64,
    /// Digest of the state machines after each entry, from index 1 on.
    pub(super) states: Vec<u64>,
    pub(super) pumps: u64,
    /// The core at work has reported an event, so its invariants are to be checked.
    pub(super) shaken: bool,
    /// Term and target of the last transfer of leadership.
    pub(super) handing_over: Option<(Term, NodeId)>,
    /// Term of a leader that died while its group slept, until another is elected.
    pub(super) died_asleep: Option<Term>,
    /// Term of the leader that is killed at the end of the run, when the cluster sleeps: see `has_rested`.
    pub(super) last_death: Option<Term>,
    /// Most entries that a state machine lacked when all faults ended.
    pub(super) backlog: u64,
    /// Goes up when all faults end: a [`SwarmEvent::Undo`] of an earlier era is ignored.
    pub(super) era: u32,
    /// When all faults ended; later, when the sleeping leader was killed: see `has_rested`.
    pub(super) healed: Option<Instant>,
    /// What was left then of the idle period; zero if there was none.
    pub(super) last_nap: Duration,
    /// Clients begin nothing new.
    pub(super) quiet: bool,
    pub(super) over: bool,
    pub(super) failure: Option<String>,
    fingerprint: u64,
    watch: Option<&'w mut dyn Watch>,
    /// The state of each server, as last shown to `watch`.
    lanes: Vec<Lane>,
}

impl<'w, W: Workload> SwarmWorld<'w, W> {
    pub(super) fn new(seed: u64, mix: Mix, watch: Option<&'w mut dyn Watch>) -> Self {
        let dice = |i| [300, 400].map(|stream| Dice::new(seed, stream + i as u64));
        let clients = (0..mix.clients).map(|i| Client::new(i, &mix, dice(i))).collect();
        SwarmWorld {
            seed,
            schedule: Schedule::default(),
            dice: Dice::new(seed, 2),
            snapshot_dice: Dice::new(seed, 4),
            reset_dice: Dice::new(seed, 5),
            network: SwarmNetwork::new(mix.slots(), mix.links, mix.ordered, Dice::new(seed, 1)),
            servers: (0..mix.slots()).map(|i| SwarmServer::new(id_of(i), Disk::empty())).collect(),
            clients,
            operator: Operator::new(Dice::new(seed, 3), (mix.servers..mix.slots()).map(id_of)),
            old_disks: OldDisks::new(seed, &mix),
            repairs: Repairs::new(seed, &mix),
            replaced: false,
            checker: Checker::default(),
            once: Once::default(),
            counts: Counts::default(),
            streams: vec![Stream::default(); mix.slots()],
            candidates: BTreeMap::new(),
            transfers: BTreeMap::new(),
            sent_snapshots: 0,
            states: Vec::new(),
            pumps: 0,
            shaken: false,
            handing_over: None,
            died_asleep: None,
            last_death: None,
            backlog: 0,
            era: 0,
            healed: None,
            last_nap: Duration::ZERO,
            quiet: false,
            over: false,
            failure: None,
            fingerprint: seed,
            watch,
            lanes: vec![Lane::Down; mix.slots()],
            mix,
        }
    }

    /// Runs to the end, or to the first failure.
    pub(super) fn run(mut self) -> Report {
        /// Most events in one run: many times what the busiest seed needs, so a run that gets here is in an endless
        /// loop.
        const MAX_EVENTS: u64 = 10_000_000;
        self.note(format_args!("{:?}", self.mix.clone()));
        (0..self.servers.len()).for_each(|i| self.start(i));
        for i in 0..self.clients.len() {
            let wait = self.dice.time(Duration::ZERO, Duration::from_millis(500));
            self.schedule.after(wait, SwarmEvent::Client { ticket: self.clients[i].ticket() });
        }
        self.schedule.after(Duration::from_millis(500), SwarmEvent::Fault);
        self.schedule.after(Duration::from_millis(500), SwarmEvent::Change);
        self.schedule.after(self.mix.troubled, SwarmEvent::Heal);
        self.mark_later();
        self.repair_later();
        while self.failure.is_none() && !self.over {
            let Some(event) = self.schedule.pop() else {
                self.failed("the simulation ran dry".into());
                break;
            };
            self.handle(event);
            if self.schedule.popped() > MAX_EVENTS {
                self.failed(format!("still busy after {MAX_EVENTS} events"));
            }
        }
        let unknown = if self.failure.is_none() { self.examine() } else { 0 };
        self.report(unknown)
    }

    fn report(self, unknown: u64) -> Report {
        let tallies = self.clients.iter().map(Client::tally);
        let (completed, in_doubt) = tallies.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        let end = self.schedule.now();
        Report {
            seed: self.seed,
            failure: self.failure,
            simulated: end.since(Instant(0)),
            recovery: self.healed.map(|healed| end.since(healed)),
            completed,
            in_doubt,
            committed: self.checker.committed_commands() as u64,
            events: self.schedule.popped(),
            unknown,
            counts: self.counts,
            fingerprint: self.fingerprint,
        }
    }

    /// Whether there is a [`Watch`].
    pub(super) fn is_watched(&self) -> bool {
        self.watch.is_some()
    }

    pub(super) fn now(&self) -> Instant {
        self.schedule.now()
    }

    /// Adds a line to the log of the run.
    pub(super) fn note(&mut self, line: fmt::Arguments<'_>) {
        if let Some(watch) = self.watch.as_mut() {
            watch.line(self.schedule.now(), line);
        }
    }

    pub(super) fn failed(&mut self, failure: String) {
        self.note(format_args!("FAILED: {failure}"));
        self.failure.get_or_insert(failure);
    }

    pub(super) fn check(&mut self, result: Result<(), String>) {
        if let Err(failure) = result {
            self.failed(failure);
        }
    }

    /// Mixes `word` into the fingerprint of the run.
    pub(super) fn print(&mut self, word: u64) {
        self.fingerprint = mixed(self.fingerprint, word);
    }

    /// The server that leads the newest term, if any does.
    pub(super) fn leader(&self) -> Option<usize> {
        (0..self.servers.len()).filter(|i| self.servers[*i].leads()).max_by_key(|i| self.servers[*i].term())
    }

    pub(super) fn handle(&mut self, event: SwarmEvent) {
        self.print(self.schedule.now().0);
        match event {
            SwarmEvent::Wake { server, life } => {
                let now = self.now();
                if let Some(it) = self.lives(server, life).filter(|server| server.alarm == Some(now)) {
                    it.alarm = None;
                    if it.is_due(now) { self.ask_for_pump(server) } else { self.set_alarm(server) }
                }
            }
            SwarmEvent::Pump { server, life } => {
                if let Some(it) = self.lives(server, life) {
                    it.pump_asked = false;
                    self.ask_for_pump_now(server);
                }
            }
            SwarmEvent::Message { server, envelope, greeting, sent } => {
                self.message_arrives(server, envelope, greeting, sent);
            }
            SwarmEvent::Synced { server, life, seq } => self.synced(server, life, seq),
            SwarmEvent::Told { server, life, seq } => self.put(server, life, Item::Input(Input::Persisted(seq))),
            SwarmEvent::Fetched { server, life, fetch } => {
                if let Some(it) = self.lives(server, life) {
                    if it.rotten {
                        self.counts.saw(Situation::RotRead);
                        self.crash(server);
                        return self.lose(server);
                    }
                    let entries = it.disk.read(&fetch);
                    self.put(server, life, Item::Input(Input::Fetched { id: fetch.id, entries }));
                }
            }
            SwarmEvent::Snapshot { server, transfer, reported } => self.snapshot_arrives(server, transfer, reported),
            SwarmEvent::SnapshotSent { server, life, to, epoch, last } => {
                self.snapshot_sent(server, life, Input::SnapshotSent { to, epoch, last });
            }
            SwarmEvent::Worked { server, life, job } => self.put(server, life, Item::Worked(job)),
            SwarmEvent::Request { server, ticket, ask } => self.request_arrives(server, ticket, ask),
            SwarmEvent::Answer { ticket, answer } => self.client_hears(ticket, answer),
            SwarmEvent::Client { ticket } => self.client_wakes(ticket),
            SwarmEvent::Fault => self.next_fault(),
            SwarmEvent::Mark => self.mark(),
            SwarmEvent::LoseVote => self.lose_vote(),
            SwarmEvent::Repair => self.repair(),
            SwarmEvent::Change => self.next_change(),
            SwarmEvent::ComeBack => self.come_back(),
            SwarmEvent::Reset { server, peer } => self.tell_reset(server, peer),
            SwarmEvent::Undo { undo, era } => {
                if era == self.era {
                    self.undo(undo);
                }
            }
            SwarmEvent::Heal => self.heal(),
            SwarmEvent::Look => self.look(),
        }
    }

    /// The server, if it is still in this life.
    pub(super) fn lives(&mut self, server: usize, life: u64) -> Option<&mut SwarmServer<W>> {
        self.servers.get_mut(server).filter(|server| server.is_up() && server.life == life)
    }

    fn put(&mut self, server: usize, life: u64, item: Item) {
        if let Some(it) = self.lives(server, life) {
            it.inbox.push_back(item);
            self.ask_for_pump(server);
        }
    }

    /// Lets a server process its inbox: at once, soon, or when it is no longer frozen.
    pub(super) fn ask_for_pump(&mut self, i: usize) {
        if self.servers[i].pump_asked {
            return;
        }
        if self.mix.loop_delay.is_zero() || self.healed.is_some() {
            return self.ask_for_pump_now(i);
        }
        let delay = self.dice.time(Duration::ZERO, self.mix.loop_delay);
        self.servers[i].pump_asked = true;
        let life = self.servers[i].life;
        self.schedule.after(delay, SwarmEvent::Pump { server: i, life });
    }

    fn ask_for_pump_now(&mut self, i: usize) {
        let (now, life, until) = (self.now(), self.servers[i].life, self.servers[i].frozen_until);
        if now < until {
            self.servers[i].pump_asked = true;
            self.schedule.at(until, SwarmEvent::Pump { server: i, life });
        } else {
            self.pump(i);
        }
    }

    /// Time that is left of the present idle period; `None` outside of one.
    pub(super) fn nap_left(&self) -> Option<Duration> {
        let naps = self.mix.naps.filter(|_| self.healed.is_none())?;
        let since = Duration::from_nanos(self.now().0 % naps.every.as_nanos().max(1) as u64);
        // Idle periods are at the end of each interval, so the run begins with work.
        (since >= naps.every.saturating_sub(naps.length)).then(|| naps.every.saturating_sub(since))
    }

    fn message_arrives(&mut self, i: usize, envelope: Envelope, greeting: Greeting, sent: Instant) {
        self.show_message(&envelope, sent, true);
        let round_trips = self.checker.delivered(&envelope);
        if self.is_kept_from_election(i, &envelope)
            || !self.is_reached(i, &greeting)
            || !self.listens(i, envelope.from, &greeting, envelope.body.counts_for_a_majority())
        {
            return;
        }
        let Some(raft) = self.servers[i].raft() else { return };
        let (_, membership) = raft.membership();
        self.counts.add(Situation::Stranger, u64::from(!membership.contains(envelope.from)));
        self.note(format_args!("n{} <- {:?}  t{} {:?}", i + 1, envelope.from, envelope.term, envelope.body));
        self.print(envelope.from.0 << 32 ^ envelope.to.0 << 40 ^ envelope.term.0);
        self.count_message(i, &envelope, round_trips);
        self.arrives(i, Item::Input(Input::Message(envelope)));
    }

    /// Shows a message that has arrived now, or is lost.
    pub(super) fn show_message(&mut self, envelope: &Envelope, sent: Instant, arrives: bool) {
        let now = self.now();
        if let Some(watch) = self.watch.as_mut()
            && let Some((from, to)) = index_of(envelope.from).zip(index_of(envelope.to))
        {
            let (kind, entries) = describe(&envelope.body);
            let arrived = arrives.then_some(now);
            watch.message(&Arrow { from, to, sent, arrived, term: envelope.term, kind, entries });
        }
    }

    /// Shows the state of a server, if that has changed.
    pub(super) fn show_server(&mut self, i: usize) {
        let Some(watch) = self.watch.as_mut() else { return };
        let lane = match self.servers[i].raft().map(Raft::status) {
            None => Lane::Down,
            Some(status) => Lane::Up { term: status.current_term, role: status.role, commit: status.commit_index },
        };
        if std::mem::replace(&mut self.lanes[i], lane) != lane {
            watch.server(self.schedule.now(), i, lane);
        }
    }

    /// Puts an item from outside into the inbox of a server, or drops it if the inbox is full.
    pub(super) fn arrives(&mut self, i: usize, item: Item) {
        let server = &mut self.servers[i];
        if server.inbox.len() >= self.mix.inbox {
            return self.counts.saw(Situation::InboxFull);
        }
        server.inbox.push_back(item);
        self.ask_for_pump(i);
    }

    /// Updates the counters. `round_trips` is what [`Checker::delivered`] has returned for this message.
    fn count_message(&mut self, to: usize, envelope: &Envelope, round_trips: u64) {
        let counts = &mut self.counts;
        let follower = match envelope.body {
            Message::AppendEntries(_) | Message::Heartbeat(_) => Some(to),
            _ => index_of(envelope.from),
        };
        let Some(stream) = follower.and_then(|i| self.streams.get_mut(i)) else { return };
        if envelope.term > stream.term {
            *stream = Stream { term: envelope.term, ..Stream::default() };
        }
        let current = envelope.term == stream.term;
        match &envelope.body {
            Message::AppendEntries(_) | Message::Heartbeat(_) if envelope.term < self.servers[to].term() => {
                counts.saw(Situation::StaleTerm);
            }
            Message::AppendEntries(append) if current => {
                if append.seq <= stream.append {
                    counts.saw(Situation::RepeatedAppend);
                }
                stream.append = stream.append.max(append.seq);
            }
            // Without an epoch, it refuses an append of an older term, and echoes that append's number.
            Message::AppendReject(reject) if current && reject.epoch != NO_EPOCH => {
                if reject.seq <= stream.rejection {
                    counts.saw(Situation::StaleRejection);
                }
                stream.rejection = stream.rejection.max(reject.seq);
            }
            Message::AppendAck(_) => match round_trips {
                0 => {}
                1 => counts.saw(Situation::FoundInOne),
                _ => counts.saw(Situation::FoundInSeveral),
            },
            _ => {}
        }
    }

    /// Starts a server from the durable state of its disk and its state machine.
    pub(super) fn start(&mut self, i: usize) {
        if self.servers[i].is_up() || self.servers[i].lost {
            return;
        }
        let now = self.now();
        let clock =
            Clock::new(now, self.dice.between(0, 1 << 40), self.mix.clock_rates.get(i).copied().unwrap_or(1000));
        let membership = if self.is_founder(i) { self.founders() } else { Membership::default() };
        if self.servers[i].rotten {
            return self.lose(i);
        }
        // A rollback is there to be noticed by its consequences.
        if !self.mix.has(Fault::Rollback) {
            self.check(self.checker.remembers(id_of(i), &self.servers[i].disk));
        }
        let server = &mut self.servers[i];
        let priority = self.mix.priorities.get(i).copied().unwrap_or(0);
        let config = server.next_config(&self.mix.config, priority);
        let former_last = server.disk.former_last;
        let mut recovered = server.disk.recover(membership);
        recovered.applied = server.flushed.applied.index;
        recovered.restored.clone_from(&server.restored);
        let applied = recovered.applied;
        self.note(format_args!("n{} starts with a log of {} and {applied} applied", i + 1, recovered.last_index));
        match Raft::new(config, recovered, clock.read(now)) {
            Ok(raft) => {
                let raft = self.recall_applied(i, raft.having_deleted(former_last));
                self.servers[i].begin(raft, clock);
                self.checker.started(id_of(i), applied);
                self.pump(i);
                self.tell_resets_around(i);
            }
            Err(error) => self.failed(format!("n{} cannot start: {error}", i + 1)),
        }
    }

    /// Whether a server belongs to the cluster from the first: neither added later nor in the place of another, and
    /// it has never deleted its log.
    pub(super) fn is_founder(&self, i: usize) -> bool {
        i < self.mix.servers && self.servers[i].identity == 0 && self.servers[i].disk.former_last == LogId::ZERO
    }

    /// The first membership of the cluster.
    pub(super) fn founders(&self) -> Membership {
        Membership::of_voters((0..self.mix.servers).map(id_of))
    }

    /// A server has found its disk corrupted, and stays down. If the membership changes in this run, it repairs
    /// itself, or the disk may be emptied and the server started again: see `wipe_perhaps`.
    pub(super) fn lose(&mut self, i: usize) {
        self.note(format_args!("n{} does not trust its disk, and stays out", i + 1));
        self.counts.saw(Situation::DiskLost);
        self.servers[i].lost = true;
        if self.healed.is_none() && self.mix.changes.is_some() && !self.repairs.occur {
            self.wipe_perhaps(i);
        }
    }

    /// Stops a server at once. Some of the writes that were not synced may survive. The caller counts the fault, if it
    /// is one.
    pub(super) fn crash(&mut self, i: usize) {
        if !self.servers[i].is_up() {
            return;
        }
        if let Some(status) = self.servers[i].raft().map(Raft::status).filter(|status| status.quiesced) {
            self.counts.saw(Situation::DiedAsleep);
            self.died_asleep = self.died_asleep.max(self.servers[i].leads().then_some(status.current_term));
        }
        let server = &mut self.servers[i];
        let pending = server.disk.pending().len();
        let kept = self.dice.between(0, pending as u64) as usize;
        let next = server.disk.pending().nth(kept).map(|write| write.entries.len() as u64);
        let torn = next
            .filter(|_| self.mix.tears && self.dice.chance(1, 2))
            .map(|entries| self.dice.between(0, entries) as usize);
        for (occurred, situation) in [
            (true, Situation::Stopped),
            (kept < pending, Situation::WritesLost),
            (kept > 0, Situation::WritesKept),
            (torn.is_some_and(|kept| Some(kept as u64) < next), Situation::WriteTorn),
            (server.synced > server.told, Situation::CrashAfterSync),
        ] {
            self.counts.add(situation, u64::from(occurred));
        }
        server.driver = None;
        server.inbox.clear();
        server.restoring = false;
        let crashed = server.disk.crash_keeping(kept, torn);
        let unheard = server.restored.as_ref().is_some_and(|meta| {
            let log = server.disk.durable();
            meta.last.index > log.start().index && log.id_at(meta.last.index) != Some(meta.last)
        });
        self.counts.add(Situation::InstallUnfinished, u64::from(unheard));
        self.note(format_args!("n{} crashes, {kept} of {pending} writes survive, and of the next {torn:?}", i + 1));
        self.check(crashed);
        self.show_server(i);
        self.checker.stopped(id_of(i));
        if self.servers.iter().all(|server| !server.is_up()) {
            self.counts.saw(Situation::AllCrashed);
        }
        self.tell_resets_around(i);
    }
}
