//! Holds entries in a leader's log for followers that are getting a snapshot.
//!
//! A follower that has been restored from a snapshot continues with the entry after it. If the leader's log no longer
//! reached back that far, the follower would need another snapshot; and if the log is always compacted faster than a
//! snapshot gets across, this would never end. So the entries after a snapshot are held from the moment when it is
//! asked for until the follower has all entries that a compaction would remove. This has a limit: a follower that takes
//! too long must not fill the disk.

use std::collections::BTreeMap;

use raft_core::{FollowerStatus, LogIndex, NodeId};

/// The holds, by follower.
///
/// Invariant: while the log is held at an index, the clock of that hold (`since`) never restarts, neither by a retry
/// nor by a transfer to another follower.
#[derive(Debug, Default)]
pub(crate) struct Holds(BTreeMap<NodeId, Hold>);

#[derive(Debug)]
struct Hold {
    /// The follower will need the entries after this one.
    behind: LogIndex,
    /// Bytes that had been applied when the log began to be held there.
    since: u64,
    /// The same for when this follower first asked. The earlier of the two counts; only `since` is inherited.
    asked: u64,
    /// Epoch of the transfer. A failure that is reported for another epoch is ignored.
    epoch: u64,
    /// Whether the transfer broke off and has not been retried.
    failed: bool,
    /// Whether that was already so when the previous compaction was due.
    struck: bool,
}

/// A compaction that is due, or that was put off.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wish {
    /// The log begins after this entry.
    pub(crate) start: LogIndex,
    /// Last entry that is to be removed.
    pub(crate) wanted: LogIndex,
    /// Whether this compaction has just become due, as opposed to one that was put off before.
    pub(crate) is_new: bool,
    /// Bytes that have been applied so far.
    pub(crate) applied_bytes: u64,
    /// Most bytes that may be applied while the log is held for a follower.
    pub(crate) most_bytes: u64,
}

impl Holds {
    /// Holds the entries after `behind` for the follower `to`. `applied_bytes` have been applied so far.
    pub(crate) fn begin(&mut self, to: NodeId, epoch: u64, behind: LogIndex, applied_bytes: u64) {
        // A place that is held already keeps its clock: otherwise two followers whose transfers fail in turn would hold
        // the log for ever.
        // A follower that moves on to a newer snapshot takes only its own clock along.
        let asked = self.0.get(&to).map_or(applied_bytes, |hold| hold.asked);
        let since =
            self.0.values().filter(|hold| hold.behind >= behind).map(|hold| hold.since).fold(applied_bytes, u64::min);
        self.0.insert(to, Hold { behind, since, asked, epoch, failed: false, struck: false });
    }

    /// The transfer to `to` broke off.
    pub(crate) fn failed(&mut self, to: NodeId, epoch: u64) {
        if let Some(hold) = self.0.get_mut(&to).filter(|hold| hold.epoch == epoch) {
            hold.failed = true;
        }
    }

    /// No snapshot could be made for `to`: no entry is of use to it, and the disk may need the room.
    pub(crate) fn end(&mut self, to: NodeId) {
        self.0.remove(&to);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the last entry that may be removed from the log for now.
    ///
    /// Drops the holds of followers that need nothing any more, or that need entries which the log no longer has. Only
    /// a leader has `followers`: on any other node all holds are dropped.
    pub(crate) fn limit(&mut self, wish: Wish, followers: &[FollowerStatus]) -> LogIndex {
        let mut limit = wish.wanted;
        self.0.retain(|id, hold| {
            let Some(follower) = followers.iter().find(|follower| follower.id == *id) else { return false };
            hold.behind = hold.behind.max(follower.match_index);
            // Both conditions are needed: after the transfer and before the follower is restored from the snapshot,
            // `follower.snapshot` is `None`, but the follower does not have the entries yet.
            let has_all = follower.snapshot.is_none() && follower.match_index >= wish.wanted;
            if has_all || hold.behind < wish.start {
                return false;
            }
            // A failed transfer loses its hold if it has not been retried when the next compaction becomes due: until
            // then the follower has time to come back. Further attempts at a compaction that was put off do not count.
            let gone = wish.is_new && hold.failed && hold.struck;
            hold.struck = if wish.is_new { hold.failed } else { hold.struck };
            if !gone && wish.applied_bytes.saturating_sub(hold.since.min(hold.asked)) <= wish.most_bytes {
                limit = limit.min(hold.behind);
            }
            true
        });
        // An expired hold stays as long as another one holds the log at the same place: otherwise its clock could
        // restart.
        self.0.retain(|_, hold| hold.behind >= limit);
        limit
    }
}

#[cfg(test)]
pub(super) mod tests {
    use raft_core::{Instant, MemberRole, SnapshotStatus};

    use super::*;

    pub(in crate::snapshot) fn follower(id: u64, at: u64, is_sent: bool) -> FollowerStatus {
        FollowerStatus {
            id: NodeId(id),
            member: MemberRole::Voter,
            match_index: LogIndex(at),
            next_index: LogIndex(at + 1),
            probing: false,
            inflight_appends: 0,
            inflight_bytes: 0,
            snapshot: is_sent.then_some(SnapshotStatus { at_least: LogIndex(1), since: Instant(0) }),
            missing_entries: 0,
            missing_bytes: 0,
            missing_is_exact: true,
            silent_for: std::time::Duration::ZERO,
        }
    }

    const WANTED: LogIndex = LogIndex(1000);

