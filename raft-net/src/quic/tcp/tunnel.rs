//! One TCP connection: the packets that wait for it, and how long it lasts.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::sleep;

use super::framing::{self, MAX_FRAME};

/// Bytes that may wait here: two of quinn's largest batches. Further packets are dropped, and QUIC slows down.
const QUEUE_BYTES: usize = 128 << 10;
/// Unsent bytes from which on the kernel takes no more. By default megabytes would wait there, before each heartbeat.
#[cfg(target_os = "linux")]
const KERNEL_QUEUE_BYTES: u32 = 32 << 10;
/// Size of a buffer for reading.
const READ_BYTES: usize = 32 << 10;
/// Packets that are read from a caller who is not known yet. A handshake needs a few.
const STRANGER_PACKETS: usize = 128;
/// How long a tunnel outlasts its QUIC connection, so that the other end learns why that was closed.
const LINGER: Duration = Duration::from_secs(1);

/// A packet that has arrived, with the address of its tunnel.
pub(super) type Packet = (SocketAddr, Bytes);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TunnelState {
    /// This end has dialled, or the caller has been identified.
    pub(super) is_known: bool,
    /// Its QUIC connection is over.
    pub(super) is_released: bool,
    pub(super) has_ended: bool,
}

/// The sending half of a tunnel.
#[derive(Debug)]
pub(super) struct Tunnel {
    writer: OwnedWriteHalf,
    queue: Mutex<BytesMut>,
    /// Notified when the kernel has not taken all of the queue.
    has_backlog: Notify,
    has_sent: AtomicBool,
    pub(super) state: watch::Sender<TunnelState>,
}

/// The receiving half.
pub(super) struct Reader {
    pub(super) stream: OwnedReadHalf,
    pub(super) buffer: BytesMut,
}

impl Tunnel {
    /// `first` is sent before all packets.
    pub(super) fn new(
        stream: TcpStream,
        first: BytesMut,
        state: watch::Sender<TunnelState>,
    ) -> io::Result<(Self, Reader)> {
        stream.set_nodelay(true)?;
        #[cfg(target_os = "linux")]
        if let Err(error) = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(KERNEL_QUEUE_BYTES) {
            tracing::debug!(%error, "cannot limit the kernel's queue of a TCP connection");
        }
        let (stream, writer) = stream.into_split();
        let has_backlog = Notify::new();
        has_backlog.notify_one();
        let tunnel = Tunnel { writer, queue: Mutex::new(first), has_backlog, has_sent: false.into(), state };
        Ok((tunnel, Reader { stream, buffer: BytesMut::new() }))
    }

