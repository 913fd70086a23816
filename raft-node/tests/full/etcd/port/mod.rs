//! The etcd port: its protocols, its limits, and when it is open.

mod availability;
mod calls;
mod connections;
mod gateway;
mod http2;
mod limits;
mod probes;
mod tls;
