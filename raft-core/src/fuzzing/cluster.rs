//! A small cluster in which the bytes decide everything that may happen.
//!
//! They say which message arrives next, twice or never, whose clock runs, which write completes, which server crashes
//! and what survives on its disk. All servers are honest, so all of Raft's safety properties must hold at every step.
//! If the bytes say so, the faults end at last, and then the cluster must serve.

mod finale;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::Choices;
use crate::raft::Raft;
use crate::sim::checker::{Checker, Violation};
use crate::sim::disk::Disk;
use crate::types::{
    Config, Envelope, Fetch, Input, Instant, LogId, LogIndex, Membership, MembershipChange, NodeId, Output, ReadId,
    ReadOutcome, Recovered, Restore, SendSnapshot, SnapshotId, SnapshotMeta, SnapshotReceived,
};

/// Messages that may be on their way at a time; more are lost, oldest first.
const MOST_MESSAGES: usize = 64;
/// Snapshots that may be on their way at a time.
const MOST_SNAPSHOTS: usize = 8;
/// Rounds of a healed cluster within which it must have elected, converged and committed.
const FINALE_ROUNDS: usize = 400;

/// What happened in a run: tells whether the inputs lead anywhere.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reached {
    /// Elections won before the finale.
    pub elected: usize,
    /// Entries committed before the finale.
    pub committed: u64,
    /// Truncations of a log.
    pub truncated: usize,
    /// Crashes that lost a write.
    pub lost_writes: usize,
    /// Reads answered.
    pub reads: usize,
    /// Entries read back from disk.
    pub fetched: usize,
    /// Changes of the membership begun.
    pub changes: usize,
    /// Snapshots installed.
    pub restored: usize,
    /// Groups that went to sleep, as their leaders know it.
    pub slept: usize,
}

/// Runs the cluster that `data` describes.
pub fn cluster(data: &[u8]) -> Reached {
    let mut choices = Choices::new(data);
    // Only some runs have a finale, because it takes longer than all that comes before it.
    let ends_well = choices.chance(1, 8);
    let mut world = FuzzedCluster::new(&mut choices);
    let mut outcome = world.run(&mut choices);
    let reached = world.reached();
    if ends_well {
        outcome = outcome.and_then(|()| world.finale());
    }
    match outcome {
        Ok(()) => reached,
        Err(violation) => panic!("{violation}\n{world:#?}"),
    }
}

/// One server. Each has a clock of its own: what is checked does not depend on how the clocks compare.
#[derive(Debug)]
struct FuzzedServer {
    raft: Option<Raft>,
    disk: Disk,
    now: Instant,
    lives: u64,
    /// The last entry that was handed to the state machine, until it is reported as applied.
    applying: Option<LogIndex>,
    fetches: Vec<Fetch>,
    /// Reads in progress, with the index that was committed somewhere when they were asked.
    reads: BTreeMap<ReadId, LogIndex>,
    /// The snapshot that its state machine is installing. `snapshots` counts those that were received, to number them.
    restoring: Option<Restore>,
    snapshots: u64,
    /// Output is not taken, so that inputs gather.
    holding: bool,
}

/// A snapshot on its way.
#[derive(Clone, Debug)]
struct SnapshotInFlight {
    from: usize,
    wanted: SendSnapshot,
    meta: SnapshotMeta,
}

#[derive(Debug)]
struct FuzzedCluster {
    config: Config,
    founders: Membership,
    servers: Vec<FuzzedServer>,
    network: Vec<Envelope>,
    transfers: Vec<SnapshotInFlight>,
    checker: Checker,
    /// Highest index that any server has known as committed.
    committed: LogIndex,
    reached: Reached,
}

