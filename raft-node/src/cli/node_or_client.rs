//! For commands that take the settings of either a node or a client: which of the two the flags, the file and the
//! variables mean.

use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use raft_node::client::ClientConfig;
use raft_node::config::flags::{Variables, read_text, strict_toml};
use raft_node::config::{ClientFile, ConfigError, NodeConfig, Overrides};

use super::{ClientArgs, OfflineArgs, commands};

const CLIENT_FILE: &str = "RAFT_CLIENT_CONFIG";

pub(super) enum NodeOrClient {
    Node(Box<NodeConfig>),
    Client(Box<ClientConfig>),
}

impl NodeOrClient {
    /// The arguments are those of one command line, as a `client` and as a `node` would take them. A file decides, then a
    /// node's variables, and then a client's.
    pub(super) fn find(client: &ClientArgs, node: &OfflineArgs) -> Result<Self> {
        if let Some(file) = &node.config {
            // Once, since it may be a pipe.
            let text = read_text(file).map_err(|source| ConfigError::Read { path: file.clone(), source })?;
            if !is_of_client(&text) {
                return Self::of_node(node, &text);
            }
            ensure!(node.data_dir.is_none(), "--data-dir needs a node's file, but {} is a client's", file.display());
            let settings = ClientFile::of_program_text(file, &text, Variables::of_client(std::env::vars_os()))?;
            return Ok(Self::Client(Box::new(commands::client_config_of(client, settings)?)));
        }
        if variable("RAFT_NODE_ID").is_some() {
            return Self::of_node(node, "");
        }
        if let Some(dir) = &node.data_dir {
            bail!(
                "{} has no data of a member in etcd mode\nfor any other node, give its file with --config",
                dir.display()
            );
        }
        let client = ClientArgs { config: variable(CLIENT_FILE), ..*client };
        Ok(Self::Client(Box::new(commands::client_config(&client)?)))
    }

    /// `text` is that of the node's file, if it has one.
    fn of_node(args: &OfflineArgs, text: &str) -> Result<Self> {
        // With `join`, the file need not name the nodes with which the cluster began.
        let overrides = Overrides { data_dir: args.data_dir.clone(), join: true, ..Overrides::default() };
        let variables = Variables::of_node(std::env::vars_os());
        Ok(Self::Node(Box::new(NodeConfig::of_program_text(args.config.as_deref(), text, variables, overrides)?)))
    }
}

/// Whether a command with these arguments can do without a node's file or variables.
pub(super) fn needs_no_node(args: &OfflineArgs) -> bool {
    let has_client = || variable(CLIENT_FILE).is_some() || !Variables::of_client(std::env::vars_os()).is_empty();
    args.config.is_none() && (args.data_dir.is_some() || has_client())
}

/// An empty variable is not set.
fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

fn is_of_client(text: &str) -> bool {
    let Ok(table) = strict_toml(text).parse::<toml_edit::DocumentMut>() else { return false };
    !table.contains_key("node") && (table.contains_key("nodes") || table.contains_key("cluster"))
}
