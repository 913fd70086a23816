//! The keys and values of the store's database.
//!
//! One column family, which gets each full buffer as a whole: what a crash leaves is always a prefix of the commands,
//! together with the applied index of exactly that prefix. There is no write-ahead log; the Raft log replays the rest.
//!
//! ```text
//! key                              value
//! 0 u64 BE     | 'i'               format u32 BE | node u64 BE | cluster
//! 0 u64 BE     | 'r'               space u64 BE | term u64 BE | index u64 BE | membership
//! space u64 BE | 'a'               applied term u64 BE | applied index u64 BE
//! space u64 BE | 'd' | user's key  revision u64 BE | user's value
//! space u64 BE | 's' | session u64 BE  what is remembered of it (postcard)
//! ```
//!
//! Format 3 adds history. If the top bit of a revision under 'd' is set, the create revision, the version and the lease
//! follow it. Numbers have 64 bits and are big-endian, unless it says otherwise.
//!
//! ```text
//! space | 'h' | revision | number u32       deleted u8 | key length u16 | user's key | the value under 'd' before, if any
//! space | 'k' | lease | user's key          empty
//! space | 'm' | 'l' | lease                 time to live | index of the last renewal
//! space | 'm' | 's'                         revision, compaction mark, alarms and URLs (`commands::State`)
//! space | 'p' | escaped key | revision      the number under 'h'
//! ```
//!
//! Format 4 keeps each new value apart from its key, so that it is written once, and read only by who wants it. If the
//! second bit of a revision under 'd' is set, the record ends with a change's number and the value's length, u32 each,
//! instead of the value. Records with their value inside stay valid.
//!
//! ```text
//! space | 'm' | 'c'                         cluster id, or 0 for the one that follows from the name. Marks the format.
//! space | 'm' | 'a'                         all users and roles, once there has been one (`auth::Auth`)
//! space | 'm' | 'o' | session               the name of the user who has opened it
//! space | 'm' | 'u'                         names and URLs of members, once there is one (`commands::Members`)
//! space | 'v' | revision | number u32       the record that this change has put, with its value inside
//! ```
//!
//! Format 5 adds one record, and the commands that version 0.4.0 does not know.
//!
//! ```text
//! space | 'm' | 'x'                         a pending raise and the quota's alarm (`commands::Marks`). Marks the format.
//! ```
//!
//! The *space* is the group's number, until the store is first restored from a snapshot. A restore fills another space.
//! Then one batch switches to it: it has the applied index, and the value under 'r', which says which space counts and
//! what it came from. Every other space is garbage.

use raft_core::{GroupId, LogId};
use rocksdb::WriteOptions;

pub(crate) const DATA: u8 = b'd';
pub(crate) const APPLIED: u8 = b'a';
pub(crate) const SESSION: u8 = b's';
pub(crate) const CHANGE: u8 = b'h';
pub(crate) const LEASED: u8 = b'k';
pub(crate) const META: u8 = b'm';
pub(crate) const BY_KEY: u8 = b'p';
pub(crate) const VALUE: u8 = b'v';
/// The tags of history between [`DATA`] and [`SESSION`], in order. [`VALUE`] comes last of all.
pub(crate) const BEFORE_SESSIONS: [u8; 4] = [CHANGE, LEASED, META, BY_KEY];
pub(crate) const PREFIX: usize = 9;

/// No write-ahead log, hence nothing to sync.
pub(crate) fn write_options() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options
}

pub(crate) fn group_key(group: GroupId, tag: u8) -> [u8; PREFIX] {
    let mut key = [tag; PREFIX];
    key[..8].copy_from_slice(&group.0.to_be_bytes());
    key
}

/// The database's key for a user's key.
pub(crate) fn data_key(group: GroupId, name: &[u8], key: &mut Vec<u8>) {
    tagged_key(group, DATA, name, key);
}

/// The database's key for one under any tag.
pub(super) fn tagged_key(group: GroupId, tag: u8, name: &[u8], key: &mut Vec<u8>) {
    key.clear();
    key.extend_from_slice(&group_key(group, tag));
    key.extend_from_slice(name);
}

/// The database's key for a session.
pub(super) fn session_key(group: GroupId, session: u64) -> Vec<u8> {
    [&group_key(group, SESSION)[..], &session.to_be_bytes()].concat()
}

/// Key and value of the applied index.
pub(crate) fn applied_entry(group: GroupId, applied: LogId) -> ([u8; PREFIX], Vec<u8>) {
    (group_key(group, APPLIED), [applied.term.0.to_be_bytes(), applied.index.0.to_be_bytes()].concat())
}
