//! The way to one follower, shared by all groups in which it lacks committed entries: which group sends next, and when.
//!
//! The lane owns the follower's [`Throttle`], and applies it to the sum of all groups. Those that wait for the
//! follower go first, and are not throttled. Otherwise the one that lacks least does: it is soonest back in its quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::flow::{Need, PermitState, Sender, Throttle, Urgency};
use crate::types::{GroupId, Instant, LogIndex};

/// When the follower is back in one group, it is expected in the others for so long: a node opens one after the other.
/// Meanwhile what it lacks in those counts, too, or the first ones would be sent at full speed.
const EXPECTED_FOR: Duration = Duration::from_secs(1);

/// A group's place in the queue, with the bytes that it lacks.
type Rank = (Urgency, usize, GroupId);

/// Invariants: `queue` has the rank of each claim that wants a permit and has none; `total` is the sum of the claims.
#[derive(Debug, Default)]
pub(super) struct FollowerLane {
    claims: BTreeMap<GroupId, Claim>,
    queue: BTreeSet<Rank>,
    total: Total,
    throttle: Throttle,
    /// See [`EXPECTED_FOR`].
    expected_until: Instant,
    /// Highest [`Need::cache`] of the throttled groups that have had a part.
    cache: usize,
}

/// Bytes of one claim, or of all. Wider than the parts, which may be estimates of any size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Total {
    /// In groups in which the follower answers, and in the others.
    lacks: u128,
    absent: u128,
    /// Permitted, and not acknowledged.
    under_way: u128,
    /// Committed in a second, where it answers.
    commit_rate: u128,
}

/// One group's part in a lane.
#[derive(Debug)]
struct Claim {
    need: Need,
    /// The permit that it has not used yet.
    grant: Option<Grant>,
    /// Appends that had a permit, and are not acknowledged.
    sent: Vec<SentAppend>,
}

#[derive(Clone, Copy, Debug)]
struct Grant {
    bytes: usize,
    /// The rate by which it has held up the next one, if it was throttled.
    rate: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct SentAppend {
    last: LogIndex,
    bytes: usize,
    at: Instant,
}

fn narrow(bytes: u128) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

impl Claim {
    fn rank(&self, group: GroupId) -> Option<Rank> {
        (self.need.wants.is_some() && self.grant.is_none()).then_some((self.need.urgency, self.need.lacks, group))
    }

    fn total(&self) -> Total {
        let under_way = self.grant.iter().map(|grant| grant.bytes).chain(self.sent.iter().map(|sent| sent.bytes));
        let under_way = under_way.map(|bytes| bytes as u128).sum();
        let (lacks, commit_rate) = (self.need.lacks as u128, u128::from(self.need.sender.commit_rate));
        if self.need.is_there {
            Total { lacks, absent: 0, under_way, commit_rate }
        } else {
            Total { lacks: 0, absent: lacks, under_way, commit_rate: 0 }
        }
    }
}

impl FollowerLane {
    pub(super) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Takes in a group's report. Returns whether the group has a part in this lane now.
    pub(super) fn note(&mut self, now: Instant, group: GroupId, need: Need) -> bool {
        let mut claim = self.take(group).unwrap_or(Claim { need, grant: None, sent: Vec::new() });
        if need.is_there && !claim.need.is_there {
            self.expected_until = now + EXPECTED_FOR;
        }
        if claim.need.is_there && !need.is_there {
            self.throttle.limit = None;
        }
        self.throttle.limit = need.limit.or(self.throttle.limit);
        claim.need = need;
        self.settle_grant(now, &mut claim);
        self.settle_sent(now, &mut claim);
        let stays = need.lacks > 0 || claim.grant.is_some() || !claim.sent.is_empty();
        if stays {
            self.put(group, claim);
        }
        let is_throttled = need.lacks > 0 && need.urgency == Urgency::Throttled;
        if is_throttled {
            self.cache = self.cache.max(need.cache);
        }
        let lacks = self.total.lacks + if now < self.expected_until { self.total.absent } else { 0 };
        if lacks == 0 {
            self.throttle.limit = None;
        }
        self.throttle.update(narrow(lacks), self.cache, is_throttled.then(|| self.sender(&need)));
        stays
    }

    /// Forgets a group, and whatever it has under way.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.take(group);
    }

    /// When the next permit can be given, unless a group reports something before.
    pub(super) fn ready_at(&self) -> Instant {
        let Some((_, need)) = self.first() else { return Instant::NEVER };
        if need.urgency == Urgency::Throttled && self.throttle.is_active() {
            return self.throttle.ready_at(narrow(self.total.under_way), need.sender.window);
        }
        // What clients write in a second, so that a slow or distant follower keeps up.
        let window = self.total.commit_rate.max(need.sender.window as u128);
        if self.total.under_way < window { Instant(0) } else { Instant::NEVER }
    }

