//! A client of the `DiskApp`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use raft_core::sim::schedule::Dice;
use raft_node::client::{CasOutcome, Versioned};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{Command, Item, Reply, Request};
use crate::api::Failure;
use crate::lines::exchange;

/// The wait after a call that has failed.
const PAUSE: Duration = Duration::from_millis(100);

/// A way to the store, and the operations that go that way.
pub(crate) trait Calls {
    async fn call(&mut self, request: Request) -> Result<Reply, Failure>;

    async fn put(&mut self, key: &str, value: &[u8]) -> Result<u64, Failure> {
        match self.call(Request::Write(Command::Put { key: key.into(), value: text(value) })).await? {
            Reply::Written { revision } => Ok(revision),
            other => Err(unexpected(&other)),
        }
    }

    async fn cas(&mut self, key: &str, expected: u64, value: &[u8]) -> Result<CasOutcome, Failure> {
        match self.call(Request::Write(Command::Swap { key: key.into(), expected, value: text(value) })).await? {
            Reply::Written { revision } => Ok(CasOutcome::Written { revision }),
            Reply::Mismatch { current } => Ok(CasOutcome::Mismatch { current }),
            other => Err(unexpected(&other)),
        }
    }

    async fn delete(&mut self, key: &str) -> Result<bool, Failure> {
        match self.call(Request::Write(Command::Delete { key: key.into() })).await? {
            Reply::Deleted { existed } => Ok(existed),
            other => Err(unexpected(&other)),
        }
    }

    async fn get(&mut self, key: &str) -> Result<Option<Versioned>, Failure> {
        match self.call(Request::Get(key.into())).await? {
            Reply::Found(item) => Ok(item.map(versioned)),
            other => Err(unexpected(&other)),
        }
    }
}

/// It moves to a random node after a failure, and repeats nothing.
pub(crate) struct Connection {
    nodes: Vec<SocketAddr>,
    dice: Dice,
    timeout: Duration,
    stream: Option<BufReader<TcpStream>>,
}

impl Connection {
    pub(crate) fn new(nodes: Vec<SocketAddr>, dice: Dice, timeout: Duration) -> Connection {
        Connection { nodes, dice, timeout, stream: None }
    }

    pub(crate) async fn get_all(&mut self) -> Result<BTreeMap<String, Versioned>, Failure> {
        match self.call(Request::GetAll).await? {
            Reply::All(items) => Ok(items.into_iter().map(|(key, item)| (key, versioned(item))).collect()),
            other => Err(unexpected(&other)),
        }
    }

    async fn connect(&mut self) -> Result<BufReader<TcpStream>> {
        if let Some(stream) = self.stream.take() {
            return Ok(stream);
        }
        let node = self.nodes[self.dice.pick(self.nodes.len())];
        let stream = timeout(self.timeout, TcpStream::connect(node)).await??;
        stream.set_nodelay(true)?;
        Ok(BufReader::new(stream))
    }
}

impl Calls for Connection {
    async fn call(&mut self, request: Request) -> Result<Reply, Failure> {
        let failure = match self.connect().await {
            Err(_) => Failure::NotDone,
            Ok(mut stream) => {
                let reply = timeout(self.timeout, exchange(&mut stream, &request)).await;
                match reply.ok().and_then(Result::ok).unwrap_or(Reply::InDoubt).into_result() {
                    Ok(reply) => {
                        self.stream = Some(stream);
                        return Ok(reply);
                    }
                    Err(failure) => failure,
                }
            }
        };
        sleep(PAUSE).await;
        Err(failure)
    }
}

/// The values of the load are ASCII.
fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}

fn versioned(item: Item) -> Versioned {
    Versioned { revision: item.revision, value: item.value.into() }
}

fn unexpected(reply: &Reply) -> Failure {
    Failure::Other(format!("a reply to another request: {reply:?}"))
}
