//! The processes under test.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use raft_node_etcd_proto::etcdserverpb::StatusRequest;
use tempfile::TempDir;
use xtask_cluster::etcd::Etcd;
use xtask_cluster::{Cluster, free_tcp_address, leashed};

use crate::client::{Api, one};

/// How long anything may take that must happen.
pub(crate) const PATIENCE: Duration = Duration::from_mins(1);

/// Settings for a cluster that is to keep its leader on a loaded machine.
pub(crate) const STEADY: &str = "[raft]\nelection_timeout_ms = 2000\n";

/// Repeats `look` until it finds something.
pub(crate) async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let begin = Instant::now();
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(begin.elapsed() < PATIENCE, "never: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// `RAFT_TEST_PROGRAM`, or the program that was built with the tests.
pub(crate) fn program() -> PathBuf {
    let program = std::env::var_os("RAFT_TEST_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_raft-node").into());
    Path::new(&program).canonicalize().unwrap()
}

/// A folder in which commands run. Their words have blanks between them.
pub(crate) struct Folder(TempDir);

impl Folder {
    pub(crate) fn new() -> Folder {
        Folder(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// A line for `raft-node`, which finds `client.toml` here, unless it begins with `etcdctl`.
    pub(crate) fn command(&self, line: &str) -> Command {
        let (mut command, words) = match line.strip_prefix("etcdctl ") {
            Some(words) => (xtask_cluster::etcd::command("etcdctl").unwrap(), words),
            None => (leashed(program()), line),
        };
        command.env("RAFT_CLIENT_CONFIG", "client.toml").env_remove("RUST_LOG");
        command.env("ETCDCTL_DIAL_TIMEOUT", "60s").env("ETCDCTL_COMMAND_TIMEOUT", "60s");
        command.current_dir(self.0.path()).args(words.split_whitespace());
        command
    }

    /// The exit code, and all that was printed.
    pub(crate) fn run(&self, line: &str) -> (Option<i32>, String) {
        let output = self.command(line).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
    }

    #[track_caller]
    pub(crate) fn says(&self, line: &str, code: i32, expected: &str) -> String {
        let said = self.run(line);
        assert!(said.0 == Some(code) && said.1.contains(expected), "{line}: expected {code}, {expected:?}: {said:?}");
        said.1
    }

    pub(crate) fn start(&self, line: &str) -> Running {
        self.spawn(self.command(line))
    }

    pub(crate) fn spawn(&self, mut command: Command) -> Running {
        let (file, output) = tempfile::NamedTempFile::new_in(self.0.path()).unwrap().keep().unwrap();
        Running { process: command.stderr(file.try_clone().unwrap()).stdout(file).spawn().unwrap(), output }
    }
}

/// A process, which is killed when this is dropped.
pub(crate) struct Running {
    pub(crate) process: Child,
    output: PathBuf,
}

impl Running {
    pub(crate) fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output).unwrap_or_default()).into()
    }

    /// Waits for `text` in the output, and returns the rest of its line.
    pub(crate) async fn prints(&self, text: &str) -> String {
        eventually(text, async || Some(self.output().split_once(text)?.1.split_once('\n')?.0.to_owned())).await
    }

    pub(crate) async fn exit_code(&mut self) -> Option<i32> {
        eventually("the process ends", async || self.process.try_wait().unwrap()).await.code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
        if std::thread::panicking() {
            eprintln!("{}", self.output());
        }
    }
}

/// A cluster of ours. A node serves etcd's API on the TCP port that has the number of its UDP port.
pub(crate) struct Nodes {
    pub(crate) cluster: Cluster,
    pub(crate) folder: Folder,
}

impl Nodes {
    /// Makes the certificates, and starts nothing.
    pub(crate) fn new(count: u64) -> Nodes {
        let (folder, addresses) = (Folder::new(), (1..=count).map(|id| (id, free_tcp_address().unwrap())).collect());
        Nodes { cluster: Cluster::create(&folder.path(""), &program(), "test", addresses).unwrap(), folder }
    }

    /// A new cluster in which all nodes serve.
    pub(crate) async fn start(count: u64) -> Nodes {
        Nodes::start_with(count, "").await
    }

    /// See [`serve`](Self::serve) about `more`.
    pub(crate) async fn start_with(count: u64, more: &str) -> Nodes {
        let mut nodes = Nodes::new(count);
        (1..=count).for_each(|id| nodes.serve(id, more));
        for id in 1..=count {
            nodes.api(id).ready().await;
        }
        nodes
    }

    /// Starts a node with `[etcd]`. `more` has further keys of that section, then further sections.
    pub(crate) fn serve(&mut self, id: u64, more: &str) {
        self.serve_with(id, &format!("{}{more}", self.section(id)));
    }

    pub(crate) fn section(&self, id: u64) -> String {
        format!("[etcd]\nlisten = \"{}\"\ninsecure = true\n", self.address(id))
    }

    /// Starts a node with just these sections, after it has ended its last process.
    pub(crate) fn serve_with(&mut self, id: u64, sections: &str) {
        self.cluster.kill(id).unwrap();
        self.cluster.configure(id, &self.cluster.addresses, sections).unwrap();
        self.cluster.start(id, &[]).unwrap();
    }

    pub(crate) fn address(&self, id: u64) -> SocketAddr {
        self.cluster.addresses[&id]
    }

    pub(crate) fn api(&self, id: u64) -> Api {
        Api::new(self.address(id))
    }

    /// The leader that a node follows.
    pub(crate) async fn leader(&self, asked: u64) -> u64 {
        let api = self.api(asked);
        eventually("there is a leader", async || {
            api.range(one("any")).await.ok()?;
            Some(api.maintenance().status(StatusRequest {}).await.ok()?.into_inner().leader).filter(|id| *id != 0)
        })
        .await
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.cluster.logs());
        }
    }
}

/// A new etcd.
pub(crate) struct Oracle {
    etcd: Etcd,
    _folder: Folder,
}

impl Oracle {
    pub(crate) fn start() -> Oracle {
        let folder = Folder::new();
        Oracle { etcd: Etcd::start(&folder.path(""), &["--unsafe-no-fsync"]).unwrap(), _folder: folder }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.etcd.address()
    }

    pub(crate) fn api(&self) -> Api {
        Api::new(self.address())
    }
}
