//! `raft-node verify`: all members compute a checksum of their store at one index, and these are compared.

mod each_shard;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use clap::Args;
use futures_util::future::join_all;
use raft_core::NodeId;
use raft_node::ShardId;
use raft_node::client::protocol::NodeStatus;
use raft_node::client::{Client, Error};
use raft_node_api::facts::Facts;
use raft_node_kv::Checksum;
use raft_node_runtime::cluster::verify::{Checksums, against, await_checksum, await_replay, checksum, groups, list};
use serde_json::{Value, json};

use self::each_shard::Compared;
use super::shards::{Answers, Survey};
use super::values::parse_duration;
use super::{ClientArgs, Done, commands, output};

const NOT_ASKED: &str = "the nodes cannot be asked for their checksums";

#[derive(Debug, Args)]
pub(super) struct VerifyArgs {
    /// How long to wait for a node that lags. One that has reached the index gets the time to read its whole store
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    wait: Duration,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) fn run(args: &VerifyArgs) -> Result<Done> {
    commands::with_client(&args.client, false, async |client| {
        let Round { answers, finished, checksums } =
            compare(&client, async || client.status_of_all().await, args.wait).await?;
        let shards = match Survey::take(&client, &answers).await {
            Some(survey) => Some(Compared::of(&client, &survey, None, args.wait).await),
            None => None,
        };
        show(&args.client, &checksums, shards.as_ref())?;
        check_histories(answers.values().flatten().chain(&finished))?;
        let verdict = match (judge(&checksums), shards.map(|shards| shards?.judge())) {
            (home, None) => home.map(|()| "the stores of all members agree".to_owned())?,
            (Ok(()), Some(shards)) => {
                format!("the maps of all members agree, and the copies of all {} shards", shards?)
            }
            (Err(home), Some(Ok(_))) => bail!("the map: {home}"),
            (Err(home), Some(Err(shards))) => bail!("{shards}\nthe map: {home}"),
        };
        if !args.client.json {
            output::hint(&verdict);
        }
        Ok(Done::Ok)
    })
}

/// `raft-node shards verify`: compares the copies of all shards, or `only` those of one.
pub(super) async fn shards(
    args: &ClientArgs,
    client: &Client,
    only: Option<ShardId>,
    wait: Option<Duration>,
) -> Result<Done> {
    let wait = wait.unwrap_or(Duration::from_secs(30));
    let compared = Compared::of(client, &Survey::of_shards(client).await?, only, wait).await?;
    if args.json {
        output::json(&json!({ "shards": compared.as_json() }))
    } else {
        output::columns(&compared.as_rows())
    }?;
    let shards = compared.judge()?;
    if !args.json {
        output::hint(&format!("the copies of {shards} shards agree"));
    }
    Ok(Done::Ok)
}

/// One comparison of the members of a group.
struct Round {
    /// The statuses just after the request.
    answers: Answers,
    /// The statuses of the members that have their checksum.
    finished: Vec<NodeStatus>,
    checksums: Checksums,
}

/// Has the members of the group of `client` compute their checksums. `statuses` asks all its nodes.
async fn compare(client: &Client, statuses: impl AsyncFn() -> Answers, wait: Duration) -> Result<Round> {
    let id = rand::random();
    // First, so that the nodes know of every change of the members that was made before.
    let written = client.write(request(client, statuses().await, id, wait).await?).await;
    let answers = statuses().await;
    // A `Replica` may answer only when it has its checksum, which can take longer than the timeout.
    let has_begun = answers.values().flatten().any(|status| Facts::of(status).checksum_for(id).is_some());
    if !(has_begun && matches!(written, Err(Error::OutcomeUnknown { .. }))) {
        written.context(NOT_ASKED)?;
    }
    let newest = answers.values().flatten().max_by_key(|status| (status.term, status.membership_index));
    let members = newest.map(|status| &status.members).filter(|members| !members.is_empty());
    let asked = members.context("no node tells who the members are")?.iter().map(async |(&node, member)| {
        let fetch = || async { client.status(node).await.map_err(|error| commands::reason(node, &error)) };
        match answers.get(&node) {
            Some(Ok(_)) => (node, await_checksum(fetch, member.identity, id, wait).await),
            Some(Err(error)) => (node, Err(commands::reason(node, error))),
            None => (node, Err("it does not answer".to_owned())),
        }
    });
    let statuses: BTreeMap<_, _> = join_all(asked).await.into_iter().collect();
    let of = |status: &Result<_, String>| checksum(status.as_ref()?);
    let checksums = statuses.iter().map(|(node, status)| (*node, of(status))).collect();
    Ok(Round { answers, finished: statuses.into_values().flatten().collect(), checksums })
}

