//! Nodes, certificates and messages for the tests.

pub(crate) mod bridge;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{Connection, ConnectionError, Endpoint};
use raft_core::{
    AppendEntries, EntryKind, Envelope, GroupId, Heartbeat, LogId, LogIndex, Message, NodeId, Segment, Term,
};
use raft_net::pki::{Credentials, DEFAULT_VALIDITY};
use raft_net::{
    ClientConnection, ClientEndpoint, Inbound, Limits, NetConfig, NetError, NetStats, QuicTransport, Transport,
};
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use testkit::{CLUSTER, Site, eventually, soon};
use tokio::sync::mpsc;

use crate::OVER_TCP;

/// For a node that is reached, and dials, in the way that is being tested.
fn in_the_tested_way(mut config: NetConfig) -> NetConfig {
    config.tcp = OVER_TCP;
    config.tcp_at_once = OVER_TCP;
    config
}

/// The same for a client.
pub(crate) fn on_the_way(endpoint: ClientEndpoint) -> ClientEndpoint {
    if OVER_TCP { endpoint.over_tcp() } else { endpoint }
}

/// What a plain QUIC client at the address `source` dials, to reach a node in that way.
async fn way_to_node(source: IpAddr, node: SocketAddr) -> SocketAddr {
    if OVER_TCP { bridge::to_node(source, node).await } else { node }
}

/// What a node dials, to reach a plain QUIC server in that way.
pub(crate) async fn way_to_server(server: &Endpoint) -> String {
    let server = server.local_addr().unwrap();
    if OVER_TCP { bridge::to_server(server).await } else { server }.to_string()
}

/// Certificates, settings and connections with a site's CA.
pub(crate) trait SiteExt {
    fn node(&self, cluster: &str, id: u64) -> Credentials;

    fn client(&self, name: &str) -> Credentials;

    /// Signs what the CA itself does not offer.
    fn issuer(&self) -> Issuer<'static, KeyPair>;

    /// A certificate that the CA signed, for something that has nothing to do with Raft.
    fn unnamed(&self) -> Credentials;

    /// For a node at a port that the system chooses.
    fn config(&self, id: u64) -> NetConfig;

    fn config_with(&self, id: u64, change: impl FnOnce(&mut NetConfig)) -> NetConfig;

    /// The endpoint of the client `alice`.
    fn alice(&self, limits: Limits) -> ClientEndpoint;

    /// For a plain TLS client that trusts the CA, with a certificate or without.
    fn plain_client(&self, provider: CryptoProvider, own: Option<&Credentials>, alpn: &[u8]) -> rustls::ClientConfig;

    /// Dials `node` with a plain QUIC client.
    async fn dial(
        &self,
        own: Option<&Credentials>,
        alpn: &[u8],
        address: SocketAddr,
        node: u64,
    ) -> Result<Connection, ConnectionError>;
}

impl SiteExt for Site {
    fn node(&self, cluster: &str, id: u64) -> Credentials {
        self.ca().issue_node(cluster, NodeId(id), DEFAULT_VALIDITY).unwrap()
    }

    fn client(&self, name: &str) -> Credentials {
        self.ca().issue_client(CLUSTER, name, DEFAULT_VALIDITY).unwrap()
    }

