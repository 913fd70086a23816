//! The two clusters: started, filled with keys, started again, and given new members.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use prost::Message;
use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MemberRemoveResponse, StatusRequest, StatusResponse,
};
use xtask_cluster::flags::OURS;

use super::client::{Client, Keys};
use crate::cluster::{Leadership, Observer};
use crate::network::Network;
use crate::peers::etcd::agreement;
use crate::peers::grpc;
use crate::peers::members::Members;
use crate::trials::processes::Nodes;
use crate::trials::{ETCD, Stage, catchup, with_engine};

pub(super) const NODES: usize = 3;
/// Time limit for a cluster to have a leader, and to serve. etcd reads all its keys at a start.
const READY_WITHIN: Duration = Duration::from_mins(3);
/// Pause between two attempts. It is short beside the time of a restart.
const RETRY: Duration = Duration::from_millis(10);
/// etcd keeps the entries since its last snapshot in memory, by default up to 100 000. That would be all the large
/// transactions that fill it. So it makes snapshots often meanwhile, and is then started with its defaults.
const WHILE_FILLING: &str = "--snapshot-count=100";

enum Servers {
    Ours(Box<Nodes>),
    Etcd(Members),
}

/// A cluster that serves etcd's API. Its processes end with it.
pub(super) struct Side {
    servers: Servers,
    /// Where the nodes serve the API, in the order of their numbers.
    addresses: Vec<SocketAddr>,
    keys: Rc<Keys>,
    /// Has the files of all nodes.
    dir: PathBuf,
}

impl Side {
    /// A cluster of this build with `keys` keys.
    pub(super) async fn ours(stage: &Stage, dir: &Path, keys: u32) -> Result<Side> {
        let settings = |address| {
            with_engine(&format!("[etcd]\nlisten = \"{address}\"\ninsecure = true\n"), stage.engine.as_deref())
        };
        let nodes = Nodes::start_each(dir, &stage.program, NODES as u64, Network::Loopback, settings)?;
        let addresses = nodes.ids().into_iter().map(|id| nodes.address(id)).collect::<Result<_>>()?;
        Side { servers: Servers::Ours(Box::new(nodes)), addresses, keys: Keys::new(keys), dir: dir.to_owned() }
            .filled()
            .await
    }

    /// A cluster of etcd with `keys` keys.
    pub(super) async fn etcd(program: &Path, dir: &Path, keys: u32) -> Result<Side> {
        let members = Members::start(program, dir, NODES, Network::Loopback, &[WHILE_FILLING])?;
        Side {
            addresses: members.clients(),
            servers: Servers::Etcd(members),
            keys: Keys::new(keys),
            dir: dir.to_owned(),
        }
        .filled()
        .await
    }

    async fn filled(mut self) -> Result<Side> {
        let leader = self.leadership().await?.leader;
        let (name, keys, begin) = (self.name(), self.keys.count(), Instant::now());
        eprintln!("etcd-api: {name}: writing {keys} keys");
        self.client(Some(leader), 0).await?.fill().await.context("cannot write the keys")?;
        eprintln!("etcd-api: {name}: written in {:.1} s; starting it again", begin.elapsed().as_secs_f64());
        self.caught_up().await?;
        self.restart().await?;
        Ok(self)
    }

    /// Both sides are treated alike, so that neither has the memory or the caches that filling has left.
    pub(super) async fn restart(&mut self) -> Result<()> {
        match &mut self.servers {
            Servers::Etcd(members) => members.restart(&[])?,
            Servers::Ours(nodes) => {
                for id in nodes.ids() {
                    nodes.kill(id).await?;
                }
                nodes.ids().into_iter().try_for_each(|id| nodes.spawn(id, false))?;
            }
        }
        self.caught_up().await
    }

    /// Kills a follower. Returns the time from its start until it serves.
    pub(super) async fn restart_follower(&mut self) -> Result<Duration> {
        let follower = follower_of(self.leadership().await?.leader);
        self.kill(follower).await?;
        let begin = Instant::now();
        match &mut self.servers {
            Servers::Ours(nodes) => nodes.spawn(follower, false)?,
            Servers::Etcd(members) => members.start_member(follower.0 as usize)?,
        }
        self.serves(follower).await?;
        Ok(begin.elapsed())
    }

