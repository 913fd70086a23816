//! Transactions, and the rules for them that need no store.

use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use foldhash::{HashSet, HashSetExt as _};
use serde::{Deserialize, Deserializer, Serialize, de};

use super::sharing::shared_or_copied;
use super::{Failure, Field, KeyRange, KeySet, KeyValue, Range, RangeReply};
use crate::{MAX_KEY_BYTES, MAX_VALUE_BYTES};

/// Most comparisons, or operations of one branch, before format 4 and by default.
pub const MAX_OPERATIONS: usize = 128;
/// Most comparisons and operations in all branches together.
pub const MAX_TOTAL: usize = 16_384;
/// Most transactions within each other.
pub const MAX_DEPTH: usize = 32;

/// If all comparisons hold, the operations in `success` are carried out, and otherwise those in `failure`.
///
/// All comparisons, nested ones too, see the state before the transaction. A read sees the writes before it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    #[serde(deserialize_with = "counted")]
    pub compare: Vec<Compare>,
    #[serde(deserialize_with = "counted")]
    pub success: Vec<Op>,
    #[serde(deserialize_with = "counted")]
    pub failure: Vec<Op>,
}

/// Holds if it does for each of the keys. If there is none, numbers compare as 0, and a value never does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    pub keys: KeyRange,
    pub field: Field,
    pub relation: Relation,
    /// What the field is compared with: one of these.
    pub number: i64,
    pub bytes: Bytes,
}

