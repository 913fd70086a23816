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

pub use raft_node_kv::{
    Answer, Command, DecodeError, Item, KvError, KvIdentity, KvMonitor, KvOptions, KvStore, MAX_KEY_BYTES,
    MAX_SCAN_BYTES, MAX_SCAN_ITEMS, MAX_SESSION_REPLIES, MAX_SESSIONS, MAX_VALUE_BYTES, Query, Refusal, Reply,
};