    /// Replaces a follower by an empty member at its address. Returns the time from that member's start until it serves.
    ///
    /// Returns `None` if that time is etcd's timeout of 7 s, see [`Members::waited_for_timeout`]. A mix of such rounds and
    /// others has no meaningful ratio.
    pub(super) async fn replace_follower(&mut self) -> Result<Option<Duration>> {
        let leader = self.leadership().await?.leader;
        let follower = follower_of(leader);
        let client = self.client(Some(leader), 0).await?;
        let status: StatusResponse =
            self.client(Some(follower), 0).await?.channel().ask(grpc::STATUS, &StatusRequest {}).await?;
        let id = status.header.context("the status has no header")?.member_id;
        self.kill(follower).await?;
        change_members::<MemberRemoveResponse>(&client, grpc::MEMBER_REMOVE, &MemberRemoveRequest { id }).await?;
        let begin = match &mut self.servers {
            Servers::Ours(nodes) => {
                nodes.wipe(follower).await?;
                let operator = nodes.client(|_| {})?;
                let observer = Observer::new(&nodes.description(), nodes.tls().clone())?;
                let begin = Instant::now();
                nodes.spawn(follower, true)?;
                let address = nodes.address(follower)?;
                // A QUIC handshake that comes too early would wait for its retransmission.
                listens(address).await?;
                catchup::add(&operator, &observer, follower, address, RETRY).await?;
                begin
            }
            Servers::Etcd(members) => {
                let url = members.wipe_member(follower.0 as usize)?;
                let request = MemberAddRequest { peer_ur_ls: vec![url], is_learner: false };
                change_members::<MemberAddResponse>(&client, grpc::MEMBER_ADD, &request).await?;
                let begin = Instant::now();
                members.join_member(follower.0 as usize)?;
                begin
            }
        };
        self.serves(follower).await?;
        let took = begin.elapsed();
        match &self.servers {
            Servers::Etcd(members) if members.waited_for_timeout(follower.0 as usize)? => Ok(None),
            _ => Ok(Some(took)),
        }
    }

    async fn kill(&mut self, node: NodeId) -> Result<()> {
        match &mut self.servers {
            Servers::Ours(nodes) => nodes.kill(node).await,
            Servers::Etcd(members) => members.kill_member(node.0 as usize),
        }
    }

    /// Waits until each node serves a linearizable read, and so has applied all writes.
    async fn caught_up(&mut self) -> Result<()> {
        for node in (1..=NODES as u64).map(NodeId) {
            self.leadership().await?;
            self.serves(node).await?;
        }
        Ok(())
    }

    /// Waits until this node serves a linearizable read.
    async fn serves(&self, node: NodeId) -> Result<()> {
        let begin = Instant::now();
        loop {
            let read = async { self.client(Some(node), 0).await?.revision().await };
            let revision = tokio::time::timeout(READY_WITHIN, read).await;
            let Err(error) = revision.with_context(|| format!("node {node} does not answer"))? else { return Ok(()) };
            ensure!(begin.elapsed() < READY_WITHIN, "node {node} does not serve: {error:#}");
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Its name in tables.
    pub(super) fn name(&self) -> &'static str {
        match self.servers {
            Servers::Ours(_) => OURS,
            Servers::Etcd(_) => ETCD,
        }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        match &self.servers {
            Servers::Ours(nodes) => nodes.pids(),
            Servers::Etcd(members) => members.pids(),
        }
    }

    /// Waits for a leader that all nodes agree on. Fails if a node has ended.
    pub(super) async fn leadership(&mut self) -> Result<Leadership> {
        let check = || match &mut self.servers {
            Servers::Ours(nodes) => nodes.check(),
            Servers::Etcd(members) => members.check(),
        };
        agreement(&self.addresses, READY_WITHIN, check).await
    }

    /// A client with a connection to each node, or with as many to one `node`.
    pub(super) async fn client(&self, node: Option<NodeId>, seed: u32) -> Result<Rc<Client>> {
        let addresses = match node {
            Some(NodeId(number)) => vec![self.addresses[number as usize - 1]; NODES],
            None => self.addresses.clone(),
        };
        Client::connect(addresses, self.keys.clone(), seed).await
    }
}

fn follower_of(leader: NodeId) -> NodeId {
    NodeId(leader.0 % NODES as u64 + 1)
}

/// Waits until a node that starts has bound its UDP socket.
async fn listens(address: SocketAddr) -> Result<()> {
    let begin = Instant::now();
    while !procfs::net::udp()?.iter().any(|socket| socket.local_address == address) {
        ensure!(begin.elapsed() < READY_WITHIN, "nobody listens at {address}");
        tokio::time::sleep(RETRY).await;
    }
    Ok(())
}

/// Repeats the request while it is refused: etcd changes its members only when they have been connected for some seconds.
async fn change_members<A: Message + Default>(
    client: &Client,
    method: &'static str,
    request: &impl Message,
) -> Result<()> {
    let begin = Instant::now();
    while let Err(error) = client.channel().ask::<A>(method, request).await {
        ensure!(begin.elapsed() < READY_WITHIN, "{method}: {:#}", anyhow::Error::from(error));
        tokio::time::sleep(RETRY).await;
    }
    Ok(())
}
