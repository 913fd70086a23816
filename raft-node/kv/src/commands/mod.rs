//! Commands and queries of the store's history: revisions, transactions, changes and leases, with the meaning that etcd
//! gives them. They serve the program, and are no part of the library's interface.
//!
//! History is off until [`Command::Enable`]. From then on the revision is a counter, which grows by one with each command
//! that changes a key, and each change keeps the record that it has replaced, until [`Command::Compact`].
//!
//! The encoding is `MARK` and then postcard. Variants are only ever appended: these bytes lie in logs on disk.

mod auth_failure;
mod changes;
mod cost;
mod key_set;
mod leases;
mod marks;
mod members;
mod range;
pub mod request;
mod sharing;
mod txn;

use std::collections::BTreeMap;

pub use auth_failure::AuthFailure;
use bytes::{BufMut as _, Bytes, BytesMut};
pub use changes::{Change, ChangeId, ChangeSlice, Changes};
pub use cost::{BRIEF_WORK, Cost, KEY_WORK, MAX_LEASE_BYTES, MAX_WORK, SEARCH_WORK, change_bytes};
pub(crate) use cost::{FEW_OPERATIONS, MAX_REPLY};
pub(crate) use key_set::{End, KeySet};
pub(crate) use leases::{Expired, Leases};
pub use marks::Marks;
pub use members::{Member, MemberEdit, Members};
pub(crate) use range::check_revision;
pub use range::{Field, KeyRange, KeyValue, Range, RangeReply, Reading, Slice};
pub use request::Request;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
pub(crate) use sharing::sharing;
pub use txn::{Compare, MAX_DEPTH, MAX_OPERATIONS, MAX_TOTAL, Op, OpReply, Put, Relation, Txn, TxnReply};

/// The first byte of every message here. No native command, query, reply or answer begins with it.
const MARK: u8 = 0x40;

/// Shortest and longest time to live of a lease, in seconds.
pub const MIN_TTL: i64 = 2;
pub const MAX_TTL: i64 = 9_000_000_000;
/// Most leases at a time. Each node has all of them in memory.
pub const MAX_LEASES: usize = 1_000_000;
/// Most leases that a leader renews for one request.
pub const MAX_RENEWALS: usize = 4096;

/// To end a session from this one on requests a [checksum](crate::Checksum). A real one would need an index of nearly 2^50.
pub(crate) const FIRST_CHECKSUM_SESSION: u64 = u64::MAX << 32;

/// A change of the store. Each variant names the type of its reply, unless that is `()`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Asks for history, which the leader then switches on. Raises the format of the directory, and changes no data.
    Prepare,
    /// Switches history on. The revision begins at the entry's index, above all earlier ones; or at 1, if the proposer
    /// knows that the cluster `is_new`, and there is no key.
    Enable { is_new: bool },
    /// [`TxnReply`] with one operation.
    Put(Put),
    /// [`TxnReply`].
    Txn(Txn),
    /// Gives up the revisions before this one.
    Compact { revision: i64 },
    /// Skips so many revisions, and gives up all before. Every watch ends, so caches start over.
    Bump { by: u32 },
    /// The time to live that was granted, as `i64`.
    Grant { lease: i64, ttl: i64 },
    /// Ends a lease, and deletes its keys in one revision.
    Revoke { lease: i64 },
    /// The time to live of each lease, as `Vec<i64>`; 0 for one that does not exist.
    Renew { leases: Vec<i64> },
    /// Revokes each lease that has not been renewed since the entry with this index.
    Expire { leases: Vec<(i64, u64)> },
    /// Sets where a node serves etcd's API; empty: nowhere.
    Publish { node: u64, url: String },
    /// Raises or clears a node's alarm for lack of space. Whether it had one before, as `bool`.
    Alarm { node: u64, alarm: Option<Alarm> },
    /// Asks for format 4, to which the leader then switches. Raises the format of the directory, and changes no data.
    PrepareUpgrade,
    /// Switches to format 4, whether history is on or not. New values are separate from their keys then, and a transaction
    /// may have up to [`MAX_TOTAL`] operations. The id counts only if history is off: otherwise clients know another.
    Upgrade { cluster_id: u64 },
    /// Gives a cluster with format 4 another id.
    SetClusterId { cluster_id: u64 },
    /// Changes the record of a member. Before format 4 it is [malformed](Failure::Malformed), as for older versions.
    Member { node: u64, edit: MemberEdit },
    /// Switches to format 5, and changes no data. The commands below do that too. All of them need history in format 4,
    /// and may be proposed only if every member knows them.
    EnterFormat5,
    /// If the store [awaits that](Marks::awaits_raise), goes on at this revision, and gives up all before.
    Raise { revision: i64 },
    /// Raises a node's automatic alarm for the quota. Unlike that of full disks, it does not limit deletes.
    QuotaAlarm { node: u64 },
    /// Gives up all history. If the current revision has replaced or deleted a record, an empty revision follows it first.
    CompactAll,
}

