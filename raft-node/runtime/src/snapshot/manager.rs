//! What the node's loop knows of a group's snapshots: which are wanted, and when the log is to be compacted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use raft_core::{FollowerStatus, Instant, LogIndex, NodeId, SendSnapshot, SnapshotId};
use raft_net::Transport;
use raft_net::snapshot::{OutgoingSnapshot, SnapshotHeader, SnapshotProgress};
use tokio::sync::oneshot;

use super::directory::{Directory, Stored};
use super::event::{Events, SnapshotEvent};
use super::file::FileHeader;
use super::holds::{Holds, Wish};
use super::log_size::LogSize;
use super::policy::Ledger;
use super::source::{Growth, Source};
use super::writers::Shelf;
use crate::base::error::SnapshotError;
use crate::base::metrics::{SnapshotMetrics, count};

/// After this time a compaction that was put off is tried again.
const LOOK_AGAIN: Duration = Duration::from_millis(250);
/// A full compaction does not wait for a follower that has been silent for so long.
const AWAY_AFTER: Duration = Duration::from_secs(30);
/// After an attempt to [shrink](Manager::shrink) the log that has removed nothing, the next one waits for so long.
const SHRINK_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// What the thread of the state machine is to do for snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// Make durable what is applied. Only a machine with a disk of its own is told.
    Persist,
    /// Hand a view of the state to the keeper, which writes it to a file.
    Cut,
    /// Hand a view of the state to each caller that waits for one.
    View,
    /// Remove the files that have become useless, and measure the room on the disk.
    Tidy,
    /// The same, and remove the [spare](Directory::remove_spare) files.
    RemoveSpare { older_than: Duration },
}

/// Decides when a group makes and sends snapshots, and when its log is compacted.
///
/// Invariant: while `making`, the state machine has been told to cut, or the file is being written.
pub(crate) struct Manager {
    pub(crate) ledger: Ledger,
    pub(crate) log: LogSize,
    /// Without one there are no snapshots, and the log is never compacted.
    directory: Option<Arc<Directory>>,
    /// Whether the state machine keeps durable state of its own: then the log is compacted up to that, and not up to a
    /// snapshot file.
    machine_is_durable: bool,
    events: Events,
    metrics: Arc<SnapshotMetrics>,
    making: bool,
    /// The snapshot file that is being written, once the keeper has begun with it.
    growing: Option<Arc<Growth>>,
    /// Bytes of the last snapshot that was made, or from which a state machine without a disk was restored.
    size: u64,
    /// Bytes that a snapshot would have now, by the state machine's estimate; 0 if it does not know.
    expected_size: u64,
    /// The snapshot that was last sent to each follower, or a part of it.
    sent: BTreeMap<NodeId, Sent>,
    /// Followers that wait for a file.
    wanted: Vec<SendSnapshot>,
    /// Log entries that are held for followers which are getting a snapshot.
    pub(crate) holds: Holds,
    /// A compaction that was put off because followers need the entries: its last entry, and when to try again.
    put_off: Option<(LogIndex, Instant)>,
    /// Whether the compaction that was put off now goes ahead, whatever followers need.
    is_forced: bool,
    /// When the log was last to [shrink](Self::shrink), and where it began then.
    shrunk: Option<(Instant, LogIndex)>,
    /// Callers that asked for a snapshot, with the index that was applied then: the snapshot must contain it.
    asked: Vec<(LogIndex, oneshot::Sender<Result<LogIndex, SnapshotError>>)>,
    /// Whether the next compaction was asked for by a caller.
    is_asked: bool,
    /// Whether the last compaction that became due is to keep only what members lack.
    is_full: bool,
    /// Whether the log is never compacted, because the state machine has no snapshots.
    keeps_log: bool,
    /// Last indices of the received snapshots that the core did not ask for.
    ignored: BTreeSet<LogIndex>,
    /// Work on the directory that is still to be ordered.
    tidying: Option<Task>,
}

