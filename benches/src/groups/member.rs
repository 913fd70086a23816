//! One of the node processes. It carries out commands from its standard input, one a line.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::sync::mpsc;

use anyhow::{Context as _, Result, bail};
use procfs::process::Process;
use raft_core::{GroupId, NodeId, Role};
use raft_net::TlsIdentity;
use raft_node::config::EngineName;
use raft_node::{GroupOptions, Node, Raft};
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
                runtime.block_on(load::closed(led()?, clients.parse()?, size.parse()?, seconds.parse()?))?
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
fn commands() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).for_each(|line| drop(sender.send(line)));
        std::process::exit(0);
    });
    lines
}

fn say(numbers: &[u64]) -> Result<()> {
    let mut out = std::io::stdout().lock();
    write!(out, "ok")?;
    for number in numbers {
        write!(out, " {number}")?;
    }
    writeln!(out)?;
    Ok(out.flush()?)
}

async fn start(id: NodeId, dir: &Path, engine: EngineName) -> Result<Node> {
    let read = |name: String| fs::read(dir.join(&name)).with_context(|| name);
    let text = |name: String| -> Result<String> { Ok(String::from_utf8(read(name)?)?) };
    let tls = TlsIdentity::from_pem(&text("ca.pem".into())?, &text(format!("{id}.pem"))?, &text(format!("{id}.key"))?)?;
    let mut peers = Vec::new();
    for line in text("peers".into())?.lines() {
        let (peer, address) = line.split_once(' ').context("peers")?;
        peers.push((NodeId(peer.parse()?), address.to_owned()));
    }
    let own = &peers.iter().find(|(peer, _)| *peer == id).context("not a peer")?.1;
    let listen = own.parse()?;
    let data_dir = dir.join(format!("node-{id}"));
    let mut storage = StoreOptions::default();
    storage.engine = Some(engine.into());
    let node = Node::builder().identity(id, CLUSTER).data_dir(data_dir).storage_options(storage);
    Ok(node.listen(listen).tls(tls).peers(peers).start().await?)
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
    let metrics = node.metrics();
    let frames = metrics.net.as_ref().map_or(0, |net| net.snapshot().sent.iter().map(|both| both.frames).sum());
    let syncs = metrics.storage.as_ref().map_or(0, |storage| storage.syncs());
    let leads = groups.iter().filter(|status| status.role == Role::Leader).count() as u64;
    let led = groups.iter().filter(|status| status.leader.is_some()).count() as u64;
    let stat = Process::myself()?.stat()?;
    let millis = (stat.utime + stat.stime) * 1000 / procfs::ticks_per_second();
    Ok(vec![stat.rss * procfs::page_size(), millis, frames, syncs, leads, led])
}
