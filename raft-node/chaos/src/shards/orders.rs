//! What the scenario asks of a node, and how.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use raft_node::ShardId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::clients::slot_of;
use crate::disk_app::Command;
use crate::lines::exchange;

pub(super) const SHARDS: u32 = 30;
pub(super) const COPIES: usize = 3;

/// Each shard has one slot of the load. The other keys are spread by their bytes.
pub(super) fn shard_of(key: &str) -> ShardId {
    let number = slot_of(key).unwrap_or_else(|| key.bytes().map(usize::from).sum());
    ShardId((number % SHARDS as usize) as u32)
}

/// A call of `Shards`. It is answered with a `Result<T, Unmet>`, where `T` is `()` unless a variant names another type.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Order {
    Create(u32),
    Move {
        shard: u32,
        from: u64,
        to: u64,
    },
    Drain(u64),
    Undrain(u64),
    Balance,
    RemoveNode(u64),
    AddNode(u64, SocketAddr),
    /// By an empty node with the same id.
    ReplaceNode(u64, SocketAddr),
    Verify(u32),
    /// Gets a [`Map`].
    Map,
    /// Gets the node's [`Holdings`].
    Holdings,
    /// Gets the `Items` of the node's own copy of a shard, by a linearizable read.
    Contents(u32),
    /// Gets a `Reply`.
    Submit(u32, Command),
    /// Gets a `Reply`.
    Query(u32, String),
}

/// Why an order has no result.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Unmet {
    /// The node does not run, so it has not got the order.
    Unsent,
    /// A fault may be the cause. The order may have an effect.
    ForNow(String),
    /// Repeating the order is of no use.
    ForGood(String),
}

/// The map of the shards, by the ids of shards and nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Map {
    pub(super) wanted: BTreeMap<u32, Vec<u64>>,
    /// Describes each shard whose voters and learners are not yet as the map wants them.
    pub(super) moving: Vec<String>,
}

/// The shards of which a node has a copy.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holdings {
    /// In whatever state the copy is.
    pub(super) all: BTreeSet<u32>,
    /// The copy is open, and has a vote.
    pub(super) voting: BTreeSet<u32>,
}

/// Gives an order to the node at `address`, once.
pub(super) async fn give<T: DeserializeOwned>(
    address: SocketAddr,
    order: &Order,
    within: Duration,
) -> Result<T, Unmet> {
    let Ok(Ok(stream)) = timeout(within, TcpStream::connect(address)).await else { return Err(Unmet::Unsent) };
    match timeout(within, exchange(&mut BufReader::new(stream), order)).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) => Err(Unmet::ForNow("the node has gone".to_owned())),
        Err(_) => Err(Unmet::ForNow("the node does not answer".to_owned())),
    }
}
