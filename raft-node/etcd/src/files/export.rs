//! Makes a snapshot that etcd restores from the state of a store.
//!
//! etcd's records are in the order of their revisions, and so are the separate values of format 4. So the file is planned
//! from the keys alone, and these values pass through. Values of older formats come with their keys, and wait in a
//! temporary file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use prost::Message as _;
use raft_node_etcd_proto::mvccpb;
use raft_node_kv::commands::{ChangeId, KeyValue};
use raft_node_kv::export::{self as state, Exported, Separate, ValueReader};
use raft_node_runtime::Reserve;

use super::bolt::{Entries, Pairs, Writer};
use super::hash::Hashed;
use super::schema::{self, COMPACTION_MARKS, EMPTY, KEYS, LEASES, META, encode_change};
use super::users;

const PAGE_SIZE: usize = 4096;
/// Bytes of records that go to the temporary file at a time. Fewer need no file.
const SPILLED_AT_ONCE: usize = 1 << 20;

/// Reads a `state`, and writes it in etcd's format to what `open` returns. `open` is told the size of the snapshot.
///
/// Memory grows with the keys, but not with their values. The temporary file is in `dir`, has no name, and leaves free
/// space for a log there.
pub fn export<W: Write>(state: &mut dyn Read, dir: &Path, open: impl FnOnce(u64) -> io::Result<W>) -> io::Result<()> {
    with_page_size(state, dir, PAGE_SIZE, open)
}

pub(super) fn with_page_size<W: Write>(
    data: &mut dyn Read,
    dir: &Path,
    page_size: usize,
    open: impl FnOnce(u64) -> io::Result<W>,
) -> io::Result<()> {
    let mut plan = Plan { changes: Vec::new(), keys: Vec::new(), spill: Spill::new(dir) };
    let (exported, values) = state::export(data, |item, separate| plan.add_put(item, separate))?;
    plan.finish(&exported)?;
    let mut changes = Changes { plan, values };
    let mut small = small_buckets(&exported);
    let mut buckets = BTreeMap::<&str, &mut dyn Entries>::new();
    for (name, pairs) in &mut small {
        buckets.insert(*name, pairs);
    }
    buckets.insert(KEYS, &mut changes);
    let writer = Writer::plan(buckets, page_size);
    let mut hashed = Hashed::new(open(Hashed::size(writer.size()))?);
    writer.write(&mut hashed)?;
    // Before the hash, without which etcd's tools refuse the file.
    changes.values.finish()?;
    hashed.finish()
}

/// All buckets but that of the keys.
fn small_buckets(Exported { revision, leases, auth, .. }: &Exported) -> Vec<(&'static str, Pairs)> {
    let mark = encode_change(ChangeId::first_of(*revision), false);
    let marks = COMPACTION_MARKS.into_iter().filter(|_| *revision > 1).map(|key| (key.to_vec(), mark.clone()));
    let lease = |(&id, &ttl): (&i64, &i64)| (id.to_be_bytes().to_vec(), schema::Lease { id, ttl }.encode_to_vec());
    let mut leases: Pairs = leases.iter().map(lease).collect();
    // Negative ids come last.
    leases.sort();
    let filled = [(META, marks.collect()), (LEASES, leases)].into_iter().chain(users::buckets(auth));
    filled.chain(EMPTY.map(|name| (name, Vec::new()))).collect()
}

fn record(item: KeyValue) -> mvccpb::KeyValue {
    let KeyValue { key, value, create_revision, mod_revision, version, lease } = item;
    mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease }
}

/// A record of the bucket `key`.
struct Change {
    id: ChangeId,
    length: u32,
    /// Of its key in [`Plan::keys`] if its value is separate, and otherwise of the record in [`Plan::spill`].
    offset: u64,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Put,
    Delete,
    /// A put whose value the store has under this number within the revision.
    Separate {
        number: u32,
        key_length: u16,
    },
}

/// What is known of the bucket `key` before the separate values are read.
struct Plan<'a> {
    changes: Vec<Change>,
    keys: Vec<u8>,
    spill: Spill<'a>,
}

