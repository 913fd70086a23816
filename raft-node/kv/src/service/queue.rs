//! The queue behind a lock or an election: each waiter has a key under one prefix, and the oldest key wins. The keys are
//! those of etcd's clients, so all of them wait in the same queue.

use bytes::Bytes;

use crate::commands::{Compare, Field, KeyRange, KeyValue, Op, Put, Range, Relation, Txn, TxnReply};

/// The keys of the queue with this name.
pub fn keys(name: &[u8]) -> KeyRange {
    KeyRange::prefix(&[name, b"/"].concat())
}

/// Reads the first in a queue.
pub fn first(name: &[u8]) -> Range {
    Range { sort_by: Field::CreateRevision, limit: 1, ..Range::of(keys(name)) }
}

/// Joins a queue, or keeps the place that the lease has there. The reply's second operation finds the [`WaiterKey`].
pub fn join(name: &[u8], lease: i64, value: Bytes) -> Txn {
    let key = Bytes::from([name, format!("/{lease:x}").as_bytes()].concat());
    let (put, read) = (Put { lease, ..Put::new(key.clone(), value) }, Range::of(KeyRange::one(key)));
    Txn { success: vec![Op::Put(put), Op::Range(read)], ..Txn::default() }
}

/// A waiter's key, as it was put.
#[derive(Clone, Debug)]
pub struct WaiterKey(pub KeyValue);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Turn {
    First,
    /// Behind this key.
    Behind(Bytes),
    /// The waiter's key is gone, as a rule with its lease.
    Lost,
}

impl WaiterKey {
    pub fn of(joined: &TxnReply) -> Option<WaiterKey> {
        joined.found(1).cloned().map(WaiterKey)
    }

    /// The read for [`turn`](Self::turn). It looks at the own key, too: a waiter whose lease has ended holds nothing.
    pub fn look(&self, name: &[u8]) -> Txn {
        let KeyValue { key, create_revision, .. } = &self.0;
        let exists = Compare::new(KeyRange::one(key.clone()), Field::CreateRevision, Relation::Equal, *create_revision);
        let before =
            Range { descending: true, keys_only: true, create_revisions: [0, create_revision - 1], ..first(name) };
        Txn { compare: vec![exists], ..Txn::of(Op::Range(before)) }
    }

    pub fn turn(seen: &TxnReply) -> Turn {
        match seen.found(0) {
            _ if !seen.succeeded => Turn::Lost,
            Some(before) => Turn::Behind(before.key.clone()),
            None => Turn::First,
        }
    }

    /// Leaves the queue, unless the client has joined again meanwhile, perhaps at another node.
    pub fn leave(&self) -> Txn {
        let keys = KeyRange::one(self.0.key.clone());
        let is_unchanged = Compare::new(keys.clone(), Field::ModRevision, Relation::Equal, self.0.mod_revision);
        Txn { compare: vec![is_unchanged], ..Txn::of(Op::Delete { keys, with_previous: false }) }
    }
}