    fn issuer(&self) -> Issuer<'static, KeyPair> {
        let ca = self.ca().credentials();
        Issuer::from_ca_cert_pem(&ca.cert_pem, KeyPair::from_pem(&ca.key_pem).unwrap()).unwrap()
    }

    fn unnamed(&self) -> Credentials {
        signed(&CertificateParams::new(["www.example.org".to_owned()]).unwrap(), self)
    }

    fn config(&self, id: u64) -> NetConfig {
        NetConfig::new(NodeId(id), CLUSTER, ([127, 0, 0, 1], 0).into(), self.node_tls(NodeId(id)))
    }

    fn config_with(&self, id: u64, change: impl FnOnce(&mut NetConfig)) -> NetConfig {
        let mut config = self.config(id);
        change(&mut config);
        config
    }

    fn alice(&self, limits: Limits) -> ClientEndpoint {
        ClientEndpoint::new(&self.client_tls("alice"), limits).unwrap()
    }

    fn plain_client(&self, provider: CryptoProvider, own: Option<&Credentials>, alpn: &[u8]) -> rustls::ClientConfig {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate(self.ca().credentials())).unwrap();
        let builder = rustls::ClientConfig::builder_with_provider(provider.into());
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let mut tls = match own {
            Some(own) => builder.with_client_auth_cert(vec![certificate(own)], key(own)).unwrap(),
            None => builder.with_no_client_auth(),
        };
        tls.alpn_protocols = vec![alpn.to_vec()];
        tls
    }

    async fn dial(
        &self,
        own: Option<&Credentials>,
        alpn: &[u8],
        address: SocketAddr,
        node: u64,
    ) -> Result<Connection, ConnectionError> {
        let tls = self.plain_client(aws_lc_rs::default_provider(), own, alpn);
        let name = format!("node-{node}.{CLUSTER}.raft.internal");
        let connection = dial_from([127, 0, 0, 1].into(), tls, address, &name).await?;
        if alpn == raft_net::ALPN_NODE {
            state_no_founding(&connection).await;
        }
        Ok(connection)
    }
}

/// A new key, and a certificate with these fields from the site's CA.
pub(crate) fn signed(params: &CertificateParams, site: &Site) -> Credentials {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    Credentials { cert_pem: params.signed_by(&key, &site.issuer()).unwrap().pem(), key_pem: key.serialize_pem() }
}

pub(crate) fn certificate(own: &Credentials) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(own.cert_pem.as_bytes()).unwrap()
}

fn key(own: &Credentials) -> PrivateKeyDer<'static> {
    PrivateKeyDer::from_pem_slice(own.key_pem.as_bytes()).unwrap()
}

/// The handshake of a plain QUIC client at `source` with the node that has this `name`.
pub(crate) async fn dial_from(
    source: IpAddr,
    tls: rustls::ClientConfig,
    node: SocketAddr,
    name: &str,
) -> Result<Connection, ConnectionError> {
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    let address = way_to_node(source, node).await;
    let connecting = Endpoint::client((source, 0).into()).unwrap().connect_with(config, address, name).unwrap();
    soon("the handshake", connecting).await
}

/// For a plain TLS server that asks for no certificate.
pub(crate) fn plain_server(provider: CryptoProvider, own: &Credentials, alpn: &[u8]) -> rustls::ServerConfig {
    let builder = rustls::ServerConfig::builder_with_provider(provider.into());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let mut tls = builder.with_single_cert(vec![certificate(own)], key(own)).unwrap();
    tls.alpn_protocols = vec![alpn.to_vec()];
    tls
}

/// A plain QUIC server.
pub(crate) fn listen(tls: rustls::ServerConfig, address: SocketAddr) -> Endpoint {
    let config = quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).unwrap()));
    Endpoint::server(config, address).unwrap()
}

/// The code with which the other end closes the connection.
pub(crate) async fn close_code(connection: &Connection) -> u64 {
    match soon("the end of the connection", connection.closed()).await {
        ConnectionError::ApplicationClosed(close) => close.error_code.into_inner(),
        other => panic!("{other}"),
    }
}

/// Says what a node without a founding id says first. The other end may have closed the connection already.
pub(crate) async fn state_no_founding(connection: &Connection) {
    if let Ok(mut stream) = connection.open_uni().await {
        let _ = stream.write_all(&[0; 9]).await;
    }
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) transport: QuicTransport,
    pub(crate) inbox: mpsc::Receiver<Inbound>,
    pub(crate) clients: mpsc::Receiver<ClientConnection>,
    pub(crate) address: SocketAddr,
}

impl Node {
    pub(crate) fn start(config: NetConfig) -> Node {
        Node::with_inbox(config, 1024)
    }

    pub(crate) fn with_inbox(config: NetConfig, capacity: usize) -> Node {
        Node::bind(in_the_tested_way(config), capacity).unwrap()
    }

    pub(crate) fn bind(config: NetConfig, capacity: usize) -> Result<Node, NetError> {
        let id = config.node;
        let (inbound, inbox) = mpsc::channel(capacity);
        let (client_sender, clients) = mpsc::channel(16);
        let transport = QuicTransport::bind(config, inbound, client_sender)?;
        let address = transport.local_addr()?;
        Ok(Node { id, transport, inbox, clients, address })
    }

