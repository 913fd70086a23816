//! Raft with its log, transport and snapshots built in. Embed it around your own state, or run the program `raft-node`, a
//! replicated key-value store that also serves etcd's v3 API.
//!
//! # Start with a `Replica`
//!
//! Implement [`App`] for state in memory or [`DiskApp`] for state in a database, and start a [`Replica`] in each process.
//! Any of them takes typed commands, applies each once, and answers reads. [`testing::TestCluster`] runs
//! several in one test.
//!
//! ```
//! use raft_node::{App, NodeId, Replica, pki};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(u64);
//!
//! impl App for Counter {
//!     type Command = u32;
//!     type Reply = u64;
//!
//!     fn apply(&mut self, add: u32) -> u64 {
//!         self.0 += u64::from(add);
//!         self.0
//!     }
//! }
//!
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! // The certificate names the node and its cluster. Outside a trial, it is made once, with `raft-node cert`.
//! let (certs, dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
//! let tls = pki::local(certs.path(), "demo", NodeId(1))?;
//!
//! // A cluster of one. In a larger one, each node lists the addresses of all.
//! let builder = Replica::builder(Counter::default()).tls(tls).data_dir(dir.path());
//! # let builder = builder.listen("127.0.0.1:0".parse()?); // any free port, for the test
//! let counter = builder.peers([(NodeId(1), "127.0.0.1:7401")]).start().await?;
//!
//! assert_eq!(counter.submit(5).await?, 5);
//! assert_eq!(counter.read(|counter| counter.0).await?, 5);
//! counter.shutdown().await?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Where to go on
//!
//! | to | use |
//! |---|---|
//! | keep the state in memory, or in a database | [`App`], [`DiskApp`] |
//! | keep the state in SQLite | the module `sqlite`, with the feature of that name |
//! | set up a node | [`ReplicaBuilder`], with certificates from [`pki`] |
//! | run a node as a process, with a configuration file, signals and repair | [`service`] |
//! | write, read and change the members | [`Replica`], whose [`ReplicaError`] says whether a command took effect |
//! | serve clients that are not members | [`ReplicaBuilder::serve_clients`], [`Queries`], [`Remote`] |
//! | follow the changes | [`Changes`] |
//! | run a task only on the leader | [`Leadership`] |
//! | spread a state over more nodes than have a copy of it | [`Shards`] |
//! | administer shards from outside their processes | [`ShardsAdmin`], or `raft-node shards` |
//! | test with kills and partitions | [`testing`] |
//!
//! # The lower layer
//!
//! A `Replica` is built on [`runtime`], which replicates bytes: a [`StateMachine`] behind a
//! [`Raft`] handle, or many of them on a [`Node`]. [`sessions`] and [`client`] belong to
//! that layer. Below it are the protocol ([`raft_core`]), the log ([`raft_storage`]) and the transport ([`raft_net`]).
//!
//! Two names mean two types. `runtime::Raft` is the handle to a running group, and `raft_core::Raft` the protocol's
//! state. `runtime::Refusal` says why a peer refuses this node, and `kv::Refusal` why the store refuses a command.
//!
//! # Crates
//!
//! This crate re-exports the others, and always compiles the key-value store. A program can depend on a part instead:
//!
//! | crate | contents | needs RocksDB |
//! |---|---|---|
//! | `raft-node-shards` | `Shards`; use it with `raft-node-replica` | yes |
//! | `raft-node-replica` | `Replica` and its test cluster, with `NodeId`, `TlsIdentity` and `pki` | yes |
//! | `raft-node-kv` | `KvStore`, and the rules for access to it | yes |
//! | `raft-node-runtime` | `Raft`, `Node` and the `Service` for clients | yes |
//! | `raft-node-remote` | `Remote` and `ShardsAdmin` | no |
//! | `raft-node-client` | `Client` | no |
//! | `raft-node-api` | `StateMachine`, sessions, the conformance test and the client protocol | no |
//! | `raft-storage` | the durable log | yes |
//! | `raft-net` | QUIC with mutual TLS, certificates and the wire format | no |
//! | `raft-core` | the protocol without I/O, with ids and entries; with the feature `sim`, the simulator | no |
//!
//! `raft-node-cluster`, `raft-node-etcd` and `raft-node-etcd-proto` are internal, and have no stable API.
//!
//! # As a program
//!
//! The binary `raft-node` serves the replicated key-value store in [`kv`] to the clients in [`client`]; [`config`] is its
//! configuration file. It also serves etcd's v3 API as gRPC and JSON: transactions,
//! watches, leases, locks and elections. Use one of etcd's clients for these; `docs/etcd/` in the repository has the
//! set-up and the differences.
#![forbid(unsafe_code)]