struct Sent {
    /// Id of the snapshot.
    id: u64,
    /// Set when the file could not be read, or when the follower refused it although it had all of it. The file may be
    /// damaged, so the follower gets another one the next time.
    in_vain: Arc<AtomicBool>,
}

impl Manager {
    pub(crate) fn new(ledger: Ledger, log: LogSize, machine_is_durable: bool, shelf: Shelf) -> Self {
        let Shelf { directory, events, metrics, .. } = shelf;
        let newest = directory.as_ref().and_then(|directory| directory.newest());
        if let Some(directory) = &directory {
            directory.are_spare(machine_is_durable);
        }
        metrics.newest.store(newest.as_ref().map_or(0, |stored| stored.index().0), Ordering::Relaxed);
        Manager {
            ledger,
            log,
            directory,
            machine_is_durable,
            events,
            metrics,
            making: false,
            growing: None,
            size: newest.map_or(0, |stored| stored.size),
            expected_size: 0,
            sent: BTreeMap::new(),
            wanted: Vec::new(),
            holds: Holds::default(),
            put_off: None,
            is_forced: false,
            shrunk: None,
            asked: Vec::new(),
            is_asked: false,
            is_full: false,
            keeps_log: false,
            ignored: BTreeSet::new(),
            tidying: None,
        }
    }

    /// The folder of the snapshots, for as long as the group has one.
    pub(crate) fn directory(&self) -> Weak<Directory> {
        self.directory.as_ref().map_or_default(Arc::downgrade)
    }

    /// What the state machine is to do now, if the policy says that the log is to be compacted.
    pub(crate) fn task(&mut self) -> Option<Task> {
        if self.directory.is_none() || !self.ledger.is_due(self.compaction_bytes()) {
            return None;
        }
        self.is_full = false;
        self.persist()
    }

    /// What the state machine is to do now, so that the log can be compacted as far as members allow.
    pub(crate) fn compact_fully(&mut self) -> Option<Task> {
        self.directory.as_ref()?;
        self.ledger.demand();
        (self.is_asked, self.is_full) = (true, true);
        self.persist()
    }

    /// Counts entries up to `last`, with `bytes` in all, that were handed to the state machine.
    pub(crate) fn applied(&mut self, last: LogIndex, bytes: u64) {
        self.ledger.applied(last, bytes);
        self.log.applied(last, bytes);
    }

    /// About how many bytes a compaction writes: those of a snapshot, unless the state machine has a disk of its own.
    pub(crate) fn compaction_bytes(&self) -> u64 {
        if self.machine_is_durable { 0 } else { self.size }
    }

    /// Bytes by which the log is larger than the state, if it can [shrink](Self::shrink) now. Otherwise 0: the logs of
    /// other groups must not be compacted over and over in its place.
    pub(crate) fn excess(&self, now: Instant) -> u64 {
        let is_in_vain = |(at, start)| start == self.log.start() && now < at + SHRINK_AGAIN_AFTER;
        let has_failed = self.put_off.is_none() && self.shrunk.is_some_and(is_in_vain);
        if self.directory.is_none() || self.keeps_log || self.ledger.is_waiting() || has_failed {
            return 0;
        }
        // The first snapshot for a follower shows how large the state is while it is written.
        let written = self.growing.as_ref().map_or(0, |growth| growth.written());
        self.log.bytes().saturating_sub(self.size.max(self.expected_size).max(written))
    }

    /// What the state machine is to do now, because the node's logs exceed their budget.
    ///
    /// The first call compacts as far as members allow. If they hold that compaction up, the next call completes it,
    /// and they need a snapshot.
    pub(crate) fn shrink(&mut self, now: Instant) -> Option<Task> {
        self.shrunk = Some((now, self.log.start()));
        let Some((_, again_at)) = &mut self.put_off else { return self.compact_fully() };
        *again_at = now;
        self.is_forced = true;
        None
    }

