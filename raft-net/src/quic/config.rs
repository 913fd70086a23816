//! Settings of a node's end of the network, and what they mean for QUIC.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::{AckFrequencyConfig, Connection, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};
use raft_core::NodeId;

use crate::quic::congestion::{self, CongestionControl};
use crate::quic::{mtu, reports};
use crate::tls::identity::TlsIdentity;
use crate::wire::incarnation::{OwnIncarnation, PeerCheck};

/// Receive window of a connection that a node has accepted, in bytes, until it is [widened](Limits::widen_for_peer).
const FIRST_RECEIVE_WINDOW: u32 = 256 << 10;
/// Its send window.
const FIRST_SEND_WINDOW: u32 = 1 << 20;

/// Settings of one node. [`NetConfig::new`] gives the defaults; change the fields you care about.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NetConfig {
    /// This node. Its certificate must say the same.
    pub node: NodeId,
    /// Name of the cluster. The certificate must say the same.
    pub cluster: String,
    /// Where to listen (UDP). Port 0 takes any free port.
    pub listen: SocketAddr,
    /// Further addresses to listen at, as etcd does: a wildcard here stands for both IPv4 and IPv6, and takes in the other
    /// addresses with its port. If there are any, only `listen` must be free, and only for UDP; the others get a warning.
    pub listen_at_each: Vec<SocketAddr>,
    /// The other nodes and their addresses, `host:port`, resolved at each dial. An entry for this node itself is
    /// ignored.
    pub peers: BTreeMap<NodeId, String>,
    /// Further address of each node, `host:port`, tried in turn with the one from
    /// [`Transport::set_peers`](crate::Transport::set_peers). An entry here does not make a node a peer.
    pub elsewhere: BTreeMap<NodeId, String>,
    /// What this node says about itself, 448 bytes at most. Sent on each connection; peers get it as
    /// [`Inbound::About`](crate::Inbound::About).
    pub about: Bytes,
    /// Certificates and key.
    pub tls: TlsIdentity,
    /// Directory for the keys that let peers notice a restart of this node with their next packet. Without it they
    /// notice after [`Limits::idle_timeout`].
    pub data_dir: Option<PathBuf>,
    /// Provides this node's [`Incarnation`](crate::Incarnation), which is sent to peers at the beginning of each stream.
    pub incarnation: OwnIncarnation,
    /// Decides whether a peer is admitted, by its incarnation.
    pub peer_check: PeerCheck,
    /// Sizes and times.
    pub limits: Limits,
    /// Whether nodes of the cluster may also connect as clients do, with their own certificates
    /// ([`ClientEndpoint::forwarding`](crate::ClientEndpoint::forwarding)), and peers may send requests on the connection
    /// that they have. A node that connects need not be a peer: the receiver of the clients decides what each may do.
    pub forwarding: bool,
    /// For all that this node sends, to peers and to clients.
    pub congestion_control: CongestionControl,
    /// Whether the node also listens at the TCP port of the same number, for peers and clients whose UDP does not pass.
    /// With or without this, it tries TCP for a peer that does not answer over UDP.
    pub tcp: bool,
    /// Whether peers are dialled over TCP at once, and never over UDP.
    pub tcp_at_once: bool,
}

impl NetConfig {
    /// A node without peers, with default limits.
    pub fn new(node: NodeId, cluster: impl Into<String>, listen: SocketAddr, tls: TlsIdentity) -> Self {
        NetConfig {
            node,
            cluster: cluster.into(),
            listen,
            listen_at_each: Vec::new(),
            peers: BTreeMap::new(),
            elsewhere: BTreeMap::new(),
            about: Bytes::new(),
            tls,
            data_dir: None,
            incarnation: OwnIncarnation::default(),
            peer_check: PeerCheck::default(),
            limits: Limits::default(),
            forwarding: false,
            congestion_control: CongestionControl::default(),
            tcp: false,
            tcp_at_once: false,
        }
    }

    /// Takes over all of `settings`.
    #[must_use]
    pub fn with_settings(self, settings: NetSettings) -> Self {
        let NetSettings { limits, congestion_control, tcp, tcp_at_once } = settings;
        NetConfig { limits, congestion_control, tcp, tcp_at_once, ..self }
    }
}

