//! etcd's v3 API, as gRPC and as JSON on one TCP port. It translates requests, whose meaning is up to
//! [`commands`](raft_node_kv::commands), and hands changes to watchers.
//!
//! This crate serves the program `raft-node`. It is not a stable API.
//!
//! # The path of a put at a follower
//!
//! 1. `port/executor.rs` runs the call in the task of its connection. `routes.rs` finds the service, and checks the
//!    caller's right.
//! 2. `rpc/request.rs` decodes the request within its limits, and `services/kv.rs` makes a command of it.
//! 3. The store's `KvService` has the runtime's `Router` forward the command to the leader's native port.
//! 4. There the store's `service/admission.rs` checks the command, `service/leader.rs` reserves disk space, and
//!    `service/writes.rs` proposes the batch.
//! 5. On each node, the store checks the caller's rights, takes the next revision, and stores the value, the key's new
//!    record, and a change with the record that was replaced.
//! 6. The leader releases the space, and replies on the same stream. `base/convert.rs` makes etcd's response, and
//!    `port/gather.rs` sends all responses that are ready in one write.
//!
//! # The path of a watch event
//!
//! 1. While somebody watches, the store puts the changes of each batch into its feed, and publishes its revision.
//! 2. The new revision wakes the `hub`, which takes the changes from the feed, or from history if the feed has a gap.
//! 3. `hub/synced.rs` puts each change into the queues of the streams that watch its key. `services/watch.rs` makes
//!    responses, which `rpc/events.rs` encodes from the shared changes.
//! 4. For watchers that start at an old revision, or whose queue is full, `hub/unsynced.rs` reads history.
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
