//! Nodes whose certificates name hosts: who is taken for a peer, and who is not.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use quinn::Connection;
use raft_core::NodeId;
use raft_net::founding::{Answer, Asker, Question, Rules};
use raft_net::hosts::{Holder, HostFiles, SecretPeers};
use raft_net::pki::{CertificateAuthority, Credentials};
use raft_net::{ALPN_CLIENT, ALPN_HOST, ALPN_HOST_FORWARD, ALPN_NODE, ClientEndpoint, Inbound, Limits};
use raft_net::{NetConfig, TlsIdentity, Transport as _};
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{CertificateParams, CertificateRevocationListParams, DnType, KeyPair, RevokedCertParams};
use rustls::crypto::aws_lc_rs::default_provider;
use testkit::{CLUSTER, Site, soon};

use crate::support::{
    Node, SiteExt as _, connect, dial_from, heartbeat, listen, on_the_way, plain_server, signed, state_no_founding,
    way_to_server,
};

const BOTH: &[ExtendedKeyUsagePurpose] = &[ServerAuth, ClientAuth];
/// The hosts of node 1, of node 2, and of no member.
const ONE: &str = "127.0.0.11";
const TWO: &str = "127.0.0.12";
const OTHER: &str = "127.0.0.13";
const SERIAL: u64 = 77;

struct Authority {
    site: Site,
}

fn any_port(host: &str) -> SocketAddr {
    SocketAddr::new(host.parse::<IpAddr>().unwrap(), 0)
}

impl Authority {
    fn new() -> Self {
        Authority { site: Site::new() }
    }

    /// Its common name is its first host. Certificates for node 1's host have the number [`SERIAL`].
    fn issue(&self, hosts: &[&str], uses: &[ExtendedKeyUsagePurpose]) -> Credentials {
        let mut params =
            CertificateParams::new(hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>()).unwrap();
        params.distinguished_name.push(DnType::CommonName, hosts[0]);
        params.extended_key_usages = uses.to_vec();
        params.serial_number = (hosts == [ONE]).then(|| SERIAL.into());
        signed(&params, &self.site)
    }

    /// Those of a sound node at this host.
    fn files(&self, host: &str) -> HostFiles {
        let (own, path) = (self.issue(&[host], BOTH), |ending| self.site.dir().join(format!("{host}.{ending}")));
        for (ending, text) in
            [("ca", &self.site.ca().credentials().cert_pem), ("pem", &own.cert_pem), ("key", &own.key_pem)]
        {
            fs::write(path(ending), text).unwrap();
        }
        HostFiles::new(path("ca"), path("pem"), path("key"))
    }

    /// Those of a node that has a server certificate for `host`, and dials with `client`.
    fn pair(&self, host: &str, client: &Credentials) -> HostFiles {
        let mut files = self.files(host);
        let server = self.issue(&[host], &[ServerAuth]);
        let dialling = (files.cert.with_extension("client"), files.cert.with_extension("client-key"));
        for (path, text) in [
            (&files.cert, &server.cert_pem),
            (&files.key, &server.key_pem),
            (&dialling.0, &client.cert_pem),
            (&dialling.1, &client.key_pem),
        ] {
            fs::write(path, text).unwrap();
        }
        files.client = Some(dialling);
        files
    }