/// A question to the store. Each variant names the type of its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// [`State`]. It is also answered while history is off.
    State,
    /// The first [`Slice`] of a range. A client at the native port reads a longer range with one query for each slice,
    /// and sets `continues` from the second on. Such a slice may be below the compaction mark, as long as this node has
    /// not removed that revision, so that a compaction does not end a [`Reading`] at once. The node itself never sets
    /// `continues`: it reads long ranges from a [`View`](Self::View).
    Slice { range: Range, continues: bool },
    /// [`TxnReply`], for a transaction that cannot write. It fails beyond [`BRIEF_WORK`].
    Txn(Txn),
    /// [`Changes`] of these keys, without what they have replaced, from a revision on. That may be below the compaction
    /// mark, too.
    Changes { keys: KeyRange, from: i64 },
    /// `Option<`[`Lease`]`>`.
    Lease { lease: i64, with_keys: bool },
    /// The ids of all leases, as `Vec<i64>`.
    Leases,
    /// The [`Cost`] of a transaction, if it were applied now. It fails beyond [`MAX_WORK`], or if it `is_brief` beyond
    /// [`BRIEF_WORK`].
    Cost { txn: Txn, is_brief: bool },
    /// [`Members`]. It is also answered while history is off.
    Members,
    /// Has the store hand a transaction that cannot write to the reader with this ticket, together with a view of the
    /// present revision. The answer is `()`. Unless the reader `wants_counts`, a range with a limit counts only the keys
    /// that it passes. A ticket serves once: a repeated query fails, because its revision would not be that of the view.
    View { txn: Txn, wants_counts: bool, ticket: u64 },
    /// The [`Phase`] of the switch to format 4. It is also answered while history is off.
    Upgrade,
    /// The first [`ChangeSlice`] of the keys in any of these ranges, from a change on.
    ChangeSlice { ranges: Vec<KeyRange>, from: ChangeId, with_previous: bool },
    /// Like [`Txn`](Self::Txn), but it fails with [`TooMuchWork`](Failure::TooMuchWork) as soon as a
    /// [`View`](Self::View) is the better way.
    ShortTxn(Txn),
}

/// What a command or a query gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response<T> {
    /// The last entry that was applied.
    pub index: u64,
    pub term: u64,
    /// The current revision.
    pub revision: i64,
    pub result: Result<T, Failure>,
}

/// Why a request is refused. Nothing was changed, except with [`ReplyTooLarge`](Self::ReplyTooLarge).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    #[error("the request cannot be decoded")]
    Malformed,
    #[error("history is off in this cluster: `raft-node history enable` switches it on")]
    Off,
    #[error("key is not provided")]
    EmptyKey,
    #[error("key is too long: at most 4096 bytes are allowed")]
    KeyTooLong,
    #[error("key not found")]
    KeyNotFound,
    #[error("value is provided")]
    ValueProvided,
    #[error("lease is provided")]
    LeaseProvided,
    #[error("too many operations in txn request")]
    TooManyOperations,
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    #[error("request is too large")]
    TooLarge,
    #[error(
        "request compares, replaces or deletes more than 256 MiB at once, or 16 MiB on full disks: take smaller ranges"
    )]
    RangeTooLarge,
    #[error("reply is too large: any writes were made; read in pages")]
    ReplyTooLarge,
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    #[error("mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("requested lease not found")]
    LeaseNotFound,
    #[error("lease already exists")]
    LeaseExists,
    #[error("too large lease TTL")]
    TtlTooLarge,
    #[error("too many leases")]
    TooManyLeases,
    #[error("request passes over more than 1 GiB, with 512 bytes for each key: take fewer or smaller ranges")]
    TooMuchWork,
    #[error("the keys of one lease may have at most 256 MiB: spread them over several leases")]
    LeaseTooLarge,
    #[error("at most 4096 leases can be renewed at once")]
    TooManyRenewals,
    #[error(transparent)]
    Auth(#[from] AuthFailure),
    /// No reader waits with the ticket of a [`Query::View`].
    #[error("the read was interrupted: try again")]
    NoReader,
}

