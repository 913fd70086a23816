//! QUIC's packets in TCP connections, for networks that pass no UDP.
//!
//! Each QUIC connection gets a TCP connection of its own, its [`tunnel`], in which the packets have a simple [`framing`].
//! To quinn, all tunnels together are one [`socket`], with an endpoint beside those for UDP. So TLS, the protocols and the
//! admission of peers are the same on both ways. The [`listener`] limits what strangers can take.

pub(crate) mod framing;
mod listener;
mod socket;
mod tunnel;

pub(crate) use self::listener::{accept, bind};
pub(crate) use self::socket::{Tunnels, is_tunnel};
pub(crate) use self::tunnel::TunnelGuard;
