//! The UDP socket, and the QUIC endpoint on it.
//!
//! quinn reads until the socket reports that it is empty, and only then processes what has arrived. But on Linux, a
//! read that returns fewer datagrams than there was room for has emptied the socket. This socket reports so at once,
//! which saves a system call for each wake-up: one in each hop of a write.
//!
//! The socket is [registered](super::readiness) for writing only while it is full, which saves a wake-up for each send.

use std::fmt;
use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, Endpoint, EndpointConfig, ServerConfig, TokioRuntime, UdpPoller};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;

use crate::quic::error::NetError;
use crate::quic::readiness::Readiness;
use crate::quic::reset::ResetKeys;

/// Whether a read returns all datagrams that have arrived, as far as there is room. On other systems it may return one
/// only.
const READS_ALL: bool = cfg!(target_os = "linux");
/// Receive errors in a row that are ignored. With one more, the socket has failed.
const TOLERATED: u32 = 16;
/// Most bytes of datagrams that the kernel joins into one message.
const JOINED: usize = 64 << 10;
/// Pause before the next send on a full socket that cannot be waited for, as when the process has no file descriptor left.
const FULL_PAUSE: Duration = Duration::from_millis(1);

/// Binds `address` with buffers of `buffer` bytes, or as much as the kernel allows. If it allows less, that is logged
/// as a warning for a [`Role::Node`] only.
pub(crate) fn bind(address: SocketAddr, buffer: usize, role: Role) -> Result<UdpSocket, NetError> {
    let open = || -> io::Result<Socket> {
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
        if address.is_ipv6() && address.ip().is_unspecified() {
            // `[::]` shall mean "everywhere", whatever the system's default.
            socket.set_only_v6(false)?;
        }
        socket.bind(&address.into())?;
        Ok(socket)
    };
    let socket = open().map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => NetError::AddressInUse(address),
        _ => NetError::Bind { address, source },
    })?;
    enlarge("receive", role, buffer, |n| socket.set_recv_buffer_size(n), || socket.recv_buffer_size());
    enlarge("send", role, buffer, |n| socket.set_send_buffer_size(n), || socket.send_buffer_size());
    Ok(socket.into())
}

/// Whether a socket that is bound to `own` can send to `to`.
pub(crate) fn reaches(own: IpAddr, to: IpAddr) -> bool {
    let (own, to) = (own.to_canonical(), to.to_canonical());
    own == Ipv6Addr::UNSPECIFIED || own.is_ipv4() == to.is_ipv4() && (to.is_loopback() || !own.is_loopback())
}

/// Runs QUIC on `socket`, which dials from `source` if that is given. Must be called within a tokio runtime.
pub(crate) fn endpoint(
    config: EndpointConfig,
    server: Option<ServerConfig>,
    socket: UdpSocket,
    source: Option<IpAddr>,
) -> Result<Endpoint, NetError> {
    let payload = config.get_max_udp_payload_size() as usize;
    let socket = QuicSocket::new(socket, payload, source).map_err(NetError::Endpoint)?;
    Endpoint::new_with_abstract_socket(config, server, socket, Arc::new(TokioRuntime)).map_err(NetError::Endpoint)
}

/// What the socket is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// A server, whose administrator can do something about small buffers.
    Node,
    /// A client: small buffers are not reported.
    Client,
}

/// Enlarges one of the socket's buffers. Small ones lose packets in bursts, which costs speed, not correctness.
fn enlarge(
    what: &str,
    role: Role,
    wanted: usize,
    set: impl Fn(usize) -> io::Result<()>,
    get: impl Fn() -> io::Result<usize>,
) {
    match set(wanted).and_then(|()| get()) {
        Ok(reported) => {
            // Linux reports twice what it grants, for its own bookkeeping.
            let granted = if cfg!(target_os = "linux") { reported / 2 } else { reported };
            if granted < wanted && role == Role::Node {
                let limit = if what == "send" { "net.core.wmem_max" } else { "net.core.rmem_max" };
                tracing::warn!(wanted, granted, "the kernel limits the socket's {what} buffer: raise {limit}");
            }
        }
        Err(error) => tracing::warn!(%error, wanted, "cannot set the socket's {what} buffer"),
    }
}

/// The endpoint's configuration. With a `data_dir`, its [keys](super::reset) outlive the process.
pub(crate) fn endpoint_config(data_dir: Option<&Path>, max_udp_payload: u16) -> Result<EndpointConfig, NetError> {
    let keys = match data_dir {
        Some(dir) => ResetKeys::load_or_create(&dir.join("quic.keys"))?,
        None => ResetKeys::random(),
    };
    let mut config = keys.endpoint_config();
    config
        .max_udp_payload_size(max_udp_payload)
        .map_err(|_| NetError::Setting { key: "max_udp_payload", reason: "must be at least 1200 bytes" })?;
    Ok(config)
}

