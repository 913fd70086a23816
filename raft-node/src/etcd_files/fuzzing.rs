//! The fuzz target for etcd's files.

use std::io::{self, Cursor};

use super::bolt::{Reader, seal};
use super::database::Database;
use super::wal::Summary;
use crate::kv::export::export;
use crate::kv::foreign;

/// Takes the bytes for a file of etcd's log, and for its database. Neither makes the reader panic, and a database that
/// it accepts becomes a state that a store accepts, with as many keys. Returns whether it is accepted.
pub fn etcd_files(data: &[u8]) -> bool {
    let _ = Summary::default().read(data);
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
    let mut found = 0;
    let count = |_| {
        found += 1;
        io::Result::Ok(())
    };
    let exported = export(&mut &state[..], count).expect("the state is whole");
    assert_eq!((found, exported.revision), (keys, revision));
    true
}
