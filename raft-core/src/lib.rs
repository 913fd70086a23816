//! Raft consensus as a pure state machine: inputs go in, outputs come out, and nothing else happens.
//!
//! This crate does no I/O, reads no clock, starts no thread, and takes no randomness from outside: time is handed in, and the
//! election timeouts come from a seed. The same inputs always give the same outputs, so any run can be replayed.
//!
//! # The contract
//!
//! A driver owns one [`Raft`] per group and does four things in a loop:
//!
//! 1. **Wait** for a message, the end of a job (write, apply, fetch, snapshot), a client's request, or
//!    [`Raft::deadline`], whichever comes first.
//! 2. **Feed** everything that has arrived: [`Raft::step`] for events, [`Raft::propose`] and [`Raft::read_index`] for
//!    requests. None of them blocks. Batches form because all pending input is fed before the output is taken. The core
//!    never delays a command to make a batch larger; only a [`driver`] does, if [`Config::batch_delay`] is set.
//! 3. **Take** the [`Output`], once.
//! 4. **Carry it out**: every field has one destination (network, disk, state machine, reader, clients), and all may go
//!    at once and in any order. The core holds messages back until the disk has what they promise (votes,
//!    acknowledgements): whatever is in [`Output::messages`] may be sent.
//!
//! The driver's duties, which the core relies on:
//!
//! - [`Write`]s are made durable in the order of their numbers, and reported with [`Input::Persisted`] only when they
//!   are. After a failed write the server must stop, because the contents of the disk are unknown.
//! - [`Output::apply`] goes to the state machine in order, and is reported with [`Input::Applied`]; [`Output::restore`] comes after it, and is reported
//!   with [`Input::Restored`].
//! - [`Output::fetches`] asks for entries that are only on the disk, above all after a restart: return them with
//!   [`Input::Fetched`]. [`Output::snapshots`] asks for a snapshot to be sent: report the end of the transfer with
//!   [`Input::SnapshotSent`].
//! - Once the state machine's state is durable up to an index, call [`Raft::compact`] to drop the log up to there. The
//!   core drops applied entries by itself only when it takes over a snapshot from a leader.
//! - Messages are delivered to the server they name, from the server they name; they may be lost, repeated, delayed and reordered.
//! - After a crash, [`Recovered`] describes what the disk holds: everything that was reported as persisted, and
//!   possibly some of the writes that were in flight. The core treats all of it as durable. So before the start, sync
//!   the files or write them anew: what a killed process has written may still be in the operating system's cache
//!   alone.
//! - Every start needs a new [`Config::seed`].
//! - A server that has lost its disk has forgotten its votes and acknowledgements, and must not come back as the same
//!   member. It joins as a new one: with [`Recovered::fresh`] of an empty [`Membership`], and a new
//!   [identity](Config::identity), which the [change](MembershipChange) that adds it names.
//!
//! Whatever a peer sends, [`Raft::step`] neither panics nor fails: nonsense is dropped and reported as [`Event::Rejected`].
//!
//! # A driver in memory
//!
//! A proposal is not yet a success: another leader may overwrite its entry. So the driver keeps the term and the index of each
//! proposal, and answers the proposer when the applied entries show its outcome.
//!
//! ```
//! use raft_core::*;
//!
//! // Three servers in one thread. The network is a vector.
//! let ids = [1, 2, 3].map(NodeId);
//! let mut now = Instant::from_millis(0);
//! let mut servers: Vec<Raft> = ids.into_iter().map(|id| {
//!     let seed = 0; // A real driver draws one.
//!     Raft::new(Config::new(id, seed), Recovered::fresh(Membership::of_voters(ids)), now).unwrap()
//! }).collect();
//! let mut network: Vec<Envelope> = Vec::new();
//! let mut pending: [Vec<(LogId, &str)>; 3] = Default::default();
//! let mut commands = ["first", "second"].into_iter();
//! let mut leaders = Vec::new();
//! let mut answers = Vec::new();
//!
//! while answers.len() < 2 {
//!     for (server, pending) in servers.iter_mut().zip(&mut pending) {
//!         // 1, 2: what has arrived, the clock, and a client that gives each new leader a command.
//!         let id = server.status().id;
//!         for message in network.extract_if(.., |m| m.to == id) {
//!             server.step(now, Input::Message(message));
//!         }
//!         server.step(now, Input::Wake);
//!         if server.is_leader() && !leaders.contains(&id) && let Some(command) = commands.next() {
//!             let proposed = server.propose(now, &[command]).unwrap();
//!             pending.push((LogId::new(proposed.term, proposed.first), command));
//!             leaders.push(id);
//!         }
//!         // 3, 4: and what is to be done.
//!         let output = server.take_output();
//!         // Nobody is started again or falls far behind here. A real driver has more to do.
//!         assert!(output.fetches.is_empty() && output.snapshots.is_empty());
//!         // The first leader's messages are lost until another leader has answered.
//!         if leaders.first() != Some(&id) || !answers.is_empty() {
//!             network.extend(output.messages);
//!         }
//!         if let Some(write) = output.write {
//!             // Here a real driver writes and syncs.
//!             server.step(now, Input::Persisted(write.seq));
//!         }
//!         for entry in output.apply.iter() {
//!             // Here a real driver applies the entry, if it is a command. The entry decides the proposal with its
//!             // index, and all proposals of earlier terms: those can no longer follow it in the log.
//!             let decided = pending.extract_if(.., |(at, _)| at.index == entry.index || at.term < entry.term);
//!             for (at, command) in decided {
//!                 answers.push((command, if at == entry.id() { "applied" } else { "overwritten" }));
//!             }
//!             server.step(now, Input::Applied(entry.index));
//!         }
//!     }
//!     // A real driver sleeps until the next event or `Raft::deadline`.
//!     now = now + std::time::Duration::from_millis(1);
//! }
//! assert_eq!(answers, [("second", "applied"), ("first", "overwritten")]);
//! ```
//!
//! A [`driver::Driver`] keeps the pending requests for you: commands, linearizable reads and changes of the membership. The example
//! `driver` shows all three on four servers.
//!
//! # Across processes
//!
//! The example `processes` is a whole driver with a socket, files, reads, restarts and snapshots, and needs no other crate
//! of this project. A driver checks each [`Write`] with [`RecoveredLog::advance`], and restarts from
//! [`RecoveredLog::into_recovered`].
//!
//! With the feature `serde`, any format of serde can carry these:
//!
//! | for | types |
//! |---|---|
//! | the network | [`Envelope`], and [`SnapshotReceived`] as the header of a snapshot |
//! | the disk | [`Write`], [`HardState`], [`Entries`], [`Segment`], [`SnapshotMeta`], [`Membership`], [`RecoveredLog`], [`Recovered`] |
//!
//! Deserialising makes the checks of `raft-net`'s codec: of entries ([`Segment::unpack`]), of the lists of a membership,
//! and of a snapshot's header ([`SnapshotMeta::can_be_sent_in`]). Only entries have checksums. The driver must limit the
//! size of what it reads, and verify who has sent it.
//!
//! # Testing what is built on it
//!
//! With the feature `sim` there is a deterministic simulator of whole clusters, `sim`: faults of every kind, a state machine of your own
//! (`sim::swarm::run_workload`), or an exhaustive search (`sim::explore`). A failure is a number that repeats it.
//!
//! # Sources
//!
//! "The paper" is Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm (Extended Version)*, 2014; "the
//! thesis" is Ongaro, *Consensus: Bridging Theory and Practice*, 2014.
#![forbid(unsafe_code)]

// Each folder imports only those before it: types, log, flow, state, raft, driver, sim, fuzzing.
pub mod driver;
mod flow;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod log;
mod raft;
#[cfg(feature = "sim")]
pub mod sim;
mod state;
mod types;

pub use raft::Raft;
pub use types::{
    Anomaly, AppendAck, AppendEntries, AppendReject, ChangeError, Config, ConfigError, ENTRY_HEADER, Entries,
    EntryError, EntryKind, EntryRef, Envelope, Event, Fetch, FetchId, FollowerStatus, GroupId, HardState, Heartbeat,
    HeartbeatReply, Input, Instant, Lease, LogId, LogIndex, MemberRole, Membership, MembershipChange, MembershipError,
    Message, NodeId, Output, ProposeError, Proposed, Quiesce, ReadError, ReadId, ReadIndex, ReadIndexReply,
    ReadOutcome, Recovered, RecoveredLog, Restore, Role, Segment, SendSnapshot, SnapshotId, SnapshotMeta,
    SnapshotReceived, SnapshotStatus, Status, StepDownReason, Term, TimeoutNow, TransferError, VoteReply, VoteRequest,
    WakeReason, Write, WriteError, WriteSeq,
};
