//! `raft-node new-cluster`: bootstraps a cluster, as a client of its nodes or through one node's data directory.

// Each module imports only those above it.
mod plan;

mod local;
mod remote;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use raft_core::NodeId;

use super::node_or_client::{self, NodeOrClient};
use super::{ClientArgs, Done, OfflineArgs, commands, offline, parse_duration};
use crate::daemon::layout;

#[derive(Debug, Args)]
pub(super) struct NewClusterArgs {
    /// TOML file of a client or of a node [default: a node's variables, or else a client's, such as `RAFT_CLIENT_CONFIG`]
    #[arg(long, value_name = "FILE", env = "RAFT_NODE_CONFIG")]
    pub(super) config: Option<PathBuf>,
    /// Instead of `node.data_dir`. The directory of a member in etcd mode needs no settings
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// With a client's file: continue without the answer of this node, which must have no data of a cluster
    #[arg(long, value_name = "ID", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    without: Vec<u64>,
    /// With a client's file: how long the nodes may take to answer, like 5 (seconds) or 2m [default: 5s, or `timeout_ms` of the file]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// With a client's file: connect over TCP at once, and not only when UDP brings no answer
    #[arg(long)]
    tcp: bool,
    /// Print JSON, errors too
    #[arg(long)]
    pub(super) json: bool,
}

impl NewClusterArgs {
    /// Whether the command can do without the settings of a node.
    pub(super) fn needs_no_node(&self) -> bool {
        node_or_client::needs_no_node(&self.as_node())
    }

    fn as_node(&self) -> OfflineArgs {
        OfflineArgs { config: self.config.clone(), data_dir: self.data_dir.clone(), json: self.json }
    }
}

pub(super) fn run(args: &NewClusterArgs) -> Result<Done> {
    let node = args.as_node();
    let client = ClientArgs { config: args.config.clone(), timeout: args.timeout, tcp: args.tcp, json: args.json };
    let prepare_local = || {
        ensure!(args.without.is_empty(), "--without needs a client's file: the form for one node asks no other");
        offline::prepare(&node)
    };
    if let Some(folder) = args.data_dir.as_deref().and_then(layout::folder_in_etcd_mode) {
        prepare_local()?;
        return local::request(&folder, args.json);
    }
    match NodeOrClient::find(&client, &node)? {
        NodeOrClient::Node(config) => {
            prepare_local()?;
            local::check(&config)?;
            local::request(&config.data_dir, args.json)
        }
        NodeOrClient::Client(config) => {
            let without = args.without.iter().copied().map(NodeId).collect();
            commands::with_config(&client, *config, async |cluster| remote::run(&client, &cluster, &without).await)
        }
    }
}
