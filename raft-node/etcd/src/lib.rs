//! etcd's v3 API, as gRPC and as JSON on one TCP port. It translates requests, whose meaning is up to
//! [`commands`](raft_node_kv::commands), and hands changes to watchers.
//!
//! This crate serves the program `raft-node`. It is not a stable API.
#![doc(hidden)]
#![forbid(unsafe_code)]

// Each module imports only those above it.
pub mod files;

mod authority;
mod blocking;
mod budget;

mod convert;
mod json;

mod errors;

mod format;

mod request;

mod grpc_metrics;
mod server_metrics;

mod metrics;
mod passwords;
mod token;

mod tls;

mod probes;

pub mod url;

mod hub;

mod api;

mod reply;

mod auth;
mod cluster;
mod health;
mod kv;
mod lease;
mod maintenance;
mod watch;

mod lock;

mod call;

mod routes;

mod availability;
mod executor;
mod gather;

mod connection;
mod farewell;

mod server;

#[cfg(feature = "fuzzing")]
pub mod fuzzing;

pub use api::Node;
pub use gather::{Gathered, gather};
pub use maintenance::VERSION;
pub use metrics::Metrics;
pub use probes::serve_probes;
pub use server::{Port, Server, StartError};
