//! The leases that a node has in memory. Its store keeps them up to date, and as the leader it renews and ends them.
//!
//! A lease's time to live and its last logged renewal are replicated. Deadlines are not: each node sets them by its own
//! clock, when it hears of a renewal. That is after the client has asked for it, so no deadline is early.
//!
//! Each term gives a lease its time to live anew, or [`LONGEST_GRACE`] if that is less: without a leader nobody could
//! renew. So the next leader need not know of the renewals of leases that are no longer than that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::MIN_TTL;

/// In seconds.
const LONGEST_GRACE: i64 = 60;
/// What the files of a store grow by for good when a key is deleted, roughly. Its value only moves.
const GROWTH_PER_KEY: u64 = 64;

#[derive(Clone, Copy, Debug)]
struct LeaseTimer {
    ttl: i64,
    /// Index of the entry that has granted or last renewed it.
    renewed: u64,
    deadline: Instant,
    /// Its end may be in the log, so only an entry can renew it.
    is_ending: bool,
    /// Of its keys: see [`change_bytes`](super::change_bytes).
    bytes: u64,
}

impl LeaseTimer {
    fn grace(&self) -> i64 {
        self.ttl.min(LONGEST_GRACE)
    }
}

/// A lease that the leader may end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expired {
    pub(crate) id: i64,
    pub(crate) renewed: u64,
    pub(crate) bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Leases {
    all: BTreeMap<i64, LeaseTimer>,
    /// Grace, deadline and id. Leases whose grace lasts can be passed over together.
    by_deadline: BTreeSet<(i64, Instant, i64)>,
    /// Bytes and id of those that have keys.
    by_size: BTreeSet<(u64, i64)>,
    keys: u64,
    /// The term of the last entry that was applied, and when the first one of that term was.
    term: u64,
    term_began: Instant,
    /// No deadline is earlier.
    origin: Instant,
}

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(ttl.unsigned_abs())
}

impl Default for Leases {
    fn default() -> Self {
        let now = Instant::now();
        Leases {
            all: BTreeMap::new(),
            by_deadline: BTreeSet::new(),
            by_size: BTreeSet::new(),
            keys: 0,
            term: 0,
            term_began: now,
            origin: now,
        }
    }
}

/// For the store.
impl Leases {
    /// Grants a lease, or renews it by the entry at index `renewed`.
    pub(crate) fn set(&mut self, id: i64, ttl: i64, renewed: u64, now: Instant) {
        let bytes = self.bytes(id).unwrap_or(0);
        self.insert(id, LeaseTimer { ttl, renewed, deadline: now + seconds(ttl), is_ending: false, bytes });
    }

    fn insert(&mut self, id: i64, lease: LeaseTimer) {
        if let Some(old) = self.all.insert(id, lease) {
            self.by_deadline.remove(&(old.grace(), old.deadline, id));
        }
        self.by_deadline.insert((lease.grace(), lease.deadline, id));
    }

    /// Returns whether it existed.
    pub(crate) fn remove(&mut self, id: i64) -> bool {
        let Some(lease) = self.all.remove(&id) else { return false };
        self.by_deadline.remove(&(lease.grace(), lease.deadline, id));
        self.by_size.remove(&(lease.bytes, id));
        true
    }

    /// A key of so many bytes has got this lease.
    pub(crate) fn attach(&mut self, id: i64, bytes: u64) {
        self.keys += 1;
        self.resize(id, |size| size + bytes);
    }

    /// A key of so many bytes has lost this lease, which may have been removed already.
    pub(crate) fn detach(&mut self, id: i64, bytes: u64) {
        self.keys = self.keys.saturating_sub(1);
        self.resize(id, |size| size.saturating_sub(bytes));
    }

    fn resize(&mut self, id: i64, change: impl FnOnce(u64) -> u64) {
        let Some(lease) = self.all.get_mut(&id) else { return };
        self.by_size.remove(&(lease.bytes, id));
        lease.bytes = change(lease.bytes);
        if lease.bytes > 0 {
            self.by_size.insert((lease.bytes, id));
        }
    }

    /// An entry of this term was applied. If it is the first, its leader was elected before `now`.
    pub(crate) fn enter_term(&mut self, term: u64, now: impl FnOnce() -> Instant) {
        if term != self.term {
            self.term = term;
            self.term_began = now();
        }
    }

    pub(crate) fn ttl(&self, id: i64) -> Option<i64> {
        self.all.get(&id).map(|lease| lease.ttl)
    }

    pub(crate) fn renewed(&self, id: i64) -> Option<u64> {
        self.all.get(&id).map(|lease| lease.renewed)
    }

    /// The whole seconds that are left. Only the leader knows them.
    pub(crate) fn remaining(&self, id: i64, now: Instant) -> Option<i64> {
        let lease = self.all.get(&id)?;
        let end = lease.deadline.max(self.term_began + seconds(lease.grace()));
        Some(end.saturating_duration_since(now).as_secs().cast_signed())
    }

    pub(crate) fn bytes(&self, id: i64) -> Option<u64> {
        self.all.get(&id).map(|lease| lease.bytes)
    }

    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn ids(&self) -> Vec<i64> {
        self.all.keys().copied().collect()
    }

    /// The bytes of the largest lease.
    pub(crate) fn largest(&self) -> u64 {
        self.by_size.last().map_or(0, |(bytes, _)| *bytes)
    }

