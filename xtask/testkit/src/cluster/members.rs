//! Adding members to a [`Cluster`], and waiting for them.

use raft_core::NodeId;
use raft_node_client::Client;
use raft_node_client::protocol::NodeStatus;

use crate::{Cluster, Run as _, eventually};

/// Waits until a node's status satisfies `condition`, and returns that status.
pub async fn has_status(
    client: &Client,
    id: NodeId,
    what: &str,
    condition: impl Fn(&NodeStatus) -> bool,
) -> NodeStatus {
    eventually(&format!("node {id}: {what}"), async || match client.status(id).await {
        Ok(status) if condition(&status) => Ok(status),
        other => Err(format!("{other:?}")),
    })
    .await
}

/// Waits until a node has applied what is committed by now.
pub async fn catches_up(client: &Client, id: NodeId) {
    let known = client.status_of_all().await;
    let goal = known.values().flatten().map(|status| status.commit_index).max().expect("a node answers");
    has_status(client, id, &format!("it applies entry {goal}"), |status| status.applied_index >= goal).await;
}

impl Cluster {
    /// Starts all nodes, and waits for a leader. Returns its id.
    pub async fn start_all(&mut self) -> NodeId {
        self.ids().into_iter().for_each(|id| self.spawn(id));
        self.leader().await
    }

    /// Kills all nodes, which must be running.
    pub fn kill_all(&mut self) {
        self.ids().into_iter().for_each(|id| self.kill(id));
    }

    /// All nodes but this one, running or not.
    pub fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.ids().into_iter().filter(|other| *other != id).collect()
    }

    /// A client that knows the address of this node only.
    pub fn client_of(&self, id: NodeId) -> Client {
        self.client_with(|config| config.nodes.retain(|node, _| *node == id))
    }

    /// Waits until a node's reason for not being ready contains `words`.
    pub async fn is_not_ready(&self, id: NodeId, words: &str) -> NodeStatus {
        has_status(&self.client(), id, words, |status| status.not_ready.contains(words)).await
    }

    /// Adds a node as a voter, as soon as it answers.
    pub async fn add_voter(&self, id: NodeId) {
        self.add(id, "--wait 60s").await;
    }

    /// Adds a node as a learner, as soon as it answers.
    pub async fn add_learner(&self, id: NodeId) {
        self.add(id, "--learner").await;
    }

    async fn add(&self, id: NodeId, flags: &str) {
        let line = format!("member add {id} {} {flags}", self.address(id));
        eventually("the new node answers", async || {
            let added = self.command(&line).run_async().await;
            assert!(added.code == 0 || added.stderr.contains("start it first"), "{added:?}");
            added.code == 0
        })
        .await;
    }
}
