//! The places at which nodes are started as etcd, and their processes.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context as _, Result};
use raft_core::NodeId;
use xtask_cluster::{Cluster, Ended, free_addresses, free_tcp_address};

use crate::proxy::Network;

/// Only this network knows it.
const SECRET: &str = "chaos-chaos-chaos-chaos-chaos-chaos";

/// An address and a disk. To the proxies its number is a node's id, though the members that run there have other ids.
pub(super) struct Place {
    pub(super) client: SocketAddr,
    /// Of its gate.
    pub(super) url: String,
    listen: SocketAddr,
    /// The member for which its disk was emptied last; 0 for a founder whose id is not known yet.
    pub(super) member: Option<u64>,
    /// The flags for its first start.
    initial: String,
}

/// Fields are dropped in this order: the processes before the network that they use.
pub(super) struct Places {
    processes: Cluster,
    pub(super) all: BTreeMap<NodeId, Place>,
    pub(super) network: Network,
    /// Further flags for all.
    more: String,
}

impl Places {
    /// The first `founders` of `count` places are to found the cluster.
    pub(super) fn new(
        dir: &Path,
        program: &Path,
        more: String,
        (founders, count): (u64, u64),
        seed: u64,
    ) -> Result<Self> {
        let addresses: BTreeMap<_, _> = free_addresses(count)?.into_iter().map(|(id, at)| (NodeId(id), at)).collect();
        let (network, mut all) = (Network::start(&addresses, seed)?, BTreeMap::new());
        for (number, listen) in addresses {
            let url = format!("http://{}", network.address(number).context("no gate")?);
            let (client, member) = (free_tcp_address()?, (number.0 <= founders).then_some(0));
            all.insert(number, Place { client, url, listen, member, initial: String::new() });
        }
        let mut places = Places { processes: Cluster::unconfigured(dir, program)?, all, network, more };
        let initial = places.initial_cluster();
        places.all.values_mut().for_each(|place| place.initial.clone_from(&initial));
        Ok(places)
    }

    fn initial_cluster(&self) -> String {
        let used = self.all.iter().filter(|(_, place)| place.member.is_some());
        let items: Vec<_> = used.map(|(number, place)| format!("node-{number}={}", place.url)).collect();
        format!("--initial-cluster {}", items.join(","))
    }

    fn place(&mut self, number: NodeId) -> &mut Place {
        self.all.get_mut(&number).expect("numbers are taken from the places")
    }

    /// Empties the disk, for a member that has been added.
    pub(super) fn prepare_for(&mut self, number: NodeId, member: u64) -> Result<()> {
        self.kill(number)?;
        let data = self.processes.file(number.0, "etcd");
        if data.exists() {
            fs::remove_dir_all(data)?;
        }
        self.place(number).member = Some(member);
        self.place(number).initial = format!("{} --initial-cluster-state existing", self.initial_cluster());
        Ok(())
    }

    pub(super) fn kill(&mut self, number: NodeId) -> Result<()> {
        self.processes.kill(number.0)
    }

    /// Starts every place that was ever used and does not run, as a supervisor would: also with the disk of a removed
    /// member. Returns why processes have ended with an error.
    pub(super) fn supervise(&mut self) -> Result<Vec<String>> {
        let mut failures = Vec::new();
        for ended @ Ended { id, status, .. } in &self.processes.reap()? {
            let last = ended.last_words();
            // A member may have been removed before it had joined.
            if !status.success() && !last.contains("the cluster has no member at") {
                failures.push(format!("node {id} has ended with {status}: {last}"));
            }
        }
        for number in self.all.keys().copied().collect::<Vec<_>>() {
            if self.all[&number].member.is_some() && self.processes.pid(number.0).is_none() {
                self.start(number)?;
            }
        }
        Ok(failures)
    }

    fn start(&mut self, number: NodeId) -> Result<()> {
        let Place { client, url, listen, initial, .. } = &self.all[&number];
        let flags = format!(
            "etcd --name node-{number} --listen-client-urls http://{client} --listen-peer-urls http://{listen} \
             --initial-advertise-peer-urls {url} --log-format console {initial} {}",
            self.more
        );
        let mut command = self.processes.logged_command(number.0)?;
        command.args(flags.split_whitespace()).current_dir(self.processes.dir()).env("RAFT_NODE_PEER_SECRET", SECRET);
        // So a new member needs a snapshot.
        command.envs([("RAFT_NODE_SNAPSHOT_ENTRIES", "300"), ("RAFT_NODE_SNAPSHOT_KEEP_ENTRIES", "50")]);
        self.processes.spawn(number.0, &mut command)?;
        self.network.processes.insert(number, self.processes.pid(number.0).context("the node has no process")?);
        Ok(())
    }
}
