//! The commands of `raft-node` that meet etcd's API.

mod import;
mod lock;
mod native;
