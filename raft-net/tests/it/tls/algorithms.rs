//! The algorithms of our keys and handshakes, and those of version 0.4.0, which must keep working.

use std::fs;
use std::sync::Arc;

use parking_lot::Mutex;
use raft_core::NodeId;
use raft_net::pki::{CertificateAuthority, Credentials, DEFAULT_VALIDITY, RevocationList};
use raft_net::tcp::{ServerIdentity, ServerSettings};
use raft_net::{ALPN_CLIENT, Limits, tcp_client};
use rustls::NamedGroup::{X25519, X25519MLKEM768, secp256r1, secp384r1};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{ALL_KX_GROUPS, default_provider};
use rustls::server::{Acceptor, ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{CipherSuite, ClientConfig, ClientConnection, Connection, HandshakeKind, NamedGroup};
use testkit::{CLUSTER, Site, soon};
use x509_parser::oid_registry::OID_EC_P256;

use super::certificates::text;
use crate::support::{Node, SiteExt as _, certificate, connect, dial_from, listen, plain_server};

const NODE: &str = "node-1.test.raft.internal";
const GROUPS_OF_0_4_0: &[NamedGroup] = &[secp384r1, X25519, secp256r1];

fn offering(groups: &[NamedGroup]) -> CryptoProvider {
    let find = |name: &NamedGroup| *ALL_KX_GROUPS.iter().find(|group| group.name() == *name).unwrap();
    CryptoProvider { kx_groups: groups.iter().map(find).collect(), ..default_provider() }
}

#[test]
fn new_keys_are_p256() {
    let site = Site::new();
    let server = site.ca().issue_server(&["localhost".into()], DEFAULT_VALIDITY).unwrap();
    for own in [site.ca().credentials(), &site.node(CLUSTER, 1), &site.client("alice"), &server] {
        let der = certificate(own);
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert_eq!(parsed.public_key().algorithm.parameters().unwrap().as_oid().unwrap(), OID_EC_P256);
    }
}

/// Makes a handshake in memory, which must need no `HelloRetryRequest`. Returns the group of its key exchange.
fn negotiate(client: ClientConfig, port: &ServerIdentity) -> NamedGroup {
    let flight = |sender: &mut Connection| {
        let mut bytes = Vec::new();
        sender.write_tls(&mut bytes).unwrap();
        bytes
    };
    let mut client = Connection::from(ClientConnection::new(client.into(), NODE.try_into().unwrap()).unwrap());
    let mut acceptor = Acceptor::default();
    acceptor.read_tls(&mut &flight(&mut client)[..]).unwrap();
    let accepted = acceptor.accept().unwrap().unwrap();
    let config = port.config_for(&accepted.client_hello());
    let mut server = Connection::from(accepted.into_connection(config).unwrap());
    let (mut from, mut to) = (&mut server, &mut client);
    while from.wants_write() {
        let mut unread = &flight(from)[..];
        while !unread.is_empty() {
            to.read_tls(&mut unread).unwrap();
            to.process_new_packets().unwrap();
        }
        (from, to) = (to, from);
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    assert_eq!(server.handshake_kind(), Some(HandshakeKind::Full));
    server.negotiated_key_exchange_group().unwrap().name()
}

#[test]
fn a_tls_port_takes_the_group_that_its_client_prefers_without_another_round_trip() {
    let site = Site::new();
    let port = ServerIdentity::load_with(&ServerSettings::with_credentials(None, site.node(CLUSTER, 1))).unwrap();
    let own_client = tcp_client::config(tcp_client::usable(vec![certificate(site.ca().credentials())]), None).unwrap();
    assert_eq!(negotiate(own_client, &port), X25519MLKEM768);
    for groups in [GROUPS_OF_0_4_0, &[X25519, secp256r1, secp384r1], &[secp256r1, secp384r1], &[secp384r1]] {
        assert_eq!(negotiate(site.plain_client(offering(groups), None, b"h2"), &port), groups[0]);
    }
}

#[tokio::test]
async fn a_node_accepts_the_post_quantum_group_and_those_of_0_4_0() {
    let site = Site::new();
    let mut node = Node::start(site.config(1));
    for groups in [&[X25519MLKEM768], GROUPS_OF_0_4_0, &[secp384r1]] {
        let tls = site.plain_client(offering(groups), Some(&site.client("alice")), ALPN_CLIENT);
        let _connection = dial_from(node.address.ip(), tls, node.address, NODE).await.unwrap();
        assert_eq!(soon("the client", node.clients.recv()).await.unwrap().name, "alice");
    }
}

/// Records the groups and the first cipher suite of each `ClientHello`.
#[derive(Debug)]
struct Recorder {
    certificate: Arc<dyn ResolvesServerCert>,
    offers: Mutex<Vec<(Vec<NamedGroup>, CipherSuite)>>,
}

impl ResolvesServerCert for Recorder {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.offers.lock().push((hello.named_groups()?.to_vec(), hello.cipher_suites()[0]));
        self.certificate.resolve(hello)
    }
}

#[tokio::test]
async fn a_dialler_offers_the_chosen_algorithms_and_needs_one_hello_for_a_node_of_0_4_0() {
    let site = Site::new();
    let mut tls = plain_server(offering(GROUPS_OF_0_4_0), &site.node(CLUSTER, 1), ALPN_CLIENT);
    let recorder = Arc::new(Recorder { certificate: tls.cert_resolver, offers: Mutex::default() });
    tls.cert_resolver = recorder.clone();
    let server = listen(tls, ([127, 0, 0, 1], 0).into());
    let (client, address) = (site.alice(Limits::default()), server.local_addr().unwrap().to_string());
    let accept = async { server.accept().await.unwrap().await.unwrap() };
    let (dialled, _accepted) = tokio::join!(client.connect(NodeId(1), &address), soon("the handshake", accept));
    dialled.unwrap();
    let groups = vec![X25519MLKEM768, X25519, secp256r1];
    assert_eq!(*recorder.offers.lock(), [(groups, CipherSuite::TLS13_AES_128_GCM_SHA256)]);
}

#[tokio::test]
async fn a_ca_and_a_certificate_of_0_4_0_keep_working() {
    let [ca, old] = ["ring-ca", "ring-node"]
        .map(|name| Credentials { cert_pem: text(&format!("{name}.pem")), key_pem: text(&format!("{name}.key")) });
    let site = Site::with_ca(CertificateAuthority::from_credentials(ca).unwrap());
    connect(&mut [Node::start(site.config_with(1, |config| config.tls = site.tls(&old))), Node::start(site.config(2))])
        .await;

    let mut list = RevocationList::default();
    list.add(old.serial().unwrap());
    let path = site.dir().join("crl.pem");
    fs::write(&path, site.ca().sign_list(&list).unwrap()).unwrap();
    assert!(RevocationList::load(&path).unwrap().contains(&old.serial().unwrap()));
}
