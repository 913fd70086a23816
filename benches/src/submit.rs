//! `Replica::submit` beside `Raft::propose`: three nodes in one process, with logs on the disk and QUIC between them.
//!
//! All three ways write to the same cluster, in turn. What is proposed has no session, and is not decoded.
#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use clap::Parser;
use raft_node::pki::{CertificateAuthority, DEFAULT_VALIDITY};
use raft_node::{App, NodeId, Replica, TlsIdentity};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

/// Bytes of a command.
const PAYLOAD: usize = 256;

/// Measures typed commands at a follower and at the leader, beside bytes proposed at the leader.
#[derive(Parser)]
struct Args {
    /// Folder in which the nodes get a temporary one
    #[arg(long)]
    dir: PathBuf,
    /// Tasks that each wait for one write after another
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    tasks: u32,
    /// Seconds of each measurement
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Measurements of each way, after one to warm up
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Lets the application use the agreed time
    #[arg(long)]
    time: bool,
}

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

#[derive(Clone, Copy, PartialEq)]
enum Way {
    Propose,
    SubmitAtLeader,
    SubmitAtFollower,
}

const WAYS: [(Way, &str); 3] = [
    (Way::Propose, "propose at the leader"),
    (Way::SubmitAtLeader, "submit at the leader"),
    (Way::SubmitAtFollower, "submit at a follower"),
];

/// Writes a second.
async fn measure<A: App<Command = String>>(nodes: &[Replica<A>], way: Way, args: &Args) -> Result<f64> {
    let leader = nodes[0].ready().await?;
    let node = nodes.iter().find(|node| (node.id() == leader) != (way == Way::SubmitAtFollower)).context("no node")?;
    let (begin, time, mut tasks) = (Instant::now(), Duration::from_secs(args.seconds), JoinSet::new());
    for _ in 0..args.tasks {
        let node = node.clone();
        tasks.spawn(async move {
            let mut writes = 0_u64;
            while begin.elapsed() < time {
                let command = "x".repeat(PAYLOAD);
                if way == Way::Propose {
                    node.raft().propose(command).await?;
                } else {
                    node.submit(command).await?;
                }
                writes += 1;
            }
            Ok(writes)
        });
    }
    let writes: u64 = tasks.join_all().await.into_iter().sum::<Result<u64>>()?;
    let rate = writes as f64 / begin.elapsed().as_secs_f64();
    (nodes[0].ready().await? == leader).then_some(rate).ok_or_else(|| anyhow!("the leader has changed: measure again"))
}

async fn report<A: App<Command = String>>(nodes: &[Replica<A>], args: &Args) -> Result<()> {
    let mut rates = WAYS.map(|_| Vec::new());
    for round in 0..=args.rounds {
        for ((way, _), rates) in WAYS.iter().zip(&mut rates) {
            let rate = measure(nodes, *way, args).await?;
            rates.extend((round > 0).then_some(rate));
        }
    }
    println!("{} tasks, {PAYLOAD} bytes, medians of {} rounds of {} s", args.tasks, args.rounds, args.seconds);
    for ((_, name), own) in WAYS.iter().zip(&rates) {
        let ratio = median(own.iter().zip(&rates[0]).map(|(own, proposed)| own / proposed).collect());
        println!("{name:22} {:8.0} writes/s  {ratio:.2} of propose", median(own.clone()));
    }
    Ok(())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    f64::midpoint(values[(values.len() - 1) / 2], values[values.len() / 2])
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args = Args::parse();
    if args.time { run::<true>(&args).await } else { run::<false>(&args).await }
}

async fn run<const USES_TIME: bool>(args: &Args) -> Result<()> {
    std::fs::create_dir_all(&args.dir).with_context(|| format!("cannot create {}", args.dir.display()))?;
    let (dir, authority) = (tempfile::tempdir_in(&args.dir)?, CertificateAuthority::generate(DEFAULT_VALIDITY)?);
    let (addresses, mut nodes) = (xtask_cluster::free_addresses(3)?, Vec::new());
    for id in addresses.keys() {
        let own = authority.issue_node("bench", NodeId(*id), DEFAULT_VALIDITY)?;
        let builder = Replica::builder(Length::<USES_TIME>::default())
            .tls(TlsIdentity::from_pem(&authority.credentials().cert_pem, &own.cert_pem, &own.key_pem)?)
            .data_dir(dir.path().join(id.to_string()))
            .peers(addresses.iter().map(|(id, address)| (NodeId(*id), address.to_string())));
        nodes.push(builder.start().await?);
    }
    let outcome = report(&nodes, args).await;
    for node in nodes {
        node.shutdown().await?;
    }
    outcome
}
