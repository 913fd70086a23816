//! The typed layer: an [`App`] or a [`DiskApp`] with sessions, on a node that forwards to the leader.
//!
//! Start with [`Replica`]. The crate `raft-node` re-exports all of this, and opens with a complete example. Depend on this
//! crate instead to compile neither the key-value store nor etcd's server.
//!
//! The modules are declared in the order of their layers: each imports only those above it.
#![forbid(unsafe_code)]

mod advice;
mod disk;
mod error;
mod format;
mod marker;
mod stamp;
mod view;

mod app;
mod clock;
mod events;
mod feed;
mod home;
mod long_work;
mod owners;
mod records;
mod route;

mod replicated;

mod checksums;
mod readers;
mod reads;

mod shared;

mod machine;
mod members;
#[cfg(feature = "monitoring")]
mod observer;
mod peer_changes;
mod rights;
mod sessions;
mod survey;

mod backup;
mod opener;
mod timekeeper;
mod verify;
mod versions;

mod clients;

mod admission;

mod handle;
mod service;

mod settings;

mod builder;
mod changes;
mod leadership;

#[doc(hidden)]
pub mod groups;

pub mod testing;

#[cfg(test)]
mod tests;

#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;

pub use app::App;
pub use builder::ReplicaBuilder;
pub use changes::Changes;
pub use disk::{
    AppError, BackgroundChecksum, BackgroundReads, ConcurrentReads, DiskApp, OnDisk, Record, SnapshotWriter,
};
pub use error::ReplicaError;
pub use format::{checksum, snapshot_checksum};
pub use handle::Replica;
#[doc(hidden)]
pub use handle::checksum_request;
pub use leadership::Leadership;
pub use raft_core::{LogIndex, NodeId, Role};
pub use raft_net::{CongestionControl, TlsIdentity, pki};
pub use raft_node_remote::{Change, EventError, Remote, RemoteChanges, RemoteOptions};
pub use replicated::Replicated;
pub use rights::{Admin, Call, Queries};
pub use verify::VerifyError;
pub use view::View;
