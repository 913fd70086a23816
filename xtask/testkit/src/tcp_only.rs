//! A proxy that stands for a firewall which drops all UDP.

use std::net::UdpSocket;

use tokio::net::{TcpListener, TcpStream};

use crate::free_address;

/// An address in front of a node, which passes only TCP on.
pub struct TcpOnly {
    address: String,
    udp: UdpSocket,
}

impl TcpOnly {
    /// A proxy for the node at this address.
    pub async fn to(node: String) -> TcpOnly {
        let address = free_address();
        let listener = TcpListener::bind(address).await.expect("a socket");
        tokio::spawn(async move {
            while let Ok((mut outer, _)) = listener.accept().await {
                let Ok(mut inner) = TcpStream::connect(&node).await else { continue };
                tokio::spawn(async move {
                    outer.set_nodelay(true)?;
                    inner.set_nodelay(true)?;
                    tokio::io::copy_bidirectional(&mut outer, &mut inner).await
                });
            }
        });
        let udp = UdpSocket::bind(address).expect("a socket");
        udp.set_nonblocking(true).expect("a socket");
        TcpOnly { address: address.to_string(), udp }
    }

    /// Where it listens.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Fails the test if a datagram has come. A dial that begins with UDP would succeed over TCP a moment later, so only
    /// this shows it.
    pub fn assert_no_udp_came(&self) {
        assert!(self.udp.recv(&mut [0; 2048]).is_err(), "a datagram was sent to {}", self.address);
    }
}
