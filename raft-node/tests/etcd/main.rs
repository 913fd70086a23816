//! Tests of the etcd API, with real processes of `raft-node` and of etcd.

mod availability;
mod bump;
mod calls;
mod client;
mod cluster;
mod differential;
mod drop_in;
mod gateway;
mod history;
mod http2;
mod import;
mod leases;
mod limits;
mod lists;
mod lock_command;
mod locks;
mod maintenance;
mod native;
mod probes;
mod requests;
mod space;
mod tls;
mod unattended;
mod upgrade;
mod users;
mod watches;
