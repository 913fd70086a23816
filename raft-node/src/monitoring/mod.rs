//! Whether a node is healthy, for all its ports.
//!
//! It serves the program, and is no part of the library's interface.
#![allow(missing_docs, clippy::missing_errors_doc, reason = "hidden; what a name does not say is documented")]

// Each module imports only those above it.
mod health;

pub mod probes;

pub use health::{ANSWER_WITHIN, Cause, Health, Problems, Unhealthy, in_time};
