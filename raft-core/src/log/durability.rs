//! What is on the disk, what is on its way there, and what must wait for it.

use std::collections::VecDeque;
use std::time::Duration;

use crate::types::{Entries, Envelope, HardState, Instant, LogIndex, Message, SnapshotMeta, Write, WriteSeq};

/// The durability gate. Writes are numbered and completed in order; messages that promise something about the disk stay
/// in here until the disk has it, so whatever leaves the core may always be sent at once.
///
/// Invariants: `persisted <= issued`; sequence numbers in `in_flight` and `gated` ascend; `durable` never exceeds what
/// completed writes contain *and* no later truncation has taken away.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Durability {
    /// The last write that was handed out.
    issued: WriteSeq,
    /// The last write that was completed.
    persisted: WriteSeq,
    /// Highest entry on the disk. Moved by completed writes, and back by truncation.
    durable: LogIndex,
    in_flight: VecDeque<InFlight>,
    /// When a write, or a part of one, was last completed. Only since then has the disk been free for the next one.
    completed_at: Instant,
    /// The longest that a write has taken, in nanoseconds.
    slowest: u64,
    /// How long the newest sync took, in nanoseconds.
    latest: u64,
    /// Messages that are held back, each with the write that it waits for.
    gated: VecDeque<(WriteSeq, Envelope)>,
    /// Term and vote changed since the last write.
    hard_state_dirty: bool,
    /// The write that holds (or, while dirty, will hold) the present hard state.
    hard_state_seq: WriteSeq,
    /// First entry that is in no write yet.
    unwritten: LogIndex,
    /// First entry that the next write has to remove from the disk, if any.
    truncate_from: Option<LogIndex>,
    /// New start of the log, if no write has told the disk of it yet.
    log_start: Option<SnapshotMeta>,
}

#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
struct InFlight {
    seq: WriteSeq,
    /// The log's end after this write, lowered by later truncations: a write that was overtaken by a truncation
    /// must not count for what the truncation takes away.
    last: LogIndex,
    issued_at: Instant,
}

impl Durability {
    pub(crate) fn new(last: LogIndex) -> Self {
        Durability {
            issued: WriteSeq(0),
            persisted: WriteSeq(0),
            durable: last,
            in_flight: VecDeque::new(),
            completed_at: Instant(0),
            slowest: 0,
            latest: 0,
            gated: VecDeque::new(),
            hard_state_dirty: false,
            hard_state_seq: WriteSeq(0),
            unwritten: last.next(),
            truncate_from: None,
            log_start: None,
        }
    }

    /// Highest entry that is safe on this server's disk.
    pub(crate) fn durable(&self) -> LogIndex {
        self.durable
    }

    /// First entry that no write contains yet.
    pub(crate) fn unwritten(&self) -> LogIndex {
        self.unwritten
    }

    pub(crate) fn hard_state_changed(&mut self) {
        self.hard_state_dirty = true;
        self.hard_state_seq = WriteSeq(self.issued.0 + 1);
    }

    /// Whether there is something to write besides entries.
    pub(crate) fn is_dirty(&self) -> bool {
        self.hard_state_dirty || self.truncate_from.is_some() || self.log_start.is_some()
    }

