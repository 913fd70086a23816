//! A replicated key-value store: the state machine of the `raft-node` binary.
//!
//! Keys and values are bytes. Each key carries the *revision* of its last change: the log index of the command that made
//! it, so revisions grow along the whole store, and compare-and-swap on a revision cannot be fooled by a value that
//! came back. (The exception is a revision that was read before the cluster began anew from one surviving node or a
//! backup.) Revision 0 means that the key is absent. In a cluster that has switched history on, as the program does for etcd's
//! API, the revision is a counter of changes instead, which begins above all earlier revisions.
//!
//! - [`Command`] is what goes into the log, [`Reply`] what its proposer gets;
//! - [`Query`] is what a read asks, [`Answer`] what it gets;
//! - [`KvStore`] keeps the data in a RocksDB of its own, apart from the log.
//!
//! A client that is to repeat commands whose replies were lost opens a session ([`Command::Register`]). Within a
//! session, a command that arrives twice takes effect once, and both copies get the same reply: see
//! [`sessions`](crate::sessions).
//!
//! Limits on keys, values and sessions are constants of the format, because every node must come to the same verdict on the same
//! command. A node may refuse more at its edge (see [`Command::check`]), before a command gets into the log.

// Each folder imports only those before it: `commands`, `auth`, `base`, `buffer`, `db`, `backend`, `mvcc`, `store`.
// `mvcc` names neither `buffer` nor `db`.
#[doc(hidden)]
pub mod auth;
mod backend;
mod base;
mod buffer;
#[doc(hidden)]
pub mod commands;
mod db;
#[cfg(test)]
mod golden;
mod mvcc;
#[cfg(test)]
mod simulated;
mod store;

pub use base::error::KvError;
#[cfg(feature = "etcd")]
pub(crate) use base::feed::Detail;
pub use base::identity::KvIdentity;
#[doc(hidden)]
pub use base::monitor::Checksum;
pub use base::monitor::KvMonitor;
pub use db::open::KvOptions;
pub use raft_node_api::kv::{
    Answer, Command, DecodeError, Item, MAX_KEY_BYTES, MAX_SCAN_BYTES, MAX_SCAN_ITEMS, MAX_SESSION_REPLIES,
    MAX_SESSIONS, MAX_VALUE_BYTES, Query, Refusal, Reply,
};
pub use store::KvStore;
#[doc(hidden)]
pub use store::convert::convert_snapshot;
#[doc(hidden)]
pub use store::import::Import;
#[cfg(feature = "etcd")]
pub(crate) use store::{export, foreign};
