//! When TCP takes the place of UDP, and what strangers get at the TCP port.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::NodeId;
use raft_net::{Limits, NetConfig, NetError, Transport as _};
use testkit::{Relay, Site, eventually, soon};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::{AbortHandle, JoinSet};

use crate::support::bridge::PREFACE;
use crate::support::{Node, SiteExt as _, append, connect, heartbeat};

pub(super) const DAY: Duration = Duration::from_hours(24);

pub(super) fn start(mut config: NetConfig) -> Node {
    config.tcp = true;
    Node::bind(config, 1024).unwrap()
}

/// A node at which nothing ends by a timeout.
pub(super) fn start_without_timeouts(site: &Site, id: u64) -> Node {
    let limits = Limits { idle_timeout: DAY, handshake_timeout: DAY, ..Limits::default() };
    start(site.config_with(id, |config| config.limits = limits))
}

pub(super) fn uses_tcp(node: &Node, peer: NodeId) -> bool {
    node.transport.reports().traffic()[&peer].is_over_tcp
}

/// A forwarded port: it passes TCP on to a node, and loses some or all of UDP.
pub(super) struct Forwarded {
    pub(super) address: SocketAddr,
    /// Those that carry the connections.
    pub(super) carriers: Arc<Mutex<Vec<AbortHandle>>>,
    _udp: Relay,
    _task: JoinSet<()>,
}

impl Forwarded {
    async fn to(node: &Node) -> Forwarded {
        Forwarded::losing(node, |_| true).await
    }

    /// `is_lost` is as for [`Relay::at`].
    pub(super) async fn losing(node: &Node, is_lost: impl FnMut(bool) -> bool + Send + 'static) -> Forwarded {
        let (listener, udp) = loop {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(udp) = UdpSocket::bind(listener.local_addr().unwrap()).await {
                break (listener, udp);
            }
        };
        let (node, carriers, mut task) = (node.address, Arc::<Mutex<Vec<_>>>::default(), JoinSet::new());
        let known = carriers.clone();
        task.spawn(async move {
            while let Ok((mut caller, _)) = listener.accept().await {
                let carry = async move { copy_bidirectional(&mut caller, &mut TcpStream::connect(node).await?).await };
                known.lock().push(tokio::spawn(carry).abort_handle());
            }
        });
        let udp = Relay::at(udp, node, Duration::ZERO, Duration::ZERO, is_lost);
        Forwarded { address: udp.address, carriers, _udp: udp, _task: task }
    }

    /// Connects node 1 to node 2 through a forwarded port. Node 2 cannot reach node 1.
    async fn between(one: &mut Node, two: &mut Node) -> Forwarded {
        let port = Forwarded::to(two).await;
        two.transport.set_peers(&[(one.id, String::new())].into());
        one.set_peer(two.id, port.address);
        one.link_reset(two.id).await;
        two.link_reset(one.id).await;
        port
    }
}

/// Waits until the node closes the connection, with a reset or without.
async fn assert_closed(mut stream: TcpStream) {
    let read = soon("the end of the connection", stream.read(&mut [0])).await;
    assert!(!matches!(read, Ok(1)), "the node has answered");
}

#[tokio::test]
async fn nodes_that_udp_connects_use_no_tcp() {
    let site = Site::new();
    let mut nodes = [1, 2].map(|id| start(site.config(id)));
    connect(&mut nodes).await;
    assert!(!uses_tcp(&nodes[0], NodeId(2)) && !uses_tcp(&nodes[1], NodeId(1)));
}

#[tokio::test]
async fn nodes_fall_back_to_tcp_and_exchange_large_messages() {
    let site = Site::new();
    let [mut one, mut two] = [1, 2].map(|id| start(site.config(id)));
    let _port = Forwarded::between(&mut one, &mut two).await;
    assert!(uses_tcp(&one, two.id) && uses_tcp(&two, one.id));
    let large: Vec<_> = (1..=8).map(|index| append(1, 2, index, 1 << 20)).collect();
    for message in &large {
        one.send(message.clone());
    }
    assert!(two.messages(large.len()).await == large, "the contents differ");
    two.send(heartbeat(2, 1, 5));
    assert_eq!(one.messages(1).await, [heartbeat(2, 1, 5)]);
}