pub mod client;
pub mod config;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod kv;
pub mod runtime;
pub mod service;
pub mod sessions;

pub use raft_core::{LogIndex, NodeId, Role};
pub use raft_net::{CongestionControl, TlsFiles, TlsIdentity, pki};
#[cfg(feature = "sqlite")]
pub use raft_node_replica::sqlite;
pub use raft_node_replica::{
    Admin, Answering, App, AppError, BackgroundChecksum, BackgroundReads, Call, Change, Changes, ConcurrentReads,
    Cursor, DiskApp, EventError, GapCause, Leadership, OnDisk, ParseCursorError, Queries, Record, Rejected, Remote,
    RemoteChanges, RemoteOptions, Replica, ReplicaBuilder, ReplicaError, Replicated, SnapshotWriter, TryQueries,
    VerifyError, View, checksum, snapshot_checksum, testing,
};
pub use raft_node_replica::{AdminProgress, ShardsAdmin};
pub use raft_node_shards::{NodePlacement, Placement, Shard, ShardId, ShardPlacement, Shards, ShardsBuilder, Trouble};
// So that this crate is the only one to depend on.
pub use {bytes, raft_core, raft_net, raft_storage};

// Types of the lower layer that a `Replica` takes or returns.
#[doc(inline)]
pub use runtime::{Backup, Cut, Fatal, SnapshotPolicy, StartError, Survivor};
// The rest of that layer is documented only in its module, so that this page lists what a `Replica` needs.
#[doc(hidden)]
pub use runtime::{
    Applied, BackupError, Builder, Checks, Conflict, ConflictKind, Consistency, Damage, Divergence, Durations,
    GroupError, GroupOptions, GroupStatus, MemberInfo, Metrics, Node, NodeBuilder, Outcome, Proposal, Raft, RaftState,
    ReadRequest, Refusal, Replies, ReplySink, RequestError, Responder, RestoreError, Shortfall, SnapshotError,
    SnapshotFileError, SnapshotMetrics, SnapshotStats, Stage, StageTimes, Staged, Stager, Standing, StateMachine,
    Timings, TransferFailure, Work, back_up, back_up_group, conformance, prepare_data_dir,
};

/// Compiles the example of `docs/library/changes.md`.
#[cfg(doctest)]
#[doc = include_str!("../../docs/library/changes.md")]
struct ChangesPage;

/// Compiles and runs the example of `docs/library/sqlite.md`.
#[cfg(all(doctest, feature = "sqlite"))]
#[doc = include_str!("../../docs/library/sqlite.md")]
struct SqlitePage;

/// Compiles and runs the example of `docs/library/disk.md`.
#[cfg(doctest)]
#[doc = include_str!("../../docs/library/disk.md")]
struct DiskPage;

/// Compiles the examples of `docs/library/clients.md`.
#[cfg(doctest)]
#[doc = include_str!("../../docs/library/clients.md")]
struct ClientsPage;

/// Compiles and runs the example of `docs/library/shards.md`.
#[cfg(doctest)]
#[doc = include_str!("../../docs/library/shards.md")]
struct ShardsPage;

/// Compiles the example of `docs/library/node.md`.
#[cfg(doctest)]
#[doc = include_str!("../../docs/library/node.md")]
struct NodePage;

/// Compiles and runs the example of `docs/library/state-machines.md`.
#[cfg(doctest)]
#[doc = include_str!("../../docs/library/state-machines.md")]
struct StateMachinesPage;

/// Compiles the example of `docs/library/service.md`.
#[cfg(doctest)]
#[doc = include_str!("../../docs/library/service.md")]
struct ServicePage;

/// Compiles and runs the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
