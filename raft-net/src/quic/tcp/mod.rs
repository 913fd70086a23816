//! QUIC's packets in TCP connections, for networks that pass no UDP.
//!
//! Each QUIC connection gets a TCP connection of its own, its [`tunnel`], in which the packets have a simple [`framing`].
//! To quinn, all tunnels together are one [`socket`], with an endpoint beside those for UDP. So TLS, the protocols and the
//! admission of peers are the same on both ways. The [`listener`] limits what strangers can take.
//!
//! A tunnel whose queue is full drops packets, as UDP does, so little data waits before a heartbeat. The cost is two
//! congestion controls on top of each other.
//!
//! A link also moves to TCP when UDP keeps losing its packets. Only a sender sees its losses, so the end that does not
//! dial asks for the move with a handshake over TCP. The two ways are never compared, so a link cannot swing between
//! them.

pub(crate) mod framing;
mod listener;
mod socket;
mod tunnel;

pub(crate) use self::listener::{accept, bind};
pub(crate) use self::socket::{Tunnels, is_tunnel};
pub(crate) use self::tunnel::TunnelGuard;
