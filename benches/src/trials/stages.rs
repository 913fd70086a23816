//! Where the time of a write goes: how long each stage of its way takes, as the nodes themselves measure it.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use raft_core::NodeId;
use raft_node::client::protocol::NodeStatus;
use xtask_cluster::flags::StagesArgs;

use super::outcome::Outcome;
use super::{Arena, repeat};
use crate::scenario::{Load, Repetition, Settings, Traffic};
use crate::table::short;

const NODES: u64 = 3;

pub(super) async fn run(args: &StagesArgs) -> Result<Outcome> {
    let mut outcome = Outcome::new("stages", &args.stage.dir, &["clients", "who", "until it is", "p50 us", "p99 us"]);
    outcome.setting("nodes", NODES);
    outcome.setting("value bytes", args.value_size);
    outcome.setting("seconds", args.seconds);
    for &clients in &args.clients {
        // A node never resets its timings, so each number of clients has nodes of its own.
        let dir = args.stage.dir.join(format!("{clients}-clients"));
        let (arena, _) = Arena::open(&args.stage, &dir, NODES, "[metrics]\ntimings = true\n").await?;
        let bench = arena.bench()?;
        let settings = Settings::once(args.seconds, args.value_size);
        let measured = repeat("stages", &bench, (Traffic::Writes, Load::Closed { clients }), &settings, 0).await?;
        let status = arena.observer.status().await?;
        for took in whole_way(&measured, &status)? {
            took.tell(&mut outcome, clients);
        }
        bench.close().await;
        arena.close().await;
    }
    outcome.note("durable, acknowledged and committed all begin when the write has been sent, and go on side by side; any other stage begins where the one above it ends");
    outcome.note("whole: from the request that was read to the answer that lies ready; the client's time has the network and the client in it, too");
    outcome.note("writer: the thread that writes the log, batch by batch; its stages are part of `durable`");
    Ok(outcome)
}

/// How long a stage takes.
#[derive(Clone, Debug, PartialEq)]
struct Took {
    who: String,
    /// Name of the stage: what has happened to the write at its end.
    end: String,
    /// p50 and p99.
    micros: [f64; 2],
}

impl Took {
    fn tell(self, outcome: &mut Outcome, clients: u32) {
        let Took { who, end, micros } = self;
        for (quantile, micros) in ["p50", "p99"].into_iter().zip(micros) {
            outcome.samples.add(format!("{clients} clients, {who}, {end}, {quantile} us"), [micros]);
        }
        outcome.row([vec![clients.to_string(), who, end], micros.map(short).to_vec()].concat());
    }
}

/// All stages of a write: for the client, at the leader, and at a follower.
fn whole_way(measured: &Repetition, status: &BTreeMap<NodeId, NodeStatus>) -> Result<Vec<Took>> {
    let (id, latency) = (NodeId(measured.leader), measured.latency);
    let leader = status.get(&id).context("the leader does not answer")?;
    let follower = status.values().find(|node| node.node != id).context("there is no follower")?;
    let client = Took { who: "client".into(), end: "answered".into(), micros: [latency.p50, latency.p99] };
    Ok([vec![client], stages("leader", leader), stages("follower", follower)].concat())
}

/// Each stage that `node` has measured. What belongs to the other role is left out.
fn stages(role: &str, node: &NodeStatus) -> Vec<Took> {
    let took = |stage: &raft_node::Stage| {
        let (who, end) = stage.name().split_once('.')?;
        let figure = |what: &str| node.metrics.get(&format!("timings.{}.{what}", stage.name())).copied();
        let micros = |what: &str| Some(figure(what)? as f64 / 1e3);
        let (is_own, is_writer) = (who == role, who == "writer");
        let who = if is_writer { format!("{role}, its writer") } else { role.to_owned() };
        let micros = [micros("p50_ns")?, micros("p99_ns")?];
        let took = Took { who, end: end.replace('_', " "), micros };
        ((is_own || is_writer) && figure("count")? > 0).then_some(took)
    };
    raft_node::Stage::ALL.iter().filter_map(took).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_shows_the_stages_of_its_role() {
        let mut node = NodeStatus::default();
        for (stage, count) in
            [("leader.taken_in", 9), ("leader.sent", 0), ("follower.ordered", 9), ("writer.synced", 9)]
        {
            for (what, value) in [("count", count), ("p50_ns", 1500), ("p99_ns", 200_000)] {
                node.metrics.insert(format!("timings.{stage}.{what}"), value);
            }
        }
        let took = |(who, end): (&str, &str)| Took { who: who.into(), end: end.into(), micros: [1.5, 200.0] };
        let expected = [("leader", "taken in"), ("leader, its writer", "synced")].map(took);
        assert_eq!(stages("leader", &node), expected);
        assert_eq!(stages("follower", &node)[0].end, "ordered");
        let mut outcome = Outcome::new("stages", &std::env::temp_dir(), &["clients"]);
        expected.into_iter().for_each(|took| took.tell(&mut outcome, 64));
        let json = serde_json::to_value(&outcome).unwrap();
        assert_eq!(json["rows"][0], serde_json::json!(["64", "leader", "taken in", "1.50", "200"]));
        assert_eq!(json["samples"]["64 clients, leader, its writer, synced, p99 us"], serde_json::json!([200.0]));
    }

    /// After an election the measurement is made again. The old leader's stages were once shown as the leader's all the same.
    #[test]
    fn the_leader_is_the_one_of_the_measurement() {
        let node = |id, stage: &str| {
            let mut node = NodeStatus { node: NodeId(id), ..NodeStatus::default() };
            for what in ["count", "p50_ns", "p99_ns"] {
                node.metrics.insert(format!("timings.{stage}.{what}"), 1000);
            }
            (NodeId(id), node)
        };
        let status = [node(1, "follower.ordered"), node(2, "leader.sent")].into();
        let took = whole_way(&Repetition { leader: 2, ..Repetition::default() }, &status).unwrap();
        let ends: Vec<&str> = took.iter().map(|took| took.end.as_str()).collect();
        assert_eq!(ends, ["answered", "sent", "ordered"]);
    }
}
