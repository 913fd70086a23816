//! etcd's flags, variables and YAML. This folder only translates them into a [`NodeConfig`](raft_node::config::NodeConfig).

// Each module imports only those above it.
mod table;

mod given;
mod yaml;

mod help;
mod listeners;
mod tls;

mod translate;

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

pub(super) use given::{CommandLine, Given, Usage, WrongSetting};
pub(super) use help::{EXAMPLE, help, version};
pub(super) use translate::{Translated, translate};
pub(super) use yaml::read as read_yaml;
