//! The applier: owns a group's state machine, applies committed entries, and answers proposals and queries. [`pool`](crate::workers::pool) decides on which thread.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::time::Instant;

use bytes::BytesMut;
use parking_lot::Mutex;
use raft_core::driver::{self, Settled, Waiting, settle};
use raft_core::{Entries, EntryKind, Input, LogId, LogIndex, Membership, Restore, SnapshotMeta};
use raft_node_api::{Replies, RestoreError, StateMachine, Work};
use tokio::sync::oneshot;

use super::digest_file::DigestFile;
use super::inbox::{GroupInbox, Internal};
use super::queries::{QUERIES_AT_ONCE, Spent, answer_briefly, answer_for_a_while, trimmed};
use super::shutdown::Farewell;
use crate::base::digest::{Checkpoint, Digest};
use crate::base::error::{Fatal, SnapshotError};
use crate::base::metrics::latency::Latency;
use crate::base::metrics::timings::Marker;
use crate::base::requests::reply::{Delivery, Flusher, Outcome, RequestError, Responder};
use crate::base::requests::request::ReadRequest;
use crate::base::requests::upkeep::Upkeep;
use crate::base::requests::view::View;
use crate::base::requests::wakeups::Wakeups;
use crate::base::threads::cancel::CallOff;
use crate::snapshot::event::SnapshotEvent;
use crate::snapshot::file::FileReader;
use crate::snapshot::incoming::Incoming;
use crate::snapshot::manager::Task;
use crate::snapshot::writers::{Make, Shelf, SnapshotOrder};

/// Most entries of a job that runs on the loop's thread. Larger jobs go to an applier thread, because heartbeats wait meanwhile: with 1024 entries, under full load, the p99 of a
/// heartbeat's round trip was 6.2 ms instead of 4.2, at the same throughput.
const MAX_INLINE_ENTRIES: usize = 128;
/// The same for a log in memory, where thread switches cost the most: three nodes in one program, with 1024 clients, write a tenth more a second than with 128.
const MAX_INLINE_ENTRIES_IN_MEMORY: usize = 1024;
/// Most bytes of entries of a job that runs on the loop's thread.
const MAX_INLINE_BYTES: usize = 512 << 10;

/// Bytes applied before the core is woken to learn of the progress; at most half of `max_unapplied_bytes`, at which it hands out no more entries. It also learns of [`Progress`] in
/// every turn of its group, and learning later costs only memory.
const WAKE_AFTER_BYTES: usize = 1 << 20;

/// Work for the state machine.
pub(crate) type Job = driver::Job<Responder, ReadRequest>;

/// A caller that waits for a view of the state.
type Viewer = oneshot::Sender<Result<View, SnapshotError>>;

/// What loop and applier tell each other without a message.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    applied: AtomicU64,
    is_catching_up: AtomicBool,
    viewers: Mutex<Vec<Viewer>>,
    pub(crate) latency: Latency,
}

impl Progress {
    /// The last index that the state machine has applied.
    pub(crate) fn applied(&self) -> LogIndex {
        LogIndex(self.applied.load(Ordering::Acquire))
    }

    /// The applier finds the caller at the next [`Task::View`].
    pub(crate) fn want_view(&self, viewer: Viewer) {
        self.viewers.lock().push(viewer);
    }

    /// For [`StateMachine::set_catching_up`], before the next entries are applied.
    pub(crate) fn set_catching_up(&self, is_catching_up: bool) {
        self.is_catching_up.store(is_catching_up, Ordering::Relaxed);
    }
}

/// What an applier starts with.
pub(crate) struct Start<S> {
    pub(crate) machine: S,
    /// The last entry that the machine has applied, and the membership as of that entry.
    pub(crate) state: SnapshotMeta,
    pub(crate) max_unapplied_bytes: usize,
    /// See [`max_inline_entries`].
    pub(crate) max_inline_entries: usize,
    pub(crate) inbox: GroupInbox,
    /// The snapshots that arrive, which are called off when the group ends.
    pub(crate) incoming: Arc<Incoming>,
    /// Where the group's snapshots are, received and own, and where news of them goes.
    pub(crate) shelf: Shelf,
    /// To the threads that write own snapshots to files.
    pub(crate) keeper: Sender<SnapshotOrder>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) marker: Marker,
    pub(crate) digest: Option<Arc<DigestFile>>,
}

/// The state machine failed, and the loop has been told.
#[derive(Debug)]
pub(crate) struct Failed;

/// Why the state machine failed.
type MachineFailure = Box<dyn std::error::Error + Send + Sync>;

