//! Real `raft-node` processes in a temporary folder, with certificates of their own. Nothing of them is left when the
//! [`Cluster`] is dropped.

mod commands;
mod etcd;
mod members;
mod setup;

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use raft_core::NodeId;
use raft_net::TlsIdentity;
use raft_net::pki::CertificateAuthority;
use raft_node_client::{Client, ClientConfig};
use xtask_cluster::{Injection, Signal, Syncs, Tracer, free_address};

pub use self::commands::*;
pub use self::members::*;
pub use self::setup::Dev;
use crate::{CLUSTER, TIMEOUT, eventually, eventually_blocking};

/// A cluster of nodes, each a process.
pub struct Cluster {
    nodes: xtask_cluster::Cluster,
    tls: TlsIdentity,
    /// The client of [`Cluster::leader`] and the like, with a short timeout.
    observer: Client,
    /// Removed when the processes are gone.
    _dir: tempfile::TempDir,
}

impl Cluster {
    /// Starts `count` nodes, numbered from 1, and waits for a leader.
    pub async fn start(count: u64) -> Cluster {
        Cluster::start_with(count, "").await
    }

    /// As [`Cluster::start`], with more lines at the end of every node's configuration file.
    pub async fn start_with(count: u64, more: &str) -> Cluster {
        let mut cluster = Cluster::prepare(count, more);
        cluster.start_all().await;
        cluster
    }

    /// Writes certificates and configuration files, but starts nothing.
    pub fn prepare(count: u64, more: &str) -> Cluster {
        Cluster::prepare_to_grow(count, count, more)
    }

    /// As [`Cluster::prepare`], for a cluster that begins with the first `founders` nodes. The others are to be added
    /// later.
    pub fn prepare_to_grow(founders: u64, count: u64, more: &str) -> Cluster {
        Cluster::prepare_founded_by(1..=founders, count, more)
    }

    /// As [`Cluster::prepare`], for a cluster that begins with these nodes. The others know nobody but themselves.
    pub fn prepare_founded_by(founders: RangeInclusive<u64>, count: u64, more: &str) -> Cluster {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let addresses = (1..=count).map(|id| (id, crate::free_address())).collect();
        let nodes = xtask_cluster::Cluster::create(dir.path(), &program_path(), CLUSTER, addresses);
        let nodes = nodes.expect("certificates");
        for &id in nodes.addresses.keys() {
            let joins = !founders.contains(&id);
            let mut peers = nodes.addresses.clone();
            peers.retain(|other, _| *other == id || (!joins && founders.contains(other)));
            // Each cluster has nodes of both engines.
            let engine = if id.is_multiple_of(2) { "journal" } else { "rocksdb" };
            let more = format!("join = {joins}\n[storage]\nengine = \"{engine}\"\n{more}");
            nodes.configure(id, &peers, &more).expect("writable");
        }
        let [ca, cert, key] = nodes.certificate("client-admin");
        let tls = TlsIdentity::load(&ca, &cert, &key).expect("what was just issued is valid");
        let observer = client(&nodes, &tls, |config| config.timeout = Duration::from_secs(1));
        Cluster { nodes, tls, observer, _dir: dir }
    }

    /// The folder with everything: `node-N.toml`, `node-N.data`, `node-N.log`, `client.toml`, `certs`.
    pub fn dir(&self) -> &Path {
        self.nodes.dir()
    }

