//! Leases. Their time to live and their last renewal are replicated. Each node sets the deadlines by its own clock, when
//! it applies a renewal: that is after the client has asked for it, so no deadline is early.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::Continue;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::LogId;

use super::Stop;
use crate::kv::KvStore;
use crate::kv::db::layout::{LEASE_KEY, LEASED, META};
use crate::kv::db::open::KvError;
use crate::kv::history::{self, Failure, MAX_TTL, MIN_TTL};
use crate::kv::store::lookup::Reach;

/// A new leader leaves each lease its time to live, or so long if that is less: without a leader nobody could renew.
const LONGEST_GRACE: Duration = Duration::from_mins(1);
/// Most leases that expire by one entry.
const EXPIRED_AT_ONCE: usize = 256;

#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    ttl: i64,
    /// Index of the entry that has granted or last renewed it.
    renewed: u64,
    deadline: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Leases {
    all: BTreeMap<i64, Lease>,
    by_deadline: BTreeSet<(Instant, i64)>,
}

/// A lease's key and value under [`META`].
pub(crate) fn encode_lease(id: i64, ttl: i64, renewed: u64) -> (Vec<u8>, Vec<u8>) {
    ([&[LEASE_KEY][..], &id.to_be_bytes()].concat(), [ttl.to_be_bytes(), renewed.to_be_bytes()].concat())
}

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(ttl.unsigned_abs())
}

impl Leases {
    /// Returns `false` if the bytes are no lease.
    pub(super) fn load(&mut self, id: &[u8], value: &[u8]) -> bool {
        let (Ok(id), ([ttl, renewed], [])) = (id.try_into(), value.as_chunks()) else { return false };
        let ttl = i64::from_be_bytes(*ttl);
        let is_valid = (MIN_TTL..=MAX_TTL).contains(&ttl);
        if is_valid {
            self.set(i64::from_be_bytes(id), ttl, u64::from_be_bytes(*renewed), Instant::now());
        }
        is_valid
    }

    fn set(&mut self, id: i64, ttl: i64, renewed: u64, now: Instant) {
        self.remove(id);
        let deadline = now + seconds(ttl);
        self.all.insert(id, Lease { ttl, renewed, deadline });
        self.by_deadline.insert((deadline, id));
    }

    fn remove(&mut self, id: i64) -> bool {
        self.all.remove(&id).is_some_and(|lease| self.by_deadline.remove(&(lease.deadline, id)))
    }

    pub(super) fn get(&self, id: i64) -> Option<Lease> {
        self.all.get(&id).copied()
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn ids(&self) -> Vec<i64> {
        self.all.keys().copied().collect()
    }

    /// Some leases that a leader may end, each with its last renewal.
    pub(super) fn expired(&self, leading_for: Duration, now: Instant) -> Vec<(i64, u64)> {
        let due = self.by_deadline.range(..=(now, i64::MAX)).filter_map(|(_, id)| Some((*id, self.get(*id)?)));
        let expired = due.filter(|(_, lease)| leading_for >= seconds(lease.ttl).min(LONGEST_GRACE));
        expired.map(|(id, lease)| (id, lease.renewed)).take(EXPIRED_AT_ONCE).collect()
    }
}

impl KvStore {
    /// Begins the time to live anew, and returns it.
    pub(super) fn set_lease(&mut self, id: i64, ttl: i64, at: LogId) -> i64 {
        self.history.leases.set(id, ttl, at.index.0, Instant::now());
        let (key, value) = encode_lease(id, ttl, at.index.0);
        self.active.tagged.set(META, &key, Some(value));
        ttl
    }

    pub(super) fn renew(&mut self, id: i64, at: LogId) -> i64 {
        self.history.leases.get(id).map_or(0, |lease| self.set_lease(id, lease.ttl, at))
    }

    pub(super) fn revoke(&mut self, id: i64) -> Result<(), Stop> {
        if !self.history.leases.remove(id) {
            return Err(Failure::LeaseNotFound.into());
        }
        self.active.tagged.set(META, &encode_lease(id, 0, 0).0, None);
        self.history.changes = 0;
        for key in self.keys_of(id)? {
            let stored = self.stored(&key)?.ok_or_else(|| self.damaged("a key of a lease is missing"))?;
            self.change(&key, Some(&stored), None)?;
        }
        Ok(())
    }

    /// A renewal that the proposer has not seen comes first. So a deposed leader revokes nothing that lives.
    pub(super) fn expire(&mut self, leases: &[(i64, u64)]) -> Result<(), Stop> {
        for &(id, renewed) in leases {
            if self.history.leases.get(id).is_some_and(|lease| lease.renewed == renewed) {
                self.revoke(id)?;
            }
        }
        Ok(())
    }

    pub(super) fn lease(&self, id: i64, with_keys: bool) -> Result<Option<history::Lease>, Stop> {
        let Some(Lease { ttl, deadline, .. }) = self.history.leases.get(id) else { return Ok(None) };
        let remaining = deadline.saturating_duration_since(Instant::now()).as_secs().cast_signed();
        Ok(Some(history::Lease { ttl, remaining, keys: if with_keys { self.keys_of(id)? } else { Vec::new() } }))
    }

    fn keys_of(&self, lease: i64) -> Result<Vec<Bytes>, KvError> {
        let (start, end) = (lease.to_be_bytes(), lease.cast_unsigned().checked_add(1).map(u64::to_be_bytes));
        let mut keys = Vec::new();
        self.walk_tag::<()>(LEASED, (&start, end.as_ref().map(|end| &end[..])), Reach::Disk, |name, _| {
            keys.extend(name.strip_prefix(&start).map(Bytes::copy_from_slice));
            Ok(Continue(()))
        })?;
        Ok(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_expires_at_its_deadline_unless_the_leader_is_new() {
        let (mut leases, begin) = (Leases::default(), Instant::now());
        leases.set(1, 5, 10, begin);
        leases.set(2, 100, 11, begin);
        leases.set(3, MAX_TTL, 12, begin);
        let expired = |leases: &Leases, leading_for, now| leases.expired(seconds(leading_for), begin + seconds(now));
        assert_eq!(expired(&leases, 1000, 4), []);
        assert_eq!(expired(&leases, 1000, 5), [(1, 10)]);
        assert_eq!(expired(&leases, 4, 500), []);
        assert_eq!(expired(&leases, 59, 500), [(1, 10)]);
        assert_eq!(expired(&leases, 60, 500), [(1, 10), (2, 11)]);
        leases.set(1, 5, 13, begin + seconds(3));
        assert_eq!((expired(&leases, 1000, 7), expired(&leases, 1000, 8)), (vec![], vec![(1, 13)]));
    }
}