/// A group's state machine, and what it takes to run its jobs and answer its callers.
pub(crate) struct Applier<S> {
    machine: S,
    /// The machine's failure, after which it is not called any more.
    failure: Option<Arc<Fatal>>,
    /// Aborts a restore, or the writing of a snapshot, when the group ends.
    call_off: CallOff,
    /// A restore was aborted: the machine has only part of a snapshot, and is not called any more.
    torn: bool,
    /// The last entry that the machine has applied, and the membership as of that entry.
    applied: LogId,
    membership: Membership,
    keeper: Sender<SnapshotOrder>,
    /// The applied index when the machine was told to make its state durable, until that is done.
    persisting: Option<LogIndex>,
    /// Whether the machine has snapshots, once that is known: from its first [`cut`](StateMachine::cut).
    has_snapshots: Option<bool>,
    /// A snapshot is wanted, as soon as the machine [can be cut](StateMachine::can_cut).
    cutting: bool,
    /// These callers get a view each, as soon as the machine can be cut.
    viewers: VecDeque<Viewer>,
    progress: Arc<Progress>,
    /// What the machine was told last.
    is_catching_up: bool,
    marker: Marker,
    digest: Option<Arc<DigestFile>>,
    replies: Replies,
    flusher: Flusher,
    answer: BytesMut,
    /// Bytes applied since the core was last woken to learn of the progress.
    quiet_bytes: usize,
    wake_after_bytes: usize,
    max_inline_entries: usize,
    /// The last snapshot that was ordered from the `keeper`, to be called off when the group ends.
    order: Option<SnapshotOrder>,
    inbox: GroupInbox,
    incoming: Arc<Incoming>,
    /// The last field, so that it is dropped last: when its `presence` goes, nothing of the group may be left in memory.
    shelf: Shelf,
}

impl<S: StateMachine> Applier<S> {
    pub(crate) fn new(start: Start<S>) -> Self {
        let Start {
            machine,
            state,
            max_unapplied_bytes,
            max_inline_entries,
            inbox,
            incoming,
            shelf,
            keeper,
            progress,
            marker,
            digest,
        } = start;
        Applier {
            machine,
            failure: None,
            call_off: CallOff::default(),
            torn: false,
            applied: state.last,
            membership: state.membership,
            inbox,
            incoming,
            shelf,
            keeper,
            persisting: None,
            has_snapshots: None,
            cutting: false,
            viewers: VecDeque::new(),
            progress,
            is_catching_up: false,
            marker,
            digest,
            replies: Replies::default(),
            flusher: Flusher::default(),
            answer: BytesMut::new(),
            quiet_bytes: 0,
            wake_after_bytes: WAKE_AFTER_BYTES.min(max_unapplied_bytes / 2),
            max_inline_entries,
            order: None,
        }
    }

    /// Whether the machine must not be called any more: it has failed, or a restore was aborted.
    pub(crate) fn is_over(&self) -> bool {
        self.torn || self.failure.is_some()
    }

    pub(crate) fn call_off(&self) -> CallOff {
        self.call_off.clone()
    }

    /// Sends the collected replies.
    pub(crate) fn flush(&mut self) {
        self.flusher.flush();
        if let Some((timings, mark)) = &self.marker {
            mark.answered(timings);
        }
    }

    /// Does a job on the loop's thread as far as that is quick. Returns what is left for an applier thread.
    pub(crate) fn work_briefly(
        &mut self,
        job: Job,
        spent: &mut Spent,
        wakeups: &mut Wakeups,
    ) -> Result<Option<Job>, Failed> {
        let is_small = is_small(&job, self.max_inline_entries, MAX_INLINE_BYTES);
        match job {
            Job::Apply { entries, waiting } if is_small && self.machine.is_prompt(Work::Apply(&entries)) => {
                self.apply(entries, waiting, wakeups, S::apply_promptly).map_err(|error| self.fail(error.into()))
            }
            Job::Query(mut reads) => {
                let machine = (&mut self.machine, &mut self.answer);
                let asked = answer_briefly(machine, &mut reads, spent, &mut self.flusher, wakeups);
                asked.map(|()| rest(reads)).map_err(|error| self.fail(error.into()))
            }
            job => Ok(Some(job)),
        }
    }