    /// The work that removes the [spare](Directory::remove_spare) files, if there may be any.
    pub(crate) fn remove_spare(&self, older_than: Duration) -> Option<Task> {
        let has_files = self.directory.as_ref()?.newest().is_some();
        (has_files && self.machine_is_durable).then_some(Task::RemoveSpare { older_than })
    }

    /// The work on the directory that has become due since the last call.
    pub(crate) fn tidying(&mut self) -> Option<Task> {
        self.tidying.take()
    }

    fn persist(&mut self) -> Option<Task> {
        if self.machine_is_durable { Some(Task::Persist) } else { self.cut() }
    }

    /// Returns the last entry that is to be removed from the log, if it is time for that.
    ///
    /// The state machine's own state is durable up to `durable`, and the log begins after `start`. `others` returns the
    /// index after which some member needs the log, as the leader has told all members, and, at a leader, its
    /// followers.
    pub(crate) fn compact(
        &mut self,
        now: Instant,
        durable: LogIndex,
        start: LogIndex,
        others: impl FnOnce() -> (LogIndex, Vec<FollowerStatus>),
    ) -> Option<LogIndex> {
        // Most turns of the loop end here.
        if self.put_off.is_none() && !self.ledger.is_waiting() {
            return None;
        }
        let is_forced = std::mem::take(&mut self.is_forced);
        let directory = self.directory.as_ref()?;
        let durable = if self.machine_is_durable { durable } else { directory.newest()?.index() };
        let due = self.ledger.compact(durable).map(|due| {
            // A machine without a disk is restored from a snapshot file at the next start, and that may be damaged. So
            // the log reaches back to the second newest file, unless a caller wants it to be short.
            let is_asked = std::mem::take(&mut self.is_asked);
            let due = if self.is_full { durable } else { due };
            if self.machine_is_durable || is_asked { due } else { due.min(directory.older()) }
        });
        if self.keeps_log {
            return None;
        }
        let wanted = due.or_else(|| self.put_off.take_if(|(_, at)| now >= *at).map(|(wanted, _)| wanted))?;
        // The file on which a compaction was put off may be damaged, or gone for that reason.
        let wanted = if self.machine_is_durable { wanted } else { wanted.min(directory.trusted().0) };
        if wanted <= start {
            tracing::info!(%durable, "the state is durable; the log is short enough to be kept whole");
            return None;
        }
        // Also if the compaction is put off: the next attempt has to know how much room is left by then.
        self.tidying = Some(Task::Tidy);
        let (needed_after, followers) = others();
        let mut up_to = self.spare(&followers, needed_after, start..wanted, directory);
        if !self.holds.is_empty() {
            let applied_bytes = self.ledger.applied_bytes();
            // The size of the first snapshot is unknown until it has been made.
            let size = if self.making && self.size == 0 { u64::MAX } else { self.size.max(self.expected_size) };
            let most_bytes = held_at_most(self.ledger.hold_bytes(), size, directory);
            let wish = Wish { start, wanted, is_new: due.is_some(), applied_bytes, most_bytes };
            up_to = up_to.min(self.holds.limit(wish, &followers));
        }
        if is_forced && up_to < wanted {
            tracing::info!(group = %directory.group().name(),
                "the log exceeds its budget, and is not kept for a follower");
            up_to = wanted;
        }
        self.put_off = (up_to < wanted).then_some((wanted, now + LOOK_AGAIN));
        if up_to < wanted && (due.is_none() || up_to <= start) {
            if due.is_some() {
                tracing::info!(%wanted, "the log is kept for a follower");
            }
            return None;
        }
        directory.log_begins_after(up_to);
        count(&self.metrics.compactions);
        tracing::info!(%up_to, %durable, "the log is compacted");
        Some(up_to)
    }

