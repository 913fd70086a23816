//! A backup from a node that runs. The node first learns from a majority which writes were acknowledged.

use std::cmp::Reverse;
use std::io::Read;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use raft_core::NodeId;
use raft_node::client::protocol::{BackupPiece, NodeStatus};
use raft_node::client::{self, Client, ClientConfig};
use raft_node::config::NodeConfig;
use raft_node_api::facts::Facts;
use raft_node_client::Dialler;
use raft_node_remote::backup::Download;
use raft_node_runtime::{founding, read_state};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::file::{Saved, Target, may_be_old};
use crate::cli::{ClientArgs, commands};

/// How long a node may take to begin a backup, if neither a flag nor a client's file says.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long it may take for each further piece.
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);
const NO_MEMBER: &str = "it is not a member of the cluster";

/// Fetches a backup from whichever node can send one.
pub(super) fn from_cluster(args: &ClientArgs, mut config: ClientConfig, stale: bool, target: &Target) -> Result<Saved> {
    with_runtime(|runtime| {
        config.sessions = false;
        let client = commands::connect(args, config)?;
        let saved = runtime
            .block_on(senders(&client))
            .and_then(|nodes| Sending::begin(runtime, &client, nodes, stale))
            .and_then(|download| download.save(target));
        runtime.block_on(client.close());
        saved
    })
}

/// Fetches a backup from the node on this machine, with the node's own certificate.
pub(super) fn from_node(config: &NodeConfig, timeout: Option<Duration>, stale: bool, target: &Target) -> Result<Saved> {
    with_runtime(|runtime| {
        let (client, status) = match runtime.block_on(reach(config, timeout.unwrap_or(TIMEOUT))) {
            Ok(reached) => reached,
            Err(error) => {
                let failure = error.context(format!("node {} runs, but cannot be asked", config.id));
                return if stale { target.save_snapshot_after(failure, &config.data_dir) } else { Err(failure) };
            }
        };
        let saved = Sending::begin(runtime, &client, vec![status], stale).and_then(|download| download.save(target));
        runtime.block_on(client.close());
        saved
    })
}

/// Runs `work`, which may block, while another thread keeps its connections alive.
fn with_runtime<T>(work: impl FnOnce(&Handle) -> Result<T>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start tokio")?;
    let done = thread::scope(|scope| {
        let (_working, ended) = oneshot::channel::<()>();
        let drive = || drop(runtime.block_on(ended));
        thread::Builder::new().spawn_scoped(scope, drive).context("cannot start a thread")?;
        let _entered = runtime.enter();
        work(runtime.handle())
    });
    // Does not wait for name lookups that are still under way.
    runtime.shutdown_background();
    done
}

/// The statuses of the nodes that answer: at least one.
async fn senders(client: &Client) -> Result<Vec<NodeStatus>> {
    let answers = client.status_of_all().await;
    let senders: Vec<_> = answers.values().flatten().cloned().collect();
    if !senders.is_empty() {
        return Ok(senders);
    }
    let failure = answers.into_values().find_map(Result::err);
    Err(failure.map_or_else(|| anyhow!("no node is known"), |error| anyhow!(error).context("no node answers")))
}

/// Connects to the node where it listens, or else where its peers find it. A node with another cluster UUID than the data
/// directory's refuses the connection.
async fn reach(config: &NodeConfig, timeout: Duration) -> Result<(Client, NodeStatus)> {
    let founding = founding::stored(&config.data_dir).context("its cluster UUID cannot be read")?;
    let forwarder = Dialler::new(config.net_settings(), config.tls.load()?).stating(founding).forwarder()?;
    let client = forwarder.client(timeout);
    let listen = on_this_machine(config.listen).to_string();
    forwarder.locate(config.id, listen.clone());
    let mut status = client.status(config.id).await;
    if status.is_err()
        && let Some(advertised) = config.peers.get(&config.id).filter(|advertised| **advertised != listen)
    {
        forwarder.locate(config.id, advertised.clone());
        status = client.status(config.id).await;
    }
    Ok((client, status?))
}

