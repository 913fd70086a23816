//! What a leader knows and guesses about each follower.

use std::time::Duration;

use super::catch_up_rounds::CatchUpRounds;
use super::contact::{Contact, LastReply};
use super::inflight::{Append, Arrivals, Inflight};
use super::snapshot::Sending;
use crate::flow::{PermitState, Throttle};
use crate::types::{FetchId, Instant, LogIndex, NodeId};

/// A leader's view of one follower.
///
/// `match_index` is a fact, learned only from acknowledgements; `next_index` is a guess, and neither is derived from the other.
///
/// Invariants: `match_index < next_index`; while `probing`, at most one append is on its way.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Progress {
    /// Assigned when the leader begins to track the follower; replies that echo another epoch are ignored.
    pub(crate) epoch: u64,
    /// Highest entry known to be on the follower's disk and equal to ours. Never goes back within an epoch.
    pub(crate) match_index: LogIndex,
    /// The last committed entry that the follower has acknowledged in an earlier epoch, and lost; otherwise zero.
    pub(crate) lost_up_to: LogIndex,
    /// The next entry to send.
    pub(crate) next_index: LogIndex,
    /// Whether the last common entry of the logs is unknown. Then one append is sent at a time, until one is accepted.
    pub(crate) probing: bool,
    /// The last probe or append got no answer, so the next probe carries no entries: it may be in vain as well. A
    /// follower answers none while it takes over a snapshot. Only set while `probing`.
    unheeded: bool,
    /// Highest commit index that the follower has been told; zero again when messages may have been lost.
    pub(crate) told_commit: LogIndex,
    /// Set when the follower is removed from the cluster: the time at which the leader stops tracking it.
    /// [`Instant::NEVER`] until the removal is committed.
    pub(crate) leaves_at: Option<Instant>,
    pub(crate) inflight: Inflight,
    pub(crate) arrivals: Arrivals,
    pub(crate) contact: Contact,
    pub(crate) reply: LastReply,
    pub(crate) catch_up: CatchUp,
    pub(crate) rounds: CatchUpRounds,
    pub(crate) snapshot: Sending,
}

/// What an append of old entries may have to wait for.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct CatchUp {
    /// Never active where groups share the way to the follower.
    pub(crate) throttle: Throttle,
    /// Where groups share the way to the follower: whether this one may send committed entries.
    pub(crate) permit: PermitState,
    /// The read from disk that must finish before anything more can be sent.
    pub(crate) fetch: Option<FetchId>,
}

impl CatchUp {
    /// Whether a permit is still to be used, because its entries are being read. Any other that was not used at once is void.
    pub(crate) fn keeps_permit(&self) -> bool {
        matches!(self.permit, PermitState::Granted(_)) && self.fetch.is_some()
    }
}

/// How long a slow acknowledgement counts against a follower that has received nothing new since.
const SLOWNESS_LAPSES_AFTER: Duration = Duration::from_mins(1);

/// Overdue entries of up to this many bytes are sent again without a probe. They fit into one packet, as the probe would.
const ONE_PACKET: usize = 1024;

/// Transmission time of `bytes` on a slow link, 1 MB/s.
fn time_to_send(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64)
}

impl Progress {
    pub(crate) fn new(epoch: u64, last: LogIndex, now: Instant, timeout: Duration) -> Self {
        Progress {
            epoch,
            match_index: LogIndex::ZERO,
            lost_up_to: LogIndex::ZERO,
            next_index: last.next(),
            probing: true,
            unheeded: false,
            told_commit: LogIndex::ZERO,
            leaves_at: None,
            inflight: Inflight::new(),
            arrivals: Arrivals::new(now, timeout),
            contact: Contact::new(now),
            reply: LastReply::NONE,
            catch_up: CatchUp::default(),
            rounds: CatchUpRounds::default(),
            snapshot: Sending::default(),
        }
    }

