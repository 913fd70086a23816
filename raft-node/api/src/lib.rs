//! What a node, its state machine and its clients agree on. It has no I/O, and needs neither RocksDB nor QUIC.
//!
//! - [`StateMachine`] is what an application implements; [`conformance`] tests that.
//! - [`sessions`] make a repeated command take effect once.
//! - [`protocol`] is what clients and nodes send each other, and [`kv`] the commands of the key-value store.
//! - [`facts`] gives types to the counters of a node's status.
//! - [`trouble`] is what a node finds wrong with a shard.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod backoff;
mod backup;
pub mod conformance;
mod consistency;
pub mod facts;
#[doc(hidden)]
pub mod joining;
pub mod kv;
mod member;
pub mod node_list;
pub mod protocol;
pub mod sessions;
mod shard;
mod state_machine;
pub mod trouble;

pub use backup::Backup;
pub use consistency::Consistency;
pub use member::MemberInfo;
pub use raft_core::driver::RequestError;
pub use shard::ShardId;
pub use state_machine::{Cut, Replies, RestoreError, Staged, Stager, StateMachine, Work};
