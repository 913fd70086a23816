//! Bootstraps nodes that run and wait, as their administrator's client.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use futures_util::future::{join_all, try_join_all};
use raft_core::NodeId;
use raft_node::client::protocol::NodeStatus;
use raft_node::client::{Client, Complaints, Error, Missing};
use raft_node_api::facts::Facts;
use serde_json::json;
use tokio::time::sleep;

use super::plan::{NodeState, Nodes, Refusal, plan};
use crate::cli::commands::{self, reason};
use crate::cli::exit::ClusterExists;
use crate::cli::{ClientArgs, Done, output};

const PAUSE: Duration = Duration::from_millis(100);
/// How long the nodes get to elect a leader, at least. They give an initial member that is down 5 s to object.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(args: &ClientArgs, client: &Client, without: &Nodes) -> Result<Done> {
    let start = Instant::now();
    let nodes = loop {
        let found = survey(client).await?;
        match plan(&found, without) {
            Ok(nodes) => break nodes,
            // They may have been started just now.
            Err(Refusal::Silent(_)) if start.elapsed() < client.timeout() => sleep(PAUSE).await,
            Err(refusal) => return Err(explain(refusal, &found, start.elapsed())),
        }
    };
    check_programs(client, &nodes).await?;
    commands::report_interruption(args);
    let outcomes = join_all(nodes.iter().map(|id| client.bootstrap(*id))).await;
    // A node that the request has missed gets the cluster from the others, if they are a majority.
    let failures = outcomes.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect();
    let status = await_leader(client, &nodes, failures).await?;
    let members: Nodes = status.members.keys().copied().collect();
    let leader = status.node;
    let text = format!("The cluster is bootstrapped, with the voters {}. Node {leader} leads.", list(&members));
    output::line(args, &json!({ "voters": members, "leader": leader }), &text)?;
    Ok(Done::Ok)
}

/// Fails if some of the `nodes` run the server, and others a program on the library. They could share no data.
async fn check_programs(client: &Client, nodes: &Nodes) -> Result<()> {
    let statuses = try_join_all(nodes.iter().map(|id| client.status(*id))).await?;
    let running = |is_store| statuses.iter().find(|status| Facts::of(status).is_store == is_store);
    if let (Some(server), Some(other)) = (running(true), running(false)) {
        bail!(
            "node {} runs `raft-node serve`, but node {} runs another program, so nothing was changed\n\
             start the same program on all nodes, each with a new data directory",
            server.node,
            other.node
        );
    }
    Ok(())
}

/// Asks the nodes in the client's settings, and the initial members that these name.
async fn survey(client: &Client) -> Result<BTreeMap<NodeId, NodeState>> {
    let mut all = BTreeMap::new();
    loop {
        let unasked: Vec<_> = client.nodes().into_iter().filter(|id| !all.contains_key(id)).collect();
        if unasked.is_empty() {
            return Ok(all);
        }
        for (id, found) in join_all(unasked.into_iter().map(async |id| (id, ask(client, id).await))).await {
            let found = match found {
                Err(error @ Error::Timeout { .. }) => NodeState::Silent(reason(id, &error)),
                found => found?,
            };
            all.insert(id, found);
        }
    }
}

async fn ask(client: &Client, id: NodeId) -> Result<NodeState, Error> {
    let status = client.status(id).await?;
    if status.last_index > 0 || status.leader.is_some() || Facts::of(&status).founding_id.is_some() {
        return Ok(NodeState::HasCluster);
    }
    let members = client.initial_members(id).await?;
    let known = client.nodes();
    for (member, address) in members.iter().filter(|(member, _)| !known.contains(member)) {
        client.add_node(*member, address);
    }
    Ok(NodeState::Waits(members.into_keys().collect()))
}

/// Returns the leader's status once all `nodes` belong to its cluster. `failures` are those of the requests to bootstrap.
async fn await_leader(client: &Client, nodes: &Nodes, failures: Vec<String>) -> Result<NodeStatus, Error> {
    let start = Instant::now();
    loop {
        let answers = join_all(nodes.iter().map(|id| client.status(*id))).await;
        let problem = |(id, answer): (&NodeId, &Result<NodeStatus, Error>)| match answer {
            Ok(status) if status.leader.is_some() && Facts::of(status).founding_id.is_some() => None,
            Ok(status) => Some(format!("node {id}: {}", status.not_ready)),
            Err(error) => Some(format!("node {id}: {}", reason(*id, error))),
        };
        let problems: Vec<_> = nodes.iter().zip(&answers).filter_map(problem).collect();
        let leader = answers.iter().flatten().find_map(|status| status.leader).filter(|_| problems.is_empty());
        if let Some(leader) = leader
            && let Ok(status) = client.status(leader).await
            && status.is_leader()
        {
            return Ok(status);
        }
        if start.elapsed() >= client.timeout().max(ELECTION_TIMEOUT) {
            let why = [failures, problems].concat().join("; ");
            return Err(Error::OutcomeUnknown { why: format!("the cluster has no leader yet: {why}") });
        }
        sleep(PAUSE).await;
    }
}

fn explain(refusal: Refusal, found: &BTreeMap<NodeId, NodeState>, waited: Duration) -> anyhow::Error {
    let initial_members = |id| match found.get(&id) {
        Some(NodeState::Waits(members)) if !members.is_empty() => list(members),
        _ => "none".to_owned(),
    };
    match refusal {
        Refusal::HasCluster(id) => ClusterExists(format!(
            "node {id} belongs to a cluster already, so nothing was changed\n\
             for a node that has lost its data, use `raft-node member replace`; after quorum loss, `raft-node recover`"
        ))
        .into(),
        Refusal::Silent(silent) => {
            let why = |id: &NodeId| match found.get(id) {
                Some(NodeState::Silent(why)) => (*id, why.clone()),
                _ => (*id, String::new()),
            };
            let nodes = Complaints(silent.iter().map(why).collect());
            let ids = list(&silent).replace(' ', "");
            anyhow::Error::new(Error::Timeout { waited, reason: Missing::Node, nodes }).context(format!(
                "an initial member does not answer\nstart it; only if it has no data, add `--without {ids}`"
            ))
        }
        Refusal::NoInitialMember => anyhow!(
            "no node is an initial member, so nothing was changed\n\
             list all initial members in the `[peers]` of each, itself included, and start them without --join"
        ),
        Refusal::ListsDiffer(one, other) => anyhow!(
            "the nodes differ in their initial members, so nothing was changed: node {one} has {}, and node {other} \
             has {}\n\
             give them the same `[peers]`, and start them without --join",
            initial_members(one),
            initial_members(other)
        ),
        Refusal::NoQuorum => anyhow!("--without leaves no quorum of the initial members, so nothing was changed"),
    }
}

fn list(nodes: &Nodes) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
