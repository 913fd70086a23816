//! A client of the shards. It gives each command a counter of its own, which tells how often the command was applied.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::sim::schedule::Dice;
use raft_node::{Remote, ShardId};
use tokio::time::sleep;

use super::nodes::NODES;
use super::orders::{Order, OrderPorts, shard_of};
use crate::api::Failure;
use crate::disk_app::{Calls, Command, Reply, Request};
use crate::history::Ledger;

/// Prefix of the counters of commands.
pub(super) const APPLIED: &str = "times-applied/";
/// The wait after a call that has failed.
const PAUSE: Duration = Duration::from_millis(50);

/// What has become of the commands of all clients.
#[derive(Default)]
pub(super) struct Commands {
    /// The counters. That of an acknowledged command must be 1.
    pub(super) ledger: Ledger,
    /// The shards that have acknowledged a command.
    pub(super) served: BTreeSet<ShardId>,
}

pub(super) type StoreRemote = Remote<Command, Reply, String, Reply>;

pub(super) enum Way {
    Remote(StoreRemote),
    /// A random node makes each call its own, through its copy if it has one.
    Nodes(Arc<OrderPorts>, Dice),
}

pub(crate) struct Connection {
    number: u64,
    way: Way,
    sent: u64,
    commands: Arc<Mutex<Commands>>,
}

impl Connection {
    /// No other client may have its `number`.
    pub(super) fn new(number: u64, way: Way, commands: Arc<Mutex<Commands>>) -> Connection {
        Connection { number, way, sent: 0, commands }
    }

    async fn submit(&mut self, command: Command) -> Result<Reply, Failure> {
        let (Command::Put { key, .. } | Command::Swap { key, .. } | Command::Delete { key }) = &command else {
            return Err(Failure::Other("the command is counted already".to_owned()));
        };
        let shard = shard_of(key);
        self.sent += 1;
        let counter = format!("{APPLIED}shard-{shard}/client-{}/{}", self.number, self.sent);
        let command = Command::Counted { counter: counter.clone(), command: Box::new(command) };
        let reply = match &mut self.way {
            Way::Remote(remote) => remote.shard(shard).submit(command).await.unwrap_or_else(Reply::of_error),
            Way::Nodes(ports, dice) => ports.call(dice.between(1, NODES), &Order::Submit(shard.0, command)).await,
        };
        let outcome = reply.into_result();
        let mut commands = self.commands.lock();
        match outcome {
            Ok(_) => {
                commands.ledger.acknowledged.insert(counter, 1);
                commands.served.insert(shard);
            }
            Err(Failure::NotDone) => drop(commands.ledger.refused.insert(counter)),
            Err(Failure::InDoubt | Failure::Other(_)) => drop(commands.ledger.in_doubt.insert(counter, 1)),
        }
        outcome
    }

    async fn query(&mut self, key: String) -> Result<Reply, Failure> {
        let shard = shard_of(&key);
        let reply = match &mut self.way {
            Way::Remote(remote) => remote.shard(shard).query(key).await.unwrap_or_else(Reply::of_error),
            Way::Nodes(ports, dice) => ports.call(dice.between(1, NODES), &Order::Query(shard.0, key)).await,
        };
        reply.into_result()
    }
}

impl Calls for Connection {
    async fn call(&mut self, request: Request) -> Result<Reply, Failure> {
        let outcome = match request {
            Request::Write(command) => self.submit(command).await,
            Request::Get(key) => self.query(key).await,
            Request::GetAll => Err(Failure::Other("no call reads all shards".to_owned())),
        };
        if outcome.is_err() {
            sleep(PAUSE).await;
        }
        outcome
    }
}
