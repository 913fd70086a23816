//! The limits of the native port.

#[cfg(doc)]
use raft_node_api::protocol::{Request, Response};

/// Limits of the client service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceLimits {
    /// Connections of clients at a time; more are closed. Those of other nodes do not count.
    pub connections: usize,
    /// Requests in progress of one client, on all its connections. Certificates with the same name belong to the same
    /// client. More requests are refused as [`Response::Busy`], with the time after which there will probably be room.
    /// Requests for a [status](Request::Status) do not count.
    pub in_flight: usize,
    /// Longest command, in bytes.
    pub request_bytes: usize,
    /// Longest query, in bytes. All queries in progress are kept in memory: the core limits only the bytes of commands.
    pub query_bytes: usize,
    /// Bytes of replies on one connection that the client has not taken yet. Beyond that the node reads no more of its
    /// requests, and the transport makes the client wait. All connections of one client together may have 16 times as
    /// much; beyond that, each may still have 64 KiB.
    pub reply_bytes: usize,
}

impl Default for ServiceLimits {
    fn default() -> Self {
        ServiceLimits {
            connections: 1024,
            in_flight: 16_384,
            request_bytes: 8 << 20,
            query_bytes: 64 << 10,
            reply_bytes: 16 << 20,
        }
    }
}
