//! The interpreter of transactions. It first chooses the branches and checks them, and only then changes anything.
//!
//! The verdict is the same on every node. Reads serve only the reply, so a node where nobody waits leaves them out.

use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;
use smallvec::SmallVec;

use super::scan::{Item, SLICE_KEYS};
use super::targets::Targets;
use super::work::Work;
use super::{Mvcc, Stop};
use crate::backend::{Backend, FEWEST_PRELOADED, Record, ValueLocation, Visited};
use crate::base::error::KvError;
use crate::commands::{
    Compare, Failure, Field, KEY_WORK, KeyRange, KeyValue, MAX_REPLY, MAX_WORK, Op, OpReply, Put, Range, RangeReply,
    Reading, SEARCH_WORK, Txn, TxnReply, change_bytes,
};

/// Most bytes of keys that a transaction compares, replaces and deletes. A separate value counts only if it is read. Every
/// node keeps the others in memory for a while, and writes them once more: so it is less while the disks are full.
pub(super) const MAX_TOUCHED: u64 = 256 << 20;
const MAX_TOUCHED_WHEN_FULL: u64 = 16 << 20;
/// The puts among so few operations do not count as touching their keys. Every version must agree on that.
const FEW_PUTS: usize = 16;
/// Most bytes of the replies of one batch of entries, beyond which only short ones are made.
const MAX_REPLIES: usize = 256 << 20;
const SHORT_REPLY: usize = 64 << 10;

/// The branches that a transaction takes.
#[derive(Default)]
struct Plan<'a> {
    /// The outcome of each transaction, in the order in which they begin.
    outcomes: SmallVec<bool, 8>,
    ops: SmallVec<&'a Op, 8>,
    touched: u64,
}

/// A transaction that has been checked, and how far it has been carried out.
struct Script<'a> {
    outcomes: std::slice::Iter<'a, bool>,
    targets: &'a Targets,
    writes_done: usize,
}

impl<'a> Script<'a> {
    /// The keys that the next write has found, with their records.
    fn next_targets(&mut self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.writes_done += 1;
        self.targets.of_write(self.writes_done - 1)
    }
}

/// The reply that is being made.
struct Reply {
    /// `false`: there will be none, since nobody waits or it is too large.
    is_made: bool,
    bytes: usize,
    most_bytes: usize,
}

impl Reply {
    /// Returns whether there is still a reply.
    fn add(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        self.is_made &= self.bytes <= self.most_bytes;
        self.is_made
    }

    /// The same for a key with its record and value.
    fn add_key(&mut self, key: &[u8], record: Record<'_>) -> bool {
        self.add(key.len() + record.value_len() + KeyValue::OVERHEAD)
    }
}

fn holds(backend: &Backend, compare: &Compare, key: &[u8], record: Record<'_>) -> Result<bool, KvError> {
    let order = match compare.field {
        Field::Key => key.cmp(&compare.bytes),
        Field::Value => backend.compared_value(record)?.cmp(&compare.bytes),
        Field::Version => record.version.cmp(&compare.number),
        Field::CreateRevision => record.create_revision.cmp(&compare.number),
        Field::ModRevision => record.mod_revision.cmp(&compare.number),
        Field::Lease => record.lease.cmp(&compare.number),
    };
    Ok(compare.relation.admits(order))
}

/// The bytes of a record's value that count as touched.
fn touched_length(record: Record<'_>, reads_value: bool) -> usize {
    if reads_value { record.value_len() } else { record.inline_value().len() }
}

impl Mvcc {
    /// Outside a transaction, etcd looks for the lease before the key.
    pub(super) fn lone_put(&mut self, backend: &mut Backend, put: Put, is_wanted: bool) -> Result<TxnReply, Stop> {
        self.check_lease(put.lease)?;
        self.txn(backend, &Txn::of(Op::Put(put)), is_wanted, Work::unlimited())
    }

    /// Answers a transaction that is a query, unless that is more than this much work.
    pub(super) fn read_txn(&mut self, backend: &mut Backend, txn: &Txn, most_work: u64) -> Result<TxnReply, Stop> {
        self.check_read(txn)?;
        self.txn(backend, txn, true, Work::of_query(most_work))
    }

    /// Checks a transaction that is a query.
    pub(super) fn check_read(&self, txn: &Txn) -> Result<(), Failure> {
        if txn.may_write() {
            return Err(Failure::Malformed);
        }
        txn.check(self.max_operations())
    }

