//! A cluster of `raft-node` processes on this machine, for xtask, the benchmarks, chaos and the tests.
//!
//! It knows the program by its command line only, so it can run any build. No process outlives its [`Cluster`], and all
//! files are in one folder, which the caller keeps or removes.
//!
//! ```no_run
//! # fn main() -> anyhow::Result<()> {
//! use xtask_cluster::{Cluster, free_addresses};
//!
//! let mut cluster = Cluster::create("demo".as_ref(), "raft-node".as_ref(), "demo", free_addresses(3)?)?;
//! cluster.start_all("[log]\nlevel = \"debug\"\n")?;
//! cluster.kill(2)?;
//! cluster.start(2, &[])?;
//! # Ok(())
//! # }
//! ```

#![allow(clippy::missing_errors_doc, reason = "callers only show an error, and its text names the file or process")]

mod description;
pub mod etcd;
pub mod flags;
pub mod network;
mod strace;
#[cfg(all(test, unix))]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
#[cfg(unix)]
pub use rustix::process::Signal;

pub use self::description::{ClientFiles, Description, Node};
pub use self::strace::{Injection, Syncs, Tracer, killed_at};

/// Where Debian keeps programs such as `tc`, which an ordinary user may run, but does not have on the `PATH`.
pub const SYSTEM_PROGRAMS: &str = "/usr/sbin:/sbin";

/// Addresses by node id.
pub type Addresses = BTreeMap<u64, SocketAddr>;

/// The files and processes of a cluster. Dropping it kills the processes.
///
/// The folder has `client.toml`, `certs/`, and for each node `node-N.toml`, `node-N.data` and `node-N.log`.
pub struct Cluster {
    /// Where the nodes listen. A change reaches only files that are written afterwards.
    pub addresses: Addresses,
    name: String,
    dir: PathBuf,
    program: PathBuf,
    /// Each with the length that the node's log had at its start.
    processes: BTreeMap<u64, (Child, usize)>,
}

/// A process that has ended.
#[derive(Debug)]
pub struct Ended {
    /// Its node.
    pub id: u64,
    /// How it ended.
    pub status: ExitStatus,
    /// The last lines that this process has logged.
    pub log: String,
}

impl Ended {
    /// The last line of the log that is not indented, and those after it: an error with its remedy.
    pub fn last_words(&self) -> String {
        let lines: Vec<_> = self.log.lines().collect();
        match lines.iter().rposition(|line| !line.starts_with(' ')) {
            Some(first) => lines[first..].iter().map(|line| line.trim()).collect::<Vec<_>>().join("; "),
            None => "(silence)".to_owned(),
        }
    }
}

impl Cluster {
    /// A cluster without certificates and settings, whose nodes the caller starts with [`spawn`](Self::spawn).
    pub fn unconfigured(dir: &Path, program: &Path) -> Result<Cluster> {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let program = program.canonicalize().unwrap_or_else(|_| program.to_owned());
        let dir = dir.canonicalize()?;
        Ok(Cluster { addresses: Addresses::new(), name: String::new(), dir, program, processes: BTreeMap::new() })
    }

    /// Writes `client.toml` and makes the certificates that `dir` does not have yet. Starts nothing.
    pub fn create(dir: &Path, program: &Path, name: &str, addresses: Addresses) -> Result<Cluster> {
        let mut cluster = Cluster::unconfigured(dir, program)?;
        cluster.addresses = addresses;
        name.clone_into(&mut cluster.name);
        cluster.certify("ca", &["ca", "--cluster", &cluster.name])?;
        cluster.certify("client-admin", &["client", "--ca", "certs", "--name", "admin"])?;
        for id in cluster.addresses.keys() {
            cluster.certify(&format!("node-{id}"), &["node", "--ca", "certs", "--id", &id.to_string()])?;
        }
        let (tls, nodes) = (tls("client-admin"), table(&cluster.addresses));
        let text = format!("cluster = \"{}\"\n\n{tls}\n[nodes]\n{nodes}", cluster.name);
        write(&cluster.dir.join("client.toml"), &text)?;
        Ok(cluster)
    }

