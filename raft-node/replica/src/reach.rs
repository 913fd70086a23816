//! Finds members that are not at the address which the log has for them.
//!
//! A node that has moved dials its peers, so Raft goes on, and the node may even lead. But nobody can forward a command to
//! it. So each node asks its connected peers for their status, at their addresses, and names in its own status a peer that
//! does not answer there.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raft_core::NodeId;
use raft_net::Reports;
use raft_node_api::protocol::NodeStatus;
use raft_node_cluster::route::Router;
use raft_node_cluster::{Miss, status};
use tokio::time::{Instant, sleep};

use super::shared::{Reach, Shared, UNREACHABLE_PEER};

/// Pause between two rounds of questions.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long a peer may take to answer.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Rounds in a row after which a peer counts as unreachable. The connection to a peer that has crashed ends sooner.
const ROUNDS: u32 = 3;

type Answers = BTreeMap<NodeId, Result<NodeStatus, Miss>>;

/// Keeps [`Shared::reach`] up to date until the node stops.
pub(super) async fn watch(router: Arc<Router>, shared: Arc<Shared>) {
    tokio::select! {
        _ = router.raft.stopped() => {}
        never = rounds(&router, &shared) => match never {},
    }
}

async fn rounds(router: &Router, shared: &Shared) -> Infallible {
    let (raft, mut failures) = (&router.raft, Failures::default());
    loop {
        sleep(INTERVAL).await;
        let addresses = raft.addresses().borrow().clone();
        let connected = raft.reports().map(Reports::connected_peers).unwrap_or_default();
        let end = Instant::now() + TIMEOUT;
        let ask = async |peer| (peer, status::fetch(&router.forwarder, peer, end).await);
        let peers: Vec<NodeId> = connected.into_iter().filter(|peer| addresses.contains_key(peer)).collect();
        let answers: Answers = join_all(peers.into_iter().map(ask)).await.into_iter().collect();
        failures.note(&answers);
        let leader = *raft.leader().borrow();
        let reach = failures.judge(raft.id(), leader, &addresses, &answers);
        if let Some(why) = reach.problem.as_ref().filter(|_| shared.reach.lock().problem.is_none()) {
            tracing::warn!("commands cannot be forwarded: {why}");
        }
        *shared.reach.lock() = reach;
    }
}

/// In how many rounds in a row each peer was connected, and could not be dialled.
#[derive(Default)]
struct Failures(BTreeMap<NodeId, u32>);

impl Failures {
    fn note(&mut self, answers: &Answers) {
        let failed = answers.iter().filter(|(_, answer)| matches!(answer, Err(Miss::NotSent(..))));
        self.0 = failed.map(|(peer, _)| (*peer, self.0.get(peer).map_or(1, |before| ROUNDS.min(before + 1)))).collect();
    }

    /// A node is unhealthy if most of its peers cannot reach it, or if it cannot reach the leader.
    fn judge(
        &self,
        own: NodeId,
        leader: Option<NodeId>,
        addresses: &BTreeMap<NodeId, String>,
        answers: &Answers,
    ) -> Reach {
        let unreachable: Vec<NodeId> =
            self.0.iter().filter(|(_, rounds)| **rounds >= ROUNDS).map(|(peer, _)| *peer).collect();
        let statuses = || answers.values().flatten();
        let complaints = statuses().filter(|status| status.metrics.get(UNREACHABLE_PEER) == Some(&own.0)).count();
        let describe = |what: &str, node: NodeId| {
            let address = addresses.get(&node).map_or("its address", String::as_str);
            format!("{what} at {address}. If node {node} has moved, give its new address to `Replica::update_address`")
        };
        let problem = if complaints > statuses().count() / 2 {
            Some(describe("the other members cannot reach it", own))
        } else {
            let leader = leader.filter(|leader| unreachable.contains(leader));
            leader.map(|leader| describe("it hears its leader, but cannot reach it", leader))
        };
        Reach { unreachable: unreachable.first().copied(), problem }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(unreachable: Option<u64>) -> NodeStatus {
        let metrics = unreachable.map(|node| (UNREACHABLE_PEER.to_owned(), node)).into_iter().collect();
        NodeStatus { metrics, ..NodeStatus::default() }
    }

    /// The answers of nodes 2 and 3.
    fn answers(both: [Result<NodeStatus, Miss>; 2]) -> Answers {
        (2..).map(NodeId).zip(both).collect()
    }

    fn problem(failures: &Failures, leader: u64, answers: &Answers) -> String {
        failures.judge(NodeId(1), Some(NodeId(leader)), &BTreeMap::new(), answers).problem.unwrap_or_default()
    }

    #[test]
    fn only_a_leader_that_stays_out_of_reach_makes_a_follower_unhealthy() {
        let failed = answers([Err(Miss::NotSent(NodeId(2), String::new())), Ok(status(None))]);
        let slow = answers([Err(Miss::InDoubt(String::new())), Ok(status(None))]);
        let mut failures = Failures::default();
        for round in [&failed, &failed, &slow, &failed, &failed] {
            failures.note(round);
            assert_eq!(problem(&failures, 2, round), "");
        }
        failures.note(&failed);
        assert!(problem(&failures, 2, &failed).contains("If node 2 has moved"));
        assert_eq!(problem(&failures, 3, &failed), "");
    }

    #[test]
    fn one_peer_of_two_cannot_make_a_node_unhealthy() {
        let said = |second| problem(&Failures::default(), 1, &answers([Ok(status(Some(1))), Ok(status(second))]));
        assert_eq!(said(None), "");
        assert!(said(Some(1)).contains("If node 1 has moved"));
    }
}