/// How far a store has come with switching on history, or format 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    #[default]
    Off,
    Prepared,
    On,
}

/// Who has raised an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Alarm {
    /// The leader, which also clears it.
    Automatic,
    Manual,
}

/// What the store keeps beside keys, changes and leases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    pub phase: Phase,
    pub revision: i64,
    /// The oldest revision that can be read; -1 in a new cluster.
    pub compacted: i64,
    pub alarms: BTreeMap<u64, Alarm>,
    pub urls: BTreeMap<u64, String>,
}

/// What a store has applied, for those who watch it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub phase: Phase,
    /// Of the switch to format 4.
    pub upgrade: Phase,
    /// `None`: it follows from the cluster's name.
    pub cluster_id: Option<u64>,
    /// `None` before format 5.
    pub marks: Option<Marks>,
    pub index: u64,
    pub term: u64,
    pub revision: i64,
    pub compacted: i64,
    pub leases: usize,
    /// The bytes of the largest lease, and the free bytes that are kept for the ends of all.
    pub largest_lease: u64,
    pub lease_reserve: u64,
    /// Bytes of all changes since the store was opened, counted as in [`Cost::written`].
    pub written: u64,
    pub has_alarm: bool,
    /// The store has seen the log from its beginning, and no write in it.
    pub is_untouched: bool,
}

impl Progress {
    /// See [`Marks::awaits_raise`].
    pub fn awaits_raise(&self) -> bool {
        self.marks.is_some_and(|marks| marks.awaits_raise)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Seconds that were granted, and that are left by the clock of the node that answers.
    pub ttl: i64,
    pub remaining: i64,
    pub keys: Vec<Bytes>,
}

impl Command {
    /// Checks what can be checked without the store. A transaction may have so many [operations](Txn::check).
    pub fn check(&self, max_operations: usize) -> Result<(), Failure> {
        match self {
            Command::Put(put) => put.check(),
            Command::Txn(txn) => txn.check(max_operations),
            Command::Grant { lease: 0, .. } => Err(Failure::Malformed),
            Command::Grant { ttl, .. } if *ttl > MAX_TTL => Err(Failure::TtlTooLarge),
            _ => Ok(()),
        }
    }

    /// The length of the longest value that it may store; `None` if it takes no more room in the store.
    pub fn longest_value(&self) -> Option<usize> {
        match self {
            Command::Put(put) => Some(put.value.len()),
            Command::Txn(txn) => txn.longest_value(),
            Command::Grant { .. } => Some(0),
            _ => None,
        }
    }
}

/// A random id for a lease. It is not small: some clients take the low 32 bits for a time to live.
pub fn new_lease_id() -> i64 {
    rand::random_range(1 << 32..i64::MAX) | 1 << 30
}

/// A random id for a cluster.
pub fn new_cluster_id() -> u64 {
    rand::random_range(1..=u64::MAX)
}

/// Whether these bytes are meant to be a message of this module.
#[inline]
pub fn is_marked(bytes: &[u8]) -> bool {
    bytes.first() == Some(&MARK)
}

pub fn encode(message: &impl Serialize) -> Bytes {
    let mut bytes = BytesMut::with_capacity(1 + postcard::serialized_size(message).unwrap_or(0));
    encode_to(message, &mut bytes);
    bytes.freeze()
}

pub(crate) fn encode_to(message: &impl Serialize, bytes: &mut BytesMut) {
    bytes.put_u8(MARK);
    raft_node_api::kv::encode(message, bytes);
}

/// The key of an encoded [`Command::Put`], without a look at the rest.
pub(crate) fn key_of_put(command: &[u8]) -> Option<&[u8]> {
    /// Number of the variant.
    const PUT: u8 = 2;
    postcard::take_from_bytes(command.strip_prefix(&[MARK, PUT])?).ok().map(|(key, _)| key)
}

/// Nothing may be left over.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    decode_within(bytes, MAX_TOTAL)
}

