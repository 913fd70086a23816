//! Monitors a node and its cluster: health, metrics for Prometheus, and the status page.
//!
//! This crate serves `raft-node-replica`, `raft-node-etcd` and the server. It is not a stable API.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod monitoring;
