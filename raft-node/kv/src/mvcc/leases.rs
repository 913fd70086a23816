//! What the commands and queries of leases do to the store, and to the [leases in memory](Leases).

use std::ops::ControlFlow::Continue;
use std::time::Instant;

use bytes::Bytes;
use raft_core::LogId;

use super::{Mvcc, Stop};
use crate::backend::{Backend, Reach, Tag};
use crate::base::error::KvError;
use crate::commands;
use crate::commands::{Failure, Leases, MAX_REPLY, MAX_TTL, MIN_TTL, change_bytes};

/// The first byte of a lease's key under [`Tag::Meta`].
pub(super) const LEASE_KEY: u8 = b'l';

/// A lease's key and value under [`Tag::Meta`].
pub(crate) fn encode_lease(id: i64, ttl: i64, renewed: u64) -> (Vec<u8>, Vec<u8>) {
    ([&[LEASE_KEY][..], &id.to_be_bytes()].concat(), [ttl.to_be_bytes(), renewed.to_be_bytes()].concat())
}

/// The id and the time to live, if this key under [`Tag::Meta`] is a lease's.
pub(crate) fn decode_lease(key: &[u8], value: &[u8]) -> Option<(i64, i64)> {
    let id = key.strip_prefix(&[LEASE_KEY])?.try_into().ok()?;
    Some((i64::from_be_bytes(id), i64::from_be_bytes(*value.first_chunk()?)))
}

/// Returns `false` if the bytes are no lease.
pub(super) fn load_lease(leases: &mut Leases, id: &[u8], value: &[u8]) -> bool {
    let (Ok(id), ([ttl, renewed], [])) = (id.try_into(), value.as_chunks()) else { return false };
    let ttl = i64::from_be_bytes(*ttl);
    let is_valid = (MIN_TTL..=MAX_TTL).contains(&ttl);
    if is_valid {
        leases.set(i64::from_be_bytes(id), ttl, u64::from_be_bytes(*renewed), Instant::now());
    }
    is_valid
}

impl Mvcc {
    /// Begins the time to live anew, and returns it.
    pub(super) fn set_lease(&self, backend: &mut Backend, id: i64, ttl: i64, at: LogId) -> i64 {
        self.monitor.leases().set(id, ttl, at.index.0, Instant::now());
        let (key, value) = encode_lease(id, ttl, at.index.0);
        backend.set_tagged(Tag::Meta, &key, Some(value));
        ttl
    }

    pub(super) fn renew(&self, backend: &mut Backend, id: i64, at: LogId) -> i64 {
        let ttl = self.monitor.leases().ttl(id);
        ttl.map_or(0, |ttl| self.set_lease(backend, id, ttl, at))
    }

    pub(super) fn revoke(&mut self, backend: &mut Backend, id: i64) -> Result<(), Stop> {
        if !self.monitor.leases().remove(id) {
            return Err(Failure::LeaseNotFound.into());
        }
        backend.set_tagged(Tag::Meta, &encode_lease(id, 0, 0).0, None);
        self.changes = 0;
        for key in keys_of(backend, id)? {
            let stored = backend.stored(&key)?.ok_or_else(|| backend.damaged("a key of a lease is missing"))?;
            self.change(backend, &key, Some(&stored), None)?;
            self.monitor.count_delete();
        }
        Ok(())
    }

    /// A renewal that the proposer has not seen comes first. So a deposed leader revokes nothing that lives.
    pub(super) fn expire(&mut self, backend: &mut Backend, leases: &[(i64, u64)]) -> Result<(), Stop> {
        for &(id, renewed) in leases {
            if self.monitor.leases().renewed(id) == Some(renewed) {
                self.revoke(backend, id)?;
            }
        }
        Ok(())
    }

    pub(super) fn lease(&self, backend: &Backend, id: i64, with_keys: bool) -> Result<Option<commands::Lease>, Stop> {
        let leases = self.monitor.leases();
        let Some((ttl, remaining)) = leases.ttl(id).zip(leases.remaining(id, Instant::now())) else { return Ok(None) };
        drop(leases);
        let keys = if with_keys { keys_of(backend, id)? } else { Vec::new() };
        if keys.iter().map(|key| key.len() + size_of::<u16>()).sum::<usize>() > MAX_REPLY {
            return Err(Failure::ReplyTooLarge.into());
        }
        Ok(Some(commands::Lease { ttl, remaining, keys }))
    }
}

/// The first key of a lease under [`Tag::Leased`], and that of the next lease.
pub(super) fn bounds_of_lease(lease: i64) -> ([u8; 8], Option<[u8; 8]>) {
    (lease.to_be_bytes(), lease.cast_unsigned().checked_add(1).map(u64::to_be_bytes))
}

fn keys_of(backend: &Backend, lease: i64) -> Result<Vec<Bytes>, KvError> {
    let (start, end) = bounds_of_lease(lease);
    let mut keys = Vec::new();
    backend.walk_tag::<()>(Tag::Leased, (&start, end.as_ref().map(|end| &end[..])), Reach::Disk, |name, _| {
        keys.extend(name.strip_prefix(&start).map(Bytes::copy_from_slice));
        Ok(Continue(()))
    })?;
    Ok(keys)
}

/// Finds out how large the leases are. That is not stored, so it reads each of their keys.
pub(super) fn load_lease_sizes(backend: &Backend, leases: &mut Leases) -> Result<(), KvError> {
    backend.walk_tag::<()>(Tag::Leased, (&[], None), Reach::Disk, |name, _| {
        if let Some((id, key)) = name.split_first_chunk()
            && let Some(record) = backend.decode(backend.flushed_record(key)?.as_deref())?
        {
            leases.attach(i64::from_be_bytes(*id), change_bytes(key.len(), record.inline_value().len()));
        }
        Ok(Continue(()))
    })?;
    Ok(())
}
