//! One server as a whole: the core with the driver around it, disk, clock, inbox and state machine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::client::{Answer, Ask, Ticket};
use super::clock::Clock;
use super::once::Applied;
use super::promotions::Promotions;
use super::replica::{EntryOutcome, Replica};
use super::workload::Workload;
use crate::driver::{self, Budgets, Driver, RequestError, Settled, settle};
use crate::raft::Raft;
use crate::sim::cluster::index_of;
use crate::sim::disk::Disk;
use crate::sim::outbox;
use crate::types::{
    Config, EntryKind, GroupId, Input, Instant, LogId, LogIndex, NodeId, Restore, SnapshotId, SnapshotMeta, Term,
    WriteSeq,
};

/// Memory for the entries of a server with [`Budgets`]: so little that followers often get theirs from the disk.
const CACHED_BYTES: usize = 4000;

/// A client that wants to read.
#[derive(Debug)]
pub(super) struct ReadClient {
    pub(super) ticket: Ticket,
    query: Vec<u8>,
    pub(super) since: Instant,
}

/// Work for a state machine.
pub(super) type ApplyJob = driver::Job<Ticket, ReadClient>;
/// What the driver of a server hands out.
pub(super) type ServerOutbox = outbox::Outbox<Ticket, ReadClient>;

/// What waits in a server's inbox.
#[derive(Debug)]
pub(super) enum Item {
    /// For the core.
    Input(Input),
    /// A job that the state machine has finished.
    Worked(ApplyJob),
    /// From a client.
    Request(Ticket, Ask),
}

/// A server that can crash and come back.
#[derive(Debug)]
pub(super) struct SwarmServer<W> {
    pub(super) id: NodeId,
    pub(super) driver: Option<Driver<Ticket, ReadClient>>,
    /// If it is to be like a node with many groups, of which only this one is there.
    budgets: Option<Budgets>,
    pub(super) disk: Disk,
    /// Durable writes when it last wrote its mark, in this life. Faults go by this, and not by the mark that they test.
    pub(super) marked_writes: u64,
    pub(super) clock: Clock,
    /// Tells this server from others that have had the same id.
    pub(super) identity: u64,
    /// Index of the membership that it uses; `members_joint` says whether that is joint.
    pub(super) members_at: LogIndex,
    pub(super) members_joint: bool,
    /// Number of the present life, or of the last one.
    pub(super) life: u64,
    pub(super) inbox: VecDeque<Item>,
    /// An `Event::Pump` is scheduled, so it will process its inbox.
    pub(super) pump_asked: bool,
    /// When the scheduled wake-up comes, in true time.
    pub(super) alarm: Option<Instant>,
    pub(super) frozen_until: Instant,
    pub(super) stalled_until: Instant,
    pub(super) sync_fails: bool,
    /// Its disk is corrupted, which checksums reveal at the next read.
    pub(super) rotten: bool,
    /// It has found its disk corrupted, and stays down.
    pub(super) lost: bool,
    /// Its predecessor with the same id has lost its disk.
    pub(super) succeeds: bool,
    /// The sync that is under way covers the writes up to this one.
    pub(super) syncing: Option<WriteSeq>,
    /// The last write that was synced; `told`: the last one that the core knows to be durable.
    pub(super) synced: WriteSeq,
    pub(super) told: WriteSeq,
    /// Requests that were accepted and have no answer yet, in this life.
    pub(super) open: BTreeSet<Ticket>,
    /// The report of applied entries that the core has yet to get: see `Mix::late_progress`.
    pub(super) applied: Option<Input>,
    /// Bytes of the entries in that report.
    pub(super) quiet_bytes: usize,
    /// Reads that were accepted while the leader had a lease, since the last count.
    pub(super) lease_reads: u64,
    /// Number of jobs that the state machine has yet to finish; `applying_until` is when it finishes the last one.
    pub(super) jobs: usize,
    pub(super) applying_until: Instant,
    /// The last entry that was handed to the state machine.
    pub(super) handed: LogIndex,
    pub(super) replica: Replica<W>,
    /// The durable state of the state machine.
    pub(super) flushed: Replica<W>,
    /// The last snapshot that was installed; durable together with `flushed`.
    pub(super) restored: Option<SnapshotMeta>,
    /// Snapshots that were received in this life; `snapshots` counts those of all lives, to number them.
    pub(super) received: BTreeMap<SnapshotId, Replica<W>>,
    pub(super) snapshots: u64,
    /// Last entry of a snapshot that the state machine has installed, until the checker is told.
    pub(super) taken_over: Option<LogId>,
    /// The state machine is installing a snapshot.
    pub(super) restoring: bool,
    /// Digest of the state after each entry, until it is compared with that of other servers.
    pub(super) trail: Vec<(LogIndex, u64)>,
    /// Outcomes of commands with tags, until they are checked.
    pub(super) outcomes: Vec<Applied>,
    pub(super) promotions: Promotions,
}

