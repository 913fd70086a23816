//! Writes the state of a store in format 4 from etcd's records, which come in the order of their revisions.
//!
//! A state has its keys in their own order, and then their values in that of the revisions. So the records are read twice:
//! into an [`Index`], and for their [`ValueWriter`].

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use super::users::AUTH_KEY;
use crate::auth::Auth;
use crate::backend::snapshot::{add_end, add_item};
use crate::backend::{CLUSTER_ID_KEY, MARKS_KEY, Record, STATE_KEY, Value};
use crate::commands;
use crate::commands::{ChangeId, KeyValue, MAX_TTL, MIN_TTL, Marks, Phase, State};
use crate::db::layout::{BY_KEY, CHANGE, DATA, LEASED, META, VALUE};
use crate::mvcc::{TOO_HIGH, Undo, by_key, encode_lease};

/// The highest revision that a state may have.
pub const MAX_REVISION: i64 = TOO_HIGH - 1;

/// All of a key but its value.
#[derive(Clone, Copy, Debug)]
struct KeyMetadata {
    mod_revision: i64,
    create_revision: i64,
    version: i64,
    lease: i64,
    /// Of the change within its revision.
    number: u32,
    length: u32,
}

impl KeyMetadata {
    fn record(self, value: Value<'_>) -> Record<'_> {
        let KeyMetadata { mod_revision, create_revision, version, lease, .. } = self;
        Record { mod_revision, create_revision, version, lease, value }
    }
}

/// The keys that exist after the changes so far.
#[derive(Debug, Default)]
pub struct Index {
    keys: BTreeMap<Box<[u8]>, KeyMetadata>,
    /// The keys that the last revision has changed, each with its last change there.
    last_changes: BTreeMap<Box<[u8]>, ChangeId>,
    last_revision: i64,
}

/// What a state has beside its keys.
#[derive(Debug)]
pub struct Rest {
    pub revision: i64,
    /// The time to live of each.
    pub leases: BTreeMap<i64, i64>,
    pub auth: Auth,
    pub cluster_id: u64,
    /// See [`Marks::awaits_raise`]. Such a state has format 5.
    pub awaits_raise: bool,
}

impl Index {
    /// Takes in the next change: a put, or with `None` a delete. Key and value must be within the store's limits.
    pub fn add(&mut self, id: ChangeId, key: &[u8], put: Option<&KeyValue>) {
        self.pass(id);
        self.last_changes.insert(key.into(), id);
        match put {
            Some(&KeyValue { create_revision, version, lease, ref value, .. }) => {
                let (mod_revision, number, length) = (id.revision, id.number, value.len() as u32);
                self.keys
                    .insert(key.into(), KeyMetadata { mod_revision, create_revision, version, lease, number, length });
            }
            None => _ = self.keys.remove(key),
        }
    }

    /// Takes in only the revision of the next change.
    pub fn pass(&mut self, id: ChangeId) {
        if std::mem::replace(&mut self.last_revision, id.revision) != id.revision {
            self.last_changes.clear();
        }
    }

    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// The size of the keys and their values.
    pub fn data_bytes(&self) -> u64 {
        self.keys.iter().map(|(name, key)| name.len() as u64 + u64::from(key.length)).sum()
    }

    pub fn last_revision(&self) -> i64 {
        self.last_revision
    }

    /// Writes all but the values. Of history only the changes in `rest.revision` are kept, since a watch may begin there.
    /// A key whose lease does not exist stays without one, as in etcd.
    pub fn write<'a>(mut self, rest: &Rest, out: &'a mut dyn Write) -> io::Result<ValueWriter<'a>> {
        let mut out = ItemWriter { out, count: 0, bytes: Vec::new() };
        for (name, key) in &mut self.keys {
            if !rest.leases.contains_key(&key.lease) {
                key.lease = 0;
            }
            out.record(DATA, name, key.record(Value::Separate { number: key.number, length: key.length }))?;
        }
        if self.last_revision != rest.revision {
            self.last_changes.clear();
        }
        for (id, key) in self.last_changes.iter().map(|(key, id)| (id.encode(), key)).collect::<BTreeSet<_>>() {
            let undo = Undo { is_delete: !self.keys.contains_key(key), key, replaced: None };
            out.item(CHANGE, &id, &[&undo.header()[..], key].concat())?;
        }
        let leased = self.keys.iter().filter(|(_, key)| key.lease != 0);
        for (lease, name) in leased.map(|(name, key)| (key.lease.to_be_bytes(), name)).collect::<BTreeSet<_>>() {
            out.item(LEASED, &[&lease[..], name].concat(), &[])?;
        }
        for (key, value) in rest.to_meta() {
            out.item(META, &key, &value)?;
        }
        for (key, id) in &self.last_changes {
            out.item(BY_KEY, &by_key::at(key, id.revision), &id.number.to_be_bytes())?;
        }
        Ok(ValueWriter { missing: self.keys.len(), keys: self.keys, out })
    }
}

