//! Makes the state of a store from etcd's database.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use raft_node_etcd_proto::etcdserverpb::{AlarmMember, AlarmType};
use raft_node_etcd_proto::mvccpb;
use raft_node_kv::commands::{ChangeId, KeyValue, MAX_LEASES};
use raft_node_kv::foreign::{Index, MAX_REVISION, Rest};
use raft_node_kv::{MAX_KEY_BYTES, MAX_VALUE_BYTES, commands};
use raft_node_runtime::Raise;

use super::bolt::{Reader, has_magic};
use super::error::{Error, damaged};
use super::schema::{self, ALARMS, COMPACTION_MARKS, KEYS, LEASES, META, decode_change};
use super::{hash, users};

/// A database that has been read once, and found sound.
pub struct Database<R = File> {
    file: Reader<R>,
    index: Index,
    rest: Rest,
    /// Of the changes.
    checksum: u32,
}

impl Database {
    /// Whether this is a regular file in the format of etcd's snapshots, sound or not.
    pub fn is_snapshot(path: &Path) -> bool {
        path.is_file() && File::open(path).and_then(Self::read_start).is_ok_and(|start| Self::begins_snapshot(&start))
    }

    /// Reads as much of a file as [`begins_snapshot`](Self::begins_snapshot) needs.
    pub fn read_start(file: impl Read) -> io::Result<Vec<u8>> {
        let mut start = Vec::new();
        file.take(64).read_to_end(&mut start)?;
        Ok(start)
    }

    /// Whether a file with this `start` is in the format of etcd's snapshots, sound or not.
    pub fn begins_snapshot(start: &[u8]) -> bool {
        has_magic(start)
    }

    pub fn of_snapshot(path: &Path) -> Result<Self, Error> {
        let mut file = File::open(path)?;
        hash::check(&mut file)?;
        Database::read(Reader::open(file)?)
    }
}

impl<R: Read + Seek> Database<R> {
    pub(super) fn read(mut file: Reader<R>) -> Result<Self, Error> {
        let (mut index, mut checksum, mut last) = (Index::default(), 0, None);
        // Keys that the store cannot hold. A later change may delete them, or shorten their values.
        let mut unfit = BTreeMap::new();
        let has_keys = file.walk(KEYS, |name, record| {
            checksum = crc32c::crc32c_append(crc32c::crc32c_append(checksum, &name), &record);
            let (id, change) = decode(&name, record)?;
            if last.replace(id) == Some(id) {
                return Err(damaged("a change is both a put and a delete"));
            }
            let Some((is_delete, item)) = change else {
                index.pass(id);
                return Ok(());
            };
            unfit.remove(&item.key);
            if !is_delete && (item.key.len() > MAX_KEY_BYTES || item.value.len() > MAX_VALUE_BYTES) {
                unfit.insert(Bytes::copy_from_slice(&item.key), item.value.len());
            } else if item.key.len() <= MAX_KEY_BYTES {
                index.add(id, &item.key, (!is_delete).then_some(&item));
            } else {
                index.pass(id);
            }
            Ok(())
        })?;
        if !unfit.is_empty() {
            return Err(too_long(&unfit));
        }
        let mut revision = index.last_revision().max(1);
        let has_meta = file.walk(META, |key, value| {
            if COMPACTION_MARKS.contains(&&key[..]) {
                let mark = decode_change(&value).filter(|(id, _)| id.revision <= MAX_REVISION);
                revision = revision.max(mark.ok_or_else(|| damaged("its compaction mark is malformed"))?.0.revision);
            }
            Ok(())
        })?;
        if !has_keys || !has_meta {
            return Err(damaged("it lacks the bucket `key` or `meta`, which every database of etcd has"));
        }
        check_alarms(&mut file)?;
        let leases = leases(&mut file)?;
        let rest = Rest { revision, leases, auth: users::read(&mut file)?, cluster_id: 0, awaits_raise: false };
        Ok(Database { file, index, rest, checksum })
    }

    pub fn keys(&self) -> usize {
        self.index.key_count()
    }

    /// The size of the current keys and their values.
    pub fn data_bytes(&self) -> u64 {
        self.index.data_bytes()
    }

    pub fn revision(&self) -> i64 {
        self.rest.revision
    }

