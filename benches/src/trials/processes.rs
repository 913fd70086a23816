//! The nodes of a trial: an [`xtask_cluster::Cluster`] with clients, for a thread that must go on sending.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use raft_core::NodeId;
use raft_net::TlsIdentity;
use raft_node::client::{Client, ClientConfig};
use tempfile::TempDir;
use xtask_cluster::{Addresses, Cluster, Signal, free_addresses};

use crate::cluster::Description;
use crate::network::Network;

/// How long a process may take to be gone.
const GONE_WITHIN: Duration = Duration::from_secs(10);

/// The processes. They must be started on the main thread, since they end with their thread.
pub(crate) struct Nodes {
    cluster: Cluster,
    tls: TlsIdentity,
    /// Folders with data that has been moved. Removed when the processes are gone.
    elsewhere: BTreeMap<NodeId, TempDir>,
    /// What is known about nodes that have ended by themselves.
    ended: Vec<String>,
}

impl Nodes {
    /// Starts nodes 1 to `count` in `dir`, which must be empty or absent. `settings` are further sections of every
    /// node's configuration file.
    pub(crate) fn start(dir: &Path, program: &Path, count: u64, network: Network, settings: &str) -> Result<Nodes> {
        Nodes::start_each(dir, program, count, network, |_| settings.to_owned())
    }

    /// Like [`start`](Self::start), with settings that depend on the node's address.
    pub(crate) fn start_each(
        dir: &Path,
        program: &Path,
        count: u64,
        network: Network,
        settings: impl Fn(SocketAddr) -> String,
    ) -> Result<Nodes> {
        ensure!(!fs::read_dir(dir).is_ok_and(|mut files| files.next().is_some()), "{} is not empty", dir.display());
        let listen: Addresses =
            free_addresses(count)?.into_iter().map(|(id, free)| (id, network.listen(free))).collect();
        let peers: Addresses = listen.iter().map(|(id, listen)| (*id, network.advertised(*listen))).collect();
        let mut cluster = Cluster::create(dir, program, "bench", listen)?;
        let tls = Description(cluster.describe()).tls()?;
        for (id, address) in cluster.addresses.clone() {
            cluster.configure(id, &peers, &settings(address))?;
            cluster.start(id, &[])?;
        }
        Ok(Nodes { cluster, tls, elsewhere: BTreeMap::new(), ended: Vec::new() })
    }

    /// All nodes, running or not.
    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.cluster.addresses.keys().copied().map(NodeId).collect()
    }

    /// Where a node listens.
    pub(crate) fn address(&self, id: NodeId) -> Result<SocketAddr> {
        self.description().address(id)
    }

    /// The process of a node, while it runs.
    pub(crate) fn pid(&self, id: NodeId) -> Option<u32> {
        self.cluster.pid(id.0)
    }

    /// Processes of all nodes that run.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.ids().into_iter().filter_map(|id| self.pid(id)).collect()
    }

    /// A client of all nodes.
    pub(crate) fn client(&self, change: impl FnOnce(&mut ClientConfig)) -> Result<Client> {
        let mut config = ClientConfig::new(self.description().addresses(), self.tls.clone());
        change(&mut config);
        Ok(Client::new(config)?)
    }

    /// The clients' certificate.
    pub(crate) fn tls(&self) -> &TlsIdentity {
        &self.tls
    }

    /// The cluster as it is at present, for [`Bench`](crate::run::Bench) and the like.
    pub(crate) fn description(&self) -> Description {
        Description(self.cluster.describe())
    }

    /// Starts a node that does not run, with `--join` if it `joins`.
    pub(crate) fn spawn(&mut self, id: NodeId, joins: bool) -> Result<()> {
        self.cluster.start(id.0, joins.then_some("--join").as_slice())
    }

    /// `kill -9`; returns when the process is gone. Other tasks go on meanwhile.
    pub(crate) async fn kill(&mut self, id: NodeId) -> Result<()> {
        self.cluster.signal(id.0, if is_training() { Signal::TERM } else { Signal::KILL })?;
        let begin = Instant::now();
        while self.cluster.wait(id.0, Duration::ZERO)?.is_none() && begin.elapsed() < GONE_WITHIN {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        self.cluster.kill(id.0)
    }

    /// Empties the data directory of a node that does not run, as if its disk had been replaced.
    ///
    /// That can take a second, in which an open loop on this thread must go on sending.
    pub(crate) async fn wipe(&self, id: NodeId) -> Result<()> {
        let data = self.file(id, "data");
        let remove = move || fs::remove_dir_all(&data).with_context(|| format!("cannot remove {}", data.display()));
        tokio::task::spawn_blocking(remove).await?
    }

    /// Moves the data of a node that does not run, if it has any, into a new folder in `parent`, which may be on another
    /// disk. A link is left in its place. The folder is removed when the nodes are dropped.
    pub(crate) fn move_data(&mut self, id: NodeId, parent: &Path) -> Result<()> {
        let moved = move_folder(&self.file(id, "data"), parent)?;
        self.elsewhere.insert(id, moved);
        Ok(())
    }

    /// Fails if a node has ended by itself, with the end of its log: figures of such a cluster mean nothing.
    pub(crate) fn check(&mut self) -> Result<()> {
        self.ended.extend(self.cluster.reap()?.iter().map(ToString::to_string));
        ensure!(self.ended.is_empty(), "{}", self.ended.join("\n"));
        Ok(())
    }

    /// A file of a node: `node-N.log` and the like.
    pub(crate) fn file(&self, id: NodeId, extension: &str) -> PathBuf {
        self.cluster.file(id.0, extension)
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        if is_training() {
            // The training notices a node that has left no counts.
            let _ = self.cluster.stop(GONE_WITHIN);
        }
    }
}

/// In a training (`cargo xtask pgo`), nodes are shut down instead of killed: only then do they write their counts.
fn is_training() -> bool {
    std::env::var_os("RAFT_LOAD_TRAINING").is_some()
}

fn move_folder(data: &Path, parent: &Path) -> Result<TempDir> {
    let elsewhere = parent.canonicalize().and_then(|parent| TempDir::with_prefix_in("raft-load-", parent));
    let elsewhere = elsewhere.with_context(|| format!("cannot make a folder in {}", parent.display()))?;
    let moved = elsewhere.path().join("data");
    fs::create_dir_all(data)?;
    // Unlike `fs::rename`, it moves from one file system to another.
    let status = Command::new("mv").arg(data).arg(&moved).status().context("cannot run mv")?;
    ensure!(status.success(), "cannot move {} to {}", data.display(), moved.display());
    std::os::unix::fs::symlink(&moved, data)?;
    Ok(elsewhere)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_with_something_in_it_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("precious"), "x").unwrap();
        let error =
            Nodes::start(dir.path(), Path::new("/bin/true"), 1, Network::Loopback, "").err().unwrap().to_string();
        assert!(error.contains("is not empty"), "{error}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn moved_data_is_found_in_its_old_place_and_is_removed_in_the_end() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let data = dir.path().join("data");
        fs::create_dir_all(data.join("log")).unwrap();
        fs::write(data.join("log/1"), "entries").unwrap();
        let error = move_folder(&data, &other.path().join("absent")).unwrap_err().to_string();
        assert!(error.contains("cannot make a folder in"), "{error}");
        let moved = move_folder(&data, other.path()).unwrap();
        assert_eq!(fs::read_to_string(data.join("log/1")).unwrap(), "entries");
        assert!(data.canonicalize().unwrap().starts_with(other.path().canonicalize().unwrap()));
        drop(moved);
        assert_eq!(fs::read_dir(other.path()).unwrap().count(), 0);
    }
}
