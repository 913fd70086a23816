//! Opens the data of a node that does not run: for a start that prepares them, and for commands such as `recover`.

use std::fs::File;
use std::path::Path;

use anyhow::Result;
use raft_core::NodeId;
use raft_node::StartError;
use raft_node::config::NodeConfig;
use raft_node::kv::{KvError, KvIdentity, KvStore};
use raft_node_runtime::{NodeSettings, Renumbering, StoppedNode};
use raft_storage::{Engine, Identity, StorageError, Store, roll_back_manifest};
use rustix::process::{FlockType, fcntl_getlk};

use super::layout;
use super::remedy;

/// The store raises its index and its revision without a copy of its data.
pub(crate) const RENUMBERING: Renumbering<KvStore> = Renumbering::InPlace(KvStore::skip_to);

/// Whether another process has the store in this data directory open.
pub(crate) fn is_running(data_dir: &Path) -> bool {
    let is_held = |lock| fcntl_getlk(lock, &FlockType::WriteLock.into()).is_ok_and(|holder| holder.is_some());
    File::open(data_dir.join(layout::KV).join("LOCK")).is_ok_and(is_held)
}

/// Opens the store of a node that is stopped.
pub(crate) fn store(config: &NodeConfig) -> Result<KvStore> {
    let id = config.id;
    layout::prepare(&config.data_dir).map_err(|error| explain(config, error))?;
    let identity = KvIdentity { cluster: config.cluster.clone(), node: id };
    KvStore::open(config.data_dir.join(layout::KV), &identity, &config.kv).map_err(|error| match error {
        KvError::InUse { .. } => running(id, error.into()),
        error => {
            remedy::add(config, anyhow::Error::new(error).context(format!("the state of node {id} cannot be read")))
        }
    })
}

/// Prepares a forced recovery from a copy of a running node. The copy of the log or of the store may name files that were
/// made after its folder was listed: it then goes back to the files that it has.
pub(crate) fn roll_back_copy(config: &NodeConfig) -> Result<()> {
    let dir = &config.data_dir;
    layout::prepare(dir).map_err(|error| explain(config, error))?;
    let rolled_back = Store::roll_back_copy(&dir.join(layout::LOG), &dir.join(layout::MARK))
        .and_then(|_| roll_back_manifest(&dir.join(layout::KV)));
    rolled_back.map(drop).map_err(|error| explain(config, error.into()))
}

/// Opens the store and the log of a node that is stopped.
pub(crate) fn node(config: &NodeConfig) -> Result<StoppedNode<KvStore>> {
    StoppedNode::open(&mut settings(config), store(config)?, RENUMBERING).map_err(|error| explain(config, error))
}

/// The settings with which the node would be started, except for those of the network.
pub(crate) fn settings(config: &NodeConfig) -> NodeSettings {
    let raft = config.raft.clone();
    let mut settings = NodeSettings::default();
    settings.identity = Some(Identity::new(&config.cluster, config.id));
    settings.data_dir = Some(config.data_dir.clone());
    settings.peers.clone_from(&config.peers);
    // The engine on the disk counts: `serve --engine` may have chosen another one than the file.
    settings.storage.engine = Engine::found_in(config.data_dir.join(layout::LOG)).or(config.engine);
    settings.storage.journal.direct_io = config.direct_io;
    settings.storage.rocksdb.direct_io = config.direct_io;
    // The server asks the other nodes itself, before it makes or changes any file.
    settings.is_forced = true;
    settings.change_home(|home| home.tune(move |config| *config = raft));
    settings
}

/// Adds to the error what has to be done, if the node runs or its data are damaged.
pub(crate) fn explain(config: &NodeConfig, error: StartError) -> anyhow::Error {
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
