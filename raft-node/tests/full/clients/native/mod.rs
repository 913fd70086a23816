//! The client library and the native protocol, against real nodes.

mod calls;
mod failover;
mod limits;
mod protocol;
mod sessions;
mod timings;