impl FuzzedCluster {
    fn new(choices: &mut Choices<'_>) -> Self {
        let count = choices.one_of([3, 1, 2, 3, 4, 5]);
        let (small, large) = (choices.between(1, 120) as usize, 1 << 20);
        let mut limit = || if choices.flip() { small } else { large };
        let mut config = Config {
            max_append_bytes: limit(),
            max_inflight_bytes: limit(),
            max_uncommitted_bytes: limit(),
            max_unapplied_bytes: limit(),
            max_cached_bytes: limit(),
            max_inflight_appends: limit().min(8),
            max_reject_runs: limit().min(3),
            pre_vote: choices.flip(),
            check_quorum: choices.flip(),
            no_op_on_election: choices.flip(),
            election_timeout: Duration::from_millis(300),
            heartbeat_interval: Duration::from_millis(100),
            seed: choices.between(0, 255),
            ..Config::new(NodeId(1), 0)
        };
        config.quiesce_after = (!(config.seed / 4).is_multiple_of(3)).then_some(Duration::from_millis(200));
        // Not together with quiescence: no group falls asleep at a moment when a notification is due.
        config.commit_notification_delay = Duration::from_millis(if config.quiesce_after.is_none() { 2 } else { 0 });
        let founders = match config.seed % 4 {
            2 => 1,
            3 => count.max(2) - 1,
            _ => count,
        };
        let server = |_| FuzzedServer {
            raft: None,
            disk: Disk::empty(),
            now: Instant::default(),
            lives: 0,
            applying: None,
            fetches: Vec::new(),
            reads: BTreeMap::new(),
            restoring: None,
            snapshots: 0,
            holding: false,
        };
        FuzzedCluster {
            config,
            // Now and then, the last server or all but the first are no founders, and join later.
            founders: Membership::of_voters((1..=founders).map(NodeId)),
            servers: (0..count).map(server).collect(),
            network: Vec::new(),
            transfers: Vec::new(),
            checker: Checker::default(),
            committed: LogIndex::ZERO,
            reached: Reached::default(),
        }
    }

    fn run(&mut self, choices: &mut Choices<'_>) -> Result<(), Violation> {
        (0..self.servers.len()).try_for_each(|i| self.start(i))?;
        while !choices.is_over() {
            self.act(choices)?;
        }
        Ok(())
    }

    fn reached(&self) -> Reached {
        Reached { committed: self.committed.0, ..self.reached }
    }

    /// Carries out one random action.
    fn act(&mut self, choices: &mut Choices<'_>) -> Result<(), Violation> {
        while self.transfers.len() > MOST_SNAPSHOTS {
            self.end_transfer(0, false, true)?;
        }
        let action = choices.between(0, 31);
        let i = choices.pick(self.servers.len());
        match action {
            0..=5 => self.deliver(choices.pick(self.network.len()), choices.chance(1, 8)),
            6..=8 => self.deliver_all_to(i),
            9 => {
                self.lose(choices.pick(self.network.len()));
                Ok(())
            }
            10 => {
                self.lose_all_between(i, choices.pick(self.servers.len()));
                Ok(())
            }
            11..=13 => self.time_out(i),
            14 => self.pass(i, choices.between(0, 250)),
            15..=17 => self.complete(i, choices.between(1, 4) as usize),
            18 => self.applied(i, choices.flip()),
            19 => self.answer_fetch(i, choices.pick(3), choices.between(1, 255) as usize),
            20..=22 => self.propose(i, choices.between(1, 3), choices.between(0, 60)),
            23 => self.propose_to_leader(choices.between(0, 60)),
            24 => self.read(i),
            25 => self.crash(i, choices.pick(4), choices.flip().then(|| choices.pick(3))),
            26 => self.start(i),
            27 => self.link_reset(i, choices.pick(self.servers.len())),
            28 => self.hold(i, choices.flip()),
            29..=30 => self.settle(choices.pick(1 << self.servers.len()), 12),
            // Rare actions share a number, so that they do not displace the common ones.
            _ => match choices.between(0, 11) {
                0 => self.wake(i),
                1 => self.transfer(i, choices.pick(self.servers.len() + 1)),
                2..=4 => self.change_membership(i, choices),
                5..=6 => self.compact(i, choices.between(0, 3)),
                7 => self.end_transfer(choices.pick(self.transfers.len()), false, true),
                8..=9 => {
                    let (n, heard) = (choices.pick(self.transfers.len()), !choices.chance(1, 4));
                    self.end_transfer(n, true, heard)
                }
                _ => self.take_over(i, !choices.chance(1, 4)),
            },
        }
    }

