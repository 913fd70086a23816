//! The client of a cluster. It needs no RocksDB.
//!
//! A [`Client`] keeps one connection to each node that it has needed so far, and sends any number of requests over it without
//! waiting for replies in between; clones share the connections, so that many tasks can use one client at a time. It finds
//! the leader by itself. Share one client among the tasks of a program: requests on one connection share packets, so a
//! cluster serves more of them than if each had its own.
//!
//! Handshakes take the leader's time. If hundreds of clients start at once, spread their starts, or raise their
//! timeout. Each page of a scan is consistent, but keys may change between pages.
//!
//! ```no_run
//! use raft_core::NodeId;
//! use raft_net::TlsIdentity;
//! use raft_node_client::{CasOutcome, Client, ClientConfig, Consistency};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! // `raft-node cert client` makes the certificate. One address is enough: the client learns the others.
//! let tls = TlsIdentity::load("ca.pem".as_ref(), "client-admin.pem".as_ref(), "client-admin.key".as_ref())?;
//! let client = Client::new(ClientConfig::new([(NodeId(1), "127.0.0.1:7401".to_owned())].into(), tls))?;
//!
//! client.put(b"colour", b"red").await?;
//! let revision = client.get(b"colour", Consistency::Linearizable).await?.map_or(0, |read| read.revision);
//! if let CasOutcome::Mismatch { current } = client.cas(b"colour", revision, b"blue").await? {
//!     println!("somebody was faster, with revision {current}");
//! }
//! client.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! # What it repeats
//!
//! | what happened | reads | writes |
//! |---|---|---|
//! | the request never left, or the node says that it did nothing (not leader, busy, shutting down) | repeated | repeated |
//! | sent, and the connection was lost, or leadership was lost | repeated | [`Error::OutcomeUnknown`] |
//! | no reply from a node that is alive | repeated elsewhere after [`ClientConfig::attempt_timeout`] | waits until [`ClientConfig::timeout`], then [`Error::OutcomeUnknown`] |
//!
//! A busy node says when there will probably be room. The client asks it again after that time, and waits longer after
//! each further refusal. If there is no time for that and an answer, the request ends at once ([`Missing::Room`]).
//!
//! Outside a session, a write that may have taken effect is never sent again, not even a put: the first copy may take
//! effect now, then another client's put, and then the second copy, which undoes that put. The methods of the key-value
//! store therefore write within a *session* (unless [`ClientConfig::sessions`] is off), which the first write opens.
//! There, a second copy of a write has no effect of its own, so everything is repeated until [`ClientConfig::timeout`].
//! For your own state machine see [`sessions`](raft_node_api::sessions).
//!
//! # Which cluster it talks to
//!
//! A client stays with the founding id of the cluster that has served it first, and skips nodes with another id. It
//! follows a cluster that was recovered or restored later, once its own cluster has neither a leader nor a majority. Otherwise requests
//! fail with an error that names both ids. Only [`Client::status`] is answered by a node of any cluster.
//!
//! Texts that come from a node, in errors and in a status, have been made [`harmless`](raft_net::harmless), so they can be
//! printed. Keys, values and the replies of state machines are bytes, and are handed on as they are.
//!
//! # Calls between nodes
//!
//! Nodes call each other with a [`Forwarder`], and follow the same rule for [retries](retry). A program that is only a
//! client needs neither.
#![forbid(unsafe_code)]

mod admin;
mod attempt;
mod bootstrap;
mod client;
mod conditions;
mod config;
mod delivery;
mod discovery;
mod error;
mod failure;
pub mod files;
mod forward;
mod founding;
mod holders;
mod kv;
mod link;
mod lookups;
mod nodes;
mod peer_links;
mod pending;
mod probe;
mod reach;
mod readers;
pub mod retry;
mod search;
mod session;
mod shared_task;
mod span;
mod unreachable;

pub use client::Client;
pub use config::ClientConfig;
pub use discovery::NotFound;
pub use error::{Complaints, Error, Missing};
pub use forward::{Dialler, Forwarder, Probed};
pub use holders::{Candidates, Holders};
pub use kv::{CasOutcome, KeyValue, Page, Versioned};
pub use raft_node_api::{Consistency, MemberInfo, protocol};
