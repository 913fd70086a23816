//! Where the time of a write goes. Each node times one write at a time, stage by stage, and each sync of its log.
//!
//! Off by default ([`Builder::timings`](crate::Builder::timings), `timings = true` in the section `[metrics]` of the
//! file), and then they cost no more than the check of a flag. When they are on, a write that is timed costs a few
//! looks at the clock and one lock. The next one is timed when that one is done, so under load it is a sample. All
//! stages are inside the node: the way from and to the client is not included.

use std::collections::BTreeMap;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use raft_core::{Envelope, Heartbeat, HeartbeatReply, LogIndex, Message, NodeId, Raft};

/// Longest time that a histogram tells apart, in nanoseconds.
const LONGEST: u64 = 60_000_000_000;
/// Significant digits of a histogram.
const DIGITS: u8 = 2;
/// Nanoseconds after which a heartbeat without an answer counts as lost: its link has broken.
const LOST_AFTER: Moment = LONGEST;

/// A stage of a write, on the leader, on a follower, or at the thread that writes the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Stage {
    /// Leader: from reading the request until the loop takes it in.
    Queued,
    /// Leader: from the end of `Queued` until the entry is packed, ordered at the writer, and queued for every
    /// follower.
    Sent,
    /// Leader: from the end of `Sent` until the leader's own disk has the entry, and the loop has heard of that.
    Durable,
    /// Leader: from the end of `Sent` until the first follower's acknowledgement is taken in.
    Acknowledged,
    /// Leader: from the end of `Sent` until the entry is committed.
    Committed,
    /// Leader: from the end of `Committed` until the state machine has applied the entry.
    Applied,
    /// Leader: from the end of `Applied` until the answer lies ready for the client's connection.
    Answered,
    /// Leader: from reading the request until the answer lies ready.
    Whole,
    /// Leader: from queueing a heartbeat for a follower until its answer is taken in.
    Heartbeat,
    /// Follower: from taking in entries until they are ordered at the writer.
    Ordered,
    /// Follower: from the end of `Ordered` until its disk has the entries, and the loop has heard of that.
    Stored,
    /// Follower: from the end of `Stored` until the acknowledgement is queued.
    Confirmed,
    /// Writer: from ordering a batch's first write until the writer begins with the batch. Under load, that is the
    /// duration of the sync before.
    WriterWaited,
    /// Writer: from the end of `WriterWaited` until the batch is written and synced.
    WriterSynced,
    /// Writer: from the end of `WriterSynced` until the loop hears of it.
    WriterNoticed,
}

impl Stage {
    /// All stages: those of the leader, of a follower, and of the writer, each in the order in which they happen.
    pub const ALL: [Stage; 15] = [
        Stage::Queued,
        Stage::Sent,
        Stage::Durable,
        Stage::Acknowledged,
        Stage::Committed,
        Stage::Applied,
        Stage::Answered,
        Stage::Whole,
        Stage::Heartbeat,
        Stage::Ordered,
        Stage::Stored,
        Stage::Confirmed,
        Stage::WriterWaited,
        Stage::WriterSynced,
        Stage::WriterNoticed,
    ];

    /// Its name in the node's status: where it happens, and what is done at its end.
    pub fn name(self) -> &'static str {
        match self {
            Stage::Queued => "leader.taken_in",
            Stage::Sent => "leader.sent",
            Stage::Durable => "leader.durable",
            Stage::Acknowledged => "leader.acknowledged",
            Stage::Committed => "leader.committed",
            Stage::Applied => "leader.applied",
            Stage::Answered => "leader.answered",
            Stage::Whole => "leader.whole",
            Stage::Heartbeat => "leader.heartbeat_answered",
            Stage::Ordered => "follower.ordered",
            Stage::Stored => "follower.durable",
            Stage::Confirmed => "follower.acknowledged",
            Stage::WriterWaited => "writer.begun",
            Stage::WriterSynced => "writer.synced",
            Stage::WriterNoticed => "writer.noticed",
        }
    }
}

/// How long a stage took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StageTimes {
    /// How many were measured.
    pub count: u64,
    /// Median.
    pub p50: Duration,
    /// 99th percentile.
    pub p99: Duration,
    /// The slowest.
    pub max: Duration,
}

