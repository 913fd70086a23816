//! Introductions: a node without peers is found by a member that wants to add it.

use std::net::SocketAddr;

use raft_core::NodeId;
use raft_net::pki::Credentials;
use raft_net::{ALPN_NODE, CloseCode, Inbound, Reject, Transport};
use testkit::{CLUSTER, Site};

use crate::support::{Node, SiteExt as _, close_code, heartbeat};

/// A node without peers reports a member that tries to connect, whichever of the two has to dial.
#[tokio::test]
async fn who_knows_nobody_hears_who_wants_it_and_where_that_one_is() {
    for newcomer in [1_u64, 2] {
        let (site, member) = (Site::new(), 3 - newcomer);
        let (mut newcomer, mut member) = (Node::start(site.config(newcomer)), Node::start(site.config(member)));
        newcomer.transport.take_introductions(true);
        member.set_peer(newcomer.id, newcomer.address);
        // The event may come again before the member is a peer.
        let introduced = Inbound::Introduced { peer: member.id, address: member.address.to_string() };
        assert_eq!(newcomer.next().await, introduced);
        newcomer.set_peer(member.id, member.address);
        newcomer.link_reset(member.id).await;
        loop {
            match member.next().await {
                Inbound::Accepted { peer } if peer == newcomer.id => break,
                Inbound::LinkReset { .. } => {}
                other => panic!("it was not refused at any time: {other:?}"),
            }
        }
        member.send(heartbeat(member.id.0, newcomer.id.0, 7));
        assert_eq!(newcomer.messages(1).await, [heartbeat(member.id.0, newcomer.id.0, 7)]);
    }
}

/// Nodes of other clusters, clients and unnamed certificates are not reported; and nobody is once introductions are no
/// longer taken.
#[tokio::test]
async fn only_nodes_of_the_cluster_introduce_themselves_and_only_where_they_may() {
    let site = Site::new();
    let mut node = Node::start(site.config(2));
    node.transport.take_introductions(true);
    let address = node.address;
    for (own, code) in [
        (site.node("other", 1), CloseCode::WrongCluster),
        (site.client("somebody"), CloseCode::WrongRole),
        (site.unnamed(), CloseCode::Unnamed),
    ] {
        assert_eq!(refusal(&site, own, address).await, code as u64);
    }
    assert!(node.inbox.try_recv().is_err(), "nobody was introduced");
    assert_eq!(refusal(&site, site.node(CLUSTER, 1), address).await, CloseCode::CannotTell as u64);
    let Inbound::Introduced { peer: NodeId(1), address: source } = node.next().await else { panic!() };
    assert!(source.parse::<SocketAddr>().unwrap().is_ipv4());
    assert_eq!(node.stats().rejected(Reject::WrongNode), 0);
    node.transport.take_introductions(false);
    assert_eq!(refusal(&site, site.node(CLUSTER, 1), address).await, CloseCode::WrongNode as u64);
    assert!(node.inbox.try_recv().is_err());
}

/// The code with which node 2 closes a connection with the certificate `own`.
async fn refusal(site: &Site, own: Credentials, address: SocketAddr) -> u64 {
    let connection = site.dial(Some(&own), ALPN_NODE, address, 2).await.expect("our authority knows it");
    close_code(&connection).await
}
