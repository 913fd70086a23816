//! `raft-node status`: every node is asked, and each line says what that node knows of itself.

mod can_stop;
mod crl;
mod divergence;
pub(super) mod problems;
mod quorums;
mod remedies;
mod verdict;

use anyhow::Result;
use raft_core::NodeId;
use raft_node::Stage;
use raft_node::client::protocol::{NodeStatus, SnapshotTransfer};
use raft_node_api::facts::names::{STORE_BYTES, STORE_KEYS};
use raft_node_cluster::monitoring::text::{self, size};
use serde_json::{Value, json};

use self::problems::Problems;
use super::commands::{self, reason};
use super::shards::{Answers, Survey};
use super::{Done, StatusArgs, output};

const HEADERS: [&str; 15] = [
    "NODE", "ROLE", "TERM", "LEADER", "START", "COMMIT", "APPLIED", "DURABLE", "LAST", "FREE", "KEYS", "SIZE", "CRL",
    "VERSION", "NOTE",
];

pub(super) fn run(args: &StatusArgs) -> Result<Done> {
    let StatusArgs { client: args, timings, can_stop, wait } = args;
    commands::with_client(args, false, async |client| {
        if let Some(id) = can_stop {
            return verdict::run(args, &client, NodeId(*id), wait.unwrap_or_default()).await;
        }
        let answers = client.status_of_all().await;
        commands::check_admitted(&answers)?;
        let survey = Survey::take(&client, &answers).await;
        let problems = survey.as_ref().map(Problems::of);
        if args.json {
            let mut document = as_json(&answers);
            if let Some(problems) = &problems {
                document["shards"] = problems.as_json();
            }
            output::json(&document)?;
        } else {
            let table = if *timings { timings_table(&answers) } else { as_table(&answers) };
            output::text(table.trim_end())?;
            if let Some(problems) = &problems {
                output::text(&format!("\n{}", problems.as_text()))?;
            }
        }
        divergence::check(&answers)?;
        if !answers.values().flatten().any(NodeStatus::is_leader) {
            return Ok(Done::NoLeader);
        }
        problems.map_or(Ok(Done::Ok), |problems| problems.outcome())
    })
}

fn as_json(answers: &Answers) -> Value {
    let nodes = answers.iter().map(|(id, answer)| match answer {
        Ok(status) => {
            let mut value = json!(status);
            if let Value::Object(fields) = &mut value {
                fields.insert("reachable".into(), true.into());
                fields
                    .insert("lacks_newest_crl".into(), crl::note(status, answers.values().flatten()).is_some().into());
            }
            value
        }
        Err(error) => json!({ "node": id, "reachable": false, "error": error.to_string() }),
    });
    json!({ "nodes": nodes.collect::<Vec<_>>() })
}

fn as_table(answers: &Answers) -> String {
    let mut rows = vec![HEADERS.map(str::to_owned)];
    for (id, answer) in answers {
        rows.push(match answer {
            Ok(status) => [
                called(*id, status),
                status.role.clone(),
                status.term.to_string(),
                status.leader.map_or("-".into(), |leader| leader.to_string()),
                status.metrics.get("log.start").map_or("-".into(), u64::to_string),
                status.commit_index.to_string(),
                status.applied_index.to_string(),
                status.durable_index.to_string(),
                status.last_index.to_string(),
                bytes(status, "disk.free_bytes"),
                status.metrics.get(STORE_KEYS).map_or("-".into(), u64::to_string),
                bytes(status, STORE_BYTES),
                crl::number(status),
                status.version.clone(),
                note(status, answers),
            ],
            Err(error) => {
                let mut row = [const { String::new() }; HEADERS.len()];
                (row[0], row[1]) = (id.to_string(), "unreachable".into());
                row[HEADERS.len() - 1] = reason(*id, error);
                row
            }
        });
    }
    // Below the table, where they do not widen it.
    let remedies = remedies::lines(answers);
    let table = output::aligned(&rows);
    if remedies.is_empty() { table } else { format!("{table}\n{remedies}\n") }
}

/// A counter of bytes, as one word.
fn bytes(status: &NodeStatus, counter: &str) -> String {
    status.metrics.get(counter).map_or("-".into(), |bytes| size(*bytes).replace(' ', ""))
}

/// The id, and the name if there is one.
fn called(id: NodeId, status: &NodeStatus) -> String {
    let name = status.members.get(&id).map_or("", |member| &member.name);
    if name.is_empty() { id.to_string() } else { format!("{id} {name}") }
}

