//! The sockets for a list of URLs.
//!
//! The system lets only one socket listen at an address, so URLs that overlap share a socket. The address that a client
//! has dialled then decides which of these URLs apply to it.

use crate::base::settings::{Address, Listen};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;
use std::{fs, io};

use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};

/// Connections that wait to be accepted.
pub(crate) const BACKLOG: u32 = 4096;
/// A connection that is silent for so long is probed.
const KEEP_ALIVE: Duration = Duration::from_mins(1);
/// Most bytes that wait in the kernel to be sent. Without this limit, Linux takes more only after a third of a buffer of
/// megabytes has drained, so a slow reader seems not to read at all. Bytes in flight do not count.
#[cfg(target_os = "linux")]
const KERNEL_QUEUE_BYTES: u32 = 128 << 10;
/// The first byte of a TLS handshake. No request of HTTP begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Duplex for T {}

/// A connection of TCP, or of a Unix socket.
pub(crate) type Stream = Box<dyn Duplex>;

/// An address at which nothing can listen.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen at {address}")]
pub struct CannotListen {
    address: Address,
    pub(super) source: io::Error,
}

/// An address that was found to be free. Connections to it are refused while nothing [listens](Self::listen).
pub(crate) struct Reserved {
    /// The URL that covers the others, with the port that the system has chosen for port 0.
    widest: Listen,
    urls: Arc<[Listen]>,
    /// This socket never listens. It keeps the system from giving the address away.
    _socket: Option<TcpSocket>,
}

/// Reserves one address for each group of `urls` that overlap. The first URL is in the first group.
pub(crate) fn reserve(urls: &[Listen]) -> Result<Vec<Reserved>, CannotListen> {
    let mut all = Vec::new();
    for (widest, group) in merge(urls) {
        match Reserved::new(widest, &group) {
            Ok(reserved) => all.push(reserved),
            Err(CannotListen { address, source }) if widest.is_dual_stack => {
                // The machine may lack IPv6, or another program may have the port there.
                let narrowed: Vec<_> = group.into_iter().map(|url| Listen { is_dual_stack: false, ..url }).collect();
                all.extend(reserve(&narrowed)?);
                if source.kind() == io::ErrorKind::AddrInUse {
                    tracing::warn!(%address, error = %source, "this address does not stand for IPv6 too");
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok(all)
}

/// The groups of URLs that overlap, each with the URL that covers the others.
fn merge(urls: &[Listen]) -> Vec<(&Listen, Vec<Listen>)> {
    let width = |url: &&Listen| (url.is_dual_stack, url.address.tcp().is_some_and(|it| it.ip().is_unspecified()));
    let mut groups = Vec::<(&Listen, Vec<Listen>)>::new();
    for url in urls {
        let widest = urls.iter().filter(|other| other.covers(url)).max_by_key(width).unwrap_or(url);
        match groups.iter_mut().find(|(other, _)| *other == widest) {
            Some((_, group)) => group.push(url.clone()),
            None => groups.push((widest, vec![url.clone()])),
        }
    }
    groups
}

impl Reserved {
    fn new(widest: &Listen, urls: &[Listen]) -> Result<Self, CannotListen> {
        let failed = |source| CannotListen { address: widest.address.clone(), source };
        let mut widest = widest.clone();
        let socket = match &mut widest.address {
            Address::Tcp(address) => {
                let socket = bind_tcp(*address, widest.is_dual_stack).map_err(failed)?;
                address.set_port(socket.local_addr().map_err(failed)?.port());
                Some(socket)
            }
            // Only a trial: the system gives no paths away.
            Address::Unix(path) => bind_unix(path).map(|_| None).map_err(failed)?,
        };
        Ok(Reserved { widest, urls: urls.into(), _socket: socket })
    }

    pub(crate) fn address(&self) -> &Address {
        &self.widest.address
    }

    pub(crate) fn listen(&self) -> Result<Listener, CannotListen> {
        let listen = || match self.address() {
            Address::Tcp(address) => bind_tcp(*address, self.widest.is_dual_stack)?.listen(BACKLOG).map(Listening::Tcp),
            Address::Unix(path) => {
                let (socket, file) = bind_unix(path)?;
                socket.listen(BACKLOG.cast_signed())?;
                let listener = UnixListener::from_std(socket.into())?;
                Ok(Listening::Unix { listener, accepted: AtomicU16::new(0), _file: file })
            }
        };
        let socket = listen().map_err(|source| CannotListen { address: self.address().clone(), source })?;
        Ok(Listener { socket, urls: self.urls.clone() })
    }
}

fn bind_tcp(mut address: SocketAddr, is_dual_stack: bool) -> io::Result<TcpSocket> {
    if is_dual_stack {
        address.set_ip(Ipv6Addr::UNSPECIFIED.into());
    }
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if is_dual_stack {
        SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// The file of a Unix socket, which is removed when this is dropped.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // A file that stays is replaced at the next start.
        let _ = fs::remove_file(&self.0);
    }
}

/// Replaces a socket at which nobody listens, such as one that a crash has left, but no other file.
fn bind_unix(path: &Path) -> io::Result<(Socket, SocketFile)> {
    let address = SockAddr::unix(path)?;
    let new_socket = || {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.set_nonblocking(true).map(|()| socket)
    };
    if let Ok(found) = path.symlink_metadata() {
        if !found.file_type().is_socket() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "a file that is no socket has this path"));
        }
        if new_socket()?.connect(&address).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            fs::remove_file(path)?;
        }
    }
    let socket = new_socket()?;
    socket.bind(&address)?;
    Ok((socket, SocketFile(path.to_owned())))
}

