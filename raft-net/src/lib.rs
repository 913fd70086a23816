//! The network of a Raft cluster: QUIC with certificates on both sides, between nodes and from clients.
//!
//! # Contract
//!
//! A [`Transport`] carries [`Envelope`](raft_core::Envelope)s, best effort, and changes no field of them. What it
//! promises:
//!
//! - **Identity.** A message in [`Inbound::Messages`] was sent by the node that its `from` names, and is addressed to
//!   this node. Nodes that are not peers, nodes of other clusters and clients cannot deliver messages. A peer that
//!   sends something malformed is disconnected and counted ([`Reject`]). A [`PeerCheck`] decides whether a peer still
//!   has its original data directory; the default accepts every peer. Messages name the data directory with which
//!   their stream was admitted: by the time they are read, another may have been admitted under the same id. A
//!   transport without such a check passes the sender's data directory on all the same, so that the node can judge it.
//! - **Integrity.** Entries have passed their checksums ([`Segment::unpack`](raft_core::Segment::unpack)).
//! - **Order.** A group's messages on one [`Channel`] of one connection arrive in order; some may be missing. The control
//!   channel may overtake the other, and one group's entries may overtake another's. When a new connection replaces one
//!   that still stands, the last messages of the old one may arrive after the link reset, and after messages of the new one.
//! - **No waiting.** [`Transport::send`] never blocks. A message for a peer that is not connected, or whose queue is
//!   full, is dropped and counted: Raft repeats itself.
//! - **Link resets.** [`Inbound::LinkReset`] says that messages in flight to or from a peer may be lost: a connection
//!   was made, replaced or lost. It is never dropped. Groups that [sleep](raft_core::Config::quiesce_after) rely on it:
//!   when messages between two connected nodes stop getting through, in one direction or both, or when one of the nodes
//!   dies or restarts, the surviving node gets a reset within a bounded time. An idle connection is kept alive
//!   ([`Limits::keep_alive`]); one on which nothing arrives is lost after [`Limits::idle_timeout`]. If packets get lost
//!   in one direction only, the end that still receives notices when the other one gives up and falls silent: after at
//!   most twice that time.
//! - **Admission.** Each end decides whether to admit the other. [`Inbound::Accepted`] says that a peer has admitted
//!   this node, [`Inbound::Refused`] that it has not, and why. Normally the node with the lower id dials. While there
//!   is no connection, the other one makes contact as well: so a removed node learns of its removal, and a node without
//!   peers can be found ([`Inbound::Introduced`]).
//! - **Bounded memory**, against a slow peer (queues in bytes) and a hostile one (nothing is allocated for a length
//!   that was only claimed).
//!
//! Snapshots travel on separate streams ([`snapshot`]) of the lowest priority, no faster than the receiver takes them.
//!
//! Packets travel over UDP. Where a handshake gets no answer, they travel in a TCP connection to the port of the same
//! number, if the other node [listens there](NetConfig::tcp).
//!
//! Failure detection is Raft's job. Idle timeouts here only replace dead connections and wake groups that sleep.
//!
//! [`QuicTransport`] is the real transport, [`memory`] has one for tests. Certificates come from [`pki`].
//!
//! # Two nodes, one message
//!
//! ```
//! use raft_core::{Envelope, GroupId, Heartbeat, LogIndex, Message, NodeId, Term};
//! use raft_net::pki::{CertificateAuthority, DEFAULT_VALIDITY};
//! use raft_net::{Inbound, NetConfig, QuicTransport, TlsIdentity, Transport};
//! use tokio::sync::mpsc;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let ca = CertificateAuthority::generate(DEFAULT_VALIDITY)?;
//! let config = |id| -> Result<NetConfig, Box<dyn std::error::Error>> {
//!     let own = ca.issue_node("demo", id, DEFAULT_VALIDITY)?;
//!     let tls = TlsIdentity::from_pem(&ca.credentials().cert_pem, &own.cert_pem, &own.key_pem)?;
//!     Ok(NetConfig::new(id, "demo", "127.0.0.1:0".parse()?, tls))
//! };
//! # let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
//! # runtime.block_on(async {
//! let (one, two) = (NodeId(1), NodeId(2));
//! let (inbound_1, mut inbox_1) = mpsc::channel(64);
//! let (inbound_2, mut inbox_2) = mpsc::channel(64);
//! let (clients, _) = mpsc::channel(1);
//!
//! // Node 2 waits for node 1: the lower id dials.
//! let mut config_2 = config(two)?;
//! config_2.peers.insert(one, "127.0.0.1:1".into());
//! let mut node_2 = QuicTransport::bind(config_2, inbound_2, clients.clone())?;
//! let mut config_1 = config(one)?;
//! config_1.peers.insert(two, node_2.local_addr()?.to_string());
//! let mut node_1 = QuicTransport::bind(config_1, inbound_1, clients)?;
//!
//! // Connected: a link reset is the first thing that both hear.
//! assert_eq!(inbox_1.recv().await, Some(Inbound::LinkReset { peer: two }));
//! let body = Message::Heartbeat(Heartbeat { epoch: 1, commit: LogIndex(0), round: Some(1), needed_after: LogIndex(0) });
//! let hello = Envelope { from: one, to: two, term: Term(1), body };
//! node_1.send(GroupId::FIRST, &mut vec![hello.clone()]);
//!
//! assert_eq!(inbox_2.recv().await, Some(Inbound::LinkReset { peer: one }));
//! let messages = Inbound::Messages { group: GroupId::FIRST, data_dir: 0, messages: vec![hello] };
//! // And that node 1 has let it in.
//! let two_more = [inbox_2.recv().await, inbox_2.recv().await];
//! assert!(two_more.contains(&Some(messages)) && two_more.contains(&Some(Inbound::Accepted { peer: one })));
//! node_1.close().await;
//! node_2.close().await;
//! # Ok(())
//! # })
//! # }
//! ```
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod durable;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod memory;
#[doc(hidden)]
pub mod ports;
mod quic;
mod text;
mod tls;
mod transport;
mod wire;

