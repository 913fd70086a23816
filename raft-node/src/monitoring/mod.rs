//! Whether a node is healthy, for all its ports.
//!
//! It serves the program, and is no part of the library's interface.
#![allow(missing_docs, clippy::missing_errors_doc, reason = "hidden; what a name does not say is documented")]

// Each module imports only those above it.
mod disk;
mod leaders;
pub mod stale;
pub mod text;

mod health;

pub mod probes;

pub mod page;

pub use disk::Disk;
pub use health::{ANSWER_WITHIN, Cause, Health, Problems, Unhealthy, in_time};
pub use leaders::separate_leaders;
