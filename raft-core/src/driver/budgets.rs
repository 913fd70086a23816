//! Limits that all groups of a node have together.

use std::collections::BTreeMap;

use super::Driver;
use super::lane::FollowerLane;
use crate::flow::Need;
use crate::types::{GroupId, Instant, NodeId};

/// Keeps the groups of a node, all together, to the memory and the catch-up rate of about one.
///
/// The limits of a [`Config`](crate::Config) hold for one group. But when a node is away, it is missed in all its groups
/// at once: a thousand groups would keep 32 GiB of entries in memory for it, and each would send its own at full speed
/// when it is back. With budgets:
///
/// - **Cached entries** have one limit. A group may use whatever the others leave free, and always an equal share. It
///   gives back what is too much in its next turns; until all have, the sum may be up to twice the limit. Entries that
///   are not applied yet count, but are not dropped.
/// - **Committed entries go to a follower by permit.** All groups share one window and one throttle for it. Their size
///   and rate are those of the group whose turn it is, and the throttle begins when the follower lacks much in all groups
///   together. Groups in which commits or a transfer of leadership wait for the follower go first, then those that lack
///   least. If the follower falls silent in one group, what that has under way takes up the window until the group's
///   election timeout is over.
/// - **A node sends at a fixed share of the catch-up rate**: divided by the number of the group's members less one. So a
///   follower gets no more than that rate even if all its peers lead some of its groups.
///
/// # Use
///
/// 1. Call [`look`](Self::look) whenever a group's [turns](Driver::turn) are over.
/// 2. Hand each [`next_permit`](Self::next_permit) to its group, give that group its turns, and look at it again. Do so
///    after each look, or after many, and at the [`deadline`](Self::deadline).
/// 3. Call [`forget`](Self::forget) when a group ends.
///
/// From the first look on, a follower that is behind in that group catches up in no other way.
///
/// ```
/// use std::collections::BTreeMap;
///
/// use raft_core::driver::{Budgets, Driver, Ports};
/// use raft_core::{GroupId, Instant};
///
/// type Groups<P> = BTreeMap<GroupId, Driver<<P as Ports>::Proposer, <P as Ports>::Reader>>;
///
/// /// Carries out what follows from the input of one group.
/// fn follow_up<P: Ports>(now: Instant, id: GroupId, groups: &mut Groups<P>, budgets: &mut Budgets, ports: &mut P) {
///     let mut next = Some((id, None));
///     while let Some((id, permit)) = next {
///         let driver = groups.get_mut(&id).expect("a group that has ended was forgotten");
///         permit.into_iter().for_each(|permit| driver.permit(permit));
///         while driver.turn(now, ports) {}
///         budgets.look(now, id, driver);
///         next = budgets.next_permit(now).map(|permit| (permit.group(), Some(permit)));
///     }
/// }
/// ```
#[derive(Debug)]
pub struct Budgets {
    max_cached_bytes: usize,
    /// Sum of [`Account::cached`] of all groups.
    cached: usize,
    groups: usize,
    /// For the followers that some group has a part in.
    lanes: BTreeMap<NodeId, FollowerLane>,
}

/// What the budgets know of one group. Its driver keeps it, where it is at hand in each turn.
#[derive(Debug, Default)]
pub(super) struct Account {
    /// Bytes of memory for its cached entries, as of the last look.
    cached: usize,
    /// It has a part in some lane.
    is_listed: bool,
}

/// Lets a group send one append of committed entries. See [`Budgets`].
#[derive(Debug)]
#[must_use = "the group waits for it"]
pub struct Permit {
    group: GroupId,
    follower: NodeId,
    bytes: usize,
    at: Instant,
}

impl Permit {
    /// The group that it is for: see [`Driver::permit`].
    pub fn group(&self) -> GroupId {
        self.group
    }
}

impl Budgets {
    /// Budgets for groups that may have `max_cached_bytes` of memory for entries in all.
    pub fn new(max_cached_bytes: usize) -> Self {
        Budgets { max_cached_bytes, cached: 0, groups: 0, lanes: BTreeMap::new() }
    }

    /// Bytes of memory that the groups' cached entries take; approximate.
    pub fn cached_bytes(&self) -> usize {
        self.cached
    }

