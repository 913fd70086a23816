//! A cluster in which each node has a disk of its own.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use raft_core::NodeId;
use raft_core::sim::schedule::Dice;
use raft_net::TlsIdentity;
use raft_node::Consistency;
use raft_node::bytes::Bytes;
use raft_node::client::{Client, ClientConfig, Versioned};
use tokio::time::sleep;
use xtask_cluster::{Cluster, Signal, free_tcp_address};

use super::disk::Disk;
use super::tools::{self, FileSystem};
use super::{Options, Store};
use crate::api::{Api, Failure};
use crate::arena::RECOVERY_WITHIN;
use crate::clients::{Load, Shape};
use crate::disk_app;

/// How long a node may take to tell its status, and the wait before it is asked again.
const STATUS_WITHIN: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(20);
/// Keys in one request when everything is read.
const PAGE: u32 = 5000;

/// Fields are dropped in this order: the processes before the disks that they use.
pub(super) struct Nodes<'a> {
    processes: Cluster,
    disks: BTreeMap<u64, Disk>,
    options: &'a Options,
    store: Store,
    /// Entries from one compaction of the log to the next, and entries that a compaction keeps. They are so few that cuts
    /// meet compactions, and that a node needs a snapshot after a short absence.
    entries: u64,
    keep_entries: u64,
    client_config: ClientConfig,
}

impl<'a> Nodes<'a> {
    /// Makes disks, certificates and configuration files in `dir`, and starts nothing.
    pub(super) fn prepare(dir: &Path, options: &'a Options, file_system: FileSystem, store: Store) -> Result<Self> {
        let addresses = (1..=options.nodes).map(|id| Ok((id, free_tcp_address()?))).collect::<Result<_>>()?;
        let processes = Cluster::create(dir, &options.program, "power", addresses)?;
        let disk = |id| Ok((id, Disk::create(processes.dir(), &format!("node-{id}"), file_system)?));
        let disks = (1..=options.nodes).map(disk).collect::<Result<_>>()?;
        let [ca, cert, key] = processes.certificate("client-admin");
        let addresses = processes.addresses.iter().map(|(id, address)| (NodeId(*id), address.to_string())).collect();
        let client_config = ClientConfig::new(addresses, TlsIdentity::load(&ca, &cert, &key)?);
        let mut dice = Dice::new(options.seed, 6);
        let (entries, keep_entries) = (dice.between(50, 300), dice.between(10, 50));
        Ok(Nodes { processes, disks, options, store, entries, keep_entries, client_config })
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.disks.keys().copied().collect()
    }

    /// Must be called on the main thread: the process ends with the thread.
    pub(super) fn start(&mut self, id: u64) -> Result<()> {
        // The node makes this folder itself, and so has to sync its name.
        let data_dir = self.disks[&id].dir().join("data");
        let Nodes { entries, keep_entries, options, .. } = *self;
        let mut command;
        if self.store == Store::DiskApp {
            let settings = disk_app::Settings {
                listen: self.processes.addresses[&id],
                peers: self.processes.addresses.clone(),
                certificate: self.processes.certificate(&format!("node-{id}")),
                data_dir,
                election_timeout_ms: options.election_timeout_ms,
                entries,
                keep_entries,
            };
            command = tools::command(std::env::current_exe()?);
            command.arg(disk_app::FLAG).arg(serde_json::to_string(&settings)?);
            command.stderr(File::options().create(true).append(true).open(self.processes.file(id, "log"))?);
        } else {
            // A node that repairs itself would hide that it has lost data.
            let more = format!(
                "repair = false\n{}[storage]\nengine = \"{}\"\n\
                 [snapshot]\nentries = {entries}\nkeep_entries = {keep_entries}\nlag_bytes = 0\n",
                options.more,
                self.store.name()
            );
            self.processes.configure(id, &self.processes.addresses, &more)?;
            command = self.processes.serve(id, None)?;
            command.arg("--data-dir").arg(data_dir);
        }
        self.processes.spawn(id, &mut command)
    }

