//! etcd's files: it reads snapshots and data directories, and writes snapshots. Keys, revisions, leases and users are
//! carried over, and old revisions stay behind. Memory grows with the keys, but not with their values.
//!
//! It serves the program, and is no part of the library's interface.

// Each module imports only those above it.
mod error;

mod bolt;

mod hash;

mod members;

mod snap;

mod v2;

mod wal;

mod schema;

mod users;

mod database;

mod export;

mod directory;

#[cfg(feature = "fuzzing")]
pub mod fuzzing;

#[cfg(test)]
mod tests;

pub use database::Database;
pub use directory::{DATABASE, Directory, FOLDER, Inspection, SNAP, V2Keys, WAL};
pub use error::Error;
pub use export::export;
pub use hash::Hashed;
