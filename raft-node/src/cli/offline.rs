//! For commands that work on the data directory of a node, and not through the network.

use anyhow::Result;
use raft_node::config::flags::Variables;
use raft_node::config::{NodeConfig, Overrides};
use rustix::fs::Mode;

use super::{OfflineArgs, limits};
use crate::daemon::{layout, refuse_replica};

/// For a command that opens the log and the store.
pub(super) fn prepare(args: &OfflineArgs) -> Result<()> {
    show_warnings(args);
    keep_files_private();
    limits::raise_for_files();
    limits::check_threads()
}

/// Makes the files that this process creates from now on readable by their owner only, also those of RocksDB.
pub(super) fn keep_files_private() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Prints warnings on standard error from now on, such as those of damaged files.
fn show_warnings(args: &OfflineArgs) {
    let log = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(std::io::stderr);
    let log = log.without_time().with_target(false).with_ansi(false).log_internal_errors(false);
    // It fails only if there is a log already. Fields are not flattened: `error` at the top means that a command has failed.
    let _ = if args.json { log.json().try_init() } else { log.try_init() };
}

/// The `advice` says what does for a `Replica` and for `Shards` what the command does for the key-value store.
pub(super) fn config(args: &OfflineArgs, advice: &str) -> Result<NodeConfig> {
    // With `join`, the file need not name the nodes with which the cluster began: these commands do not need them.
    let overrides = Overrides { data_dir: args.data_dir.clone(), join: true, ..Overrides::default() };
    let config = NodeConfig::of_program(args.config.as_deref(), Variables::of_node(std::env::vars_os()), overrides)?;
    refuse_replica(&config, advice)?;
    Ok(config)
}

/// The same for a command that reads a node's data. If the node is started as etcd, those are in the folder `member`.
pub(super) fn config_with_data(args: &OfflineArgs, advice: &str) -> Result<NodeConfig> {
    let mut config = config(args, advice)?;
    if let Some(folder) = layout::folder_in_etcd_mode(&config.data_dir) {
        config.data_dir = folder;
    }
    Ok(config)
}