/// The fields of [`NetConfig`] that apply to every connection of a node, also while the node is stopped.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NetSettings {
    /// See [`NetConfig::limits`].
    pub limits: Limits,
    /// See [`NetConfig::congestion_control`].
    pub congestion_control: CongestionControl,
    /// See [`NetConfig::tcp`].
    pub tcp: bool,
    /// See [`NetConfig::tcp_at_once`].
    pub tcp_at_once: bool,
}

/// Sizes and times. The defaults are based on measurements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest frame with entries that is accepted or sent, in bytes. Must exceed the largest entry.
    pub max_append_frame: usize,
    /// Largest frame of any other kind, in bytes.
    pub max_control_frame: usize,
    /// Bytes of entries that may be queued for one peer, for each group. Messages beyond that are dropped and counted,
    /// and must be sent again.
    ///
    /// Must exceed what a group sends without an acknowledgement (`raft_core::Config::max_inflight_bytes` plus one
    /// message). Then nothing is dropped, and the queue of a peer that does not read is bounded by the in-flight
    /// windows of the groups that it shares with this node.
    pub append_queue_bytes: usize,
    /// Bytes of all other messages, of all groups together, that may be queued for one peer. Messages beyond that are
    /// dropped and counted.
    pub control_queue_bytes: usize,
    /// QUIC flow control window of one stream, in bytes: the most that it carries in one round trip.
    ///
    /// On a short path less is in flight, so that heartbeats do not wait behind it: 256 KiB, and this much more for each
    /// 64 ms of the shortest round trip.
    ///
    /// At a node, all streams of a client share 256 KiB for requests and 1 MiB for replies. Only nodes that forward, and
    /// 16 distant clients at a time, get this window instead.
    pub stream_receive_window: u32,
    /// QUIC flow control window of a connection with a peer, in bytes. Raised to what its streams can fill, if that is more.
    pub receive_window: u32,
    /// Most unacknowledged bytes that such a connection keeps. Raised to what its streams can fill, if that is more.
    pub send_window: u32,
    /// Send and receive buffer asked from the kernel for the socket, in bytes.
    pub socket_buffer: usize,
    /// Largest UDP payload that path MTU discovery tries, in bytes: 1200 to 6550, since ten must fit into one datagram. A
    /// client tries only this, or what its route carries: give it no more than its nodes have.
    pub max_udp_payload: u16,
    /// A connection on which no packet arrives for this long is given up.
    pub idle_timeout: Duration,
    /// Interval of the packets that keep an idle connection alive. To a client, a node sends them only after half of
    /// `idle_timeout`, if that is longer.
    pub keep_alive: Duration,
    /// Round-trip time to assume before the first measurement.
    pub initial_rtt: Duration,
    /// A handshake that takes longer is given up.
    pub handshake_timeout: Duration,
    /// Longest wait before the first retry of a dial; doubles with each failure.
    pub dial_backoff_min: Duration,
    /// Longest wait before any retry of a dial.
    pub dial_backoff_max: Duration,
    /// Most client connections at a time. A further client displaces an idle or stalled connection, or else is refused.
    pub max_clients: usize,
    /// Requests (bidirectional streams) a client may have open at a time.
    pub max_client_streams: u32,
    /// Number of handshakes in progress from which on a dialler must first prove its address (one more round trip).
    pub retry_above: usize,
    /// Most handshakes in progress. More are refused, except from the addresses of peers. At most a quarter of the
    /// number may come from one IPv4 address, or from one IPv6 network (the first 64 bits).
    pub max_handshakes: usize,
    /// Most snapshots sent at a time, and most received at a time. Further ones wait at the sender, and are refused by
    /// the receiver.
    pub max_snapshots: usize,
    /// Time after which a transfer no longer counts towards `max_snapshots`, so that a slow link does not hold up other
    /// transfers.
    pub snapshot_turn: Duration,
    /// A snapshot transfer that makes no progress for this long is given up.
    pub snapshot_stall: Duration,
    /// Most bytes a second for each snapshot that is sent. 0: no limit but the source, the network and the receiver.
    ///
    /// While `raft-node` serves clients, it also limits all snapshots together: to this value, or with 0 to 500 MB/s, but
    /// never to less than they need to outrun the log.
    pub snapshot_bytes_per_second: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            max_append_frame: 16 << 20,
            max_control_frame: 256 << 10,
            append_queue_bytes: 32 << 20,
            control_queue_bytes: 1 << 20,
            stream_receive_window: 8 << 20,
            receive_window: 8 << 20,
            send_window: 4 << 20,
            socket_buffer: 4 << 20,
            max_udp_payload: 6500,
            idle_timeout: Duration::from_secs(3),
            keep_alive: Duration::from_millis(500),
            initial_rtt: Duration::from_millis(10),
            handshake_timeout: Duration::from_secs(3),
            dial_backoff_min: Duration::from_millis(50),
            dial_backoff_max: Duration::from_secs(2),
            max_clients: 1024,
            max_client_streams: 256,
            retry_above: 32,
            max_handshakes: 256,
            max_snapshots: 2,
            snapshot_turn: Duration::from_mins(1),
            snapshot_stall: Duration::from_secs(10),
            snapshot_bytes_per_second: 0,
        }
    }
}

