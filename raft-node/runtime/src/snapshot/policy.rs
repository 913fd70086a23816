//! When the log is compacted, and how far.

use std::collections::VecDeque;

use raft_core::LogIndex;

/// When the log is compacted, and how much of it is kept. Nodes of a cluster may have different policies.
///
/// The [budget of the node](crate::NodeBuilder::max_log_bytes) comes first: to stay within it, a node compacts sooner and
/// keeps less.
///
/// A state machine without a disk writes its whole state for each compaction. So for it, a limit `entries` or `bytes` that has
/// its default value counts only once the log has grown by half the size of the last snapshot, or by 5 000 000 entries. A limit
/// with any other value holds exactly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotPolicy {
    /// Entries that are applied from one compaction to the next. 0: entries are not counted. Default: 500 000.
    pub entries: u64,
    /// Bytes of entries that are applied from one compaction to the next. 0: bytes are not counted. Default: 256 MiB.
    pub bytes: u64,
    /// Entries that stay in the log for followers that are a little behind: to those, entries cost less than a
    /// snapshot. Default: 50 000.
    pub keep_entries: u64,
    /// Most bytes of entries that stay for that reason. Default: 64 MiB.
    pub keep_bytes: u64,
    /// Most bytes of entries that a group keeps for a member that lacks more than `keep_bytes`, because it is down,
    /// say. Default: 2 GiB; 0 keeps nothing.
    ///
    /// The leader keeps them, and so does every node that may lead next. Otherwise the member would need a snapshot; to
    /// make, send and restore that takes longer.
    ///
    /// The log keeps no more than twice the bytes of a snapshot (or `bytes`, if that is more), no more than the disk
    /// has room for, and no more than 5 000 000 entries.
    pub lag_bytes: u64,
    /// Most bytes that may be applied while a group's leader holds its log for a follower that gets a snapshot.
    /// Default: 1 GiB; 0 holds nothing.
    ///
    /// The entries after the snapshot stay in the log, beyond the other limits, until the follower has them: otherwise
    /// it would need another snapshot as soon as it has this one. If the snapshot is larger than this, its size is the
    /// limit, as long as the disk has room. Checked when the log is to be compacted.
    pub hold_bytes: u64,
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        SnapshotPolicy {
            entries: 500_000,
            bytes: 256 << 20,
            keep_entries: 50_000,
            keep_bytes: 64 << 20,
            lag_bytes: 2 << 30,
            hold_bytes: 1 << 30,
        }
    }
}

/// `keep_bytes` is located with this resolution: the distance between two remembered positions is this part of it.
const STEPS: u64 = 16;
/// The same for `lag_bytes`.
const LAG_STEPS: u64 = 256;

/// A follower that lacks more than this many times the bytes of a snapshot gets one.
///
/// More than one, because a snapshot also has to be made and restored: it is written three times, and the log once. Over
/// a link of 200 Mbit/s a GiB takes about as long either way (`cargo xtask bench catchup`).
const LAG_TO_SNAPSHOT: u64 = 2;
/// A follower that lacks more entries than this gets a snapshot, too: the journal needs 24 bytes of memory for each
/// entry that was written by itself. For the same reason, no compaction waits longer for the log to grow.
const MAX_LAG_ENTRIES: u64 = 5_000_000;

/// Remembers how many bytes had been applied at some log indices.
///
/// Invariants: indices and bytes ascend; there is always at least one position.
#[derive(Debug)]
struct Positions {
    known: VecDeque<(LogIndex, u64)>,
    /// Least distance between two positions, in bytes.
    step: u64,
    /// How far back the positions reach, in bytes.
    reach: u64,
    /// Below so many bytes, no position comes or goes. With many groups, `known` is not in the processor's cache.
    changes_at: u64,
}

impl Positions {
    fn new(first: (LogIndex, u64), step: u64, reach: u64) -> Self {
        Positions { known: VecDeque::from([first]), step: step.max(1), reach, changes_at: 0 }
    }

    fn note(&mut self, index: LogIndex, bytes: u64) {
        if bytes < self.changes_at {
            return;
        }
        let newest = self.known.back().map_or(0, |(_, position)| *position);
        if bytes - newest >= self.step {
            self.known.push_back((index, bytes));
        }
        let oldest_of_use = bytes.saturating_sub(self.reach);
        while self.known.len() > 1 && self.known[1].1 <= oldest_of_use {
            self.known.pop_front();
        }
        let beyond = |known: Option<&(LogIndex, u64)>, by| known.map_or(u64::MAX, |(_, at)| at.saturating_add(by));
        self.changes_at = beyond(self.known.back(), self.step).min(beyond(self.known.get(1), self.reach));
    }