    /// Asks the leader, or server `i` if there is none, for a change of the membership. The checker judges the outcome.
    fn change_membership(&mut self, i: usize, choices: &mut Choices<'_>) -> Result<(), Violation> {
        let i = self.leader().unwrap_or(i);
        let mut change = MembershipChange { forced: choices.flip(), ..MembershipChange::new() };
        for id in (0..self.servers.len()).map(id_of) {
            match choices.between(0, 4) {
                0 | 1 => change.voters.push(id),
                2 => change.learners.push(id),
                3 => change.removed.push(id),
                _ => {}
            }
        }
        let server = &mut self.servers[i];
        let Some(raft) = &mut server.raft else { return Ok(()) };
        // Removing a server that is no member is refused, so most changes would fail.
        let now = raft.membership().1.clone();
        change.removed.retain(|id| now.contains(*id));
        let joining = change.voters.iter().chain(&change.learners).filter(|id| !now.contains(**id));
        change.identities = joining.map(|id| (*id, 0)).collect();
        self.reached.changes += usize::from(raft.change_membership(server.now, &change).is_ok());
        self.pump(i)
    }

    /// Saves the state of the state machine, and compacts the log, except for the last `keep` entries.
    fn compact(&mut self, i: usize, keep: u64) -> Result<(), Violation> {
        let server = &mut self.servers[i];
        let Some(raft) = &mut server.raft else { return Ok(()) };
        let applied = raft.applied_index();
        let Some(term) = raft.term_at(applied).filter(|_| server.restoring.is_none()) else { return Ok(()) };
        let Some(membership) = raft.membership_at(applied).cloned() else { return Ok(()) };
        server.disk.save(SnapshotMeta { last: LogId::new(term, applied), membership }, Bytes::new());
        self.checker.saved(id_of(i), applied);
        raft.compact(LogIndex(applied - LogIndex(keep)));
        self.pump(i)
    }

    /// Ends the transfer of a snapshot, which arrives or not. If the sender has not `heard` of it yet, the snapshot may
    /// arrive again, or the sender may hear later that the transfer failed.
    fn end_transfer(&mut self, n: usize, arrives: bool, heard: bool) -> Result<(), Violation> {
        let Some(SnapshotInFlight { from, wanted, meta }) = self.transfers.get(n).cloned() else { return Ok(()) };
        let SendSnapshot { to, term, epoch, .. } = wanted;
        if heard {
            self.transfers.remove(n);
        }
        let receiver = index_of(to).filter(|to| arrives && self.servers[*to].raft.is_some());
        if let Some(to) = receiver {
            self.servers[to].snapshots += 1;
            let (from, id) = (id_of(from), SnapshotId(self.servers[to].snapshots));
            let meta = meta.clone();
            self.step(to, Input::SnapshotReceived(SnapshotReceived { from, term, epoch, meta, id }))?;
        }
        if !heard {
            return Ok(());
        }
        let last = receiver.map(|_| meta.last);
        self.step(from, Input::SnapshotSent { to, epoch, last })
    }

    /// A state machine has installed its snapshot. The core hears of it, or there is a crash before that.
    fn take_over(&mut self, i: usize, heard: bool) -> Result<(), Violation> {
        let server = &mut self.servers[i];
        let Some(Restore { id, meta }) = server.restoring.take() else { return Ok(()) };
        let last = meta.last;
        server.disk.restore(meta, Bytes::new());
        server.applying = None;
        self.checker.restored(id_of(i), last)?;
        self.reached.restored += 1;
        if heard { self.step(i, Input::Restored(id)) } else { self.crash(i, 0, None) }
    }