    /// Returns the last of the entries in `due` that may be removed, if the log keeps what members lack.
    ///
    /// It does so for `followers`, and for the member that needs the entries after `needed_after`, as long as the
    /// entries cost less than a snapshot and the disk has room.
    fn spare(
        &self,
        followers: &[FollowerStatus],
        needed_after: LogIndex,
        due: Range<LogIndex>,
        directory: &Directory,
    ) -> LogIndex {
        let size = self.size.max(self.expected_size);
        let is_kept = |at: &LogIndex| self.ledger.lag(*at, size).is_some_and(|lag| directory.has_room_for_log(lag));
        let places = followers.iter().map(|follower| follower.match_index).chain([needed_after]);
        // A full compaction leaves no margin for followers that are a moment behind, and they may have no room for a
        // snapshot either.
        let near = followers.iter().filter(|follower| self.is_full && follower.silent_for < AWAY_AFTER);
        let near = near.map(|follower| follower.match_index).filter(|at| due.contains(at));
        places.filter(|at| due.contains(at)).filter(is_kept).chain(near).min().unwrap_or(due.end)
    }

    /// Notes about how many bytes a snapshot would have, if the state machine knows.
    pub(crate) fn state_has(&mut self, bytes: Option<u64>) {
        self.expected_size = bytes.unwrap_or(0);
        self.ledger.sized();
    }

    /// The log is never compacted from now on.
    pub(crate) fn keeps_log(&mut self) {
        tracing::warn!("the state machine has no snapshots, so the log is never compacted");
        self.keeps_log = true;
    }

    /// A caller wants a snapshot now. `answer` gets its last index.
    pub(crate) fn ask(&mut self, answer: oneshot::Sender<Result<LogIndex, SnapshotError>>) -> Option<Task> {
        if self.directory.is_none() {
            let _ = answer.send(Err(SnapshotError::Unsupported));
            return None;
        }
        self.asked.push((self.ledger.demand(), answer));
        (self.is_asked, self.is_full) = (true, false);
        self.cut().or(self.machine_is_durable.then_some(Task::Persist))
    }

    /// A follower needs a snapshot: any file that reaches far enough will do.
    pub(crate) fn send(&mut self, wanted: SendSnapshot, transport: &mut impl Transport) -> Option<Task> {
        let Some(directory) = &self.directory else {
            self.failed(&wanted);
            return None;
        };
        let last = self.sent.get(&wanted.to);
        let useless = last.filter(|sent| sent.in_vain.load(Ordering::Relaxed)).map(|sent| sent.id);
        let begun = last.map(|sent| sent.id).filter(|id| Some(*id) != useless);
        let is_useful = |growth: &Arc<Growth>| Some(growth.header.id) != useless && growth.index() >= wanted.at_least;
        let growing = self.growing.clone().filter(is_useful);
        let stored = || directory.choose(wanted.at_least, begun).map(Growth::of).filter(is_useful);
        let found = match growing {
            // The follower has a part of the file that is still being made.
            Some(growing) if Some(growing.header.id) == begun => Some(growing),
            growing => stored().or(growing),
        };
        if let Some(growth) = found {
            self.transfer(wanted, &growth, transport);
            return None;
        }
        self.holds.begin(wanted.to, wanted.epoch, wanted.at_least, self.ledger.applied_bytes());
        self.wanted.push(wanted);
        self.cut()
    }

    fn cut(&mut self) -> Option<Task> {
        (!std::mem::replace(&mut self.making, true)).then_some(Task::Cut)
    }

    /// The keeper has begun to write a file. Followers that wait for one are sent it from now on: if it were sent only
    /// once it is whole, they would wait twice as long.
    pub(crate) fn begun(&mut self, growth: Arc<Growth>, transport: &mut impl Transport) {
        let (index, log_start) = (growth.index(), self.log_start());
        let is_served = |wish: &mut SendSnapshot| index >= wish.at_least.max(log_start);
        for wish in self.wanted.extract_if(.., is_served).collect::<Vec<_>>() {
            self.transfer(wish, &growth, transport);
        }
        self.growing = Some(growth);
    }