    /// Bytes that had been applied at the newest position that is not after `index`.
    fn before(&self, index: LogIndex) -> Option<u64> {
        let behind = self.known.partition_point(|(known, _)| *known <= index);
        behind.checked_sub(1).map(|at| self.known[at].1)
    }
}

/// Counts what is applied, and tells when and how far the log is to be compacted.
///
/// Invariant: `durable_goal` is set from when a compaction is due until the log was compacted, or that was given up.
#[derive(Debug)]
pub(crate) struct Ledger {
    policy: SnapshotPolicy,
    /// Bytes of entries that were applied so far.
    applied_bytes: u64,
    /// Recent positions, to find where `keep_bytes` begin.
    positions: Positions,
    /// Positions that reach further back and lie further apart, to find where `lag_bytes` begin.
    far_positions: Positions,
    applied: LogIndex,
    /// The applied index when a compaction was last due, and the bytes that had been applied.
    last_time: (LogIndex, u64),
    /// Bytes that had been applied at the state whose size is known.
    sized_at: u64,
    /// Entries and bytes that count as applied in addition, in the first period only, so that nodes take turns.
    ahead: (u64, u64),
    /// The state up to here must be durable before the log is compacted.
    durable_goal: Option<LogIndex>,
}

impl Ledger {
    /// For a log that begins after `start` and has `bytes`, and of which everything up to `applied` has been applied.
    pub(crate) fn new(policy: SnapshotPolicy, start: LogIndex, applied: LogIndex, bytes: u64) -> Self {
        let mut far_positions = far_positions(&policy, (start, 0));
        far_positions.note(applied, bytes);
        Ledger {
            positions: positions(&policy, (applied, bytes)),
            far_positions,
            policy,
            applied_bytes: bytes,
            applied,
            last_time: (start, 0),
            sized_at: 0,
            ahead: (0, 0),
            durable_goal: None,
        }
    }

    /// Shortens what is left of the first period by this share: see [`head_start`](raft_storage::head_start).
    ///
    /// Only what is left is shortened, because the log that was kept at the start counts already: if the share were
    /// taken of the whole period, a compaction might be due at every start.
    pub(crate) fn ahead_by(mut self, share: f64) -> Self {
        let part = |limit: u64, grown: u64| (limit.saturating_sub(grown) as f64 * share) as u64;
        let (index, bytes) = self.last_time;
        let grown = (self.applied.0.saturating_sub(index.0), self.applied_bytes - bytes);
        self.ahead = (part(self.policy.entries, grown.0), part(self.policy.bytes, grown.1));
        self
    }

    /// Counts entries up to `last`, with `bytes` in all, that were handed to the state machine.
    pub(crate) fn applied(&mut self, last: LogIndex, bytes: u64) {
        self.applied = last;
        self.applied_bytes += bytes;
        self.positions.note(last, self.applied_bytes);
        self.far_positions.note(last, self.applied_bytes);
    }

    /// The state machine was restored from a snapshot that ends with `last`, and the log begins there.
    pub(crate) fn restored(&mut self, last: LogIndex) {
        self.applied = self.applied.max(last);
        let here = (self.applied, self.applied_bytes);
        self.positions = positions(&self.policy, here);
        self.far_positions = far_positions(&self.policy, here);
        self.last_time = (self.applied, self.applied_bytes);
        self.durable_goal = None;
    }

    /// Whether the state has to be made durable now, so that the log can be compacted. Returns `true` once for each
    /// compaction. That would write about `written` bytes.
    pub(crate) fn is_due(&mut self, written: u64) -> bool {
        let (index, bytes) = self.last_time;
        let entries = self.applied.0.saturating_sub(index.0) + self.ahead.0;
        let bytes = self.applied_bytes - bytes + self.ahead.1;
        // The log reaches back over two such periods. Beyond the size of the state, it would count against the node's budget.
        let is_worthwhile = bytes >= written / 2 || entries >= MAX_LAG_ENTRIES;
        let over =
            |limit: u64, default: u64, grown: u64| limit > 0 && grown >= limit && (is_worthwhile || limit != default);
        let default = SnapshotPolicy::default();
        let due = self.durable_goal.is_none()
            && (over(self.policy.entries, default.entries, entries) || over(self.policy.bytes, default.bytes, bytes));
        if due {
            self.demand();
        }
        due
    }

