//! Finds out what a transaction would cost, before it is proposed. Other entries may come first and change which
//! branches it takes, so all of them count.

use std::collections::BTreeMap;
use std::ops::ControlFlow::Continue;

use super::txn::MAX_TOUCHED;
use super::work::Work;
use super::{Mvcc, Stop};
use crate::kv::backend::Backend;
use crate::kv::history::{Cost, Failure, Op, Put, Range, Reading, SEARCH_WORK, Txn, change_bytes};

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
        txn.check()?;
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
                Op::Put(put) => estimate_put(backend, put, estimate)?,
                Op::Delete { keys, .. } => {
                    let Estimate { deleted, deletes_too_much, work, .. } = estimate;
                    *deletes_too_much |=
                        is_too_large(self.each_key(backend, keys, deleted, work, |_, _| Continue(())))?;
                }
                Op::Txn(nested) => self.estimate(backend, nested, estimate)?,
            }
        }
        Ok(())
    }

    fn estimate_read(&self, backend: &mut Backend, range: &Range, work: &mut Work) -> Result<(), Stop> {
        // Then the whole transaction is refused.
        if range.revision != 0 && self.check_revision(range.revision, self.state.compacted).is_err() {
            return Ok(());
        }
        let mut reading = Reading::new(Range { count_only: true, ..range.clone() });
        while let Some(rest) = reading.rest() {
            reading.add(self.slice(backend, rest, work)?);
            work.left()?;
        }
        Ok(())
    }
}

fn estimate_put(backend: &mut Backend, put: &Put, estimate: &mut Estimate) -> Result<(), Stop> {
    let stored = backend.stored(&put.key)?;
    let old = backend.decode(stored.as_deref())?.unwrap_or_default();
    estimate.work.add(SEARCH_WORK + old.value.len() as u64);
    estimate.work.left()?;
    let bytes = estimate.cost.add_put(put, old.value.len());
    let lease = if put.keeps_lease { old.lease } else { put.lease };
    let before = if old.lease == lease { change_bytes(put.key.len(), old.value.len()) } else { 0 };
    if lease != 0 && bytes > before {
        *estimate.growth.entry(lease).or_default() += bytes - before;
    }
    Ok(())
}
