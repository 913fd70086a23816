//! Nodes, certificates and messages for the tests.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use raft_core::{
    AppendEntries, EntryKind, Envelope, GroupId, Heartbeat, LogId, LogIndex, Message, NodeId, Segment, Term,
};
use raft_net::pki::{CertificateAuthority, Credentials, DEFAULT_VALIDITY};
use raft_net::{
    ClientConnection, ClientEndpoint, Inbound, NetConfig, NetError, NetStats, QuicTransport, TlsIdentity, Transport,
};
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::mpsc;

use super::OVER_TCP;
use crate::bridge;

pub(crate) const CLUSTER: &str = "test";

/// Nothing in these tests takes seconds; this is for machines that are busy with other things.
const PATIENCE: Duration = Duration::from_secs(30);

/// Awaits something that must happen.
pub(crate) async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("{what}: did not happen"))
}

/// For a node that is reached, and dials, in the way that is being tested.
pub(crate) fn in_the_tested_way(mut config: NetConfig) -> NetConfig {
    config.tcp = OVER_TCP;
    config.tcp_at_once = OVER_TCP;
    config
}

/// The same for a client.
pub(crate) fn on_the_way(endpoint: ClientEndpoint) -> ClientEndpoint {
    if OVER_TCP { endpoint.over_tcp() } else { endpoint }
}

/// What a plain QUIC client at the address `source` dials, to reach a node in that way.
pub(crate) async fn way_to_node(source: IpAddr, node: SocketAddr) -> SocketAddr {
    if OVER_TCP { bridge::to_node(source, node).await } else { node }
}

/// What a node dials, to reach a plain QUIC server in that way.
pub(crate) async fn way_to_server(server: &quinn::Endpoint) -> String {
    let server = server.local_addr().unwrap();
    if OVER_TCP { bridge::to_server(server).await } else { server }.to_string()
}

pub(crate) struct Pki(pub(crate) CertificateAuthority);

impl Pki {
    pub(crate) fn new() -> Self {
        Pki(CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap())
    }

    pub(crate) fn node(&self, cluster: &str, id: u64) -> Credentials {
        self.0.issue_node(cluster, NodeId(id), DEFAULT_VALIDITY).unwrap()
    }

    pub(crate) fn client(&self, name: &str) -> Credentials {
        self.0.issue_client(CLUSTER, name, DEFAULT_VALIDITY).unwrap()
    }

    /// A certificate that our CA signed, for something that has nothing to do with Raft.
    pub(crate) fn unnamed(&self) -> Credentials {
        let ca = self.0.credentials();
        let issuer = Issuer::from_ca_cert_pem(&ca.cert_pem, KeyPair::from_pem(&ca.key_pem).unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["www.example.org".to_owned()]).unwrap();
        Credentials { cert_pem: params.signed_by(&key, &issuer).unwrap().pem(), key_pem: key.serialize_pem() }
    }

    pub(crate) fn identity(&self, own: &Credentials) -> TlsIdentity {
        TlsIdentity::from_pem(&self.0.credentials().cert_pem, &own.cert_pem, &own.key_pem).unwrap()
    }

    pub(crate) fn config(&self, id: u64) -> NetConfig {
        let listen = SocketAddr::from(([127, 0, 0, 1], 0));
        NetConfig::new(NodeId(id), CLUSTER, listen, self.identity(&self.node(CLUSTER, id)))
    }

    pub(crate) fn config_with(&self, id: u64, change: impl FnOnce(&mut NetConfig)) -> NetConfig {
        let mut config = self.config(id);
        change(&mut config);
        config
    }

    /// Dials by hand, with a certificate or without.
    pub(crate) async fn dial(
        &self,
        own: Option<&Credentials>,
        alpn: &[u8],
        address: SocketAddr,
        node: u64,
    ) -> Result<quinn::Connection, quinn::ConnectionError> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.0.credentials().cert_pem.as_bytes()).unwrap()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(roots);
        let mut tls = match own {
            Some(own) => {
                let chain = vec![CertificateDer::from_pem_slice(own.cert_pem.as_bytes()).unwrap()];
                let key = PrivateKeyDer::from_pem_slice(own.key_pem.as_bytes()).unwrap();
                builder.with_client_auth_cert(chain, key).unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        tls.alpn_protocols = vec![alpn.to_vec()];
        let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
        let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
        let address = way_to_node([127, 0, 0, 1].into(), address).await;
        let name = format!("node-{node}.{CLUSTER}.raft.internal");
        let connection = soon("handshake", endpoint.connect_with(config, address, &name).unwrap()).await?;
        if alpn == raft_net::ALPN_NODE {
            state_no_founding(&connection).await;
        }
        Ok(connection)
    }
}

/// Says what a node without a founding id says first. The other end may have closed the connection already.
pub(crate) async fn state_no_founding(connection: &quinn::Connection) {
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
        let attempt = async {
            loop {
                match Node::bind(in_the_tested_way(config.clone()), 1024) {
                    Ok(node) => return node,
                    Err(NetError::AddressInUse(_) | NetError::BindTcp { .. }) => {
                        tokio::time::sleep(Duration::from_millis(10)).await;
                    }
                    Err(other) => panic!("{other}"),
                }
            }
        };
        soon("port free again", attempt).await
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
pub(crate) async fn cluster(pki: &Pki, n: u64) -> Vec<Node> {
    let mut nodes: Vec<Node> = (1..=n).map(|id| Node::start(pki.config(id))).collect();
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
