//! What a node asks of the other members: the way to the leader, their status, and the rules for new ones. On these
//! build the repair of a damaged node, and its monitoring. A [`node::ClusterNode`] puts them together.
//!
//! This crate serves `raft-node-replica`, `raft-node-kv` and the program. It is not a stable API.
#![forbid(unsafe_code)]

#[cfg(feature = "monitoring")]
#[doc(hidden)]
pub mod monitoring;

#[doc(hidden)]
pub mod node;
