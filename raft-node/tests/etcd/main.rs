//! Tests of the etcd API, with real processes of `raft-node` and of etcd.

mod availability;
mod client;
mod cluster;
mod differential;
mod gateway;
mod history;
mod http2;
mod import;
mod limits;
mod locks;
mod maintenance;
mod native;
mod probes;
mod requests;
mod tls;
