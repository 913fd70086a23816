//! The QUIC endpoints of a node or a client: one for each of its UDP sockets, and one for TCP.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use quinn::{Endpoint, ServerConfig, TokioRuntime, VarInt};
use tokio::net::TcpListener;

use crate::quic::config::Limits;
use crate::quic::error::NetError;
use crate::quic::socket::{self, Role, reaches};
use crate::quic::tcp::{self, TunnelGuard, Tunnels};
use crate::wire::close::CloseCode;

/// How often a node that takes any port tries another, because the TCP port of that number is taken.
const OTHER_PORTS: u32 = 20;

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Endpoints {
    /// At least one. A node is dialled from the first that can reach it.
    udp: Arc<[UdpEndpoint]>,
    pub(crate) tcp: Endpoint,
    pub(crate) tunnels: Arc<Tunnels>,
    /// Whether others can dial these endpoints.
    listens: bool,
}

#[derive(Debug)]
struct UdpEndpoint {
    endpoint: Endpoint,
    address: SocketAddr,
    /// The address from which it dials, unless the kernel chooses.
    source: Option<IpAddr>,
}

/// A socket that QUIC does not run on yet.
struct Bound {
    socket: UdpSocket,
    address: SocketAddr,
    /// The address from which a socket for all addresses dials. Otherwise the kernel chooses.
    source: Option<IpAddr>,
}

impl Bound {
    fn new(address: SocketAddr, limits: &Limits, role: Role) -> Result<Self, NetError> {
        let socket = socket::bind(address, limits.socket_buffer, role)?;
        let address = socket.local_addr().map_err(NetError::Endpoint)?;
        Ok(Bound { socket, address, source: None })
    }

    /// Binds all addresses of the machine: those of IPv6 too, if possible.
    fn everywhere(port: u16, limits: &Limits, role: Role) -> Result<Self, NetError> {
        Bound::new((Ipv6Addr::UNSPECIFIED, port).into(), limits, role)
            .or_else(|_| Bound::new((Ipv4Addr::UNSPECIFIED, port).into(), limits, role))
    }

    /// Binds `address`. If `each` has a wildcard with the same port, one socket serves both.
    fn merged(address: SocketAddr, each: &[SocketAddr], limits: &Limits) -> Result<Self, NetError> {
        if !each.iter().any(|other| other.ip().is_unspecified() && other.port() == address.port()) {
            return Bound::new(address, limits, Role::Node);
        }
        let everywhere = Bound::everywhere(address.port(), limits, Role::Node);
        if address.ip().is_unspecified() {
            return everywhere;
        }
        let Some(bound) = everywhere.ok().filter(|bound| bound.address.is_ipv6() || address.is_ipv4()) else {
            return Bound::new(address, limits, Role::Node);
        };
        // Peers may check from where this node sends. But it cannot send from an address that the machine lacks.
        let is_local = UdpSocket::bind((address.ip(), 0)).is_ok();
        Ok(Bound { source: is_local.then_some(address.ip()), ..bound })
    }

    fn serves(&self, address: SocketAddr) -> bool {
        let own = self.address;
        own.port() == address.port() && (own.ip().is_unspecified() || own.ip() == address.ip())
    }
}

/// The sockets of a node.
pub(crate) struct Sockets {
    udp: Vec<Bound>,
    tcp: Vec<TcpListener>,
}

impl Sockets {
    pub(crate) fn bind(
        first: SocketAddr,
        each: &[SocketAddr],
        has_tcp: bool,
        limits: &Limits,
    ) -> Result<Self, NetError> {
        let mut other_ports = if first.port() == 0 { OTHER_PORTS } else { 0 };
        loop {
            let mut sockets = Sockets { udp: Self::bind_udp(first, each, limits)?, tcp: Vec::new() };
            let bound = if has_tcp { sockets.bind_tcp(each.is_empty()) } else { Ok(()) };
            if bound.is_ok() || other_ports == 0 {
                return bound.map(|()| sockets);
            }
            other_ports -= 1;
        }
    }

    fn bind_udp(first: SocketAddr, each: &[SocketAddr], limits: &Limits) -> Result<Vec<Bound>, NetError> {
        let mut sockets = vec![Bound::merged(first, each, limits)?];
        for &address in each.iter().filter(|address| **address != first) {
            if sockets.iter().any(|bound| bound.serves(address)) {
                continue;
            }
            match Bound::merged(address, each, limits) {
                Ok(bound) => sockets.push(bound),
                Err(error) => tracing::warn!(%error, "peers are not served at one of this node's addresses"),
            }
        }
        Ok(sockets)
    }

