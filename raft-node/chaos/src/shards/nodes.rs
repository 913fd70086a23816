//! The five processes, the network between them, and what they have on their disks.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use raft_node::{Remote, RemoteOptions, TlsIdentity};
use serde::de::DeserializeOwned;
use tokio::time::sleep;
use xtask_cluster::{Addresses, Cluster, free_addresses, free_tcp_address, leashed};

use super::client::StoreRemote;
use super::orders::{Order, OrderPorts, Unmet, no_op};
use super::{Options, node};
use crate::arena::{RECOVERY_WITHIN, panics};
use crate::disk::SmallDisk;
use crate::disk_app::{self, Reply};
use crate::proxy::Network;

pub(super) const NODES: u64 = 5;
pub(super) const IDS: RangeInclusive<u64> = 1..=NODES;
/// The size of each node's disk.
pub(super) const DISK_BYTES: u64 = 64 << 20;
/// The wait before a node is asked again.
pub(super) const PAUSE: Duration = Duration::from_millis(50);

/// Fields are dropped in this order: the processes before the disks and the network that they use.
pub(super) struct Nodes<'a> {
    processes: RefCell<Cluster>,
    /// Empty where none can be mounted.
    disks: BTreeMap<u64, SmallDisk>,
    pub(super) network: Network,
    /// Where the nodes reach one another.
    pub(super) gates: Addresses,
    pub(super) orders: Arc<OrderPorts>,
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
        let orders = Arc::new(OrderPorts::new(orders));
        let processes = RefCell::new(Cluster::create(dir, &options.program, "shards", addresses)?);
        Ok(Nodes { processes, disks: BTreeMap::new(), network, gates, orders, wiped: RefCell::default(), options })
    }

    /// Gives each node a disk of [`DISK_BYTES`], before its first start. The error says why that is not possible here.
    pub(super) fn mount_disks(&mut self) -> Result<()> {
        let mount = |id| {
            let disk = SmallDisk::mount(&self.data_dir(id))?;
            disk.resize(DISK_BYTES)?;
            Ok((id, disk))
        };
        self.disks = IDS.map(mount).collect::<Result<_>>()?;
        Ok(())
    }

    /// The bytes in use on the fullest small disk.
    pub(super) fn most_used_bytes(&self) -> Result<u64> {
        self.disks.values().try_fold(0, |most, disk| Ok(disk.used()?.max(most)))
    }

    /// Kills the nodes, and copies their small disks, whose contents are lost when this program ends.
    pub(super) fn save_disks(&self) -> Result<()> {
        let mut processes = self.processes.borrow_mut();
        IDS.into_iter().try_for_each(|id| processes.kill(id))?;
        self.disks.iter().try_for_each(|(id, disk)| disk.save(&processes.file(*id, "data.saved")))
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
            orders: self.orders.address(id),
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

    pub(super) fn is_running(&self, id: u64) -> bool {
        self.processes.borrow().pid(id).is_some()
    }

    /// Kills a node, and empties its data directory. After its next start it waits to be added.
    pub(super) fn wipe(&self, id: u64) -> Result<()> {
        self.kill(id)?;
        // The directory itself may be a mount point.
        for entry in fs::read_dir(self.data_dir(id))? {
            let path = entry?.path();
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.with_context(|| format!("cannot remove {}", path.display()))?;
        }
        self.wiped.borrow_mut().insert(id);
        self.orders.removed.lock().remove(&id);
        Ok(())
    }

    /// Drops all packets between a node of `one` side and a node of the `other`, until the network is healed.
    pub(super) fn cut_between(&self, one: &[u64], other: &[u64]) {
        let crosses = |from: NodeId, to: NodeId| one.contains(&from.0) && other.contains(&to.0);
        self.network.change(|from, to| crosses(from, to) || crosses(to, from), |policy| policy.cut = true);
    }

    /// Cuts the nodes of `side` off from all others, but not from one another.
    pub(super) fn cut_off(&self, side: &[u64]) {
        self.cut_between(side, &IDS.filter(|id| !side.contains(id)).collect::<Vec<_>>());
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
    pub(super) async fn remote(&self, timeout: Duration) -> Result<StoreRemote> {
        let [ca, cert, key] = self.processes.borrow().certificate("client-admin");
        let addresses: Vec<_> = self.processes.borrow().addresses.values().map(ToString::to_string).collect();
        let options = RemoteOptions::default().timeout(timeout);
        Ok(Remote::connect_with(addresses, TlsIdentity::load(&ca, &cert, &key)?, options).await?)
    }

    /// Gives an order once.
    pub(super) async fn give<T: DeserializeOwned>(&self, id: u64, order: &Order) -> Result<T, Unmet> {
        self.orders.give(id, order).await
    }

    /// Repeats an order until it is carried out.
    pub(super) async fn insist<T: DeserializeOwned>(&self, id: u64, order: Order) -> Result<T> {
        let begin = Instant::now();
        loop {
            self.check_processes()?;
            match self.give(id, &order).await {
                Ok(answer) => return Ok(answer),
                Err(Unmet::Refused(why) | Unmet::ForGood(why)) => bail!("{order:?} fails at node {id}: {why}"),
                Err(unmet) => {
                    ensure!(begin.elapsed() < RECOVERY_WITHIN, "{order:?} does not end at node {id}: {unmet:?}");
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Repeats `attempt` until it has a result. The error says that `what` does not happen.
    pub(super) async fn wait_until<T>(&self, what: &str, attempt: impl AsyncFn() -> Option<T>) -> Result<T> {
        let begin = Instant::now();
        loop {
            self.check_processes()?;
            if let Some(result) = attempt().await {
                return Ok(result);
            }
            ensure!(begin.elapsed() < RECOVERY_WITHIN, "waited in vain until {what}");
            sleep(PAUSE).await;
        }
    }

    /// Has a node submit a command without an effect, once. The error is the reply, unless that is an acknowledgement.
    pub(super) async fn probe(&self, id: u64, shard: u32) -> Result<(), Reply> {
        match self.orders.call(id, &Order::Submit(shard, no_op(String::new()))).await {
            Reply::Mismatch { .. } => Ok(()),
            other => Err(other),
        }
    }

    /// The names of the groups that have a directory on a node's disk, and of those that have snapshots there.
    pub(super) fn stored_groups(&self, id: u64) -> Result<[BTreeSet<String>; 2]> {
        let data_dir = self.data_dir(id);
        Ok([names(&data_dir.join("raft-groups"), "")?, names(&data_dir.join("snapshots"), "group-")?])
    }

    fn data_dir(&self, id: u64) -> PathBuf {
        self.processes.borrow().file(id, "data")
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
