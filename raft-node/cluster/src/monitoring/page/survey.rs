//! Asks the other members for their status, with this node's certificate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raft_core::NodeId;
use raft_net::Reports;
use raft_net::founding::Stated;
use raft_node_api::protocol::{Lag, NodeStatus};
use raft_node_client::Forwarder;
use raft_node_client::retry::Failure;
use raft_node_runtime::cluster::status::fetch;
use raft_node_runtime::{Advice, Raft};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::monitoring::shards::Overview;

/// How long a member may take to answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// For so long answers are used again. Anybody may ask for the page, and must not keep the members busy with that.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// The status of each member, or why it has given none.
type Answers = BTreeMap<NodeId, Result<NodeStatus, String>>;

/// What this node and the members that it knows say of themselves.
pub(super) struct Survey {
    pub(super) own: NodeStatus,
    pub(super) others: Answers,
    /// That of this node. The others are taken to be started in the same way.
    pub(super) advice: &'static dyn Advice,
    /// As this node sees them, if it has shards.
    pub(super) shards: Option<Overview>,
}

impl Survey {
    /// All nodes, by id.
    pub(super) fn nodes(&self) -> BTreeMap<NodeId, Result<&NodeStatus, &String>> {
        let others = self.others.iter().map(|(id, answer)| (*id, answer.as_ref()));
        others.chain([(self.own.node, Ok(&self.own))]).collect()
    }

    pub(super) fn statuses(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes().into_values().flatten()
    }

    pub(super) fn term(&self) -> u64 {
        self.statuses().map(|status| status.term).max().unwrap_or(0)
    }

    /// The leader of the newest term. A node that answers is believed about itself rather than its followers.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let (term, nodes) = (self.term(), self.nodes());
        let mut named = self.statuses().filter(|status| status.term == term).filter_map(|status| status.leader);
        named.find(|id| !matches!(nodes.get(id), Some(Ok(status)) if status.leader != Some(*id)))
    }

    /// The leader's status, if it has answered.
    pub(super) fn of_leader(&self) -> Option<&NodeStatus> {
        self.nodes().get(&self.leader()?)?.ok()
    }

    /// What the leader knows of a follower.
    pub(super) fn lag(&self, id: NodeId) -> Option<Lag> {
        self.of_leader()?.lags.get(&id).copied()
    }

    /// How many voters are known to run, and how many there are.
    pub(super) fn voters(&self) -> (usize, usize) {
        let voters: Vec<_> = self.own.members.iter().filter(|(_, member)| !member.is_learner()).collect();
        let runs = |id: NodeId| !matches!(self.others.get(&id), Some(Err(_))) || self.is_heard_by_leader(id);
        (voters.iter().filter(|(id, _)| runs(**id)).count(), voters.len())
    }

    pub(super) fn is_heard_by_leader(&self, id: NodeId) -> bool {
        self.lag(id).is_some_and(|lag| lag.silent_ms == 0)
    }
}

#[derive(Default)]
pub(super) struct Surveyor {
    /// The last answers, and when they were complete. Locked while the members are asked.
    last: Arc<Mutex<Option<(Instant, Answers)>>>,
}

impl Surveyor {
    pub(super) async fn survey(&self, raft: Raft, own: NodeStatus, shards: Option<Overview>) -> Survey {
        let advice = raft.advice();
        let others = own.members.iter().filter(|(id, _)| **id != own.node);
        let addresses: BTreeMap<_, _> = others.map(|(id, member)| (*id, member.address.clone())).collect();
        let mut last = self.last.clone().lock_owned().await;
        // A task of its own goes on when the browser gives up, so the limit holds then, too.
        let asking = tokio::spawn(async move {
            last.take_if(|(at, answers)| at.elapsed() > FRESH_FOR || !answers.keys().eq(addresses.keys()));
            if let Some((_, answers)) = &*last {
                return answers.clone();
            }
            let answers = ask_all(&raft, addresses).await;
            *last = Some((Instant::now(), answers.clone()));
            answers
        });
        // It fails only when the process ends.
        Survey { own, others: asking.await.unwrap_or_default(), advice, shards }
    }
}

/// Dials the members that are not connected anew each time, so that a page which nobody looks at costs nothing. States no
/// founding id to those, because the page is to show a node of another cluster, too.
async fn ask_all(raft: &Raft, addresses: BTreeMap<NodeId, String>) -> Answers {
    let Some(dialler) = raft.dialler() else { return Answers::new() };
    let forwarder = match dialler.stating(Stated::Nothing).forwarder() {
        Ok(forwarder) => forwarder,
        Err(error) => return addresses.into_keys().map(|id| (id, Err(error.to_string()))).collect(),
    };
    let connected = raft.reports().map_or_default(Reports::connected_peers);
    let answers = join_all(addresses.into_iter().map(|(id, address)| {
        forwarder.locate(id, address);
        let forwarder = raft.forwarder().filter(|_| connected.contains(&id)).unwrap_or(&forwarder);
        async move { (id, ask(forwarder, id).await) }
    }));
    let answers = answers.await.into_iter().collect();
    tokio::spawn(async move { forwarder.close().await });
    answers
}

async fn ask(forwarder: &Forwarder, id: NodeId) -> Result<NodeStatus, String> {
    fetch(forwarder, id, Instant::now() + PATIENCE).await.map_err(|failure| match failure {
        // The page shows the reason under the node's name.
        Failure::Stopping(_) | Failure::NoGroup(_) => "it is stopping".to_owned(),
        Failure::NotSent(_, why) => why,
        other => other.to_string(),
    })
}