    /// The same as `files`, with a list that revokes one serial number.
    fn revoking(&self, host: &str, serial: u64, is_pem: bool) -> HostFiles {
        let time = rcgen::date_time_ymd(2020, 1, 1);
        let revoked = RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: time,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: time,
            // A list that is out of date counts all the same.
            next_update: rcgen::date_time_ymd(2020, 2, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let (list, path) = (list.signed_by(&self.site.issuer()).unwrap(), self.site.dir().join("crl"));
        fs::write(&path, if is_pem { list.pem().unwrap().into_bytes() } else { list.der().to_vec() }).unwrap();
        let mut files = self.files(host);
        files.restrictions.revocation_list = Some(path);
        files
    }

    /// Dials node 2 from the address `source`, and sends a statement, if the handshake succeeds.
    async fn call(
        &self,
        node: &Node,
        own: &Credentials,
        source: &str,
        alpn: &[u8],
        stated: Stated,
    ) -> Result<Connection, String> {
        let tls = self.site.plain_client(default_provider(), Some(own), alpn);
        let dialled = dial_from(any_port(source).ip(), tls, node.address, TWO).await;
        let connection = dialled.map_err(|error| error.to_string())?;
        if let Ok(mut stream) = connection.open_uni().await {
            let _ = stream.write_all(&postcard::to_vec(&stated).unwrap()).await;
        }
        state_no_founding(&connection).await;
        Ok(connection)
    }

    /// Why node 2 refuses this caller, as a peer and as one that forwards.
    async fn refusal(&self, node: &Node, own: &Credentials, source: &str, stated: Stated) -> Option<String> {
        let as_peer = async {
            let connection = self.call(node, own, source, ALPN_HOST, stated).await?;
            soon("its preface", connection.accept_uni()).await.map(drop).map_err(|error| error.to_string())
        };
        let forwarding = async {
            let connection = self.call(node, own, source, ALPN_HOST_FORWARD, stated).await?;
            soon("room for a request", connection.open_bi()).await.map(drop).map_err(|error| error.to_string())
        };
        let (as_peer, forwarding) = (as_peer.await.err(), forwarding.await.err());
        assert_eq!(as_peer, forwarding);
        as_peer
    }

    /// Whether node 1 states who it is to a server at node 2's address that shows this certificate.
    async fn is_dialled(&self, files: &HostFiles, own: &Credentials) -> bool {
        let server = listen(plain_server(default_provider(), own, ALPN_HOST), any_port(TWO));
        let mut node = start(1, ONE, identity(1, ONE, files));
        node.transport.set_peers(&[(NodeId(2), way_to_server(&server).await)].into());
        let stated = async { server.accept().await?.await.ok()?.accept_uni().await.ok()?.read_to_end(100).await.ok() };
        let Some(stated) = soon("a call", stated).await else { return false };
        assert_eq!(stated, b"\x04test\x01\x0f127.0.0.11:2380\x01\x02");
        true
    }
}

/// Cluster, id, address, and the id that is meant.
type Stated = (&'static str, u64, &'static str, Option<u64>);
const AS_ONE: Stated = (CLUSTER, 1, "127.0.0.11:2380", Some(2));

fn holder(id: u64, host: &str) -> Holder {
    let mut holder = Holder::new(CLUSTER.to_owned(), NodeId(id), format!("{host}:2380"));
    holder.source = host.parse().ok();
    holder
}

fn identity(id: u64, host: &str, files: &HostFiles) -> TlsIdentity {
    TlsIdentity::of_hosts(holder(id, host), files).unwrap()
}

fn start(id: u64, host: &str, tls: TlsIdentity) -> Node {
    let mut config = NetConfig::new(NodeId(id), CLUSTER, any_port(host), tls);
    config.forwarding = true;
    Node::start(config)
}

/// Node 2, which has node 1 as its peer at this host. Nobody listens there.
fn two(files: &HostFiles, host_of_one: &str) -> Node {
    let mut node = start(2, TWO, identity(2, TWO, files));
    node.transport.set_peers(&[(NodeId(1), format!("{host_of_one}:9"))].into());
    node
}

#[track_caller]
fn assert_refused(refusal: Option<String>, why: &str) {
    let refusal = refusal.unwrap_or_else(|| "it was let in".to_owned());
    assert!(refusal.contains(why), "{refusal}, instead of: {why}");
}

#[tokio::test]
async fn nodes_with_certificates_for_their_hosts_exchange_messages() {
    let ca = Authority::new();
    let mut nodes = [(1, ONE), (2, TWO)].map(|(id, host)| start(id, host, identity(id, host, &ca.files(host))));
    connect(&mut nodes).await;
    nodes[0].send(heartbeat(1, 2, 5));
    assert_eq!(nodes[1].messages(1).await, [heartbeat(1, 2, 5)]);
    assert!(nodes[1].transport.reports().traffic()[&NodeId(1)].received_bytes > 0);

    let mut joiner = Holder::new("unknown".to_owned(), NodeId(3), format!("{OTHER}:2380"));
    let files = ca.files(OTHER);
    let ask = async |holder, files: &HostFiles| {
        let endpoint = ClientEndpoint::forwarding(&TlsIdentity::of_hosts(holder, files).unwrap(), Limits::default());
        on_the_way(endpoint.unwrap()).ask_statement(&nodes[1].address.to_string()).await
    };
    assert_refused(ask(joiner.clone(), &files).await.err(), "it sends from 127.0.0.1");
    joiner.source = OTHER.parse().ok();
    let answer = ask(joiner, &files).await.unwrap();
    assert_eq!((&*answer.cluster, answer.node), (CLUSTER, NodeId(2)));
}

#[tokio::test]
async fn a_certificate_without_server_use_makes_no_peer() {
    let ca = Authority::new();
    let node = two(&ca.files(TWO), ONE);
    assert_eq!(ca.refusal(&node, &ca.issue(&[ONE], BOTH), ONE, AS_ONE).await, None);
    assert_refused(ca.refusal(&node, &ca.issue(&[ONE], &[ClientAuth]), ONE, AS_ONE).await, "lacks serverAuth");
}

#[tokio::test]
async fn a_certificate_for_another_host_makes_no_peer_whatever_is_stated() {
    let ca = Authority::new();
    let (node, own) = (two(&ca.files(TWO), ONE), ca.issue(&[OTHER], BOTH));
    for address in ["127.0.0.11:2380", "127.0.0.13:2380"] {
        let refusal = ca.refusal(&node, &own, OTHER, (CLUSTER, 1, address, Some(2))).await;
        assert_refused(refusal, "does not name its host, 127.0.0.11");
    }
}

#[tokio::test]
async fn a_certificate_for_another_host_cannot_forward_under_the_id_of_the_node_that_it_calls() {
    let ca = Authority::new();
    let (node, own) = (two(&ca.files(TWO), ONE), ca.issue(&[OTHER], BOTH));
    let refusal = ca.refusal(&node, &own, OTHER, (CLUSTER, 2, "127.0.0.13:2380", Some(2))).await;
    assert_refused(refusal, "does not name its host, 127.0.0.12");
}

#[tokio::test]
async fn a_caller_at_an_address_that_its_certificate_does_not_cover_is_no_peer() {
    let ca = Authority::new();
    let (mut files, own) = (ca.files(TWO), ca.issue(&[ONE], BOTH));
    assert_refused(ca.refusal(&two(&files, ONE), &own, OTHER, AS_ONE).await, "it sends from 127.0.0.13");
    assert_eq!(ca.refusal(&two(&files, ONE), &ca.issue(&[ONE, OTHER], BOTH), OTHER, AS_ONE).await, None);
    let (by_name, named) = (two(&files, "localhost"), ca.issue(&["localhost"], BOTH));
    assert_eq!(ca.refusal(&by_name, &named, "127.0.0.1", AS_ONE).await, None);
    assert_refused(ca.refusal(&by_name, &named, OTHER, AS_ONE).await, "it sends from 127.0.0.13");
    files.checks_source = false;
    assert_eq!(ca.refusal(&two(&files, ONE), &own, OTHER, AS_ONE).await, None);
}

#[tokio::test]
async fn a_caller_may_send_from_the_address_of_another_name_in_its_certificate() {
    let ca = Authority::new();
    let (node, own) = (two(&ca.files(TWO), ONE), ca.issue(&[ONE, "localhost"], BOTH));
    assert_eq!(ca.refusal(&node, &own, "127.0.0.1", AS_ONE).await, None);
    assert_refused(ca.refusal(&node, &own, OTHER, AS_ONE).await, "it sends from 127.0.0.13");
}

#[tokio::test]
async fn a_caller_that_means_another_cluster_or_node_is_no_peer() {
    let ca = Authority::new();
    let (node, own) = (two(&ca.files(TWO), ONE), ca.issue(&[ONE], BOTH));
    assert_refused(ca.refusal(&node, &own, ONE, ("other", 1, AS_ONE.2, Some(2))).await, "is of the cluster other");
    assert_refused(ca.refusal(&node, &own, ONE, (CLUSTER, 1, AS_ONE.2, Some(3))).await, "not node 3");
    for stated in
        [("Not a name", 1, AS_ONE.2, Some(2)), (CLUSTER, 0, AS_ONE.2, Some(2)), (CLUSTER, 1, "\x1b[2J:1", Some(2))]
    {
        assert_refused(ca.refusal(&node, &own, ONE, stated).await, "does not say which node");
    }
}

#[tokio::test]
async fn a_node_of_this_kind_speaks_no_other_protocol() {
    let ca = Authority::new();
    let (node, own) = (two(&ca.files(TWO), ONE), ca.issue(&[ONE, "node-1.test.raft.internal"], BOTH));
    for alpn in [ALPN_NODE, ALPN_CLIENT, raft_net::ALPN_FORWARD, b"raft-host/1", b"raft-host/2", b"raft-host-forward/1"]
    {
        assert_refused(ca.call(&node, &own, ONE, alpn, AS_ONE).await.err(), "protocol");
    }
}

#[tokio::test]
async fn a_caller_needs_an_allowed_name() {
    let ca = Authority::new();
    let mut files = ca.files(TWO);
    files.restrictions.common_names = vec!["etcd".to_owned()];
    files.restrictions.hosts = vec!["peer.example".to_owned()];
    let node = two(&files, ONE);
    assert_eq!(ca.refusal(&node, &ca.issue(&["etcd", ONE, "peer.example"], BOTH), ONE, AS_ONE).await, None);
    assert_refused(ca.refusal(&node, &ca.issue(&[ONE, "peer.example"], BOTH), ONE, AS_ONE).await, "common names");
    assert_refused(ca.refusal(&node, &ca.issue(&["etcd", ONE], BOTH), ONE, AS_ONE).await, "allowed hosts");
}

#[tokio::test]
async fn a_revoked_caller_is_refused() {
    let ca = Authority::new();
    let own = ca.issue(&[ONE], BOTH);
    assert_eq!(ca.refusal(&two(&ca.revoking(TWO, SERIAL + 1, true), ONE), &own, ONE, AS_ONE).await, None);
    for is_pem in [true, false] {
        let refusal = ca.refusal(&two(&ca.revoking(TWO, SERIAL, is_pem), ONE), &own, ONE, AS_ONE).await;
        assert_refused(refusal, "cannot be 127.0.0.11:9: its certificate is revoked");
    }
}

#[tokio::test]
async fn a_revocation_ends_the_connection_of_a_peer_at_either_end() {
    for (id_of_revoked, id_of_other) in [(1, 2), (2, 1)] {
        let ca = Authority::new();
        let mut nodes = [(id_of_revoked, ONE), (id_of_other, TWO)]
            .map(|(id, host)| start(id, host, identity(id, host, &ca.files(host))));
        connect(&mut nodes).await;
        nodes[1]
            .transport
            .certificates()
            .replace(&identity(id_of_other, TWO, &ca.revoking(TWO, SERIAL, true)))
            .unwrap();
        nodes[1].link_reset(NodeId(id_of_revoked)).await;
        assert_eq!(nodes[1].stats().peers_connected, 0);
    }
}

#[tokio::test]
async fn a_connection_for_forwarding_ends_when_it_is_revoked_or_its_id_is_given_to_another_host() {
    let ca = Authority::new();
    let mut node = two(&ca.files(TWO), ONE);
    let forwarding = async |host, stated| {
        let connection = ca.call(&node, &ca.issue(&[host], BOTH), host, ALPN_HOST_FORWARD, stated).await.unwrap();
        soon("room for a request", connection.open_bi()).await.unwrap();
        connection
    };
    let (member, stranger) =
        (forwarding(ONE, AS_ONE).await, forwarding(OTHER, (CLUSTER, 3, "127.0.0.13:1", Some(2))).await);
    node.transport.set_peers(&[(NodeId(1), format!("{ONE}:9")), (NodeId(3), "127.0.0.14:9".to_owned())].into());
    assert_refused(Some(soon("the end", stranger.closed()).await.to_string()), "another host");
    assert!(member.close_reason().is_none());
    node.transport.certificates().replace(&identity(2, TWO, &ca.revoking(TWO, SERIAL, true))).unwrap();
    assert_refused(Some(soon("the end", member.closed()).await.to_string()), "revoked");
}

#[tokio::test]
async fn a_connection_with_a_peer_ends_when_its_move_to_another_host_is_committed() {
    let ca = Authority::new();
    let mut nodes = [(1, ONE), (2, TWO)].map(|(id, host)| start(id, host, identity(id, host, &ca.files(host))));
    connect(&mut nodes).await;
    let [one, two] = &mut nodes;
    two.transport.reports().addresses_are_committed();
    one.send(heartbeat(1, 2, 1));
    two.messages(1).await;
    two.transport.set_peers(&[(NodeId(1), format!("{OTHER}:9"))].into());
    one.send(heartbeat(1, 2, 2));
    assert_eq!(two.messages(1).await, [heartbeat(1, 2, 2)], "the move may need this connection to be committed");
    two.transport.reports().addresses_are_committed();
    two.link_reset(NodeId(1)).await;
    assert_eq!(two.stats().peers_connected, 0);
}

/// Here, because the authority's other certificates name hosts.
#[tokio::test]
async fn a_server_of_the_authority_that_is_no_node_cannot_answer_an_inquiry() {
    let ca = Authority::new();
    let own = ca.issue(&[TWO], BOTH);
    let server = listen(plain_server(default_provider(), &own, b"raft-inquiry/1"), any_port(TWO));
    let address = way_to_server(&server).await;
    tokio::spawn(async move {
        let connection = server.accept().await?.await.ok()?;
        connection.open_uni().await.ok()?.write_all(&[1, 0, 1]).await.ok()?;
        Some(connection.closed().await)
    });
    let node = Node::start(ca.site.config(1));
    let question = Question { data_dir: 1, founding: None, claim: None };
    assert_eq!(node.transport.reports().foundings().ask(NodeId(2), &address, question).await, None);
}

#[tokio::test]
async fn the_node_that_dials_checks_the_certificate_too() {
    let ca = Authority::new();
    let mut files = ca.files(ONE);
    assert!(ca.is_dialled(&files, &ca.issue(&[TWO], BOTH)).await);
    assert!(!ca.is_dialled(&files, &ca.issue(&[TWO], &[ServerAuth])).await);
    assert!(!ca.is_dialled(&files, &ca.issue(&[OTHER], BOTH)).await);
    assert!(!ca.is_dialled(&files, &Authority::new().issue(&[TWO], BOTH)).await);
    files.restrictions.common_names = vec!["etcd".to_owned()];
    assert!(!ca.is_dialled(&files, &ca.issue(&[TWO], BOTH)).await);
}

#[tokio::test]
async fn a_stranger_is_introduced_with_the_address_that_its_certificate_names() {
    let ca = Authority::new();
    let mut node = start(2, TWO, identity(2, TWO, &ca.files(TWO)));
    node.transport.take_introductions(true);
    let stated = (CLUSTER, 1, "localhost:2380", Some(2));
    let _connection = ca.call(&node, &ca.issue(&["localhost"], BOTH), "127.0.0.1", ALPN_HOST, stated).await.unwrap();
    assert_eq!(node.next().await, Inbound::Introduced { peer: NodeId(1), address: "localhost:2380".to_owned() });
}

#[tokio::test]
async fn only_nodes_with_the_same_secret_reach_each_other() {
    let with = |id, host, secret| TlsIdentity::from_secret(holder(id, host), secret, None).unwrap();
    let mut nodes = [start(1, ONE, with(1, ONE, "right")), start(2, TWO, with(2, TWO, "right"))];
    connect(&mut nodes).await;
    for (secret, is_answered) in [("right", true), ("wrong", false)] {
        let endpoint = ClientEndpoint::forwarding(&with(3, OTHER, secret), Limits::default()).unwrap();
        assert_eq!(on_the_way(endpoint).ask_statement(&nodes[1].address.to_string()).await.is_ok(), is_answered);
    }
}

#[tokio::test]
async fn a_node_with_a_former_secret_reaches_the_nodes_with_either_secret_and_no_others() {
    let with = |id, host, secret, former| TlsIdentity::from_secret(holder(id, host), secret, former).unwrap();
    let changing = with(1, ONE, "new", Some("old"));
    let changing_node = start(1, ONE, changing.clone());
    for (secret, former, is_trusted) in
        [("old", None, true), ("new", None, true), ("newer", Some("new"), true), ("wrong", Some("other"), false)]
    {
        let other = with(2, TWO, secret, former);
        assert_eq!(ask(&other, &changing_node).await.is_ok(), is_trusted, "{secret}");
        assert_eq!(ask(&changing, &start(2, TWO, other)).await.is_ok(), is_trusted, "{secret}");
    }
}

/// Asks `node` who it is, on a connection for forwarding.
async fn ask(tls: &TlsIdentity, node: &Node) -> Result<(), String> {
    let endpoint = on_the_way(ClientEndpoint::forwarding(tls, Limits::default()).unwrap());
    endpoint.ask_statement(&node.address.to_string()).await.map(drop)
}

#[tokio::test]
async fn nodes_with_one_certificate_for_each_use_are_peers_of_each_other_and_of_the_rest() {
    let ca = Authority::new();
    let client = ca.issue(&["client.invalid"], &[ClientAuth]);
    let all = [(1, ONE, ca.pair(ONE, &client)), (2, TWO, ca.files(TWO)), (3, OTHER, ca.pair(OTHER, &client))];
    let mut nodes = all.each_ref().map(|(id, host, files)| start(*id, host, identity(*id, host, files)));
    connect(&mut nodes).await;
    nodes[0].send(heartbeat(1, 3, 5));
    assert_eq!(nodes[2].messages(1).await, [heartbeat(1, 3, 5)]);
    assert_eq!(ask(&identity(1, ONE, &all[0].2), &nodes[2]).await, Ok(()));
    assert_refused(ask(&identity(4, "127.0.0.14", &all[0].2), &nodes[2]).await.err(), "does not name its host");

    let unfit = ca.pair(ONE, &ca.issue(&[ONE], &[ServerAuth]));
    let error = TlsIdentity::of_hosts(holder(1, ONE), &unfit).unwrap_err().to_string();
    assert!(error.contains(".client") && error.contains("clientAuth"), "{error}");
}

#[tokio::test]
async fn either_certificate_of_a_pair_can_be_revoked() {
    // Only certificates for node 1's host have the revoked number.
    for (host, host_of_client) in [(ONE, OTHER), (OTHER, ONE)] {
        let ca = Authority::new();
        let pair = identity(1, host, &ca.pair(host, &ca.issue(&[host_of_client], &[ClientAuth])));
        let mut nodes = [start(1, host, pair.clone()), start(2, TWO, identity(2, TWO, &ca.files(TWO)))];
        connect(&mut nodes).await;
        let judge = identity(2, TWO, &ca.revoking(TWO, SERIAL, true));
        nodes[1].transport.certificates().replace(&judge).unwrap();
        nodes[1].link_reset(NodeId(1)).await;
        assert_refused(ask(&pair, &nodes[1]).await.err(), "revoked");
        assert_refused(ask(&judge, &nodes[0]).await.err(), "revoked");
    }
}

fn with_secret(id: u64, host: &str) -> TlsIdentity {
    TlsIdentity::from_secret(holder(id, host), "secret", None).unwrap()
}

/// Has certificates, and accepts the secret from the peers at these addresses.
fn with_both(id: u64, host: &str, files: &HostFiles, http: &[&str]) -> TlsIdentity {
    let peers = SecretPeers::At(http.iter().map(|address| (*address).to_owned()).collect());
    identity(id, host, files).beside(with_secret(id, host)).with_secret_peers(peers)
}

/// An address of none of the nodes. It keeps the secret in use.
const ELSEWHERE: &str = "127.0.0.14:2380";

#[tokio::test]
async fn beside_an_authority_only_listed_callers_may_show_the_secret() {
    let ca = Authority::new();
    let node = start(2, TWO, with_both(2, TWO, &ca.files(TWO), &[AS_ONE.2]));
    assert_eq!(ask(&with_secret(1, ONE), &node).await, Ok(()));
    assert_eq!(ask(&identity(3, OTHER, &ca.files(OTHER)), &node).await, Ok(()));
    assert_refused(ask(&with_secret(3, OTHER), &node).await.err(), "it shows the secret");

    // For a member, the address that is known here counts, and not the one that it states.
    let mut node = node;
    node.transport.set_peers(&[(NodeId(1), format!("{OTHER}:9"))].into());
    assert_refused(ask(&with_secret(1, ONE), &node).await.err(), "it shows the secret");

    let node = start(2, TWO, with_both(2, TWO, &ca.files(TWO), &[]));
    assert_refused(ask(&with_secret(1, ONE), &node).await.err(), "its certificate is signed");
}

#[tokio::test]
async fn beside_an_authority_only_listed_nodes_are_dialled_with_the_secret() {
    let ca = Authority::new();
    let (node, files) = (start(2, TWO, with_secret(2, TWO)), ca.files(ONE));
    let address = node.address.to_string();
    assert_eq!(ask(&with_both(1, ONE, &files, &[&address]), &node).await, Ok(()));
    assert_refused(ask(&with_both(1, ONE, &files, &[ELSEWHERE]), &node).await.err(), "its certificate is signed");
    let without_files = with_secret(1, ONE).with_secret_peers(SecretPeers::At([ELSEWHERE.to_owned()].into()));
    assert_refused(ask(&without_files, &node).await.err(), "it shows the secret");

    let unrestricted = with_both(1, ONE, &files, &[]).with_secret_peers(SecretPeers::Any);
    assert_eq!(ask(&unrestricted, &node).await, Ok(()));
    assert_eq!(ask(&unrestricted, &start(2, TWO, identity(2, TWO, &ca.files(TWO)))).await, Ok(()));
}

#[tokio::test]
async fn beside_an_authority_only_listed_nodes_inquire_and_answer_with_the_secret() {
    #[derive(Debug)]
    struct Answering;
    impl Rules for Answering {
        fn admit(&self, _: NodeId, _: raft_net::founding::Stated) -> Result<(), String> {
            Ok(())
        }
        fn answer(&self, _: Asker, _: Question, reply: tokio::sync::oneshot::Sender<Answer>) {
            reply.send(Answer { has_committed: true, admits: true, was_recovered: false }).unwrap();
        }
    }
    let is_answered = async |from: &Node, to: &Node| {
        to.transport.reports().foundings().judge_by(Arc::new(Answering));
        let question = Question { data_dir: 1, founding: None, claim: None };
        from.transport.reports().foundings().ask(to.id, &to.address.to_string(), question).await.is_some()
    };
    let ca = Authority::new();
    let one = start(1, ONE, with_secret(1, ONE));
    let two = start(2, TWO, with_both(2, TWO, &ca.files(TWO), &[AS_ONE.2, &one.address.to_string()]));
    assert!(is_answered(&one, &two).await && is_answered(&two, &one).await);
    two.transport.certificates().replace(&with_both(2, TWO, &ca.files(TWO), &[ELSEWHERE])).unwrap();
    assert!(!is_answered(&one, &two).await && !is_answered(&two, &one).await);
}

#[tokio::test]
async fn the_authority_of_the_secret_certifies_no_host() {
    // HMAC-SHA256 of "raft-node peer authority 1", with the key "secret". All versions must derive the same CA.
    let seed = HEXLOWER.decode(b"4fe8f06a312e93b4f7bb35254093dc22c311ab00cb542e44b6f8e25414feaf93").unwrap();
    let prefix = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    let key = KeyPair::try_from([&prefix[..], &seed].concat()).unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "raft certificate authority");
    let derived = Credentials { cert_pem: params.self_signed(&key).unwrap().pem(), key_pem: key.serialize_pem() };
    let derived = Authority { site: Site::with_ca(CertificateAuthority::from_credentials(derived).unwrap()) };