    /// Makes a compaction due, whatever the policy says. Returns the index up to which the state has to become durable.
    pub(crate) fn demand(&mut self) -> LogIndex {
        self.last_time = (self.applied, self.applied_bytes);
        self.ahead = (0, 0);
        self.durable_goal = Some(self.applied);
        self.applied
    }

    /// The state could not be made durable: that is tried again when the policy's limit is reached the next time.
    pub(crate) fn give_up(&mut self) {
        self.durable_goal = None;
    }

    /// Bytes of entries that were applied so far.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.applied_bytes
    }

    /// Bytes of applied entries after `index`, at most: what a member lacks that has everything up to there.
    ///
    /// `None` if that is so much that a snapshot, which would have `size` bytes, is better.
    pub(crate) fn lag(&self, index: LogIndex, size: u64) -> Option<u64> {
        let lag = self.applied_bytes - self.far_positions.before(index)?;
        let then = lag.saturating_sub(self.applied_bytes - self.sized_at);
        let is_short = self.applied.0.saturating_sub(index.0) <= MAX_LAG_ENTRIES;
        // `policy.bytes` is the least limit: the log grows by as much between two compactions anyway, and a small state
        // may grow while the member is away.
        let costs_less = then <= size.saturating_mul(LAG_TO_SNAPSHOT).max(self.policy.bytes);
        (is_short && costs_less && lag <= self.policy.lag_bytes).then_some(lag)
    }

    /// The state is durable as of the last [`demand`](Self::demand), and its size is known.
    pub(crate) fn sized(&mut self) {
        self.sized_at = self.last_time.1;
    }

    /// Bytes that may be applied while a follower gets a snapshot, before the log is compacted without regard for it.
    pub(crate) fn hold_bytes(&self) -> u64 {
        self.policy.hold_bytes
    }

    /// Whether a compaction is due and the log has not been compacted since.
    pub(crate) fn is_waiting(&self) -> bool {
        self.durable_goal.is_some()
    }

    /// Whether something beyond `durable` is still to become durable.
    pub(crate) fn waits_for_more_than(&self, durable: LogIndex) -> bool {
        self.durable_goal.is_some_and(|goal| goal > durable)
    }

    /// Returns the last entry that can be removed, if a compaction is due and the state is durable far enough. Does so
    /// once for each compaction.
    pub(crate) fn compact(&mut self, durable: LogIndex) -> Option<LogIndex> {
        self.durable_goal.take_if(|goal| *goal <= durable)?;
        let by_entries = LogIndex(durable.0.saturating_sub(self.policy.keep_entries));
        // The earliest remembered position after which at most `keep_bytes` were applied. If that is the first one,
        // there may be earlier places, so bytes set no limit.
        let oldest = self.applied_bytes.saturating_sub(self.policy.keep_bytes);
        let known = &self.positions.known;
        let by_bytes = match known.partition_point(|(_, position)| *position < oldest) {
            0 => LogIndex::ZERO,
            at => known.get(at).map_or(durable, |(index, _)| *index),
        };
        Some(by_entries.max(by_bytes).min(durable))
    }
}

fn positions(policy: &SnapshotPolicy, first: (LogIndex, u64)) -> Positions {
    Positions::new(first, policy.keep_bytes / STEPS, policy.keep_bytes.saturating_mul(2))
}

