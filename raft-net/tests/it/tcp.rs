//! When TCP takes the place of UDP, and what strangers get at the TCP port.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft_core::NodeId;
use raft_net::{ClientEndpoint, Inbound, Limits, NetConfig, NetError, Transport as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::{AbortHandle, JoinSet};

use crate::bridge::PREFACE;
use crate::relay::Relay;
use crate::support::{Node, Pki, append, connect, heartbeat, soon};

const DAY: Duration = Duration::from_hours(24);

fn start(mut config: NetConfig) -> Node {
    config.tcp = true;
    Node::bind(config, 1024).unwrap()
}

/// A node at which nothing ends by a timeout.
fn start_without_timeouts(pki: &Pki, id: u64) -> Node {
    let limits = Limits { idle_timeout: DAY, handshake_timeout: DAY, ..Limits::default() };
    start(pki.config_with(id, |config| config.limits = limits))
}

fn uses_tcp(node: &Node, peer: NodeId) -> bool {
    node.transport.reports().traffic()[&peer].is_over_tcp
}

/// A forwarded port: it passes TCP on to a node, and loses some or all of UDP.
struct Forwarded {
    address: SocketAddr,
    /// Those that carry the connections.
    carriers: Arc<Mutex<Vec<AbortHandle>>>,
    _udp: Relay,
    _task: JoinSet<()>,
}

impl Forwarded {
    async fn to(node: &Node) -> Forwarded {
        Forwarded::losing(node, |_| true).await
    }

    /// `is_lost` is as for [`Relay::at`].
    async fn losing(node: &Node, is_lost: impl FnMut(bool) -> bool + Send + 'static) -> Forwarded {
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
        one.transport.set_peers(&[(two.id, port.address.to_string())].into());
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
    let pki = Pki::new();
    let mut nodes = [1, 2].map(|id| start(pki.config(id)));
    connect(&mut nodes).await;
    assert!(!uses_tcp(&nodes[0], NodeId(2)) && !uses_tcp(&nodes[1], NodeId(1)));
}

#[tokio::test]
async fn nodes_fall_back_to_tcp_and_exchange_large_messages() {
    let pki = Pki::new();
    let [mut one, mut two] = [1, 2].map(|id| start(pki.config(id)));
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

/// Connects two nodes over UDP, and then has packets lost as `is_lost` says. Both nodes keep sending until their link
/// travels over TCP.
async fn assert_moves_to_tcp(mut one: Node, mut two: Node, mut is_lost: impl FnMut(bool) -> bool + Send + 'static) {
    let is_lossy = Arc::new(AtomicBool::new(false));
    let has_begun = is_lossy.clone();
    let port = Forwarded::losing(&two, move |to_node| has_begun.load(Relaxed) && is_lost(to_node)).await;
    two.transport.set_peers(&[(one.id, one.address.to_string())].into());
    one.transport.set_peers(&[(two.id, port.address.to_string())].into());
    one.link_reset(two.id).await;
    two.link_reset(one.id).await;
    assert!(!uses_tcp(&one, two.id));
    is_lossy.store(true, Relaxed);
    let moved = async {
        while !(uses_tcp(&one, two.id) && uses_tcp(&two, one.id)) {
            one.send(heartbeat(1, 2, 0));
            two.send(heartbeat(2, 1, 0));
            tokio::time::sleep(Duration::from_millis(2)).await;
            while one.inbox.try_recv().is_ok() || two.inbox.try_recv().is_ok() {}
        }
    };
    // Congestion control keeps the loss of a rate limit near the threshold, so it is chance when three periods in a row
    // are bad. The mean wait is about 15 s.
    tokio::time::timeout(Duration::from_mins(5), moved).await.expect("the move to TCP");
    let large = append(1, 2, 1, 1 << 20);
    one.send(large.clone());
    while !matches!(two.next().await, Inbound::Messages { messages, .. } if messages.contains(&large)) {}
    assert_eq!((one.stats().connects, two.stats().connects), (2, 2));
}

/// Loses every other packet to node 2, or from it.
fn half_of(to_node: bool) -> impl FnMut(bool) -> bool {
    let mut is_lost = false;
    move |direction| {
        is_lost ^= direction == to_node;
        is_lost && direction == to_node
    }
}

#[tokio::test]
async fn a_link_that_loses_half_of_its_datagrams_in_either_direction_moves_to_tcp() {
    let pki = Pki::new();
    let node = |id| start_without_timeouts(&pki, id);
    tokio::join!(
        assert_moves_to_tcp(node(1), node(2), half_of(true)),
        assert_moves_to_tcp(node(1), node(2), half_of(false))
    );
}

#[tokio::test]
async fn a_link_that_passes_a_hundred_datagrams_a_second_moves_to_tcp() {
    let pki = Pki::new();
    let node = |id| start_without_timeouts(&pki, id);
    let (mut tokens, mut filled) = (0.0, Instant::now());
    let is_over_the_limit = move |_| {
        tokens = f64::min(tokens + filled.elapsed().as_secs_f64() * 100.0, 5.0);
        filled = Instant::now();
        let is_lost = tokens < 1.0;
        tokens -= f64::from(!is_lost);
        is_lost
    };
    assert_moves_to_tcp(node(1), node(2), is_over_the_limit).await;
}

#[tokio::test]
async fn a_lossy_link_is_kept_while_tcp_does_not_connect() {
    let pki = Pki::new();
    let mut one = start(pki.config_with(1, |config| config.limits.idle_timeout = DAY));
    // No other test listens at this host, so the forwarded connections end at once.
    let mut two = Node::start(pki.config_with(2, |config| {
        config.listen = ([127, 0, 0, 79], 0).into();
        config.limits = Limits { idle_timeout: DAY, handshake_timeout: DAY, ..Limits::default() };
    }));
    let port = Forwarded::losing(&two, half_of(true)).await;
    two.transport.set_peers(&[(one.id, String::new())].into());
    one.transport.set_peers(&[(two.id, port.address.to_string())].into());
    one.link_reset(two.id).await;
    let tried_again = async {
        while port.carriers.lock().len() < 2 {
            one.send(heartbeat(1, 2, 5));
            two.messages(1).await;
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    soon("two attempts over TCP", tried_again).await;
    assert_eq!((one.stats().disconnects, two.stats().disconnects), (0, 0));
}

#[tokio::test]
async fn a_link_whose_tcp_connection_is_cut_is_made_again_without_a_timeout() {
    let pki = Pki::new();
    let [mut one, mut two] = [1, 2].map(|id| start_without_timeouts(&pki, id));
    let port = Forwarded::between(&mut one, &mut two).await;
    two.transport.set_peers(&[(one.id, one.address.to_string())].into());
    port.carriers.lock().iter().for_each(AbortHandle::abort);
    for _lost_and_made in 0..2 {
        one.link_reset(two.id).await;
    }
    one.send(heartbeat(1, 2, 5));
    assert_eq!(two.messages(1).await, [heartbeat(1, 2, 5)]);
}

#[tokio::test]
async fn a_client_falls_back_by_itself_and_leaves_no_connection_behind() {
    let pki = Pki::new();
    let mut node = start(pki.config(1));
    let port = Forwarded::to(&node).await;
    let limits = Limits { handshake_timeout: DAY, ..Limits::default() };
    let client = ClientEndpoint::new(&pki.identity(&pki.client("alice")), limits).unwrap();
    let connection = soon("a connection", client.connect(node.id, &port.address.to_string())).await.unwrap();
    assert_eq!(soon("the client", node.clients.recv()).await.unwrap().name, "alice");
    drop(connection);
    let ended = async {
        while !port.carriers.lock().iter().all(AbortHandle::is_finished) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    soon("the end of the TCP connection", ended).await;
}

#[tokio::test]
async fn the_tcp_port_is_closed_unless_it_is_asked_for() {
    let pki = Pki::new();
    // No other test listens at this host.
    let node = Node::start(pki.config_with(1, |config| config.listen = ([127, 0, 0, 77], 0).into()));
    let client = ClientEndpoint::new(&pki.identity(&pki.client("alice")), Limits::default()).unwrap().over_tcp();
    let error = client.connect(node.id, &node.address.to_string()).await.unwrap_err().to_string();
    assert!(error.contains("over TCP") && error.contains("refused"), "{error}");
}

#[tokio::test]
async fn a_tcp_port_that_is_taken_ends_the_start_except_in_place_of_etcd() {
    let pki = Pki::new();
    let taken = TcpListener::bind("127.0.0.78:0").await.unwrap();
    let listen = taken.local_addr().unwrap();
    let bind = |each: &[SocketAddr]| {
        let mut config = pki.config(1);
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
    let node = start_without_timeouts(&Pki::new(), 1);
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
    let node = start(Pki::new().config_with(1, |config| config.limits = limits));
    for sent in [&[][..], &PREFACE[..4], PREFACE, &[PREFACE, &[100, 0, 1]].concat()] {
        let mut stream = TcpStream::connect(node.address).await.unwrap();
        stream.write_all(sent).await.unwrap();
        assert_closed(stream).await;
    }
}

#[tokio::test]
async fn silent_strangers_displace_each_other_and_no_member() {
    let pki = Pki::new();
    let [mut one, mut two] = [1, 2].map(|id| start_without_timeouts(&pki, id));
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
