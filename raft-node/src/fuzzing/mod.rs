//! Fuzz targets: functions of bytes that assert what must hold whatever the bytes are.
//!
//! The programs in `fuzz/` hand them what libFuzzer thinks of; the tests replay the corpus and run them as property tests. Behind the
//! feature `fuzzing`, and no part of the crate's interface.

mod commands;
mod config;
mod frames;
mod states;
mod transactions;

pub use commands::commands;
pub use config::config;
pub use frames::{requests, responses};
pub use raft_core::fuzzing::Target;
#[cfg(feature = "program")]
pub use raft_node_etcd::files::fuzzing::{etcd_files, etcd_members};
#[cfg(feature = "program")]
pub use raft_node_etcd::fuzzing::{authority, gateway, grpc};
pub use raft_node_replica::fuzzing::typed;
pub use raft_node_runtime::fuzzing::{digest, snapshots};
pub use raft_node_runtime::repair::fuzzing::member;
pub use states::states;
pub use transactions::history;

/// The targets of this crate.
pub const TARGETS: &[Target] = &[
    #[cfg(feature = "program")]
    Target { name: "authority", run: authority },
    Target { name: "commands", run: commands },
    Target { name: "config", run: config },
    Target { name: "digest", run: digest },
    #[cfg(feature = "program")]
    Target { name: "etcd_files", run: etcd_files },
    #[cfg(feature = "program")]
    Target { name: "etcd_members", run: etcd_members },
    #[cfg(feature = "program")]
    Target { name: "gateway", run: gateway },
    #[cfg(feature = "program")]
    Target { name: "grpc", run: grpc },
    Target { name: "history", run: history },
    Target { name: "member", run: member },
    Target { name: "requests", run: requests },
    Target { name: "responses", run: responses },
    Target { name: "snapshots", run: snapshots },
    Target { name: "states", run: states },
    Target { name: "typed", run: typed },
];
