//! The five processes, the network between them, and what they have on their disks.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use raft_node::{Remote, RemoteOptions, ShardId, TlsIdentity};
use serde::de::DeserializeOwned;
use tokio::time::sleep;
use xtask_cluster::{Addresses, Cluster, free_addresses, free_tcp_address, leashed};

use super::client::Way;
use super::orders::{COPIES, Holdings, Map, Order, SHARDS, Unmet, give};
use super::{Options, node};
use crate::arena::{RECOVERY_WITHIN, panics};
use crate::disk_app;
use crate::proxy::Network;

pub(super) const NODES: u64 = 5;
pub(super) const IDS: RangeInclusive<u64> = 1..=NODES;
/// The wait before a node is asked again.
const PAUSE: Duration = Duration::from_millis(50);

/// Fields are dropped in this order: the processes before the network that they use.
pub(super) struct Nodes<'a> {
    processes: RefCell<Cluster>,
    pub(super) network: Network,
    /// Where the nodes reach one another.
    pub(super) gates: Addresses,
    /// Where they take orders.
    pub(super) orders: Addresses,
    /// The nodes that are no founders any more.
    wiped: RefCell<BTreeSet<u64>>,
    options: &'a Options,
}

impl<'a> Nodes<'a> {
    /// Makes certificates in `dir`, and starts no node.
    pub(super) fn prepare(dir: &Path, options: &'a Options) -> Result<Self> {
        let addresses = free_addresses(NODES)?;
        let by_id = addresses.iter().map(|(&id, &address)| (NodeId(id), address)).collect();
        let network = Network::start(&by_id, options.seed)?;
        let gates = IDS.filter_map(|id| Some((id, network.address(NodeId(id))?))).collect();
        let orders = IDS.map(|id| Ok((id, free_tcp_address()?))).collect::<Result<_>>()?;
        let processes = RefCell::new(Cluster::create(dir, &options.program, "shards", addresses)?);
        Ok(Nodes { processes, network, gates, orders, wiped: RefCell::default(), options })
    }

    /// Must be called on the main thread: the process ends with the thread.
    pub(super) fn start(&self, id: u64) -> Result<()> {
        let mut processes = self.processes.borrow_mut();
        // So little of the logs is kept that most new copies begin with a snapshot.
        let mut dice = Dice::new(self.options.seed, 6);
        let settings = node::Settings {
            node: disk_app::Settings {
                listen: processes.addresses[&id],
                peers: self.gates.clone(),
                certificate: processes.certificate(&format!("node-{id}")),
                data_dir: processes.file(id, "data"),
                election_timeout_ms: self.options.election_timeout_ms,
                entries: dice.between(20, 80),
                keep_entries: dice.between(2, 20),
            },
            orders: self.orders[&id],
            joins: self.wiped.borrow().contains(&id),
            log_level: self.options.log_level.clone(),
        };
        let mut command = leashed(std::env::current_exe()?);
        command.arg(node::FLAG).arg(serde_json::to_string(&settings)?).stdin(Stdio::null());
        command.stderr(File::options().create(true).append(true).open(processes.file(id, "log"))?);
        processes.spawn(id, &mut command)?;
        self.network.processes.insert(NodeId(id), processes.pid(id).context("the node has no process")?);
        Ok(())
    }

    pub(super) fn kill(&self, id: u64) -> Result<()> {
        // If it has ended by itself, that must not pass for this kill.
        self.check_processes()?;
        self.processes.borrow_mut().kill(id)
    }

    /// Kills a node, deletes its data directory, and starts it again. It then waits to be added.
    pub(super) fn wipe(&self, id: u64) -> Result<()> {
        self.kill(id)?;
        let dir = self.processes.borrow().file(id, "data");
        fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
        self.wiped.borrow_mut().insert(id);
        self.start(id)
    }

    /// No node may end by itself.
    pub(super) fn check_processes(&self) -> Result<()> {
        match self.processes.borrow_mut().reap()?.first() {
            Some(ended) => bail!("{ended}"),
            None => Ok(()),
        }
    }

    pub(super) fn panics(&self) -> Vec<String> {
        panics(IDS.map(NodeId), |id| self.processes.borrow().log(id.0))
    }

