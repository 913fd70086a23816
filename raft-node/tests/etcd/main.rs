//! Tests of the etcd API, with real processes of `raft-node` and of etcd.

mod calls;
mod client;
mod cluster;
mod differential;
mod gateway;
mod history;
mod import;
mod limits;
mod lists;
mod locks;
mod maintenance;
mod native;
mod requests;
mod tls;