impl Limits {
    /// Sets the flow control window of a stream, in bytes: the most that it carries in one round trip.
    #[must_use]
    pub fn with_stream_window(mut self, bytes: usize) -> Self {
        self.stream_receive_window = u32::try_from(bytes).unwrap_or(u32::MAX);
        self
    }

    /// Most streams with snapshots that a peer may open at a time. More than `max_snapshots`, because transfers that
    /// have exceeded `snapshot_turn` do not count there.
    pub(crate) fn snapshot_streams(&self) -> u32 {
        u32::try_from(self.max_snapshots.saturating_mul(2)).unwrap_or(u32::MAX)
    }

    /// The receive and the send window of a connection, in bytes. They leave room for heartbeats when all snapshots, the
    /// entries, the forwarded requests and the replies to the peer's requests have filled their streams' windows.
    fn connection_windows(&self) -> (u32, u32) {
        let streams = self.snapshot_streams().saturating_add(4);
        let full = self.stream_receive_window.saturating_mul(streams);
        // quinn announces more room to the other end only when an eighth of the window is free.
        let least = full.saturating_add(full / 7);
        (self.receive_window.max(least), self.send_window.max(least))
    }

    /// Gives a connection that this node has accepted the windows for a peer.
    pub(crate) fn widen_for_peer(&self, connection: &Connection) {
        let (receive, send) = self.connection_windows();
        connection.set_receive_window(VarInt::from_u32(receive));
        connection.set_send_window(u64::from(send));
    }

    /// Lets a client's connection carry a stream's window in each direction.
    pub(crate) fn widen_for_client(&self, connection: &Connection) {
        connection.set_receive_window(VarInt::from_u32(self.stream_receive_window.max(FIRST_RECEIVE_WINDOW)));
        connection.set_send_window(u64::from(self.stream_receive_window.max(FIRST_SEND_WINDOW)));
    }

    /// Checks the settings. The error is the name of a setting that cannot work, and the reason.
    pub(crate) fn check(&self) -> Result<(), (&'static str, &'static str)> {
        let u32_max = u32::MAX as usize;
        if self.max_append_frame > u32_max || self.max_control_frame > u32_max {
            return Err(("max_append_frame, max_control_frame", "the length field has 32 bits"));
        }
        // Ten packets are handed to the kernel as one datagram, which has 65 507 bytes at most.
        if !(mtu::SMALLEST..=6550).contains(&self.max_udp_payload) {
            return Err(("max_udp_payload", "must be between 1200 and 6550 bytes"));
        }
        if IdleTimeout::try_from(self.idle_timeout).is_err() || self.idle_timeout.is_zero() {
            return Err(("idle_timeout", "must be more than zero and less than 2^62 ms"));
        }
        if self.keep_alive.is_zero() || self.keep_alive >= self.idle_timeout {
            return Err(("keep_alive", "must be more than zero and less than idle_timeout"));
        }
        if self.dial_backoff_min.is_zero() || self.dial_backoff_min > self.dial_backoff_max {
            return Err(("dial_backoff_min", "must be more than zero and at most dial_backoff_max"));
        }
        if self.max_snapshots == 0 || self.max_snapshots > 1024 {
            return Err(("max_snapshots", "must be between 1 and 1024"));
        }
        if self.max_handshakes == 0 {
            return Err(("max_handshakes", "must not be zero"));
        }
        Ok(())
    }

