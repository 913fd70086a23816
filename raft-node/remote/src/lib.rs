//! What a `Replica` and its clients share. It needs no RocksDB.
#![forbid(unsafe_code)]

mod error;
#[doc(hidden)]
pub mod format;

pub use error::ReplicaError;
