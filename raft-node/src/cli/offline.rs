//! For commands that work on the data directory of a node, and not through the network.

use anyhow::Result;
use raft_core::NodeId;
use raft_node::config::flags::Variables;
use raft_node::config::{NodeConfig, Overrides};
use raft_node::kv::{KvError, KvIdentity, KvStore};
use raft_node::{Builder, Raft, StartError};
use raft_node_cluster::monitoring::Disk;
use raft_node_runtime::layout;
use raft_storage::{Engine, StorageError, StoreOptions};
use rustix::fs::Mode;

use super::{OfflineArgs, limits};
use crate::daemon::{refuse_replica, remedy};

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

/// `call` does for a `Replica` what the command does for the key-value store.
pub(super) fn config(args: &OfflineArgs, call: &str) -> Result<NodeConfig> {
    // With `join`, the file need not name the nodes with which the cluster began: these commands do not need them.
    let overrides = Overrides { data_dir: args.data_dir.clone(), join: true, ..Overrides::default() };
    let config = NodeConfig::of_program(args.config.as_deref(), Variables::of_node(std::env::vars_os()), overrides)?;
    refuse_replica(&config, &format!("its own program calls `{call}`"))?;
    Ok(config)
}

/// Opens the store of a node that is stopped.
pub(super) fn store(config: &NodeConfig) -> Result<KvStore> {
    let id = config.id;
    raft_node::prepare_data_dir(&config.data_dir).map_err(|error| explain(config, error))?;
    let identity = KvIdentity { cluster: config.cluster.clone(), node: id };
    KvStore::open(config.data_dir.join(layout::KV), &identity, &config.kv).map_err(|error| match error {
        KvError::InUse { .. } => running(id, error.into()),
        error => {
            remedy::add(config, anyhow::Error::new(error).context(format!("the state of node {id} cannot be read")))
        }
    })
}

/// A builder with the settings with which the node would be started, except for those of the network.
pub(super) fn node(config: &NodeConfig, store: KvStore) -> Result<Builder<KvStore>> {
    let NodeConfig { id, cluster, data_dir, peers, raft, engine, .. } = config.clone();
    let mut storage = StoreOptions::default();
    // The engine on the disk counts: `serve --engine` may have chosen another one than the file.
    storage.engine = Engine::found_in(data_dir.join(layout::LOG)).or(engine);
    Disk::of(&data_dir)?.fit(&mut storage);
    let builder = Raft::builder(store).identity(id, cluster).data_dir(data_dir).peers(peers).storage_options(storage);
    Ok(builder.tune(move |config| *config = raft))
}

/// Adds to the error what has to be done, if the node runs or its data are damaged.
pub(super) fn explain(config: &NodeConfig, error: StartError) -> anyhow::Error {
    match error {
        StartError::Storage(StorageError::InUse { .. }) => running(config.id, error.into()),
        // That may be the backup.
        StartError::Snapshot(_) => error.into(),
        error => remedy::add(config, error.into()),
    }
}

fn running(id: NodeId, error: anyhow::Error) -> anyhow::Error {
    error.context(format!("node {id} runs, and has to be stopped first"))
}