    /// A compaction that has just become due. The log is held until more than 100 bytes are applied.
    fn wish(applied_bytes: u64) -> Wish {
        Wish { start: LogIndex(5), wanted: WANTED, is_new: true, applied_bytes, most_bytes: 100 }
    }

    #[test]
    fn what_lies_behind_a_snapshot_stays_until_its_follower_has_it() {
        let mut holds = Holds::default();
        assert_eq!(holds.limit(wish(0), &[follower(2, 5, false)]), WANTED, "nobody needs anything");
        holds.begin(NodeId(2), 1, LogIndex(10), 0);
        assert_eq!(holds.limit(wish(50), &[follower(2, 0, true), follower(3, 7, false)]), LogIndex(10));
        // The file that is sent reaches further than the follower needs.
        holds.begin(NodeId(2), 1, LogIndex(300), 60);
        assert_eq!(holds.limit(wish(60), &[follower(2, 0, true)]), LogIndex(300));
        assert_eq!(holds.limit(wish(70), &[follower(2, 300, false)]), LogIndex(300), "it has taken it over");
        assert_eq!(holds.limit(wish(80), &[follower(2, 700, false)]), LogIndex(700), "it catches up");
        assert_eq!(holds.limit(wish(90), &[follower(2, 1000, false)]), WANTED);
        assert!(holds.is_empty());
    }

    #[test]
    fn a_follower_that_has_the_file_and_has_not_taken_it_over_is_waited_for() {
        let mut holds = Holds::default();
        holds.begin(NodeId(2), 1, LogIndex(1200), 0);
        // This compaction removes nothing that the follower needs, but the next one would: the hold stays.
        assert_eq!(holds.limit(wish(10), &[follower(2, 0, false)]), WANTED);
        let next = Wish { wanted: LogIndex(2000), ..wish(20) };
        assert_eq!(holds.limit(next, &[follower(2, 0, false)]), LogIndex(1200));
    }

    #[test]
    fn it_ends_with_the_limit_with_failures_and_with_the_leadership() {
        let sent = [follower(2, 0, true)];
        let held = || {
            let mut holds = Holds::default();
            holds.begin(NodeId(2), 1, LogIndex(10), 1000);
            holds
        };
        let mut long = held();
        // A retry does not restart the clock.
        long.begin(NodeId(2), 1, LogIndex(20), 1050);
        assert_eq!(long.limit(wish(1100), &sent), LogIndex(20));
        assert_eq!(long.limit(wish(1101), &sent), WANTED);
        assert!(long.is_empty());

        let mut broken = held();
        broken.failed(NodeId(2), 1);
        assert_eq!(broken.limit(wish(1000), &sent), LogIndex(10), "it may go on in a moment");
        broken.begin(NodeId(2), 2, LogIndex(20), 1000);
        // The failure of an older transfer is ignored.
        broken.failed(NodeId(2), 1);
        assert_eq!(broken.limit(wish(1000), &sent), LogIndex(20), "it goes on");
        broken.failed(NodeId(2), 2);
        assert_eq!(broken.limit(wish(1000), &sent), LogIndex(20));
        let again = Wish { is_new: false, ..wish(1000) };
        assert_eq!(held().limit(again, &sent), LogIndex(10));
        assert_eq!(broken.limit(again, &sent), LogIndex(20), "it was put off, and no other was due since");
        assert_eq!(broken.limit(wish(1000), &sent), WANTED, "twice in a row");

        let mut tried = held();
        for epoch in 1..=3 {
            tried.begin(NodeId(2), epoch, LogIndex(10), 1000);
            tried.failed(NodeId(2), epoch);
            assert_eq!(tried.limit(wish(1000), &sent), LogIndex(10), "it is tried again each time");
        }

        assert_eq!(held().limit(wish(1000), &[]), WANTED, "another leads");
        assert_eq!(held().limit(wish(1000), &[follower(3, 0, true)]), WANTED, "it was removed");
        let gone = Wish { start: LogIndex(50), ..wish(1000) };
        assert_eq!(held().limit(gone, &sent), WANTED, "the log does not have it any more");
    }

    /// It asks for a snapshot of anything that is no longer in the log, and gets one of the present.
    #[test]
    fn a_new_snapshot_does_not_inherit_the_clock_of_an_older_one() {
        let both = [follower(2, 0, true), follower(3, 0, true)];
        for (movers, first) in [(&[3][..], 10), (&[2, 3], 900), (&[3, 2, 3], 900)] {
            let mut holds = Holds::default();
            holds.begin(NodeId(2), 1, LogIndex(10), 0);
            holds.begin(NodeId(3), 1, LogIndex(10), 90);
            for id in movers {
                holds.begin(NodeId(*id), 1, LogIndex(900), 95);
            }
            assert_eq!([100, 101, 190, 191].map(|now| holds.limit(wish(now), &both).0), [first, 900, 900, 1000]);
        }
    }

    #[test]
    fn two_that_fail_in_turn_do_not_hold_the_log_for_ever() {
        let (mut holds, both) = (Holds::default(), [follower(2, 0, true), follower(3, 0, true)]);
        let ends = (0..1000).find(|round| {
            // Both followers are sent the same file as long as the log reaches back to it.
            let (now, id) = (round * 40, NodeId(2 + round % 2));
            holds.begin(id, 1, LogIndex(10), now);
            holds.limit(wish(now), &both) == WANTED
        });
        assert_eq!(ends, Some(3), "120 bytes after the first");
    }
}
