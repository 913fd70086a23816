//! Snapshots at a node: when they are made, where they are kept, and how they are sent and restored.
//!
//! A state machine with durable state of its own needs no snapshot file for the log to be compacted: it is told to make
//! its state durable, and the log is compacted up to there. The state of a machine without a disk is written to a file
//! from time to time, from which the machine is restored when the node starts.
//!
//! A follower that needs entries which are no longer in the log is sent such a file. If there is none that reaches far
//! enough, it is made on demand.

pub(crate) mod directory;
pub(crate) mod event;
pub(crate) mod file;
mod holds;
pub(crate) mod incoming;
mod link_rate;
pub(crate) mod log_size;
pub(crate) mod manager;
pub(crate) mod names;
pub(crate) mod policy;
pub(crate) mod provenance;
pub(crate) mod rate_limiter;
mod removal;
pub(crate) mod source;
mod staging;
pub(crate) mod writers;
