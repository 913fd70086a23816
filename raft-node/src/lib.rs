//! Raft with its log, transport and snapshots built in. Embed it around your own state, or run the program `raft-node`, a
//! replicated key-value store that also serves etcd's v3 API.
//!
//! # As a library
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
//! # With a state machine of bytes
//!
//! This is the layer below, for many groups, or a storage or transport of your own.
//! Bring a [`StateMachine`]; [`Raft::builder`] takes a data directory, an address and certificates, and starts the node on a
//! thread of its own. The [`Raft`] handle proposes commands and answers queries, from any thread and any runtime.
//!
//! The contract:
//!
//! - A command that [`Raft::propose`] reports as applied is on the disks of a majority, and survives any crash.
//! - Every request ends: with its result, with an error after which it is certain that nothing happened
//!   ([`NotLeader`](RequestError::NotLeader), [`Busy`](RequestError::Busy), [`TooLarge`](RequestError::TooLarge),
//!   [`ShuttingDown`](RequestError::ShuttingDown)), or with [`OutcomeUnknown`](RequestError::OutcomeUnknown). There is never silence.
//! - [`Raft::read`] is linearizable unless [`Consistency::Stale`] is asked for, or [`Consistency::Lease`], which trusts clocks.
//! - When the disk or the state machine fails, the node acknowledges nothing more and stops; [`Raft::stopped`] tells why. (On a node with several groups, a
//!   state machine that fails ends its own group, and no other.)
//!
//! ```
//! use bytes::BytesMut;
//! use raft_core::{Entries, EntryKind, LogIndex, NodeId};
//! use raft_net::{TlsIdentity, pki};
//! use raft_node::{Consistency, Raft, Replies, StateMachine};
//!
//! /// Adds up what it is told, and replies with the sum.
//! #[derive(Default)]
//! struct Sum {
//!     applied: LogIndex,
//!     sum: u64,
//! }
//!
//! impl StateMachine for Sum {
//!     type Error = std::convert::Infallible;
//!
//!     fn applied(&self) -> LogIndex {
//!         self.applied // nothing is kept on disk: the log is replayed from its beginning
//!     }
//!
//!     fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Self::Error> {
//!         for entry in entries.iter() {
//!             if entry.kind == EntryKind::Command {
//!                 self.sum += entry.payload.iter().map(|&byte| u64::from(byte)).sum::<u64>();
//!                 replies.push(self.sum.to_string().as_bytes());
//!             }
//!             self.applied = entry.index;
//!         }
//!         Ok(())
//!     }
//!
//!     fn query(&mut self, _query: &[u8], answer: &mut BytesMut) -> Result<(), Self::Error> {
//!         answer.extend_from_slice(self.sum.to_string().as_bytes());
//!         Ok(())
//!     }
//! }
//!
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! // Certificates: usually made once, with `raft-node cert`.
//! let ca = pki::CertificateAuthority::generate(pki::DEFAULT_VALIDITY)?;
//! let node = ca.issue_node("demo", NodeId(1), pki::DEFAULT_VALIDITY)?;
//! let tls = TlsIdentity::from_pem(&ca.credentials().cert_pem, &node.cert_pem, &node.key_pem)?;
//! let dir = tempfile::tempdir()?;
//!
//! // A cluster of one; the peers of a larger one are given with `.peers(..)`.
//! let raft = Raft::builder(Sum::default())
//!     .identity(NodeId(1), "demo")
//!     .data_dir(dir.path())
//!     .listen("127.0.0.1:0".parse()?)
//!     .tls(tls)
//!     .start()
//!     .await?;
//! raft.leader().wait_for(Option::is_some).await?;
//!
//! let applied = raft.propose(vec![1, 2, 3]).await?;
//! assert_eq!(applied.reply, "6");
//! assert_eq!(raft.read("", Consistency::Linearizable).await?, "6");
//!
//! raft.shutdown();
//! raft.stopped().await?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Exactly once
//!
//! With [`sessions`], a command whose outcome is unknown can be repeated, and takes effect once.
//!
//! # Many groups
//!
//! [`Node::builder`] starts a node without groups. [`Node::create_group`] opens one, with its own [`StateMachine`], and
//! returns its [`Raft`] handle. Groups can be opened and stopped at run time. They share the log's database and its
//! syncs, the connections, the timer and the threads.
//!
//! # As a program
//!
//! The binary `raft-node` serves the replicated key-value store in [`kv`] to the clients in [`client`]; [`config`] is its
//! configuration file. It also serves etcd's v3 API as gRPC and JSON: transactions,
//! watches, leases, locks and elections. Use one of etcd's clients for these; `docs/etcd.md` in the repository has the
//! set-up and the differences.
#![forbid(unsafe_code)]

pub mod client;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod kv;
pub mod sessions;

pub use raft_core::{LogIndex, NodeId, Role};
pub use raft_net::{CongestionControl, TlsIdentity, pki};
pub use raft_node_kv::config;
pub use raft_node_replica::{
    Admin, App, AppError, BackgroundChecksum, BackgroundReads, Call, Change, Changes, ConcurrentReads, DiskApp,
    EventError, Leadership, OnDisk, Queries, Record, Remote, RemoteChanges, RemoteOptions, Replica, ReplicaBuilder,
    ReplicaError, Replicated, SnapshotWriter, VerifyError, View, checksum, snapshot_checksum, testing,
};
// So that this crate is the only one to depend on.
pub use {bytes, raft_core, raft_net, raft_storage};

pub use raft_node_api::{
    Consistency, Cut, MemberInfo, Replies, RestoreError, Staged, Stager, StateMachine, Work, conformance,
};
pub use raft_node_runtime::{
    Applied, Backup, Builder, Checks, Conflict, ConflictKind, Damage, Divergence, Durations, Fatal, GroupError,
    GroupOptions, GroupStatus, Metrics, Node, NodeBuilder, Outcome, Proposal, Raft, RaftState, ReadRequest, Refusal,
    ReplySink, RequestError, Responder, Shortfall, SnapshotError, SnapshotFileError, SnapshotMetrics, SnapshotPolicy,
    SnapshotStats, Stage, StageTimes, Standing, StartError, Survivor, Timings, TransferFailure, back_up,
    prepare_data_dir,
};

/// Compiles and runs the example of `docs/replica.md`.
#[cfg(doctest)]
#[doc = include_str!("../../docs/replica.md")]
struct ReplicaPage;

/// Compiles and runs the examples of `docs/clients.md`.
#[cfg(doctest)]
#[doc = include_str!("../../docs/clients.md")]
struct ClientsPage;

/// Compiles and runs the examples of `docs/library.md`.
#[cfg(doctest)]
#[doc = include_str!("../../docs/library.md")]
struct LibraryPage;

/// Compiles and runs the example of `docs/state-machines.md`.
#[cfg(doctest)]
#[doc = include_str!("../../docs/state-machines.md")]
struct StateMachinesPage;

/// Compiles and runs the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
