//! What a node asks of the other members: the way to the leader, their status, and the rules for new ones.
//!
//! It serves the other folders and the program, and is no part of the library's interface.
#![allow(missing_docs, clippy::missing_errors_doc, reason = "hidden; what a name does not say is documented")]

// Each module imports only those above it.
pub mod address;
mod miss;

pub(crate) mod route;
pub mod status;

pub mod members;
pub mod verify;

pub use miss::Miss;
