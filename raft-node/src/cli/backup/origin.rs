//! Where a backup comes from: what the flags, the file of settings and the variables mean together.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use raft_core::NodeId;
use raft_node::client::ClientConfig;
use raft_node::config::NodeConfig;
use raft_node_runtime::startup::{Marker, Stored};

use super::file::Format;
use crate::cli::node_or_client::NodeOrClient;
use crate::cli::{ClientArgs, OfflineArgs};
use crate::daemon::{layout, refuse_etcd_data, refuse_replica, stopped};

pub(super) enum Origin {
    /// Any node that a client reaches.
    Cluster(Box<ClientConfig>),
    /// A node that runs on this machine.
    Running(Box<NodeConfig>),
    Stopped(Directory),
}

/// The data directory of a node that does not run.
pub(super) struct Directory {
    /// The folder with the node's files.
    pub(super) path: PathBuf,
    pub(super) cluster: String,
    pub(super) id: NodeId,
    pub(super) peers: BTreeMap<NodeId, String>,
    usual_format: Format,
}

impl Origin {
    /// The arguments are those of one command line, as a `client` and as a `node` would take them.
    pub(super) fn find(client: &ClientArgs, node: &OfflineArgs) -> Result<Origin> {
        if let Some(directory) = node.data_dir.as_deref().map(started_as_etcd).transpose()?.flatten() {
            return Ok(Origin::Stopped(directory));
        }
        match NodeOrClient::find(client, node)? {
            NodeOrClient::Node(config) => Self::of_node(*config),
            NodeOrClient::Client(config) => Ok(Origin::Cluster(config)),
        }
    }

    fn of_node(config: NodeConfig) -> Result<Origin> {
        if let Some(directory) = started_as_etcd(&config.data_dir)? {
            return Ok(Origin::Stopped(directory));
        }
        refuse_replica(
            &config,
            "with an administrator's client file, run `raft-node backup` for a `Replica`, or `raft-node shards backup`",
        )?;
        refuse_etcd_data(&config)?;
        if stopped::is_running(&config.data_dir) {
            return Ok(Origin::Running(Box::new(config)));
        }
        let NodeConfig { data_dir, cluster, id, peers, .. } = config;
        Ok(Origin::Stopped(Directory { path: data_dir, cluster, id, peers, usual_format: Format::Native }))
    }

    /// The name of the cluster.
    pub(super) fn cluster(&self) -> &str {
        match self {
            Origin::Cluster(config) => &config.tls.name().cluster,
            Origin::Running(config) => &config.cluster,
            Origin::Stopped(directory) => &directory.cluster,
        }
    }

    /// The data directory of the node, if it runs on this machine.
    pub(super) fn running_dir(&self) -> Option<PathBuf> {
        match self {
            Origin::Running(config) => Some(config.data_dir.clone()),
            Origin::Cluster(_) | Origin::Stopped(_) => None,
        }
    }

    /// The format with which a cluster of this kind is restored.
    pub(super) fn usual_format(&self) -> Format {
        match self {
            Origin::Cluster(_) | Origin::Running(_) => Format::Native,
            Origin::Stopped(directory) => directory.usual_format,
        }
    }
}

/// `None` unless `dir` is the data directory of a member that was started as etcd, or the folder `member` in it.
fn started_as_etcd(dir: &Path) -> Result<Option<Directory>> {
    use crate::daemon::bootstrap::Identity;

    let path = layout::folder_in_etcd_mode(dir).unwrap_or_else(|| dir.to_owned());
    let Some(Identity { cluster, id, peers, .. }) = Identity::read(&path)? else { return Ok(None) };
    ensure!(
        !stopped::is_running(&path),
        "the member with the data directory {} is running\nUse `etcdctl snapshot save`, or stop it first.",
        dir.display()
    );
    ensure!(
        !Stored::read(&path).has(Marker::Converting) && !Stored::read(&dir.join(layout::MEMBER)).has(Marker::Moving),
        "a start of the member was interrupted while it changed {}\nStart the member once more.",
        dir.display()
    );
    Ok(Some(Directory { path, cluster, id, peers, usual_format: Format::Etcd }))
}
