//! A node process that runs a typed application: as one `Replica`, or in `Shards`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use raft_core::NodeId;
use raft_node::config::EngineName;
use raft_node::{App, Raft, Replica, ShardId, Shards};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::cluster::NODES;
use crate::member::{Site, commands, process_figures, say};
use crate::{load, threads};

/// The pause of a quiet shard's client between two commands.
const QUIET_PAUSE: Duration = Duration::from_millis(20);

/// Counts the bytes of its commands.
#[derive(Default, Serialize, Deserialize)]
struct Tally(u64);

impl App for Tally {
    type Command = String;
    type Reply = u64;

    fn apply(&mut self, command: String) -> u64 {
        self.0 += command.len() as u64;
        self.0
    }
}

#[derive(Clone)]
enum Node {
    Replica(Replica<Tally>),
    /// With the number of shards.
    Shards(Shards<Tally>, u32),
}

/// Runs until it is told to stop, or its input ends. With 0 `shards` the node is a `Replica`.
pub(crate) fn run(id: u64, dir: &Path, engine: EngineName, shards: u32) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().thread_name(threads::APPLICATION).enable_all().build()?;
    let node = runtime.block_on(Box::pin(Node::start(Site::read(NodeId(id), dir, engine)?, shards)))?;
    for line in commands() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let answer: Vec<u64> = match words[..] {
            ["figures"] => node.figures()?,
            ["threads"] => threads::times()?,
            ["create"] => runtime.block_on(node.create())?,
            ["serve"] => runtime.block_on(node.serve())?,
            ["load", clients, size, seconds] => {
                runtime.block_on(node.load(clients.parse()?, size.parse()?, seconds.parse()?))?
            }
            ["busy", writers, large, small, seconds] => {
                runtime.block_on(node.busy(writers.parse()?, large.parse()?, small.parse()?, seconds.parse()?))?
            }
            ["stop"] => {
                node.home().shutdown();
                runtime.block_on(node.home().stopped())?;
                return say(&[]);
            }
            _ => bail!("not understood: {line}"),
        };
        say(&answer)?;
    }
    Ok(())
}

impl Node {
    async fn start(site: Site, shards: u32) -> Result<Self> {
        let Site { tls, peers, data_dir, storage, .. } = site;
        if shards == 0 {
            let builder = Replica::builder(Tally::default()).tls(tls).peers(peers).data_dir(data_dir);
            return Ok(Node::Replica(builder.storage_options(storage).start().await?));
        }
        let builder = Shards::builder(|_| Tally::default()).tls(tls).peers(peers).data_dir(data_dir);
        Ok(Node::Shards(builder.storage_options(storage).start().await?, shards))
    }

    fn home(&self) -> &Raft {
        match self {
            Node::Replica(replica) => replica.raft(),
            Node::Shards(node, _) => node.raft(),
        }
    }

    fn figures(&self) -> Result<Vec<u64>> {
        let rafts = match self {
            Node::Replica(replica) => vec![replica.raft().clone()],
            Node::Shards(node, shards) => {
                (0..*shards).filter_map(|shard| Some(node.local(ShardId(shard))?.raft().clone())).collect()
            }
        };
        let leaders: Vec<NodeId> = rafts.iter().filter_map(|raft| *raft.leader().borrow()).collect();
        let leads = leaders.iter().filter(|leader| **leader == self.home().id()).count();
        process_figures(self.home().metrics(), leads as u64, leaders.len() as u64)
    }

    /// The first node creates all shards, each with a copy on every node.
    async fn create(&self) -> Result<Vec<u64>> {
        /// Shards that are created at a time.
        const AT_A_TIME: usize = 32;
        let Node::Shards(node, shards) = self else { return Ok(Vec::new()) };
        let mut creating = JoinSet::new();
        for shard in (0..*shards).filter(|_| node.id() == NodeId(1)) {
            if creating.len() >= AT_A_TIME
                && let Some(done) = creating.join_next().await
            {
                done??;
            }
            let node = node.clone();
            creating.spawn(async move { node.create(ShardId(shard), NODES as usize).await });
        }
        creating.join_all().await.into_iter().collect::<Result<(), _>>()?;
        Ok(Vec::new())
    }

    /// The nodes together submit one command to each shard.
    async fn serve(&self) -> Result<Vec<u64>> {
        let shards = if let Node::Shards(_, shards) = self { *shards } else { 1 };
        let writes = self.own_share(shards.into()).map(|shard| self.clone().submit(shard, String::new()));
        writes.collect::<JoinSet<_>>().join_all().await.into_iter().collect::<Result<()>>()?;
        Ok(Vec::new())
    }

    /// Runs this node's share of the `clients`. The shards take turns at getting a client, wherever their leaders are.
    async fn load(&self, clients: u64, size: usize, seconds: u64) -> Result<Vec<u64>> {
        let command = "x".repeat(size);
        let writers = self.own_share(clients).map(|client| {
            let (node, command) = (self.clone(), command.clone());
            move || node.clone().submit(client, command.clone())
        });
        load::closed(writers, seconds).await
    }

    /// Runs this node's share of the `writers` of `large` commands in shard 0, and a client with `small` commands for each
    /// other shard. Returns the figures of the former, and then those of the latter.
    async fn busy(&self, writers: u64, large: usize, small: usize, seconds: u64) -> Result<Vec<u64>> {
        let Node::Shards(_, shards) = self else { bail!("a `Replica` has no shards") };
        let writer = |shard: u64, size: usize| {
            let node = self.clone();
            move || node.clone().submit(shard, "x".repeat(size))
        };
        let busy = load::closed(self.own_share(writers).map(|_| writer(0, large)), seconds);
        let quiet = load::pausing((1..u64::from(*shards)).map(|shard| writer(shard, small)), QUIET_PAUSE, seconds);
        let (busy, quiet) = tokio::try_join!(busy, quiet)?;
        Ok([busy, quiet].concat())
    }

    /// This node's part of the numbers below `count`. A block, because the leaders of the shards go round the nodes.
    fn own_share(&self, count: u64) -> std::ops::Range<u64> {
        let id = self.home().id().0;
        count * (id - 1) / NODES..count * id / NODES
    }

    async fn submit(self, key: u64, command: String) -> Result<()> {
        match self {
            Node::Replica(replica) => replica.submit(command).await?,
            Node::Shards(node, shards) => node.shard(ShardId((key % u64::from(shards)) as u32)).submit(command).await?,
        };
        Ok(())
    }
}
