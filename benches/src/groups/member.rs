//! One of the node processes. It carries out commands from its standard input, one a line.

use std::fs;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use procfs::process::Process;
use raft_core::{GroupId, NodeId, Role};
use raft_net::TlsIdentity;
use raft_node::config::EngineName;
use raft_node::{GroupOptions, Metrics, Node, Raft};
use raft_storage::StoreOptions;
use tokio::task::JoinSet;

use crate::cluster::{CLUSTER, NODES};
use crate::counter::Counter;
use crate::load;

/// Groups that are opened at a time.
const AT_A_TIME: usize = 32;

/// Runs until it is told to stop, or its input ends.
pub(crate) fn run(id: u64, dir: &Path, engine: EngineName) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let node = runtime.block_on(start(NodeId(id), dir, engine))?;
    let led = || runtime.block_on(led(&node));
    for line in commands() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let answer: Vec<u64> = match words[..] {
            ["figures"] => runtime.block_on(figures(&node))?,
            ["open", first, last, awake, prompt] => {
                runtime.block_on(open(&node, first.parse()?, last.parse()?, awake.parse()?, prompt.parse()?))?
            }
            ["spread"] => runtime.block_on(spread(&node))?,
            ["load", clients, size, seconds] => {
                runtime.block_on(write(led()?, clients.parse()?, size.parse()?, seconds.parse()?))?
            }
            ["stop"] => {
                runtime.block_on(async {
                    node.shutdown();
                    node.stopped().await
                })?;
                say(&[])?;
                return Ok(());
            }
            _ => bail!("not understood: {line}"),
        };
        say(&answer)?;
    }
    Ok(())
}

/// The lines of the standard input. When it ends, so does the process, even in the middle of a long command.
pub(crate) fn commands() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).for_each(|line| drop(sender.send(line)));
        std::process::exit(0);
    });
    lines
}

pub(crate) fn say(numbers: &[u64]) -> Result<()> {
    let mut out = std::io::stdout().lock();
    write!(out, "ok")?;
    for number in numbers {
        write!(out, " {number}")?;
    }
    writeln!(out)?;
    Ok(out.flush()?)
}

/// What a node is started with.
pub(crate) struct Site {
    pub(crate) tls: TlsIdentity,
    pub(crate) peers: Vec<(NodeId, String)>,
    pub(crate) listen: SocketAddr,
    pub(crate) data_dir: PathBuf,
    pub(crate) storage: StoreOptions,
}

impl Site {
    pub(crate) fn read(id: NodeId, dir: &Path, engine: EngineName) -> Result<Self> {
        let text = |name: String| fs::read_to_string(dir.join(&name)).with_context(|| name);
        let tls =
            TlsIdentity::from_pem(&text("ca.pem".into())?, &text(format!("{id}.pem"))?, &text(format!("{id}.key"))?)?;
        let mut peers = Vec::new();
        for line in text("peers".into())?.lines() {
            let (peer, address) = line.split_once(' ').context("peers")?;
            peers.push((NodeId(peer.parse()?), address.to_owned()));
        }
        let listen = peers.iter().find(|(peer, _)| *peer == id).context("not a peer")?.1.parse()?;
        let mut storage = StoreOptions::default();
        storage.engine = Some(engine.into());
        Ok(Site { tls, peers, listen, data_dir: dir.join(format!("node-{id}")), storage })
    }
}

async fn start(id: NodeId, dir: &Path, engine: EngineName) -> Result<Node> {
    let Site { tls, peers, listen, data_dir, storage } = Site::read(id, dir, engine)?;
    let node = Node::builder().identity(id, CLUSTER).data_dir(data_dir).storage_options(storage);
    Ok(node.listen(listen).tls(tls).peers(peers).start().await?)
}

/// Each of the groups that this node leads gets so many `clients`.
async fn write(led: Vec<Raft>, clients: usize, size: usize, seconds: u64) -> Result<Vec<u64>> {
    let command = Bytes::from(vec![7; size]);
    // In an `Arc`, so that a write does not clone the whole handle.
    let rafts = led.into_iter().flat_map(|raft| std::iter::repeat_n(raft, clients)).map(Arc::new);
    let writers = rafts.map(|raft| {
        let command = command.clone();
        move || {
            let (raft, command) = (raft.clone(), command.clone());
            async move { Ok(raft.propose(command).await.map(drop)?) }
        }
    });
    load::closed(writers, seconds).await
}

async fn open(node: &Node, first: u64, last: u64, awake: bool, prompt: bool) -> Result<Vec<u64>> {
    let mut opening = JoinSet::new();
    for id in first..=last {
        if opening.len() >= AT_A_TIME
            && let Some(done) = opening.join_next().await
        {
            done??;
        }
        let node = node.clone();
        opening.spawn(async move {
            node.create_group(GroupId(id), Counter::new(prompt), GroupOptions::new().quiesce(!awake)).await.map(drop)
        });
    }
    while let Some(done) = opening.join_next().await {
        done??;
    }
    Ok(Vec::new())
}

/// Hands over the groups that another node should lead.
async fn spread(node: &Node) -> Result<Vec<u64>> {
    for raft in led(node).await? {
        let next = NodeId(raft.group().0 % NODES + 1);
        if next != node.id() {
            // If it fails, it is tried again.
            let _ = raft.transfer_leadership(Some(next)).await;
        }
    }
    Ok(Vec::new())
}

/// The groups that this node leads.
async fn led(node: &Node) -> Result<Vec<Raft>> {
    let mut led = Vec::new();
    for status in node.groups().await?.iter().filter(|status| status.role == Role::Leader) {
        led.push(node.group(status.group).await?);
    }
    Ok(led)
}

async fn figures(node: &Node) -> Result<Vec<u64>> {
    let groups = node.groups().await?;
    let leads = groups.iter().filter(|status| status.role == Role::Leader).count() as u64;
    let led = groups.iter().filter(|status| status.leader.is_some()).count() as u64;
    process_figures(node.metrics(), leads, led)
}

/// The answer to `figures`, of a process that `leads` so many groups, and knows the leaders of `led`.
pub(crate) fn process_figures(metrics: &Metrics, leads: u64, led: u64) -> Result<Vec<u64>> {
    let frames = metrics.net.as_ref().map_or(0, |net| net.snapshot().sent.iter().map(|both| both.frames).sum());
    let syncs = metrics.storage.as_ref().map_or(0, |storage| storage.syncs());
    let stat = Process::myself()?.stat()?;
    let millis = (stat.utime + stat.stime) * 1000 / procfs::ticks_per_second();
    Ok(vec![stat.rss * procfs::page_size(), millis, frames, syncs, leads, led])
}
