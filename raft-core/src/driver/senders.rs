//! Finds out which other nodes send old entries to a follower at the same time as this one, so that all of them together
//! keep to one catch-up rate.
//!
//! No message says so. But this node follows in groups that the others lead, and their heartbeats carry the index after
//! which [some member needs the log](crate::Raft::needed_after). If that index lies far back *and advances*, their leader is
//! bringing a member up to date.
//!
//! The index does not say which member, so there are two ways to err:
//!
//! - While another member of those groups is away and lacks more, the index stands still. Each leader then sends at the
//!   whole rate, as do leaders that have no group in common.
//! - While another member catches up in those groups, or is always an election timeout late there, this node sends only its
//!   share, even if nobody else serves its follower.
//!
//! Nor does it say how much the others send: the shares are equal.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::lag::Lag;
use crate::membership::Membership;
use crate::raft::Raft;
use crate::types::{Instant, LogIndex, NodeId};

/// A leader counts as a sender for so many heartbeat intervals after the last advance.
const INTERVALS: u32 = 4;

/// Watches, in a group in which this server follows, the member that lacks most.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// As of the last look.
    needed_after: LogIndex,
    lag: Lag,
}

/// A node that sends old entries to some member, and until when that is to be assumed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    id: NodeId,
    until: Instant,
}

impl Sender {
    /// Whether the member that it serves in a group with these `members` may be this `follower`.
    pub(super) fn may_serve(self, follower: NodeId, members: &Membership) -> bool {
        follower != self.id && members.contains(follower)
    }
}

impl Watch {
    /// The group's leader, if that is another server, and a member that was far behind has advanced since the last look.
    ///
    /// Far behind is a member that lacks what was committed an election timeout ago. Round trips and the other servers'
    /// heartbeat intervals are shorter than that.
    pub(super) fn look(&mut self, now: Instant, core: &Raft) -> Option<Sender> {
        let id = core.leader().filter(|_| !core.is_leader())?;
        let has_advanced = self.advances(now, core.config.election_timeout, core.needed_after, core.log.commit);
        has_advanced.then(|| Sender { id, until: now + core.config.heartbeat_interval.saturating_mul(INTERVALS) })
    }

    fn advances(&mut self, now: Instant, limit: Duration, needed_after: LogIndex, commit: LogIndex) -> bool {
        // What counts is where the member was before: it may get all that it lacks between two heartbeats.
        let before = std::mem::replace(&mut self.needed_after, needed_after);
        self.lag.is_over(limit, now, (commit, before), commit) && needed_after > before
    }
}

/// The other nodes that send old entries to one follower.
#[derive(Debug, Default)]
pub(super) struct Senders(BTreeMap<NodeId, Instant>);

impl Senders {
    pub(super) fn note(&mut self, Sender { id, until }: Sender) {
        let known = self.0.entry(id).or_default();
        *known = until.max(*known);
    }

    /// This node's part of a `rate` for all. It is not zero.
    pub(super) fn share(&mut self, now: Instant, rate: usize) -> usize {
        self.0.retain(|_, until| now < *until);
        (rate / (self.0.len() + 1)).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(400);

    /// The heartbeats, 100 ms apart and numbered from 1, at which an advance is seen. Ten entries are committed between two.
    fn advances(needed_after: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut watch = Watch::default();
        let mut look = |beat: u64| {
            watch.advances(Instant::from_millis(100 * beat), LIMIT, LogIndex(needed_after(beat)), LogIndex(10 * beat))
        };
        (1..=40).filter(|beat| look(*beat)).collect()
    }

    #[test]
    fn members_that_keep_up_with_a_busy_group_are_not_catching_up() {
        assert_eq!(advances(|beat| 10 * beat), [0; 0]);
        assert_eq!(advances(|beat| 10 * beat - 10), [0; 0], "a heartbeat interval late");
    }

    #[test]
    fn a_member_that_is_away_is_not_catching_up() {
        assert_eq!(advances(|beat| 10 * beat.min(5)), [0; 0]);
    }

    #[test]
    fn a_member_that_gets_everything_between_two_heartbeats_is_seen() {
        assert_eq!(advances(|beat| if beat < 20 { 0 } else { 10 * beat })[0], 20);
    }

    #[test]
    fn a_member_that_catches_up_is_seen_at_each_heartbeat_and_soon_afterwards_no_more() {
        // It begins at the 21st, and has everything at the 30th.
        let seen = advances(|beat| (30 * beat.saturating_sub(20)).min(10 * beat));
        assert_eq!(seen[..10], (21..=30).collect::<Vec<_>>());
        assert!(seen.iter().all(|beat| *beat <= 33), "{seen:?}");
    }

    #[test]
    fn a_leader_serves_only_the_other_members_of_its_group() {
        let (sender, members) =
            (Sender { id: NodeId(2), until: Instant(0) }, Membership::of_voters([1, 2, 3].map(NodeId)));
        assert_eq!([2, 3, 4].map(|id| sender.may_serve(NodeId(id), &members)), [false, true, false]);
    }

    #[test]
    fn each_sender_counts_once_and_until_its_latest_time() {
        let mut senders = Senders::default();
        for (id, until) in [(2, 300), (3, 200), (2, 100)] {
            senders.note(Sender { id: NodeId(id), until: Instant::from_millis(until) });
        }
        assert_eq!(senders.share(Instant(0), 2), 1, "a rate of zero would never end");
        assert_eq!([150, 250, 350].map(|now| senders.share(Instant::from_millis(now), 60)), [20, 30, 60]);
    }
}