enum Listening {
    Tcp(TcpListener),
    Unix { _file: SocketFile, listener: UnixListener, accepted: AtomicU16 },
}

pub(crate) struct Listener {
    socket: Listening,
    urls: Arc<[Listen]>,
}

impl Listener {
    pub(crate) async fn accept(&self) -> io::Result<Accepted> {
        let (stream, from) = match &self.socket {
            Listening::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                (Incoming::Tcp(stream), SocketAddr::new(from.ip().to_canonical(), from.port()))
            }
            Listening::Unix { listener, accepted, .. } => {
                let (stream, _) = listener.accept().await?;
                (Incoming::Unix(stream), (Ipv4Addr::UNSPECIFIED, accepted.fetch_add(1, Ordering::Relaxed)).into())
            }
        };
        Ok(Accepted { from, stream, urls: self.urls.clone() })
    }
}

enum Incoming {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// A connection from which nothing has been read.
pub(crate) struct Accepted {
    /// All clients of a Unix socket have the host `0.0.0.0`, and the port numbers their connections.
    pub(crate) from: SocketAddr,
    stream: Incoming,
    urls: Arc<[Listen]>,
}

/// A connection, and how it is to be served.
pub(crate) struct Opened {
    pub(crate) stream: Stream,
    pub(crate) has_tls: bool,
    pub(crate) serves_grpc: bool,
}

impl Accepted {
    /// Where a client may choose whether it speaks TLS, this waits for its first byte. `None`: the client is gone.
    pub(crate) async fn open(self) -> Option<Opened> {
        let stream = match self.stream {
            Incoming::Tcp(stream) => stream,
            Incoming::Unix(stream) => {
                let serves_grpc = self.urls.iter().any(|url| url.serves_grpc);
                let has_tls = self.urls.iter().any(|url| url.has_tls);
                return Some(Opened { stream: Box::new(stream), has_tls, serves_grpc });
            }
        };
        // A connection that is gone already fails when it is read.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE));
        #[cfg(target_os = "linux")]
        let _ = SockRef::from(&stream).set_tcp_notsent_lowat(KERNEL_QUEUE_BYTES);
        let dialled = stream.local_addr().ok()?.ip();
        let urls = || self.urls.iter().filter(|url| fit(url, dialled).is_some());
        let mut has_tls = urls().any(|url| url.has_tls);
        if has_tls && allows_plain(&self.urls, dialled) {
            let mut first = [0];
            stream.peek(&mut first).await.ok()?;
            has_tls = first == [TLS_HANDSHAKE];
        }
        let serves_grpc = urls().any(|url| url.has_tls == has_tls && url.serves_grpc);
        Some(Opened { stream: Box::new(stream), has_tls, serves_grpc })
    }
}

/// How closely a URL names an address, from the loosest to the closest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    WildcardOfOtherFamily,
    Wildcard,
    Exact,
}

fn fit(url: &Listen, dialled: IpAddr) -> Option<Fit> {
    let (own, dialled) = (url.address.tcp()?.ip().to_canonical(), dialled.to_canonical());
    if !own.is_unspecified() {
        return (own == dialled).then_some(Fit::Exact);
    }
    Some(if own.is_ipv4() == dialled.is_ipv4() { Fit::Wildcard } else { Fit::WildcardOfOtherFamily })
}

/// Only the URLs that fit best can allow a connection without TLS. So `http://0.0.0.0` does not open an address that
/// has an `https` URL of its own.
fn allows_plain(urls: &[Listen], dialled: IpAddr) -> bool {
    let best = urls.iter().filter_map(|url| fit(url, dialled)).max();
    urls.iter().any(|url| !url.has_tls && fit(url, dialled) == best)
}

#[cfg(test)]
mod tests;
