//! The machines on which nodes are started as etcd: their addresses, processes and files.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::Result;
use xtask_cluster::{Cluster, Ended, Signal, etcd, free_address, free_tcp_address, leashed};

/// The number of a machine.
pub(super) type Machine = usize;

/// The unit of each of these lists all three in `--initial-cluster`, with the state `new`.
pub(super) const FOUNDERS: [Machine; 3] = [1, 2, 3];
/// Its unit lists only itself.
pub(super) const LONE: Machine = 4;
pub(super) const ALL: [Machine; 4] = [1, 2, 3, LONE];

/// Only these machines know it.
const SECRET: &str = "chaos-chaos-chaos-chaos-chaos-chaos";

/// The flags of one start. The units themselves never change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Unit,
    /// The unit's flags and `--force-new-cluster`, by an operator who means it, and so has armed the flag.
    Force,
    /// The same flags, because nobody has taken that one out since the last start. It must have no effect.
    FlagLeft,
    /// The flags that `etcdctl member add` prints for a cluster with these members.
    Join(Vec<Machine>),
}

/// A process that has ended by itself.
pub(super) struct Exit {
    pub(super) status: ExitStatus,
    pub(super) last_line: String,
}

impl From<Ended> for Exit {
    fn from(ended: Ended) -> Exit {
        Exit { status: ended.status, last_line: ended.last_words() }
    }
}

/// Dropping it kills the processes.
pub(super) struct Machines {
    pub(super) clients: BTreeMap<Machine, SocketAddr>,
    pub(super) peer_urls: BTreeMap<Machine, String>,
    processes: Cluster,
    program: PathBuf,
    /// Further flags for all nodes.
    more: String,
}

impl Machines {
    pub(super) fn new(dir: &Path, program: &Path, more: String) -> Result<Self> {
        let (mut clients, mut peer_urls) = (BTreeMap::new(), BTreeMap::new());
        for machine in ALL {
            clients.insert(machine, free_tcp_address()?);
            peer_urls.insert(machine, format!("http://{}", free_address()?));
        }
        let processes = Cluster::unconfigured(dir, program)?;
        Ok(Machines { clients, peer_urls, processes, program: program.to_owned(), more })
    }

    /// The path of the data directory with this number.
    pub(super) fn data(&self, directory: usize) -> PathBuf {
        self.processes.dir().join(format!("data-{directory}"))
    }

    /// The flags that etcd and `etcdutl snapshot restore` have in common.
    fn member_flags(&self, machine: Machine, directory: usize, members: &[Machine]) -> String {
        let members: Vec<_> = members.iter().map(|at| format!("node-{at}={}", self.peer_urls[at])).collect();
        format!(
            "--name node-{machine} --data-dir data-{directory} --initial-advertise-peer-urls {} --initial-cluster {}",
            self.peer_urls[&machine],
            members.join(",")
        )
    }

    pub(super) fn start(&mut self, machine: Machine, directory: usize, how: &Start) -> Result<()> {
        let listed: &[Machine] = if machine == LONE { &[LONE] } else { &FOUNDERS };
        let (members, extra) = match how {
            Start::Unit => (listed, ""),
            Start::Force | Start::FlagLeft => (listed, "--force-new-cluster"),
            Start::Join(members) => (&members[..], "--initial-cluster-state existing"),
        };
        let spent = self.data(directory).join("member/FORCED");
        if *how == Start::Force && spent.exists() {
            fs::remove_file(spent)?;
        }
        let flags = format!(
            "etcd {} {extra} --listen-client-urls http://{} --listen-peer-urls {} --log-format console {}",
            self.member_flags(machine, directory, members),
            self.clients[&machine],
            self.peer_urls[&machine],
            self.more
        );
        let mut command = self.processes.logged_command(machine as u64)?;
        command.args(flags.split_whitespace()).current_dir(self.processes.dir()).env("RAFT_NODE_PEER_SECRET", SECRET);
        // Logs are compacted early, so that leaders send snapshots, which replace all that the receiver has.
        command.envs([("RAFT_NODE_SNAPSHOT_ENTRIES", "30"), ("RAFT_NODE_SNAPSHOT_KEEP_ENTRIES", "5")]);
        command.env("RAFT_NODE_SNAPSHOT_LAG_BYTES", "0").env_remove("RUST_BACKTRACE");
        self.processes.spawn(machine as u64, &mut command)
    }

    /// Kills the machine's process. Returns its exit if it had ended by itself before.
    pub(super) fn kill(&mut self, machine: Machine) -> Result<Option<Exit>> {
        let id = machine as u64;
        if self.processes.pid(id).is_some() {
            self.processes.signal(id, Signal::KILL)?;
        }
        let ended = self.processes.wait(id, Duration::MAX)?;
        Ok(ended.filter(|ended| ended.status.signal() != Some(Signal::KILL.as_raw())).map(Exit::from))
    }

    /// Returns the exit of the machine's process once, if the process has ended.
    pub(super) fn reap(&mut self, machine: Machine) -> Result<Option<Exit>> {
        Ok(self.processes.wait(machine as u64, Duration::ZERO)?.map(Exit::from))
    }

    /// The command that saves a snapshot of the machine's node.
    pub(super) fn save(&self, machine: Machine, snapshot: &str) -> Result<Command> {
        let mut command = etcd::command("etcdctl")?;
        command.current_dir(self.processes.dir()).args(["--endpoints", &self.clients[&machine].to_string()]);
        command.args(["--dial-timeout=60s", "--command-timeout=60s", "snapshot", "save", snapshot]);
        Ok(command)
    }

    /// The command that asks for a new cluster in the directory of a founder that has been started.
    pub(super) fn new_cluster(&self, directory: usize) -> Command {
        let mut command = leashed(&self.program);
        command.args(["new-cluster", "--data-dir"]).arg(self.data(directory));
        command
    }

    /// The command that makes a data directory of a snapshot, for one of these `founders`.
    ///
    /// etcd derives the cluster id from the token. With the snapshot's name as the token, the restored cluster never
    /// has the id of a cluster whose keys are in the snapshot, but two restores of one snapshot begin exactly alike.
    pub(super) fn restore(
        &self,
        machine: Machine,
        directory: usize,
        snapshot: &str,
        founders: &[Machine],
    ) -> Result<Command> {
        let mut command = etcd::command("etcdutl")?;
        command.current_dir(self.processes.dir()).args([
            "snapshot",
            "restore",
            snapshot,
            "--initial-cluster-token",
            snapshot,
        ]);
        command.args(self.member_flags(machine, directory, founders).split_whitespace());
        Ok(command)
    }
}