    fn certify(&self, owner: &str, arguments: &[&str]) -> Result<()> {
        if self.certificate(owner)[1].is_file() {
            return Ok(());
        }
        let mut command = Command::new(&self.program);
        command.current_dir(&self.dir).arg("cert").args(arguments).args(["--out", "certs"]);
        // A profile-guided build is to learn from the nodes only.
        command.env("LLVM_PROFILE_FILE", "/dev/null");
        let output = command.output().with_context(|| format!("cannot start {}", self.program.display()))?;
        ensure!(output.status.success(), "no certificate for {owner}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Writes a node's configuration file. `more` follows the keys of `[node]`: further keys, then further sections.
    ///
    /// The node is a founder, unless `more` or `--join` says otherwise.
    pub fn configure(&self, id: u64, peers: &Addresses, more: &str) -> Result<()> {
        let listen = self.addresses.get(&id).with_context(|| format!("there is no node {id}"))?;
        let is_alone = peers.keys().eq([&id]);
        let (name, tls, peers) = (&self.name, tls(&format!("node-{id}")), table(peers));
        let node = format!("id = {id}\ncluster = \"{name}\"\ndata_dir = \"node-{id}.data\"\nlisten = \"{listen}\"");
        let given = more.lines().find(|line| line.starts_with("join "));
        let join = if given.is_some() { "" } else { "join = false\n" };
        // A lone founder would first listen for former members.
        if is_alone && given != Some("join = true") && !self.file(id, "data").exists() {
            self.ask_for_cluster(id)?;
        }
        write(&self.file(id, "toml"), &format!("{tls}\n[peers]\n{peers}\n[node]\n{node}\n{join}{more}"))
    }

    /// Lets a node begin a cluster at its next start, without the founders that do not answer.
    pub fn ask_for_cluster(&self, id: u64) -> Result<()> {
        let dir = self.file(id, "data");
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        write(&dir.join("NEW_CLUSTER"), "")
    }

    /// Configures all nodes alike, as peers of one another, and starts them.
    pub fn start_all(&mut self, more: &str) -> Result<()> {
        for id in self.addresses.clone().into_keys() {
            self.configure(id, &self.addresses, more)?;
            self.start(id, &[])?;
        }
        Ok(())
    }

    /// Starts a node, with further `flags` for `serve`. See [`leashed`] about the thread that may call this.
    pub fn start(&mut self, id: u64, flags: &[&str]) -> Result<()> {
        self.spawn(id, self.serve(id, None)?.args(flags))
    }

    /// The command that runs a node, to be changed and given to [`spawn`](Self::spawn). A `wrapper` gets the program
    /// and its arguments behind its own, and must `exec` it.
    pub fn serve(&self, id: u64, wrapper: Option<&Command>) -> Result<Command> {
        let mut command = leashed(wrapper.map_or(self.program.as_os_str(), Command::get_program));
        if let Some(wrapper) = wrapper {
            command.args(wrapper.get_args()).arg(&self.program);
        }
        command.args(["serve", "--config"]).arg(self.file(id, "toml")).env_remove("RUST_LOG");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(self.open_log(id)?);
        Ok(command)
    }

    /// The program without arguments, [`leashed`], with all its output going to the log of a node.
    pub fn logged_command(&self, id: u64) -> Result<Command> {
        let mut command = leashed(&self.program);
        command.stdin(Stdio::null()).stdout(self.open_log(id)?).stderr(self.open_log(id)?);
        Ok(command)
    }

    fn open_log(&self, id: u64) -> Result<File> {
        let log = File::options().create(true).append(true).open(self.file(id, "log"));
        log.with_context(|| format!("cannot write the log of node {id}"))
    }

    /// Starts `command` as the process of a node that has none.
    pub fn spawn(&mut self, id: u64, command: &mut Command) -> Result<()> {
        ensure!(self.pid(id).is_none(), "node {id} runs already");
        let logged = fs::metadata(self.file(id, "log")).map_or(0, |log| log.len() as usize);
        let child = command.spawn().with_context(|| format!("cannot start {command:?}"))?;
        self.processes.insert(id, (child, logged));
        Ok(())
    }

    /// A node's process, from its start until it is killed or its end has been reported.
    pub fn pid(&self, id: u64) -> Option<u32> {
        self.processes.get(&id).map(|(child, _)| child.id())
    }

    /// Sends a signal to a node's process.
    #[cfg(unix)]
    pub fn signal(&self, id: u64, signal: Signal) -> Result<()> {
        let (child, _) = self.processes.get(&id).with_context(|| format!("node {id} does not run"))?;
        // Nobody has waited for the child, so its id is still its own even if it has ended.
        let sent = rustix::process::kill_process(rustix::process::Pid::from_child(child), signal);
        sent.with_context(|| format!("cannot signal node {id}"))
    }

    /// `kill -9`, which also ends a paused process. Returns when the process is gone, or at once if there is none.
    pub fn kill(&mut self, id: u64) -> Result<()> {
        if let Some((mut child, _)) = self.processes.remove(&id) {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Sends SIGTERM to all nodes, and kills those that have not ended `within` that time. Returns their ids.
    pub fn stop(&mut self, within: Duration) -> Result<Vec<u64>> {
        let (running, begin): (Vec<u64>, _) = (self.processes.keys().copied().collect(), Instant::now());
        #[cfg(unix)]
        running.iter().try_for_each(|id| self.signal(*id, Signal::TERM))?;
        let mut killed = Vec::new();
        for id in running {
            if self.wait(id, within.saturating_sub(begin.elapsed()))?.is_none() {
                self.kill(id)?;
                killed.push(id);
            }
        }
        Ok(killed)
    }

    /// Reports the end of a node's process, once. `None` if it does not end `within` that time, or there is none.
    pub fn wait(&mut self, id: u64, within: Duration) -> Result<Option<Ended>> {
        let begin = Instant::now();
        while let Some((child, logged)) = self.processes.get_mut(&id) {
            if let Some(status) = child.try_wait()? {
                let logged = *logged;
                self.processes.remove(&id);
                let log = fs::read(self.file(id, "log")).unwrap_or_default();
                let log = tail(&String::from_utf8_lossy(log.get(logged..).unwrap_or_default()));
                return Ok(Some(Ended { id, status, log }));
            }
            if begin.elapsed() >= within {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(None)
    }

    /// Reports the processes that have ended by themselves, each once.
    pub fn reap(&mut self) -> Result<Vec<Ended>> {
        let running: Vec<u64> = self.processes.keys().copied().collect();
        running.into_iter().filter_map(|id| self.wait(id, Duration::ZERO).transpose()).collect()
    }

    /// What all processes of a node have logged.
    pub fn log(&self, id: u64) -> Result<String> {
        let log = fs::read(self.file(id, "log")).with_context(|| format!("cannot read the log of node {id}"))?;
        Ok(String::from_utf8_lossy(&log).into_owned())
    }

    /// The end of every node's log, for an error message.
    pub fn logs(&self) -> String {
        let end = |id: &u64| format!("--- end of the log of node {id}:\n{}", tail(&self.log(*id).unwrap_or_default()));
        self.addresses.keys().map(end).collect::<Vec<_>>().join("\n")
    }

    /// The folder, as an absolute path.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// A file of a node: `node-N.log` and the like.
    pub fn file(&self, id: u64, extension: &str) -> PathBuf {
        self.dir.join(format!("node-{id}.{extension}"))
    }

    /// The authority's certificate, and the certificate and key of `owner`: `ca`, `node-N` or `client-admin`.
    pub fn certificate(&self, owner: &str) -> [PathBuf; 3] {
        ["ca.pem".into(), format!("{owner}.pem"), format!("{owner}.key")].map(|name| self.dir.join("certs").join(name))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        while let Some(&id) = self.processes.keys().next() {
            // The others are killed all the same.
            let _ = self.kill(id);
        }
    }
}

impl std::fmt::Display for Ended {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node {} ended ({}); the end of its log:\n{}", self.id, self.status, self.log)
    }
}

/// A command that the kernel kills however this program ends, and that Ctrl-C in a terminal does not reach. Where
/// there is no `setpriv` it is a plain command.
///
/// The kernel kills the process when the *thread* that has started it ends (see prctl(2)), so that thread must live
/// long enough.
pub fn leashed(program: impl AsRef<OsStr>) -> Command {
    fn setpriv(program: &OsStr) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(program);
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        command
    }
    static WORKS: LazyLock<bool> =
        LazyLock::new(|| setpriv("true".as_ref()).output().is_ok_and(|output| output.status.success()));
    if *WORKS { setpriv(program.as_ref()) } else { Command::new(program) }
}

/// A free UDP port on 127.0.0.1, another one at each call. Nobody takes it while its node is down: it is below the
/// ports that the system gives to clients, and other programs that use this function do not get it.
pub fn free_address() -> Result<SocketAddr> {
    const BLOCK: u16 = 100;
    /// A program owns a block of ports by keeping the first one bound. The range is what is left of its last block.
    static OWNED: Mutex<(Vec<UdpSocket>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));
    let bind = |port| UdpSocket::bind(("127.0.0.1", port)).ok();
    let (blocks, left) = &mut *OWNED.lock();
    loop {
        if let Some(socket) = left.find_map(bind) {
            return Ok(socket.local_addr()?);
        }
        let block = (18_000..32_000).step_by(BLOCK.into()).find_map(bind).context("no free UDP port")?;
        let first = block.local_addr()?.port();
        *left = first + 1..first + BLOCK;
        blocks.push(block);
    }
}

/// A [`free_address`] for each of the nodes 1 to `count`.
pub fn free_addresses(count: u64) -> Result<Addresses> {
    (1..=count).map(|id| Ok((id, free_address()?))).collect()
}

/// A [`free_address`] whose port is free for TCP too.
pub fn free_tcp_address() -> Result<SocketAddr> {
    loop {
        let address = free_address()?;
        if TcpListener::bind(address).is_ok() {
            return Ok(address);
        }
    }
}

/// `$XDG_CACHE_HOME/raft-xtask`, or `~/.cache/raft-xtask`.
pub fn cache_dir() -> Option<PathBuf> {
    let absolute = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = absolute("XDG_CACHE_HOME").or_else(|| absolute("HOME").map(|home| home.join(".cache")))?;
    Some(base.join("raft-xtask"))
}

fn tls(owner: &str) -> String {
    format!("[tls]\nca = \"certs/ca.pem\"\ncert = \"certs/{owner}.pem\"\nkey = \"certs/{owner}.key\"\n")
}

fn table(addresses: &Addresses) -> String {
    addresses.iter().map(|(id, address)| format!("{id} = \"{address}\"\n")).collect::<Vec<_>>().concat()
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(20)..].join("\n")
}
