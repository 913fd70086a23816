//! Keeps clients from using up a node. Every port of a node follows these rules.
//!
//! The process's [open files](OpenFiles) give each port its number of [`Places`]. Each connection takes one place, and
//! its port reports the connection's [`Activity`]: who waits for whom. That decides when the connection has run out of
//! time, and which connection is displaced when a new one finds the port full.

// Each module imports only those above it.
mod activity;
mod displacement;
mod log_limit;
mod open_files;

mod places;

pub use activity::{Activity, Mark};
pub use log_limit::LogLimit;
pub use open_files::OpenFiles;
pub(crate) use places::network;
pub use places::{CLIENT_TIMEOUT, Eviction, Origin, Place, Places, STREAM_TIMEOUT};
