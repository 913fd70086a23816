//! Clients: their connections, and the limit to them.

mod full;

use raft_core::NodeId;
use raft_net::{CloseCode, DialError, Limits, Reject};
use testkit::{Site, eventually, soon};

use crate::support::{Node, SiteExt as _, close_code};

#[tokio::test]
async fn a_client_is_handed_over_by_name_and_served() {
    let site = Site::new();
    let mut node = Node::start(site.config(1));
    let endpoint = site.alice(Limits::default());
    let dialled = endpoint.connect(NodeId(1), &node.address.to_string()).await.unwrap();
    let accepted = soon("client", node.clients.recv()).await.unwrap();
    assert_eq!(accepted.name, "alice");
    assert_eq!(node.stats().clients_connected, 1);

    let server = async {
        let (mut send, mut recv) = accepted.connection.accept_bi().await.unwrap();
        let question = recv.read_to_end(100).await.unwrap();
        send.write_all(&[&question[..], b" indeed"].concat()).await.unwrap();
        send.finish().unwrap();
    };
    let client = async {
        let (mut send, mut recv) = dialled.open_bi().await.unwrap();
        send.write_all(b"hello").await.unwrap();
        send.finish().unwrap();
        recv.read_to_end(100).await.unwrap()
    };
    let ((), answer) = soon("exchange", async { tokio::join!(server, client) }).await;
    assert_eq!(answer, b"hello indeed");

    let traffic = node.stats().udp_bytes_sent;
    assert!(traffic > 0);
    soon("close", endpoint.close()).await;
    soon("noticed", accepted.connection.closed()).await;
    eventually("it is no longer counted", async || node.stats().clients_connected == 0).await;
    assert!(node.stats().udp_bytes_sent >= traffic, "what has been sent stays counted");
}

/// Waits until the connection uses packets of `payload` bytes. Returns how many probes that took.
async fn probes_until(connection: &quinn::Connection, payload: u16) -> u64 {
    eventually("large packets", async || connection.stats().path.current_mtu == payload).await;
    let path = connection.stats().path;
    path.sent_plpmtud_probes - path.lost_plpmtud_probes
}

/// With nine probes in each direction, 800 clients that started at once were not served within five seconds.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_client_and_its_node_find_the_size_of_their_packets_with_one_probe_each() {
    let site = Site::new();
    let mut node = Node::start(site.config(1));
    for max_udp_payload in [6500, 1473, 1472, 1200] {
        let limits = Limits { max_udp_payload, ..Limits::default() };
        let endpoint = site.alice(limits);
        let dialled = endpoint.connect(NodeId(1), &node.address.to_string()).await.unwrap();
        let accepted = soon("client", node.clients.recv()).await.unwrap();
        for end in [&dialled, &accepted.connection] {
            assert!(probes_until(end, max_udp_payload).await <= 1, "{max_udp_payload}: {:?}", end.stats().path);
        }
    }
}

#[tokio::test]
async fn one_client_too_many_is_turned_away() {
    let site = Site::new();
    let mut config = site.config(1);
    config.limits.max_clients = 1;
    let mut node = Node::start(config);
    let endpoint = site.alice(Limits::default());
    let address = node.address.to_string();
    let _first = endpoint.connect(NodeId(1), &address).await.unwrap();
    let _served = soon("client", node.clients.recv()).await.unwrap();
    let second = endpoint.connect(NodeId(1), &address).await.unwrap();
    assert_eq!(close_code(&second).await, CloseCode::Busy as u64);
    assert_eq!(node.stats().rejected(Reject::Busy), 1);
    assert_eq!(node.transport.metrics().refuses_clients(), Some(1));
}

#[tokio::test]
async fn an_idle_client_gives_its_place_to_a_new_one() {
    let site = Site::new();
    let mut config = site.config(1);
    config.limits.max_clients = 1;
    let mut node = Node::start(config);
    let endpoint = site.alice(Limits::default());
    let address = node.address.to_string();
    let first = endpoint.connect(NodeId(1), &address).await.unwrap();
    let mut idle = soon("client", node.clients.recv()).await.unwrap();
    idle.report_activity();
    assert_eq!(node.transport.metrics().refuses_clients(), None);
    let _second = endpoint.connect(NodeId(1), &address).await.unwrap();
    soon("new client", node.clients.recv()).await.unwrap();
    assert!(soon("closed", first.closed()).await.to_string().contains("the port is full"));
}

#[tokio::test]
async fn a_client_that_finds_nobody_says_so() {
    let site = Site::new();
    let limits = Limits { handshake_timeout: std::time::Duration::from_millis(100), ..Limits::default() };
    let endpoint = site.alice(limits);
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let error = endpoint.connect(NodeId(1), &silent.local_addr().unwrap().to_string()).await.unwrap_err();
    assert!(matches!(error, DialError::Timeout { node: NodeId(1), .. }), "{error}");
    let error = endpoint.connect(NodeId(1), "no port").await.unwrap_err();
    assert!(matches!(error, DialError::Resolve { .. }), "{error}");
    let error = endpoint.connect(NodeId(0), "127.0.0.1:1").await.unwrap_err();
    assert!(matches!(error, DialError::Name(_)), "{error}");
}
