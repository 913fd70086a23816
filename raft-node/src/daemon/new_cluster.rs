//! Notices a request for a new cluster while the node runs. Only a start decides whether a node bootstraps, so the node
//! then starts itself again.

use std::time::Duration;

use raft_core::LogIndex;
use raft_node::Raft;
use raft_node::config::NodeConfig;
use raft_node_runtime::startup::{Marker, Stored};

/// How often a node without an entry looks for the request.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns when a node without an entry has got a request. Not for a node that has started with one.
pub(super) async fn requested(config: &NodeConfig, raft: &Raft) {
    const REQUEST: Marker = Marker::NewCluster;
    while raft.status().await.is_ok_and(|status| status.last_log.index == LogIndex::ZERO) {
        if Stored::read(&config.data_dir).has(REQUEST) {
            if !config.initial_members.is_empty() {
                return tracing::info!("a new cluster is asked for: the node starts again, as an initial member");
            }
            tracing::warn!("{} is deleted: this node is no initial member, and waits to be added", REQUEST.name());
            // A later start with other flags must not find a request that nobody means any more.
            if let Err(error) = REQUEST.delete(&config.data_dir) {
                tracing::error!("{error}");
                break;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    std::future::pending::<()>().await;
}