/// The command that asks these nodes for their checksums. A state machine of the user's would take any for its own.
async fn request(client: &Client, answers: Answers, id: u32, wait: Duration) -> Result<Bytes> {
    ensure!(!answers.is_empty(), "no node with a copy answers");
    let statuses: Vec<_> = answers.values().flatten().cloned().collect();
    if statuses.is_empty()
        && let Some(Err(error)) = answers.into_values().next()
    {
        return Err(error).context(NOT_ASKED);
    }
    let fetch = async |node| client.status(node).await.map_err(|error| error.to_string());
    join_all(statuses.iter().map(|status| await_replay(|| fetch(status.node), wait))).await;
    if statuses.iter().any(|status| Facts::of(status).app_version.is_some()) {
        Ok(raft_node_replica::checksum_request(id))
    } else if statuses.iter().any(|status| Facts::of(status).is_store) {
        Ok(Checksum::request(id))
    } else {
        bail!(
            "no node computes checksums, because they run a state machine of their own; nothing was written\n\
             `Raft::checks` compares the entries of such nodes"
        )
    }
}

fn checksums_as_json(checksums: &Checksums) -> Value {
    let nodes = checksums.iter().map(|(node, found)| match found {
        Ok((index, value)) => json!({ "node": node, "index": index, "checksum": format!("{value:016x}") }),
        Err(why) => json!({ "node": node, "error": why }),
    });
    nodes.collect()
}

fn checksums_as_rows(checksums: &Checksums) -> impl Iterator<Item = [String; 3]> {
    checksums.iter().map(|(node, found)| match found {
        Ok((index, value)) => [node.to_string(), index.to_string(), format!("{value:016x}")],
        Err(why) => [node.to_string(), "-".to_owned(), format!("not compared: {why}")],
    })
}

/// Only JSON has the checksums of the `shards`. For people, the error names those that do not agree.
fn show(args: &ClientArgs, checksums: &Checksums, shards: Option<&Result<Compared>>) -> Result<()> {
    if args.json {
        let mut document = json!({ "nodes": checksums_as_json(checksums) });
        if let Some(shards) = shards {
            document["shards"] = shards.as_ref().map_or(Value::Null, Compared::as_json);
        }
        return output::json(&document);
    }
    let rows = checksums_as_rows(checksums);
    output::columns(&[["NODE", "INDEX", "CHECKSUM"].map(str::to_owned)].into_iter().chain(rows).collect::<Vec<_>>())
}

fn judge(checksums: &Checksums) -> Result<()> {
    let groups = groups(checksums);
    if groups.len() > 1 {
        bail!("the stores differ: {}", against(&groups));
    }
    let uncompared: Vec<_> = checksums.iter().filter(|(_, found)| found.is_err()).map(|(node, _)| node).collect();
    if !uncompared.is_empty() {
        bail!("node {} could not be compared", list(uncompared));
    }
    Ok(())
}

/// Fails if one of these nodes knows of a member that has applied other entries.
pub(super) fn check_histories<'a>(statuses: impl Iterator<Item = &'a NodeStatus>) -> Result<()> {
    let mut found_by = BTreeMap::<NodeId, BTreeSet<NodeId>>::new();
    for status in statuses {
        for peer in Facts::of(status).diverged_peers {
            found_by.entry(peer).or_default().insert(status.node);
        }
    }
    if found_by.is_empty() {
        return Ok(());
    }
    let each = found_by.iter().map(|(node, others)| format!("node {node} differs from node {}", list(others)));
    bail!(
        "the logs have diverged (split brain): {}\n\
         each side may have the only copy of acknowledged writes: keep all files, and see docs/server/corruption.md",
        each.collect::<Vec<_>>().join("; ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_passes_only_if_all_members_agree() {
        let said = |values: [Option<u64>; 3]| {
            let found = values.map(|value| value.map(|value| (9, value)).ok_or_else(String::new));
            judge(&(1..).map(NodeId).zip(found).collect()).err().map_or_default(|error| error.to_string())
        };
        assert_eq!(said([Some(5); 3]), "");
        assert_eq!(said([Some(5), Some(6), Some(5)]), "the stores differ: node 2 against node 1, 3");
        assert_eq!(said([Some(5), None, Some(6)]), "the stores differ: node 1 against node 3");
        assert_eq!(said([Some(5), None, Some(5)]), "node 2 could not be compared");
    }
}