impl Plan<'_> {
    fn add_put(&mut self, item: KeyValue, separate: Option<Separate>) -> io::Result<()> {
        let record = record(item);
        let Some(Separate { id, length }) = separate else {
            return self.add_whole(ChangeId::first_of(record.mod_revision), Kind::Put, &record.encode_to_vec());
        };
        // Protobuf leaves out an empty value. Any other has a tag of one byte, and its length.
        let value_field = if length == 0 { 0 } else { 1 + prost::length_delimiter_len(length) + length };
        let kind = Kind::Separate { number: id.number, key_length: record.key.len() as u16 };
        let length = (record.encoded_len() + value_field) as u32;
        self.changes.push(Change { id, length, offset: self.keys.len() as u64, kind });
        self.keys.extend_from_slice(&record.key);
        Ok(())
    }

    fn add_whole(&mut self, id: ChangeId, kind: Kind, record: &[u8]) -> io::Result<()> {
        let offset = self.spill.append(record)?;
        self.changes.push(Change { id, length: record.len() as u32, offset, kind });
        Ok(())
    }

    /// Adds what the last revision needs, and sorts and numbers the changes.
    fn finish(&mut self, &Exported { revision, ref deleted, .. }: &Exported) -> io::Result<()> {
        let last = ChangeId { revision, number: u32::MAX };
        // A watch may begin at the last revision.
        for key in deleted {
            let record = mvccpb::KeyValue { key: key.clone(), ..Default::default() };
            self.add_whole(last, Kind::Delete, &record.encode_to_vec())?;
        }
        // etcd's tools take the revision of the last record for that of the snapshot. A revision that has changed no key
        // gets an empty record, as `etcdutl --bump-revision` writes one.
        if revision > 1 && self.changes.iter().all(|change| change.id.revision < revision) {
            self.add_whole(last, Kind::Put, &[])?;
        }
        self.changes.sort_unstable_by_key(|change| (change.id, change.offset));
        for one_revision in self.changes.chunk_by_mut(|one, next| one.id.revision == next.id.revision) {
            one_revision.iter_mut().zip(0..).for_each(|(change, number)| change.id.number = number);
        }
        Ok(())
    }
}

/// Records that wait for their turn: the first in a temporary file, and the last in memory.
struct Spill<'a> {
    dir: &'a Path,
    file: Option<File>,
    file_length: u64,
    rest: Vec<u8>,
}

impl<'a> Spill<'a> {
    fn new(dir: &'a Path) -> Self {
        Spill { dir, file: None, file_length: 0, rest: Vec::new() }
    }

    /// Returns the offset of the record.
    fn append(&mut self, record: &[u8]) -> io::Result<u64> {
        if self.rest.len() >= SPILLED_AT_ONCE {
            Reserve::least(self.dir)?.check(self.dir, self.rest.len() as u64)?;
            let file = match &mut self.file {
                Some(file) => file,
                none => none.insert(tempfile::tempfile_in(self.dir)?),
            };
            file.write_all(&self.rest)?;
            self.file_length += self.rest.len() as u64;
            self.rest.clear();
        }
        let offset = self.file_length + self.rest.len() as u64;
        self.rest.extend_from_slice(record);
        Ok(offset)
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        match &self.file {
            Some(file) if offset < self.file_length => {
                let mut record = vec![0; length];
                file.read_exact_at(&mut record, offset).map(|()| record)
            }
            _ => Ok(self.rest[(offset - self.file_length) as usize..][..length].to_vec()),
        }
    }
}

/// The bucket `key`.
struct Changes<'a> {
    plan: Plan<'a>,
    values: ValueReader<'a>,
}

impl Entries for Changes<'_> {
    fn count(&self) -> usize {
        self.plan.changes.len()
    }

    fn key(&self, index: usize) -> Vec<u8> {
        let change = &self.plan.changes[index];
        encode_change(change.id, change.kind == Kind::Delete)
    }

    fn value_length(&self, index: usize) -> usize {
        self.plan.changes[index].length as usize
    }

    fn value(&mut self, index: usize) -> io::Result<Vec<u8>> {
        let Change { id, length, offset, kind } = self.plan.changes[index];
        let Kind::Separate { number, key_length } = kind else { return self.plan.spill.read(offset, length as usize) };
        let key = &self.plan.keys[offset as usize..][..key_length.into()];
        let record = record(self.values.get(ChangeId { number, ..id }, key)?).encode_to_vec();
        if record.len() != length as usize {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a value does not match the record of its key"));
        }
        Ok(record)
    }
}
