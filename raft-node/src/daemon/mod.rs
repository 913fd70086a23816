//! The running node of the key-value store. It starts from a [`NodeConfig`](raft_node::config::NodeConfig), and knows
//! nothing of the command line.

// Each module imports only those above it.
mod checks;
mod errors;
pub(crate) mod layout;
pub(crate) mod member_names;
pub(crate) mod signals;
mod systemd;

mod advice;
mod schemes;
pub(crate) mod writable;

mod certificates;

mod application;
pub(crate) mod remedy;

pub(crate) mod stopped;

pub(crate) mod start;

mod damage;
mod drop_in;
pub(crate) mod recovery;
mod repair;
mod secret_peers;

mod services;

mod node;

pub(crate) mod bootstrap;

pub(crate) use errors::told;
pub(crate) use node::{check, run};
pub(crate) use repair::End;
pub(crate) use start::{refuse_etcd_data, refuse_replica};
