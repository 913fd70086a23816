//! Fuzz targets: functions of bytes that assert what must hold whatever the bytes are.
//!
//! The programs in `fuzz/` hand them what libFuzzer thinks of; the tests replay the corpus and run them as property tests. Behind the
//! feature `fuzzing`, and no part of the crate's interface.

mod commands;
mod config;
mod frames;
mod history;
mod states;

pub use commands::commands;
pub use config::config;
pub use frames::{requests, responses};
pub use history::history;
pub use raft_core::fuzzing::Target;
pub use raft_node_runtime::fuzzing::snapshots;
pub use states::states;

/// The targets of this crate.
pub const TARGETS: &[Target] = &[
    Target { name: "commands", run: commands },
    Target { name: "config", run: config },
    Target { name: "history", run: history },
    Target { name: "requests", run: requests },
    Target { name: "responses", run: responses },
    Target { name: "snapshots", run: snapshots },
    Target { name: "states", run: states },
];
