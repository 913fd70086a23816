//! Durable logs and hard states for Raft: what a server must remember across restarts (paper, Figure 2).
//!
//! # Contract
//!
//! A [`Storage`] belongs to one thread, the *writer*. (A store that [waits for no disk](Storage::is_prompt) is written
//! to on the thread of the node's event loop instead.) The writer collects the pending writes of all groups and passes
//! them to [`Storage::write`] as one batch. When that call returns, the whole batch is durable, after a single sync
//! (group commit). Any error of it is final; see [`StorageError`]. Meanwhile other threads read entries through clones
//! of a [`StorageReader`]. At start, [`Storage::recover`] returns what the core needs to know about a group.
//!
//! There are two stores for production: [`RocksStorage`], and [`JournalStorage`], which makes small writes durable
//! sooner and with less work. A [`Store`] is either of them, chosen by a setting. [`MemoryStorage`] is for tests: it
//! can simulate a crash that loses unsynced writes. All of them pass the [`conformance`] suite; an implementation of
//! your own should, too.
//!
//! ```
//! use raft_core::{Entries, EntryKind, GroupId, HardState, LogIndex, NodeId, Segment, Term, Write, WriteSeq};
//! use raft_storage::{Identity, Options, RocksStorage, Storage, StorageReader};
//!
//! # let tmp = tempfile::tempdir()?;
//! # let dir = tmp.path().join("log");
//! let me = Identity::new("my-cluster", NodeId(1));
//! let mut storage = RocksStorage::open(&dir, &me, &Options::default())?;
//!
//! let entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &["x = 1", "y = 2"]).map(Entries::from);
//! let write = Write {
//!     seq: WriteSeq(1),
//!     hard_state: Some(HardState { current_term: Term(1), voted_for: Some(NodeId(1)) }),
//!     log_start: None,
//!     truncate_from: None,
//!     entries: entries.unwrap_or_default(),
//! };
//! storage.write(&[(GroupId::FIRST, write)])?;
//! // Here, and not earlier, the write may be acknowledged.
//! drop(storage);
//!
//! let mut storage = RocksStorage::open(&dir, &me, &Options::default())?;
//! let recovered = storage.recover(GroupId::FIRST)?;
//! assert_eq!((recovered.hard_state.current_term, recovered.last_index), (Term(1), LogIndex(2)));
//! let read = storage.reader().entries(GroupId::FIRST, LogIndex(2), LogIndex(2), usize::MAX)?;
//! assert_eq!(read.iter().map(|entry| entry.payload).collect::<Vec<_>>(), [b"y = 2"]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # What is on the disk
//!
//! This section is about [`RocksStorage`]; the format of the journal is described at [`JournalStorage`].
//!
//! A directory is one `RocksDB` database with two column families. Numbers are big-endian; a checksum is a CRC32C.
//!
//! **`default`**: key `generation u64 | group u64 | index of the first entry u64`. The *generation* grows with each write
//! buffer, so that sorted files do not overlap and need not be merged. The value is a *record*: a contiguous piece of the
//! group's log, usually all entries that one batch appended, because RocksDB's costs are per key rather than per byte.
//! It has at most [`Options::max_record_bytes`], unless a single entry is larger.
//!
//! ```text
//! format u8 = 1 | number of entries u32 | checksum of the record before u32 | checksum u32 | packed entries
//! ```
//!
//! The entries are in the packed form of [`raft_core::Segment`], byte for byte as they travel over the network, each
//! with a checksum of its own. The record's checksum covers group, index, header and entries, and the next record
//! repeats it. So records form a chain: a missing record, or one that a lost truncation left behind, does not fit
//! between its neighbours. The first record repeats the checksum that is stored in the log start, or 0 if there is no
//! log start.
//!
//! A write never deletes or overwrites a record. It changes a value in `meta` that makes records *obsolete*, in the same
//! atomic batch as its entries. Obsolete records are ignored, and a thread frees their space later.
//!
//! - **Compacting** a log moves its log start. Records before the one that holds the first remaining entry are obsolete.
//!   Entries of that record that lie before the log start are ignored.
//! - **Truncating** adds a *cut*: the group's records of earlier generations are obsolete from an index on. That is the
//!   index of the record with the first truncated entry; the entries before it in that record are written again. If the
//!   group has records in the present generation, a new one begins.
//! - When a log is to **begin after an entry that it does not hold** (after a snapshot from the leader), the log start
//!   and, if needed, a cut make all its records obsolete. The first new record then names a checksum computed from that
//!   entry's term and index.
//!
//! **`meta`**: key `group u64 | tag u8`. Each value ends in a checksum over its key and itself.
//!
//! | tag | value |
//! |---|---|
//! | 1, hard state | `format u8 = 1, current term u64, voted u8, voted for u64`; the term 2^64 - 1 marks a deleted group, whose log, log start, cuts and founders are gone |
//! | 2, log start | `format u8 = 2, index u64, term u64, link u32, index in the key of the first record u64, membership`; see below |
//! | 3, founders | `format u8 = 1`, then each voter of the first membership `u64`. A [vacated](Storage::vacate) group is marked as deleted, and has here `format u8 = 1, current term u64, voted for u64 or 0, last index u64, last term u64`. Once it is readmitted: `format u8 = 2, last index u64, last term u64` |
//! | 4, peers | `format u8 = 1`, then for each of the [`KnownPeers`] `node u64, incarnation u128` |
//! | 5, cuts | `format u8 = 1`, then for each cut, oldest first, `generation u64, index u64` |
//! | 0xF0 of group 0, identity | `format u32 = 2, node u64, incarnation u128, name of the cluster` |
//!
//! The log start is absent until the log is compacted. Its `link` is the checksum that the first record repeats, and
//! its membership ([`raft_core::Membership::encode`]) is the one as of the log start. Format 1 ends after `link`: there
//! the first record begins right after the log start.
//!
//! The database within a journal has no records, and its identity has format 1.
//!
//! # What is noticed, and what is not
//!
//! Opening reads and verifies everything once. It refuses:
//!
//! - a directory that belongs to another cluster or node, has a newer format, is in use, or holds something else;
//! - a gap between records, a record or an entry with a wrong checksum, and a record that does not fit into the chain;
//! - a damaged or missing hard state (its term must be at least that of the last entry);
//! - a damaged write-ahead log or MANIFEST. (RocksDB alone would take a flipped bit in the length of a frame for the
//!   end of the file.)
//! - a log that ends below its high-water mark.
//!
//! # The high-water mark
//!
//! A log that has lost its end looks like one whose last write a power failure interrupted. So both stores note in a
//! file apart from the log how far they have written: `MARK` (in a journal `meta/MARK`), or
//! [`StoreOptions::mark_file`]. The mark counts writes, also those of a term or a vote, and never more than are durable.
//! A thread updates it twice a second, with one sync, if it has changed; so do opening and dropping the store. If that
//! fails, the store is poisoned.
//!
//! Opening fails with [`StorageError::Damaged`], now and at every later attempt, if
//!
//! - the log has less than the mark says;
//! - the mark belongs to another incarnation, or there is no log at all;
//! - both copies of the mark in its file are damaged.
//!
//! A log without a mark, as version 0.1.0 leaves it, is taken to be complete, and gets one. That version ignores a mark.
//!
//! **Not noticed** is the loss of what was written in the last half second before a crash, plus the time of a sync (a
//! second, if a copy of the mark is damaged, too). Nor is it noticed if log and mark are lost or set back together, as
//! when a virtual machine is reverted.
//!
//! # Copies
//!
//! A copy that was taken while the store was open has its files from different moments, and its mark may be newer than
//! its log. [`Store::open`] refuses such a copy, and [`Store::open_copy`] accepts it. An older copy that was written over
//! a newer directory either opens as one of the two, or is refused unchanged with [`StorageError::Mixed`].
//!
//! # macOS
//!
//! On macOS `RocksDB`'s syncs empty the disk's cache only if it was compiled with `-DHAVE_FULLFSYNC`, which
//! `librocksdb-sys` leaves out. So this crate compiles there only with that flag, as in `.cargo/config.toml`:
//!
//! ```toml
//! [env]
//! CXXFLAGS_aarch64_apple_darwin = "-DHAVE_FULLFSYNC"
//! CXXFLAGS_x86_64_apple_darwin = "-DHAVE_FULLFSYNC"
//! ```

#![forbid(unsafe_code)]

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("raft-storage needs Linux or macOS: it relies on how they sync and allocate files");

#[doc(hidden)]
pub mod background;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod cache_probe;
pub mod conformance;
mod error;
mod fold;
#[cfg(any(test, target_os = "macos"))]
mod full_sync;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod journal;
mod mark;
mod memory;
mod metrics;
mod outline;
mod rocks;
mod rot;
mod storage;
mod store;
#[cfg(test)]
mod testing;
mod turns;

pub use error::{RecordDamage, StorageError};
pub use journal::{JournalOptions, JournalReader, JournalStorage};
pub use memory::{MemoryReader, MemoryStorage};
pub use metrics::StorageMetrics;
pub use outline::advance;
pub use rocks::Pace;
pub use rocks::{
    Acquaintance, FramingError, Health, Identity, KnownPeers, Options, RocksReader, RocksStorage, check_framing,
    cut_unfinished_write, ingested_paths,
};
#[doc(hidden)]
pub use rocks::{roll_back_manifest, scrub_database};
pub use storage::{RecoveredLog, Storage, StorageReader};
pub use store::{Engine, Store, StoreOptions, StoreReader};
pub use turns::head_start;