#[tokio::test]
async fn a_link_whose_tcp_connection_is_cut_is_made_again_without_a_timeout() {
    let site = Site::new();
    let [mut one, mut two] = [1, 2].map(|id| start_without_timeouts(&site, id));
    let port = Forwarded::between(&mut one, &mut two).await;
    two.set_peer(one.id, one.address);
    port.carriers.lock().iter().for_each(AbortHandle::abort);
    for _lost_and_made in 0..2 {
        one.link_reset(two.id).await;
    }
    one.send(heartbeat(1, 2, 5));
    assert_eq!(two.messages(1).await, [heartbeat(1, 2, 5)]);
}

#[tokio::test]
async fn a_client_falls_back_by_itself_and_leaves_no_connection_behind() {
    let site = Site::new();
    let mut node = start(site.config(1));
    let port = Forwarded::to(&node).await;
    let limits = Limits { handshake_timeout: DAY, ..Limits::default() };
    let client = site.alice(limits);
    let connection = soon("a connection", client.connect(node.id, &port.address.to_string())).await.unwrap();
    assert_eq!(soon("the client", node.clients.recv()).await.unwrap().name, "alice");
    drop(connection);
    eventually("the TCP connection ends", async || port.carriers.lock().iter().all(AbortHandle::is_finished)).await;
}

#[tokio::test]
async fn the_tcp_port_is_closed_unless_it_is_asked_for() {
    let site = Site::new();
    // No other test listens at this host.
    let node = Node::start(site.config_with(1, |config| config.listen = ([127, 0, 0, 77], 0).into()));
    let client = site.alice(Limits::default()).over_tcp();
    let error = client.connect(node.id, &node.address.to_string()).await.unwrap_err().to_string();
    assert!(error.contains("over TCP") && error.contains("refused"), "{error}");
}

#[tokio::test]
async fn a_tcp_port_that_is_taken_ends_the_start_except_in_place_of_etcd() {
    let site = Site::new();
    let taken = TcpListener::bind("127.0.0.78:0").await.unwrap();
    let listen = taken.local_addr().unwrap();
    let bind = |each: &[SocketAddr]| {
        let mut config = site.config(1);
        config.listen = listen;
        config.listen_at_each = each.to_vec();
        config.tcp = true;
        Node::bind(config, 1).map(|node| node.address)
    };
    assert!(matches!(bind(&[]), Err(NetError::BindTcp { address, .. }) if address == listen));
    assert_eq!(bind(&[listen]).unwrap(), listen);
}

#[tokio::test]
async fn another_protocol_or_a_wrong_length_closes_the_connection() {
    let node = start_without_timeouts(&Site::new(), 1);
    let length = |bytes: u16| [PREFACE, &bytes.to_le_bytes()].concat();
    for sent in [b"GET /version HTTP/1.1\r\n\r\n".to_vec(), vec![0x16, 3, 1], length(0), length(6551)] {
        let mut stream = TcpStream::connect(node.address).await.unwrap();
        stream.write_all(&sent).await.unwrap();
        assert_closed(stream).await;
    }
}

#[tokio::test]
async fn a_caller_without_a_handshake_has_little_time() {
    let limits = Limits { idle_timeout: DAY, handshake_timeout: Duration::from_millis(50), ..Limits::default() };
    let node = start(Site::new().config_with(1, |config| config.limits = limits));
    for sent in [&[][..], &PREFACE[..4], PREFACE, &[PREFACE, &[100, 0, 1]].concat()] {
        let mut stream = TcpStream::connect(node.address).await.unwrap();
        stream.write_all(sent).await.unwrap();
        assert_closed(stream).await;
    }
}

#[tokio::test]
async fn silent_strangers_displace_each_other_and_no_member() {
    let site = Site::new();
    let [mut one, mut two] = [1, 2].map(|id| start_without_timeouts(&site, id));
    let crowd = async |address| {
        let mut streams = Vec::new();
        for _ in 0..260 {
            streams.push(TcpStream::connect(address).await.unwrap());
        }
        assert_closed(streams.remove(0)).await;
        streams
    };
    let first = crowd(two.address).await;
    let _port = Forwarded::between(&mut one, &mut two).await;
    drop(first);
    let _second = crowd(two.address).await;
    one.send(heartbeat(1, 2, 5));
    assert_eq!(two.messages(1).await, [heartbeat(1, 2, 5)]);
    assert_eq!(two.stats().disconnects, 0);
}