    /// Carries out a transaction that has been [checked](Txn::check). If it is in the log, its `work` must be unlimited:
    /// that differs between nodes.
    pub(super) fn txn(
        &mut self,
        backend: &mut Backend,
        txn: &Txn,
        is_wanted: bool,
        mut work: Work,
    ) -> Result<TxnReply, Stop> {
        if txn.may_write() {
            self.preload_txn(backend, txn);
        }
        let mut plan = Plan::default();
        self.plan(backend, txn, &mut plan, &mut work)?;
        let targets = self.check_writes(backend, &mut plan, &mut work)?;
        for op in &plan.ops {
            if let Op::Range(range) = op
                && range.revision != 0
            {
                self.check_revision(range.revision, self.state.compacted)?;
            }
        }
        let most_bytes = MAX_REPLIES.saturating_sub(self.reply_bytes).clamp(SHORT_REPLY, MAX_REPLY);
        let mut reply = Reply { is_made: is_wanted, bytes: 0, most_bytes };
        // From here on the limit only ends the reads.
        work.allow(MAX_WORK);
        let mut script = Script { outcomes: plan.outcomes.iter(), targets: &targets, writes_done: 0 };
        let done = self.run(backend, txn, &mut script, &mut reply, &mut work)?;
        if txn.may_write() {
            self.reply_bytes += reply.bytes;
        } else {
            work.left()?;
        }
        if reply.is_made == is_wanted { Ok(done) } else { Err(Failure::ReplyTooLarge.into()) }
    }