    let ca = Authority::new();
    let mut node = start(2, TWO, with_both(2, TWO, &ca.files(TWO), &[ELSEWHERE]));
    node.transport.set_peers(&[(NodeId(1), format!("{ONE}:9"))].into());
    let refusal = ca.refusal(&node, &derived.issue(&[ONE], BOTH), ONE, AS_ONE).await;
    assert_refused(refusal, "cannot be 127.0.0.11:9: its certificate cannot be used");
    let refusal = ca.refusal(&node, &derived.issue(&[ONE, "peer.raft.internal"], BOTH), ONE, AS_ONE).await;
    assert_refused(refusal, "it shows the secret");
}

#[tokio::test]
async fn a_secret_does_not_get_round_the_rules_for_certificates() {
    let ca = Authority::new();
    let files = ca.files(ONE);
    let one = start(1, ONE, with_both(1, ONE, &files, &["127.0.0.12:2380"]));
    // As in a node that listens at http.
    let judge = |files: &HostFiles| with_secret(2, TWO).beside(identity(2, TWO, files));
    let two = start(2, TWO, judge(&ca.files(TWO)));
    let sound = identity(1, ONE, &files);
    let open = on_the_way(ClientEndpoint::forwarding(&sound, Limits::default()).unwrap());
    let open = open.connect(NodeId(2), &two.address.to_string()).await.unwrap();
    soon("room for a request", open.open_bi()).await.unwrap();
    assert_refused(ca.refusal(&two, &ca.issue(&[ONE], BOTH), OTHER, AS_ONE).await, "it sends from 127.0.0.13");

    let listed = SecretPeers::At([AS_ONE.2.to_owned(), one.address.to_string()].into());
    let revoking = judge(&ca.revoking(TWO, SERIAL, true)).with_secret_peers(listed);
    two.transport.certificates().replace(&revoking).unwrap();
    assert_refused(Some(soon("the end", open.closed()).await.to_string()), "revoked");
    assert_refused(ask(&with_both(1, ONE, &files, &[&two.address.to_string()]), &two).await.err(), "revoked");
    assert_refused(ask(&revoking, &one).await.err(), "revoked");
}

