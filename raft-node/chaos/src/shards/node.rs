//! The process of one node.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use raft_core::NodeId;
use raft_node::sqlite::Sqlite;
use raft_node::{Call, OnDisk, Placement, ReplicaError, ShardId, Shards, Trouble, VerifyError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::orders::{COPIES, Finding, Holdings, Map, Order, TroubleKind, Unmet};
use crate::disk_app::{self, Reply, Store};
use crate::lines::converse;

/// Makes this program a node. Its value is [`Settings`] in JSON.
pub(super) const FLAG: &str = "--shards-node";
/// So short that calls also give up during a fault, and are repeated.
const TIMEOUT: Duration = Duration::from_secs(5);

type Node = Shards<OnDisk<Sqlite<Store>>>;

#[derive(Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) node: disk_app::Settings,
    /// The TCP port for [orders](Order).
    pub(super) orders: SocketAddr,
    pub(super) joins: bool,
    pub(super) log_level: String,
}

/// Runs a node until it fails or is killed.
pub(crate) fn serve(settings: &str) -> Result<()> {
    let settings: Settings = serde_json::from_str(settings).with_context(|| format!("{FLAG} cannot be read"))?;
    let log = tracing_subscriber::fmt().with_env_filter(&settings.log_level);
    log.with_ansi(false).with_writer(std::io::stderr).init();
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(run(settings))
}

async fn run(Settings { node: settings, orders, joins, .. }: Settings) -> Result<()> {
    let builder = Shards::sqlite::<Store>()
        .tls(settings.tls()?)
        .data_dir(&settings.data_dir)
        .peers(settings.peers())
        .listen(settings.listen)
        .join(joins)
        .timeout(TIMEOUT)
        .snapshot_policy(settings.snapshot_policy())
        .tune(settings.tune())
        .serve_clients(|_, _, call| matches!(call, Call::Submit(_) | Call::Query(_)));
    let node = builder.start().await?;
    let listener = TcpListener::bind(orders).await.with_context(|| format!("cannot listen at {orders}"))?;
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let node = node.clone();
                tokio::spawn(converse(accepted?.0, move |order| carry_out(node.clone(), order)));
            }
            stopped = node.stopped() => bail!("the node has stopped: {stopped:?}"),
        }
    }
}

async fn carry_out(node: Node, order: Order) -> Result<Value, Unmet> {
    match order {
        Order::Create { shard, copies } => node.create(ShardId(shard), copies).await?,
        Order::Delete(shard) => node.delete(ShardId(shard)).await?,
        Order::Move { shard, from, to } => node.move_copy(ShardId(shard), NodeId(from), NodeId(to)).await?,
        Order::Drain(id) => node.drain(NodeId(id)).await?,
        Order::Undrain(id) => node.undrain(NodeId(id)).await?,
        Order::Balance => node.balance().await?,
        Order::RemoveNode(id) => node.remove_node(NodeId(id)).await?,
        Order::AddNode(id, address) => node.add_node(NodeId(id), &address.to_string()).await?,
        Order::ReplaceNode(id, address) => node.replace_node(NodeId(id), NodeId(id), &address.to_string()).await?,
        Order::Recover(shard) => node.recover(ShardId(shard), COPIES).await?,
        Order::RestoreShard(shard, backup) => node.restore_shard(backup, ShardId(shard), COPIES).await?,
        Order::BeginEmpty(shard) => node.begin_empty(ShardId(shard), COPIES).await?,
        Order::DiscardOlderCopies(shard) => node.discard_older_copies(ShardId(shard)).await?,
        Order::BackUp { to, except } => {
            let saved = node.back_up_except(to, except.into_iter().map(ShardId)).await?;
            return Ok(json!(saved.keys().map(|shard| shard.0).collect::<BTreeSet<_>>()));
        }
        Order::Verify(shard) => drop(node.shard(ShardId(shard)).verify().await?),
        Order::Troubles => return Ok(node.troubles().into_iter().map(|trouble| json!(finding(trouble))).collect()),
        Order::HomeLeader => return Ok(json!(node.raft().leader().borrow().map(|leader| leader.0))),
        Order::Map => return Ok(json!(map(&node.placement().await?))),
        Order::Holdings => return Ok(json!(holdings(&node))),
        Order::Contents(shard) => {
            let copy = node.local(ShardId(shard)).ok_or_else(|| Unmet::ForGood("it has no copy".to_owned()))?;
            return Ok(json!(copy.query(Store::items).await?));
        }
        Order::Submit(shard, command) => {
            return Ok(json!(reply(&node, node.shard(ShardId(shard)).submit(command)).await?));
        }
        Order::Query(shard, key) => {
            return Ok(json!(reply(&node, node.shard(ShardId(shard)).query(key)).await?));
        }
    }
    Ok(Value::Null)
}

