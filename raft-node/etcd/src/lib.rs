//! etcd's v3 API, as gRPC and as JSON on one TCP port. It translates requests, whose meaning is up to
//! [`commands`](raft_node_kv::commands), and hands changes to watchers.
//!
//! This crate serves the program `raft-node`. It is not a stable API.
#![doc(hidden)]
#![forbid(unsafe_code)]

// Each module imports only those above it.
pub mod files;

mod base;

mod metrics;

mod hub;

mod api;

mod rpc;

mod services;

mod routes;

mod port;

#[cfg(feature = "fuzzing")]
pub mod fuzzing;

pub use api::{Node, SettingNames};
pub use base::{VERSION, settings, url};
pub use metrics::Metrics;
pub use port::gather::{Gathered, gather};
pub use port::probes::serve_probes;
pub use port::server::{Port, Server, StartError};
pub use port::sockets::CannotListen;