    /// Starts a node on an address that another socket may be about to release.
    pub(crate) async fn restart(config: &NetConfig) -> Node {
        eventually("the port is free", async || Node::bind(in_the_tested_way(config.clone()), 1024)).await
    }

    /// Makes `peer` the only peer.
    pub(crate) fn set_peer(&mut self, peer: NodeId, address: SocketAddr) {
        self.transport.set_peers(&[(peer, address.to_string())].into());
    }

    pub(crate) fn stats(&self) -> NetStats {
        self.transport.metrics().snapshot()
    }

    pub(crate) async fn next(&mut self) -> Inbound {
        soon("inbound", self.inbox.recv()).await.expect("the transport is alive")
    }

    /// Waits until the connection to `peer` was made or lost.
    pub(crate) async fn link_reset(&mut self, peer: NodeId) {
        while self.next().await != (Inbound::LinkReset { peer }) {}
    }

    /// The next `count` messages.
    pub(crate) async fn messages(&mut self, count: usize) -> Vec<Envelope> {
        let mut all = Vec::new();
        while all.len() < count {
            if let Inbound::Messages { messages, .. } = self.next().await {
                all.extend(messages);
            }
        }
        assert_eq!(all.len(), count);
        all
    }

    /// Makes sure that nothing has arrived but link resets, and that peers have admitted this node.
    pub(crate) fn assert_no_messages(&mut self) {
        while let Ok(inbound) = self.inbox.try_recv() {
            assert!(matches!(inbound, Inbound::LinkReset { .. } | Inbound::Accepted { .. }), "{inbound:?}");
        }
    }

    pub(crate) fn send(&mut self, message: Envelope) {
        self.transport.send(GroupId::FIRST, &mut vec![message]);
    }
}

/// Nodes 1..=n, each connected to all others.
pub(crate) async fn cluster(site: &Site, n: u64) -> Vec<Node> {
    let mut nodes: Vec<Node> = (1..=n).map(|id| Node::start(site.config(id))).collect();
    connect(&mut nodes).await;
    nodes
}

/// Makes all nodes peers of one another, and waits until they are connected.
pub(crate) async fn connect(nodes: &mut [Node]) {
    let peers: BTreeMap<NodeId, String> = nodes.iter().map(|node| (node.id, node.address.to_string())).collect();
    for node in &mut *nodes {
        node.transport.set_peers(&peers);
    }
    for node in &mut *nodes {
        let mut made = 1;
        while made < peers.len() {
            match node.next().await {
                Inbound::LinkReset { .. } => made += 1,
                other => assert!(matches!(other, Inbound::Accepted { .. }), "{other:?}"),
            }
        }
    }
}

/// Connects two nodes through a relay or a forwarded port, which leads to `two`. `one` has the lower id, and so dials.
pub(crate) async fn connect_through(way: SocketAddr, one: &mut Node, two: &mut Node) {
    two.set_peer(one.id, one.address);
    one.set_peer(two.id, way);
    one.link_reset(two.id).await;
    two.link_reset(one.id).await;
}

/// A small message with `n` in it, as the commit index.
pub(crate) fn heartbeat(from: u64, to: u64, n: u64) -> Envelope {
    let body = Message::Heartbeat(Heartbeat { epoch: 1, commit: LogIndex(n), round: None, needed_after: LogIndex(0) });
    Envelope { from: NodeId(from), to: NodeId(to), term: Term(1), body }
}

/// An AppendEntries of one entry at `index` with `bytes` bytes.
pub(crate) fn append(from: u64, to: u64, index: u64, bytes: usize) -> Envelope {
    let entry = vec![index as u8; bytes];
    let segment = Segment::pack(LogIndex(index), Term(1), EntryKind::Command, &[entry]).unwrap();
    let body = Message::AppendEntries(AppendEntries {
        epoch: 1,
        seq: index,
        prev_log: LogId::new(Term(1), LogIndex(index - 1)),
        leader_commit: LogIndex(0),
        entries: segment.into(),
    });
    Envelope { from: NodeId(from), to: NodeId(to), term: Term(1), body }
}