impl Rest {
    fn to_meta(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let Rest { revision, ref leases, ref auth, cluster_id, awaits_raise } = *self;
        let compacted = if revision > 1 { revision } else { -1 };
        let state = State { phase: Phase::On, revision, compacted, ..State::default() };
        let mut meta: BTreeMap<_, _> =
            leases.iter().map(|(id, ttl)| encode_lease(*id, (*ttl).clamp(MIN_TTL, MAX_TTL), 0)).collect();
        meta.insert(STATE_KEY.into(), commands::encode(&state).into());
        meta.insert(CLUSTER_ID_KEY.into(), cluster_id.to_be_bytes().into());
        meta.extend(auth.is_used().then(|| (AUTH_KEY.into(), auth.encode().into())));
        if awaits_raise {
            meta.insert(MARKS_KEY.into(), commands::encode(&Marks { awaits_raise, ..Marks::default() }).into());
        }
        meta
    }
}

/// Writes the end of a state.
pub struct ValueWriter<'a> {
    keys: BTreeMap<Box<[u8]>, KeyMetadata>,
    missing: usize,
    out: ItemWriter<'a>,
}

impl ValueWriter<'_> {
    /// Takes the puts that the index has seen, in the same order. Those that were replaced are passed over.
    pub fn add(&mut self, id: ChangeId, put: &KeyValue) -> io::Result<()> {
        let is_present = |key: &&KeyMetadata| (key.mod_revision, key.number) == (id.revision, id.number);
        let Some(key) = self.keys.get(&put.key[..]).filter(is_present) else { return Ok(()) };
        if key.length as usize == put.value.len() {
            self.missing = self.missing.saturating_sub(1);
        }
        self.out.record(VALUE, &id.encode(), key.record(Value::Inline(&put.value)))
    }

    pub fn finish(self) -> io::Result<()> {
        if self.missing > 0 {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the file has changed while it was read"));
        }
        let mut end = Vec::new();
        add_end(&mut end, self.out.count);
        self.out.out.write_all(&end)
    }
}

struct ItemWriter<'a> {
    out: &'a mut dyn Write,
    count: u64,
    bytes: Vec<u8>,
}

impl ItemWriter<'_> {
    fn record(&mut self, tag: u8, key: &[u8], record: Record<'_>) -> io::Result<()> {
        let (first, numbers, value) = record.to_parts();
        self.item(tag, key, &[&first.to_be_bytes()[..], &numbers, value].concat())
    }

    fn item(&mut self, tag: u8, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.bytes.clear();
        add_item(&mut self.bytes, tag, key, value);
        self.count += 1;
        self.out.write_all(&self.bytes)
    }
}

/// Makes the checks of a restore, without a database.
#[cfg(feature = "fuzzing")]
pub fn is_restorable(mut state: &[u8]) -> bool {
    use crate::backend::Tag;
    use crate::backend::snapshot::{read_end, read_item};

    let (mut key, mut value, mut last, mut count) = (Vec::new(), Vec::new(), None, 0);
    while let Ok(Some(tag)) = read_item(&mut state, &mut key, &mut value) {
        let is_valid =
            Tag::of(tag).map_or(Record::decode(&value).is_some(), |tag| super::is_valid_tagged(tag, &key, &value));
        if !is_valid || last.replace((tag, key.clone())) >= Some((tag, key.clone())) {
            return false;
        }
        count += 1;
    }
    read_end(&mut state, count).is_ok()
}
