//! The comparisons and branches of a long read. The reply is the one that the store would have given in one piece.

use super::Prepared;
use super::list::Lister;
use crate::base::readers::{Allow, Halt, Size};
use crate::commands::{Compare, Field, KeyValue, MAX_REPLY, MAX_WORK, Op, OpReply, Range, RangeReply, Txn, TxnReply};
use crate::mvcc::work::Work;

/// Each slice of a comparison has so many times the keys of the one before. The first key often decides.
const COMPARED_GROWTH: u64 = 8;

/// Chooses the branches, checks their revisions, and then reads their ranges.
pub(super) fn read(read: &Prepared, allow: Allow<'_>) -> Result<TxnReply, Halt> {
    let mut lister = Lister::new(read, Work::up_to(MAX_WORK), MAX_REPLY, allow);
    let mut plan = ReadPlan::default();
    plan.add(&mut lister, &read.txn)?;
    for range in plan.ranges {
        read.check_revision(range)?;
    }
    reply(&mut lister, &read.txn, &mut plan.outcomes.into_iter(), read.revision)
}

/// The branches that a transaction takes.
#[derive(Default)]
struct ReadPlan<'a> {
    /// The outcome of each transaction, in the order in which they begin.
    outcomes: Vec<bool>,
    ranges: Vec<&'a Range>,
}

impl<'a> ReadPlan<'a> {
    fn add(&mut self, lister: &mut Lister<'_>, txn: &'a Txn) -> Result<(), Halt> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && holds(lister, compare)?;
        }
        self.outcomes.push(succeeded);
        for op in txn.branch(succeeded) {
            match op {
                Op::Range(range) => self.ranges.push(range),
                Op::Txn(nested) => self.add(lister, nested)?,
                Op::Put(_) | Op::Delete { .. } => {}
            }
        }
        Ok(())
    }
}

fn holds(lister: &mut Lister<'_>, compare: &Compare) -> Result<bool, Halt> {
    let reads_values = compare.field == Field::Value;
    let Compare { number, bytes, .. } = compare.clone();
    let operand = KeyValue {
        key: bytes.clone(),
        value: bytes,
        create_revision: number,
        mod_revision: number,
        version: number,
        lease: number,
    };
    let holds_for = |item: &KeyValue| compare.relation.admits(compare.field.compare(item, &operand));
    let mut cursor = lister.begin(Range { limit: 1, keys_only: !reads_values, ..Range::of(compare.keys.clone()) });
    let mut is_empty = true;
    while let Some(mut found) = lister.next(&mut cursor)? {
        lister.load(&mut found.items, cursor.rest.revision)?;
        lister.check(Size::default())?;
        if !found.items.iter().all(|item| holds_for(&item.key_value)) {
            return Ok(false);
        }
        is_empty &= found.items.is_empty();
        cursor.rest.limit = cursor.rest.limit.saturating_mul(COMPARED_GROWTH);
    }
    Ok(!is_empty || !reads_values && holds_for(&KeyValue::default()))
}

fn reply(
    lister: &mut Lister<'_>,
    txn: &Txn,
    outcomes: &mut impl Iterator<Item = bool>,
    revision: i64,
) -> Result<TxnReply, Halt> {
    let succeeded = outcomes.next() == Some(true);
    let mut replies = Vec::new();
    for op in txn.branch(succeeded) {
        let done = match op {
            Op::Range(range) => {
                let mut items = Vec::new();
                let totals = lister.list(range, &mut items)?;
                OpReply::Range(RangeReply { items, ..totals })
            }
            Op::Txn(nested) => OpReply::Txn(reply(lister, nested, outcomes, revision)?),
            // The store has refused these.
            Op::Put(_) | Op::Delete { .. } => continue,
        };
        replies.push((revision, done));
    }
    Ok(TxnReply { succeeded, replies })
}
