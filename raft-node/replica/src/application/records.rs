//! What the library keeps in the database of a [`DiskApp`](crate::DiskApp). It lies on disks, so a change needs a new tag.
//!
//! ```text
//! key 0       TAG | CRC32C of the rest, u32 LE | postcard: `Header`, `Lineage`
//!             or TAG_WITH_TIME | CRC32C of the rest, u32 LE | postcard: `Header`, the agreed time in nanoseconds, `Lineage`
//! key 1 to n  id of a session, u64 LE | the session; or nothing if the key is free
//! ```
//!
//! Releases up to 0.4.0 skip the lineage, and write none.
//!
//! Keys are used again and never deleted, so an application needs only one statement to store them. Keys above `n` are
//! left over from before a restore. The header has a checksum of all sessions, which shows one that is missing or old.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{LogId, LogIndex, Membership, SnapshotMeta, Term};
use raft_node_api::sessions::{SessionLimits, Sessions};
use raft_node_remote::lineage::Lineage;
use serde::{Deserialize, Serialize};

use super::disk::Record;
use super::stamp;

const TAG: [u8; 4] = *b"\xf5ar1";
const TAG_WITH_TIME: [u8; 4] = *b"\xf5ar2";
const HEADER_KEY: u32 = 0;

/// How far a state has come.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Progress {
    pub(crate) applied: LogIndex,
    /// The version of the application that the entries up to there need.
    pub(crate) required_version: u32,
    /// The last snapshot that the state was restored from.
    pub(crate) restored: Option<SnapshotMeta>,
    /// The agreed time, once that is on.
    pub(crate) time: Option<Duration>,
    pub(crate) lineage: Lineage,
}

#[derive(Serialize, Deserialize)]
struct Header {
    applied: u64,
    required_version: u32,
    /// Term, index and membership.
    restored: Option<(u64, u64, serde_bytes::ByteBuf)>,
    keys: u32,
    sessions_checksum: u32,
}

/// Why records cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unusable {
    Damaged,
    NewerFormat,
}

/// Which session is stored under which key.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    of_session: BTreeMap<u64, u32>,
    free: Vec<u32>,
    /// Of the record under each key, from key 1 on.
    checksums: Vec<u32>,
    /// All of these, combined by exclusive or.
    sessions_checksum: u32,
}

impl Keys {
    /// The records that bring the database up to date, after these sessions have `changed` or ended.
    pub(crate) fn records(&mut self, progress: &Progress, mut changed: Vec<(u64, Option<Vec<u8>>)>) -> Vec<Record> {
        // Those that have ended come first, so that their keys are used again at once.
        changed.sort_by_key(|(_, session)| session.is_some());
        let mut records = BTreeMap::new();
        for (id, session) in changed {
            if let Some(session) = session {
                records.insert(self.key_of(id), [&id.to_le_bytes()[..], &session].concat());
            } else if let Some(key) = self.of_session.remove(&id) {
                self.free.push(key);
                records.insert(key, Vec::new());
            }
        }
        for (key, record) in &records {
            self.note(*key, record);
        }
        records.insert(HEADER_KEY, self.header(progress));
        records.into_iter().collect()
    }

    fn key_of(&mut self, session: u64) -> u32 {
        *self.of_session.entry(session).or_insert_with(|| {
            self.free.pop().unwrap_or_else(|| {
                self.checksums.push(0);
                self.checksums.len() as u32
            })
        })
    }

    fn note(&mut self, key: u32, record: &[u8]) {
        let new = crc32c::crc32c_append(key, record);
        let old = std::mem::replace(&mut self.checksums[key as usize - 1], new);
        self.sessions_checksum ^= old ^ new;
    }

    fn header(&self, progress: &Progress) -> Vec<u8> {
        let flat =
            |meta: &SnapshotMeta| (meta.last.term.0, meta.last.index.0, meta.membership.encode().to_vec().into());
        let header = Header {
            applied: progress.applied.0,
            required_version: progress.required_version,
            restored: progress.restored.as_ref().map(flat),
            keys: self.checksums.len() as u32,
            sessions_checksum: self.sessions_checksum,
        };
        let (tag, header) = match progress.time {
            None => (TAG, postcard::to_vec(&(header, &progress.lineage))),
            Some(time) => (TAG_WITH_TIME, postcard::to_vec(&(header, stamp::nanos(time), &progress.lineage))),
        };
        // Numbers and bytes can always be encoded.
        let header = header.unwrap_or_default();
        [&tag[..], &crc32c::crc32c(&header).to_le_bytes(), &header].concat()
    }
}

/// Reads all records of a database that has any.
pub(crate) fn load(records: Vec<Record>) -> Result<(Progress, Sessions<Vec<u8>>, Keys), Unusable> {
    let records: BTreeMap<_, _> = records.into_iter().collect();
    let (header, time, lineage) = read_header(records.get(&HEADER_KEY).ok_or(Unusable::Damaged)?)?;
    let (mut sessions, mut keys) = (Sessions::new(SessionLimits::default()), Keys::default());
    for key in 1..=header.keys {
        let record = records.get(&key).ok_or(Unusable::Damaged)?;
        keys.checksums.push(0);
        keys.note(key, record);
        match record.split_first_chunk() {
            Some((id, session)) if sessions.load(u64::from_le_bytes(*id), session) => {
                keys.of_session.insert(u64::from_le_bytes(*id), key);
            }
            None if record.is_empty() => keys.free.push(key),
            _ => return Err(Unusable::Damaged),
        }
    }
    if keys.sessions_checksum != header.sessions_checksum {
        return Err(Unusable::Damaged);
    }
    let restored = match header.restored {
        Some((term, index, membership)) => {
            let membership = Membership::decode(&membership).map_err(|_| Unusable::Damaged)?;
            Some(SnapshotMeta { last: LogId::new(Term(term), LogIndex(index)), membership })
        }
        None => None,
    };
    let progress = Progress {
        applied: LogIndex(header.applied),
        required_version: header.required_version,
        restored,
        time,
        lineage,
    };
    Ok((progress, sessions, keys))
}

