//! The store's RocksDB: its keys and options, how full buffers get into it, and how garbage leaves it.

pub(super) mod backpressure;
pub(super) mod collector;
pub(super) mod files;
pub(super) mod flush;
pub(super) mod ingestion;
pub(super) mod layout;
pub(super) mod open;
pub(super) mod scrub;
pub(super) mod tables;
#[cfg(test)]
pub(super) mod testing;
pub(super) mod tuning;
