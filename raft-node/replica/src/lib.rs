//! The typed layer: an [`App`] or a [`DiskApp`] with sessions, on a node that forwards to the leader.
//!
//! Start with [`Replica`]. The crate `raft-node` re-exports all of this, and opens with a complete example. Depend on this
//! crate instead to compile neither the key-value store nor etcd's server.
//!
//! The modules are declared in the order of their layers: each imports only those above it.
#![forbid(unsafe_code)]

mod advice;
mod error;

mod application;

mod state;

mod machine;
#[cfg(feature = "monitoring")]
mod observer;

mod peers;

mod port;

mod handle;
mod settings;

mod start;

mod builder;

#[doc(hidden)]
pub mod groups;

pub mod testing;

#[cfg(feature = "sqlite")]
pub mod sqlite;

#[cfg(test)]
mod tests;

#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;

pub use application::app::App;
pub use application::disk::{
    AppError, BackgroundChecksum, BackgroundReads, ConcurrentReads, DiskApp, OnDisk, Record, Rejected, SnapshotWriter,
};
pub use application::format::{checksum, snapshot_checksum};
pub use application::replicated::Replicated;
pub use builder::ReplicaBuilder;
pub use error::ReplicaError;
pub use handle::Replica;
pub use handle::changes::Changes;
#[doc(hidden)]
pub use handle::checksum_request;
pub use handle::leadership::Leadership;
pub use peers::verify::VerifyError;
pub use port::rights::{Admin, Answering, Call, Queries, TryQueries};
pub use raft_core::{LogIndex, NodeId, Role};
pub use raft_net::{CongestionControl, TlsFiles, TlsIdentity, pki};
pub use raft_node_remote::{AdminProgress, ShardsAdmin};
pub use raft_node_remote::{
    Change, Cursor, EventError, GapCause, ParseCursorError, Remote, RemoteChanges, RemoteOptions,
};
pub use state::view::View;