#[tokio::test]
async fn a_node_whose_secret_is_refused_after_the_handshake_tries_its_certificate() {
    let ca = Authority::new();
    let behind = with_both(1, ONE, &ca.files(ONE), &[]).with_secret_peers(SecretPeers::Any);
    let mut nodes = [start(1, ONE, behind), start(2, TWO, with_both(2, TWO, &ca.files(TWO), &[ELSEWHERE]))];
    let peers = nodes.iter().map(|node| (node.id, node.address.to_string())).collect();
    nodes.iter_mut().for_each(|node| node.transport.set_peers(&peers));
    assert!(matches!(nodes[0].next().await, Inbound::Refused { .. }));
    nodes[0].link_reset(NodeId(2)).await;
}

#[tokio::test]
async fn a_wildcard_that_covers_the_name_of_the_secret_is_judged_by_the_authority() {
    let ca = Authority::new();
    let (files, wildcard) = (ca.files(ONE), ca.issue(&[ONE, "*.raft.internal"], BOTH));
    fs::write(&files.cert, &wildcard.cert_pem).and_then(|()| fs::write(&files.key, &wildcard.key_pem)).unwrap();
    let node = start(2, TWO, with_both(2, TWO, &ca.files(TWO), &[ELSEWHERE]));
    assert_eq!(ask(&identity(1, ONE, &files), &node).await, Ok(()));
}

