//! Runs Raft around a [`StateMachine`]: the pure core, wired to a log on the disk and to QUIC.
//!
//! [`Raft::builder`] starts a node with one group, [`Node::builder`] one with many, and [`server`] answers the clients of
//! `raft-node-client`. The crate `raft-node` re-exports all of it, and opens with the contract and a complete example.
//!
//! The modules are declared in the order of their layers: each imports only those above it.
#![forbid(unsafe_code)]

mod base;

mod snapshot;

mod workers;

mod peers;

#[doc(hidden)]
pub mod startup;

#[doc(hidden)]
pub mod founding;

mod lifecycle;

mod handle;

mod event_loop;

#[doc(hidden)]
pub mod cluster;

#[doc(hidden)]
pub mod repair;

mod port;

mod node_handle;

pub mod server;

mod node;

#[cfg(test)]
mod model;

#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;

pub use base::error::{
    BackupError, Conflict, ConflictKind, Fatal, GroupError, SnapshotError, SnapshotFileError, StartError,
    TransferFailure,
};
pub use base::files::damage::Damage;
pub use base::files::divergence::Divergence;
pub use base::metrics::checks::Checks;
pub use base::metrics::durations::Durations;
pub use base::metrics::timings::{Stage, StageTimes, Timings};
pub use base::metrics::{Metrics, SnapshotMetrics, SnapshotStats};
pub use base::requests::reply::{Applied, Outcome, ReplySink, RequestError, Responder};
pub use base::requests::request::{Proposal, ReadRequest};
pub use base::requests::state::RaftState;
pub use event_loop::control::GroupStatus;
pub use handle::Raft;
pub use lifecycle::standing::{Refusal, Standing};
pub use node::backup::Backup;
pub use node::backup::directory::{back_up, back_up_group};
pub use node::builder::Builder;
pub use node::node_builder::NodeBuilder;
pub use node::serving::LaunchedNode;
pub use node::settings::{NodeSettings, ScrubPass};
pub use node::shortfall::Shortfall;
pub use node::stopped::StoredLog;
pub use node::survivor::Survivor;
pub use node_handle::Node;
pub use node_handle::group_options::GroupOptions;
pub use raft_node_api::{
    Consistency, Cut, MemberInfo, Replies, RestoreError, Staged, Stager, StateMachine, Work, conformance, sessions,
};
pub use snapshot::policy::SnapshotPolicy;
pub use workers::data_dir::prepare_data_dir;

// For the crates that build on this one.
#[doc(hidden)]
pub use base::advice::{Advice, has_data_to_recover};
#[doc(hidden)]
pub use base::defaults::{INFLIGHT_BYTES, suited};
#[doc(hidden)]
pub use base::files::reserve::Reserve;
#[doc(hidden)]
pub use base::files::{disk, layout, small_file};
#[doc(hidden)]
pub use base::logging::{audit, request_log};
#[doc(hidden)]
pub use base::raise::Raise;
#[doc(hidden)]
pub use base::requests::view::View;
#[doc(hidden)]
pub use lifecycle::exit;
#[doc(hidden)]
pub use node::backup::serving as backups;
#[doc(hidden)]
pub use node::backup::{
    NewBackup, Provenance, open_backup, open_newest_snapshot, read_backup, read_state, write_backup, write_state,
};
#[doc(hidden)]
pub use node::{
    recover::StoppedNode,
    renumber::Renumbering,
    restore::{EmptyNode, members_in_backup},
    survey::Surveyor,
};
#[doc(hidden)]
pub use peers::address::is_same_address;
#[doc(hidden)]
pub use workers::data_dir::move_own;
