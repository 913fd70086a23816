//! The file in which a node keeps the UUID of its cluster, and how a start, a recovery and a restore change it.
//!
//! How a running node gets its UUID is in `lifecycle/binding.rs`.

// Each module imports only those above it.
pub(crate) mod record;

pub(crate) mod start;

pub(crate) mod recovery;

pub use record::stored;