#[tokio::test]
async fn a_peer_that_may_no_longer_show_the_secret_is_cut_off_at_either_end() {
    for (id_of_peer, id_of_judge) in [(1, 2), (2, 1)] {
        let ca = Authority::new();
        let (peer, files) = (start(id_of_peer, ONE, with_secret(id_of_peer, ONE)), ca.files(TWO));
        let judge = start(id_of_judge, TWO, with_both(id_of_judge, TWO, &files, &[&peer.address.to_string()]));
        let mut nodes = [peer, judge];
        connect(&mut nodes).await;
        nodes[1].transport.certificates().replace(&with_both(id_of_judge, TWO, &files, &[ELSEWHERE])).unwrap();
        nodes[1].link_reset(NodeId(id_of_peer)).await;
        assert_eq!(nodes[1].stats().peers_connected, 0);
    }
}

#[tokio::test]
async fn a_connection_for_forwarding_ends_when_its_node_may_no_longer_show_the_secret() {
    let ca = Authority::new();
    let mut node = start(2, TWO, with_both(2, TWO, &ca.files(TWO), &[AS_ONE.2]));
    let forwarding = async |id| {
        let endpoint = on_the_way(ClientEndpoint::forwarding(&with_secret(id, ONE), Limits::default()).unwrap());
        let connection = endpoint.connect(NodeId(2), &node.address.to_string()).await.unwrap();
        soon("room for a request", connection.open_bi()).await.unwrap();
        connection
    };
    let (one, three) = (forwarding(1).await, forwarding(3).await);
    node.transport.set_peers(&[(NodeId(3), format!("{OTHER}:9"))].into());
    assert_refused(Some(soon("the end", three.closed()).await.to_string()), "it shows the secret");
    assert!(one.close_reason().is_none());
    node.transport.certificates().replace(&with_both(2, TWO, &ca.files(TWO), &[])).unwrap();
    assert_refused(Some(soon("the end", one.closed()).await.to_string()), "it shows the secret");
}