/// How long each stage of a write took, in microseconds, a line for each stage of each node.
fn timings_table(answers: &Answers) -> String {
    let mut rows = vec![["NODE", "ROLE", "STAGE", "COUNT", "P50 us", "P99 us", "MAX us"].map(str::to_owned)];
    for (id, answer) in answers {
        let line = |role: &str, stage: &str, figures: [String; 4]| {
            let [count, p50, p99, max] = figures;
            [id.to_string(), role.to_owned(), stage.to_owned(), count, p50, p99, max]
        };
        let status = match answer {
            Ok(status) => status,
            Err(error) => {
                rows.push(line("unreachable", &reason(*id, error), [const { String::new() }; 4]));
                continue;
            }
        };
        let figure =
            |stage: Stage, what: &str| status.metrics.get(&format!("timings.{}.{what}", stage.name())).copied();
        let micros = |nanos: Option<u64>| nanos.map_or("-".to_owned(), |nanos| format!("{:.1}", nanos as f64 / 1e3));
        let before = rows.len();
        for stage in Stage::ALL {
            if let Some(count) = figure(stage, "count") {
                let times = ["p50_ns", "p99_ns", "max_ns"].map(|what| micros(figure(stage, what)));
                let [p50, p99, max] = times;
                rows.push(line(&status.role, stage.name(), [count.to_string(), p50, p99, max]));
            }
        }
        if rows.len() == before {
            rows.push(line(
                &status.role,
                "none: timings are off, or nothing was written",
                [const { String::new() }; 4],
            ));
        }
    }
    output::aligned(&rows)
}

