//! Tells systemd that the node is ready, for a unit with `Type=notify`: see `sd_notify(3)`.
//!
//! In native mode a node is ready once it has opened its data and its ports. It need not have a cluster or a leader:
//! otherwise `systemctl start` would block on the first node until the others run. For a bootstrap or a repair the process
//! executes itself again, with the same process id and environment, and then notifies systemd a second time, which is harmless.

use std::ffi::OsStr;
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use tokio::time::{Instant, sleep};

const RETRY_EVERY: Duration = Duration::from_millis(100);
/// By default systemd waits as long for a start.
const RETRY_FOR: Duration = Duration::from_secs(90);

pub(super) async fn notify_ready() {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty())
        && let Err(error) = deliver(&socket).await
    {
        tracing::warn!(%error, "cannot tell systemd that the node is ready");
    }
}

/// Waits while the queue of the socket is full, as it may be when many services start at once.
async fn deliver(path: &OsStr) -> io::Result<()> {
    let address = match path.as_bytes().strip_prefix(b"@") {
        #[cfg(target_os = "linux")]
        Some(name) => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(path)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    let end = Instant::now() + RETRY_FOR;
    loop {
        match socket.send_to_addr(b"READY=1", &address) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && Instant::now() < end => sleep(RETRY_EVERY).await,
            sent => return sent.map(drop),
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn the_message_arrives_although_the_queue_was_full() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let systemd = UnixDatagram::bind(&path).unwrap();
        let is_sent = || {
            let other = UnixDatagram::unbound().unwrap();
            other.set_nonblocking(true).unwrap();
            other.send_to(b"other", &path).is_ok()
        };
        let queued = std::iter::repeat_with(is_sent).take_while(|is_sent| *is_sent).count();
        let mut delivery = Box::pin(deliver(path.as_os_str()));
        assert!(delivery.as_mut().now_or_never().is_none());
        let mut message = [0; 7];
        for _ in 0..queued {
            systemd.recv(&mut message).unwrap();
        }
        delivery.await.unwrap();
        systemd.recv(&mut message).unwrap();
        assert_eq!(&message, b"READY=1");
    }
}