/// A socket on the current tokio runtime.
#[derive(Debug)]
struct QuicSocket {
    socket: Arc<UdpSocket>,
    readable: Readiness,
    /// A send has found no room, and nobody has waited for room since.
    is_full: AtomicBool,
    /// Held by the connection that waits for room. That takes a file descriptor, and there may be thousands of connections.
    waiter: tokio::sync::Mutex<()>,
    state: UdpSocketState,
    /// Most datagrams in one send call. The value in `state` falls to 1 for good after a send to or from an invalid
    /// address, and a stranger can cause one.
    segments: AtomicUsize,
    /// Largest UDP payload that QUIC accepts, in bytes.
    payload: usize,
    /// The sender's address in the packets of connections that this end has dialled.
    source: Option<IpAddr>,
}

impl QuicSocket {
    /// Must be called within a tokio runtime.
    fn new(socket: UdpSocket, payload: usize, source: Option<IpAddr>) -> io::Result<Arc<Self>> {
        let state = UdpSocketState::new((&socket).into())?;
        let segments = AtomicUsize::new(state.max_gso_segments());
        let socket = Arc::new(socket);
        let readable = Readiness::new(socket.clone(), Interest::READABLE)?;
        let waiter = tokio::sync::Mutex::default();
        Ok(Arc::new(QuicSocket { socket, readable, is_full: false.into(), waiter, state, segments, payload, source }))
    }

    /// Waits until the socket probably takes more.
    async fn room(&self) {
        let _waiter = self.waiter.lock().await;
        if !self.is_full.load(Ordering::Relaxed) {
            return;
        }
        let writable =
            async { Readiness::new(Arc::new(self.socket.try_clone()?), Interest::WRITABLE)?.writable().await };
        if writable.await.is_err() {
            tokio::time::sleep(FULL_PAUSE).await;
        }
        self.is_full.store(false, Ordering::Relaxed);
    }

    /// Errors other than a full socket lose what was to be sent, as the network does.
    fn send_now(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let socket = || (&*self.socket).into();
        // `send` logs errors, once in a while.
        let Some(size) = transmit.segment_size else { return self.state.send(socket(), transmit) };
        match self.state.try_send(socket(), transmit) {
            // EIO or EINVAL: either the network card does not take several datagrams at once, or the address is
            // invalid.
            Err(error) if matches!(error.raw_os_error(), Some(5 | 22)) => {
                // If the first datagram can be sent alone, it was the card.
                let first = Transmit { contents: &transmit.contents[..size], segment_size: None, ..transmit.clone() };
                if self.state.try_send(socket(), &first).is_ok() {
                    self.segments.store(1, Ordering::Relaxed);
                }
                Ok(())
            }
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Ok(()),
            sent => sent,
        }
    }
}

