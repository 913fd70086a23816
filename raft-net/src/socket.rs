//! The UDP socket, and the QUIC endpoint on it.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use quinn::{Endpoint, EndpointConfig, ServerConfig, TokioRuntime};
use socket2::{Domain, Protocol, Socket, Type};

use crate::error::NetError;
use crate::reset::ResetKeys;
use crate::udp::QuicSocket;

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

/// Runs QUIC on `socket`. Must be called within a tokio runtime.
pub(crate) fn endpoint(
    config: EndpointConfig,
    server: Option<ServerConfig>,
    socket: UdpSocket,
) -> Result<Endpoint, NetError> {
    let socket = QuicSocket::new(socket, config.get_max_udp_payload_size() as usize).map_err(NetError::Endpoint)?;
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

/// The endpoint's configuration. With a `data_dir`, its [keys](crate::reset) outlive the process.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_in_use_is_named() {
        let first = bind(([127, 0, 0, 1], 0).into(), 1 << 16, Role::Node).unwrap();
        let address = first.local_addr().unwrap();
        let error = bind(address, 1 << 16, Role::Node).unwrap_err();
        assert!(matches!(error, NetError::AddressInUse(a) if a == address), "{error}");
        assert!(error.to_string().contains(&address.to_string()));
    }
}