fn on_this_machine(listen: SocketAddr) -> SocketAddr {
    match listen {
        SocketAddr::V4(any) if any.ip().is_unspecified() => (Ipv4Addr::LOCALHOST, any.port()).into(),
        SocketAddr::V6(any) if any.ip().is_unspecified() => (Ipv6Addr::LOCALHOST, any.port()).into(),
        one => one,
    }
}

fn is_member(status: &NodeStatus) -> bool {
    status.members.get(&status.node).is_some_and(|member| member.identity == status.identity)
}

/// Explains why the node with this `status` has not confirmed that it has all acknowledged writes.
fn unconfirmed(status: &NodeStatus, error: client::Error) -> anyhow::Error {
    let what = match error {
        client::Error::Timeout { .. } if status.not_ready.is_empty() => {
            may_be_old(status.node, "it is cut off, or far behind")
        }
        client::Error::Timeout { .. } => may_be_old(status.node, status.cause_and_remedy().0),
        _ => format!("no backup at node {}", status.node),
    };
    anyhow!(error).context(what)
}

fn stale_caveat(node: NodeId) -> String {
    format!("node {node} has no quorum, so the backup lacks what the cluster wrote without it")
}

/// A backup that a node is sending.
struct Sending<'a> {
    status: NodeStatus,
    may_be_stale: bool,
    download: Box<dyn Read + 'a>,
}

impl<'a> Sending<'a> {
    /// Asks one of the `nodes` after the other. Only if none has all acknowledged writes, `stale` takes the newest data.
    fn begin(runtime: &'a Handle, client: &'a Client, mut nodes: Vec<NodeStatus>, stale: bool) -> Result<Self> {
        let ask = |status: &NodeStatus, may_be_stale| {
            let node = status.node;
            let download = Download::begin(BackupPiece::first(rand::random(), may_be_stale), move |piece| {
                let wait = if piece.number == 0 { client.timeout() } else { PIECE_TIMEOUT };
                runtime.block_on(client.backup_piece(node, piece, wait))
            })?;
            Ok(Sending { status: status.clone(), may_be_stale, download: Box::new(download) })
        };
        nodes.sort_by_key(|status| Reverse(status.applied_index));
        let mut failure = None;
        // Those that know a leader come first. Without `stale` the others get time for an election.
        let (led, unled): (Vec<_>, Vec<_>) = nodes.iter().partition(|status| status.leader.is_some());
        for status in led.into_iter().chain(unled.into_iter().filter(|_| !stale)).filter(|status| is_member(status)) {
            match ask(status, false) {
                Ok(download) => return Ok(download),
                Err(error) => failure = failure.or(Some(unconfirmed(status, error))),
            }
        }
        let newest = nodes.first().context("no node answers")?;
        if stale {
            return ask(newest, true).with_context(|| format!("no backup at node {}", newest.node));
        }
        Err(failure.unwrap_or_else(|| anyhow!(may_be_old(newest.node, NO_MEMBER))))
    }

    fn save(self, target: &Target) -> Result<Saved> {
        let (node, logged, may_be_stale) = (self.status.node, self.status.last_index, self.may_be_stale);
        let is_store = Facts::of(&self.status).app_version.is_none();
        target.check_format(is_store)?;
        let (meta, mut state) = read_state(self.download, format!("the backup from node {node}").as_ref())?;
        let last = target.save(meta, is_store, &mut state)?;
        let caveat = match logged.saturating_sub(last.index.0) {
            _ if !may_be_stale => None,
            0 => Some(stale_caveat(node)),
            unapplied => Some(format!(
                "{}, and the last {unapplied} entries of its log\nTo include those entries, stop the node and repeat the backup.",
                stale_caveat(node)
            )),
        };
        Ok(Saved { last, caveat })
    }
}
