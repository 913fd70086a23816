//! `Replica::submit` and `Remote::submit` beside `Raft::propose`: three nodes in one process, with logs on the disk and QUIC between them.
//!
//! All ways write to the same cluster, in turn. What is proposed has no session, and is not decoded.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use raft_node::pki::{CertificateAuthority, DEFAULT_VALIDITY};
use raft_node::{App, NodeId, Queries, Remote, Replica, TlsIdentity};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use xtask_cluster::flags::SubmitArgs;

use super::attempt;
use super::outcome::Outcome;
use crate::figures::Summary;
use crate::ratio::Ratio;
use crate::table::{ratio, shown};
use crate::turns;

/// Bytes of a command.
const PAYLOAD: usize = 256;

#[derive(Default, Serialize, Deserialize)]
struct Length<const USES_TIME: bool>(u64);

impl<const USES_TIME: bool> App for Length<USES_TIME> {
    type Command = String;
    type Reply = u64;
    const USES_TIME: bool = USES_TIME;

    fn apply(&mut self, text: String) -> u64 {
        self.0 += text.len() as u64;
        self.0
    }
}

impl<const USES_TIME: bool> Queries for Length<USES_TIME> {
    type Query = ();
    type Answer = u64;

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

/// The nodes, and a client that is no member.
struct Cluster<A> {
    nodes: Vec<Replica<A>>,
    remote: Remote<String, u64>,
}

#[derive(Clone, Copy, PartialEq)]
enum Way {
    Propose,
    SubmitAtLeader,
    SubmitAtFollower,
    SubmitAtRemote,
}

const WAYS: [(Way, &str); 4] = [
    (Way::Propose, "propose at the leader"),
    (Way::SubmitAtLeader, "submit at the leader"),
    (Way::SubmitAtFollower, "submit at a follower"),
    (Way::SubmitAtRemote, "submit at a remote"),
];

/// Writes a second.
async fn measure<A: App<Command = String>>(cluster: &Cluster<A>, way: Way, args: &SubmitArgs) -> Result<f64> {
    let Cluster { nodes, remote } = cluster;
    let leader = nodes[0].ready().await?;
    let node = nodes.iter().find(|node| (node.id() == leader) != (way == Way::SubmitAtFollower)).context("no node")?;
    let (begin, time, mut tasks) = (Instant::now(), Duration::from_secs_f64(args.seconds), JoinSet::new());
    for _ in 0..args.tasks {
        let (node, remote) = (node.clone(), remote.clone());
        tasks.spawn(async move {
            let mut writes = 0_u64;
            while begin.elapsed() < time {
                let command = "x".repeat(PAYLOAD);
                match way {
                    Way::Propose => _ = node.raft().propose(command).await?,
                    Way::SubmitAtLeader | Way::SubmitAtFollower => _ = node.submit(command).await?,
                    Way::SubmitAtRemote => _ = remote.submit(command).await?,
                }
                writes += 1;
            }
            Ok(writes)
        });
    }
    let writes: u64 = tasks.join_all().await.into_iter().sum::<Result<u64>>()?;
    let rate = writes as f64 / begin.elapsed().as_secs_f64();
    (nodes[0].ready().await? == leader).then_some(rate).ok_or_else(|| anyhow!("the leader has changed"))
}

async fn compare<A: App<Command = String>>(cluster: &Cluster<A>, args: &SubmitArgs) -> Result<Outcome> {
    let mut rates = WAYS.map(|_| Vec::new());
    let mut rejected = Vec::new();
    for turn in turns::all(1 + args.repetitions, 1, WAYS.len()) {
        let (way, name) = WAYS[turn.side];
        let rate = attempt(name, &mut rejected, async || measure(cluster, way, args).await).await?;
        // The first round warms up.
        if turn.round > 0 {
            rates[turn.side].push(rate);
        }
    }
    let mut outcome = Outcome::new("submit", &args.stage.dir, &["way", "op/s", "times propose (95 %)"]);
    outcome.setting("tasks", args.tasks);
    outcome.setting("command bytes", PAYLOAD);
    outcome.setting("rounds", format!("{} of {} s", args.repetitions, args.seconds));
    outcome.setting("agreed time", if args.time { "used" } else { "not used" });
    rejected.into_iter().for_each(|note| outcome.note(note));
    for ((way, name), own) in WAYS.into_iter().zip(&rates) {
        let median = Summary::of(own.iter().copied()).map(|summary| summary.median);
        let times = Ratio::of_pairs(own, &rates[0]).filter(|_| way != Way::Propose);
        outcome.row(vec![name.to_owned(), shown(median, 0), ratio(times)]);
        outcome.samples.add(format!("{name}, op/s"), own.iter().copied());
    }
    Ok(outcome)
}

pub(super) async fn run(args: &SubmitArgs) -> Result<Outcome> {
    if args.time { run_with::<true>(args).await } else { run_with::<false>(args).await }
}

async fn run_with<const USES_TIME: bool>(args: &SubmitArgs) -> Result<Outcome> {
    let authority = CertificateAuthority::generate(DEFAULT_VALIDITY)?;
    let (addresses, mut nodes) = (xtask_cluster::free_addresses(3)?, Vec::new());
    for id in addresses.keys() {
        let own = authority.issue_node("bench", NodeId(*id), DEFAULT_VALIDITY)?;
        let builder = Replica::builder(Length::<USES_TIME>::default())
            .tls(TlsIdentity::from_pem(&authority.credentials().cert_pem, &own.cert_pem, &own.key_pem)?)
            .serve_clients(|name, _| name == "load")
            .data_dir(args.stage.dir.join(format!("node-{id}.data")))
            .peers(addresses.iter().map(|(id, address)| (NodeId(*id), address.to_string())));
        nodes.push(builder.start().await?);
    }
    let own = authority.issue_client("bench", "load", DEFAULT_VALIDITY)?;
    let tls = TlsIdentity::from_pem(&authority.credentials().cert_pem, &own.cert_pem, &own.key_pem)?;
    let remote = Remote::connect(addresses.values().map(ToString::to_string), tls).await?;
    let cluster = Cluster { nodes, remote };
    let outcome = compare(&cluster, args).await;
    for node in cluster.nodes {
        node.shutdown().await?;
    }
    outcome
}
