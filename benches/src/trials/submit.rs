//! `Replica::submit` and `Remote::submit` beside `Raft::propose`: three nodes in one process, with logs on the disk and QUIC between them.
//!
//! All ways write to the same cluster, in turn. What is proposed has no session, and is not decoded. Each way
//! is measured with many callers and with a lone one. Further clusters show how long a command waits for a [`snapshot`].

mod snapshot;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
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

const HEADER: [&str; 4] = ["way", "op/s", "times propose (95 %)", "longest wait, ms"];

#[derive(Default, Serialize, Deserialize)]
struct Length<const USES_TIME: bool>(u64);

impl<const USES_TIME: bool> App for Length<USES_TIME> {
    type Command = String;
    type Reply = u64;
    const USES_TIME: bool = USES_TIME;

    fn is_quick(_: &String) -> bool {
        true
    }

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

impl<A: App + Queries> Cluster<A> {
    /// Starts three nodes with the state from `make`, and their directories in `dir`.
    async fn start(dir: &Path, make: impl Fn() -> A) -> Result<Self> {
        let authority = CertificateAuthority::generate(DEFAULT_VALIDITY)?;
        let addresses = xtask_cluster::free_addresses(3)?;
        let mut nodes = Vec::new();
        for id in addresses.keys() {
            let own = authority.issue_node("bench", NodeId(*id), DEFAULT_VALIDITY)?;
            let builder = Replica::builder(make())
                .tls(TlsIdentity::from_pem(&authority.credentials().cert_pem, &own.cert_pem, &own.key_pem)?)
                .serve_clients(|name, _| name == "load")
                .data_dir(dir.join(format!("node-{id}.data")))
                .peers(addresses.iter().map(|(id, address)| (NodeId(*id), address.to_string())));
            nodes.push(builder.start().await?);
        }
        let own = authority.issue_client("bench", "load", DEFAULT_VALIDITY)?;
        let tls = TlsIdentity::from_pem(&authority.credentials().cert_pem, &own.cert_pem, &own.key_pem)?;
        let remote = Remote::connect(addresses.values().map(ToString::to_string), tls).await?;
        Ok(Cluster { nodes, remote })
    }

    async fn stop(self) -> Result<()> {
        for node in self.nodes {
            node.shutdown().await?;
        }
        Ok(())
    }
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

/// What callers have seen in one measurement.
#[derive(Clone, Copy)]
struct Seen {
    /// Writes a second.
    rate: f64,
    longest_wait: Duration,
}

/// Adds the row and the samples of several measurements.
fn report(outcome: &mut Outcome, name: &str, all: &[Seen], times: Option<Ratio>) {
    let waits = || all.iter().map(|seen| seen.longest_wait.as_secs_f64() * 1000.0);
    let median = Summary::of(rates(all)).map(|summary| summary.median);
    let longest = Summary::of(waits()).map(|summary| summary.max);
    outcome.row(vec![name.to_owned(), shown(median, 0), ratio(times), shown(longest, 1)]);
    outcome.samples.add(format!("{name}, op/s"), rates(all));
    outcome.samples.add(format!("{name}, longest wait, ms"), waits());
}

fn rates(all: &[Seen]) -> Vec<f64> {
    all.iter().map(|seen| seen.rate).collect()
}

async fn measure<A: App<Command = String>>(
    cluster: &Cluster<A>,
    way: Way,
    callers: u32,
    time: Duration,
) -> Result<Seen> {
    let Cluster { nodes, remote } = cluster;
    let leader = nodes[0].ready().await?;
    let node = nodes.iter().find(|node| (node.id() == leader) != (way == Way::SubmitAtFollower)).context("no node")?;
    let begin = Instant::now();
    let mut tasks = JoinSet::new();
    for _ in 0..callers {
        let (node, remote) = (node.clone(), remote.clone());
        tasks.spawn(async move {
            let mut writes = 0_u64;
            let mut longest_wait = Duration::ZERO;
            let mut last = Instant::now();
            while last - begin < time {
                let command = "x".repeat(PAYLOAD);
                match way {
                    Way::Propose => _ = node.raft().propose(command).await?,
                    Way::SubmitAtLeader | Way::SubmitAtFollower => _ = node.submit(command).await?,
                    Way::SubmitAtRemote => _ = remote.submit(command).await?,
                }
                writes += 1;
                let sent = std::mem::replace(&mut last, Instant::now());
                longest_wait = longest_wait.max(last - sent);
            }
            Ok((writes, longest_wait))
        });
    }
    let all = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
    let rate = all.iter().map(|(writes, _)| writes).sum::<u64>() as f64 / begin.elapsed().as_secs_f64();
    let longest_wait = all.iter().map(|(_, wait)| *wait).max().unwrap_or_default();
    ensure!(nodes[0].ready().await? == leader, "the leader has changed");
    Ok(Seen { rate, longest_wait })
}

async fn compare<A: App<Command = String>>(
    cluster: &Cluster<A>,
    args: &SubmitArgs,
    outcome: &mut Outcome,
) -> Result<()> {
    let loads = [(args.tasks, ""), (1, "lone ")];
    let time = Duration::from_secs_f64(args.seconds);
    let mut seen = loads.map(|_| WAYS.map(|_| Vec::new()));
    let mut rejected = Vec::new();
    for turn in turns::all(1 + args.repetitions, loads.len(), WAYS.len()) {
        let (way, name) = WAYS[turn.side];
        let (callers, _) = loads[turn.load];
        let one = attempt(name, &mut rejected, async || measure(cluster, way, callers, time).await).await?;
        // The first round warms up.
        if turn.round > 0 {
            seen[turn.load][turn.side].push(one);
        }
    }
    rejected.into_iter().for_each(|note| outcome.note(note));
    for ((_, prefix), of_load) in loads.into_iter().zip(&seen) {
        for ((way, name), own) in WAYS.into_iter().zip(of_load) {
            let times = Ratio::of_pairs(&rates(own), &rates(&of_load[0])).filter(|_| way != Way::Propose);
            report(outcome, &format!("{prefix}{name}"), own, times);
        }
    }
    Ok(())
}

pub(super) async fn run(args: &SubmitArgs) -> Result<Outcome> {
    let mut outcome = Outcome::new("submit", &args.stage.dir, &HEADER);
    outcome.setting("tasks", args.tasks);
    outcome.setting("command bytes", PAYLOAD);
    outcome.setting("rounds", format!("{} of {} s", args.repetitions, args.seconds));
    outcome.setting("agreed time", if args.time { "used" } else { "not used" });
    outcome.setting("state for snapshots", format!("{} MB", args.state_mb));
    outcome.legend(
        "op/s: median of the rounds; longest wait: of any command; during snapshots: a lone caller at the leader",
    );
    if args.time {
        run_with::<true>(args, &mut outcome).await?;
    } else {
        run_with::<false>(args, &mut outcome).await?;
    }
    report(&mut outcome, "during a snapshot", &snapshot::run::<false>(args).await?, None);
    report(&mut outcome, "during a snapshot from a cheap copy", &snapshot::run::<true>(args).await?, None);
    Ok(outcome)
}

async fn run_with<const USES_TIME: bool>(args: &SubmitArgs, outcome: &mut Outcome) -> Result<()> {
    let cluster = Cluster::start(&args.stage.dir, Length::<USES_TIME>::default).await?;
    let compared = compare(&cluster, args, outcome).await;
    cluster.stop().await?;
    compared
}