    /// Forgets all about the follower's log, and begins another epoch.
    pub(crate) fn restart(&mut self, epoch: u64, last: LogIndex, now: Instant, timeout: Duration) {
        let old = std::mem::replace(self, Progress::new(epoch, last, now, timeout));
        self.leaves_at = old.leaves_at;
        self.contact.has_answered = old.contact.has_answered;
    }

    /// The commit index for a heartbeat: as much of `commit` as the follower has ever acknowledged.
    pub(crate) fn heartbeat_commit(&self, commit: LogIndex) -> LogIndex {
        self.match_index.min(commit).max(self.lost_up_to)
    }

    /// Whether a heartbeat reply confirms less than the follower had acknowledged before the previous reply, and no
    /// append is about to show what it has.
    pub(crate) fn is_doubtful(&self, received: LogIndex) -> bool {
        let is_idle = self.is_quiet() && !self.probing && self.catch_up.fetch.is_none();
        received < self.match_index && self.arrivals.advanced_at <= self.reply.at && is_idle
    }

    /// Restarts the follower's silence when the group wakes up. It was silent on request, and no lost link was
    /// reported, so it counts as present.
    pub(crate) fn presumed_present(&mut self, now: Instant) {
        self.contact.last = now;
    }

    /// Whether the follower may sleep: it has the whole log up to `last` on its disk, nothing is in flight to it, and
    /// it has answered the newest heartbeat round or the one before.
    pub(crate) fn is_settled(&self, last: LogIndex, round: u64) -> bool {
        // A failed snapshot that awaits its retry does not count: the follower got the entries by other means.
        let nothing_under_way =
            self.inflight.is_empty() && self.catch_up.fetch.is_none() && self.snapshot.running().is_none();
        let stays = self.leaves_at.is_none() && self.reply.wake_epoch.is_some();
        stays && nothing_under_way && !self.probing && self.match_index == last && self.reply.round + 1 >= round
    }

    /// Whether the follower is a member, and has ever replied to this leader.
    pub(crate) fn has_ever_answered(&self) -> bool {
        self.contact.has_answered && self.leaves_at.is_none()
    }

    /// Whether the follower acknowledges entries within `time`: the last ones took less, and none has been in flight
    /// for longer.
    ///
    /// A slow acknowledgement is forgotten after [`SLOWNESS_LAPSES_AFTER`]: the follower may be faster by now, and
    /// without new writes nothing would show it.
    pub(crate) fn acknowledges_within(&self, time: Duration, now: Instant) -> bool {
        let was_quick =
            self.arrivals.acked_after < time || now.since(self.arrivals.advanced_at) >= SLOWNESS_LAPSES_AFTER;
        was_quick && self.inflight.oldest_sent_at().is_none_or(|sent_at| now.since(sent_at) < time)
    }

    /// Notes the end of a snapshot transfer: see [`Sending::ended`].
    pub(crate) fn snapshot_sent(&mut self, last: Option<LogIndex>, now: Instant, wait: Duration) {
        // No acknowledgement yet: that comes when the follower's disk and state machine have the snapshot.
        if let Some(last) = self.snapshot.ended(last, self.next_index, now, wait) {
            self.rewind(last, false);
        }
    }

    /// The index after which the follower will need the log: what it has, or will have with a snapshot that is in
    /// flight or has arrived. `None` if it has acknowledged nothing yet.
    pub(crate) fn needs_after(&self) -> Option<LogIndex> {
        Some(self.match_index.max(self.snapshot.brings())).filter(|at| *at > LogIndex::ZERO)
    }

    /// Whether an append may be sent now.
    pub(crate) fn has_room(&self, max_appends: usize, max_bytes: usize) -> bool {
        let max_appends = if self.probing { 1 } else { max_appends };
        self.catch_up.fetch.is_none() && self.inflight.has_room(max_appends, max_bytes)
    }

    /// Whether the next append must be a probe without entries.
    pub(crate) fn only_asks(&self) -> bool {
        self.unheeded
    }

    /// Whether everything sent has been acknowledged.
    pub(crate) fn is_quiet(&self) -> bool {
        self.inflight.is_empty()
    }