/// The same for a message with at most so many comparisons and operations. It gives up early on a longer one.
pub(crate) fn decode_within<T: DeserializeOwned>(bytes: &[u8], most_operations: usize) -> Result<T, Failure> {
    match txn::counting(most_operations, || bytes.strip_prefix(&[MARK]).map(postcard::from_bytes_exact))? {
        Some(Ok(message)) => Ok(message),
        _ => Err(Failure::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command as NativeCommand, Query as NativeQuery};

    /// Logs on disk hold these bytes: a change here is a change of format.
    #[test]
    fn the_encoding_is_fixed_and_means_nothing_to_the_native_commands() {
        let put = Put { lease: 1, with_previous: true, ..Put::new("k", "v") };
        let compare = Compare::new(KeyRange::one("k"), Field::ModRevision, Relation::Less, 2);
        let delete = Op::Delete { keys: KeyRange::prefix(b"k"), with_previous: false };
        let txn = Txn { compare: vec![compare], success: vec![delete], failure: vec![Op::Txn(Txn::default())] };
        let (member, urls) = (|edit| Command::Member { node: 1, edit }, || vec!["u".to_owned()]);
        let commands: [(Command, &[u8]); 24] = [
            (Command::Prepare, b"\x00"),
            (Command::Enable { is_new: true }, b"\x01\x01"),
            (Command::Put(put), b"\x02\x01k\x01v\x02\x01\x00\x00"),
            (Command::Txn(txn), b"\x03\x01\x01k\x00\x03\x02\x04\x00\x01\x02\x01k\x01l\x00\x01\x03\x00\x00\x00"),
            (
                Command::Txn(Txn::of(Op::Range(Range::of(KeyRange::one("k"))))),
                b"\x03\x00\x01\x00\x01k\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00",
            ),
            (Command::Compact { revision: 3 }, b"\x04\x06"),
            (Command::Bump { by: 3 }, b"\x05\x03"),
            (Command::Grant { lease: 1, ttl: 2 }, b"\x06\x02\x04"),
            (Command::Revoke { lease: -1 }, b"\x07\x01"),
            (Command::Renew { leases: vec![1] }, b"\x08\x01\x02"),
            (Command::Expire { leases: vec![(1, 9)] }, b"\x09\x01\x02\x09"),
            (Command::Publish { node: 1, url: "u".into() }, b"\x0a\x01\x01u"),
            (Command::Alarm { node: 1, alarm: Some(Alarm::Manual) }, b"\x0b\x01\x01\x01"),
            (Command::PrepareUpgrade, b"\x0c"),
            (Command::Upgrade { cluster_id: 7 }, b"\x0d\x07"),
            (Command::SetClusterId { cluster_id: 7 }, b"\x0e\x07"),
            (
                member(MemberEdit::Add { peer_urls: urls(), wants_vote: true, present: vec![2] }),
                b"\x0f\x01\x00\x01\x01u\x01\x01\x02",
            ),
            (member(MemberEdit::Move { peer_urls: urls() }), b"\x0f\x01\x01\x01\x01u"),
            (
                member(MemberEdit::Announce { name: "n".into(), client_urls: urls(), peer_urls: Vec::new() }),
                b"\x0f\x01\x02\x01n\x01\x01u\x00",
            ),
            (member(MemberEdit::Promoted), b"\x0f\x01\x03"),
            (Command::EnterFormat5, b"\x10"),
            (Command::Raise { revision: 3 }, b"\x11\x06"),
            (Command::QuotaAlarm { node: 1 }, b"\x12\x01"),
            (Command::CompactAll, b"\x13"),
        ];
        for (command, expected) in commands {
            let bytes = encode(&command);
            assert_eq!(bytes, [b"\x40", expected].concat(), "{command:?}");
            assert_eq!(decode(&bytes), Ok(command));
            assert!(NativeCommand::decode(&bytes).is_err() && NativeQuery::decode(&bytes).is_err());
            assert!((0..bytes.len()).all(|cut| decode::<Command>(&bytes[..cut]).is_err()));
            assert!(decode::<Command>(&[&bytes[..], &[0]].concat()).is_err());
        }
        assert_eq!(encode(&Marks { awaits_raise: true, quota_alarm: Some(7) }), b"\x40\x01\x01\x07"[..]);
    }
}