impl AsyncUdpSocket for QuicSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable { socket: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let source = || self.source.filter(|source| reaches(*source, transmit.destination.ip()));
        let transmit = Transmit { src_ip: transmit.src_ip.or_else(source), ..transmit.clone() };
        let sent = self.send_now(&transmit);
        if sent.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            self.is_full.store(true, Ordering::Relaxed);
        }
        sent
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut failures = 0;
        loop {
            ready!(self.readable.poll_readable(cx))?;
            let mut last = None;
            let received = self.readable.try_read(|| {
                let count = self.state.recv((&*self.socket).into(), bufs, meta)?;
                // quinn passes no more buffers than one `recv` can fill (32).
                if READS_ALL && count < bufs.len() {
                    // This tells tokio that the socket is empty. A datagram that arrives after the read makes it ready
                    // again.
                    last = Some(count);
                    return Err(io::ErrorKind::WouldBlock.into());
                }
                Ok(count)
            });
            match (received, last) {
                (Ok(count), _) | (Err(_), Some(count)) => return Poll::Ready(Ok(count)),
                (Err(error), None) if error.kind() == io::ErrorKind::WouldBlock => {}
                // Packets from others may cause an error, which is gone once it has been reported.
                (Err(_), None) if failures < TOLERATED => failures += 1,
                (Err(error), None) => return Poll::Ready(Err(error)),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.segments.load(Ordering::Relaxed)
    }

    /// quinn makes room for 32 times this many of the largest datagrams.
    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments().min(JOINED.div_ceil(self.payload))
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Waits, for one task, until the socket takes more.
struct Writable {
    socket: Arc<QuicSocket>,
    waiting: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl UdpPoller for Writable {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // QUIC asks before each send, and nearly always there is room: that needs no future, and no allocation.
        if self.waiting.is_none() && !self.socket.is_full.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        let socket = self.socket.clone();
        let waiting = self.waiting.get_or_insert_with(|| Box::pin(async move { socket.room().await }));
        ready!(waiting.as_mut().poll(cx));
        self.waiting = None;
        Poll::Ready(Ok(()))
    }
}

impl fmt::Debug for Writable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writable").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[test]
    fn an_address_in_use_is_named() {
        let first = bind(([127, 0, 0, 1], 0).into(), 1 << 16, Role::Node).unwrap();
        let address = first.local_addr().unwrap();
        let error = bind(address, 1 << 16, Role::Node).unwrap_err();
        assert!(matches!(error, NetError::AddressInUse(a) if a == address), "{error}");
        assert!(error.to_string().contains(&address.to_string()));
    }

    /// Reads once, into room for `room` datagrams.
    async fn read(socket: &QuicSocket, room: usize) -> usize {
        let mut bytes = vec![[0; 8]; room];
        let mut meta = vec![RecvMeta::default(); room];
        poll_fn(|cx| {
            let mut bufs: Vec<_> = bytes.iter_mut().map(|buf| IoSliceMut::new(buf)).collect();
            socket.poll_recv(cx, &mut bufs, &mut meta)
        })
        .await
        .unwrap()
    }

    /// A packet to a multicast address is answered with that address as the source, which the kernel refuses. That must
    /// not turn off sending several datagrams at once for all.
    #[tokio::test]
    async fn an_invalid_address_does_not_slow_down_everybody_else() {
        let socket = QuicSocket::new(UdpSocket::bind("0.0.0.0:0").unwrap(), 1200, None).unwrap();
        let receiver = UdpSocket::bind("127.0.0.1:0").unwrap();
        let to =
            |destination, contents| Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None };
        let (at, before) = (receiver.local_addr().unwrap(), socket.max_transmit_segments());
        let from_nowhere = Transmit { src_ip: Some("224.0.0.1".parse().unwrap()), ..to(at, &[1; 100]) };
        socket.try_send(&from_nowhere).unwrap();
        socket.try_send(&Transmit { segment_size: Some(50), ..from_nowhere }).unwrap();
        assert_eq!(socket.max_transmit_segments(), before);
        socket.try_send(&to(at, &[2; 100])).unwrap();
        let mut buffer = [0; 200];
        assert_eq!((receiver.recv(&mut buffer).unwrap(), buffer[0]), (100, 2), "only that was lost");
    }

    /// There was room for six times as much: 13 MB for each client.
    #[tokio::test]
    async fn there_is_room_for_what_the_kernel_joins_and_little_more() {
        for payload in [1200, 1472, 6500] {
            let socket = QuicSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap(), payload, None).unwrap();
            let (room, joins) = (socket.max_receive_segments() * payload, socket.state.gro_segments() > 1);
            assert!(room < JOINED + payload && (room >= JOINED || !joins), "{room} for {payload}");
        }
    }

    #[tokio::test]
    async fn nothing_is_overlooked_whether_a_read_empties_the_socket_or_not() {
        let socket = QuicSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap(), 1200, None).unwrap();
        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        let to = socket.local_addr().unwrap();
        for burst in [1, 2, 3, 4, 5, 8, 9] {
            (0..burst).for_each(|n| assert_eq!(sender.send_to(&[n; 8], to).unwrap(), 8));
            let all = async {
                let mut received = 0;
                while received < usize::from(burst) {
                    received += read(&socket, 4).await;
                }
                received
            };
            assert_eq!(testkit::soon("all of them arrive", all).await, usize::from(burst));
        }
    }

    /// Otherwise QUIC would try to send again and again.
    #[tokio::test]
    async fn a_socket_that_was_found_full_is_waited_for() {
        let socket = QuicSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap(), 1200, None).unwrap();
        let mut poller = socket.clone().create_io_poller();
        std::future::poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.unwrap();
        let mut has_room =
            || poller.as_mut().poll_writable(&mut Context::from_waker(std::task::Waker::noop())).is_ready();
        assert!(has_room());
        socket.is_full.store(true, Ordering::Relaxed);
        assert!(!has_room());
        testkit::soon("there is room", poll_fn(|cx| poller.as_mut().poll_writable(cx))).await.unwrap();
        assert!(!socket.is_full.load(Ordering::Relaxed));
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn all_who_wait_for_room_share_one_file_descriptor() {
        use std::os::fd::AsRawFd as _;

        let socket = QuicSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap(), 1200, None).unwrap();
        socket.is_full.store(true, Ordering::Relaxed);
        let mut pollers = [(); 10].map(|()| socket.clone().create_io_poller());
        for poller in &mut pollers {
            assert!(poller.as_mut().poll_writable(&mut Context::from_waker(std::task::Waker::noop())).is_pending());
        }
        let inode = std::fs::read_link(format!("/proc/self/fd/{}", socket.socket.as_raw_fd())).unwrap();
        let open = std::fs::read_dir("/proc/self/fd").unwrap().filter_map(|fd| fd.unwrap().path().read_link().ok());
        assert_eq!(open.filter(|file| *file == inode).count(), 2);
        for poller in &mut pollers {
            testkit::soon("there is room", poll_fn(|cx| poller.as_mut().poll_writable(cx))).await.unwrap();
        }
    }

    /// On loopback a packet has left when the send returns, so the runtime would see its event before the timer's.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_send_does_not_wake_the_runtime() {
        let socket = QuicSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap(), 1200, None).unwrap();
        let receiver = UdpSocket::bind("127.0.0.1:0").unwrap();
        let destination = receiver.local_addr().unwrap();
        socket
            .try_send(&Transmit { destination, ecn: None, contents: &[1], segment_size: None, src_ip: None })
            .unwrap();
        assert!(tokio::time::timeout(Duration::from_millis(10), socket.readable.writable()).await.is_err());
    }
}
