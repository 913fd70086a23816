//! The layer below [`Replica`](crate::Replica): Raft around a state machine of bytes.
//!
//! Use it for a state machine that needs full control, for groups that you place yourself, or for a storage or transport
//! of your own. Each name of this module can also be imported from the crate's root, as in `raft_node::Raft`.
//!
//! # One group
//!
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
//! use raft_node::runtime::{Consistency, Raft, Replies, StateMachine};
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
//! With [`sessions`](crate::sessions), a command whose outcome is unknown can be repeated, and takes effect once.
//!
//! # React to applied entries
//!
//! Give the state machine the sender of a channel, and send from `apply` without blocking. That happens on every node.
//! After a restart, the entries since the last snapshot are announced again, and entries that arrive within a snapshot
//! never are. So send the entry's index along, and let the receiver read the state anew after `restore`. Keep work that
//! must not be lost in the state, until another command marks it as done.
//!
//! # Many groups
//!
//! [`Node::builder`] starts a node without groups. [`Node::create_group`] opens one, with its own [`StateMachine`], and
//! returns its [`Raft`] handle. Groups can be opened and stopped at run time. They share the log's database and its
//! syncs, the connections, the timer and the threads.

pub use raft_node_api::{
    Consistency, Cut, MemberInfo, Replies, RestoreError, Staged, Stager, StateMachine, Work, conformance,
};
pub use raft_node_runtime::{
    Applied, Backup, BackupError, Builder, Checks, Conflict, ConflictKind, Damage, Divergence, Durations, Fatal,
    GroupError, GroupOptions, GroupStatus, Metrics, Node, NodeBuilder, Outcome, Proposal, Raft, RaftState, ReadRequest,
    Refusal, ReplySink, RequestError, Responder, Shortfall, SnapshotError, SnapshotFileError, SnapshotMetrics,
    SnapshotPolicy, SnapshotStats, Stage, StageTimes, Standing, StartError, Survivor, Timings, TransferFailure,
    back_up, back_up_group, prepare_data_dir,
};
