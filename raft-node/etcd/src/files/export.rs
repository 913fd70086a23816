//! Makes a snapshot that etcd restores from the state of a store.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek as _, SeekFrom, Write};
use std::path::Path;

use prost::Message as _;
use raft_node_etcd_proto::mvccpb;
use raft_node_kv::commands::{ChangeId, KeyValue};
use raft_node_kv::export::{Exported, export};
use raft_node_runtime::Reserve;

use super::bolt::{Entries, Writer};
use super::hash::Hashed;
use super::schema::{self, COMPACTION_MARKS, EMPTY, KEYS, LEASES, META, encode_change};
use super::users;

const PAGE_SIZE: usize = 4096;
/// Bytes after which the free space is checked again.
const CHECK_EVERY: u64 = 4 << 20;

/// A snapshot that is ready to be written.
pub struct Export(Writer);

/// A record of the bucket `key`, and its place in the temporary file.
struct Change {
    id: ChangeId,
    is_delete: bool,
    offset: u64,
    length: u32,
}

/// etcd's records are in the order of their revisions, and a store's are not. So they wait in a file.
struct Changes {
    changes: Vec<Change>,
    file: File,
}

impl Entries for Changes {
    fn count(&self) -> usize {
        self.changes.len()
    }

    fn key(&self, index: usize) -> Vec<u8> {
        encode_change(self.changes[index].id, self.changes[index].is_delete)
    }

    fn value_length(&self, index: usize) -> usize {
        self.changes[index].length as usize
    }

    fn value(&self, index: usize) -> io::Result<Vec<u8>> {
        let mut record = vec![0; self.value_length(index)];
        (&self.file).seek(SeekFrom::Start(self.changes[index].offset))?;
        (&self.file).read_exact(&mut record)?;
        Ok(record)
    }
}

impl Export {
    /// Reads the state. Its keys and values go into a file without a name in `dir`, which leaves room for a log there.
    pub fn prepare(state: &mut dyn Read, dir: &Path) -> io::Result<Self> {
        Self::with_page_size(state, dir, PAGE_SIZE)
    }

    pub(super) fn with_page_size(state: &mut dyn Read, dir: &Path, page_size: usize) -> io::Result<Self> {
        let (reserve, mut file) =
            (Reserve::least(dir)?, BufWriter::with_capacity(256 << 10, tempfile::tempfile_in(dir)?));
        let (mut changes, mut offset, mut checked) = (Vec::new(), 0, 0);
        let mut add = |revision, is_delete, item: KeyValue| {
            let KeyValue { key, value, create_revision, mod_revision, version, lease } = item;
            let record = mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease }.encode_to_vec();
            changes.push(Change { id: ChangeId::first_of(revision), is_delete, offset, length: record.len() as u32 });
            offset += record.len() as u64;
            if offset > checked {
                reserve.check(dir, record.len() as u64)?;
                checked = offset + CHECK_EVERY;
            }
            file.write_all(&record)
        };
        let Exported { revision, deleted, leases, auth } = export(state, |item| add(item.mod_revision, false, item))?;
        // A watch may begin at the last revision, and etcd's tools take the last record's for that of the snapshot.
        deleted.into_iter().try_for_each(|key| add(revision, true, KeyValue { key, ..KeyValue::default() }))?;
        changes.sort_by_key(|change| change.id.revision);
        for one_revision in changes.chunk_by_mut(|one, next| one.id.revision == next.id.revision) {
            one_revision.iter_mut().zip(0..).for_each(|(change, number)| change.id.number = number);
        }
        let file = file.into_inner().map_err(io::IntoInnerError::into_error)?;

        let mark = encode_change(ChangeId::first_of(revision), false);
        let marks = COMPACTION_MARKS.into_iter().filter(|_| revision > 1).map(|key| (key.to_vec(), mark.clone()));
        let lease = |(id, ttl): (i64, i64)| (id.to_be_bytes().to_vec(), schema::Lease { id, ttl }.encode_to_vec());
        let mut leases: Vec<_> = leases.into_iter().map(lease).collect();
        // Negative ids come last.
        leases.sort();
        let small = [(META, marks.collect()), (LEASES, leases)].into_iter().chain(users::buckets(&auth));
        let mut buckets = BTreeMap::<_, Box<dyn Entries + Send>>::new();
        for (name, entries) in small.chain(EMPTY.map(|name| (name, Vec::new()))) {
            buckets.insert(name, Box::new(entries));
        }
        buckets.insert(KEYS, Box::new(Changes { changes, file }));
        Ok(Export(Writer::plan(buckets, page_size)))
    }

    /// The bytes that [`write`](Self::write) writes.
    pub fn size(&self) -> u64 {
        Hashed::size(self.0.size())
    }

    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut hashed = Hashed::new(out);
        self.0.write(&mut hashed)?;
        hashed.finish()
    }
}