    fn bind_tcp(&mut self, is_required: bool) -> Result<(), NetError> {
        for bound in &self.udp {
            match tcp::bind(bound.address) {
                Ok(listener) => self.tcp.push(listener),
                Err(error) if is_required => return Err(error),
                Err(error) => tracing::warn!(%error, "peers reach this address over UDP only"),
            }
        }
        Ok(())
    }
}

impl Endpoints {
    /// Returns the TCP listeners too, for the caller to accept at.
    pub(crate) fn of_node(
        sockets: Sockets,
        server: &ServerConfig,
        data_dir: Option<&Path>,
        limits: &Limits,
    ) -> Result<(Self, Vec<TcpListener>), NetError> {
        Ok((Self::start(sockets.udp, Some(server), data_dir, limits)?, sockets.tcp))
    }

    /// Takes any free port. Dials from `source` whatever can be reached from there.
    pub(crate) fn of_client(source: Option<IpAddr>, limits: &Limits) -> Result<Self, NetError> {
        let mut sockets = Vec::new();
        if let Some(source) = source {
            sockets.push(Bound::new((source, 0).into(), limits, Role::Client)?);
        }
        sockets.push(Bound::everywhere(0, limits, Role::Client)?);
        Self::start(sockets, None, None, limits)
    }

    fn start(
        sockets: Vec<Bound>,
        server: Option<&ServerConfig>,
        mut data_dir: Option<&Path>,
        limits: &Limits,
    ) -> Result<Self, NetError> {
        let mut udp = Vec::new();
        for Bound { socket, address, source } in sockets {
            // Only the first gets the stored keys. An endpoint with the same keys would give anybody the token that
            // resets a connection of the first.
            let config = socket::endpoint_config(data_dir.take(), limits.max_udp_payload)?;
            let endpoint = socket::endpoint(config, server.cloned(), socket, source)?;
            let own = Some(address.ip()).filter(|ip| !ip.is_unspecified());
            udp.push(UdpEndpoint { endpoint, address, source: source.or(own) });
        }
        let tunnels = Tunnels::new(limits.idle_timeout);
        let config = socket::endpoint_config(None, limits.max_udp_payload)?;
        let tcp = Endpoint::new_with_abstract_socket(config, server.cloned(), tunnels.clone(), Arc::new(TokioRuntime));
        Ok(Endpoints { udp: udp.into(), tcp: tcp.map_err(NetError::Endpoint)?, tunnels, listens: server.is_some() })
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Endpoint> {
        self.udp.iter().map(|udp| &udp.endpoint).chain([&self.tcp])
    }

    /// The address of the first socket.
    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.udp[0].address
    }

    fn index_for(&self, to: SocketAddr) -> Option<usize> {
        self.udp.iter().position(|udp| reaches(udp.address.ip(), to.ip()))
    }

    fn udp_for(&self, to: SocketAddr) -> &UdpEndpoint {
        &self.udp[self.index_for(to).unwrap_or(0)]
    }

    /// The endpoint from which `to` is dialled over UDP.
    pub(crate) fn towards(&self, to: SocketAddr) -> &Endpoint {
        &self.udp_for(to).endpoint
    }

    /// Connects over TCP, from the IP address from which UDP would be sent.
    pub(crate) async fn open_tunnel(&self, to: SocketAddr) -> io::Result<TunnelGuard> {
        let udp = self.udp_for(to);
        let source = udp.source.filter(|source| reaches(*source, to.ip()));
        self.tunnels.dial(to, source, if self.listens { udp.address.port() } else { 0 }).await
    }

    /// Those of a host's addresses that can be dialled, the likeliest first.
    pub(crate) fn usable(&self, found: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
        let has_ipv6 = self.udp.iter().any(|udp| udp.address.is_ipv6());
        let mut found: Vec<_> = found.filter(|found| has_ipv6 || found.is_ipv4()).collect();
        // IPv4 comes first: with IPv6 a machine often sends from a temporary address, which no certificate names.
        found.sort_by_key(|found| (self.index_for(*found).unwrap_or(usize::MAX), found.is_ipv6()));
        found
    }

    /// Closes all connections, and takes no new ones.
    pub(crate) fn close(&self, reason: &str) {
        for endpoint in self.all() {
            endpoint.close(VarInt::from_u32(u32::from(CloseCode::Shutdown as u8)), reason.as_bytes());
        }
    }

    /// Waits until the other ends know that the connections are closed.
    pub(crate) async fn wait_idle(&self) {
        for endpoint in self.all() {
            endpoint.wait_idle().await;
        }
    }
}
