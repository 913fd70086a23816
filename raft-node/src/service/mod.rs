//! Runs a [`Replica`](crate::Replica) or [`Shards`](crate::Shards) as a process: with a configuration file, certificates that are
//! renewed, signals, metrics and repair.
//!
//! The files are those of the program `raft-node`, so `raft-node init` writes them, with the certificates, and
//! `raft-node new-cluster` bootstraps the nodes. `docs/library/service.md` in the repository shows a whole service.
//!
//! ```no_run
//! use raft_node::{Replica, service};
//! # #[derive(Default, serde::Serialize, serde::Deserialize)]
//! # struct Counter(u64);
//! # impl raft_node::App for Counter {
//! #     type Command = u64;
//! #     type Reply = ();
//! #     fn apply(&mut self, add: u64) { self.0 += add }
//! # }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), service::ServiceError> {
//!     service::run("node.toml", || Replica::builder(Counter::default())).await
//! }
//! ```

// Each module imports only those above it.
mod error;
mod kind;
mod signals;

mod client;
mod node;

pub use client::connect;
pub use error::ServiceError;
pub use kind::ServiceBuilder;
pub use node::{run, run_with};
pub use signals::catch_signals;
