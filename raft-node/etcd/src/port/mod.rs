//! The port: sockets, TLS and HTTP/2, and when it is open.

// Each module imports only those above it.
mod calls;
mod huffman;

mod answer;
pub(crate) mod authority;
mod availability;
mod executor;
pub(crate) mod gather;
pub(crate) mod sockets;

mod observed;
mod tls;

mod connection;
mod farewell;
pub(crate) mod probes;

pub(crate) mod server;
