//! The typed layer: an [`App`] or a [`DiskApp`] with sessions, on a node that forwards to the leader.
//!
//! The modules are declared in the order of their layers: each imports only those above it.

mod disk;
mod error;
pub(crate) mod format;
mod marker;
mod view;

mod app;
mod events;
mod records;
mod route;

mod replicated;
mod shared;

#[cfg(feature = "monitoring")]
mod exporter;
pub(crate) mod machine;
mod members;
mod sessions;
mod survey;

mod admission;
mod verify;
mod versions;

mod handle;

mod builder;

#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;

pub use app::App;
pub use builder::ReplicaBuilder;
pub use disk::{AppError, DiskApp, OnDisk, Record, SnapshotWriter};
pub use error::ReplicaError;
pub use format::checksum;
pub use handle::{Replica, checksum_request};
pub use replicated::Replicated;
pub use verify::VerifyError;
pub use view::View;
