//! Takes an administrator's request to bootstrap a cluster.
//!
//! The request becomes the file `NEW_CLUSTER`, like one that is made on the node's machine. The program then acts on that.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use raft_core::{LogIndex, NodeId};
use raft_node_api::protocol::Response;
use raft_node_runtime::request_log::Requester;
use raft_node_runtime::startup::Marker;
use raft_node_runtime::{Raft, audit};

/// What a node needs for such a request.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    /// See `NodeConfig::initial_members` of the server.
    pub initial_members: BTreeMap<NodeId, String>,
    pub data_dir: PathBuf,
}

impl Bootstrap {
    /// Durably asks the node with this data directory to bootstrap a cluster, as one of the initial members.
    pub fn write_request(data_dir: &Path) -> io::Result<()> {
        let text = "This file lets the node bootstrap a cluster with its peers. The node deletes it once it has done that.\n\
                    Never put it back once the cluster has run.";
        Marker::NewCluster.write(data_dir, text)
    }

    /// The response to the request of the `client` with this name, which may administer the cluster.
    pub(super) async fn respond(self, raft: Raft, client: String, is_dry_run: bool) -> Response {
        if !is_dry_run {
            let requester = Requester { user: Some(&client), address: None };
            let change = audit::Change::begin(requester, "the node is asked to bootstrap a cluster".to_owned());
            let accepted = self.accept(&raft).await;
            change.end(if accepted.is_ok() { audit::ChangeOutcome::Made } else { audit::ChangeOutcome::Refused });
            if let Err(refusal) = accepted {
                return refusal;
            }
        }
        // Writing to memory does not fail.
        Response::Done(postcard::to_vec(&self.initial_members).unwrap_or_default().into())
    }

    async fn accept(&self, raft: &Raft) -> Result<(), Response> {
        let status = raft.status().await.map_err(|_| Response::ShuttingDown)?;
        let refusal = |why: &str| Response::BadRequest(format!("node {} {why}", status.id));
        if status.last_log.index > LogIndex::ZERO {
            return Err(refusal("belongs to a cluster already"));
        }
        if self.initial_members.is_empty() {
            return Err(refusal("is no initial member: it runs with --join, or its `[peers]` do not name it"));
        }
        let data_dir = self.data_dir.clone();
        let written = tokio::task::spawn_blocking(move || Self::write_request(&data_dir)).await;
        let written = written.map_err(|_| Response::ShuttingDown)?;
        written.map_err(|error| refusal(&error.to_string()))
    }
}