    /// [Preloads](Backend::preload) keys that are about to be written, if the store's format allows that.
    pub(crate) fn preload<'k>(&self, backend: &mut Backend, keys: impl Iterator<Item = &'k [u8]>) {
        if self.is_on() && self.is_upgraded() {
            backend.preload(keys);
        }
    }

    /// The same for the single keys that a transaction compares, or writes if it succeeds.
    pub(super) fn preload_txn(&self, backend: &mut Backend, txn: &Txn) {
        if txn.compare.len() + txn.success.len() < FEWEST_PRELOADED {
            return;
        }
        let compared = txn.compare.iter().filter(|compare| compare.keys.is_one());
        self.preload(backend, compared.map(|compare| &compare.keys.start[..]));
        let written = txn.success.iter().filter_map(|op| match op {
            Op::Put(put) => Some(&put.key[..]),
            Op::Delete { keys, .. } => keys.is_one().then_some(&keys.start[..]),
            Op::Range(_) | Op::Txn(_) => None,
        });
        self.preload(backend, written);
    }

    /// Checks the puts and deletes of a plan, and finds what they replace.
    fn check_writes(&self, backend: &mut Backend, plan: &mut Plan<'_>, work: &mut Work) -> Result<Targets, Stop> {
        let mut targets = Targets::default();
        for op in &plan.ops {
            match op {
                Op::Put(put) => {
                    let stored = backend.stored(&put.key)?;
                    if (put.keeps_value || put.keeps_lease) && stored.is_none() {
                        return Err(Failure::KeyNotFound.into());
                    }
                    self.check_lease(put.lease)?;
                    if let Some(stored) = &stored {
                        if plan.ops.len() > FEW_PUTS {
                            let length = touched_length(backend.record(stored)?, put.keeps_value);
                            plan.touched += change_bytes(put.key.len(), length);
                            if plan.touched > self.most_touched() {
                                return Err(Failure::RangeTooLarge.into());
                            }
                        }
                        targets.add(&put.key, stored);
                    }
                }
                Op::Delete { keys, .. } => {
                    self.each_key(backend, keys, false, &mut plan.touched, work, |_, key, stored| {
                        targets.add(key, stored);
                        Ok(Continue(()))
                    })?;
                }
                Op::Range(_) | Op::Txn(_) => continue,
            }
            targets.end_write();
        }
        Ok(targets)
    }

    fn most_touched(&self) -> u64 {
        if self.is_full() { MAX_TOUCHED_WHEN_FULL } else { MAX_TOUCHED }
    }

    fn check_lease(&self, lease: i64) -> Result<(), Failure> {
        if lease == 0 || self.monitor.leases().ttl(lease).is_some() { Ok(()) } else { Err(Failure::LeaseNotFound) }
    }

    fn plan<'a>(&self, backend: &mut Backend, txn: &'a Txn, plan: &mut Plan<'a>, work: &mut Work) -> Result<(), Stop> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && self.compare(backend, compare, &mut plan.touched, work)?;
        }
        plan.outcomes.push(succeeded);
        for op in txn.branch(succeeded) {
            match op {
                Op::Txn(nested) => self.plan(backend, nested, plan, work)?,
                _ => plan.ops.push(op),
            }
        }
        Ok(())
    }

    pub(super) fn compare(
        &self,
        backend: &mut Backend,
        compare: &Compare,
        touched: &mut u64,
        work: &mut Work,
    ) -> Result<bool, Stop> {
        let mut is_empty = true;
        let reads_values = compare.field == Field::Value;
        let fails = self.each_key(backend, &compare.keys, reads_values, touched, work, |backend, key, stored| {
            is_empty = false;
            Ok(if holds(backend, compare, key, backend.record(stored)?)? { Continue(()) } else { Break(()) })
        })?;
        Ok(if is_empty { !reads_values && holds(backend, compare, &[], Record::default())? } else { !fails })
    }

    /// Adds the bytes of the present keys of a range to `touched`.
    pub(super) fn touch(
        &self,
        backend: &mut Backend,
        keys: &KeyRange,
        touched: &mut u64,
        work: &mut Work,
    ) -> Result<(), Stop> {
        self.each_key(backend, keys, false, touched, work, |_, _, _| Ok(Continue(()))).map(drop)
    }

    /// The same, and it shows these keys and their records to `visit`. Returns whether that broke off.
    fn each_key(
        &self,
        backend: &mut Backend,
        keys: &KeyRange,
        reads_values: bool,
        touched: &mut u64,
        work: &mut Work,
        mut visit: impl FnMut(&Backend, &[u8], &[u8]) -> Visited<()>,
    ) -> Result<bool, Stop> {
        let most = self.most_touched();
        let most_seen = work.left()?;
        let mut seen = 0;
        let mut count = |backend: &Backend, key: &[u8], stored: &[u8]| {
            let record = backend.record(stored)?;
            let searches = reads_values && record.value_id().is_some();
            let length = touched_length(record, reads_values);
            *touched += change_bytes(key.len(), length);
            seen += KEY_WORK + (key.len() + length) as u64 + if searches { SEARCH_WORK } else { 0 };
            if *touched > most || seen > most_seen { Ok(Break(())) } else { visit(backend, key, stored) }
        };
        let broke_off = if keys.is_one() {
            work.add(SEARCH_WORK);
            // The transaction is likely to change it.
            let stored = backend.remembered(&keys.start)?;
            stored.map(|stored| count(backend, &keys.start, &stored)).transpose()?.is_some_and(|flow| flow.is_break())
        } else {
            work.walk(backend, (&keys.start, keys.bound()), |key, stored| count(backend, key, stored))?.is_some()
        };
        work.add(seen);
        work.left()?;
        if *touched > most { Err(Failure::RangeTooLarge.into()) } else { Ok(broke_off) }
    }

    fn run(
        &mut self,
        backend: &mut Backend,
        txn: &Txn,
        script: &mut Script<'_>,
        reply: &mut Reply,
        work: &mut Work,
    ) -> Result<TxnReply, KvError> {
        let mut all = TxnReply { succeeded: script.outcomes.next() == Some(&true), replies: Vec::new() };
        for op in txn.branch(all.succeeded) {
            let done = match op {
                Op::Range(range) => OpReply::Range(self.read(backend, range, reply, work)?),
                Op::Put(put) => {
                    let replaced = script.next_targets().next().map(|(_, stored)| stored);
                    self.put(backend, put, replaced, reply, work)?
                }
                Op::Delete { with_previous, .. } => {
                    self.delete(backend, script.next_targets(), *with_previous, reply)?
                }
                Op::Txn(nested) => OpReply::Txn(self.run(backend, nested, script, reply, work)?),
            };
            if reply.is_made {
                all.replies.push((self.state.revision, done));
            }
        }
        Ok(all)
    }

    fn read(
        &self,
        backend: &Backend,
        range: &Range,
        reply: &mut Reply,
        work: &mut Work,
    ) -> Result<RangeReply, KvError> {
        let (mut reading, mut counted) = (Reading::new(range.clone()), 0);
        while let Some(rest) = reading.rest().filter(|_| reply.is_made) {
            let read_slice = if work.uses_counts { Self::query_slice } else { Self::slice };
            reading.add(read_slice(self, backend, rest, work)?);
            work.add(reading.sorting_work());
            reply.bytes -= std::mem::replace(&mut counted, reading.bytes());
            reply.add(counted);
            reply.is_made &= work.left().is_ok();
        }
        Ok(reading.finish())
    }

    fn put(
        &mut self,
        backend: &mut Backend,
        put: &Put,
        replaced: Option<&[u8]>,
        reply: &mut Reply,
        work: &mut Work,
    ) -> Result<OpReply, KvError> {
        self.monitor.count_put();
        let old = backend.decode(replaced)?;
        let kept = old.filter(|_| put.keeps_value).map(|old| backend.value(old)).transpose()?;
        let value = kept.as_ref().unwrap_or(&put.value);
        let lease = old.filter(|_| put.keeps_lease).map_or(put.lease, |old| old.lease);
        self.change(backend, &put.key, replaced, Some((value, lease)))?;
        work.has_put(&put.key);
        let old = old.filter(|old| put.with_previous && reply.add_key(&put.key, *old));
        Ok(OpReply::Put { previous: old.map(|old| backend.key_value(&put.key, old)).transpose()? })
    }

    fn delete<'a>(
        &mut self,
        backend: &mut Backend,
        targets: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        with_previous: bool,
        reply: &mut Reply,
    ) -> Result<OpReply, KvError> {
        let may_overlap = self.changes > 0;
        let mut deleted = 0;
        let mut previous = Vec::new();
        for (key, stored) in targets {
            if may_overlap && backend.is_deleted_in_buffers(key) {
                continue;
            }
            self.change(backend, key, Some(stored), None)?;
            deleted += 1;
            let old = backend.record(stored)?;
            if with_previous && reply.add_key(key, old) {
                let key_value = old.to_key_value(key, Bytes::copy_from_slice(old.inline_value()));
                previous.push(Item { key_value, place: ValueLocation::of(old) });
            }
        }
        self.monitor.count_delete();
        if reply.is_made {
            previous.chunks_mut(SLICE_KEYS).try_for_each(|items| self.scanner(backend).load(items))?;
        }
        Ok(OpReply::Delete { deleted, previous: previous.into_iter().map(|item| item.key_value).collect() })
    }
}