    /// Free bytes with which all leases can end, one after the other. Each end writes its values once more, and then
    /// frees the space that they had.
    pub(crate) fn reserve(&self) -> u64 {
        self.largest() + GROWTH_PER_KEY * self.keys
    }
}

/// For the leader.
impl Leases {
    /// Begins the time to live of these leases anew. Returns it for each, or 0 for one that does not exist. `None`: that
    /// may be told only after an entry has renewed them.
    pub(crate) fn renew(&mut self, ids: &[i64], now: Instant) -> Option<Vec<i64>> {
        let mut needs_entry = false;
        let mut ttls = Vec::with_capacity(ids.len());
        for &id in ids {
            let lease = self.all.get(&id).copied();
            ttls.push(lease.map_or(0, |lease| lease.ttl));
            let Some(lease) = lease else { continue };
            needs_entry |= lease.is_ending || lease.ttl > LONGEST_GRACE;
            if !lease.is_ending {
                self.insert(id, LeaseTimer { deadline: now + seconds(lease.ttl), ..lease });
            }
        }
        (!needs_entry).then_some(ttls)
    }

    /// The leases that the leader of `term` may end. There are none until it has applied an entry of that term.
    pub(crate) fn expired(&self, term: u64, now: Instant) -> impl Iterator<Item = Expired> {
        let has_passed = move |grace: &i64| term == self.term && self.term_began + seconds(*grace) <= now;
        let due = move |grace| self.by_deadline.range((grace, self.origin, i64::MIN)..=(grace, now, i64::MAX));
        (MIN_TTL..=LONGEST_GRACE).take_while(has_passed).flat_map(due).filter_map(|&(_, _, id)| {
            let LeaseTimer { renewed, bytes, .. } = *self.all.get(&id)?;
            Some(Expired { id, renewed, bytes })
        })
    }

    /// Must be called before the end of a lease is proposed.
    pub(crate) fn begin_to_end(&mut self, id: i64) {
        if let Some(lease) = self.all.get_mut(&id) {
            lease.is_ending = true;
        }
    }

    /// Lets a lease expire now, unless an entry renews it.
    pub(crate) fn cut_short(&mut self, id: i64, now: Instant) {
        if let Some(lease) = self.all.get(&id).copied() {
            self.insert(id, LeaseTimer { deadline: now, is_ending: true, ..lease });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::MAX_TTL;
    use super::*;

    /// Leases 1 to 3 of 5 s, 100 s and the longest time, in term 1; and the time so many seconds after their grant.
    fn three() -> (Leases, impl Fn(i64) -> Instant) {
        let mut leases = Leases::default();
        let begin = Instant::now();
        leases.enter_term(1, || begin);
        for (id, ttl) in [(1, 5), (2, 100), (3, MAX_TTL)] {
            leases.set(id, ttl, 10, begin);
        }
        (leases, move |after| begin + seconds(after))
    }

    fn expired(leases: &Leases, term: u64, now: Instant) -> Vec<i64> {
        leases.expired(term, now).map(|lease| lease.id).collect()
    }

    #[test]
    fn a_lease_expires_at_its_deadline_unless_the_leader_is_new() {
        let (mut leases, at) = three();
        assert_eq!([4, 5, 100].map(|now| expired(&leases, 1, at(now))), [vec![], vec![1], vec![1, 2]]);
        assert!(expired(&leases, 2, at(500)).is_empty(), "it has applied nothing of its term");
        leases.enter_term(2, || at(500));
        let found = [504, 505, 559, 560].map(|now| expired(&leases, 2, at(now)));
        assert_eq!(found, [vec![], vec![1], vec![1], vec![1, 2]]);
        assert_eq!([1, 2].map(|id| leases.remaining(id, at(501))), [Some(4), Some(59)]);
    }

    #[test]
    fn only_a_lease_that_the_next_leader_renews_anyway_needs_no_entry() {
        let (mut leases, at) = three();
        assert_eq!(leases.renew(&[1, 7], at(3)), Some(vec![5, 0]));
        assert_eq!([7, 8].map(|now| expired(&leases, 1, at(now))), [vec![], vec![1]]);
        assert_eq!(leases.renew(&[1, 2], at(4)), None);
        leases.set(4, LONGEST_GRACE, 11, at(4));
        leases.set(5, LONGEST_GRACE + 1, 12, at(4));
        assert_eq!([4, 5].map(|id| leases.renew(&[id], at(5)).is_some()), [true, false]);
    }

    #[test]
    fn once_its_end_is_proposed_only_an_entry_renews_a_lease() {
        let (mut leases, at) = three();
        leases.begin_to_end(1);
        assert_eq!(leases.renew(&[1], at(6)), None);
        leases.set(1, 5, 11, at(6));
        assert_eq!(leases.renew(&[1], at(7)), Some(vec![5]));
        leases.cut_short(1, at(8));
        assert_eq!((leases.renew(&[1], at(8)), expired(&leases, 1, at(8))), (None, vec![1]));
    }

    #[test]
    fn the_reserve_follows_the_largest_lease() {
        let (mut leases, at) = three();
        leases.attach(1, 1000);
        leases.attach(2, 700);
        leases.attach(2, 700);
        leases.set(2, 100, 11, at(1));
        assert_eq!(leases.reserve(), 1400 + 3 * GROWTH_PER_KEY);
        leases.remove(2);
        (0..2).for_each(|_| leases.detach(2, 700));
        assert_eq!(leases.reserve(), 1000 + GROWTH_PER_KEY);
    }
}