    /// Whether all entries up to `commit` have been sent to the follower.
    pub(crate) fn gets_all(&self, commit: LogIndex) -> bool {
        !self.probing && self.next_index > commit
    }

    /// Whether the next entry for the follower is one up to `commit`.
    #[inline]
    pub(crate) fn has_missed(&self, commit: LogIndex) -> bool {
        self.next_index <= commit
    }

    /// Notes an append of `next_index ..= last` (empty when `last < next_index`) as sent; returns its number.
    /// `round` is the newest heartbeat round.
    pub(crate) fn sent(&mut self, last: LogIndex, bytes: usize, round: u64, now: Instant) -> u64 {
        let (seq, prev, matched) = (self.inflight.next_seq(), self.next_index.prev(), self.match_index);
        self.inflight.push(Append { seq, prev, last, bytes, matched, round, sent_at: now });
        if matches!(self.catch_up.permit, PermitState::Granted(_)) && bytes > 0 {
            self.catch_up.permit = PermitState::Used { last, bytes };
        }
        self.next_index = self.next_index.max(last.next());
        seq
    }

    /// Whether the follower has missed entries up to `commit` which the log, beginning after `start`, still has.
    pub(crate) fn catches_up(&self, start: LogIndex, commit: LogIndex) -> bool {
        self.has_missed(commit) && self.next_index > start
    }

    /// When the follower's own throttle lets the next append go, if `window` bytes may be in flight otherwise.
    #[inline]
    pub(crate) fn throttled_until(&self, window: usize) -> Instant {
        self.catch_up.throttle.ready_at(self.inflight.bytes(), window)
    }

    /// Ends the throttle and its limit: the follower has been sent the whole log.
    pub(crate) fn lacks_nothing(&mut self) {
        // A probe stays unanswered while the follower takes over a snapshot, and the log grows meanwhile.
        if !self.probing {
            self.catch_up.throttle = Throttle::default();
        }
    }

    /// Notes that the follower has everything up to `index` on its disk. Old acknowledgements do no harm.
    pub(crate) fn acked(&mut self, index: LogIndex, now: Instant, timeout: Duration, max_appends: usize) {
        if index < self.match_index {
            // It answers no append in flight. One without entries must stay there until it is accepted or refused.
            return;
        }
        if index > self.match_index {
            if self.catch_up.throttle.is_active() {
                self.note_delay(index, now);
            }
            if let Some(oldest) = self.inflight.appends().front() {
                self.arrivals.acked_after = now.since(oldest.sent_at);
            }
            self.match_index = index;
            self.arrivals.advanced_at = now;
            self.arrivals.timeout = timeout;
        }
        self.arrivals.received = self.arrivals.received.max(self.match_index);
        // An acknowledgement that reaches the probe's `prev` shows that the logs meet there.
        if self.inflight.appends().front().is_some_and(|probe| probe.prev <= index) {
            (self.probing, self.unheeded) = (false, false);
        }
        if self.next_index <= self.match_index {
            self.next_index = self.match_index.next();
            // The entries that are being fetched begin too low now.
            self.catch_up.fetch = None;
        }
        let has_all_arrived = self.next_index == self.match_index.next();
        self.inflight.acked(self.match_index, has_all_arrived, max_appends);
    }

    /// Tells the throttle of the appends that an acknowledgement of `index` covers.
    #[cold]
    fn note_delay(&mut self, index: LogIndex, now: Instant) {
        let covered = || self.inflight.appends().iter().take_while(|sent| sent.last <= index);
        if let Some(newest) = covered().last() {
            self.catch_up.throttle.acked(now, newest.sent_at, covered().map(|sent| sent.bytes).sum());
        }
    }

    /// Whether entries that the follower needs are gone from the log, and it has not taken over a snapshot of them yet.
    pub(crate) fn needs_snapshot(&self) -> bool {
        self.snapshot.needed_up_to() > self.match_index
    }