/// A point in time, in nanoseconds since `Timings::origin`. Zero: not reached yet.
type Moment = u64;

/// The times of a node's writes.
#[derive(Debug)]
pub struct Timings {
    origin: Instant,
    /// Whether a group is timing a write. Only one does at a time.
    following: AtomicBool,
    /// When the oldest write was ordered that the writer has not begun. Zero: there is none.
    ordered: AtomicU64,
    /// When the last sync was done. Zero: the loop has heard of it.
    synced: AtomicU64,
    stages: Mutex<[Option<Histogram<u64>>; Stage::ALL.len()]>,
}

// No panic leaves what is behind its locks half changed.
impl UnwindSafe for Timings {}
impl RefUnwindSafe for Timings {}

impl Timings {
    pub(crate) fn new() -> Self {
        Timings {
            origin: Instant::now(),
            following: AtomicBool::new(false),
            ordered: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            // These bounds and this precision are valid. Otherwise the stage would not be measured.
            stages: Mutex::new(std::array::from_fn(|_| Histogram::new_with_bounds(1, LONGEST, DIGITS).ok())),
        }
    }

    /// What was measured since the start, for stages that were measured at all.
    pub fn snapshot(&self) -> BTreeMap<Stage, StageTimes> {
        let stages = self.stages.lock();
        let times = |histogram: &Histogram<u64>| StageTimes {
            count: histogram.len(),
            p50: Duration::from_nanos(histogram.value_at_quantile(0.5)),
            p99: Duration::from_nanos(histogram.value_at_quantile(0.99)),
            max: Duration::from_nanos(histogram.max()),
        };
        let all = Stage::ALL.into_iter().zip(stages.iter().flatten());
        all.filter(|(_, histogram)| !histogram.is_empty()).map(|(stage, histogram)| (stage, times(histogram))).collect()
    }

    pub(crate) fn now(&self) -> Moment {
        (self.origin.elapsed().as_nanos() as u64).max(1)
    }

    fn record(&self, times: &[(Stage, Moment, Moment)]) {
        let mut stages = self.stages.lock();
        for &(stage, from, to) in times {
            if let Some(histogram) = &mut stages[stage as usize] {
                histogram.saturating_record(to.saturating_sub(from).max(1));
            }
        }
    }

    /// A write was ordered at the writer.
    pub(crate) fn ordered(&self) {
        let _ = self.ordered.compare_exchange(0, self.now(), Ordering::Relaxed, Ordering::Relaxed);
    }

    /// The writer begins a batch.
    pub(crate) fn begun(&self) -> Moment {
        let (ordered, now) = (self.ordered.swap(0, Ordering::Relaxed), self.now());
        if ordered != 0 {
            self.record(&[(Stage::WriterWaited, ordered, now)]);
        }
        now
    }

    /// The batch that the writer began at `begun` is durable.
    pub(crate) fn synced(&self, begun: Moment) {
        let now = self.now();
        self.synced.store(now, Ordering::Relaxed);
        self.record(&[(Stage::WriterSynced, begun, now)]);
    }

    /// The loop has heard of a sync.
    pub(crate) fn noticed(&self) {
        let synced = self.synced.swap(0, Ordering::Relaxed);
        if synced != 0 {
            self.record(&[(Stage::WriterNoticed, synced, self.now())]);
        }
    }
}

/// Times heartbeats of one group: one at a time for each follower.
#[derive(Debug, Default)]
pub(crate) struct Pulse {
    /// Heartbeats without an answer: the follower, the round, and when it was sent.
    sent: Vec<(NodeId, u64, Moment)>,
}

impl Pulse {
    /// These messages are being sent.
    pub(crate) fn sent(&mut self, timings: &Timings, messages: &[Envelope]) {
        for envelope in messages {
            let Message::Heartbeat(Heartbeat { round: Some(round), .. }) = envelope.body else { continue };
            let (to, now) = (envelope.to, timings.now());
            match self.sent.iter_mut().find(|(follower, ..)| *follower == to) {
                None => self.sent.push((to, round, now)),
                // The answer is lost.
                Some(sent) if now.saturating_sub(sent.2) > LOST_AFTER => *sent = (to, round, now),
                Some(_) => {}
            }
        }
    }