    /// Does a job. Commands wait behind queries, which can take long: those that are left after [a while](answer_for_a_while) are returned.
    pub(crate) fn work(&mut self, job: Job) -> Result<Option<Job>, Failed> {
        let mut wakeups = Wakeups::among(requests_in(&job));
        let done = match job {
            Job::Apply { entries, waiting } => {
                let apply = |machine: &mut S, entries: &Entries, replies: &mut Replies| {
                    machine.apply(entries, replies).map(|()| true)
                };
                self.apply(entries, waiting, &mut wakeups, apply).map_err(MachineFailure::from)
            }
            Job::Query(reads) => {
                let machine = (&mut self.machine, &mut self.answer);
                answer_for_a_while(machine, reads, &mut self.flusher).map(rest).map_err(MachineFailure::from)
            }
            Job::Restore(restore) => self.restore(&restore).map(|()| None),
        };
        done.map_err(|cause| self.fail(cause))
    }

    pub(crate) fn fail(&mut self, cause: MachineFailure) -> Failed {
        let why = Arc::new(Fatal::StateMachine(cause));
        self.failure = Some(why.clone());
        self.inbox.send(Internal::Failed(why));
        Failed
    }

    /// Ends the group: no more jobs follow. Its [`Farewell`] is dropped, which reports the end, once the machine is dropped and no thread writes or receives snapshots of it.
    pub(crate) fn leave(&mut self, mut farewell: Farewell) {
        self.order.take().inspect(SnapshotOrder::call_off);
        if let Some(directory) = &self.shelf.directory {
            self.incoming.call_off(farewell.group, directory);
        }
        if let (Ok(()), Some(why)) = (&farewell.result, &self.failure) {
            // The loop had removed the group before it failed, or has ended itself: only the farewell can report the failure.
            tracing::error!(group = %farewell.group.name(), error = %why, "failed while stopping");
            farewell.result = Err(why.clone());
        }
        self.shelf.presence.leave(farewell);
    }

    pub(crate) fn begin(&mut self, task: Task) -> Result<(), Failed> {
        if let Some(directory) = &self.shelf.directory {
            directory.tidy();
            if let Task::RemoveSpare { older_than } = task {
                directory.remove_spare(older_than, Instant::now());
            }
            // For the compaction that follows this task, or the next attempt at one that was put off.
            directory.measure_room();
        }
        if task == Task::View {
            self.viewers.extend(self.progress.viewers.lock().drain(..));
        }
        if !matches!(task, Task::Persist | Task::Cut) {
            return Ok(());
        }
        self.cutting |= task == Task::Cut;
        // Also for a cut: a snapshot on demand is followed by a compaction, up to where the machine's own state is durable.
        if self.machine.durable().is_some() {
            self.machine.persist().map_err(|error| self.fail(error.into()))?;
            self.persisting = Some(self.applied.index);
        }
        Ok(())
    }

    pub(crate) fn keep_up(&mut self, upkeep: Upkeep) -> Result<(), Failed> {
        upkeep.run(&mut self.machine).map_err(|cause| self.fail(cause))
    }

    /// Continues a cut or a persist that was begun. Returns whether it has to be called again.
    pub(crate) fn attend(&mut self) -> Result<bool, Failed> {
        self.go_on().map_err(|error| self.fail(error.into()))?;
        Ok(self.cutting || !self.viewers.is_empty() || self.persisting.is_some())
    }

    fn go_on(&mut self) -> Result<(), S::Error> {
        if self.cutting && self.machine.can_cut()? {
            self.cutting = false;
            self.cut()?;
        }
        if !self.viewers.is_empty() && self.machine.can_cut()? {
            self.give_view()?;
        }
        let Some(goal) = self.persisting else { return Ok(()) };
        match self.machine.durable() {
            // A flush that was already under way may have held only part of it.
            Some(durable) if durable < goal => self.machine.persist(),
            Some(durable) => self.is_durable(durable),
            None => {
                self.persisting = None;
                Ok(())
            }
        }
    }

    /// Reports the durable index, up to which the log may be compacted. Before the first time it finds out whether the machine has snapshots, without which other nodes can get the
    /// state only from the log.
    fn is_durable(&mut self, durable: LogIndex) -> Result<(), S::Error> {
        if self.has_snapshots.is_none() && self.machine.can_cut()? {
            let has_snapshots = self.machine.cut()?.is_some();
            self.learn(has_snapshots);
        }
        // Otherwise the machine could not be cut cheaply just now: `attend` tries again.
        if self.has_snapshots.is_some() {
            self.persisting = None;
            self.save_digest();
            self.inbox.send(Internal::Durable { up_to: durable, size: self.machine.approximate_size() });
        }
        Ok(())
    }