    fn log_start(&self) -> LogIndex {
        self.directory.as_ref().map_or(LogIndex::ZERO, |directory| directory.log_start())
    }

    /// The keeper has made a file, or failed to.
    pub(crate) fn made(&mut self, made: Result<Stored, SnapshotError>, transport: &mut impl Transport) -> Option<Task> {
        (self.making, self.growing) = (false, None);
        let answer = made.as_ref().map(Stored::index).map_err(Clone::clone);
        if let (Ok(stored), Some(directory)) = (&made, &self.directory)
            && self.asked.iter().all(|(wanted, _)| stored.index() < *wanted)
        {
            directory.is_only_for_members(stored);
        }
        // Callers that asked while the file was being written may need entries that are not in it: they go on waiting.
        let served = self.asked.extract_if(.., |(wanted, _)| answer.as_ref().map_or(true, |index| index >= wanted));
        served.for_each(|(_, who)| drop(who.send(answer.clone())));
        let wanted = std::mem::take(&mut self.wanted);
        match made {
            Ok(stored) => {
                self.metrics.newest.fetch_max(stored.index().0, Ordering::Relaxed);
                self.size = stored.size;
                self.ledger.sized();
                let log_start = self.log_start();
                let growth = Growth::of(stored);
                for wish in wanted {
                    // The log may have been compacted beyond this file meanwhile. If the follower still needs a
                    // snapshot, the core asks again. Then the log is held for longer, since the size of a snapshot is
                    // known.
                    if growth.index() >= wish.at_least.max(log_start) {
                        self.transfer(wish, &growth, transport);
                    } else {
                        self.failed(&wish);
                    }
                }
            }
            Err(error) => {
                self.is_asked = false;
                self.metrics.unsent.lock().extend(wanted.iter().map(|wish| (wish.to, error.to_string())));
                for wish in &wanted {
                    self.holds.end(wish.to);
                    self.failed(wish);
                }
                if !self.machine_is_durable {
                    self.ledger.give_up();
                }
            }
        }
        let newest = self.directory.as_ref().and_then(|directory| directory.newest()).map(|stored| stored.index());
        let short = !self.machine_is_durable && self.ledger.waits_for_more_than(newest.unwrap_or_default());
        if short || !self.wanted.is_empty() || !self.asked.is_empty() { self.cut() } else { None }
    }

    /// The state machine is to be restored from the received snapshot with this id.
    pub(crate) fn restores(&self, id: SnapshotId) {
        if let Some(directory) = &self.directory {
            directory.hold(id);
        }
    }

    /// The core does not ask for the received snapshot with this id. It may still do so if the snapshot is offered once
    /// more.
    pub(crate) fn ignored(&mut self, id: SnapshotId) {
        self.ignored.extend(self.directory.as_ref().and_then(|directory| directory.ignore(id)));
    }

    /// The state machine has applied everything up to this entry: releases the ignored snapshots that end there or
    /// before.
    pub(crate) fn has_applied(&mut self, applied: LogIndex) {
        // Most turns of the loop end here.
        if self.ignored.first().is_none_or(|first| *first > applied) {
            return;
        }
        self.ignored.retain(|last| *last > applied);
        if let Some(directory) = &self.directory {
            directory.release(applied);
            self.tidying = Some(Task::Tidy);
        }
    }

    /// The state machine has been restored from the snapshot that ends with this entry.
    pub(crate) fn restored(&mut self, last: LogIndex) {
        self.ledger.restored(last);
        count(&self.metrics.restored);
        self.metrics.newest.fetch_max(last.0, Ordering::Relaxed);
        if let Some(directory) = &self.directory {
            if !self.machine_is_durable {
                self.size = directory.newest().map_or(self.size, |stored| stored.size);
            }
            directory.release(last);
            self.tidying = Some(Task::Tidy);
        }
    }

