//! The cluster under load: its nodes, how to reach them, and their status.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use raft_core::NodeId;
use raft_net::TlsIdentity;
use raft_node::client::protocol::NodeStatus;
use raft_node::client::{Client, ClientConfig};
use xtask_cluster::ClientFiles;

/// How long the cluster may be without a leader before the measurement is given up.
const LEADER_WITHIN: Duration = Duration::from_secs(10);

/// The nodes of a cluster, and the files of its client.
#[derive(Clone, Debug)]
pub(crate) struct Description(pub(crate) xtask_cluster::Description);

impl std::ops::Deref for Description {
    type Target = xtask_cluster::Description;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Description {
    /// The client's identity.
    pub(crate) fn tls(&self) -> Result<TlsIdentity> {
        let ClientFiles { ca, cert, key, .. } = &self.client;
        TlsIdentity::load(ca, cert, key).context("the client's certificate cannot be used")
    }

    /// Where the nodes listen, for a client.
    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, String> {
        self.nodes.iter().map(|node| (NodeId(node.id), node.listen.to_string())).collect()
    }

    /// Where a node listens.
    pub(crate) fn address(&self, id: NodeId) -> Result<SocketAddr> {
        let node = self.nodes.iter().find(|node| node.id == id.0);
        Ok(node.with_context(|| format!("node {id} is not in the cluster description"))?.listen)
    }
}

/// The leader and its term. If two observations are equal, there was no election between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leadership {
    /// The leader.
    pub(crate) leader: NodeId,
    /// The term it was elected in.
    pub(crate) term: u64,
}

impl std::fmt::Display for Leadership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node {} in term {}", self.leader, self.term)
    }
}

/// Reads the nodes' status while they are under load.
pub(crate) struct Observer {
    client: Client,
}

impl Observer {
    /// Does not connect yet. Must be called within a tokio runtime.
    pub(crate) fn new(description: &Description, tls: TlsIdentity) -> Result<Self> {
        let client = Client::new(ClientConfig::new(description.addresses(), tls)).context("no client")?;
        Ok(Observer { client })
    }

    /// Returns the status of one node.
    ///
    /// # Errors
    /// It cannot be reached.
    pub(crate) async fn status_of(&self, node: NodeId) -> Result<NodeStatus> {
        Ok(self.client.status(node).await?)
    }

    /// Returns the status of every node.
    ///
    /// # Errors
    /// A node cannot be reached: figures of a cluster that lost a node mean nothing.
    pub(crate) async fn status(&self) -> Result<BTreeMap<NodeId, NodeStatus>> {
        let answers = self.client.status_of_all().await;
        answers.into_iter().map(|(id, answer)| Ok((id, answer.with_context(|| format!("node {id}"))?))).collect()
    }

    /// Waits until there is a leader that all nodes agree on.
    pub(crate) async fn leadership(&self) -> Result<Leadership> {
        self.leadership_within(LEADER_WITHIN).await
    }

    /// Like [`leadership`](Self::leadership), but gives up after `patience`.
    pub(crate) async fn leadership_within(&self, patience: Duration) -> Result<Leadership> {
        let begin = tokio::time::Instant::now();
        loop {
            let last = match self.status().await {
                Ok(status) => match agreed(&status) {
                    Some(leadership) => return Ok(leadership),
                    None => "the nodes do not agree on a leader".to_owned(),
                },
                Err(error) => format!("{error:#}"),
            };
            if begin.elapsed() > patience {
                bail!("no leader within {} s: {last}", patience.as_secs());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Ends the connections.
    pub(crate) async fn close(&self) {
        self.client.close().await;
    }
}

/// The leadership in which all nodes agree, if they do.
pub(crate) fn agreed(status: &BTreeMap<NodeId, NodeStatus>) -> Option<Leadership> {
    let term = status.values().map(|node| node.term).max()?;
    let leader = status.values().find(|node| node.role == "leader" && node.term == term)?.node;
    let all = status.values().all(|node| node.term == term && node.leader == Some(leader));
    all.then_some(Leadership { leader, term })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64, role: &str, term: u64, leader: Option<u64>) -> (NodeId, NodeStatus) {
        let leader = leader.map(NodeId);
        (NodeId(id), NodeStatus { node: NodeId(id), role: role.into(), term, leader, ..NodeStatus::default() })
    }

    #[test]
    fn only_a_leader_of_the_newest_term_that_all_follow_counts() {
        let good = [node(1, "follower", 3, Some(2)), node(2, "leader", 3, Some(2))];
        assert_eq!(agreed(&good.into()), Some(Leadership { leader: NodeId(2), term: 3 }));
        let behind = [node(1, "follower", 3, Some(2)), node(2, "leader", 2, Some(2))];
        assert_eq!(agreed(&behind.into()), None);
        let unaware = [node(1, "follower", 3, None), node(2, "leader", 3, Some(2))];
        assert_eq!(agreed(&unaware.into()), None);
        assert_eq!(agreed(&BTreeMap::new()), None);
    }
}
