//! What the scenario asks of a node, and how.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;

use parking_lot::Mutex;
use raft_node::ShardId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::time::timeout;
use xtask_cluster::Addresses;

use crate::arena::RECOVERY_WITHIN;
use crate::clients::slot_of;
use crate::disk_app::{Command, Reply};
use crate::lines::exchange;

/// The shards of the load, whose ids begin with 0. No round may lose a command of these.
pub(super) const SHARDS: u32 = 30;
pub(super) const COPIES: usize = 3;

/// Each shard has one slot of the load. The other keys are spread by their bytes.
pub(super) fn shard_of(key: &str) -> ShardId {
    let number = slot_of(key).unwrap_or_else(|| key.bytes().map(usize::from).sum());
    ShardId((number % SHARDS as usize) as u32)
}

/// A command that passes through the log of a shard and changes nothing, since no key ever has that revision.
pub(super) fn no_op(padding: String) -> Command {
    Command::Swap { key: String::new(), expected: u64::MAX, value: padding }
}

/// A call of `Shards`. It is answered with a `Result<T, Unmet>`, where `T` is `()` unless a variant names another type.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Order {
    Create {
        shard: u32,
        copies: usize,
    },
    Delete(u32),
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
    Recover(u32),
    /// From the backup in this directory.
    RestoreShard(u32, PathBuf),
    BeginEmpty(u32),
    DiscardOlderCopies(u32),
    /// Gets the set of the shards that are in the backup.
    BackUp {
        to: PathBuf,
        except: Vec<u32>,
    },
    Verify(u32),
    /// Gets a list of [`Finding`]s.
    Troubles,
    /// Gets the id of the home group's leader, if the node knows one.
    HomeLeader,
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
    /// The node has refused the order, which has no effect.
    Refused(String),
    /// No fault explains this error.
    ForGood(String),
}

/// The map of the shards, by the ids of shards and nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Map {
    pub(super) wanted: BTreeMap<u32, Vec<u64>>,
    pub(super) generations: BTreeMap<u32, u32>,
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

/// An entry of a node's `troubles()`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Finding {
    pub(super) shard: u32,
    pub(super) kind: TroubleKind,
    pub(super) text: String,
}

/// What the operator needs to know of a `Trouble`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum TroubleKind {
    NoCopies,
    NoMajority {
        missing: BTreeSet<u64>,
    },
    NoMap,
    NoLeader,
    TooFewCopies,
    StuckMove,
    Unlisted,
    SetAside,
    /// A copy has failed or is corrupt, or the scenario does not know the kind. No round gives a cause for that.
    Unexplained,
}

/// Where the nodes take orders.
pub(super) struct OrderPorts {
    addresses: Addresses,
    /// The nodes that may have been removed without knowing it. The others refuse their calls.
    pub(super) removed: Mutex<BTreeSet<u64>>,
}

impl OrderPorts {
    pub(super) fn new(addresses: Addresses) -> OrderPorts {
        OrderPorts { addresses, removed: Mutex::default() }
    }

    pub(super) fn address(&self, id: u64) -> SocketAddr {
        self.addresses[&id]
    }

    /// Gives an order to a node, once.
    pub(super) async fn give<T: DeserializeOwned>(&self, id: u64, order: &Order) -> Result<T, Unmet> {
        let connecting = timeout(RECOVERY_WITHIN, TcpStream::connect(self.address(id)));
        let Ok(Ok(stream)) = connecting.await else { return Err(Unmet::Unsent) };
        match timeout(RECOVERY_WITHIN, exchange(&mut BufReader::new(stream), order)).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(Unmet::ForNow("the node has gone".to_owned())),
            Err(_) => Err(Unmet::ForNow("the node does not answer".to_owned())),
        }
    }

    /// Has a node make a client's call, once.
    pub(super) async fn call(&self, id: u64, order: &Order) -> Reply {
        let is_removed = || self.removed.lock().contains(&id);
        let was_removed = is_removed();
        self.give(id, order).await.unwrap_or_else(|unmet| match unmet {
            Unmet::Unsent => Reply::NotDone,
            Unmet::Refused(_) if was_removed || is_removed() => Reply::NotDone,
            Unmet::ForNow(_) => Reply::InDoubt,
            Unmet::Refused(why) | Unmet::ForGood(why) => Reply::Failed(why),
        })
    }
}
