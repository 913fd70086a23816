//! Where a backup comes from: what the flags, the file of settings and the variables mean together.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use raft_core::NodeId;
use raft_node::client::ClientConfig;
use raft_node::config::flags::{Variables, read_text};
use raft_node::config::{ClientFile, ConfigError, NodeConfig, Overrides};

use super::file::Format;
use crate::cli::{ClientArgs, OfflineArgs, commands};
use crate::daemon::{layout, refuse_etcd_data, refuse_replica, stopped};

const CLIENT_FILE: &str = "RAFT_CLIENT_CONFIG";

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
        if let Some(file) = &node.config {
            // Once, since it may be a pipe.
            let text = read_text(file).map_err(|source| ConfigError::Read { path: file.clone(), source })?;
            if !is_of_client(&text) {
                return Self::of_node(node, &text);
            }
            ensure!(node.data_dir.is_none(), "--data-dir needs a node's file, but {} is a client's", file.display());
            let settings = ClientFile::of_program_text(file, &text, Variables::of_client(std::env::vars_os()))?;
            return Ok(Origin::Cluster(Box::new(commands::client_config_of(client, settings)?)));
        }
        if variable("RAFT_NODE_ID").is_some() {
            return Self::of_node(node, "");
        }
        if let Some(dir) = &node.data_dir {
            anyhow::bail!(
                "{} has no data of a member that was started as etcd. For any other node, give its file with --config",
                dir.display()
            );
        }
        let client = ClientArgs { config: variable(CLIENT_FILE), ..*client };
        Ok(Origin::Cluster(Box::new(commands::client_config(&client)?)))
    }

    /// `text` is that of the node's file, if it has one.
    fn of_node(args: &OfflineArgs, text: &str) -> Result<Origin> {
        // With `join`, the file need not name the nodes with which the cluster began.
        let overrides = Overrides { data_dir: args.data_dir.clone(), join: true, ..Overrides::default() };
        let variables = Variables::of_node(std::env::vars_os());
        let config = NodeConfig::of_program_text(args.config.as_deref(), text, variables, overrides)?;
        if let Some(directory) = started_as_etcd(&config.data_dir)? {
            return Ok(Origin::Stopped(directory));
        }
        refuse_replica(&config, "its own program calls `Replica::back_up`")?;
        refuse_etcd_data(&config)?;
        if stopped::is_running(&config.data_dir) {
            return Ok(Origin::Running(Box::new(config)));
        }
        let NodeConfig { data_dir, cluster, id, peers, .. } = config;
        Ok(Origin::Stopped(Directory { path: data_dir, cluster, id, peers, usual_format: Format::Native }))
    }

    /// The format with which a cluster of this kind is restored.
    pub(super) fn usual_format(&self) -> Format {
        match self {
            Origin::Cluster(_) | Origin::Running(_) => Format::Native,
            Origin::Stopped(directory) => directory.usual_format,
        }
    }
}

pub(super) fn has_client_variables() -> bool {
    variable(CLIENT_FILE).is_some() || !Variables::of_client(std::env::vars_os()).is_empty()
}

/// An empty variable is not set.
fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

fn is_of_client(text: &str) -> bool {
    let Ok(table) = text.trim_start_matches('\u{feff}').parse::<toml::Table>() else { return false };
    !table.contains_key("node") && (table.contains_key("nodes") || table.contains_key("cluster"))
}

/// `None` unless `dir` is the data directory of a member that was started as etcd, or the folder `member` in it.
fn started_as_etcd(dir: &Path) -> Result<Option<Directory>> {
    use crate::daemon::bootstrap::Identity;

    let folder = dir.join(layout::MEMBER);
    let path = if folder.join(layout::IDENTITY).exists() { folder.clone() } else { dir.to_owned() };
    let Some(Identity { cluster, id, peers, .. }) = Identity::read(&path)? else { return Ok(None) };
    ensure!(
        !stopped::is_running(&path),
        "the member with the data directory {} runs: use `etcdctl snapshot save`, or stop it first",
        dir.display()
    );
    ensure!(
        !path.join(layout::CONVERTING).exists() && !folder.join(layout::MOVING).exists(),
        "a start of the member was interrupted while it changed {}: start it once more",
        dir.display()
    );
    Ok(Some(Directory { path, cluster, id, peers, usual_format: Format::Etcd }))
}
