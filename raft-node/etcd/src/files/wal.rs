//! Reads a file of etcd's log, only to tell whose it is, how far it goes, and how it changes the members and the
//! keys of the API v2.
//!
//! A record is its length in the low 56 bits of a little-endian u64, whose next 3 bits count the padding, and then a
//! protobuf. Its CRC-32C covers the data of all records so far. Zeros fill the rest of the file.

use std::collections::BTreeSet;
use std::io::{BufRead, Read as _};

use bytes::Bytes;
use prost::Message;

use super::error::{Error, damaged};
use super::members::ConfChange;
use super::snap::Position;
use super::v2;

/// The kinds of record.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;
/// The kinds of entry that etcd writes.
const NORMAL: i32 = 0;
const CONF_CHANGE: i32 = 1;
/// Most bytes of a record.
const MAX_RECORD: u64 = 64 << 20;

#[derive(Message)]
struct WalRecord {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

#[derive(Clone, Copy, Message)]
pub(super) struct WalMetadata {
    #[prost(uint64, tag = "1")]
    pub(super) member: u64,
    #[prost(uint64, tag = "2")]
    pub(super) cluster: u64,
}

#[derive(Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

#[derive(Message)]
struct WalSnapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

/// What one file or more say.
#[derive(Debug, Default)]
pub(super) struct Summary {
    pub(super) metadata: Option<WalMetadata>,
    /// The highest of any entry or snapshot.
    pub(super) term: u64,
    pub(super) last_index: u64,
    /// The same without the empty entries of new leaders.
    pub(super) last_write: u64,
    /// The log has every entry after this index. Earlier ones were purged, or came as a snapshot from the leader.
    pub(super) complete_after: u64,
    /// The snapshots that the log has recorded. etcd ignores a file `*.snap` without such a record.
    pub(super) snapshots: BTreeSet<Position>,
    /// The changes of the members with their indexes, in order.
    changes: Vec<(u64, ConfChange)>,
    /// The same for the requests of the API v2.
    v2_requests: Vec<(u64, v2::Request)>,
}

impl Summary {
    /// Takes in the next file.
    pub(super) fn read(&mut self, mut file: impl BufRead) -> Result<(), Error> {
        let mut crc = 0;
        while let Some(record) = next_record(&mut file)? {
            crc = if record.kind == CRC { record.crc } else { crc32c::crc32c_append(crc, &record.data) };
            if record.crc != crc {
                return Err(damaged("a record of its log has a wrong checksum"));
            }
            match record.kind {
                METADATA => self.metadata = Some(decode(record.data)?),
                ENTRY => self.add_entry(decode(record.data)?)?,
                SNAPSHOT => {
                    let WalSnapshot { index, term } = decode(record.data)?;
                    if index > self.last_index {
                        self.complete_after = index;
                    }
                    self.snapshots.insert(Position { index, term });
                    self.last_write = self.last_write.max(index);
                    (self.last_index, self.term) = (self.last_index.max(index), self.term.max(term));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// An entry replaces those from its index on.
    fn add_entry(&mut self, Entry { kind, term, index, data }: Entry) -> Result<(), Error> {
        let previous = index.saturating_sub(1);
        if !(self.complete_after..=self.last_index).contains(&previous) {
            self.complete_after = previous;
        }
        self.last_write = if data.is_empty() { self.last_write.min(previous) } else { index };
        (self.last_index, self.term) = (index, self.term.max(term));
        self.changes.truncate(self.changes.partition_point(|(changed_at, _)| *changed_at < index));
        self.v2_requests.truncate(self.v2_requests.partition_point(|(made_at, _)| *made_at < index));
        match kind {
            NORMAL => self.v2_requests.extend(v2::Request::of_entry(data).map(|request| (index, request))),
            CONF_CHANGE => self.changes.push((index, decode(data)?)),
            _ => return Err(damaged(format!("entry {index} of its log is of a kind that etcd does not write"))),
        }
        Ok(())
    }

    /// The changes of the members after the entry `index`, in order.
    pub(super) fn changes_after(&self, index: u64) -> impl Iterator<Item = &ConfChange> {
        self.changes.iter().filter(move |(changed_at, _)| *changed_at > index).map(|(_, change)| change)
    }

    /// The requests of the API v2 after the entry `index`, in order.
    pub(super) fn v2_requests_after(&self, index: u64) -> impl Iterator<Item = &v2::Request> {
        self.v2_requests.iter().filter(move |(made_at, _)| *made_at > index).map(|(_, request)| request)
    }
}

fn decode<T: Message + Default>(bytes: Bytes) -> Result<T, Error> {
    T::decode(bytes).map_err(|_| damaged("a record of its log cannot be decoded"))
}

fn next_record(file: &mut impl BufRead) -> Result<Option<WalRecord>, Error> {
    if file.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut head = [0; 8];
    file.read_exact(&mut head)?;
    let head = u64::from_le_bytes(head);
    if head == 0 {
        return check_zeros(file).map(|()| None);
    }
    let (length, padding) = (head & ((1 << 56) - 1), head >> 56 & 7);
    if length > MAX_RECORD {
        return Err(damaged("a record of its log is too long"));
    }
    let mut bytes = Vec::new();
    if (file.take(length + padding).read_to_end(&mut bytes)? as u64) < length + padding {
        return Err(Error::Cut);
    }
    bytes.truncate(length as usize);
    decode(bytes.into()).map(Some)
}

/// Records behind a gap may be writes that were acknowledged.
fn check_zeros(file: &mut impl BufRead) -> Result<(), Error> {
    const ZEROS: [u8; 4096] = [0; 4096];
    loop {
        let rest = file.fill_buf()?;
        let length = rest.len().min(ZEROS.len());
        if rest[..length] != ZEROS[..length] {
            return Err(damaged("its log has a gap"));
        }
        if length == 0 {
            return Ok(());
        }
        file.consume(length);
    }
}