/// Answers for clients.
pub(super) type Answers = Vec<(Ticket, Answer)>;

impl<W: Workload> SwarmServer<W> {
    pub(super) fn new(id: NodeId, disk: Disk) -> Self {
        SwarmServer {
            id,
            driver: None,
            budgets: None,
            disk,
            marked_writes: 0,
            clock: Clock::new(Instant(0), 0, 1000),
            identity: 0,
            members_at: LogIndex::ZERO,
            members_joint: false,
            life: 0,
            inbox: VecDeque::new(),
            pump_asked: false,
            alarm: None,
            frozen_until: Instant(0),
            stalled_until: Instant(0),
            sync_fails: false,
            rotten: false,
            lost: false,
            succeeds: false,
            syncing: None,
            synced: WriteSeq(0),
            told: WriteSeq(0),
            open: BTreeSet::new(),
            applied: None,
            quiet_bytes: 0,
            lease_reads: 0,
            jobs: 0,
            applying_until: Instant(0),
            handed: LogIndex::ZERO,
            replica: Replica::default(),
            flushed: Replica::default(),
            restored: None,
            received: BTreeMap::new(),
            snapshots: 0,
            taken_over: None,
            restoring: false,
            trail: Vec::new(),
            outcomes: Vec::new(),
            promotions: Promotions::default(),
        }
    }

    pub(super) fn raft(&self) -> Option<&Raft> {
        self.driver.as_ref().map(Driver::core)
    }

    pub(super) fn is_up(&self) -> bool {
        self.driver.is_some()
    }

    /// Writes what a node writes twice a second: the mark of its log, and the last entry that it has applied.
    pub(super) fn write_mark(&mut self) {
        self.disk.write_mark();
        if self.replica.applied.index > self.disk.noted_applied.index {
            self.disk.noted_applied = self.replica.applied;
        }
        self.marked_writes = self.disk.writes();
    }

    pub(super) fn leads(&self) -> bool {
        self.raft().is_some_and(Raft::is_leader)
    }