    /// Never waits: packets for which the queue has no space are lost.
    pub(super) fn send<'a>(&self, packets: impl Iterator<Item = &'a [u8]>) {
        self.has_sent.store(true, Ordering::Relaxed);
        let mut queue = self.queue.lock();
        let was_empty = queue.is_empty();
        for packet in packets {
            if queue.len() + packet.len() <= QUEUE_BYTES {
                framing::put_packet(&mut queue, packet);
            }
        }
        // After an error, `write_backlog` meets the same error and ends the tunnel.
        if was_empty && !matches!(self.write(&mut queue), Ok(true)) {
            self.has_backlog.notify_one();
        }
    }

    /// Gives the kernel what it takes now. Returns whether that was all.
    fn write(&self, queue: &mut BytesMut) -> io::Result<bool> {
        if !queue.is_empty() {
            match self.writer.try_write(queue) {
                Ok(written) => queue.advance(written),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(queue.is_empty())
    }

    async fn write_backlog(&self) -> io::Result<()> {
        loop {
            self.has_backlog.notified().await;
            while !self.write(&mut self.queue.lock())? {
                self.writer.writable().await?;
            }
        }
    }

    /// Carries packets until the tunnel breaks, is released, or has had nothing to send for the time `idle`.
    pub(super) async fn run(
        &self,
        reader: Reader,
        address: SocketAddr,
        inbox: &mpsc::Sender<Packet>,
        idle: Duration,
    ) -> io::Result<()> {
        let released = async {
            self.wait_for(|state| state.is_released).await;
            sleep(LINGER).await;
        };
        let unused = async {
            sleep(idle).await;
            while self.has_sent.swap(false, Ordering::Relaxed) {
                sleep(idle).await;
            }
        };
        tokio::select! {
            ended = self.read(reader, address, inbox) => ended,
            ended = self.write_backlog() => ended,
            () = released => Ok(()),
            () = unused => Ok(()),
        }
    }

    async fn read(&self, mut reader: Reader, address: SocketAddr, inbox: &mpsc::Sender<Packet>) -> io::Result<()> {
        let mut count: usize = 0;
        loop {
            while let Some(packet) = framing::take_packet(&mut reader.buffer).map_err(io::Error::other)? {
                if count == STRANGER_PACKETS {
                    self.wait_for(|state| state.is_known).await;
                }
                count = count.saturating_add(1);
                // The receiver lives as long as the sender.
                let _ = inbox.send((address, packet)).await;
            }
            if reader.buffer.capacity() - reader.buffer.len() < MAX_FRAME {
                reader.buffer.reserve(READ_BYTES);
            }
            if reader.stream.read_buf(&mut reader.buffer).await? == 0 {
                return Ok(());
            }
        }
    }

    async fn wait_for(&self, condition: impl FnMut(&TunnelState) -> bool) {
        // The sender is in `self`.
        let _ = self.state.subscribe().wait_for(condition).await;
    }
}

/// The use of a tunnel by a QUIC connection. Dropping the claim ends the tunnel.
#[derive(Debug)]
pub(crate) struct TunnelGuard {
    /// What quinn knows the tunnel by.
    pub(crate) address: SocketAddr,
    state: Option<watch::Sender<TunnelState>>,
}

impl TunnelGuard {
    pub(super) fn new(address: SocketAddr, tunnel: &Tunnel) -> Self {
        TunnelGuard { address, state: Some(tunnel.state.clone()) }
    }

    /// Lifts the limits for strangers.
    pub(crate) fn caller_is_known(&self) {
        if let Some(state) = &self.state {
            state.send_modify(|state| state.is_known = true);
        }
    }

    /// Keeps the tunnel for as long as packets are sent into it.
    pub(crate) fn keep(mut self) {
        self.state = None;
    }
}

impl Drop for TunnelGuard {
    fn drop(&mut self) {
        if let Some(state) = &self.state {
            state.send_modify(|state| state.is_released = true);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;
    use std::pin::pin;

    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    /// A tunnel of a stranger, and the other end of its connection.
    async fn tunnel() -> (Tunnel, Reader, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let (tunnel, reader) = Tunnel::new(stream, BytesMut::new(), watch::Sender::default()).unwrap();
        (tunnel, reader, other)
    }

    #[tokio::test]
    async fn a_full_queue_drops_whole_packets() {
        let (tunnel, _reader, mut other) = tunnel().await;
        tunnel.writer.writable().await.unwrap();
        let sent = 10_000;
        for _ in 0..sent / 10 {
            tunnel.send(repeat_n(&[7; 6000][..], 10));
            assert!(tunnel.queue.lock().len() <= QUEUE_BYTES + 2);
        }
        tunnel.send(repeat_n(&[8][..], 1));
        let receive = async {
            let (mut buffer, mut received) = (BytesMut::new(), 0);
            loop {
                match framing::take_packet(&mut buffer).unwrap() {
                    Some(packet) if packet[..] == [8] => return received,
                    Some(packet) => {
                        assert_eq!(packet[..], [7; 6000]);
                        received += 1;
                    }
                    None => assert_ne!(other.read_buf(&mut buffer).await.unwrap(), 0),
                }
            }
        };
        let received = tokio::select! {
            received = receive => received,
            ended = tunnel.write_backlog() => panic!("{ended:?}"),
        };
        assert!(received > 0 && received < sent / 4, "{received}");
    }

    #[tokio::test]
    async fn a_stranger_is_heard_only_for_the_length_of_a_handshake() {
        let (tunnel, mut reader, mut other) = tunnel().await;
        for _ in 0..2 * STRANGER_PACKETS {
            framing::put_packet(&mut reader.buffer, &[1]);
        }
        other.shutdown().await.unwrap();
        let (inbox, arrived) = mpsc::channel(4 * STRANGER_PACKETS);
        let address = other.local_addr().unwrap();
        let mut running = pin!(tokio::task::unconstrained(tunnel.run(reader, address, &inbox, DAY)));
        tokio::select! {
            biased;
            ended = &mut running => panic!("{ended:?}"),
            () = async {} => assert_eq!(arrived.len(), STRANGER_PACKETS),
        }
        let claim = TunnelGuard::new(address, &tunnel);
        claim.caller_is_known();
        running.await.unwrap();
        assert_eq!(arrived.len(), 2 * STRANGER_PACKETS);
    }

    #[tokio::test]
    async fn a_tunnel_ends_when_it_is_released_or_nothing_is_sent() {
        for (is_released, idle) in [(true, DAY), (false, Duration::from_millis(1))] {
            let (tunnel, reader, other) = tunnel().await;
            let claim = TunnelGuard::new(other.local_addr().unwrap(), &tunnel);
            let (address, (inbox, _arrived)) = (claim.address, mpsc::channel(1));
            if is_released {
                drop(claim);
            } else {
                claim.keep();
            }
            let running = tunnel.run(reader, address, &inbox, idle);
            testkit::soon("it ends", running).await.unwrap();
        }
    }
}
