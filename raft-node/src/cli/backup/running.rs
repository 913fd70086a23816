//! A backup from a node that runs. The node first learns from a majority which writes were acknowledged.

use std::cmp::Reverse;
use std::io::{self, Read};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::protocol::{BackupPiece, NodeStatus};
use raft_node::client::{self, Client, ClientConfig};
use raft_node::config::NodeConfig;
use raft_node_client::Dialler;
use raft_node_runtime::{founding, read_state};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::file::{Saved, Target, may_be_old};
use crate::cli::{ClientArgs, commands};

/// How long a node may take to begin a backup, if neither a flag nor a client's file says.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long it may take for each further piece.
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node that sends no backups may take to write a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_hours(1);
const NO_MEMBER: &str = "it is no member of the cluster";

/// Fetches a backup from whichever node can send one.
pub(super) fn from_cluster(args: &ClientArgs, mut config: ClientConfig, stale: bool, target: &Target) -> Result<Saved> {
    with_runtime(|runtime| {
        config.sessions = false;
        let client = commands::connect(args, config)?;
        let saved = runtime
            .block_on(senders(&client))
            .and_then(|nodes| Download::begin(runtime, &client, nodes, stale))
            .and_then(|download| download.save(target));
        runtime.block_on(client.close());
        saved
    })
}

/// Fetches a backup from the node on this machine, with the node's own certificate.
pub(super) fn from_node(config: &NodeConfig, timeout: Option<Duration>, stale: bool, target: &Target) -> Result<Saved> {
    let last_resort =
        |failure| if stale { target.save_snapshot_after(failure, &config.data_dir) } else { Err(failure) };
    with_runtime(|runtime| {
        let (client, status) = match runtime.block_on(reach(config, timeout.unwrap_or(TIMEOUT))) {
            Ok(reached) => reached,
            Err(error) => return last_resort(error.context(format!("node {} runs, but cannot be asked", config.id))),
        };
        let saved = if sends_backups(&status) {
            Download::begin(runtime, &client, vec![status], stale).and_then(|download| download.save(target))
        } else {
            through_snapshot(runtime, &client, &status, stale, &config.data_dir, target).or_else(last_resort)
        };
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

/// The statuses of the nodes that answer and can send a backup: at least one.
async fn senders(client: &Client) -> Result<Vec<NodeStatus>> {
    let answers = client.status_of_all().await;
    let senders: Vec<_> = answers.values().flatten().filter(|status| sends_backups(status)).cloned().collect();
    if !senders.is_empty() {
        return Ok(senders);
    }
    if let Some(old) = answers.values().flatten().next() {
        bail!(
            "node {} runs version {}, which sends no backups, and no newer node answers: run this command on a node's \
             machine, with that node's file",
            old.node,
            old.version
        );
    }
    let failure = answers.into_values().find_map(Result::err);
    Err(failure.map_or_else(|| anyhow!("no node is known"), |error| anyhow!(error).context("no node answers")))
}

/// Whether the node has version 0.4.0 or a later one.
fn sends_backups(status: &NodeStatus) -> bool {
    let numbers: Vec<u64> = status.version.split('.').map_while(|number| number.parse().ok()).collect();
    numbers[..] >= [0, 4][..]
}

/// Connects to the node where it listens, or else where its peers find it. A node of another founding than the data
/// directory's refuses the connection.
async fn reach(config: &NodeConfig, timeout: Duration) -> Result<(Client, NodeStatus)> {
    let founding = founding::stored(&config.data_dir).context("its founding id cannot be read")?;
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
        client::Error::Timeout { .. } => may_be_old(status.node, &status.not_ready),
        _ => format!("no backup at node {}", status.node),
    };
    anyhow!(error).context(what)
}

/// For a node of version 0.3.0, which sends no backups: has it write a snapshot, and copies that.
fn through_snapshot(
    runtime: &Handle,
    client: &Client,
    status: &NodeStatus,
    stale: bool,
    data_dir: &Path,
    target: &Target,
) -> Result<Saved> {
    let node = status.node;
    if !is_member(status) {
        bail!(if stale {
            format!("node {node} makes no snapshot, since {NO_MEMBER}")
        } else {
            may_be_old(node, NO_MEMBER)
        });
    }
    let caveat = match runtime.block_on(client.read_at(node, Bytes::new(), Consistency::Linearizable)) {
        Ok(_) => None,
        Err(_) if stale => Some(stale_caveat(node)),
        Err(error) => return Err(unconfirmed(status, error)),
    };
    // The request for the snapshot is repeated if the node restarts, and then it may have applied less.
    let applied = runtime.block_on(client.status(node))?.applied_index;
    let made = runtime.block_on(client.snapshot(node, SNAPSHOT_TIMEOUT));
    let needed = made.with_context(|| format!("node {node} has made no snapshot"))?.max(applied);
    match target.save_snapshot(data_dir)? {
        Some(last) if last.index.0 >= needed => Ok(Saved { last, caveat }),
        _ => bail!("node {node} has removed its snapshot before it was copied: repeat the command"),
    }
}

fn stale_caveat(node: NodeId) -> String {
    format!("node {node} has no majority, so the backup lacks whatever the cluster has written without it")
}

/// A backup that a node is sending.
struct Download<'a> {
    runtime: &'a Handle,
    client: &'a Client,
    status: NodeStatus,
    /// The piece that came last, and what is left of its bytes.
    piece: BackupPiece,
    unread: Bytes,
    has_ended: bool,
}

impl<'a> Download<'a> {
    /// Asks one of the `nodes` after the other. Only if none has all acknowledged writes, `stale` takes the newest data.
    fn begin(runtime: &'a Handle, client: &'a Client, mut nodes: Vec<NodeStatus>, stale: bool) -> Result<Self> {
        let ask = |status: &NodeStatus, may_be_stale| {
            let piece = BackupPiece::first(rand::random(), may_be_stale);
            let first = runtime.block_on(client.backup_piece(status.node, piece, client.timeout()))?;
            Ok(Download { runtime, client, status: status.clone(), piece, unread: first, has_ended: false })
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
        let (node, logged, may_be_stale) = (self.status.node, self.status.last_index, self.piece.may_be_stale);
        let (meta, mut state) = read_state(self, format!("the backup from node {node}").as_ref())?;
        let last = target.save(meta, &mut state)?;
        let caveat = match logged.saturating_sub(last.index.0) {
            _ if !may_be_stale => None,
            0 => Some(stale_caveat(node)),
            unapplied => Some(format!(
                "{}, and the last {unapplied} entries of the node's log. A backup of the stopped node has those entries",
                stale_caveat(node)
            )),
        };
        Ok(Saved { last, caveat })
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() && !self.has_ended {
            let next = self.client.backup_piece(self.status.node, self.piece.next(), PIECE_TIMEOUT);
            self.unread = self.runtime.block_on(next).map_err(io::Error::other)?;
            self.piece = self.piece.next();
            self.has_ended = self.unread.is_empty();
        }
        let taken = self.unread.split_to(buffer.len().min(self.unread.len()));
        buffer[..taken.len()].copy_from_slice(&taken);
        Ok(taken.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_of_a_version_that_knows_the_request_is_asked_for_a_backup() {
        let own = env!("CARGO_PKG_VERSION");
        for (version, sends) in [("0.3.0", false), ("", false), (own, true), ("0.10.0-rc.1", true), ("1.0.0", true)] {
            assert_eq!(
                sends_backups(&NodeStatus { version: version.into(), ..NodeStatus::default() }),
                sends,
                "{version}"
            );
        }
    }
}