    /// A path in the cluster's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    /// All nodes, running or not.
    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.addresses.keys().copied().map(NodeId).collect()
    }

    /// A client of all nodes.
    pub fn client(&self) -> Client {
        self.client_with(|_| {})
    }

    /// Transfers leadership to a node. If it does not take over in time, perhaps because of a busy disk, it is asked
    /// again.
    pub async fn lead(&self, client: &Client, id: NodeId) {
        eventually("the node takes over", async || match client.transfer_leadership(Some(id)).await {
            Ok(leader) if leader == id => Ok(()),
            other => Err(other),
        })
        .await;
    }

    /// A client with other settings.
    pub fn client_with(&self, change: impl FnOnce(&mut ClientConfig)) -> Client {
        client(&self.nodes, &self.tls, change)
    }

    /// Where a node listens.
    pub fn address(&self, id: NodeId) -> String {
        self.nodes.addresses[&id.0].to_string()
    }

    /// Gives nodes that do not run new ports. The configuration files of `informed` nodes and of the clients are
    /// updated, those of other nodes are not.
    pub fn relocate(&mut self, moved: &[NodeId], informed: &[NodeId]) {
        let files: Vec<PathBuf> =
            informed.iter().map(|id| self.file(*id, "toml")).chain([self.dir().join("client.toml")]).collect();
        for id in moved {
            let address = free_address().expect("a free port");
            let before = self.nodes.addresses.insert(id.0, address).expect("such a node").to_string();
            for file in &files {
                let text = fs::read_to_string(file).expect("it is there");
                fs::write(file, text.replace(&before, &address.to_string())).expect("writable");
            }
        }
        self.observer = self.client_with(|config| config.timeout = Duration::from_secs(1));
    }

    /// Adds a line to the `[node]` section of a node's configuration file.
    pub fn set(&self, id: NodeId, line: &str) {
        self.edit(id, "[node]\n", &format!("[node]\n{line}\n"));
    }

    /// Replaces a text that is in a node's configuration file.
    pub fn edit(&self, id: NodeId, from: &str, to: &str) {
        let file = self.file(id, "toml");
        let text = fs::read_to_string(&file).expect("it is there");
        assert!(text.contains(from), "{from:?} is not in {text}");
        fs::write(&file, text.replace(from, to)).expect("writable");
    }

    /// Lets a node begin a cluster at its next start, without the founders that do not answer.
    pub fn ask_for_cluster(&self, id: NodeId) {
        self.nodes.ask_for_cluster(id.0).expect("writable");
    }

    /// Empties the data directory of a node that does not run, as if its disk had been replaced.
    pub fn wipe(&self, id: NodeId) {
        fs::remove_dir_all(self.file(id, "data")).expect("it can be removed");
    }

    /// What a node has logged so far.
    pub fn log(&self, id: NodeId) -> String {
        self.nodes.log(id.0).unwrap_or_default()
    }

    /// Waits for a whole line with `words` in a node's log. Returns the rest of that line.
    pub async fn prints(&self, id: NodeId, words: &str) -> String {
        eventually(words, async || Some(self.log(id).split_once(words)?.1.split_once('\n')?.0.to_owned())).await
    }

    /// Whether a node has a process that has not exited.
    pub fn is_running(&mut self, id: NodeId) -> bool {
        self.nodes.wait(id.0, Duration::ZERO).expect("it can be waited for");
        self.nodes.pid(id.0).is_some()
    }

    /// Replaces a node's certificate and key by new ones with this validity.
    pub fn certify(&self, id: NodeId, validity: Duration) {
        // The program counts the validity in days.
        let ([_, ca_cert, ca_key], [_, cert, key]) =
            (self.nodes.certificate("ca"), self.nodes.certificate(&format!("node-{id}")));
        let ca = CertificateAuthority::load(&ca_cert, &ca_key).expect("the authority");
        ca.issue_node(CLUSTER, id, validity).expect("a certificate").write(&cert, &key).expect("writable");
    }

    /// The clients' certificate.
    pub fn tls(&self) -> &TlsIdentity {
        &self.tls
    }

    /// A node's certificate, to run a node of the library in place of its process.
    pub fn node_tls(&self, id: NodeId) -> TlsIdentity {
        let [ca, cert, key] = self.nodes.certificate(&format!("node-{id}"));
        TlsIdentity::load(&ca, &cert, &key).expect("a valid certificate")
    }

    /// Waits until a majority agrees on a leader. Returns its id.
    pub async fn leader(&self) -> NodeId {
        eventually("a majority agrees on a leader", async || {
            let answers = self.observer.status_of_all().await;
            let known: Vec<_> = answers.values().flatten().collect();
            let newest = known.iter().map(|status| status.term).max()?;
            let leader = known.iter().find(|status| status.role == "leader" && status.term == newest)?;
            let followers = known.iter().filter(|status| status.leader == Some(leader.node)).count();
            (followers > leader.members.len() / 2).then_some(leader.node)
        })
        .await
    }

    /// `kill -9`.
    pub fn kill(&mut self, id: NodeId) {
        assert!(self.nodes.pid(id.0).is_some(), "node {id} does not run");
        self.nodes.kill(id.0).expect("it can be killed");
    }

    /// SIGTERM; waits for the orderly end.
    pub fn terminate(&mut self, id: NodeId) -> ExitStatus {
        self.signal(id, Signal::TERM);
        self.ended(id)
    }

    /// Sends SIGTERM and SIGINT so that the node finds both at once. Waits for its end.
    pub fn insist(&mut self, id: NodeId) -> ExitStatus {
        self.pause(id);
        self.signal(id, Signal::TERM);
        self.signal(id, Signal::INT);
        self.resume(id);
        self.ended(id)
    }

    /// Waits until a node has ended.
    pub fn ended(&mut self, id: NodeId) -> ExitStatus {
        let ended = self.nodes.wait(id.0, TIMEOUT).expect("it can be waited for");
        ended.unwrap_or_else(|| panic!("node {id} does not end")).status
    }

    /// Starts a node that was killed or terminated, and waits until it answers.
    pub async fn restart(&mut self, id: NodeId) {
        self.spawn(id);
        eventually("the node comes back", async || self.observer.status(id).await).await;
    }

    /// Sends SIGSTOP, and waits until all threads have stopped. When it is resumed, the process goes on where it was.
    pub fn pause(&mut self, id: NodeId) {
        self.signal(id, Signal::STOP);
        // The signal goes to one of its threads, and until that has had its turn the others go on.
        let tasks = PathBuf::from(format!("/proc/{}/task", self.pid(id)));
        eventually_blocking("the node is paused", || {
            fs::read_dir(&tasks).is_ok_and(|tasks| tasks.flatten().all(|task| is_stopped(&task.path())))
        });
    }

    /// Lets a paused process go on.
    pub fn resume(&mut self, id: NodeId) {
        self.signal(id, Signal::CONT);
    }

    /// Process id of a running node.
    pub fn pid(&self, id: NodeId) -> u32 {
        self.nodes.pid(id.0).expect("it runs")
    }

    /// Starts a node without waiting for it.
    pub fn spawn(&mut self, id: NodeId) {
        self.nodes.start(id.0, &[]).expect("it starts");
    }

    /// As [`Cluster::spawn`], with `--join`: the node joins, whatever its configuration file says.
    pub fn spawn_joining(&mut self, id: NodeId) {
        self.nodes.start(id.0, &["--join"]).expect("it starts");
    }

    /// As [`Cluster::spawn`], but the reader of the log is gone: every write to it fails.
    pub fn spawn_with_broken_log(&mut self, id: NodeId) {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        self.spawn_with(id, None, |serve| serve.stderr(writer));
    }

    /// As [`Cluster::spawn`], but the log is a pipe that nobody reads, at level `trace`. Once it is full, writing
    /// blocks.
    pub fn spawn_with_log_that_is_not_read(&mut self, id: NodeId) -> std::io::PipeReader {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        self.spawn_with(id, None, |serve| serve.args(["--log-level", "trace"]).stderr(writer));
        reader
    }

    /// As [`Cluster::spawn`], but `wrapper` is run, with the program and its arguments behind its own.
    pub fn spawn_in(&mut self, id: NodeId, wrapper: &Command) {
        self.spawn_with(id, Some(wrapper), |serve| serve);
    }

    /// Delays each sync of a running node's log, until the result is dropped.
    pub fn slow_down_log(&self, id: NodeId, delay: Duration) -> Tracer {
        let tracer = self.nodes.trace(id.0, Syncs::Writer, Injection::Delay(delay));
        tracer.and_then(Tracer::attached).expect("strace attaches")
    }

    fn spawn_with(&mut self, id: NodeId, wrapper: Option<&Command>, change: impl FnOnce(&mut Command) -> &mut Command) {
        let mut serve = self.nodes.serve(id.0, wrapper).expect("a log file");
        self.nodes.spawn(id.0, change(&mut serve)).expect("it starts");
    }

    /// A file of a node: `node-N.toml`, `node-N.data` or `node-N.log`.
    pub fn file(&self, id: NodeId, extension: &str) -> PathBuf {
        self.nodes.file(id.0, extension)
    }

    /// Sends a signal to a running node.
    pub fn signal(&mut self, id: NodeId, signal: Signal) {
        self.nodes.signal(id.0, signal).expect("it runs");
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.nodes.logs());
        }
    }
}

/// Whether a thread is stopped, by its status in `/proc`.
fn is_stopped(task: &Path) -> bool {
    let stat = fs::read_to_string(task.join("stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with(['T', 't']))
}

fn client(nodes: &xtask_cluster::Cluster, tls: &TlsIdentity, change: impl FnOnce(&mut ClientConfig)) -> Client {
    let addresses = nodes.addresses.iter().map(|(&id, address)| (NodeId(id), address.to_string())).collect();
    let mut config = ClientConfig::new(addresses, tls.clone());
    change(&mut config);
    Client::new(config).expect("a client")
}
