//! What a node asks of the other members: the way to the leader, their status, and the rules for new ones. On these
//! build the repair of a damaged node, and its monitoring. A [`node::ClusterNode`] puts them together.
//!
//! This crate serves `raft-node-replica`, `raft-node-kv` and the program. It is not a stable API.
#![forbid(unsafe_code)]

// Each module imports only those above it.
#[doc(hidden)]
pub mod address;
#[doc(hidden)]
pub mod disk;

#[doc(hidden)]
pub mod route;
#[doc(hidden)]
pub mod status;
#[doc(hidden)]
pub mod trouble;

#[doc(hidden)]
pub mod members;
#[doc(hidden)]
pub mod verify;

#[doc(hidden)]
pub mod repair;

#[cfg(feature = "monitoring")]
#[doc(hidden)]
pub mod monitoring;

#[doc(hidden)]
pub mod node;

#[doc(hidden)]
pub mod backups;

#[doc(hidden)]
pub use raft_node_client::miss::Miss;