    fn step(&mut self, i: usize, input: Input) -> Result<(), Violation> {
        let server = &mut self.servers[i];
        if let Some(raft) = &mut server.raft {
            raft.step(server.now, input);
        }
        self.pump(i)
    }

    /// Carries out what the core of server `i` wants.
    fn pump(&mut self, i: usize) -> Result<(), Violation> {
        if self.servers[i].holding {
            return Ok(());
        }
        let Some(raft) = &mut self.servers[i].raft else { return Ok(()) };
        let output = raft.take_output();
        self.carry_out(i, output)?;
        self.observe(i)
    }

    fn carry_out(&mut self, i: usize, output: Output) -> Result<(), Violation> {
        let id = id_of(i);
        for event in &output.events {
            self.checker.heard(id, event)?;
            self.reached.elected += usize::from(matches!(event, crate::Event::BecameLeader { .. }));
            let sent = |envelope: &Envelope| matches!(envelope.body, crate::Message::Quiesce(_));
            let slept = matches!(event, crate::Event::Quiesced { .. }) && output.messages.iter().any(sent);
            self.reached.slept += usize::from(slept);
            self.reached.truncated += usize::from(matches!(event, crate::Event::Truncated { .. }));
        }
        if let Some(write) = output.write {
            self.servers[i].disk.accept(write.clone())?;
            self.checker.wrote(id, &write, &self.servers[i].disk)?;
        }
        for envelope in output.messages {
            self.checker.said(id, &envelope, &self.servers[i].disk)?;
            if index_of(envelope.to).is_none_or(|to| to >= self.servers.len() || to == i) || envelope.from != id {
                return Err(format!("{id:?} sends {envelope:?}"));
            }
            self.network.push(envelope);
        }
        let excess = self.network.len().saturating_sub(MOST_MESSAGES);
        self.network.drain(..excess);
        for entry in output.apply.iter() {
            self.checker.applied(id, entry.id())?;
        }
        let server = &mut self.servers[i];
        server.applying = output.apply.last_index().or(server.applying);
        server.fetches.extend(output.fetches);
        server.restoring = output.restore.or(server.restoring.take());
        self.send_snapshots(i, output.snapshots)?;
        for outcome in output.reads {
            self.answered(i, outcome)?;
        }
        Ok(())
    }

    /// Begins to send the saved state of the state machine to followers. The core must not ask for another snapshot for
    /// the same follower and term before the transfer has ended. A crash of the sender ends its transfers.
    fn send_snapshots(&mut self, from: usize, wanted: Vec<SendSnapshot>) -> Result<(), Violation> {
        for wanted in wanted {
            let saved = self.servers[from].disk.saved().filter(|saved| saved.meta.last.index >= wanted.at_least);
            let Some(saved) = saved else { return Err(format!("{:?} has no snapshot: {wanted:?}", id_of(from))) };
            let open = |other: &SnapshotInFlight| {
                (other.from, other.wanted.to, other.wanted.term) == (from, wanted.to, wanted.term)
            };
            if self.transfers.iter().any(open) {
                return Err(format!("{:?} asks twice: {wanted:?}", id_of(from)));
            }
            self.transfers.push(SnapshotInFlight { from, wanted, meta: saved.meta.clone() });
        }
        Ok(())
    }