    /// Must come before the log may be compacted up to what is applied now.
    fn save_digest(&self) {
        if let Some(file) = &self.digest {
            file.save();
        }
    }

    /// Notes whether the machine has snapshots. If not, the loop is told to keep the whole log, since other nodes can get the state only from there.
    fn learn(&mut self, has_snapshots: bool) {
        if self.has_snapshots.replace(has_snapshots).is_none() && !has_snapshots {
            self.inbox.send(Internal::NeverCut);
        }
    }

    /// Cuts the machine. `None` if it has no snapshots, or no state that is of use in one.
    fn view(&mut self) -> Result<Option<View>, S::Error> {
        let meta = SnapshotMeta { last: self.applied, membership: self.membership.clone() };
        // A server that has joined may not have applied any membership yet. A snapshot without voters is of no use.
        let whole = meta.last.index > LogIndex::ZERO && !meta.membership.voters().is_empty();
        let cut = self.machine.cut()?;
        self.learn(cut.is_some());
        let (call_off, presence) = (self.call_off.clone(), self.shelf.presence.clone());
        Ok(cut.filter(|_| whole).map(|cut| View { cut, meta, call_off, presence }))
    }

    fn give_view(&mut self) -> Result<(), S::Error> {
        if let Some(viewer) = self.viewers.pop_front() {
            // The caller may be gone.
            let _ = viewer.send(self.view()?.ok_or(SnapshotError::Unsupported));
        }
        Ok(())
    }

    fn cut(&mut self) -> Result<(), S::Error> {
        let view = self.view()?;
        self.save_digest();
        let to = self.shelf.clone();
        self.order = view.map(|View { cut, meta, call_off, .. }| SnapshotOrder::new(Make { cut, meta, to, call_off }));
        // The keeper's threads outlive all appliers, so sending does not fail.
        let taken = self.order.as_ref().is_some_and(|order| self.keeper.send(order.clone()).is_ok());
        if !taken {
            self.inbox.send(Internal::Snapshot(SnapshotEvent::Made(Err(SnapshotError::Unsupported))));
        }
        Ok(())
    }

    fn restore(&mut self, restore: &Restore) -> Result<(), MachineFailure> {
        let Restore { id, meta } = restore;
        let found = self.shelf.directory.as_ref().and_then(|directory| Some((directory.find(*id)?, directory)));
        let (path, directory) = found.ok_or("a snapshot that was received is gone")?;
        let begin = Instant::now();
        let staged = directory.take_staged(*id).map(|staged| self.machine.restore_staged(meta, staged));
        // The machine does not take what was staged: restore it from the file, which has everything.
        let staged = staged.filter(|restored| !matches!(restored, Err(RestoreError::Unsupported)));
        let was_staged = staged.is_some();
        let (restored, broke_off) = if let Some(restored) = staged {
            (restored, false)
        } else {
            let file = FileReader::open(&path)?;
            let mut data = self.call_off.watch(file);
            (self.machine.restore(meta, &mut data), data.broke_off)
        };
        if broke_off {
            // As after a crash: when the group is opened again, the restore starts over.
            self.torn = true;
            tracing::info!(last = %meta.last, "a snapshot is not installed, since the group is being stopped");
            return Ok(());
        }
        restored?;
        (self.applied, self.membership) = (meta.last, meta.membership.clone());
        self.persisting = None;
        if let Some(file) = &self.digest {
            *file.digest.lock() = Digest::new(Checkpoint::after(meta.last));
        }
        // The loop learns of this from the message below, not from `progress`: no entries were applied.
        let millis = begin.elapsed().as_millis() as u64;
        tracing::info!(last = %meta.last, millis, was_staged, "the state machine has installed a snapshot");
        self.inbox.send(Internal::Restored { id: *id, last: meta.last.index });
        Ok(())
    }