    fn transfer(&mut self, wanted: SendSnapshot, growth: &Arc<Growth>, transport: &mut impl Transport) {
        let SendSnapshot { to, term, epoch, .. } = wanted;
        let FileHeader { group, id, meta } = growth.header.clone();
        let last = meta.last;
        self.holds.begin(to, epoch, last.index, self.ledger.applied_bytes());
        let Some(directory) = &self.directory else { return self.failed(&wanted) };
        directory.sends(id, to);
        let sender = Arc::downgrade(directory);
        let source = Box::new(Source::new(growth.clone(), directory.limiter(), to));
        let outset = source.outset();
        let in_vain = Arc::<AtomicBool>::default();
        self.sent.insert(to, Sent { id, in_vain: in_vain.clone() });
        let (is_growing, size) = match growth.size() {
            Some(size) => (false, size),
            None => (true, self.size.max(self.expected_size)),
        };
        let header = SnapshotHeader { group, term, epoch, meta, id, size, is_growing };
        let progress = SnapshotProgress::of(if is_growing { 0 } else { size });
        self.metrics.outgoing.lock().insert(to, progress.clone());
        self.metrics.unsent.lock().remove(&to);
        tracing::info!(%to, %last, bytes = size, is_growing, "sending a snapshot");
        let (events, metrics, ours) = (self.events.clone(), self.metrics.clone(), progress.clone());
        let done = move |sent: Result<(), raft_net::snapshot::SendError>| {
            // A later transfer to the same follower may have taken this place.
            let mut outgoing = metrics.outgoing.lock();
            if outgoing.get(&to).is_some_and(|progress| Arc::ptr_eq(progress, &ours)) {
                outgoing.remove(&to);
            }
            drop(outgoing);
            match &sent {
                Ok(()) => {
                    count(&metrics.sent);
                    sender.upgrade().inspect(|directory| directory.has_sent(id, to));
                    let carried = outset.carried(ours.get().0, std::time::Instant::now());
                    tracing::info!(%to, %last, bytes_per_second = carried.rate, "snapshot sent");
                    events.send(SnapshotEvent::Carried(to, carried));
                }
                Err(error) => {
                    let is_useless = match &error {
                        raft_net::snapshot::SendError::Refused(_) => ours.is_complete(),
                        raft_net::snapshot::SendError::Source(_) => true,
                        _ => false,
                    };
                    sender.upgrade().filter(|_| is_useless).inspect(|directory| directory.doubt(id));
                    in_vain.store(is_useless, Ordering::Relaxed);
                    count(&metrics.failed);
                    metrics.unsent.lock().insert(to, error.to_string());
                    tracing::warn!(%to, %last, %error, "the snapshot was not sent");
                }
            }
            events.send(SnapshotEvent::Sent { to, epoch, last: sent.ok().map(|()| last) });
        };
        transport.send_snapshot(OutgoingSnapshot { to, header, source, progress, done: Box::new(done) });
    }

    fn failed(&self, wanted: &SendSnapshot) {
        let SendSnapshot { to, epoch, .. } = *wanted;
        count(&self.metrics.failed);
        self.events.send(SnapshotEvent::Sent { to, epoch, last: None });
    }
}

/// Most bytes that may be applied while the log is held for a follower that gets a snapshot.
///
/// That is `hold_bytes`; or the `size` of the snapshot, if that is more and the disk still has room for `hold_bytes` of
/// log: a larger snapshot takes longer, and more is written meanwhile.
fn held_at_most(hold_bytes: u64, size: u64, directory: &Directory) -> u64 {
    // With `hold_bytes` of 0 nothing is to be held.
    let is_larger = hold_bytes > 0 && size > hold_bytes;
    if is_larger && directory.has_room_for_log(hold_bytes) { size } else { hold_bytes }
}

impl Drop for Manager {
    /// Answers the callers that still wait for a snapshot.
    fn drop(&mut self) {
        self.asked.drain(..).for_each(|(_, who)| drop(who.send(Err(SnapshotError::ShuttingDown))));
    }
}

#[cfg(test)]
mod tests;
