//! The fuzz targets for etcd's files.

use std::collections::BTreeSet;
use std::io::{self, Cursor};

use bytes::Bytes;
use prost::Message as _;
use raft_node_kv::export::{Separate, export};
use raft_node_kv::foreign;

use super::bolt::{Reader, seal};
use super::database::Database;
use super::members::{ConfChange, Members};
use super::wal::Summary;
use super::{snap, v2};

/// Takes the bytes for etcd's database. They do not make the reader panic, and a database that
/// it accepts becomes a state that a store accepts, with as many keys. Returns whether it is accepted.
pub fn etcd_files(data: &[u8]) -> bool {
    let mut data = data.to_vec();
    // No fuzzer finds the checksums.
    let page_size = data.get(24..).and_then(<[u8]>::first_chunk).map_or(0, |size| u32::from_le_bytes(*size));
    for start in [0, page_size as usize] {
        seal(data.get_mut(start..).unwrap_or_default());
    }
    let Ok(database) = Reader::open(Cursor::new(data)).and_then(Database::read) else { return false };
    let (keys, revision, mut state) = (database.keys(), database.revision(), Vec::new());
    database.write_state(1, &mut state).expect("a database that was read once can be read again");
    assert!(foreign::is_restorable(&state));
    let (mut data, mut found) = (&state[..], Vec::new());
    let note = |_, separate: Option<Separate>| {
        found.extend(separate.map(|it| it.id));
        io::Result::Ok(())
    };
    let (exported, mut values) = export(&mut data, note).expect("the state is whole");
    assert_eq!((found.len(), exported.revision), (keys, revision));
    found.sort();
    assert!(found.into_iter().all(|id| values.get(id, b"key").is_ok()) && values.finish().is_ok());
    true
}

/// Takes the bytes for a file of etcd's log, for a file `*.snap`, for the snapshot in such a file without its checksum, and
/// for a series of changes, each behind its length. None makes a reader panic, and each member has a peer URL, which
/// `into_first_urls` would otherwise leave out. Returns whether there are members in the end.
pub fn etcd_members(data: &[u8]) -> bool {
    let (mut log, mut bytes) = (Summary::default(), Bytes::copy_from_slice(data));
    let _ = log.read(data);
    let mut v2_keys = v2::Keys::of_tree(data).unwrap_or_default();
    log.v2_requests_after(0).for_each(|request| v2_keys.apply(request));
    let _ = snap::members(bytes.clone(), snap::Position::default());
    let mut members = snap::decode(bytes.clone()).map_or_else(|_| Members::default(), |(_, members)| members);
    let series = std::iter::from_fn(|| ConfChange::decode_length_delimited(&mut bytes).ok());
    for change in log.changes_after(0).cloned().chain(series) {
        let _ = members.apply(&change, &BTreeSet::from([2]));
    }
    let count = members.present.len();
    assert_eq!(members.into_first_urls().len(), count);
    count > 0
}