    /// Cuts the power of these nodes at the same moment, and mounts their disks again. Returns how many of the disks have
    /// demonstrably lost what was not synced.
    pub(super) async fn cut_power(&mut self, victims: &[u64]) -> Result<u64> {
        // A process that went on would see errors of its disk, which no process sees in a power cut.
        victims.iter().try_for_each(|id| self.processes.signal(*id, Signal::STOP))?;
        for &id in victims {
            let pid = self.processes.pid(id).context("the node has no process")?;
            let begin = Instant::now();
            while !is_stopped(pid) {
                self.check_processes()?;
                ensure!(begin.elapsed() < RECOVERY_WITHIN, "node {id} does not stop at SIGSTOP");
                sleep(Duration::from_millis(1)).await;
            }
        }
        let mut disks: Vec<_> = self.disks.iter_mut().filter(|(id, _)| victims.contains(id)).collect();
        disks.iter_mut().try_for_each(|(_, disk)| disk.power_off())?;
        victims.iter().try_for_each(|id| self.processes.kill(*id))?;
        disks.iter_mut().map(|(_, disk)| disk.power_on().map(u64::from)).sum()
    }

    /// No node may end by itself, whatever a cut has left on its disk.
    pub(super) fn check_processes(&mut self) -> Result<()> {
        match self.processes.reap()?.first() {
            Some(ended) => bail!("node {} has ended ({}): {}", ended.id, ended.status, ended.last_words()),
            None => Ok(()),
        }
    }

    /// Waits until all nodes follow one leader, and returns the leader.
    pub(super) async fn settle(&mut self) -> Result<u64> {
        let begin = Instant::now();
        loop {
            self.check_processes()?;
            // A new client has no connections to processes that are gone.
            let mut config = self.client_config.clone();
            config.timeout = STATUS_WITHIN;
            let client = Client::new(config)?;
            let answers = client.status_of_all().await;
            let leaders: Vec<_> = answers.values().map(|answer| answer.as_ref().ok()?.leader).collect();
            client.close().await;
            if let Some(&Some(leader)) = leaders.first()
                && leaders.iter().all(|other| *other == Some(leader))
            {
                return Ok(leader.0);
            }
            ensure!(begin.elapsed() < RECOVERY_WITHIN, "the nodes do not follow one leader, but {leaders:?}");
            sleep(PAUSE).await;
        }
    }

    /// Starts the clients. Their times count from `origin`.
    pub(super) fn load(&self, origin: Instant) -> Result<Load> {
        let (seed, shape) = (self.options.seed, Shape::default());
        if self.store != Store::DiskApp {
            return Load::start(Some(&self.client_config), &[], origin, seed, shape);
        }
        let mut load = Load::start(None, &[], origin, seed, Shape { clients: 0, ..shape })?;
        for number in 0..shape.clients {
            let nodes = self.processes.addresses.values().copied().collect();
            let connection = disk_app::Connection::new(nodes, Dice::new(seed, 200 + number), shape.timeout);
            load.add(number, Api::DiskApp(Box::new(connection)));
        }
        Ok(load)
    }

    /// All that this node has, once it has applied every write that was acknowledged.
    pub(super) async fn contents(&self, id: u64) -> Result<BTreeMap<String, Versioned>> {
        if self.store == Store::DiskApp {
            let (node, begin) = (vec![self.processes.addresses[&id]], Instant::now());
            let mut connection = disk_app::Connection::new(node, Dice::new(self.options.seed, 4), RECOVERY_WITHIN);
            loop {
                match connection.get_all().await {
                    Ok(contents) => return Ok(contents),
                    Err(Failure::NotDone) if begin.elapsed() < RECOVERY_WITHIN => {}
                    Err(failure) => bail!("{failure:?}"),
                }
            }
        }
        let mut config = self.client_config.clone();
        config.timeout = RECOVERY_WITHIN;
        config.nodes.retain(|node, _| node.0 == id);
        let client = Client::new(config)?;
        client.read_at(NodeId(id), Bytes::new(), Consistency::Linearizable).await?;
        let (mut contents, mut start) = (BTreeMap::new(), Vec::new());
        loop {
            let page = client.scan(&start, None, PAGE, Consistency::Stale).await?;
            for item in page.items {
                start = [&item.key[..], &[0]].concat();
                let key = String::from_utf8_lossy(&item.key).into_owned();
                contents.insert(key, Versioned { revision: item.revision, value: item.value });
            }
            if !page.more {
                ensure!(client.nodes() == [NodeId(id)], "the answer may be another node's");
                return Ok(contents);
            }
        }
    }
}

/// Whether every thread of a process has stopped at a signal. A thread first finishes a sync that it has begun.
fn is_stopped(pid: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return false };
    let mut statuses = threads.flatten().filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
    statuses.all(|status| status.contains("\nState:\tT"))
}