/// Makes a client's `call`. The others refuse the calls of a wiped node until it has been added, and those have no effect.
async fn reply(node: &Node, call: impl Future<Output = Result<Reply, ReplicaError>>) -> Result<Reply, Unmet> {
    let is_member = node.raft().watch().borrow().membership.contains(node.id());
    match call.await {
        Err(ReplicaError::Refused(_)) if !is_member => Ok(Reply::NotDone),
        Err(ReplicaError::Refused(why)) => Err(Unmet::Refused(why)),
        outcome => Ok(outcome.unwrap_or_else(Reply::of_error)),
    }
}

fn map(placement: &Placement) -> Map {
    let shards = placement.shards.iter();
    let moving = shards.clone().filter(|(_, shard)| !shard.is_settled());
    Map {
        wanted: shards.map(|(id, shard)| (id.0, shard.wanted.iter().map(|node| node.0).collect())).collect(),
        generations: placement.shards.iter().map(|(id, shard)| (id.0, shard.generation)).collect(),
        moving: moving.map(|(id, shard)| format!("shard {id}: {shard:?}")).collect(),
    }
}

fn holdings(node: &Node) -> Holdings {
    let shards = node.local_shards();
    Holdings {
        all: shards.iter().map(|shard| shard.0).collect(),
        voting: shards.iter().filter(|shard| node.local(**shard).is_some()).map(|shard| shard.0).collect(),
    }
}

fn finding((shard, trouble): (ShardId, Trouble)) -> Finding {
    let kind = match &trouble {
        Trouble::NoCopies => TroubleKind::NoCopies,
        Trouble::NoMajority { missing } => TroubleKind::NoMajority { missing: missing.iter().map(|id| id.0).collect() },
        Trouble::NoMap => TroubleKind::NoMap,
        Trouble::NoLeader => TroubleKind::NoLeader,
        Trouble::TooFewCopies { .. } => TroubleKind::TooFewCopies,
        Trouble::StuckMove { .. } => TroubleKind::StuckMove,
        Trouble::Unlisted => TroubleKind::Unlisted,
        Trouble::SetAside => TroubleKind::SetAside,
        _ => TroubleKind::Unexplained,
    };
    Finding { shard: shard.0, kind, text: format!("shard {shard} {trouble}") }
}

impl From<ReplicaError> for Unmet {
    fn from(error: ReplicaError) -> Unmet {
        match error {
            ReplicaError::Unavailable(_) | ReplicaError::OutcomeUnknown(_) => Unmet::ForNow(error.to_string()),
            ReplicaError::Refused(why) => Unmet::Refused(why),
            error => Unmet::ForGood(error.to_string()),
        }
    }
}

impl From<VerifyError> for Unmet {
    fn from(error: VerifyError) -> Unmet {
        match error {
            VerifyError::Replica(error) => error.into(),
            VerifyError::NotCompared { .. } => Unmet::ForNow(error.to_string()),
            error => Unmet::ForGood(error.to_string()),
        }
    }
}