    /// QUIC parameters for a client's end of a connection, on which packets with `payload` bytes are tried.
    pub(crate) fn transport_of_client(&self, payload: u16, algorithm: CongestionControl) -> TransportConfig {
        let mut transport = self.transport(algorithm);
        transport.mtu_discovery_config(Some(mtu::try_first(payload.min(self.max_udp_payload))));
        transport.datagram_receive_buffer_size(None);
        transport
    }

    /// The same for the node's end. It leaves keeping the connection alive to the client, as long as it can.
    pub(crate) fn transport_to_client(&self, payload: u16, algorithm: CongestionControl) -> TransportConfig {
        let mut transport = with_first_windows(self.transport_of_client(payload, algorithm));
        transport.keep_alive_interval(Some(self.keep_alive.max(self.idle_timeout / 2)));
        transport
    }

    /// QUIC parameters for a connection between nodes, and the basis of the others. Bidirectional streams are allowed
    /// only later, when the client or the peer has been admitted.
    pub(crate) fn transport(&self, algorithm: CongestionControl) -> TransportConfig {
        let congestion = congestion::Factory { algorithm, stream_window: self.stream_receive_window };
        let mut ack = AckFrequencyConfig::default();
        // Brings the recovery of a lost last packet from 26 ms to about 4 ms, and saves acknowledgements.
        ack.ack_eliciting_threshold(VarInt::from_u32(10)).max_ack_delay(Some(Duration::from_millis(2)));
        let mut search = MtuDiscoveryConfig::default();
        search.upper_bound(self.max_udp_payload);

        let (receive_window, send_window) = self.connection_windows();
        let mut transport = TransportConfig::default();
        transport
            .max_concurrent_bidi_streams(VarInt::from_u32(0))
            .max_concurrent_uni_streams(VarInt::from_u32(8))
            .max_idle_timeout(IdleTimeout::try_from(self.idle_timeout).ok())
            .keep_alive_interval(Some(self.keep_alive))
            .initial_rtt(self.initial_rtt)
            .stream_receive_window(VarInt::from_u32(self.stream_receive_window))
            .receive_window(VarInt::from_u32(receive_window))
            .send_window(u64::from(send_window))
            .datagram_receive_buffer_size(Some(reports::BUFFER))
            .datagram_send_buffer_size(reports::BUFFER)
            .congestion_controller_factory(Arc::new(congestion))
            .ack_frequency_config(Some(ack))
            .mtu_discovery_config(Some(search));
        transport
    }
}

/// For the end that accepts. It does not know yet who dials, and a window that was granted cannot be taken back.
pub(crate) fn with_first_windows(mut transport: TransportConfig) -> TransportConfig {
    transport.receive_window(VarInt::from_u32(FIRST_RECEIVE_WINDOW)).send_window(u64::from(FIRST_SEND_WINDOW));
    transport
}

#[cfg(test)]
mod tests {
    use super::*;

    /// quinn respects stream priorities only within the connection's window. If full streams used it up, heartbeats
    /// would wait.
    #[test]
    fn heartbeats_have_room_beside_streams_that_are_full() {
        let default = Limits::default();
        for limits in
            [default.clone(), default.clone().with_stream_window(256 << 10), Limits { max_snapshots: 64, ..default }]
        {
            // Beside the snapshots: entries, requests and replies.
            let full = u64::from(limits.stream_receive_window) * (u64::from(limits.snapshot_streams()) + 3);
            let (receive, send) = limits.connection_windows();
            let told = u64::from(receive.min(send)) / 8 * 7;
            assert!(told > full, "{limits:?}");
        }
    }
}
