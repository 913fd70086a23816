//! Nodes that listen at several addresses.

use std::net::{SocketAddr, UdpSocket};

use raft_net::{Inbound, Limits, NetError, Transport as _};
use testkit::{Site, soon};

use crate::support::{Node, SiteExt as _};

fn at(host: &str, port: u16) -> SocketAddr {
    SocketAddr::new(host.parse().unwrap(), port)
}

fn has_ipv6() -> bool {
    UdpSocket::bind("[::1]:0").is_ok()
}

/// Node 1 at these hosts, all with one port. It dials from the first.
fn listening_at(site: &Site, hosts: &[&str]) -> Node {
    loop {
        let port = UdpSocket::bind("0.0.0.0:0").unwrap().local_addr().unwrap().port();
        let each: Vec<_> = hosts.iter().map(|host| at(host, port)).collect();
        match start(site, &each) {
            // Another test has taken the port meanwhile.
            Err(NetError::AddressInUse(_)) => {}
            started => return started.unwrap(),
        }
    }
}

fn start(site: &Site, each: &[SocketAddr]) -> Result<Node, NetError> {
    let mut config = site.config(1);
    config.listen = each[0];
    config.listen_at_each = each.to_vec();
    Node::bind(config, 1024)
}

async fn assert_serves(site: &Site, node: &mut Node, host: &str) {
    let client = site.alice(Limits::default());
    let _connection = client.connect(node.id, &at(host, node.address.port()).to_string()).await.expect(host);
    assert_eq!(soon("the client", node.clients.recv()).await.unwrap().name, "alice");
}

/// The address from which `node` dials a peer at this host.
async fn source_towards(site: &Site, node: &mut Node, host: &str) -> SocketAddr {
    let mut peer = Node::start(site.config_with(2, |config| config.listen = at(host, 0)));
    peer.transport.take_introductions(true);
    node.set_peer(peer.id, peer.address);
    match peer.next().await {
        Inbound::Introduced { address, .. } => address.parse().unwrap(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_node_serves_at_each_address_and_dials_from_the_first() {
    let site = Site::new();
    let mut node = listening_at(&site, &["127.0.0.11", "127.0.0.12", "127.0.0.12"]);
    assert_serves(&site, &mut node, "127.0.0.11").await;
    assert_serves(&site, &mut node, "127.0.0.12").await;
    assert_eq!(source_towards(&site, &mut node, "127.0.0.13").await, node.address);
}

#[tokio::test]
async fn a_wildcard_takes_both_families_where_the_machine_has_them() {
    let site = Site::new();
    for hosts in [&["0.0.0.0"][..], &["::"], &["0.0.0.0", "::", "127.0.0.1"]] {
        let mut node = listening_at(&site, hosts);
        assert_serves(&site, &mut node, "127.0.0.1").await;
        if has_ipv6() {
            assert_serves(&site, &mut node, "::1").await;
        }
    }
}

#[tokio::test]
async fn an_address_that_is_merged_with_a_wildcard_is_still_dialled_from() {
    let site = Site::new();
    let mut node = listening_at(&site, &["127.0.0.11", "0.0.0.0"]);
    assert_serves(&site, &mut node, "127.0.0.12").await;
    assert_eq!(source_towards(&site, &mut node, "127.0.0.13").await, at("127.0.0.11", node.address.port()));
}

#[tokio::test]
async fn a_peer_of_the_other_family_is_dialled_from_an_address_of_that_family() {
    if has_ipv6() {
        let site = Site::new();
        let mut node = listening_at(&site, &["127.0.0.11", "::1"]);
        assert_eq!(source_towards(&site, &mut node, "::1").await, at("::1", node.address.port()));
    }
}

#[tokio::test]
async fn only_the_first_address_must_be_free() {
    let site = Site::new();
    let other = UdpSocket::bind("127.0.0.12:0").unwrap();
    let taken = other.local_addr().unwrap();
    let (free, wildcard) = (at("127.0.0.11", taken.port()), at("0.0.0.0", taken.port()));
    assert!(matches!(start(&site, &[taken, free]), Err(NetError::AddressInUse(address)) if address == taken));
    let mut node = start(&site, &[free, taken, wildcard]).unwrap();
    assert_serves(&site, &mut node, "127.0.0.11").await;
}