    /// Whether the rejection of append `seq`, by a log that ends at `last_index`, shows that the follower lacks what it
    /// had acknowledged when that append was sent. An acknowledgement that came since proves nothing: appends and
    /// replies may have overtaken one another.
    pub(crate) fn contradicts_ack(&self, seq: u64, last_index: LogIndex) -> bool {
        self.inflight
            .appends()
            .iter()
            .any(|sent| sent.seq == seq && (sent.prev <= sent.matched || last_index < sent.matched))
    }

    /// Whether a rejection of append `seq` is still relevant. Each copy of a probe counts: behind the entries of other
    /// groups, all answers may take longer than the timeout.
    pub(crate) fn is_current_rejection(&self, seq: u64) -> bool {
        if self.probing { self.inflight.is_since_rewind(seq) } else { self.inflight.is_current_rejection(seq) }
    }

    /// Handles a rejected append: resumes after `matched`, as [`rewind`](Self::rewind) does.
    ///
    /// Unless it was a probe, an append before it was lost or overtaken, and all that were sent since are wasted, too.
    /// On a network that reorders messages, that could be a whole window each time. So the window is halved.
    pub(crate) fn rejected(&mut self, matched: LogIndex, exact: bool) {
        if !self.probing {
            self.inflight.halve_window();
        }
        self.rewind(matched, exact);
    }

    /// Resumes sending after `matched`: at full speed if the logs are known to match up to there (`exact`), otherwise
    /// with a probe.
    pub(crate) fn rewind(&mut self, matched: LogIndex, exact: bool) {
        self.inflight.rewind();
        self.resume_after(matched, exact);
    }

    fn resume_after(&mut self, matched: LogIndex, exact: bool) {
        self.next_index = matched.max(self.match_index).next();
        (self.probing, self.unheeded) = (!exact, false);
        self.catch_up.fetch = None;
        self.told_commit = LogIndex::ZERO;
        self.catch_up.throttle.lost();
    }

    /// Notes how far the follower has received the log, durable or not, and detects lost appends.
    ///
    /// An append is overdue if it was sent long enough ago, is not received, and nothing new has arrived since either.
    /// Only the answer to a `round` that began after an append can tell: over a distance, those to earlier ones come
    /// long after it was sent.
    ///
    /// No timeout tells a lost append from one on a slow link, which copies would make slower still. So a probe without
    /// entries follows the last append. The follower rejects it if something was lost, and only then is that sent again.
    ///
    /// `received` may go back: a follower that restarted has lost what was not durable.
    pub(crate) fn heard(&mut self, received: LogIndex, round: u64, now: Instant, max_timeout: Duration) {
        if received > self.arrivals.received {
            self.arrivals.advanced_at = now;
        }
        self.arrivals.received = received.max(self.match_index);
        let Some(missing) =
            self.inflight.appends().iter().find(|sent| sent.last > received).filter(|sent| sent.round < round)
        else {
            return;
        };
        let begun_at = missing.sent_at.max(self.arrivals.advanced_at);
        if now.since(begun_at) >= self.arrivals.timeout.saturating_add(time_to_send(missing.bytes)) {
            self.arrivals.timeout = self.arrivals.timeout.saturating_mul(2).min(max_timeout);
            // A lost probe is repeated at the same place; otherwise, what was received is known to match.
            let (from, only_asks) = if self.probing {
                (missing.prev, true)
            } else if self.inflight.bytes_after(received) > ONE_PACKET {
                (self.next_index.prev(), true)
            } else {
                (self.arrivals.received, false)
            };
            if self.probing {
                self.inflight.clear();
            } else {
                self.inflight.rewind();
            }
            self.resume_after(from, false);
            self.unheeded = only_asks;
        }
    }

    /// Handles a reset link: everything in flight counts as lost, and is sent again.
    pub(crate) fn link_reset(&mut self) {
        (self.contact.is_cut_off, self.reply.is_behind) = (true, true);
        self.catch_up.throttle.limit = None;
        let probed = self.inflight.appends().front().map_or(self.next_index.prev(), |probe| probe.prev);
        self.rewind(if self.probing { probed } else { self.arrivals.received }, false);
        self.snapshot.retry_at_once();
    }

