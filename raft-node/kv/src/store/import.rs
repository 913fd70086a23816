//! Writing the state of a store with history from keys and leases that come from elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use crate::backend::snapshot::{add_end, add_item};
use crate::backend::{CLUSTER_ID_KEY, Record, STATE_KEY, Value};
use crate::commands;
use crate::commands::{KeyValue, MAX_TTL, MIN_TTL, Phase, State};
use crate::db::layout::{DATA, LEASED, META};
use crate::mvcc::encode_lease;

/// Writes what [`KvStore`](super::KvStore) restores. That checks the order and the sizes.
pub struct Import<'a> {
    out: &'a mut dyn Write,
    items: u64,
    /// The keys that have a lease, behind its id.
    leased: BTreeSet<([u8; 8], Vec<u8>)>,
}

#[allow(missing_docs, clippy::missing_errors_doc, reason = "hidden; the errors are those of the writer")]
impl<'a> Import<'a> {
    pub fn new(out: &'a mut dyn Write) -> Self {
        Import { out, items: 0, leased: BTreeSet::new() }
    }

    /// Keys must ascend.
    pub fn add(&mut self, item: &KeyValue) -> io::Result<()> {
        let KeyValue { ref key, ref value, create_revision, mod_revision, version, lease } = *item;
        let record = Record { mod_revision, create_revision, version, lease, value: Value::Inline(value) };
        let (first, numbers, value) = record.to_parts();
        self.leased.extend((lease != 0).then(|| (lease.to_be_bytes(), key.to_vec())));
        self.item(DATA, key, &[&first.to_be_bytes()[..], &numbers, value].concat())
    }

    /// Ends the state, at a revision without history. `leases` has the time to live of each. A lease that only keys
    /// name has ended meanwhile, and gets the shortest. Returns the number of all leases.
    pub fn finish(mut self, revision: i64, leases: &BTreeMap<i64, i64>) -> io::Result<usize> {
        let mut leases: BTreeMap<_, _> = leases.iter().map(|(id, ttl)| (id.to_be_bytes(), *ttl)).collect();
        for (id, key) in std::mem::take(&mut self.leased) {
            leases.entry(id).or_insert(MIN_TTL);
            self.item(LEASED, &[&id[..], &key].concat(), &[])?;
        }
        // The restore chooses the id.
        self.item(META, CLUSTER_ID_KEY, &0u64.to_be_bytes())?;
        for (id, ttl) in &leases {
            let (key, value) = encode_lease(i64::from_be_bytes(*id), (*ttl).clamp(MIN_TTL, MAX_TTL), 0);
            self.item(META, &key, &value)?;
        }
        let state = State { phase: Phase::On, revision, compacted: revision, ..State::default() };
        self.item(META, STATE_KEY, &commands::encode(&state))?;
        let mut end = Vec::new();
        add_end(&mut end, self.items);
        self.out.write_all(&end).map(|()| leases.len())
    }

    fn item(&mut self, tag: u8, key: &[u8], value: &[u8]) -> io::Result<()> {
        let mut bytes = Vec::new();
        add_item(&mut bytes, tag, key, value);
        self.items += 1;
        self.out.write_all(&bytes)
    }
}