    /// Looks at a group whose [`Driver::turn`] has found nothing more to do. Drops entries from its memory, if the groups
    /// have too many.
    #[inline]
    pub fn look<P, R>(&mut self, now: Instant, group: GroupId, driver: &mut Driver<P, R>) {
        let Driver { core, account, .. } = driver;
        self.groups += usize::from(!core.shares());
        let others = self.cached - account.cached;
        core.share_cache(self.max_cached_bytes / self.groups, self.max_cached_bytes.saturating_sub(others));
        account.cached = core.cached_bytes();
        self.cached = others + account.cached;
        if account.is_listed || core.has_needs() {
            self.note_needs(now, group, driver);
        }
    }

    /// The next permit, if one can be given now.
    pub fn next_permit(&mut self, now: Instant) -> Option<Permit> {
        self.lanes.iter_mut().find_map(|(&follower, lane)| {
            let (group, bytes) = lane.next(now)?;
            Some(Permit { group, follower, bytes, at: now })
        })
    }

    /// When to ask for the [`next_permit`](Self::next_permit) at the latest; [`Instant::NEVER`] if none waits for the
    /// time. Ask again after every other call.
    pub fn deadline(&self) -> Instant {
        self.lanes.values().map(FollowerLane::ready_at).min().unwrap_or(Instant::NEVER)
    }

    /// Forgets a group that ends. Its driver must not be looked at again.
    pub fn forget<P, R>(&mut self, group: GroupId, driver: &mut Driver<P, R>) {
        self.groups -= usize::from(driver.core.stop_sharing());
        self.cached -= std::mem::take(&mut driver.account).cached;
        self.leave_lanes(group, |_| false);
    }

    /// Checks that the budgets agree with these `groups`, which are all that have not ended. For tests and simulation.
    ///
    /// Each group must have been looked at since its last input or permit.
    ///
    /// # Panics
    /// When they do not, which is a bug in this crate.
    pub fn check_invariants<'a, P: 'a, R: 'a>(&self, groups: impl IntoIterator<Item = (GroupId, &'a Driver<P, R>)>) {
        let (mut count, mut cached, mut claims) = (0, 0, 0);
        for (group, Driver { core, account, .. }) in groups {
            assert_eq!(account.cached, core.cached_bytes(), "memory of group {group}");
            let has_claim = |(follower, need): &(NodeId, Need)| {
                let has_claim = self.lanes.get(follower).is_some_and(|lane| lane.check_claim(group, need));
                assert!(has_claim || need.wants.is_none(), "nobody serves {follower} in group {group}: {need:?}");
                has_claim
            };
            let own = core.needs().filter(has_claim).count();
            assert_eq!(account.is_listed, own > 0, "group {group}: {self:?}");
            (count, cached, claims) = (count + 1, cached + account.cached, claims + own);
        }
        assert_eq!((self.groups, self.cached), (count, cached), "groups and their memory");
        assert_eq!(
            self.lanes.values().map(FollowerLane::check).sum::<usize>(),
            claims,
            "a claim is nobody's: {self:?}"
        );
    }

    #[cold]
    fn note_needs<P, R>(&mut self, now: Instant, group: GroupId, driver: &mut Driver<P, R>) {
        let Driver { core, account, .. } = driver;
        account.is_listed = false;
        for (follower, need) in core.needs() {
            let lane = if need.lacks > 0 {
                Some(self.lanes.entry(follower).or_default())
            } else {
                self.lanes.get_mut(&follower)
            };
            account.is_listed |= lane.is_some_and(|lane| lane.note(now, group, need));
        }
        core.settle_needs();
        // The group may have lost a member, or its leadership.
        self.leave_lanes(group, |follower| core.has_follower(follower));
    }

    /// Takes a group out of the lanes to all followers that it does not have, and drops lanes that are empty.
    fn leave_lanes(&mut self, group: GroupId, mut has: impl FnMut(NodeId) -> bool) {
        self.lanes.retain(|&follower, lane| {
            if !has(follower) {
                lane.forget(group);
            }
            !lane.is_empty()
        });
    }
}

impl<P, R> Driver<P, R> {
    /// Takes in a permit for this group. Its append leaves with the next turn, or when its entries have been read.
    #[expect(clippy::needless_pass_by_value, reason = "a permit is used once")]
    pub fn permit(&mut self, permit: Permit) {
        self.core.permit(permit.at, permit.follower, permit.bytes);
    }
}
