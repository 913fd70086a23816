//! A long, narrow or lossy path to a node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Passes packets between a node and the one that dials it, until it is dropped. Its queue has no limit.
pub struct Relay {
    /// To be dialled in place of the node.
    pub address: SocketAddr,
    _tasks: JoinSet<()>,
}

impl Relay {
    /// Each packet takes `one_way`. Those to the `node` also queue, and take `per_byte`.
    pub async fn start(node: SocketAddr, one_way: Duration, per_byte: Duration) -> Relay {
        Relay::losing(0, node, one_way, per_byte).await
    }

    /// Like [`start`](Self::start), but the `first` packets are lost, as if the node did not run yet.
    pub async fn losing(mut first: usize, node: SocketAddr, one_way: Duration, per_byte: Duration) -> Relay {
        let is_lost = move |_| {
            let is_lost = first > 0;
            first = first.saturating_sub(1);
            is_lost
        };
        Relay::at(UdpSocket::bind("127.0.0.1:0").await.unwrap(), node, one_way, per_byte, is_lost)
    }

    /// Drops the datagrams that do not fit into an IPv6 packet of `mtu` bytes, in both directions.
    pub async fn with_mtu(node: SocketAddr, mtu: usize) -> Relay {
        const HEADERS: usize = 40 + 8;
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        Relay::spawn(socket, node, Duration::ZERO, Duration::ZERO, move |_, length| HEADERS + length > mtu)
    }

    /// Relays at `socket`. `is_lost` is asked for each packet, and told whether that goes to the node.
    pub fn at(
        socket: UdpSocket,
        node: SocketAddr,
        one_way: Duration,
        per_byte: Duration,
        mut is_lost: impl FnMut(bool) -> bool + Send + 'static,
    ) -> Relay {
        Relay::spawn(socket, node, one_way, per_byte, move |to_node, _| is_lost(to_node))
    }

    /// `is_lost` is also told the packet's length.
    fn spawn(
        socket: UdpSocket,
        node: SocketAddr,
        one_way: Duration,
        per_byte: Duration,
        mut is_lost: impl FnMut(bool, usize) -> bool + Send + 'static,
    ) -> Relay {
        let socket = Arc::new(socket);
        let address = socket.local_addr().unwrap();
        let mut tasks = JoinSet::new();
        let [to_node, from_node] = [(); 2].map(|()| {
            let (queue, queued) = mpsc::unbounded_channel();
            tasks.spawn(deliver(socket.clone(), queued));
            queue
        });
        tasks.spawn(async move {
            let (mut buffer, mut dialler, mut free_at) = (vec![0; 1 << 16], None, Instant::now());
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                if is_lost(from != node, length) {
                    continue;
                }
                let bytes = buffer[..length].to_vec();
                if from != node {
                    dialler = Some(from);
                    free_at = free_at.max(Instant::now()) + per_byte * length as u32;
                    let _ = to_node.send(Packet { due: free_at + one_way, to: node, bytes });
                } else if let Some(to) = dialler {
                    let _ = from_node.send(Packet { due: Instant::now() + one_way, to, bytes });
                }
            }
        });
        Relay { address, _tasks: tasks }
    }
}

struct Packet {
    due: Instant,
    to: SocketAddr,
    bytes: Vec<u8>,
}

async fn deliver(socket: Arc<UdpSocket>, mut queued: mpsc::UnboundedReceiver<Packet>) {
    while let Some(Packet { due, to, bytes }) = queued.recv().await {
        if due > Instant::now() {
            sleep_until(due).await;
        }
        // A packet that cannot be sent is lost.
        let _ = socket.send_to(&bytes, to).await;
    }
}