    /// Whether no write is in flight, and none is due except for new entries.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && !self.is_dirty()
    }

    /// Whether messages wait for the disk.
    pub(crate) fn holds_back(&self) -> bool {
        !self.gated.is_empty()
    }

    /// Whether the present term and vote are on the disk.
    pub(crate) fn hard_state_durable(&self) -> bool {
        self.persisted >= self.hard_state_seq
    }

    /// The log was cut: from now on nothing at `from` or above is durable, whatever writes are yet to complete.
    pub(crate) fn truncated(&mut self, from: LogIndex) {
        self.durable = self.durable.min(from.prev());
        for write in &mut self.in_flight {
            write.last = write.last.min(from.prev());
        }
        if from < self.unwritten {
            self.unwritten = from;
            self.truncate_from = Some(self.truncate_from.map_or(from, |at| at.min(from)));
        }
        // A gated heartbeat reply that reports these entries is for the leader of an earlier term. It was true when it
        // was made, but would leave when the disk no longer has them.
        self.gated.retain(|(_, message)| match &message.body {
            Message::HeartbeatReply(reply) => reply.match_index < from,
            _ => true,
        });
    }

    /// The log begins after `start.last` now.
    pub(crate) fn begins_after(&mut self, start: SnapshotMeta) {
        let first = start.last.index.next();
        self.unwritten = self.unwritten.max(first);
        // Entries below the new start are gone without a truncation; those that follow on it may still be on the disk.
        self.truncate_from = self.truncate_from.map(|at| at.max(first));
        self.log_start = Some(start);
    }

    /// The log was replaced by a snapshot, and begins after `start.last` now.
    ///
    /// Only the entries up to `known` are the same in the old log and in the new. So whatever else is on the disk, or
    /// on its way there, does not count as durable until the disk has the new start.
    pub(crate) fn restarts_after(&mut self, start: SnapshotMeta, known: LogIndex) {
        self.durable = self.durable.min(known);
        for write in &mut self.in_flight {
            write.last = write.last.min(known);
        }
        self.unwritten = start.last.index.next();
        self.begins_after(start);
    }

    /// Holds a message back until the present term and vote are durable.
    pub(crate) fn gate(&mut self, message: Envelope) {
        // While a disk hangs, replies would pile up. A newer one replaces an older one that says no more.
        let says_it_all = |old: &Message| match (old, &message.body) {
            (Message::HeartbeatReply(old), Message::HeartbeatReply(new)) => {
                old.epoch == new.epoch && old.round <= new.round
            }
            (Message::RequestVoteReply(old), Message::RequestVoteReply(new)) => {
                old.election == new.election && old.granted <= new.granted
            }
            _ => false,
        };
        self.gated.retain(|(_, old)| !(says_it_all(&old.body) && old.to == message.to && old.term == message.term));
        self.gated.push_back((self.hard_state_seq, message));
    }

    /// The messages that need not wait any longer, in order.
    pub(crate) fn released(&mut self) -> impl Iterator<Item = Envelope> {
        let free = self.gated.partition_point(|(seq, _)| *seq <= self.persisted);
        self.gated.drain(..free).map(|(_, message)| message)
    }

    /// The next write, if there is anything to write. `entries` are those from [`Self::unwritten`] on.
    #[cfg(test)]
    pub(crate) fn next_write(&mut self, hard_state: HardState, entries: Entries, now: Instant) -> Option<Write> {
        let mut write = None;
        if self.is_dirty() || !entries.is_empty() {
            let last = entries.last_index().unwrap_or(self.unwritten.prev());
            self.next_write_into(&mut write, hard_state, entries, last, now);
        }
        write
    }

    /// Puts the next write into `place`, over one that was carried out, if any. `entries` are those from
    /// [`Self::unwritten`] on, up to `last`.
    #[inline]
    pub(crate) fn next_write_into(
        &mut self,
        place: &mut Option<Write>,
        hard_state: HardState,
        entries: Entries,
        last: LogIndex,
        now: Instant,
    ) {
        self.issued = WriteSeq(self.issued.0 + 1);
        self.unwritten = last.next();
        self.in_flight.push_back(InFlight { seq: self.issued, last, issued_at: now });
        let write = Write {
            seq: self.issued,
            hard_state: std::mem::take(&mut self.hard_state_dirty).then_some(hard_state),
            log_start: self.log_start.take(),
            truncate_from: self.truncate_from.take(),
            entries,
        };
        match place {
            Some(place) => *place = write,
            None => *place = Some(write),
        }
    }

    /// Every write up to `seq` is durable, as of `now`. `false` when no such write was handed out.
    pub(crate) fn persisted(&mut self, seq: WriteSeq, now: Instant) -> bool {
        if seq > self.issued {
            return false;
        }
        self.persisted = self.persisted.max(seq);
        // Writes that are completed together shared a sync: only the first one's time is measured.
        let mut took = None;
        while let Some(write) = self.in_flight.front().filter(|write| write.seq <= seq) {
            self.durable = self.durable.max(write.last);
            took = took.or(Some(now.0.saturating_sub(write.issued_at.max(self.completed_at).0)));
            self.in_flight.pop_front();
            self.completed_at = now;
        }
        // A repeated report: the disk has written a part of the next write.
        if seq == self.persisted {
            self.completed_at = now;
        }
        self.latest = took.unwrap_or(self.latest);
        self.slowest = self.slowest.max(self.latest);
        true
    }

    /// The longest that a write has taken.
    pub(crate) fn slowest(&self) -> Duration {
        Duration::from_nanos(self.slowest)
    }

    /// How long the newest sync took, in nanoseconds.
    pub(crate) fn latest(&self) -> u64 {
        self.latest
    }

    /// When the oldest write will have taken `limit`, if one is on its way. Waiting for the writes before it does not count: a disk
    /// that has much to do is not one that hangs.
    pub(crate) fn stalled_at(&self, limit: Duration) -> Option<Instant> {
        self.writing_since().map(|since| since + limit)
    }

    /// Since when the disk has been busy with the oldest write, if one is on its way.
    pub(crate) fn writing_since(&self) -> Option<Instant> {
        self.in_flight.front().map(|write| write.issued_at.max(self.completed_at))
    }

    /// For exploration: numbers the writes from the last completed one on, and treats those in flight as new. See
    /// [`Raft::forget_time`](crate::Raft::forget_time). Returns by how much the numbers fell.
    #[cfg(feature = "sim")]
    pub(crate) fn forget_time(&mut self, now: Instant) -> u64 {
        // Names every field, so that a new one has to be thought of here.
        let Durability {
            issued,
            persisted,
            durable: _,
            in_flight,
            completed_at,
            slowest,
            latest,
            gated,
            hard_state_dirty: _,
            hard_state_seq,
            unwritten: _,
            truncate_from: _,
            log_start: _,
        } = self;
        let by = persisted.0;
        for write in in_flight {
            let InFlight { seq, last: _, issued_at } = write;
            seq.0 -= by;
            *issued_at = now;
        }
        // The network may lose, repeat and reorder messages. So neither the order of gated messages nor a repetition
        // makes a difference.
        let kind = |(seq, message): &(WriteSeq, Envelope)| {
            let mut hasher = std::hash::DefaultHasher::new();
            std::hash::Hash::hash(message, &mut hasher);
            (*seq, std::hash::Hasher::finish(&hasher))
        };
        gated.make_contiguous().sort_by_key(kind);
        let mut kinds: Vec<_> = std::mem::take(gated).into();
        kinds.dedup();
        *gated = kinds.into();
        for (seq, _) in gated {
            seq.0 = seq.0.saturating_sub(by);
        }
        hard_state_seq.0 = hard_state_seq.0.saturating_sub(by);
        issued.0 -= by;
        *persisted = WriteSeq(0);
        (*completed_at, *slowest, *latest) = (now, 0, 0);
        by
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{EntryKind, HeartbeatReply, LogId, NodeId, Segment, Term, VoteReply};

    fn entries(first: u64, n: usize) -> Entries {
        Segment::pack(LogIndex(first), Term(1), EntryKind::Command, &vec![b"x"; n]).unwrap().into()
    }

    #[test]
    fn a_write_overtaken_by_a_truncation_does_not_count_for_what_was_cut() {
        let mut d = Durability::new(LogIndex(0));
        let first = d.next_write(HardState::default(), entries(1, 10), Instant(0)).unwrap();
        d.truncated(LogIndex(5));
        let second = d.next_write(HardState::default(), entries(5, 2), Instant(0)).unwrap();
        assert_eq!((second.truncate_from, second.entries.first_index()), (Some(LogIndex(5)), Some(LogIndex(5))));
        assert!(d.persisted(first.seq, Instant(0)));
        assert_eq!(d.durable(), LogIndex(4));
        assert!(d.persisted(second.seq, Instant(0)));
        assert_eq!(d.durable(), LogIndex(6));
        assert!(!d.persisted(WriteSeq(3), Instant(0)), "was never handed out");
    }

    /// A heartbeat reply that waits for the disk must not report entries that were truncated meanwhile. Here a term
    /// begins and is over within one write, which also cuts the log.
    #[test]
    fn nothing_is_said_any_more_of_entries_that_are_cut_while_it_waits() {
        let mut d = Durability::new(LogIndex(5));
        d.hard_state_changed();
        for match_index in [3, 4, 5].map(LogIndex) {
            let (received, promise_ms, priority, vigil) = (match_index, 0, 0, 0);
            let epoch = match_index.0;
            let reply = HeartbeatReply {
                epoch,
                round: 1,
                received,
                match_index,
                promise_ms,
                priority,
                vigil,
                is_behind: false,
            };
            d.gate(Envelope { from: NodeId(1), to: NodeId(2), term: Term(1), body: Message::HeartbeatReply(reply) });
        }
        d.truncated(LogIndex(4));
        let write = d.next_write(HardState::default(), entries(4, 1), Instant(0)).unwrap();
        assert!(d.persisted(write.seq, Instant(0)));
        let said: Vec<_> = d.released().map(|message| message.body).collect();
        assert!(
            matches!(said[..], [Message::HeartbeatReply(HeartbeatReply { match_index: LogIndex(3), .. })]),
            "{said:?}"
        );
    }

    /// A new leader goes on sending heartbeats while this server's disk hangs: the replies must not pile up.
    #[test]
    fn of_answers_to_heartbeats_that_wait_the_newest_says_it_all() {
        let mut d = Durability::new(LogIndex(0));
        d.hard_state_changed();
        for round in 1..100 {
            let (zero, promise_ms, priority, vigil) = (LogIndex(0), 0, 0, 0);
            let reply = HeartbeatReply {
                epoch: 1,
                round,
                received: zero,
                match_index: zero,
                promise_ms,
                priority,
                vigil,
                is_behind: false,
            };
            d.gate(Envelope { from: NodeId(1), to: NodeId(2), term: Term(1), body: Message::HeartbeatReply(reply) });
        }
        let write = d.next_write(HardState::default(), Entries::new(), Instant(0)).unwrap();
        assert!(d.persisted(write.seq, Instant(0)));
        let said: Vec<_> = d.released().map(|message| message.body).collect();
        assert!(matches!(said[..], [Message::HeartbeatReply(HeartbeatReply { round: 99, .. })]), "{said:?}");
    }

    /// A candidate that hears nothing repeats its request: the replies must not pile up, and a refusal must not replace
    /// a vote.
    #[test]
    fn of_answers_to_a_request_for_a_vote_that_wait_one_is_enough_and_a_vote_is_never_left_out() {
        let mut d = Durability::new(LogIndex(0));
        d.hard_state_changed();
        for granted in [false, true, true, true, false, false] {
            let body = Message::RequestVoteReply(VoteReply { election: Term(1), granted });
            d.gate(Envelope { from: NodeId(1), to: NodeId(2), term: Term(1), body });
        }
        let write = d.next_write(HardState::default(), Entries::new(), Instant(0)).unwrap();
        assert!(d.persisted(write.seq, Instant(0)));
        let votes =
            d.released().map(|message| matches!(message.body, Message::RequestVoteReply(reply) if reply.granted));
        assert_eq!(votes.collect::<Vec<_>>(), [true, false]);
    }

    /// Reports of durable writes are cumulative, so a late one must not take anything back.
    #[test]
    fn a_report_that_comes_late_takes_nothing_back() {
        let mut d = Durability::new(LogIndex(0));
        d.hard_state_changed();
        let first = d.next_write(HardState::default(), entries(1, 2), Instant(0)).unwrap();
        d.hard_state_changed();
        let second = d.next_write(HardState::default(), entries(3, 2), Instant(0)).unwrap();
        for seq in [second.seq, first.seq] {
            assert!(d.persisted(seq, Instant(0)));
            assert!(d.hard_state_durable(), "after {seq:?}");
            assert_eq!(d.durable(), LogIndex(4));
        }
    }

    #[test]
    fn a_repeated_report_shows_that_the_disk_works_and_makes_nothing_durable() {
        let mut d = Durability::new(LogIndex(0));
        d.next_write(HardState::default(), entries(1, 2), Instant(0)).unwrap();
        assert!(d.persisted(WriteSeq(0), Instant(5)));
        assert_eq!((d.writing_since(), d.durable()), (Some(Instant(5)), LogIndex(0)));
    }

    #[test]
    fn entries_that_were_never_written_need_no_truncation_on_disk() {
        let mut d = Durability::new(LogIndex(3));
        d.truncated(LogIndex(4));
        assert!(d.next_write(HardState::default(), Entries::new(), Instant(0)).is_none());
        d.truncated(LogIndex(3));
        let write = d.next_write(HardState::default(), Entries::new(), Instant(0)).unwrap();
        assert_eq!((write.truncate_from, d.durable()), (Some(LogIndex(3)), LogIndex(2)));
        assert_eq!(d.unwritten(), LogIndex(3));
    }
    fn start(term: u64, index: u64) -> SnapshotMeta {
        SnapshotMeta { last: LogId::new(Term(term), LogIndex(index)), ..SnapshotMeta::default() }
    }

    #[test]
    fn writes_overtaken_by_a_snapshot_count_only_for_what_it_confirms() {
        let mut d = Durability::new(LogIndex(3));
        let first = d.next_write(HardState::default(), entries(4, 10), Instant(0)).unwrap();
        d.restarts_after(start(2, 8), LogIndex(5));
        assert_eq!(d.durable(), LogIndex(3));
        let second = d.next_write(HardState::default(), Entries::new(), Instant(0)).unwrap();
        assert_eq!((second.log_start, second.truncate_from), (Some(start(2, 8)), None));
        let third = d.next_write(HardState::default(), entries(9, 2), Instant(0)).unwrap();
        assert_eq!(third.log_start, None, "once is enough");
        let durable_after = [(first.seq, 5), (second.seq, 8), (third.seq, 10)].map(|(seq, index)| {
            assert!(d.persisted(seq, Instant(0)));
            (d.durable(), LogIndex(index))
        });
        durable_after.into_iter().for_each(|(durable, expected)| assert_eq!(durable, expected));
    }

    #[test]
    fn a_log_that_begins_behind_a_truncation_is_cut_where_it_begins() {
        let mut d = Durability::new(LogIndex(9));
        d.truncated(LogIndex(4));
        d.begins_after(start(2, 6));
        let write = d.next_write(HardState::default(), entries(7, 1), Instant(0)).unwrap();
        assert_eq!((write.truncate_from, write.entries.first_index()), (Some(LogIndex(7)), Some(LogIndex(7))));
        d.begins_after(start(2, 7));
        let write = d.next_write(HardState::default(), Entries::new(), Instant(0)).unwrap();
        assert_eq!((write.log_start, d.unwritten()), (Some(start(2, 7)), LogIndex(8)));
    }
}
