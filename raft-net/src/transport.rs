//! What every transport does for a node, and the events that it reports.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use raft_core::{Envelope, GroupId, NodeId};

use crate::wire::close::CloseCode;
use crate::wire::snapshot::{OutgoingSnapshot, SendError, SnapshotReceiver};

/// An event from the network for the node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Inbound {
    /// Messages that arrived together, in order. Never empty.
    Messages {
        /// The group that the messages are for.
        group: GroupId,
        /// The sender's [`Incarnation::data_dir`](crate::Incarnation::data_dir): the `incarnation()` of its storage when
        /// it sent the messages. The receiver notices a lost disk by it. 0 if the transport does not know it.
        data_dir: u128,
        /// The messages, from one peer to this node.
        messages: Vec<Envelope>,
    },
    /// The connection to `peer` was made, replaced or lost: messages in flight may be lost.
    LinkReset {
        /// Which peer.
        peer: NodeId,
    },
    /// `peer` has admitted this node: it accepts this node's certificate and [`Incarnation`](crate::Incarnation).
    ///
    /// Comes after the [`LinkReset`](Self::LinkReset) of the connection; messages on the control channel may come
    /// earlier. An earlier [refusal](Self::Refused) no longer holds.
    Accepted {
        /// Which peer.
        peer: NodeId,
    },
    /// What `peer` says about itself ([`NetConfig::about`](crate::NetConfig::about)), unless that is empty. Comes with each connection, once
    /// this node has admitted `peer`.
    About {
        /// Which peer.
        peer: NodeId,
        /// The bytes as sent, 448 at most.
        about: Bytes,
    },
    /// `peer` refuses this node because of its identity.
    ///
    /// While `peer` remains a peer, it is tried again within [`Limits::dial_backoff_max`](crate::Limits::dial_backoff_max) plus a handshake, and each
    /// further refusal is reported.
    Refused {
        /// Which peer.
        peer: NodeId,
        /// The kind of refusal.
        code: CloseCode,
        /// The peer's explanation for humans, reduced to a few hundred printable ASCII characters. Untrusted.
        reason: String,
    },
    /// A node of this cluster that is not a peer tried to connect, while this node [takes
    /// introductions](Transport::take_introductions). It is admitted only once it is a peer ([`Transport::set_peers`]).
    Introduced {
        /// Id of the node, from its certificate.
        peer: NodeId,
        /// Where the node listens, as `host:port`. That is the source of the connection, since nodes dial from their listening
        /// socket. If certificates name hosts, it is the address that the node states.
        address: String,
    },
    /// The transport can neither send nor receive any more, and will not recover: stop the node, and start it again.
    SocketLost,
}

/// Carries messages to the other nodes. See the [crate's contract](crate).
///
/// # A transport of your own
///
/// [`encode`](crate::encode) and [`decode`](crate::decode) convert messages to and from bytes. The transport has these
/// duties:
///
/// - It authenticates the peers and keeps out nodes of other clusters, because the node believes the sender that a
///   message names.
/// - It delivers each message unchanged and for the same group, or not at all. `send` never blocks, so drop what does
///   not fit.
/// - **It passes on the sender's `data_dir`.** Read `storage.incarnation()` before you start a node, send the number
///   with its messages or once for each connection, and put it into [`Inbound::Messages`]. The receiver then ignores a
///   node that has lost its disk and returns under its old id. With a `data_dir` of 0 it cannot, so never reuse an id
///   then: such a node could vote twice in a term.
/// - It reports each connection that is made or lost with [`Inbound::LinkReset`], within a bounded time. Otherwise a
///   sleeping group never notices that its leader has died.
/// - It reaches the nodes that `set_peers` names. It also delivers messages of other nodes of the cluster, and the
///   answers to them: a node that joins, or was away, does not know its leader yet.
/// - It implements `send_snapshot` and `receive_snapshots` if the nodes have a data directory. Otherwise a member that
///   is behind a compacted log never catches up. `snapshot::encode_snapshot_header` and
///   `snapshot::decode_snapshot_header` convert a snapshot's header, with its checks.
pub trait Transport: Send {
    /// Takes all `messages` and sends them, best effort, in order for each receiver and channel. Never blocks.
    fn send(&mut self, group: GroupId, messages: &mut Vec<Envelope>);

    /// Replaces the set of peers and their addresses (`host:port`). Connections to remaining peers are kept.
    ///
    /// A peer may also be dialled where it was last seen, or at its [`NetConfig::elsewhere`](crate::NetConfig::elsewhere) address.
    fn set_peers(&mut self, peers: &BTreeMap<NodeId, String>);

    /// Sets whether connection attempts of nodes that are not peers are reported ([`Inbound::Introduced`]). Initially
    /// they are only refused.
    ///
    /// For a node that belongs to no group yet, so that the members that want to add it can find it. The default
    /// implementation does nothing.
    fn take_introductions(&mut self, taken: bool) {
        let _ = taken;
    }

    /// Sends a snapshot in the background, with the lowest priority; this may take minutes. Never blocks.
    ///
    /// A failed transfer is not retried, but sending the same snapshot again resumes where it broke off. The default
    /// implementation fails with [`SendError::Unsupported`].
    fn send_snapshot(&mut self, outgoing: OutgoingSnapshot) {
        (outgoing.done)(Err(SendError::Unsupported));
    }

    /// Sets the receiver for snapshots from other nodes. Until then they are refused.
    fn receive_snapshots(&mut self, receiver: Arc<dyn SnapshotReceiver>) {
        let _ = receiver;
    }
}
