//! The typed layer: an [`App`] inside [`Once`](crate::sessions::Once), on a node that forwards to the leader.
//!
//! The modules are declared in the order of their layers: each imports only those above it.

mod error;
mod format;
mod view;

mod app;

mod admission;
mod machine;
mod route;

mod members;
mod sessions;

mod handle;

mod builder;

#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;

pub use app::App;
pub use builder::ReplicaBuilder;
pub use error::ReplicaError;
pub use handle::Replica;
pub use view::View;
