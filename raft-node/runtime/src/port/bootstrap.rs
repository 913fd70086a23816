//! Takes an administrator's request to bootstrap a cluster.
//!
//! The request becomes the file `NEW_CLUSTER`, like one that is made on the node's machine. Only a start decides
//! whether a node bootstraps, so the program [notices](Bootstrap::requested) the file, and starts the node again.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_core::{LogIndex, NodeId};
use raft_node_api::protocol::Response;

use crate::base::files::marker::Marker;
use crate::base::files::stored::Stored;
use crate::base::logging::audit;
use crate::base::logging::request_log::Requester;
use crate::handle::Raft;

/// How often a node without an entry looks for the request.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a node needs for such a request.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    initial_members: BTreeMap<NodeId, String>,
    data_dir: PathBuf,
}

impl Bootstrap {
    /// For the node with this data directory. Without `initial_members` it refuses the request, and waits to be added.
    pub fn new(initial_members: BTreeMap<NodeId, String>, data_dir: PathBuf) -> Self {
        Bootstrap { initial_members, data_dir }
    }

    /// Whether the node is an initial member, and its directory has the request.
    pub fn is_requested(&self) -> bool {
        !self.initial_members.is_empty() && self.has_file()
    }

    fn has_file(&self) -> bool {
        Stored::read(&self.data_dir).has(Marker::NewCluster)
    }

    /// Returns when a node without an entry has got a request. Not for a node that has started with one.
    pub async fn requested(&self, raft: &Raft) {
        const REQUEST: Marker = Marker::NewCluster;
        while raft.status().await.is_ok_and(|status| status.last_log.index == LogIndex::ZERO) {
            if self.has_file() {
                if !self.initial_members.is_empty() {
                    return tracing::info!("a new cluster is asked for: the node starts again, as an initial member");
                }
                tracing::warn!("{} is deleted: this node is no initial member, and waits to be added", REQUEST.name());
                // A later start with other flags must not find a request that nobody means any more.
                if let Err(error) = REQUEST.delete(&self.data_dir) {
                    tracing::error!("{error}");
                    break;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        std::future::pending::<()>().await;
    }

    /// Durably asks the node with this data directory to bootstrap a cluster, as one of the initial members.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write_request(data_dir: &Path) -> io::Result<()> {
        let text = "This file lets the node bootstrap a cluster with its peers. The node deletes it once it has done that.\n\
                    Never put it back once the cluster has run.";
        Marker::NewCluster.write(data_dir, text)
    }

    /// The response to the request of the `client` with this name, which may administer the cluster.
    pub async fn respond(self, raft: Raft, client: String, is_dry_run: bool) -> Response {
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
            return Err(refusal("is no initial member: its `[peers]` do not name it, or it runs with --join"));
        }
        let data_dir = self.data_dir.clone();
        let written = tokio::task::spawn_blocking(move || Self::write_request(&data_dir)).await;
        let written = written.map_err(|_| Response::ShuttingDown)?;
        written.map_err(|error| refusal(&error.to_string()))
    }
}
