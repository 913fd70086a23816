//! The nodes under faults: proxies take the place of each node's peers, and a node may stop only for a fault of its disk.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context as _, Result};
use raft_core::NodeId;
use raft_net::TlsIdentity;
use raft_node::client::{Client, ClientConfig};
use xtask_cluster::{Addresses, Ended, Injection, Signal, Syncs, Tracer};

use crate::ports::Processes;
use crate::proxy::Network;

/// The nodes.
pub(crate) struct Cluster {
    processes: xtask_cluster::Cluster,
    /// Optional sections for every configuration file.
    more: String,
    /// Whether the nodes serve the etcd API, on the TCP port with the number of their UDP port.
    etcd: bool,
    nodes: BTreeMap<NodeId, Node>,
    /// Addresses of the proxies, where the nodes reach one another.
    gates: Addresses,
    /// For the proxies, which tell by it who forwards.
    pids: Processes,
    /// Nodes that had ended by themselves when they were to be killed. The next [`reap`](Self::reap) returns them.
    ended: Vec<Stopped>,
    tls: TlsIdentity,
}

#[derive(Default)]
struct Node {
    /// Whether it waits to be added (`--join`) if it starts with an empty disk, instead of beginning a cluster.
    joins: bool,
    /// What is wrong with its disk at present. This also holds for every process that is started for it.
    trouble: Option<Trouble>,
    /// Faults that its present process has had. If that stops by itself, its last words must name one of them.
    troubles: Vec<Trouble>,
}

/// A fault of a disk that makes its node stop by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// Its syncs fail.
    Sync,
    /// No space is left on its disk.
    Space,
}

impl Trouble {
    /// The operating system's message for it.
    pub(crate) fn words(self) -> &'static str {
        match self {
            Trouble::Sync => "Input/output error",
            Trouble::Space => "No space left on device",
        }
    }
}

/// A node that ended without being killed.
#[derive(Debug)]
pub(crate) struct Stopped {
    pub(crate) id: NodeId,
    pub(crate) status: ExitStatus,
    /// Faults of its disk.
    pub(crate) troubles: Vec<Trouble>,
    /// The last message of its log.
    pub(crate) last_words: String,
}

impl Stopped {
    /// Whether it ended in an orderly way (not by a signal or a panic), and its last words name a fault of its disk as
    /// the reason.
    pub(crate) fn is_excused(&self) -> bool {
        self.status.code() == Some(1)
            && self.last_words.starts_with("error:")
            && self.troubles.iter().any(|trouble| self.last_words.contains(trouble.words()))
    }
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} has stopped ({}", self.id, self.status)?;
        match &self.troubles[..] {
            [] => f.write_str(", without reason")?,
            troubles => write!(f, ", disk in trouble: {troubles:?}")?,
        }
        write!(f, "): {}", self.last_words)
    }
}

impl Cluster {
    /// Writes certificates and configuration files into `dir`, and starts nothing. The cluster begins with the first `founders`; the others wait to be added.
    pub(crate) fn prepare(
        dir: &Path,
        program: &Path,
        addresses: Addresses,
        founders: u64,
        network: &Network,
        more: &str,
        etcd: bool,
    ) -> Result<Cluster> {
        let gates: Addresses =
            addresses.iter().map(|(&id, &address)| (id, network.address(NodeId(id)).unwrap_or(address))).collect();
        let nodes = gates.keys().map(|&id| (NodeId(id), Node { joins: id > founders, ..Node::default() })).collect();
        let peers = gates.clone().into_iter().filter(|(id, _)| *id <= founders).collect();
        let processes = xtask_cluster::Cluster::create(dir, program, "chaos", addresses)?;
        let [ca, cert, key] = processes.certificate("client-admin");
        let tls = TlsIdentity::load(&ca, &cert, &key)?;
        let pids = network.processes.clone();
        let cluster = Cluster { processes, more: more.to_owned(), etcd, nodes, gates, pids, ended: Vec::new(), tls };
        cluster.ids().into_iter().try_for_each(|id| cluster.configure(id, &peers))?;
        Ok(cluster)
    }

