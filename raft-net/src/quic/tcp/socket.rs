//! All tunnels of a node or a client, as one socket for quinn.
//!
//! quinn knows a tunnel by an address: the other end's IP address as IPv6, the port at which it listens, and the tunnel's
//! number in place of the flow label. The kernel leaves that field 0 in the addresses of datagrams.

use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::net::TcpSocket;
use tokio::sync::{mpsc, watch};

use super::framing;
use super::tunnel::{Packet, Reader, Tunnel, TunnelGuard, TunnelState};

/// Packets of all tunnels that may wait for quinn. When there are more, the tunnels are not read.
const INBOX: usize = 256;
/// Packets that are written at once. quinn passes no more.
const BATCH: usize = 10;
/// Time for quinn to read the last packets of a tunnel that has ended. They may say why.
const LAST_PACKETS: Duration = Duration::from_millis(100);

fn number(address: SocketAddr) -> u32 {
    match address {
        SocketAddr::V6(address) => address.flowinfo(),
        SocketAddr::V4(_) => 0,
    }
}

/// Whether a QUIC connection with this remote address travels over TCP.
pub(crate) fn is_tunnel(address: SocketAddr) -> bool {
    number(address) != 0
}

#[derive(Debug)]
pub(crate) struct Tunnels {
    open: Mutex<Open>,
    inbox: mpsc::Sender<Packet>,
    arrived: Mutex<mpsc::Receiver<Packet>>,
    /// A tunnel with nothing to send for so long has lost its QUIC connection.
    idle: Duration,
}

#[derive(Debug, Default)]
struct Open {
    by_number: HashMap<u32, Arc<Tunnel>>,
    last_number: u32,
}

/// A tunnel that quinn can send into, until this is dropped.
pub(super) struct Registered {
    tunnels: Arc<Tunnels>,
    tunnel: Arc<Tunnel>,
    address: SocketAddr,
}

impl Registered {
    pub(super) async fn run(self, reader: Reader) -> io::Result<()> {
        self.tunnel.run(reader, self.address, &self.tunnels.inbox, self.tunnels.idle).await
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        self.tunnels.open.lock().by_number.remove(&number(self.address));
        self.tunnel.state.send_modify(|state| state.has_ended = true);
    }
}

impl Tunnels {
    /// `idle_timeout` is that of QUIC.
    pub(crate) fn new(idle_timeout: Duration) -> Arc<Self> {
        let (inbox, arrived) = mpsc::channel(INBOX);
        let idle = idle_timeout.saturating_mul(2);
        Arc::new(Tunnels { open: Mutex::default(), inbox, arrived: Mutex::new(arrived), idle })
    }

    /// `remote` is where the other end listens.
    pub(super) fn register(self: &Arc<Self>, tunnel: Tunnel, remote: SocketAddr) -> Registered {
        let tunnel = Arc::new(tunnel);
        let mut open = self.open.lock();
        let mut number = open.last_number.wrapping_add(1);
        while number == 0 || open.by_number.contains_key(&number) {
            number = number.wrapping_add(1);
        }
        open.last_number = number;
        open.by_number.insert(number, tunnel.clone());
        let ip = match remote.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        Registered { tunnels: self.clone(), tunnel, address: SocketAddrV6::new(ip, remote.port(), number, 0).into() }
    }

    /// Opens a tunnel from the IP address `source`, and states that this end listens at `port`.
    pub(crate) async fn dial(
        self: &Arc<Self>,
        mut to: SocketAddr,
        source: Option<IpAddr>,
        port: u16,
    ) -> io::Result<TunnelGuard> {
        to.set_ip(to.ip().to_canonical());
        let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let Some(source) = source {
            socket.bind((source.to_canonical(), 0).into())?;
        }
        let mut preface = BytesMut::new();
        framing::put_preface(&mut preface, port);
        let state = watch::Sender::new(TunnelState { is_known: true, ..TunnelState::default() });
        let (tunnel, reader) = Tunnel::new(socket.connect(to).await?, preface, state)?;
        let registered = self.register(tunnel, to);
        let claim = TunnelGuard::new(registered.address, &registered.tunnel);
        tokio::spawn(async move {
            if let Err(error) = registered.run(reader).await {
                tracing::debug!(address = %to, %error, "a TCP connection has failed");
            }
        });
        Ok(claim)
    }

    fn get(&self, address: SocketAddr) -> Option<Arc<Tunnel>> {
        self.open.lock().by_number.get(&number(address)).cloned()
    }

    /// The tunnel of a QUIC connection with this remote address, if it has one.
    pub(crate) fn claim(&self, address: SocketAddr) -> Option<TunnelGuard> {
        Some(TunnelGuard::new(address, &*self.get(address)?))
    }

    /// Returns when the QUIC connection with this remote address has lost its tunnel. Over UDP it never returns.
    pub(crate) async fn lost(&self, address: SocketAddr) {
        if !is_tunnel(address) {
            return std::future::pending().await;
        }
        if let Some(mut state) = self.get(address).map(|tunnel| tunnel.state.subscribe()) {
            // An error also means that the tunnel is gone.
            let _ = state.wait_for(|state| state.has_ended).await;
        }
        tokio::time::sleep(LAST_PACKETS).await;
    }
}

impl AsyncUdpSocket for Tunnels {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if let Some(tunnel) = self.get(transmit.destination) {
            let size = transmit.segment_size.unwrap_or(transmit.contents.len());
            tunnel.send(transmit.contents.chunks(size.max(1)));
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut arrived = self.arrived.lock();
        let mut count = 0;
        for (buf, meta) in bufs.iter_mut().zip(meta) {
            let Poll::Ready(Some((addr, packet))) = arrived.poll_recv(cx) else { break };
            // A packet that is larger than this end allows is cut, as a datagram is, and QUIC discards it.
            let len = packet.len().min(buf.len());
            buf[..len].copy_from_slice(&packet[..len]);
            *meta = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
            count += 1;
        }
        if count == 0 { Poll::Pending } else { Poll::Ready(Ok(count)) }
    }

    /// With this, quinn leaves the addresses of tunnels as they are.
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv6Addr::UNSPECIFIED, 0).into())
    }

    fn max_transmit_segments(&self) -> usize {
        BATCH
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

/// A tunnel drops what it cannot take, so quinn never has to wait.
#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