fn far_positions(policy: &SnapshotPolicy, first: (LogIndex, u64)) -> Positions {
    Positions::new(first, policy.lag_bytes / LAG_STEPS, policy.lag_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEPS_NOTHING: SnapshotPolicy =
        SnapshotPolicy { entries: 0, bytes: 0, keep_entries: 0, keep_bytes: 0, lag_bytes: 0, hold_bytes: 0 };

    fn ledger(entries: u64, bytes: u64, keep_entries: u64, keep_bytes: u64) -> Ledger {
        let policy = SnapshotPolicy { entries, bytes, keep_entries, keep_bytes, ..KEEPS_NOTHING };
        Ledger::new(policy, LogIndex::ZERO, LogIndex::ZERO, 0)
    }

    #[test]
    fn positions_come_and_go_as_if_each_note_looked_at_them() {
        let [mut quick, mut thorough] = [(); 2].map(|()| Positions::new((LogIndex::ZERO, 0), 7, 30));
        for bytes in 1..100 {
            thorough.changes_at = 0;
            thorough.note(LogIndex(bytes), bytes);
            quick.note(LogIndex(bytes), bytes);
            assert!(quick.known == thorough.known && quick.changes_at > bytes, "{quick:?} at {bytes}");
        }
    }

    #[test]
    fn it_is_time_after_so_many_entries_or_bytes_and_said_once() {
        let mut by_entries = ledger(100, 0, 10, 1 << 30);
        (1..100).for_each(|index| by_entries.applied(LogIndex(index), 1 << 20));
        assert!(!by_entries.is_due(0));
        by_entries.applied(LogIndex(100), 1);
        assert!(by_entries.is_due(0) && !by_entries.is_due(0));
        assert_eq!(by_entries.compact(LogIndex(99)), None, "not yet durable");
        by_entries.applied(LogIndex(130), 1);
        assert_eq!(by_entries.compact(LogIndex(120)), Some(LogIndex(110)));
        assert_eq!(by_entries.compact(LogIndex(130)), None, "said once");
        assert!(!by_entries.is_due(0));
        by_entries.applied(LogIndex(200), 1);
        assert!(by_entries.is_due(0));
        by_entries.give_up();
        assert!(!by_entries.is_due(0) && by_entries.compact(LogIndex(300)).is_none());

        let mut by_bytes = ledger(0, 1000, 10, 1 << 30);
        by_bytes.applied(LogIndex(5000), 999);
        assert!(!by_bytes.is_due(0));
        by_bytes.applied(LogIndex(5001), 1);
        assert!(by_bytes.is_due(0));
        assert_eq!(by_bytes.compact(LogIndex(5001)), Some(LogIndex(4991)));
        by_bytes.restored(LogIndex(9000));
        by_bytes.applied(LogIndex(9001), 999);
        assert!(!by_bytes.is_due(0));

        let mut never = ledger(0, 0, 0, 0);
        never.applied(LogIndex(1 << 40), 1 << 50);
        assert!(!never.is_due(0));
        never.demand();
        assert_eq!(never.compact(LogIndex(1 << 40)), Some(LogIndex(1 << 40)));
    }

    #[test]
    fn the_first_period_is_shorter_so_that_nodes_take_turns_and_the_others_are_not() {
        let mut ledger = ledger(100, 0, 0, 0).ahead_by(0.25);
        for due in [75, 175, 275] {
            ledger.applied(LogIndex(due - 1), 1);
            assert!(!ledger.is_due(0), "{due}");
            ledger.applied(LogIndex(due), 1);
            assert!(ledger.is_due(0) && ledger.compact(LogIndex(due)).is_some(), "{due}");
        }
    }

    #[test]
    fn only_default_limits_wait_until_the_log_has_grown_by_half_the_size_of_the_state() {
        const STATE: u64 = 1 << 30;
        let SnapshotPolicy { entries, bytes, .. } = SnapshotPolicy::default();
        let cases = [
            ((entries, bytes), (entries, STATE / 2 - 1), false),
            ((entries, bytes), (1, STATE / 2), true),
            ((entries, bytes), (MAX_LAG_ENTRIES, 1), true),
            ((100, bytes), (100, 1), true),
            ((100, bytes), (99, bytes), false),
            ((entries, 100), (1, 100), true),
            ((0, 0), (MAX_LAG_ENTRIES, STATE), false),
        ];
        for (limits, grown, is_due) in cases {
            let mut ledger = ledger(limits.0, limits.1, 0, 0);
            ledger.applied(LogIndex(grown.0), grown.1);
            assert_eq!(ledger.is_due(STATE), is_due, "{grown:?} with the limits {limits:?}");
        }
    }

    #[test]
    fn a_start_with_a_log_that_was_kept_is_no_reason_to_write_out_the_state() {
        let policy = SnapshotPolicy { entries: 1000, bytes: 5000, ..KEEPS_NOTHING };
        for (kept, bytes, due) in [(200, 0, 280), (0, 4900, 10), (200, 1000, 280), (999, 0, 1000)] {
            let mut ledger = Ledger::new(policy.clone(), LogIndex(100), LogIndex(100 + kept), bytes).ahead_by(0.9);
            assert!(!ledger.is_due(0), "{kept} entries with {bytes} bytes were kept");
            (kept + 1..due).for_each(|index| ledger.applied(LogIndex(100 + index), 1));
            assert!(!ledger.is_due(0), "{due}");
            ledger.applied(LogIndex(100 + due), 1);
            assert!(ledger.is_due(0), "{due}");
        }
    }

    #[test]
    fn what_is_kept_is_limited_in_entries_and_in_bytes() {
        let mut ledger = ledger(10_000, 0, 5000, 16 << 10);
        (1..=10_000).for_each(|index| ledger.applied(LogIndex(index), 100));
        assert!(ledger.is_due(0));
        let up_to = ledger.compact(LogIndex(10_000)).unwrap();
        let kept = (10_000 - up_to.0) * 100;
        assert!((15 << 10..=16 << 10).contains(&kept), "{kept} bytes");
        assert!(ledger.positions.known.len() < 40, "{}", ledger.positions.known.len());
    }

    #[test]
    fn how_much_a_follower_lacks_is_known_up_to_a_limit() {
        let policy = SnapshotPolicy { lag_bytes: 100_000, ..KEEPS_NOTHING };
        let mut ledger = Ledger::new(policy, LogIndex(100), LogIndex(200), 10_000);
        let lag = |ledger: &Ledger, index| ledger.lag(LogIndex(index), u64::MAX);
        assert_eq!((lag(&ledger, 99), lag(&ledger, 100)), (None, Some(10_000)));
        assert_eq!((lag(&ledger, 199), lag(&ledger, 200)), (Some(10_000), Some(0)), "never too little");
        (201..=10_000).for_each(|index| ledger.applied(LogIndex(index), 100));
        for (index, lacks) in [(9990, 1000), (9500, 50_000), (9010, 99_000)] {
            let found = lag(&ledger, index).expect("not too much");
            assert!((lacks..lacks + 1000).contains(&found), "{found} bytes behind {index}");
        }
        assert_eq!((lag(&ledger, 8990), lag(&ledger, 200)), (None, None), "too much");
        assert!(ledger.far_positions.known.len() < 300, "{}", ledger.far_positions.known.len());
        ledger.restored(LogIndex(20_000));
        assert_eq!((lag(&ledger, 10_000), lag(&ledger, 20_000)), (None, Some(0)));
    }

    #[test]
    fn a_snapshot_is_better_than_twice_as_much_log_or_too_many_entries() {
        let policy = SnapshotPolicy { lag_bytes: 100_000, ..KEEPS_NOTHING };
        let mut ledger = Ledger::new(policy, LogIndex::ZERO, LogIndex::ZERO, 0);
        ledger.applied(LogIndex(10), 1000);
        ledger.demand();
        ledger.sized();
        assert_eq!((ledger.lag(LogIndex::ZERO, 500), ledger.lag(LogIndex::ZERO, 499)), (Some(1000), None));
        ledger.applied(LogIndex(20), 1000);
        ledger.demand();
        assert_eq!(ledger.lag(LogIndex::ZERO, 500), Some(2000), "by now the state has grown, too");
        ledger.sized();
        assert_eq!(ledger.lag(LogIndex::ZERO, 500), None, "it has not");
        ledger.policy.bytes = 1000;
        assert_eq!((ledger.lag(LogIndex::ZERO, 1), ledger.lag(LogIndex(10), 1)), (None, Some(1000)));
        ledger.policy.bytes = 0;
        assert_eq!(ledger.lag(LogIndex::ZERO, 1), None);
        ledger.applied(LogIndex(MAX_LAG_ENTRIES), 0);
        assert!(ledger.lag(LogIndex::ZERO, 1000).is_some());
        ledger.applied(LogIndex(MAX_LAG_ENTRIES + 1), 0);
        assert_eq!(ledger.lag(LogIndex::ZERO, 1000), None);
    }

    #[test]
    fn after_a_start_only_entries_are_counted_until_positions_are_known() {
        let policy = SnapshotPolicy { entries: 100, keep_entries: 30, keep_bytes: 1000, ..KEEPS_NOTHING };
        let mut ledger = Ledger::new(policy, LogIndex(1000), LogIndex(1090), 900);
        assert!(!ledger.is_due(0));
        ledger.applied(LogIndex(1100), 50);
        assert!(ledger.is_due(0));
        assert_eq!(ledger.compact(LogIndex(1100)), Some(LogIndex(1070)));
    }
}