/// Tells apart clusters that have the same name. For the runtime of `raft-node`.
#[doc(hidden)]
pub mod founding {
    pub use crate::quic::founding::{Asker, Foundings, Rules};
    pub use crate::wire::founding::{Answer, Claim, FoundingId, Question, Stated};
}

pub use quic::client::ClientEndpoint;
pub use quic::config::{Limits, NetConfig, NetSettings};
pub use quic::congestion::CongestionControl;
pub use quic::endpoint::{Certificates, ClientConnection, QuicTransport};
pub use quic::error::{DialError, NetError};
pub use quic::fair::{Contention, FairQueue, SendDepth};
pub use quic::metrics::{NetMetrics, NetStats, Reject, Traffic};
pub use quic::reports::{PeerTraffic, Reports};
pub use quic::requests::{NoStream, PeerConnection, RequestStream};
pub use text::harmless;
pub use tls::explain::explain;
pub use tls::files::TlsFiles;
pub use tls::identity::{ALPN_CLIENT, ALPN_FORWARD, ALPN_HOST, ALPN_HOST_FORWARD, ALPN_NODE, TlsError, TlsIdentity};
pub use tls::names::{CertifiedName, NameError, PeerIdentity};
pub use tls::{hosts, pki, renewal, tcp, tcp_client};
pub use transport::{Inbound, Transport};
pub use wire::close::CloseCode;
pub use wire::codec::{Channel, Decoded, Preface, append_frame_len, decode, encode, encode_preface};
pub use wire::frame::{Decoder, FRAME_HEADER, FrameError, FrameSink};
pub use wire::incarnation::{Incarnation, Judge, OwnIncarnation, PeerCheck, Unwelcome};
pub use wire::snapshot;
