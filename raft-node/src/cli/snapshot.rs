//! `raft-node snapshot`: has nodes write their state into a file, and compact their logs.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::{self, Client};
use raft_node_runtime::cluster::status::shards::ShardGroup;
use serde_json::json;

use super::shards::{Answers, Survey};
use super::{Done, SnapshotArgs, commands, output};

const SILENT_FOR: Duration = Duration::from_secs(1);

pub(super) fn run(args: &SnapshotArgs) -> Result<Done> {
    commands::with_client(&args.client, false, async |client| {
        let answers = match args.node.map(NodeId) {
            Some(node) if let Ok(status) = client.status(node).await => [(node, Ok(status))].into(),
            // The answers name the members that the configuration lacks, and the address of one that has moved.
            _ => client.status_of_all().await,
        };
        let groups = groups(&client, &answers, args.stale).await?;
        let nodes = args.node.map_or_else(|| members(answers), |id| vec![NodeId(id)]);
        let (mut made, mut failure) = (Vec::new(), None);
        for node in nodes {
            match snapshot_all(&client, node, groups.as_deref().unwrap_or_default(), args).await {
                Ok((index, copies)) => {
                    let mut entry = json!({ "node": node.0, "index": index });
                    let mut text = format!("node {node}: everything up to index {index}");
                    if groups.is_some() {
                        entry["shards"] = copies.into();
                        text = format!("{text} of the map, and its copies of {copies} shards");
                    }
                    made.push(entry);
                    if !args.client.json {
                        output::text(&text)?;
                    }
                }
                // The other nodes make their snapshots all the same.
                Err(error) => {
                    made.push(json!({ "node": node.0, "error": super::told(&error) }));
                    failure = failure.or(Some(error));
                }
            }
        }
        if args.client.json {
            output::json(&json!({ "nodes": made }))?;
        }
        failure.map_or(Ok(Done::Ok), Err)
    })
}

/// The groups of the shards, if the cluster has any.
async fn groups(client: &Client, home: &Answers, may_be_stale: bool) -> Result<Option<Vec<ShardGroup>>> {
    let Some(survey) = Survey::take(client, home).await else { return Ok(None) };
    let report = match survey.reports.values().flatten().next() {
        Some(report) if may_be_stale => report.clone(),
        _ => survey.confirmed(client).await?,
    };
    Ok(Some(report.groups))
}

/// Has one node make a snapshot in its home group, and in each of the `groups` in which it votes. Returns the index of the
/// first, and the number of the others.
async fn snapshot_all(
    client: &Client,
    node: NodeId,
    groups: &[ShardGroup],
    args: &SnapshotArgs,
) -> Result<(u64, usize)> {
    let index = snapshot_at(client, node, args).await?;
    let (mut copies, mut failure) = (0, None);
    for group in groups.iter().filter(|group| group.voters.contains(&node)) {
        match snapshot_at(&client.group(group.id()), node, args).await {
            Ok(_) => copies += 1,
            Err(error) => failure = failure.or(Some(error.context(format!("shard {}", group.shard)))),
        }
    }
    failure.map_or(Ok((index, copies)), Err)
}

/// Has one node make a snapshot: one with every write that has been acknowledged, unless old data are asked for.
async fn snapshot_at(client: &Client, node: NodeId, args: &SnapshotArgs) -> Result<u64> {
    if !args.stale {
        let status = client.status(node).await.map_err(|error| no_snapshot(node, error))?;
        let is_old = |why: &str| {
            format!("no snapshot at node {node}, whose data may be old ({why}; --stale takes them all the same)")
        };
        if status.members.get(&node).is_none_or(|member| member.identity != status.identity) {
            bail!(is_old("it is no member of the cluster"));
        }
        if let Err(error) = client.read_at(node, Bytes::new(), Consistency::Linearizable).await {
            let said = client.status(node).await.map(|status| status.not_ready).ok().filter(|why| !why.is_empty());
            let why = said.unwrap_or_else(|| "it is cut off, or far behind".to_owned());
            return Err(anyhow::Error::new(error).context(is_old(&why)));
        }
    }
    let mut snapshot = pin!(client.snapshot(node, args.wait));
    let made = match tokio::time::timeout(SILENT_FOR, &mut snapshot).await {
        Ok(made) => made,
        Err(_) => {
            if !args.client.json {
                output::hint(&format!("waiting for node {node}, which writes its whole state"));
            }
            snapshot.await
        }
    };
    made.map_err(|error| no_snapshot(node, error))
}

fn no_snapshot(node: NodeId, error: client::Error) -> anyhow::Error {
    let what = match error {
        client::Error::OutcomeUnknown { .. } => {
            format!("node {node} may still be writing its snapshot; --wait gives it more time")
        }
        _ => format!("no snapshot at node {node}"),
    };
    anyhow::Error::new(error).context(what)
}

/// The members, according to the node with the newest membership; or all nodes that were asked, if none has answered.
fn members(answers: Answers) -> Vec<NodeId> {
    let newest = answers.values().flatten().max_by_key(|status| status.membership_index);
    match newest.map(|status| status.members.keys().copied().collect::<Vec<_>>()) {
        Some(members) if !members.is_empty() => members,
        _ => answers.into_keys().collect(),
    }
}