    fn configure(&self, id: NodeId, peers: &Addresses) -> Result<()> {
        // Each cluster has nodes of both engines.
        let engine = if id.0.is_multiple_of(2) { "journal" } else { "rocksdb" };
        let listen = self.processes.addresses.get(&id.0).filter(|_| self.etcd);
        let etcd = listen.map_or_default(|listen| format!("[etcd]\nlisten = \"{listen}\"\ninsecure = true\n"));
        self.processes.configure(id.0, peers, &format!("{}{etcd}[storage]\nengine = \"{engine}\"\n", self.more))
    }

    /// Where the nodes serve the etcd API, if they do.
    pub(crate) fn etcd_addresses(&self) -> Vec<SocketAddr> {
        self.processes.addresses.values().copied().filter(|_| self.etcd).collect()
    }

    /// All nodes, running or not.
    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// Where a node keeps its data.
    pub(crate) fn data_dir(&self, id: NodeId) -> PathBuf {
        self.processes.file(id.0, "data")
    }

    /// Settings for a client of all nodes, which it reaches without a proxy.
    pub(crate) fn client_config(&self) -> ClientConfig {
        let nodes = self.processes.addresses.iter().map(|(&id, address)| (NodeId(id), address.to_string())).collect();
        ClientConfig::new(nodes, self.tls.clone())
    }

    /// A client that knows only this node at first.
    pub(crate) fn client_of(&self, id: NodeId, timeout: Duration) -> Result<Client> {
        let mut config = self.client_config();
        config.nodes.retain(|&node, _| node == id);
        config.timeout = timeout;
        Ok(Client::new(config)?)
    }

    /// As [`client_of`](Self::client_of), but the client asks once, and waits this long for the answer even if the node
    /// is silent.
    pub(crate) fn patient_client_of(&self, id: NodeId, patience: Duration) -> Result<Client> {
        let mut config = self.client_config();
        config.nodes.retain(|&node, _| node == id);
        (config.timeout, config.attempt_timeout, config.silence_timeout) = (patience, patience, patience);
        Ok(Client::new(config)?)
    }

    /// Starts every node that does not run.
    pub(crate) fn start_all(&mut self) -> Result<()> {
        self.ids().into_iter().try_for_each(|id| self.start(id))
    }

    /// Starts a node, unless it runs. Must be called on the main thread: the process ends with the thread.
    pub(crate) fn start(&mut self, id: NodeId) -> Result<()> {
        if self.is_up(id) {
            return Ok(());
        }
        let node = self.node(id)?;
        node.troubles = node.trouble.into_iter().collect();
        let flags = node.joins.then_some("--join");
        self.processes.start(id.0, flags.as_slice())?;
        self.pids.insert(id, self.pid(id).context("the node has no process")?);
        Ok(())
    }

    /// Kills a node, empties its disk and starts it.
    ///
    /// With `joins`, it waits to be added, now and whenever it starts with an empty disk. Otherwise it starts as if
    /// nothing had happened.
    pub(crate) fn start_empty(&mut self, id: NodeId, joins: bool) -> Result<()> {
        self.kill(id)?;
        if joins {
            // Through the proxies, only the node with the lower id can dial. A member with a higher id could not make
            // itself known to this node, so it gets the addresses of all.
            self.configure(id, &self.gates)?;
            self.node(id)?.joins = true;
        }
        let dir = self.data_dir(id);
        // The directory itself may be a disk of its own.
        for entry in fs::read_dir(&dir).with_context(|| format!("cannot read {}", dir.display()))? {
            let path = entry?.path();
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.with_context(|| format!("cannot remove {}", path.display()))?;
        }
        self.start(id)
    }

    /// Kills a node that is not needed any more, and forgets it. Its log stays.
    pub(crate) fn dismiss(&mut self, id: NodeId) -> Result<()> {
        self.kill(id)?;
        self.nodes.remove(&id);
        self.gates.remove(&id.0);
        self.processes.addresses.remove(&id.0);
        Ok(())
    }

    /// Address where the others reach a node: that of its proxy.
    pub(crate) fn gate(&self, id: NodeId) -> Option<SocketAddr> {
        self.gates.get(&id.0).copied()
    }

    /// Whether it was started and not killed since; it may have stopped by itself.
    pub(crate) fn is_up(&self, id: NodeId) -> bool {
        self.pid(id).is_some()
    }

