//! Finds out what a transaction would cost, before it is proposed. Other entries may come first and change which
//! branches it takes, so all of them count.

use std::collections::BTreeMap;

use super::txn::MAX_TOUCHED;
use super::work::Work;
use super::{Mvcc, Stop};
use crate::backend::Backend;
use crate::commands::{Cost, Failure, Field, Op, Put, Range, Reading, SEARCH_WORK, Txn, change_bytes};

struct Estimate {
    /// Without the deletes.
    cost: Cost,
    deleted: u64,
    /// Whether the deletes have more than a transaction may touch at present.
    deletes_too_much: bool,
    /// The bytes that each lease grows by.
    growth: BTreeMap<i64, u64>,
    work: Work,
}

/// Whether an operation has touched too much. That refuses a transaction only if it takes this branch.
fn is_too_large<T>(outcome: Result<T, Stop>) -> Result<bool, Stop> {
    match outcome {
        Ok(_) => Ok(false),
        Err(Stop::Refused(Failure::RangeTooLarge)) => Ok(true),
        Err(stop) => Err(stop),
    }
}

impl Mvcc {
    pub(super) fn cost(&self, backend: &mut Backend, txn: &Txn, most_work: u64) -> Result<Cost, Stop> {
        txn.check(self.max_operations())?;
        self.preload_txn(backend, txn);
        let work = Work::up_to(most_work);
        let mut estimate =
            Estimate { cost: Cost::default(), deleted: 0, deletes_too_much: false, growth: BTreeMap::new(), work };
        self.estimate(backend, txn, &mut estimate)?;
        let Estimate { cost, deleted, deletes_too_much, growth, .. } = estimate;
        let has_one_branch = txn.compare.is_empty() && txn.failure.is_empty();
        if deletes_too_much && has_one_branch && !txn.ops().any(|op| matches!(op, Op::Txn(_))) {
            return Err(Failure::RangeTooLarge.into());
        }
        let leases = self.monitor.leases();
        let sizes = growth.iter().map(|(id, more)| leases.bytes(*id).unwrap_or(0) + more);
        Ok(Cost {
            // The lower limit of full disks may be lifted before the transaction is applied.
            written: cost.written + if deletes_too_much { MAX_TOUCHED } else { deleted },
            leased: growth.values().sum(),
            largest_lease: sizes.max().unwrap_or(0),
        })
    }

    fn estimate(&self, backend: &mut Backend, txn: &Txn, estimate: &mut Estimate) -> Result<(), Stop> {
        for compare in &txn.compare {
            is_too_large(self.compare(backend, compare, &mut 0, &mut estimate.work))?;
        }
        for op in txn.ops() {
            match op {
                Op::Range(range) => self.estimate_read(backend, range, &mut estimate.work)?,
                Op::Put(put) => self.estimate_put(backend, put, estimate)?,
                Op::Delete { keys, .. } => {
                    let Estimate { deleted, deletes_too_much, work, .. } = estimate;
                    *deletes_too_much |= is_too_large(self.touch(backend, keys, deleted, work))?;
                }
                Op::Txn(nested) => self.estimate(backend, nested, estimate)?,
            }
        }
        Ok(())
    }

    fn estimate_read(&self, backend: &Backend, range: &Range, work: &mut Work) -> Result<(), Stop> {
        // Then the whole transaction is refused.
        if range.revision != 0 && self.check_revision(range.revision, self.state.compacted).is_err() {
            return Ok(());
        }
        // The limit on a reply bounds the bytes of its values. But the only way to know those of others is to read them.
        let drops_values = range.limit > 0 && !range.is_in_key_order() && !range.defers_values();
        let reads_values = range.needs_values() && (drops_values || range.sort_by == Field::Value);
        let probe =
            Range { count_only: !reads_values, keys_only: true, sort_by: Field::Value, limit: 1, ..range.clone() };
        let mut reading = Reading::new(probe);
        while let Some(rest) = reading.rest() {
            reading.add(self.slice(backend, rest, work)?);
            work.left()?;
        }
        if self.is_upgraded() && range.needs_values() && !reads_values {
            let count = reading.finish().count;
            work.add(SEARCH_WORK * if range.limit > 0 { count.min(range.limit) } else { count });
            work.left()?;
        }
        Ok(())
    }

    fn estimate_put(&self, backend: &Backend, put: &Put, estimate: &mut Estimate) -> Result<(), Stop> {
        let stored = backend.stored(&put.key)?;
        let old = backend.decode(stored.as_deref())?.unwrap_or_default();
        let copied = old.inline_value().len();
        let read = if put.keeps_value || put.with_previous { old.value_len() } else { copied };
        estimate.work.add(SEARCH_WORK + read as u64);
        estimate.work.left()?;
        let length = if put.keeps_value { old.value_len() } else { put.value.len() };
        estimate.cost.written += change_bytes(put.key.len(), copied + length);
        let lease = if put.keeps_lease { old.lease } else { put.lease };
        let before = if old.lease == lease { change_bytes(put.key.len(), copied) } else { 0 };
        let after = self.bytes_in_lease(&put.key, length);
        if lease != 0 && after > before {
            *estimate.growth.entry(lease).or_default() += after - before;
        }
        Ok(())
    }
}
