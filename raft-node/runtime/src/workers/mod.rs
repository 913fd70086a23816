//! The threads beside the event loop, which may block, and the queue through which they report to it.

pub(crate) mod applier;
mod backlog;
pub(crate) mod chores;
pub(crate) mod data_dir;
pub(crate) mod digest_file;
pub(crate) mod inbox;
pub(crate) mod new_cluster;
pub(crate) mod periodic;
pub(crate) mod pool;
pub(crate) mod queries;
pub(crate) mod reader;
pub(crate) mod shutdown;
#[cfg(test)]
mod tests;
pub(crate) mod writer;