impl Compare {
    pub fn new(keys: KeyRange, field: Field, relation: Relation, number: i64) -> Self {
        Compare { keys, field, relation, number, bytes: Bytes::new() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    Equal,
    Greater,
    Less,
    NotEqual,
}

impl Relation {
    /// Whether it holds for a field that is in this order to its operand.
    pub(crate) fn admits(self, order: Ordering) -> bool {
        match self {
            Relation::Equal => order.is_eq(),
            Relation::Greater => order.is_gt(),
            Relation::Less => order.is_lt(),
            Relation::NotEqual => order.is_ne(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    Range(Range),
    Put(Put),
    Delete { keys: KeyRange, with_previous: bool },
    Txn(#[serde(deserialize_with = "nested")] Txn),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    #[serde(deserialize_with = "shared_or_copied")]
    pub key: Bytes,
    #[serde(deserialize_with = "shared_or_copied")]
    pub value: Bytes,
    /// 0: none, also if the key has had one.
    pub lease: i64,
    pub with_previous: bool,
    /// With either of these, the key must exist.
    pub keeps_value: bool,
    pub keeps_lease: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnReply {
    pub succeeded: bool,
    /// Each with the revision after its operation.
    pub replies: Vec<(i64, OpReply)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpReply {
    Range(RangeReply),
    Put { previous: Option<KeyValue> },
    Delete { deleted: u64, previous: Vec<KeyValue> },
    Txn(#[serde(deserialize_with = "nested")] TxnReply),
}

impl TxnReply {
    /// The first key that the read at this position has found.
    pub fn found(&self, position: usize) -> Option<&KeyValue> {
        match self.replies.get(position)? {
            (_, OpReply::Range(range)) => range.items.first(),
            _ => None,
        }
    }
}

/// Decodes a nested transaction, unless that is too deep. Otherwise a few kilobytes would overflow the stack.
fn nested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    thread_local!(static DEPTH: Cell<usize> = const { Cell::new(1) });
    let depth = DEPTH.get();
    if depth == MAX_DEPTH {
        return Err(de::Error::custom("nested too deeply"));
    }
    DEPTH.set(depth + 1);
    let decoded = T::deserialize(deserializer);
    DEPTH.set(depth);
    decoded
}

thread_local! {
    /// Comparisons and operations in the message that is being decoded, and those that it may not have.
    static DECODED: Cell<usize> = const { Cell::new(0) };
}

/// Decodes a message, and breaks off at more than the `most` comparisons and operations, which are at most
/// [`MAX_TOTAL`]. Each takes forty times as much memory as its shortest encoding.
pub(super) fn counting<T>(most: usize, decode: impl FnOnce() -> T) -> Result<T, Failure> {
    DECODED.set(MAX_TOTAL.saturating_sub(most));
    let decoded = decode();
    if DECODED.get() > MAX_TOTAL { Err(Failure::TooManyOperations) } else { Ok(decoded) }
}

fn counted<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    struct Counted<T>(T);

    impl<'de, T: Deserialize<'de>> Deserialize<'de> for Counted<T> {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            DECODED.set(DECODED.get() + 1);
            if DECODED.get() > MAX_TOTAL {
                return Err(de::Error::custom("too many operations"));
            }
            T::deserialize(deserializer).map(Counted)
        }
    }

    Ok(Vec::<Counted<T>>::deserialize(deserializer)?.into_iter().map(|Counted(item)| item).collect())
}

impl Put {
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Put { key: key.into(), value: value.into(), ..Put::default() }
    }

    pub(super) fn check(&self) -> Result<(), Failure> {
        Err(match self {
            _ if self.key.is_empty() => Failure::EmptyKey,
            _ if self.keeps_value && !self.value.is_empty() => Failure::ValueProvided,
            _ if self.keeps_lease && self.lease != 0 => Failure::LeaseProvided,
            _ if self.key.len() > MAX_KEY_BYTES => Failure::KeyTooLong,
            _ if self.value.len() > MAX_VALUE_BYTES => Failure::TooLarge,
            _ => return Ok(()),
        })
    }
}

impl Txn {
    /// One operation without a condition.
    pub fn of(op: Op) -> Self {
        Txn { success: vec![op], ..Txn::default() }
    }

    pub(crate) fn branch(&self, succeeded: bool) -> &[Op] {
        if succeeded { &self.success } else { &self.failure }
    }

    pub(crate) fn ops(&self) -> impl Iterator<Item = &Op> {
        self.success.iter().chain(&self.failure)
    }

    pub fn may_write(&self) -> bool {
        self.ops().any(|op| match op {
            Op::Range(_) => false,
            Op::Put(_) | Op::Delete { .. } => true,
            Op::Txn(txn) => txn.may_write(),
        })
    }

    pub(super) fn longest_value(&self) -> Option<usize> {
        let longest = |op: &Op| match op {
            Op::Put(put) => Some(put.value.len()),
            Op::Txn(txn) => txn.longest_value(),
            Op::Range(_) | Op::Delete { .. } => None,
        };
        self.ops().filter_map(longest).max()
    }

    /// Checks the [limits](Self::check_limits), and that no choice of branches changes a key twice.
    pub fn check(&self, max_operations: usize) -> Result<(), Failure> {
        self.check_limits(max_operations)?;
        if is_plainly_distinct(&self.success) && is_plainly_distinct(&self.failure) {
            return Ok(());
        }
        Writes::of_txn(self).map(drop)
    }

    /// There may be so many comparisons, or operations in one branch. A nested transaction gets what those around it have
    /// left.
    pub fn check_limits(&self, max_operations: usize) -> Result<(), Failure> {
        self.check_shape(max_operations, MAX_DEPTH, &mut 0)
    }

    fn check_shape(&self, most: usize, depth: usize, total: &mut usize) -> Result<(), Failure> {
        let lengths = [self.compare.len(), self.success.len(), self.failure.len()];
        let widest = lengths.into_iter().max().unwrap_or(0);
        *total += lengths.iter().sum::<usize>();
        if widest > most || depth == 0 || *total > MAX_TOTAL {
            return Err(Failure::TooManyOperations);
        }
        let has_key = |keys: &KeyRange| if keys.start.is_empty() { Err(Failure::EmptyKey) } else { Ok(()) };
        self.compare.iter().try_for_each(|compare| has_key(&compare.keys))?;
        self.ops().try_for_each(|op| match op {
            Op::Range(Range { keys, .. }) | Op::Delete { keys, .. } => has_key(keys),
            Op::Put(put) => put.check(),
            Op::Txn(txn) => txn.check_shape(most - widest, depth - 1, total),
        })
    }
}

/// Whether a branch is one simple operation, or has only reads and puts of different keys. Most are, and finding that
/// out needs no order of the keys.
fn is_plainly_distinct(ops: &[Op]) -> bool {
    if matches!(ops, [] | [Op::Range(_) | Op::Put(_) | Op::Delete { .. }]) {
        return true;
    }
    let mut keys = HashSet::with_capacity(ops.len());
    ops.iter().all(|op| match op {
        Op::Range(_) => true,
        Op::Put(put) => keys.insert(&put.key[..]),
        Op::Delete { .. } | Op::Txn(_) => false,
    })
}

/// What some operations may put and delete. Deletes may overlap: the later one finds nothing.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<&'a KeyRange>,
}

impl<'a> Writes<'a> {
    fn of_txn(txn: &'a Txn) -> Result<Self, Failure> {
        // The two branches exclude each other.
        let mut writes = Self::of_branch(&txn.success)?;
        writes.extend(Self::of_branch(&txn.failure)?);
        Ok(writes)
    }

    fn of_branch(ops: &'a [Op]) -> Result<Self, Failure> {
        let (mut all, mut deleted) = (Writes::default(), KeySet::default());
        for op in ops {
            let next = match op {
                Op::Range(_) => continue,
                Op::Put(put) => Writes { puts: [&put.key[..]].into(), deletes: Vec::new() },
                Op::Delete { keys, .. } => Writes { puts: BTreeSet::new(), deletes: vec![keys] },
                Op::Txn(txn) => Self::of_txn(txn)?,
            };
            if next.puts.iter().any(|key| all.puts.contains(key) || deleted.contains(key))
                || next.deletes_any(&all.puts)
            {
                return Err(Failure::DuplicateKey);
            }
            next.deletes.iter().for_each(|keys| deleted.insert(keys));
            all.extend(next);
        }
        Ok(all)
    }

    fn deletes_any(&self, keys: &BTreeSet<&'a [u8]>) -> bool {
        self.deletes.iter().any(|range| keys.range(&range.start[..]..).next().is_some_and(|key| range.contains(key)))
    }

    fn extend(&mut self, other: Self) {
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{Command, decode, encode};

    fn all(success: Vec<Op>) -> Txn {
        Txn { success, ..Txn::default() }
    }

    #[test]
    fn no_choice_of_branches_may_change_a_key_twice() {
        let put = |key: &'static str| Op::Put(Put::new(key, ""));
        let delete = |start: &'static str, end: &'static str| Op::Delete {
            keys: KeyRange { start: start.into(), end: end.into() },
            with_previous: false,
        };
        let either = |a, b| Op::Txn(Txn { compare: Vec::new(), success: vec![a], failure: vec![b] });
        for (ops, is_allowed) in [
            (vec![put("a"), put("b"), delete("c", "\0"), delete("d", ""), delete("b", "a")], true),
            (vec![either(put("a"), put("a")), either(put("b"), delete("b", ""))], true),
            (vec![put("a"), put("a")], false),
            (vec![put("b"), delete("a", "c")], false),
            (vec![delete("a", "\0"), put("z")], false),
            (vec![either(put("x"), put("a")), either(delete("a", ""), put("y"))], false),
        ] {
            let txn = all(ops);
            assert_eq!(
                txn.check(MAX_OPERATIONS),
                if is_allowed { Ok(()) } else { Err(Failure::DuplicateKey) },
                "{txn:?}"
            );
        }
    }

    #[test]
    fn width_and_depth_are_limited() {
        let read = || Op::Range(Range::of(KeyRange::ALL));
        let deep = |depth| (1..depth).fold(Txn::default(), |inner, _| Txn::of(Op::Txn(inner)));
        let wide = |inner| all(vec![Op::Txn(all(vec![read(); inner])); 100]);
        let cube = all(vec![Op::Txn(all(vec![Op::Txn(all(vec![read(); 30])); 30])); 30]);
        for txn in [all(vec![read(); 128]), wide(28), deep(MAX_DEPTH)] {
            assert_eq!(txn.check(MAX_OPERATIONS), Ok(()));
            assert!(decode::<Txn>(&encode(&txn)).is_ok());
        }
        for txn in [all(vec![read(); 129]), wide(29), deep(MAX_DEPTH + 1), cube] {
            assert_eq!(txn.check(MAX_OPERATIONS), Err(Failure::TooManyOperations));
        }
        let bottomless = [&b"\x40\x03"[..], &b"\x00\x01\x03".repeat(1_000_000)].concat();
        assert_eq!(decode::<Command>(&bottomless), Err(Failure::Malformed));
    }

    #[test]
    fn decoding_breaks_off_where_the_check_would_refuse() {
        let empty = |count| all(vec![Op::Txn(Txn::default()); count]);
        assert_eq!(decode(&encode(&empty(MAX_TOTAL))), Ok(empty(MAX_TOTAL)));
        let too_many = encode(&empty(10 * MAX_TOTAL));
        assert_eq!(decode::<Txn>(&too_many[..too_many.len() / 2]), Err(Failure::TooManyOperations));
    }
}
