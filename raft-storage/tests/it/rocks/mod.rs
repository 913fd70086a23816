//! The log in RocksDB.

mod corruption;
mod flushing;
mod framing;
mod generations;