    /// A read must see what was committed anywhere when it was asked (linearizability), and is answered once.
    fn answered(&mut self, i: usize, outcome: ReadOutcome) -> Result<(), Violation> {
        let (ReadOutcome::Ready { id, .. } | ReadOutcome::Lost { id }) = outcome;
        let Some(committed) = self.servers[i].reads.remove(&id) else {
            return Err(format!("{:?} answers a read that nobody asked: {outcome:?}", id_of(i)));
        };
        match outcome {
            ReadOutcome::Ready { index, .. } if index < committed => {
                Err(format!("stale read at {:?}: {outcome:?}, and {committed} was committed before", id_of(i)))
            }
            ReadOutcome::Ready { .. } => {
                self.reached.reads += 1;
                Ok(())
            }
            ReadOutcome::Lost { .. } => Ok(()),
        }
    }

    fn observe(&mut self, i: usize) -> Result<(), Violation> {
        let server = &self.servers[i];
        if let Some(raft) = &server.raft {
            raft.check_invariants();
            let status = raft.status();
            self.checker.observe(&status, &server.disk, self.servers.iter().map(|server| &server.disk))?;
            self.committed = self.committed.max(status.commit_index);
        }
        Ok(())
    }

    fn deliver(&mut self, n: usize, again: bool) -> Result<(), Violation> {
        let Some(envelope) = self.network.get(n).cloned() else { return Ok(()) };
        if !again {
            self.network.remove(n);
        }
        self.arrive(envelope)
    }

    fn arrive(&mut self, envelope: Envelope) -> Result<(), Violation> {
        match index_of(envelope.to) {
            Some(to) => self.step(to, Input::Message(envelope)),
            None => Ok(()),
        }
    }

    fn deliver_all_to(&mut self, i: usize) -> Result<(), Violation> {
        let messages: Vec<Envelope> = self.network.extract_if(.., |envelope| envelope.to == id_of(i)).collect();
        messages.into_iter().try_for_each(|envelope| self.arrive(envelope))
    }

    fn lose(&mut self, n: usize) {
        if n < self.network.len() {
            self.network.remove(n);
        }
    }

    fn lose_all_between(&mut self, i: usize, k: usize) {
        self.network.retain(|envelope| (envelope.from, envelope.to) != (id_of(i), id_of(k)));
    }

    fn wake(&mut self, i: usize) -> Result<(), Violation> {
        self.step(i, Input::Wake)
    }

    fn time_out(&mut self, i: usize) -> Result<(), Violation> {
        let server = &mut self.servers[i];
        if let Some(raft) = server.raft.as_ref().filter(|raft| raft.deadline() < Instant::NEVER) {
            server.now = server.now.max(raft.deadline());
        }
        self.wake(i)
    }

    fn pass(&mut self, i: usize, millis: u64) -> Result<(), Violation> {
        let server = &mut self.servers[i];
        server.now = server.now + Duration::from_millis(millis);
        self.wake(i)
    }

    /// The disk finishes the oldest `count` writes; the core hears of the last one.
    fn complete(&mut self, i: usize, count: usize) -> Result<(), Violation> {
        let disk = &mut self.servers[i].disk;
        let Some(seq) = disk.pending().take(count).next_back().map(|write| write.seq) else { return Ok(()) };
        disk.complete(seq)?;
        self.step(i, Input::Persisted(seq))
    }

    /// The state machine has applied what it got, or only a part.
    fn applied(&mut self, i: usize, part: bool) -> Result<(), Violation> {
        let Some(last) = self.servers[i].applying else { return Ok(()) };
        if part && last > LogIndex(1) {
            return self.step(i, Input::Applied(last.prev()));
        }
        self.servers[i].applying = None;
        self.step(i, Input::Applied(last))
    }

    /// The disk answers a fetch, from the log as it stands now.
    fn answer_fetch(&mut self, i: usize, n: usize, max_bytes: usize) -> Result<(), Violation> {
        let server = &mut self.servers[i];
        if server.fetches.is_empty() {
            return Ok(());
        }
        let fetch = server.fetches.remove(n.min(server.fetches.len() - 1));
        let entries = server.disk.read(&Fetch { max_bytes: max_bytes.min(fetch.max_bytes), ..fetch });
        self.reached.fetched += entries.len();
        self.step(i, Input::Fetched { id: fetch.id, entries })
    }

