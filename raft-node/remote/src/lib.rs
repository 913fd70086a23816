//! [`Remote`], the typed client of a cluster of `Replica`s. It needs no RocksDB.
//!
//! A `Remote` is no member of the cluster, and keeps no state. Its commands take effect exactly once, also across
//! failovers and lost connections, and each [error](ReplicaError) says whether the command may have taken effect. It
//! needs the application's types, but not the application.
//!
//! ```no_run
//! use raft_node_remote::{Remote, TlsIdentity};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! // A counter: a command is a number to add, and the only query asks for the sum.
//! let tls = TlsIdentity::load("ca.pem".as_ref(), "client-web.pem".as_ref(), "client-web.key".as_ref())?;
//! let counter = Remote::<u64, u64, (), u64>::connect(["10.0.0.1:7401"], tls).await?;
//! let sum = counter.submit(2).await?;
//! assert!(counter.query(()).await? >= sum);
//! # Ok(())
//! # }
//! ```
//!
//! The nodes decide with `ReplicaBuilder::serve_clients` what each client may do. `raft-node cert client` makes the
//! certificate. The crates `raft-node` and `raft-node-replica` re-export all that a client needs.
//!
//! An administrator's `Remote` also [takes a backup](Remote::back_up), and [administers shards](Remote::admin).
//!
//! The public modules have what a `Remote` shares with the nodes: encodings, backups, the rules of cursors, and the pool of sessions.
//! A client needs none of them. Their bytes stay compatible, but their items may change with any release.
#![forbid(unsafe_code)]

// Each module imports only those above it.
mod cursor;
mod error;
pub mod format;
pub mod wire;

mod placement;
mod verify;

pub mod backup;
pub mod job;

mod admin;

pub mod change;
pub mod lineage;
pub mod poll;
pub mod reader;
pub mod sessions;

mod changes;

mod remote;

pub use admin::{AdminProgress, ShardsAdmin};
pub use change::{Change, EventError};
pub use changes::{ChangeSource, Polled, RemoteChanges};
pub use cursor::{Cursor, ParseCursorError};
pub use error::{GapCause, ReplicaError};
pub use placement::{NodePlacement, Placement, ShardPlacement};
pub use raft_core::{LogIndex, NodeId};
pub use raft_net::{TlsFiles, TlsIdentity, pki};
pub use raft_node_api::trouble::Trouble;
pub use raft_node_api::{Backup, ShardId};
pub use remote::{Remote, RemoteOptions};
pub use verify::VerifyError;