    /// The group that may send an append now, and the most bytes for it.
    pub(super) fn next(&mut self, now: Instant) -> Option<(GroupId, usize)> {
        let at = self.ready_at();
        let (group, need) = self.first().filter(|_| at <= now && at < Instant::NEVER)?;
        let mut grant = Grant { bytes: need.wants?, rate: None };
        if need.urgency == Urgency::Throttled {
            let sender = self.sender(&need);
            grant.bytes = grant.bytes.min(self.throttle.append_bytes(sender));
            grant.rate = self.throttle.sent(now, grant.bytes, narrow(self.total.under_way), sender);
        }
        let claim = self.take(group)?;
        self.put(group, Claim { grant: Some(grant), ..claim });
        Some((group, grant.bytes))
    }

    /// Panics when an invariant is broken, or nobody needs the lane. Returns the number of claims.
    pub(super) fn check(&self) -> usize {
        let ranks = self.claims.iter().filter_map(|(group, claim)| claim.rank(*group));
        assert_eq!(self.queue, ranks.collect(), "{self:?}");
        let sum = |part: fn(Total) -> u128| self.claims.values().map(Claim::total).map(part).sum();
        let (lacks, absent) = (sum(|total| total.lacks), sum(|total| total.absent));
        let (under_way, commit_rate) = (sum(|total| total.under_way), sum(|total| total.commit_rate));
        assert_eq!(self.total, Total { lacks, absent, under_way, commit_rate }, "{self:?}");
        self.throttle.check();
        assert!(!self.is_empty(), "{self:?}");
        self.claims.len()
    }

    /// Panics when a group's claim does not fit what it would report now. Returns whether it has one.
    pub(super) fn check_claim(&self, group: GroupId, need: &Need) -> bool {
        let Some(claim) = self.claims.get(&group) else { return false };
        let is_granted = matches!(need.permit, PermitState::Granted(_));
        assert_eq!(claim.grant.is_some(), is_granted, "a permit that only one side knows: {claim:?} {need:?}");
        let is_in_flight = |sent: &SentAppend| need.match_index < sent.last && sent.last < need.next_index;
        assert!(claim.sent.iter().all(is_in_flight), "the window is taken in vain: {claim:?} {need:?}");
        assert!(is_granted || need.wants.is_none() || claim.rank(group).is_some(), "not queued: {claim:?} {need:?}");
        true
    }

    fn first(&self) -> Option<(GroupId, Need)> {
        let (.., group) = self.queue.first()?;
        Some((*group, self.claims.get(group)?.need))
    }

    /// The group's settings, with what all groups commit.
    fn sender(&self, need: &Need) -> Sender {
        Sender { commit_rate: narrow(self.total.commit_rate) as u64, ..need.sender }
    }

    /// Replaces a permit that is used or void by what was sent.
    fn settle_grant(&mut self, now: Instant, claim: &mut Claim) {
        let bytes = match claim.need.permit {
            PermitState::Granted(_) => return,
            PermitState::Used { last, bytes } => {
                claim.sent.push(SentAppend { last, bytes, at: now });
                bytes
            }
            PermitState::None => 0,
        };
        if let Some(Grant { bytes: granted, rate: Some(rate) }) = claim.grant.take() {
            self.throttle.correct(granted, bytes, rate);
        }
    }

    /// Forgets the appends that were acknowledged, or count as lost.
    fn settle_sent(&mut self, now: Instant, claim: &mut Claim) {
        let Need { match_index, next_index, is_there, .. } = claim.need;
        claim.sent.retain(|sent| {
            let (is_acked, is_lost) = (sent.last <= match_index, !is_there || sent.last >= next_index);
            if is_acked {
                self.throttle.acked(now, sent.at, sent.bytes);
            } else if is_lost {
                self.throttle.lost();
            }
            !is_acked && !is_lost
        });
    }

    fn take(&mut self, group: GroupId) -> Option<Claim> {
        let claim = self.claims.remove(&group)?;
        if let Some(rank) = claim.rank(group) {
            self.queue.remove(&rank);
        }
        let Total { lacks, absent, under_way, commit_rate } = claim.total();
        self.total.lacks -= lacks;
        self.total.absent -= absent;
        self.total.under_way -= under_way;
        self.total.commit_rate -= commit_rate;
        Some(claim)
    }

    fn put(&mut self, group: GroupId, claim: Claim) {
        self.queue.extend(claim.rank(group));
        let Total { lacks, absent, under_way, commit_rate } = claim.total();
        self.total.lacks += lacks;
        self.total.absent += absent;
        self.total.under_way += under_way;
        self.total.commit_rate += commit_rate;
        self.claims.insert(group, claim);
    }
}