    fn propose(&mut self, i: usize, count: u64, size: u64) -> Result<(), Violation> {
        let server = &mut self.servers[i];
        let Some(raft) = &mut server.raft else { return Ok(()) };
        let before = raft.status().last_log.index;
        let commands: Vec<Vec<u8>> = (0..count).map(|n| vec![n as u8; size as usize]).collect();
        if let Ok(proposed) = raft.propose(server.now, &commands)
            && (proposed.first != before.next() || proposed.last != before + count)
        {
            return Err(format!("{:?} takes {count} commands after {before} as {proposed:?}", id_of(i)));
        }
        self.pump(i)
    }

    fn propose_to_leader(&mut self, size: u64) -> Result<(), Violation> {
        match self.leader() {
            Some(leader) => self.propose(leader, 1, size),
            None => Ok(()),
        }
    }

    fn read(&mut self, i: usize) -> Result<(), Violation> {
        let server = &mut self.servers[i];
        if let Some(raft) = &mut server.raft
            && let Ok(id) = raft.read_index(server.now)
        {
            server.reads.insert(id, self.committed);
        }
        self.pump(i)
    }

    /// Asks server `i` to hand over leadership: to server `to` or, if there is no such server, to one of its own
    /// choice.
    fn transfer(&mut self, i: usize, to: usize) -> Result<(), Violation> {
        let to = (to < self.servers.len()).then(|| id_of(to));
        let server = &mut self.servers[i];
        if let Some(raft) = &mut server.raft
            && let Ok(target) = raft.transfer_leadership(server.now, to)
            && (target == id_of(i) || to.is_some_and(|to| to != target))
        {
            return Err(format!("{:?} hands over to {target:?}, asked for {to:?}", id_of(i)));
        }
        self.pump(i)
    }

    /// Crashes a server. Of the pending writes the first `kept` are on the disk, and of the next one `torn` entries.
    fn crash(&mut self, i: usize, kept: usize, torn: Option<usize>) -> Result<(), Violation> {
        let server = &mut self.servers[i];
        if server.raft.take().is_some() {
            self.reached.lost_writes += usize::from(server.disk.pending().len() > kept);
            server.disk.crash_keeping(kept, torn)?;
            server.applying = None;
            server.fetches.clear();
            server.restoring = None;
            self.transfers.retain(|transfer| transfer.from != i);
            server.reads.clear();
            self.checker.stopped(id_of(i));
        }
        Ok(())
    }

    fn start(&mut self, i: usize) -> Result<(), Violation> {
        if self.servers[i].raft.is_some() {
            return Ok(());
        }
        let server = &mut self.servers[i];
        server.lives += 1;
        server.holding = false;
        let seed = self.config.seed.wrapping_add(server.lives << 32);
        let config = Config { id: id_of(i), seed, ..self.config.clone() };
        let founders = if self.founders.contains(id_of(i)) { self.founders.clone() } else { Membership::default() };
        let recovered: Recovered = server.disk.recover(founders);
        self.checker.started(id_of(i), recovered.applied);
        match Raft::new(config, recovered, server.now) {
            Ok(raft) => server.raft = Some(raft),
            Err(error) => return Err(format!("{:?} cannot start from its own disk: {error}", id_of(i))),
        }
        self.pump(i)
    }

    fn link_reset(&mut self, i: usize, peer: usize) -> Result<(), Violation> {
        self.step(i, Input::LinkReset(id_of(peer)))
    }

    fn hold(&mut self, i: usize, holding: bool) -> Result<(), Violation> {
        self.servers[i].holding = holding;
        self.pump(i)
    }
}

fn id_of(i: usize) -> NodeId {
    NodeId(i as u64 + 1)
}

fn index_of(id: NodeId) -> Option<usize> {
    (id.0 as usize).checked_sub(1)
}
