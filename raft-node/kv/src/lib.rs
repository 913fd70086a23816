//! A replicated key-value store: the state machine [`KvStore`], and the rules for [`access`] to it.
//!
//! The crate `raft-node` re-exports the store as `raft_node::kv`, whose page explains revisions, sessions and limits.
#![forbid(unsafe_code)]

// Each folder imports only those before it: `commands`, `auth`, `base`, `buffer`, `db`, `backend`, `mvcc`, `store`,
// `access`, `service`. `mvcc` names neither `buffer` nor `db`.
pub mod access;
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
#[doc(hidden)]
pub mod service;
#[cfg(test)]
mod simulated;
mod store;

pub use base::error::KvError;
pub use base::feed::Detail;
pub use base::identity::KvIdentity;
pub use base::monitor::{Checksum, KvMonitor};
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
pub use store::{export, foreign};
