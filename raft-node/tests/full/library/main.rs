//! The commands of the program with nodes of the library, and the examples with real nodes.

mod bank;
mod replica_commands;
#[cfg(feature = "sqlite")]
mod service;
mod shards;
mod shards_admin;