fn read_header(record: &[u8]) -> Result<(Header, Option<Duration>, Lineage), Unusable> {
    let (tag, rest) = record.split_first_chunk::<4>().ok_or(Unusable::Damaged)?;
    if tag[..3] == TAG[..3] && tag[3] > TAG_WITH_TIME[3] {
        return Err(Unusable::NewerFormat);
    }
    let (crc, header) = rest.split_first_chunk().ok_or(Unusable::Damaged)?;
    if u32::from_le_bytes(*crc) != crc32c::crc32c(header) {
        return Err(Unusable::Damaged);
    }
    let (header, rest): (Header, _) = postcard::take_from_bytes(header).map_err(|_| Unusable::Damaged)?;
    let (time, rest) = match *tag {
        TAG => (None, rest),
        TAG_WITH_TIME => {
            let (nanos, rest) = postcard::take_from_bytes(rest).map_err(|_| Unusable::Damaged)?;
            (Some(Duration::from_nanos(nanos)), rest)
        }
        _ => return Err(Unusable::Damaged),
    };
    let lineage = match rest {
        [] => Lineage::unknown(LogIndex(header.applied)),
        _ => postcard::from_bytes(rest).map_err(|_| Unusable::Damaged)?,
    };
    Ok((header, time, lineage))
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;

    /// A session without replies, last used at `index`.
    fn session(index: u8) -> Vec<u8> {
        vec![index, 1, 0]
    }

    fn progress() -> Progress {
        let restored =
            SnapshotMeta { last: LogId::new(Term(2), LogIndex(5)), membership: Membership::of_voters([NodeId(1)]) };
        let mut lineage = Lineage::default();
        lineage.last = LogId::new(Term(2), LogIndex(8));
        Progress { applied: LogIndex(9), required_version: 3, restored: Some(restored), time: None, lineage }
    }

    #[test]
    fn the_stored_bytes_stay_as_they_are() {
        let progress = Progress { restored: None, ..progress() };
        let records = Keys::default().records(&progress, vec![(7, Some(session(8)))]);
        let header = b"\xf5ar1\xf4\x9a\x88\xee\x09\x03\x00\x01\xdf\xf7\xca\xe1\x0f\x02\x08\x00\x00\x00\x00";
        assert_eq!(records, [(0, header.to_vec()), (1, b"\x07\0\0\0\0\0\0\0\x08\x01\0".to_vec())]);

        let of_0_4_0 = b"\xf5ar1\xa2\x10\xc9\xab\x09\x03\x00\x01\xdf\xf7\xca\xe1\x0f";
        let (loaded, ..) = load(vec![(0, of_0_4_0.to_vec()), records[1].clone()]).unwrap();
        assert_eq!(loaded, Progress { lineage: Lineage::unknown(LogIndex(9)), ..progress });
    }

    #[test]
    fn the_time_is_stored_under_a_newer_tag() {
        let progress = Progress { restored: None, time: Some(Duration::from_nanos(5)), ..progress() };
        let records = Keys::default().records(&progress, Vec::new());
        let header = &records[0].1;
        assert_eq!((&header[..4], &header[8..]), (&b"\xf5ar2"[..], &b"\x09\x03\x00\x00\x00\x05\x02\x08\0\0\0\0"[..]));
        assert_eq!(load(records).unwrap().0, progress);
    }

    #[test]
    fn the_key_of_a_session_that_has_ended_is_used_again() {
        let (mut keys, mut stored) = (Keys::default(), BTreeMap::new());
        stored.extend(keys.records(&progress(), vec![(1, Some(session(1))), (2, Some(session(2)))]));
        stored.extend(keys.records(&progress(), vec![(0, Some(session(3))), (1, None), (2, None), (4, None)]));
        assert_eq!(stored.len(), 3);
        let (loaded, _, mut keys) = load(stored.clone().into_iter().collect()).unwrap();
        assert_eq!((loaded, keys.of_session.keys().collect()), (progress(), vec![&0]));
        stored.extend(keys.records(&progress(), vec![(5, Some(session(5)))]));
        assert_eq!(stored.len(), 3);
        assert!(load(stored.into_iter().collect()).is_ok());
    }

    #[test]
    fn a_record_that_is_missing_old_or_changed_is_noticed() {
        let mut keys = Keys::default();
        let old = keys.records(&progress(), vec![(1, Some(session(1)))]);
        let new = keys.records(&progress(), vec![(1, Some(session(2)))]);
        let verdict = |records: &[Record]| load(records.to_vec()).err();
        assert_eq!(verdict(&new), None);
        for records in [&new[..1], &new[1..], &[new[0].clone(), old[1].clone()]] {
            assert_eq!(verdict(records), Some(Unusable::Damaged));
        }
        for (which, (_, record)) in new.iter().enumerate() {
            for at in 0..record.len() {
                let mut changed = new.clone();
                changed[which].1[at] ^= 1;
                assert_eq!(verdict(&changed), Some(Unusable::Damaged), "byte {at} of record {which}");
            }
        }
        assert_eq!(verdict(&[(0, b"\xf5ar3".to_vec())]), Some(Unusable::NewerFormat));
    }
}