    /// These messages have arrived.
    pub(crate) fn received(&mut self, timings: &Timings, messages: &[Envelope]) {
        if self.sent.is_empty() {
            return;
        }
        for envelope in messages {
            let Message::HeartbeatReply(HeartbeatReply { round, .. }) = envelope.body else { continue };
            let is_answered = |&(to, sent, _): &(NodeId, u64, Moment)| envelope.from == to && round >= sent;
            if let Some(at) = self.sent.iter().position(is_answered) {
                let (.., at) = self.sent.swap_remove(at);
                timings.record(&[(Stage::Heartbeat, at, timings.now())]);
            }
        }
    }
}

/// Where the applier notes when it has applied and answered the entry that is timed.
#[derive(Debug, Default)]
pub(crate) struct Mark {
    /// Index of the entry that is timed. Zero: none.
    index: AtomicU64,
    applied: AtomicU64,
    answered: AtomicU64,
}

impl Mark {
    /// Everything up to `last` is applied.
    pub(crate) fn applied(&self, timings: &Timings, last: LogIndex) {
        let index = self.index.load(Ordering::Acquire);
        if index != 0 && index <= last.0 {
            let _ = self.applied.compare_exchange(0, timings.now(), Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    /// All answers have been handed over.
    pub(crate) fn answered(&self, timings: &Timings) {
        if self.index.load(Ordering::Acquire) != 0
            && self.applied.load(Ordering::Relaxed) != 0
            && self.answered.load(Ordering::Relaxed) == 0
        {
            self.answered.store(timings.now(), Ordering::Release);
        }
    }

    fn begin(&self, index: LogIndex) {
        self.applied.store(0, Ordering::Relaxed);
        self.answered.store(0, Ordering::Relaxed);
        self.index.store(index.0, Ordering::Release);
    }

    fn end(&self) {
        self.index.store(0, Ordering::Release);
    }
}

/// What an applier needs for timings; `None` if they are off.
pub(crate) type Marker = Option<(Arc<Timings>, Arc<Mark>)>;

/// Times writes of one group, one at a time, on the loop's side.
pub(crate) struct Probe {
    marker: Marker,
    /// A new write that may be timed: when its request was read, and when the loop took it in.
    candidate: Option<(Moment, Moment)>,
    followed: Option<Followed>,
    /// The last index of the log at the last call of `look`.
    last: LogIndex,
}

/// The entry that is timed, and when it has reached each stage.
struct Followed {
    /// Whether this node leads, and not follows.
    leads: bool,
    index: LogIndex,
    asked: Moment,
    taken: Moment,
    sent: Moment,
    durable: Moment,
    acknowledged: Moment,
    committed: Moment,
}

impl Probe {
    pub(crate) fn new(marker: Marker) -> Self {
        Probe { marker, candidate: None, followed: None, last: LogIndex::ZERO }
    }

    /// A proposal was taken in that was read at `asked`, or entries have come from a leader.
    pub(crate) fn candidate(&mut self, asked: Option<Moment>) {
        if let (Some((timings, _)), None, None) = (&self.marker, &self.candidate, &self.followed) {
            let now = timings.now();
            self.candidate = Some((asked.unwrap_or(now), now));
        }
    }

    /// Looks how far the write has come. Called before and after the core's outputs are carried out (`carried_out`).
    pub(crate) fn look(&mut self, core: &Raft, carried_out: bool) {
        let Some((timings, mark)) = &self.marker else { return };
        let last = std::mem::replace(&mut self.last, core.last_index());
        match &mut self.followed {
            Some(followed) => {
                if followed.look(timings, mark, core) {
                    mark.end();
                    self.followed = None;
                    timings.following.store(false, Ordering::Relaxed);
                }
            }
            None if carried_out => {
                let grown = core.last_index() > last;
                if let Some((asked, taken)) = self.candidate.take().filter(|_| grown)
                    && !timings.following.swap(true, Ordering::Relaxed)
                {
                    let (leads, index) = (core.is_leader(), core.last_index());
                    mark.begin(index);
                    let sent = timings.now();
                    let (durable, acknowledged, committed) = (0, 0, 0);
                    self.followed =
                        Some(Followed { leads, index, asked, taken, sent, durable, acknowledged, committed });
                }
            }
            // New entries are in the log, but not yet written or sent. The next call is to see them as new.
            None => self.last = last,
        }
    }
}

impl Drop for Probe {
    /// Lets another group time a write.
    fn drop(&mut self) {
        if let (Some((timings, _)), Some(_)) = (&self.marker, &self.followed) {
            timings.following.store(false, Ordering::Relaxed);
        }
    }
}

impl Followed {
    /// Notes how far the entry has come. Returns `true` if that was the last stage, or if the entry cannot be timed
    /// further because leadership or the log has changed.
    fn look(&mut self, timings: &Timings, mark: &Mark, core: &Raft) -> bool {
        if core.is_leader() != self.leads || core.last_index() < self.index {
            return true;
        }
        let now = timings.now();
        let note = |moment: &mut Moment, reached: LogIndex| {
            if *moment == 0 && reached >= self.index {
                *moment = now;
            }
        };
        note(&mut self.durable, core.durable_index());
        if !self.leads {
            if self.durable == 0 {
                return false;
            }
            // The acknowledgement leaves in the turn that begins now or has just ended, so it is measured at the next
            // call. Until then, `committed` notes that this call has been made.
            let first = std::mem::replace(&mut self.committed, now) == 0;
            if !first {
                timings.record(&[
                    (Stage::Ordered, self.taken, self.sent),
                    (Stage::Stored, self.sent, self.durable),
                    (Stage::Confirmed, self.durable, now),
                ]);
            }
            return !first;
        }
        note(&mut self.acknowledged, core.best_match_index());
        note(&mut self.committed, core.commit_index());
        let answered = mark.answered.load(Ordering::Acquire);
        let complete = answered != 0 && self.committed != 0 && self.durable != 0;
        if complete {
            // A leader without followers gets no acknowledgement.
            if self.acknowledged != 0 {
                timings.record(&[(Stage::Acknowledged, self.sent, self.acknowledged)]);
            }
            let applied = mark.applied.load(Ordering::Relaxed);
            timings.record(&[
                (Stage::Queued, self.asked, self.taken),
                (Stage::Sent, self.taken, self.sent),
                (Stage::Durable, self.sent, self.durable),
                (Stage::Committed, self.sent, self.committed),
                (Stage::Applied, self.committed, applied),
                (Stage::Answered, applied, answered),
                (Stage::Whole, self.asked, answered),
            ]);
        }
        complete
    }
}

#[cfg(test)]
mod tests {
    use raft_core::Term;

    use super::*;

    #[test]
    fn heartbeats_are_followed_to_every_follower() {
        let (timings, mut pulse) = (Timings::new(), Pulse::default());
        let envelope = |from, to, body| Envelope { from: NodeId(from), to: NodeId(to), term: Term(1), body };
        let heartbeat = |to, round| {
            let needed_after = LogIndex::ZERO;
            envelope(1, to, Message::Heartbeat(Heartbeat { epoch: 1, commit: LogIndex::ZERO, round, needed_after }))
        };
        let reply = |from, round| {
            let reply = HeartbeatReply {
                epoch: 1,
                round,
                received: LogIndex::ZERO,
                match_index: LogIndex::ZERO,
                promise_ms: 0,
                priority: 0,
                vigil: 0,
                is_behind: false,
            };
            envelope(from, 1, Message::HeartbeatReply(reply))
        };
        let answered = || timings.snapshot().get(&Stage::Heartbeat).map_or(0, |times| times.count);
        pulse.sent(&timings, &[heartbeat(2, Some(7)), heartbeat(3, Some(7)), heartbeat(4, None)]);
        pulse.received(&timings, &[reply(2, 7), reply(2, 7), reply(3, 6), reply(4, 7)]);
        assert_eq!(answered(), 1, "the other follower has not answered this one");
        // A new heartbeat does not take the place of one that has no answer yet.
        pulse.sent(&timings, &[heartbeat(3, Some(8))]);
        pulse.received(&timings, &[reply(3, 7)]);
        assert_eq!((answered(), pulse.sent.len()), (2, 0));
    }
}
