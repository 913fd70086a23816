//! The client of a cluster, and the service with which a node answers it.
//!
//! [`raft_node_client`] says what a [`Client`] repeats, and what not. A program that is only a client can depend on that
//! crate alone, and needs no RocksDB.

pub use raft_node_client::{
    CasOutcome, Client, ClientConfig, Complaints, Error, KeyValue, Missing, Page, Versioned, protocol,
};
pub use raft_node_runtime::server::{Admission, Counters, Service, ServiceLimits};