/// The last column: why the node is not ready, whether its CRL is outdated, what its followers lack if it leads, and the progress of snapshots.
fn note(status: &NodeStatus, all: &Answers) -> String {
    let not_ready = (!status.not_ready.is_empty()).then(|| format!("not ready: {}", status.cause_and_remedy().0));
    // If the node is not ready, `not_ready` names a refusal that is the cause.
    let refusals = status.refusals.iter().filter(|_| status.not_ready.is_empty());
    let refusals = refusals.map(|(id, reason)| format!("refused by node {id}: {reason}"));
    let followers = status.lags.iter().map(|(id, lag)| {
        let waits = lag.needs_snapshot && !status.snapshots.iter().any(|t| t.outgoing && t.peer == *id);
        let waits = match status.unsent_snapshots.get(id).filter(|_| waits) {
            Some(why) => format!(" and did not get a snapshot: {why}"),
            None if waits => " and waits for a snapshot".to_owned(),
            None => String::new(),
        };
        format!("node {id} {}{waits}", text::lag(status, *id))
    });
    let transfers = status.snapshots.iter().map(|transfer| {
        let SnapshotTransfer { peer, outgoing, bytes, total } = *transfer;
        let way = if outgoing { "to" } else { "from" };
        let part = match bytes.saturating_mul(100).checked_div(total) {
            Some(percent) => format!("{percent} % of {}", size(total)),
            None => format!("{} so far", size(bytes)),
        };
        format!("snapshot {way} node {peer}: {part}")
    });
    let crl = crl::note(status, all.values().flatten());
    not_ready.into_iter().chain(crl).chain(refusals).chain(followers).chain(transfers).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use raft_node::client::protocol::{Lag, Member};
    use raft_node::client::{Complaints, Error, Missing};

    use super::*;

    fn answers() -> Answers {
        let leader = NodeStatus {
            node: NodeId(1),
            cluster: "demo".into(),
            version: "0.1.0".into(),
            role: "leader".into(),
            term: 3,
            leader: Some(NodeId(1)),
            commit_index: 120,
            applied_index: 119,
            last_index: 121,
            durable_index: 121,
            members: BTreeMap::new(),
            membership_index: 0,
            identity: 0,
            followers: [(NodeId(2), 117)].into(),
            unsent_snapshots: [(NodeId(4), "11 MiB are free: too few for 31 MiB".to_owned())].into(),
            lags: [
                (NodeId(2), Lag { entries: 4, bytes: 512, ..Lag::default() }),
                (
                    NodeId(3),
                    Lag { entries: 9000, bytes: 32 << 20, is_guess: true, needs_snapshot: true, silent_ms: 4321 },
                ),
                (NodeId(4), Lag { entries: 121, is_guess: true, needs_snapshot: true, ..Lag::default() }),
                (NodeId(5), Lag::default()),
            ]
            .into(),
            transferring_to: Some(NodeId(2)),
            not_ready: "it hands over".into(),
            snapshots: vec![SnapshotTransfer { peer: NodeId(3), outgoing: true, bytes: 5 << 20, total: 20 << 20 }],
            refusals: [(NodeId(3), "who are you".into())].into(),
            metrics: [
                ("log.syncs".into(), 9),
                ("log.start".into(), 100),
                ("disk.free_bytes".into(), 80 << 30),
                (STORE_KEYS.into(), 7),
                (STORE_BYTES.into(), 64 << 20),
            ]
            .into(),
        };
        let nodes = Complaints([(NodeId(2), "no answer".into())].into());
        let lost = Error::Timeout { waited: Duration::from_secs(1), reason: Missing::Answer, nodes };
        [(NodeId(1), Ok(leader)), (NodeId(2), Err(lost))].into()
    }

    #[test]
    fn the_table_has_a_line_for_each_node() {
        let expected = "\
NODE  ROLE         TERM  LEADER  START  COMMIT  APPLIED  DURABLE  LAST  FREE   KEYS  SIZE   CRL  VERSION  NOTE
1     leader       3     1       100    120     119      121      121   80GiB  7     64MiB  -    0.1.0    not ready: it hands over, node 2 is behind by 4 entries (512 B), \
node 3 not heard for 4.3 s and is behind by 9000 entries (about 32 MiB), node 4 is behind by 121 entries and did not get a snapshot: 11 MiB are free: too few for 31 MiB, node 5 is up to date, \
snapshot to node 3: 25 % of 20 MiB
2     unreachable                                                                                         no answer
";
        assert_eq!(as_table(&answers()), expected);
    }

    #[test]
    fn a_remedy_stands_below_the_table() {
        let mut answers = answers();
        let Some(Ok(status)) = answers.get_mut(&NodeId(1)) else { panic!("it answers") };
        status.not_ready = "no quorum; start the others".into();
        let table = as_table(&answers);
        assert!(
            table.contains("not ready: no quorum, ") && table.ends_with("\n\nnode 1: no quorum; start the others\n"),
            "{table}"
        );
    }

    #[test]
    fn who_has_a_name_is_called_by_it() {
        let mut answers = answers();
        let Some(Ok(status)) = answers.get_mut(&NodeId(1)) else { panic!("it answers") };
        let (role, address, name) = ("voter".into(), "a:1".into(), "berlin-1".into());
        status.members.insert(NodeId(1), Member { role, address, name, identity: 0 });
        assert!(as_table(&answers).contains("\n1 berlin-1  leader "), "{}", as_table(&answers));
    }

    #[test]
    fn who_refuses_a_node_is_told_once() {
        let mut answers = answers();
        let Some(Ok(status)) = answers.get_mut(&NodeId(1)) else { panic!("it answers") };
        let note = |status: &NodeStatus| note(status, &Answers::new());
        assert!(!note(status).contains("refused by"), "{}", note(status));
        status.not_ready.clear();
        assert!(note(status).starts_with("refused by node 3: who are you, node 2 is behind"), "{}", note(status));
    }

    #[test]
    fn json_names_who_is_reachable() {
        let json = as_json(&answers());
        let nodes = json["nodes"].as_array().unwrap();
        assert_eq!((&nodes[0]["node"], &nodes[0]["role"]), (&json!(1), &json!("leader")));
        assert_eq!((&nodes[0]["lags"]["2"]["bytes"], &nodes[0]["snapshots"][0]["peer"]), (&json!(512), &json!(3)));
        assert_eq!((&nodes[0]["transferring_to"], &nodes[0]["not_ready"]), (&json!(2), &json!("it hands over")));
        assert_eq!((&nodes[0]["reachable"], &nodes[0]["metrics"]["log.syncs"]), (&json!(true), &json!(9)));
        assert_eq!(nodes[0]["version"], json!("0.1.0"));
        assert_eq!(nodes[0]["refusals"]["3"], json!("who are you"));
        assert_eq!((&nodes[1]["node"], &nodes[1]["reachable"]), (&json!(2), &json!(false)));
        assert!(nodes[1]["error"].as_str().unwrap().contains("no answer"));
    }
}