    /// Whether the time that the core asked for has come, by its own clock.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.deadline().is_some_and(|deadline| deadline <= self.clock.read(now))
    }

    /// When it needs a turn, by its own clock; `None` while it is down.
    pub(super) fn deadline(&self) -> Option<Instant> {
        Some(self.driver.as_ref()?.deadline().min(self.budgets.as_ref().map_or(Instant::NEVER, Budgets::deadline)))
    }

    /// The core's term; zero while it is down.
    pub(super) fn term(&self) -> Term {
        self.raft().map_or(Term(0), Raft::current_term)
    }

    /// Begins a new life, with only the durable state of its disk and its state machine.
    pub(super) fn begin(&mut self, raft: Raft, clock: Clock) {
        let (members_at, membership) = raft.membership();
        *self = SwarmServer {
            members_at,
            members_joint: membership.is_joint(),
            identity: self.identity,
            succeeds: self.succeeds,
            budgets: (!raft.config().keep_spare_entries).then(|| Budgets::new(CACHED_BYTES)),
            driver: Some(Driver::new(raft)),
            disk: std::mem::replace(&mut self.disk, Disk::empty()),
            // A restart does not mend the disk.
            stalled_until: self.stalled_until,
            sync_fails: self.sync_fails,
            clock,
            life: self.life,
            handed: self.flushed.applied.index,
            replica: self.flushed.clone(),
            flushed: self.flushed.clone(),
            restored: self.restored.take(),
            snapshots: self.snapshots,
            ..SwarmServer::new(self.id, Disk::empty())
        };
    }

    /// The settings of the next life: each draws other timeouts.
    pub(super) fn next_config(&mut self, config: &Config, priority: u8) -> Config {
        self.life += 1;
        Config {
            id: self.id,
            identity: self.identity,
            priority,
            seed: config.seed.wrapping_add(self.life << 32),
            ..config.clone()
        }
    }

    /// Feeds the driver everything that is in the inbox, and [`Input::Wake`] if its deadline has come. Returns the
    /// answers that clients get at once.
    pub(super) fn drain_inbox(&mut self, now: Instant) -> Answers {
        let mut answers = Answers::new();
        let due = self.is_due(now);
        let (since, now) = (now, self.clock.read(now));
        while let Some(item) = self.inbox.pop_front() {
            match item {
                Item::Input(input) => {
                    if let Input::Persisted(seq) = input {
                        self.told = self.told.max(seq);
                    }
                    self.step(now, input);
                }
                Item::Worked(job) => {
                    self.jobs -= 1;
                    if let Some(applied) = self.work(job, &mut answers) {
                        self.step(now, applied);
                    }
                }
                Item::Request(ticket, ask) => {
                    let Some(driver) = &mut self.driver else { continue };
                    self.open.insert(ticket);
                    match ask {
                        Ask::Query { query, by_lease: true } => {
                            self.lease_reads += u64::from(driver.core().has_lease());
                            driver.read_by_lease(ReadClient { ticket, query, since });
                        }
                        Ask::Query { query, by_lease: false } => driver.read(ReadClient { ticket, query, since }),
                        Ask::Change(change) => {
                            let before = driver.core().membership().0;
                            driver.change_membership(now, &change, ticket);
                            if !change.forced && driver.core().membership().0 != before {
                                self.promotions.check(now, driver.core());
                            }
                        }
                        Ask::Propose(content) => driver.propose(now, content.into(), ticket),
                    }
                }
            }
        }
        if due {
            self.step(now, Input::Wake);
        }
        if let Some(applied) = self.applied.take() {
            self.quiet_bytes = 0;
            self.step(now, applied);
        }
        answers
    }

    pub(super) fn step(&mut self, now: Instant, input: Input) {
        if let Some(driver) = &mut self.driver {
            if let Input::SnapshotSent { to, last: Some(_), .. } = input {
                // As a node does, here with the lowest limit that there is.
                driver.limit_catch_up(to, 0, 2000);
            }
            driver.step(now, input);
            self.promotions.note_commit(now, driver.core());
        }
    }

    /// The next thing that the driver hands out, if there is anything.
    pub(super) fn turn(&mut self, now: Instant) -> Option<ServerOutbox> {
        let mut outbox = ServerOutbox::default();
        let now = self.clock.read(now);
        let driver = self.driver.as_mut()?;
        while !driver.turn(now, &mut outbox) {
            let budgets = self.budgets.as_mut()?;
            budgets.look(now, GroupId::FIRST, driver);
            budgets.check_invariants([(GroupId::FIRST, &*driver)]);
            driver.permit(budgets.next_permit(now)?);
        }
        Some(outbox)
    }

    /// The state machine does a job, and adds the answers for its clients to `answers`. Returns the input that reports
    /// it to the core.
    pub(super) fn work(&mut self, job: ApplyJob, answers: &mut Answers) -> Option<Input> {
        match job {
            ApplyJob::Query(readers) => {
                let machine = &self.replica.machine;
                answers.extend(readers.into_iter().map(|reader| {
                    let answer = machine.query(&reader.query);
                    (reader.ticket, Answer::Done { answer, entry: None, first: None })
                }));
                None
            }
            ApplyJob::Apply { entries, waiting } => {
                let mut replies = Vec::new();
                for entry in entries.iter() {
                    match entry.kind {
                        EntryKind::Command => replies.push(self.apply(entry.id(), entry.payload)),
                        EntryKind::Membership => self.replica.change(entry.id(), entry.payload),
                        EntryKind::NoOp => self.replica.skip(entry.id()),
                    }
                    self.trail.push((entry.index, self.replica.digest));
                }
                settle(&entries, waiting, |ticket, settled| {
                    let answer = match settled {
                        Settled::Replaced => Answer::Replaced,
                        Settled::Applied { id, command } => match replies.get(command).cloned() {
                            Some(Some(EntryOutcome::Done { answer, first })) => {
                                Answer::Done { answer, entry: Some(id), first }
                            }
                            Some(Some(EntryOutcome::Refused(refusal))) => Answer::Refused(refusal),
                            _ => Answer::Replaced,
                        },
                    };
                    answers.push((ticket, answer));
                });
                entries.last_index().map(Input::Applied)
            }
            ApplyJob::Restore(Restore { id, meta }) => {
                // Earlier snapshots are of no use any more. If this one is missing, the comparison of states will show
                // it.
                self.replica = self.received.remove(&id).unwrap_or_default();
                self.received.retain(|other, _| *other > id);
                self.flushed = self.replica.clone();
                self.trail.push((meta.last.index, self.replica.digest));
                self.taken_over = Some(meta.last);
                self.restored = Some(meta);
                Some(Input::Restored(id))
            }
        }
    }

    fn apply(&mut self, id: LogId, content: &[u8]) -> Option<EntryOutcome> {
        let (outcome, tag) = self.replica.apply(id, content).ok()?;
        if let Some(tag) = tag {
            self.outcomes.push(Applied { tag, id, outcome: outcome.clone() });
        }
        Some(outcome)
    }
}

/// The answer that a client gets for an error.
pub(super) fn told(error: &RequestError) -> Answer {
    match error {
        RequestError::NotLeader { hint } => Answer::NotLeader(hint.and_then(index_of)),
        RequestError::Busy { .. } => Answer::Busy,
        RequestError::OutcomeUnknown | RequestError::ShuttingDown | RequestError::TooLarge { .. } => Answer::Unknown,
        // Only the operator asks for changes of the membership.
        RequestError::Change(_) => Answer::Unknown,
    }
}
