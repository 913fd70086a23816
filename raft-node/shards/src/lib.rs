//! Many Raft groups of one typed application on a set of nodes.
#![forbid(unsafe_code)]
#![allow(dead_code, unused_imports, unreachable_pub)]

// Each module imports only those above it.
mod map;

mod placement;
mod steps;

pub use raft_node_api::ShardId;