    /// A new `Remote`. It reaches the nodes without a proxy, so it also reaches one that is cut off.
    pub(super) async fn remote(&self, timeout: Duration) -> Result<Way> {
        let [ca, cert, key] = self.processes.borrow().certificate("client-admin");
        let addresses: Vec<_> = self.processes.borrow().addresses.values().map(ToString::to_string).collect();
        let options = RemoteOptions::default().timeout(timeout);
        Ok(Way::Remote(Remote::connect_with(addresses, TlsIdentity::load(&ca, &cert, &key)?, options).await?))
    }

    /// Gives an order once.
    pub(super) async fn give<T: DeserializeOwned>(&self, id: u64, order: &Order) -> Result<T, Unmet> {
        give(self.orders[&id], order, RECOVERY_WITHIN).await
    }

    /// Repeats an order until it is carried out.
    pub(super) async fn insist<T: DeserializeOwned>(&self, id: u64, order: Order) -> Result<T> {
        let begin = Instant::now();
        loop {
            self.check_processes()?;
            match self.give(id, &order).await {
                Ok(answer) => return Ok(answer),
                Err(Unmet::ForGood(why)) => bail!("{order:?} fails at node {id}: {why}"),
                Err(unmet) => {
                    ensure!(begin.elapsed() < RECOVERY_WITHIN, "{order:?} does not end at node {id}: {unmet:?}");
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Waits until the copies are where the map says, and nowhere else. Returns that map.
    pub(super) async fn settle(&self) -> Result<Map> {
        let begin = Instant::now();
        loop {
            let mut map: Map = self.insist(1, Order::Map).await?;
            let is_whole =
                map.wanted.len() == SHARDS as usize && map.wanted.values().all(|nodes| nodes.len() == COPIES);
            ensure!(is_whole, "the map has lost shards or copies: {map:?}");
            let mut differences = std::mem::take(&mut map.moving);
            for id in IDS {
                differences.extend(self.differences(id, &map).await?);
            }
            if differences.is_empty() {
                return Ok(map);
            }
            let differences = differences.join("; ");
            ensure!(begin.elapsed() < RECOVERY_WITHIN, "the copies are not where the map says: {differences}");
            sleep(2 * PAUSE).await;
        }
    }

    /// How a node's copies and folders differ from the map.
    async fn differences(&self, id: u64, map: &Map) -> Result<Vec<String>> {
        let wanted = map.wanted.iter().filter(|(_, nodes)| nodes.contains(&id));
        let wanted: BTreeSet<u32> = wanted.map(|(shard, _)| *shard).collect();
        let Holdings { all, voting } = self.insist(id, Order::Holdings).await?;
        let copies = (&all - &wanted).into_iter().map(|shard| format!("has a copy of shard {shard}"));
        let votes = (&wanted - &voting).into_iter().map(|shard| format!("has no voting copy of shard {shard}"));
        let mut differences: Vec<String> = copies.chain(votes).collect();

        let groups: BTreeSet<String> = wanted.iter().map(|shard| ShardId(*shard).group(1).to_string()).collect();
        let data_dir = self.processes.borrow().file(id, "data");
        let folders = names(&data_dir.join("raft-groups"), "")?;
        differences.extend((&folders - &groups).iter().map(|group| format!("has raft-groups/{group}")));
        differences.extend((&groups - &folders).iter().map(|group| format!("lacks raft-groups/{group}")));
        let snapshots = names(&data_dir.join("snapshots"), "group-")?;
        differences.extend((&snapshots - &groups).iter().map(|group| format!("has snapshots/group-{group}")));
        Ok(differences.iter().map(|difference| format!("node {id} {difference}")).collect())
    }
}

/// The names in `dir` that begin with `prefix`, without it.
fn names(dir: &Path, prefix: &str) -> Result<BTreeSet<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries.with_context(|| format!("cannot read {}", dir.display()))?,
    };
    let mut names = BTreeSet::new();
    for entry in entries {
        names.extend(entry?.file_name().to_string_lossy().strip_prefix(prefix).map(str::to_owned));
    }
    Ok(names)
}
