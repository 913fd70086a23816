//! The running node of the key-value store. It starts from a [`NodeConfig`](raft_node::config::NodeConfig), and knows
//! nothing of the command line.

// Each module imports only those above it.
mod certificates;
pub(crate) mod checks;
mod errors;
pub(crate) mod founding;
pub(crate) mod signals;
mod space;

mod health;
pub(crate) mod remedy;

mod monitor;
mod repair;

mod admission;

mod services;

mod exporter;

mod node;

pub(crate) use errors::told;
pub(crate) use node::{check, run};
pub(crate) use repair::End;