    /// Gives the entries to the machine with `apply`, and answers their proposers. Returns the job if `apply` declines it.
    fn apply(
        &mut self,
        entries: Entries,
        waiting: VecDeque<Waiting<Responder>>,
        wakeups: &mut Wakeups,
        apply: impl FnOnce(&mut S, &Entries, &mut Replies) -> Result<bool, S::Error>,
    ) -> Result<Option<Job>, S::Error> {
        let (Some(last), Some(term)) = (entries.last_index(), entries.last_term()) else { return Ok(None) };
        let is_catching_up = self.progress.is_catching_up.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.is_catching_up, is_catching_up) != is_catching_up {
            self.machine.set_catching_up(is_catching_up);
        }
        self.replies.reset(!waiting.is_empty());
        if !apply(&mut self.machine, &entries, &mut self.replies)? {
            return Ok(Some(Job::Apply { entries, waiting }));
        }
        if let Some((timings, mark)) = &self.marker {
            mark.applied(timings, last);
        }
        self.answer_waiting(&entries, waiting, wakeups);
        self.progress.latency.answered(last);
        self.applied = LogId::new(term, last);
        if let Some(file) = &self.digest {
            file.digest.lock().add(&entries);
        }
        // Decoding does not fail: the core has decoded each of them before.
        for change in entries.segments().iter().flat_map(|segment| segment.of_kind(EntryKind::Membership)) {
            self.membership =
                Membership::decode(change.payload).unwrap_or_else(|_| std::mem::take(&mut self.membership));
        }
        self.progress.applied.store(last.0, Ordering::Release);
        self.quiet_bytes += entries.byte_len();
        if self.quiet_bytes >= self.wake_after_bytes {
            self.quiet_bytes = 0;
            self.inbox.send(Internal::Core(Input::Applied(last)));
        }
        Ok(None)
    }

    fn answer_waiting(&mut self, entries: &Entries, waiting: VecDeque<Waiting<Responder>>, wakeups: &mut Wakeups) {
        let Applier { replies, flusher, .. } = self;
        let commands = || entries.iter().filter(|entry| entry.kind == EntryKind::Command).count();
        if !waiting.is_empty() && replies.len() != commands() {
            // Callers would get each other's replies. Responders that are dropped answer `OutcomeUnknown`.
            let (last, replies) = (entries.last_index(), replies.len());
            return tracing::error!(
                ?last,
                replies,
                "the state machine has not pushed one reply for each command: nobody gets any"
            );
        }
        let mut delivery = Delivery::new(flusher, wakeups);
        settle(entries, waiting, |responder, settled| {
            let outcome = match settled {
                Settled::Replaced => Outcome::Failed(RequestError::NotLeader { hint: None }),
                Settled::Applied { id, command } => match replies.get(command) {
                    Some(reply) => Outcome::Applied { term: id.term, index: id.index, reply },
                    None => Outcome::Failed(RequestError::OutcomeUnknown),
                },
            };
            delivery.add(responder, outcome);
        });
    }
}

/// A job for the queries that are left, if there are any.
fn rest(reads: Vec<ReadRequest>) -> Option<Job> {
    (!reads.is_empty()).then(|| Job::Query(trimmed(reads)))
}

/// Most entries of a job that runs on the loop's thread, for a log that is [prompt](raft_storage::Storage::is_prompt) or not.
pub(crate) fn max_inline_entries(log_is_prompt: bool) -> usize {
    if log_is_prompt { MAX_INLINE_ENTRIES_IN_MEMORY } else { MAX_INLINE_ENTRIES }
}

/// The requests that a job answers.
pub(crate) fn requests_in(job: &Job) -> usize {
    match job {
        Job::Apply { waiting, .. } => waiting.len(),
        Job::Query(reads) => reads.len(),
        Job::Restore(_) => 0,
    }
}

/// Whether a job has no more than these entries and bytes, or no more than [`QUERIES_AT_ONCE`] queries. A restore is never small.
pub(crate) fn is_small(job: &Job, entries_at_most: usize, bytes_at_most: usize) -> bool {
    match job {
        Job::Apply { entries, .. } => entries.len() <= entries_at_most && entries.byte_len() <= bytes_at_most,
        Job::Query(reads) => reads.len() <= QUERIES_AT_ONCE,
        Job::Restore(_) => false,
    }
}

#[cfg(test)]
impl<S> Start<S> {
    /// For a machine that has applied nothing, and without a snapshot directory.
    pub(crate) fn bare(machine: S, inbox: &super::inbox::Inbox) -> Self {
        let life = crate::base::requests::request::Life { group: raft_core::GroupId::FIRST, number: 1 };
        Start {
            machine,
            state: SnapshotMeta::default(),
            max_unapplied_bytes: 1 << 20,
            max_inline_entries: max_inline_entries(false),
            inbox: inbox.of(life),
            incoming: Arc::default(),
            shelf: Shelf {
                directory: None,
                events: inbox.of(life).for_snapshots(),
                metrics: Arc::default(),
                stager: None,
                presence: crate::base::threads::liveness::Presence::default(),
            },
            keeper: std::sync::mpsc::channel().0,
            progress: Arc::default(),
            marker: None,
            digest: None,
        }
    }
}

#[cfg(test)]
mod tests;
