//! Nodes whose address has changed, and what nodes say about themselves.

use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_net::{Inbound, NetError, Transport};
use testkit::{Site, soon};

use crate::support::{Node, SiteExt as _, heartbeat};

pub(super) const HOUR: Duration = Duration::from_hours(1);

/// An address where nobody listens.
pub(super) fn nowhere() -> String {
    std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string()
}

/// Node 1 has to dial node 2. It is told a wrong address, and has the right one in `elsewhere`.
#[tokio::test]
async fn a_peer_is_found_elsewhere() {
    let site = Site::new();
    let mut two = Node::start(site.config(2));
    let elsewhere = [(NodeId(2), two.address.to_string())].into();
    let mut one = Node::start(site.config_with(1, |config| config.elsewhere = elsewhere));
    one.transport.set_peers(&[(NodeId(2), nowhere())].into());
    two.set_peer(NodeId(1), one.address);
    one.link_reset(NodeId(2)).await;
    one.send(heartbeat(1, 2, 7));
    assert_eq!(two.messages(1).await, [heartbeat(1, 2, 7)]);
}

/// Nor does it wait for the end of a handshake at the wrong address.
#[tokio::test]
async fn a_corrected_address_ends_the_knock_at_the_wrong_one() {
    let site = Site::new();
    let mut config = site.config(2);
    (config.limits.handshake_timeout, config.limits.idle_timeout) = (HOUR, HOUR);
    let (mut one, mut two) = (Node::start(site.config(1)), Node::start(config));
    let silent = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    one.transport.set_peers(&[(NodeId(2), nowhere())].into());
    two.transport.set_peers(&[(NodeId(1), silent.local_addr().unwrap().to_string())].into());
    soon("it knocks", silent.recv(&mut [0; 1500])).await.unwrap();
    two.set_peer(NodeId(1), one.address);
    one.link_reset(NodeId(2)).await;
}

/// A node that has to be dialled, and has moved, knocks at its peers: so they see where it is now.
#[tokio::test]
async fn who_has_moved_is_found_where_it_comes_from() {
    let site = Site::new();
    let (mut one, mut two) = (Node::start(site.config(1)), Node::start(site.config(2)));
    one.transport.set_peers(&[(NodeId(2), nowhere())].into());
    two.set_peer(NodeId(1), one.address);
    one.link_reset(NodeId(2)).await;
    // After a restart it is found there at once.
    let (limits, listen) = (site.config(2).limits, two.address);
    drop(two);
    one.link_reset(NodeId(2)).await;
    let mut config = site.config(2);
    config.listen = listen;
    config.limits = limits;
    let mut two = Node::restart(&config).await;
    two.transport.set_peers(&[(NodeId(1), nowhere())].into());
    one.link_reset(NodeId(2)).await;
    one.send(heartbeat(1, 2, 7));
    assert_eq!(two.messages(1).await, [heartbeat(1, 2, 7)]);
}

#[tokio::test]
async fn each_hears_what_the_other_says_of_itself() {
    let site = Site::new();
    let about = Bytes::from(vec![7; 448]);
    let mut one = Node::start(site.config_with(1, |config| config.about = about.clone()));
    let mut two = Node::start(site.config(2));
    one.set_peer(NodeId(2), two.address);
    two.set_peer(NodeId(1), one.address);
    let told = Inbound::About { peer: NodeId(1), about };
    soon("it is told", async { while two.next().await != told {} }).await;
    one.link_reset(NodeId(2)).await;
    one.send(heartbeat(1, 2, 7));
    assert_eq!(two.messages(1).await, [heartbeat(1, 2, 7)]);
    two.send(heartbeat(2, 1, 7));
    // An empty `about` is not reported.
    while let Inbound::LinkReset { .. } | Inbound::Accepted { .. } = one.next().await {}
    tokio::time::sleep(Duration::from_millis(50)).await;
    while let Ok(more) = one.inbox.try_recv() {
        assert!(!matches!(more, Inbound::About { .. }), "{more:?}");
    }
    let (inbound, _inbox) = tokio::sync::mpsc::channel(1);
    let (clients, _clients) = tokio::sync::mpsc::channel(1);
    let wordy = site.config_with(3, |config| config.about = vec![7; 449].into());
    let refused = raft_net::QuicTransport::bind(wordy, inbound, clients);
    assert!(matches!(refused, Err(NetError::Setting { key: "about", .. })));
}