    /// Sets all times to `now`, and the timeout to its minimum: see [`Raft::forget_time`](crate::Raft::forget_time).
    #[cfg(feature = "sim")]
    pub(crate) fn forget_time(&mut self, now: Instant) {
        // Names every field, so that a new one has to be thought of here.
        let Progress {
            epoch: _,
            match_index: _,
            lost_up_to: _,
            next_index: _,
            probing: _,
            unheeded: _,
            told_commit: _,
            leaves_at,
            inflight,
            arrivals: Arrivals { received: _, advanced_at, timeout, acked_after },
            contact: Contact { last: last_contact, is_cut_off: _, has_answered: _ },
            reply,
            catch_up: CatchUp { throttle, permit: _, fetch: _ },
            rounds,
            snapshot,
        } = self;
        let LastReply {
            round: _,
            at: replied_at,
            promised_until,
            priority: _,
            is_behind: _,
            slow_until,
            wake_epoch: _,
        } = reply;
        snapshot.forget_time(now);
        inflight.forget_time(now);
        (*advanced_at, *last_contact, *replied_at) = (now, now, now);
        (*timeout, *acked_after) = (Duration::from_nanos(1), Duration::ZERO);
        // Irrelevant in exploration, where leases are off.
        *promised_until = Instant(0);
        *slow_until = Instant(0);
        *throttle = Throttle::default();
        // Explorations force their changes of the membership.
        *rounds = CatchUpRounds::default();
        if let Some(at) = leaves_at.as_mut().filter(|at| at.0 < u64::MAX) {
            *at = now;
        }
    }

    /// Panics when an invariant is broken.
    pub(crate) fn check(&self) {
        assert!(self.match_index < self.next_index, "{self:?}");
        assert!(!self.probing || self.inflight.appends().len() <= 1, "{self:?}");
        assert!(self.probing || !self.unheeded, "{self:?}");
        self.catch_up.throttle.check();
        self.inflight.check();
    }
}

/// Each follower's progress, by its id. A cluster has a few members, and all of them are looked at whenever anything happens: a list beats a tree.
///
/// Invariant: ids ascend strictly.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Followers(Vec<(NodeId, Progress)>);

impl Followers {
    fn find(&self, id: NodeId) -> Option<usize> {
        self.0.iter().position(|(other, _)| *other == id)
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<&Progress> {
        self.find(id).map(|at| &self.0[at].1)
    }

    pub(crate) fn get_mut(&mut self, id: NodeId) -> Option<&mut Progress> {
        self.find(id).map(|at| &mut self.0[at].1)
    }

    pub(crate) fn contains(&self, id: NodeId) -> bool {
        self.find(id).is_some()
    }

    /// Adds a follower's progress, or replaces it.
    pub(crate) fn insert(&mut self, id: NodeId, progress: Progress) {
        match self.0.binary_search_by_key(&id, |(other, _)| *other) {
            Ok(at) => self.0[at].1 = progress,
            Err(at) => self.0.insert(at, (id, progress)),
        }
    }

    pub(crate) fn retain(&mut self, mut stays: impl FnMut(&Progress) -> bool) {
        self.0.retain(|(_, progress)| stays(progress));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &Progress)> {
        self.0.iter().map(|(id, progress)| (*id, progress))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut Progress)> {
        self.0.iter_mut().map(|(id, progress)| (*id, progress))
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Progress> {
        self.0.iter().map(|(_, progress)| progress)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut Progress> {
        self.0.iter_mut().map(|(_, progress)| progress)
    }
}

impl FromIterator<(NodeId, Progress)> for Followers {
    fn from_iter<T: IntoIterator<Item = (NodeId, Progress)>>(all: T) -> Self {
        let mut followers = Followers::default();
        all.into_iter().for_each(|(id, progress)| followers.insert(id, progress));
        followers
    }
}