    /// `kill -9`, if it runs.
    pub(crate) fn kill(&mut self, id: NodeId) -> Result<()> {
        // If it has ended by itself, that must not pass for this kill.
        if let Some(ended) = self.processes.wait(id.0, Duration::ZERO)? {
            let stopped = self.stopped(&ended)?;
            self.ended.push(stopped);
        }
        self.processes.kill(id.0)
    }

    /// Disturbs the syncs of a running node, from the moment when this returns.
    pub(crate) fn trace(&self, id: NodeId, syncs: Syncs, injection: Injection) -> Result<Tracer> {
        self.processes.trace(id.0, syncs, injection)?.attached()
    }

    /// SIGSTOP; the process goes on where it stood after [`resume`](Self::resume).
    pub(crate) fn pause(&self, id: NodeId) -> Result<()> {
        self.signal(id, Signal::STOP)
    }

    /// SIGCONT.
    pub(crate) fn resume(&self, id: NodeId) -> Result<()> {
        self.signal(id, Signal::CONT)
    }

    /// SIGCONT to all.
    pub(crate) fn resume_all(&self) -> Result<()> {
        self.ids().into_iter().try_for_each(|id| self.resume(id))
    }

    /// The present process of this node may stop by itself for this reason.
    pub(crate) fn may_stop(&mut self, id: NodeId, trouble: Trouble) -> Result<()> {
        self.node(id)?.troubles.push(trouble);
        Ok(())
    }

    /// Sets what is wrong with a node's disk, for the present process and all that are started later.
    ///
    /// `None` is for later processes only: the present one may still stop for the earlier reason.
    pub(crate) fn set_trouble(&mut self, id: NodeId, trouble: Option<Trouble>) -> Result<()> {
        self.node(id)?.trouble = trouble;
        trouble.map_or(Ok(()), |trouble| self.may_stop(id, trouble))
    }

    /// Process id of a node.
    pub(crate) fn pid(&self, id: NodeId) -> Option<u32> {
        self.processes.pid(id.0)
    }

    /// The nodes that have ended by themselves since the last call.
    pub(crate) fn reap(&mut self) -> Result<Vec<Stopped>> {
        let mut stopped = std::mem::take(&mut self.ended);
        for ended in self.processes.reap()? {
            stopped.push(self.stopped(&ended)?);
        }
        Ok(stopped)
    }

    fn stopped(&mut self, ended: &Ended) -> Result<Stopped> {
        let (id, last_words) = (NodeId(ended.id), ended.last_words());
        Ok(Stopped { id, status: ended.status, troubles: self.node(id)?.troubles.clone(), last_words })
    }

    /// The log of a node, over all its processes.
    pub(crate) fn log(&self, id: NodeId) -> Result<String> {
        self.processes.log(id.0)
    }

    fn signal(&self, id: NodeId, signal: Signal) -> Result<()> {
        if self.is_up(id) { self.processes.signal(id.0, signal) } else { Ok(()) }
    }

    fn node(&mut self, id: NodeId) -> Result<&mut Node> {
        self.nodes.get_mut(&id).with_context(|| format!("there is no node {id}"))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn only_the_trouble_that_a_node_was_given_excuses_its_end() {
        let no_space = "error: cannot write and sync the log: No space left on device";
        let excused = |wait_status, troubles: &[Trouble], last_words: &str| {
            let (status, troubles) = (ExitStatus::from_raw(wait_status), troubles.to_vec());
            Stopped { id: NodeId(1), status, troubles, last_words: last_words.to_owned() }.is_excused()
        };
        let failure = 1 << 8;
        assert!(excused(failure, &[Trouble::Space], no_space));
        assert!(excused(failure, &[Trouble::Sync, Trouble::Space], no_space));
        assert!(!excused(failure, &[Trouble::Sync], no_space), "for another reason");
        assert!(!excused(failure, &[], no_space), "without any");
        assert!(!excused(failure, &[Trouble::Space], "error: term went back from 3 to 2"), "it says something else");
        assert!(!excused(failure, &[Trouble::Space], "INFO No space left on device"), "it goes without a word");
        assert!(!excused(101 << 8, &[Trouble::Space], no_space), "a panic");
        assert!(!excused(6, &[Trouble::Space], no_space), "SIGABRT");
    }
}
