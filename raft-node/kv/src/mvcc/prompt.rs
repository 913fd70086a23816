//! Which commands and queries of history take only microseconds, so that the node's loop carries them out.
//!
//! To find out, their keys are looked up once more, in memory only. That is cheaper than a switch to another thread.

use super::Mvcc;
use super::leases::bounds_of_lease;
use crate::backend::at_hand::SHORT_VALUE;
use crate::backend::{Backend, Record};
use crate::commands::{self, Command, FEW_OPERATIONS, Field, KeyRange, Op, Put, Query, Range, Txn};

/// Most keys of a query, and of a batch of commands. Each walk counts as [`KEYS_PER_WALK`] more.
const QUERY_KEYS: usize = 40;
const BATCH_KEYS: usize = 80;
const KEYS_PER_WALK: usize = 8;

/// Where a query is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answerer {
    Loop,
    Applier,
    /// The query is a short transaction that has turned out to be long.
    Pool,
}

/// Looks at the keys of one query, or of one batch of commands.
pub(crate) struct Probe<'a> {
    mvcc: &'a Mvcc,
    backend: &'a Backend,
    keys_left: usize,
    /// Whether a read has been found to want the values of too many keys.
    wants_many_values: bool,
    /// Whether a long value has been put. The store does not have it yet, and any later read of a value may copy it.
    has_long_put: bool,
    /// Whether the rights of callers are checked. That walks the keys of each lease that is named.
    checks_leases: bool,
}

impl Mvcc {
    /// For a batch of commands.
    pub(crate) fn probe<'a>(&'a self, backend: &'a Backend, checks_leases: bool) -> Probe<'a> {
        Probe {
            mvcc: self,
            backend,
            keys_left: BATCH_KEYS,
            wants_many_values: false,
            has_long_put: false,
            checks_leases,
        }
    }

    /// For a query whose caller has been checked.
    pub(super) fn answerer(&self, backend: &Backend, query: &Query) -> Answerer {
        let mut probe = Probe { keys_left: QUERY_KEYS, ..self.probe(backend, false) };
        let is_prompt = match query {
            Query::Slice { range, .. } => range.keys.is_one() && probe.range(range, false),
            Query::Txn(txn) | Query::ShortTxn(txn) | Query::Cost { txn, .. } => probe.txn(txn, txn.may_write()),
            Query::Lease { with_keys, .. } => !with_keys,
            // Only the attempt tells.
            Query::View { .. } => true,
            _ => false,
        };
        match query {
            _ if is_prompt => Answerer::Loop,
            Query::ShortTxn(txn) if probe.wants_many_values && txn.compare.is_empty() => Answerer::Pool,
            _ => Answerer::Applier,
        }
    }
}

impl Probe<'_> {
    /// Whether the next command of the batch is prompt.
    pub(crate) fn command(&mut self, encoded: &[u8]) -> bool {
        match commands::decode_within(encoded, FEW_OPERATIONS) {
            Ok(Command::Put(put)) => self.put(&put),
            Ok(Command::Txn(txn)) => self.txn(&txn, true),
            Ok(Command::Grant { .. }) => true,
            Ok(Command::Renew { leases }) => !self.checks_leases && self.take(leases.len()),
            Ok(Command::Revoke { lease }) => !self.checks_leases && self.keys_of_lease(lease),
            _ => false,
        }
    }

    /// Counts so many keys. Returns `false` if there are too many.
    fn take(&mut self, keys: usize) -> bool {
        self.keys_left.checked_sub(keys).map(|left| self.keys_left = left).is_some()
    }

    /// Both branches count, whichever is taken.
    fn txn(&mut self, txn: &Txn, may_follow_write: bool) -> bool {
        if txn.has_many_operations() {
            return false;
        }
        txn.compare.iter().all(|compare| self.keys(&compare.keys, compare.field == Field::Value))
            && txn.ops().all(|op| match op {
                Op::Range(range) => self.range(range, may_follow_write),
                Op::Put(put) => self.put(put),
                Op::Delete { keys, with_previous } => self.keys(keys, *with_previous || self.mvcc.feeds_previous()),
                Op::Txn(_) => false,
            })
    }

    fn put(&mut self, put: &Put) -> bool {
        let with_value = put.with_previous || put.keeps_value || self.mvcc.feeds_previous();
        let is_prompt = (put.lease == 0 || !self.checks_leases) && self.key(&put.key, with_value);
        self.has_long_put |= put.value.len() > SHORT_VALUE;
        is_prompt
    }

    /// A read is prompt only if it needs no history. After a write of its transaction or batch, even the present revision does.
    fn range(&mut self, range: &Range, may_follow_write: bool) -> bool {
        let Probe { mvcc, backend, .. } = *self;
        if range.revision <= 0 || range.revision >= mvcc.state.revision && !may_follow_write {
            let is_at_hand = self.keys(&range.keys, range.needs_values());
            let wants_all = range.needs_values() && range.most_items() > QUERY_KEYS && !range.has_filter();
            self.wants_many_values = wants_all && self.keys_left == 0;
            return is_at_hand;
        }
        let key = &range.keys.start;
        let is_unchanged = |record: Option<Record<'_>>| match record {
            Some(record) => {
                record.mod_revision <= range.revision && backend.is_record_at_hand(record, range.needs_values())
            }
            None => mvcc.scanner(backend).is_absent_since(key, range.revision),
        };
        !may_follow_write && range.keys.is_one() && self.take(1) && backend.is_known_and(key, is_unchanged)
    }

    fn key(&mut self, key: &[u8], with_value: bool) -> bool {
        !(with_value && self.has_long_put) && self.take(1) && self.backend.is_short_and_cached(key, with_value)
    }

    fn keys(&mut self, keys: &KeyRange, with_values: bool) -> bool {
        if keys.is_one() {
            return self.key(&keys.start, with_values);
        }
        if keys.is_empty() {
            return true;
        }
        let backend = self.backend;
        let mut are_records_at_hand = !(with_values && self.has_long_put);
        // It goes on behind a value that is not at hand, to find out whether there are many.
        let are_keys_at_hand = self.take(KEYS_PER_WALK)
            && backend.are_keys_at_hand((&keys.start, keys.bound()), |record| {
                are_records_at_hand = are_records_at_hand && backend.is_record_at_hand(record, with_values);
                self.take(1)
            });
        are_keys_at_hand && are_records_at_hand
    }

    fn keys_of_lease(&mut self, lease: i64) -> bool {
        let (backend, with_values) = (self.backend, self.mvcc.feeds_previous());
        let (start, end) = bounds_of_lease(lease);
        self.take(KEYS_PER_WALK)
            && backend.are_leased_at_hand((&start, end.as_ref().map(|end| &end[..])), |name| {
                name.strip_prefix(&start).is_some_and(|key| self.key(key, with_values))
            })
    }
}
