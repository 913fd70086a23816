//! A transaction that cannot write, read slice by slice at one revision. Writes go on between the slices.
//!
//! The reply is the one that the store would have given at that revision in one piece.

use super::range::check_revision;
use super::{
    Compare, End, Failure, Field, KeyRange, KeySet, KeyValue, MAX_REPLY, MAX_WORK, Op, OpReply, Range, Reading, Slice,
    Txn, TxnReply,
};

/// Each slice of a comparison has so many times the keys of the one before. The first key often decides.
const COMPARED_GROWTH: u64 = 8;

/// A transaction that is being read. `ask` answers a [`Query::TxnSlice`](super::Query::TxnSlice).
pub(crate) struct SlicedTxn<F> {
    ask: F,
    revision: i64,
    /// The compaction mark at that revision.
    compacted: i64,
    work: u64,
    /// Where there is no key at the revision. There may be many deleted keys, which each slice would pass again.
    gaps: KeySet,
}

/// All that a transaction has read, before it is sorted.
pub(crate) struct Findings {
    revision: i64,
    /// The outcome of each transaction, in the order in which they begin.
    outcomes: std::vec::IntoIter<bool>,
    readings: std::vec::IntoIter<Reading>,
}

impl<F, Answer, E> SlicedTxn<F>
where
    F: FnMut(Range) -> Answer,
    Answer: Future<Output = Result<(Slice, u64), E>>,
    E: From<Failure>,
{
    pub(crate) fn new(revision: i64, compacted: i64, ask: F) -> Self {
        SlicedTxn { ask, revision, compacted, work: 0, gaps: KeySet::default() }
    }

    /// Chooses the branches, checks their revisions, and reads their ranges.
    pub(crate) async fn read(mut self, txn: &Txn) -> Result<Findings, E> {
        let mut outcomes = vec![self.succeeds(txn).await?];
        let mut ranges = Vec::new();
        let mut pending: Vec<_> = txn.branch(outcomes[0]).iter().rev().collect();
        while let Some(op) = pending.pop() {
            match op {
                Op::Range(range) => ranges.push(range),
                Op::Txn(nested) => {
                    let succeeded = self.succeeds(nested).await?;
                    outcomes.push(succeeded);
                    pending.extend(nested.branch(succeeded).iter().rev());
                }
                Op::Put(_) | Op::Delete { .. } => return Err(Failure::Malformed.into()),
            }
        }
        for range in ranges.iter().filter(|range| range.revision != 0) {
            check_revision(range.revision, self.compacted, self.revision)?;
        }
        let mut readings = Vec::new();
        let mut free_bytes = MAX_REPLY;
        for range in ranges {
            let reading = self.read_range(range, free_bytes).await?;
            free_bytes -= reading.bytes();
            readings.push(reading);
        }
        Ok(Findings { revision: self.revision, outcomes: outcomes.into_iter(), readings: readings.into_iter() })
    }

    async fn succeeds(&mut self, txn: &Txn) -> Result<bool, E> {
        for compare in &txn.compare {
            if !self.holds(compare).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn holds(&mut self, compare: &Compare) -> Result<bool, E> {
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
        let mut rest = Range { limit: 1, keys_only: !reads_values, ..Range::of(compare.keys.clone()) };
        let mut is_empty = true;
        loop {
            let Slice { mut items, next, .. } = self.slice(rest.clone()).await?;
            // A key beyond the limit may lack its value, so the next slice begins with that key.
            let beyond = if items.len() as u64 > rest.limit { items.pop() } else { None };
            if !items.iter().all(holds_for) {
                return Ok(false);
            }
            is_empty &= items.is_empty();
            let Some(next) = beyond.map(|item| item.key).or(next) else {
                return Ok(!is_empty || !reads_values && holds_for(&KeyValue::default()));
            };
            rest.keys.start = next;
            rest.limit = rest.limit.saturating_mul(COMPARED_GROWTH);
        }
    }

    async fn read_range(&mut self, range: &Range, most_bytes: usize) -> Result<Reading, E> {
        let mut reading = Reading::new(range.clone());
        while let Some(rest) = reading.rest().cloned() {
            reading.add(self.slice(rest).await?);
            self.add_work(reading.sorting_work())?;
            if reading.bytes() > most_bytes {
                return Err(Failure::ReplyTooLarge.into());
            }
        }
        Ok(reading)
    }

    async fn slice(&mut self, mut range: Range) -> Result<Slice, E> {
        if range.revision <= 0 {
            range.revision = self.revision;
        }
        if range.revision != self.revision || range.keys.is_one() {
            return self.ask(range).await;
        }
        let KeyRange { start, end } = range.keys.clone();
        match self.gaps.end_of(&start) {
            Some(End::Before(behind)) if range.keys.contains(behind) => range.keys.start = behind.clone(),
            Some(_) => return Ok(Slice { revision: self.revision, ..Slice::default() }),
            None => {}
        }
        let has_filter = range.has_filter();
        let slice = self.ask(range).await?;
        if slice.count == 0 {
            self.gaps.insert(&KeyRange { start, end: slice.next.clone().unwrap_or(end) });
        } else if let Some(first) = slice.items.first().filter(|first| !has_filter && first.key > start) {
            self.gaps.insert(&KeyRange { start, end: first.key.clone() });
        }
        Ok(slice)
    }

    async fn ask(&mut self, range: Range) -> Result<Slice, E> {
        let (slice, work) = (self.ask)(range).await?;
        self.add_work(work)?;
        Ok(slice)
    }

    fn add_work(&mut self, work: u64) -> Result<(), Failure> {
        self.work += work;
        if self.work > MAX_WORK { Err(Failure::TooMuchWork) } else { Ok(()) }
    }
}

impl Findings {
    /// The reply to the transaction that was read. Sorting its keys may take long.
    pub(crate) fn reply(&mut self, txn: &Txn) -> TxnReply {
        let succeeded = self.outcomes.next() == Some(true);
        let mut replies = Vec::new();
        for op in txn.branch(succeeded) {
            let reply = match op {
                Op::Txn(nested) => OpReply::Txn(self.reply(nested)),
                _ => OpReply::Range(self.readings.next().map(Reading::finish).unwrap_or_default()),
            };
            replies.push((self.revision, reply));
        }
        TxnReply { succeeded, replies }
    }
}
