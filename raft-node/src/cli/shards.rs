//! What the commands learn of a cluster of `Shards`. The statuses that they begin with are those of its home group alone.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures_util::future::join_all;
use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::protocol::NodeStatus;
use raft_node::client::{Client, Error};
use raft_node_api::facts::Facts;
use raft_node_runtime::cluster::status::shards::{QUERY, Report, ShardGroup};

use super::commands::reason;

/// The status of each node that was asked, in one group.
pub(super) type Answers = BTreeMap<NodeId, Result<NodeStatus, Error>>;

/// Why a node has given no report.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoReport {
    #[error("runs version 0.4.0 of the library, which does not tell of its shards")]
    TooOld,
    #[error("does not tell of its shards: {0}")]
    Failed(String),
}

/// The members of a cluster of `Shards` that answer, each with what it says of the shards.
pub(super) struct Survey {
    pub(super) reports: BTreeMap<NodeId, Result<Report, NoReport>>,
    /// Of the home group, if one is known.
    pub(super) leader: Option<NodeId>,
}

impl Survey {
    /// Asks the members that have told their status at `home`. `None` if the cluster has no shards.
    pub(super) async fn take(client: &Client, home: &Answers) -> Option<Survey> {
        let newest = home.values().flatten().max_by_key(|status| (status.term, status.membership_index))?;
        // A node that was removed knows only an old map.
        let is_member = |node| newest.members.is_empty() || newest.members.contains_key(&node);
        let asked =
            home.values().flatten().filter(|status| Facts::of(status).app_version.is_some() && is_member(status.node));
        let answers =
            join_all(asked.map(async |status| (status.node, ask(client, status.node, Consistency::Stale).await)));
        Survey::of(answers.await, newest.leader)
    }

    /// For a command that is only about shards. Fails if no node answers, or the cluster has none.
    pub(super) async fn of_shards(client: &Client) -> Result<Survey> {
        client.status_of_any().await?;
        Survey::take(client, &client.status_of_all().await).await.context("the nodes run no `Shards`")
    }

    /// A node that fails to answer counts as one with shards, unless the others say that there are none.
    fn of(answers: Vec<(NodeId, Result<Option<Report>, NoReport>)>, leader: Option<NodeId>) -> Option<Survey> {
        let is_denied = answers.iter().any(|(_, answer)| matches!(answer, Ok(None)));
        let is_affirmed = answers.iter().any(|(_, answer)| matches!(answer, Ok(Some(_)) | Err(NoReport::TooOld)));
        let reports: BTreeMap<_, _> =
            answers.into_iter().filter_map(|(node, answer)| Some((node, answer.transpose()?))).collect();
        (is_affirmed || !is_denied && !reports.is_empty()).then_some(Survey { reports, leader })
    }

    /// A report from a map with every change that was acknowledged before the call. One node that gives it is enough.
    pub(super) async fn confirmed(&self, client: &Client) -> Result<Report> {
        let mut reasons = Vec::new();
        let mut reports = Vec::from_iter(&self.reports);
        // A node that is cut off, or has an empty directory, would use up the timeout.
        reports.sort_by_key(|(node, _)| Some(**node) != self.leader);
        for (node, report) in reports {
            match report {
                Ok(_) => match ask(client, *node, Consistency::Linearizable).await {
                    Ok(Some(report)) => return Ok(report),
                    Ok(None) => {}
                    Err(why) => reasons.push(format!("node {node} {why}")),
                },
                Err(why) => reasons.push(format!("node {node} {why}")),
            }
        }
        bail!("the cluster has shards, but no node tells where their copies are\n{}", reasons.join("\n"))
    }

    /// The statuses in a shard's group, of its members and of the nodes that the map names. Nodes that have not answered at
    /// home are left out, since each shard would wait for them.
    pub(super) async fn statuses(&self, client: &Client, group: &ShardGroup) -> Answers {
        let client = client.group(group.id());
        let mut answers = Answers::new();
        loop {
            let members = answers.values().flatten().flat_map(|status| status.members.keys());
            let named: BTreeSet<NodeId> = group.holders.iter().chain(members).copied().collect();
            let unasked = named.into_iter().filter(|id| self.reports.contains_key(id) && !answers.contains_key(id));
            let found = join_all(unasked.map(async |id| (id, client.status(id).await))).await;
            if found.is_empty() {
                return answers;
            }
            answers.extend(found);
        }
    }
}

/// `None` from a `Replica`.
async fn ask(client: &Client, node: NodeId, consistency: Consistency) -> Result<Option<Report>, NoReport> {
    let failed = |error| NoReport::Failed(reason(node, &error));
    match client.read_at(node, Bytes::from_static(QUERY), consistency).await {
        Ok(answer) => Report::decode(&answer).map_err(|error| NoReport::Failed(error.to_string())),
        Err(Error::BadRequest(_)) if client.has_shards(node).await.map_err(failed)? => Err(NoReport::TooOld),
        Err(Error::BadRequest(_)) => Ok(None),
        Err(error) => Err(failed(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_has_shards_unless_its_nodes_deny_it() {
        let report = || Ok(Some(Report::default()));
        let failed = || Err(NoReport::Failed(String::new()));
        for (case, answers, has_shards) in [
            ("the key-value store", vec![], false),
            ("a `Replica`", vec![Ok(None), Ok(None)], false),
            ("a `Replica` with a node that has just stopped", vec![Ok(None), failed()], false),
            ("shards", vec![report(), failed()], true),
            ("shards of 0.4.0", vec![Err(NoReport::TooOld)], true),
            ("a stranger among shards", vec![Ok(None), report()], true),
            ("nobody says", vec![failed()], true),
        ] {
            let answers = (1..).map(NodeId).zip(answers).collect();
            assert_eq!(Survey::of(answers, None).is_some(), has_shards, "{case}");
        }
    }
}
