//! Waits for a UDP socket in one direction only.
//!
//! Tokio's own socket is registered for reading and writing. Linux then reports it as writable each time that a packet has
//! left, which wakes the runtime for nothing.

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::Interest;

/// The registration of a non-blocking socket with the current Tokio runtime. A file descriptor can have only one.
#[derive(Debug)]
pub(super) struct Readiness {
    #[cfg(unix)]
    registered: tokio::io::unix::AsyncFd<Arc<UdpSocket>>,
    #[cfg(not(unix))]
    registered: tokio::net::UdpSocket,
}

impl Readiness {
    pub(super) fn new(socket: Arc<UdpSocket>, interest: Interest) -> io::Result<Self> {
        #[cfg(unix)]
        #[expect(deprecated, reason = "it is unsound only if the descriptor can be closed, and this owns the socket")]
        let registered = tokio::io::unix::AsyncFd::with_interest(socket, interest)?;
        #[cfg(not(unix))]
        let registered = {
            let _ = interest;
            tokio::net::UdpSocket::from_std(socket.try_clone()?)?
        };
        Ok(Readiness { registered })
    }

    pub(super) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        #[cfg(unix)]
        return self.registered.poll_read_ready(cx).map_ok(drop);
        #[cfg(not(unix))]
        return self.registered.poll_recv_ready(cx);
    }

    /// Calls `read` if the socket is readable. After [`io::ErrorKind::WouldBlock`] it is not, until more arrives.
    pub(super) fn try_read<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        #[cfg(unix)]
        return self.registered.try_io(Interest::READABLE, |_| read());
        #[cfg(not(unix))]
        return self.registered.try_io(Interest::READABLE, read);
    }

    pub(super) async fn writable(&self) -> io::Result<()> {
        self.registered.writable().await.map(drop)
    }
}