    /// Equal for databases from which the same state is made.
    pub fn checksum(&self) -> u32 {
        let Rest { revision, leases, auth, .. } = &self.rest;
        let rest = [commands::encode(&(revision, leases)), auth.encode()];
        rest.iter().fold(self.checksum, |sum, bytes| crc32c::crc32c_append(sum, bytes))
    }

    /// Raises the revision, and gives up all revisions before the new one.
    pub fn raise(&mut self, raise: Raise) -> Result<(), Error> {
        let raised = raise.revision(self.rest.revision);
        if raised > MAX_REVISION {
            return Err(Error::Unfit("its revision is too high to be raised by so much".to_owned()));
        }
        self.rest.revision = raised;
        Ok(())
    }

    /// Leaves the raise to the first leader, so that all members make the same state of this database.
    pub fn raise_later(&mut self) {
        self.rest.awaits_raise = true;
    }

    /// Writes what [`KvStore`](raft_node_kv::KvStore) restores.
    pub fn write_state(mut self, cluster_id: u64, out: &mut dyn Write) -> io::Result<()> {
        self.rest.cluster_id = cluster_id;
        let mut values = self.index.write(&self.rest, out)?;
        let copied = self.file.walk(KEYS, |name, record| match decode(&name, record)? {
            (id, Some((false, item))) => values.add(id, &item).map_err(Error::Io),
            _ => Ok(()),
        });
        copied.map_err(|error| if let Error::Io(error) = error { error } else { io::Error::other(error) })?;
        values.finish()
    }
}

/// A change, whether it is a delete, and its key. A restore with `--bump-revision` leaves one without a key.
fn decode(name: &[u8], record: Bytes) -> Result<(ChangeId, Option<(bool, KeyValue)>), Error> {
    let wrong = || damaged("the record of a key is malformed");
    let (id, is_delete) =
        decode_change(name).filter(|(id, _)| (1..=MAX_REVISION).contains(&id.revision)).ok_or_else(wrong)?;
    if record.is_empty() {
        return Ok((id, None));
    }
    let mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease } =
        mvccpb::KeyValue::decode(record).map_err(|_| wrong())?;
    let is_sound_put = mod_revision == id.revision && (1..=mod_revision).contains(&create_revision) && version > 0;
    if key.is_empty() || !(is_delete || is_sound_put) {
        return Err(wrong());
    }
    Ok((id, Some((is_delete, KeyValue { key, value, create_revision, mod_revision, version, lease }))))
}

/// `unfit` has the length of each key's value.
fn too_long(unfit: &BTreeMap<Bytes, usize>) -> Error {
    const MOST_NAMED: usize = 20;
    let describe = |(key, value): (&Bytes, &usize)| {
        let start = key[..key.len().min(100)].escape_ascii();
        format!("the key that begins with `{start}` has {} bytes and a value of {value}", key.len())
    };
    let mut named: Vec<_> = unfit.iter().take(MOST_NAMED).map(describe).collect();
    if unfit.len() > MOST_NAMED {
        named.push(format!("{} further keys are too long too", unfit.len() - MOST_NAMED));
    }
    let them = if unfit.len() == 1 { "it" } else { "them" };
    Error::Unfit(format!(
        "{}, but at most {MAX_KEY_BYTES} and {MAX_VALUE_BYTES} can be stored: delete {them} in etcd",
        named.join(",\n")
    ))
}

fn check_alarms(file: &mut Reader<impl Read + Seek>) -> Result<(), Error> {
    let is_corrupt = |key| AlarmMember::decode(key).is_ok_and(|alarm| alarm.alarm() == AlarmType::Corrupt);
    file.walk(ALARMS, |key, _| if is_corrupt(key) { Err(Error::Corrupt) } else { Ok(()) }).map(drop)
}

/// The time to live of each.
fn leases(file: &mut Reader<impl Read + Seek>) -> Result<BTreeMap<i64, i64>, Error> {
    let mut leases = BTreeMap::new();
    file.walk(LEASES, |key, value| {
        let lease =
            schema::Lease::decode(value).ok().filter(|lease| lease.id != 0 && key[..] == lease.id.to_be_bytes());
        let lease = lease.ok_or_else(|| damaged("a lease is malformed"))?;
        leases.insert(lease.id, lease.ttl);
        if leases.len() > MAX_LEASES {
            return Err(Error::Unfit(format!("it has more than {MAX_LEASES} leases")));
        }
        Ok(())
    })?;
    Ok(leases)
}
