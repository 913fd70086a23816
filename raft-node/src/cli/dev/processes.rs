//! The processes of a local cluster. None outlives the command, however that ends.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};

use super::folder::Folder;
use crate::cli::parent::PARENT;

/// Beginnings of the variables that would make all nodes one and the same, after `RAFT_NODE_`. Others are passed on.
const NOT_SHARED: [&str; 10] =
    ["ID", "CLUSTER", "NAME", "DATA_DIR", "LISTEN", "ADVERTISE", "JOIN", "PEERS", "TLS_", "METRICS_LISTEN"];
/// How long nodes get to end by themselves after SIGTERM.
const GRACE: Duration = Duration::from_secs(5);
/// Most bytes of a log that a message shows.
const TAIL: u64 = 2000;

/// The nodes that run, each with the length that its log had at its start. Dropping this stops them.
pub(super) struct Processes<'a> {
    folder: &'a Folder,
    running: BTreeMap<u64, (Child, u64)>,
}

impl<'a> Processes<'a> {
    pub(super) fn new(folder: &'a Folder) -> Self {
        Processes { folder, running: BTreeMap::new() }
    }

    /// Only for the main thread: the kernel kills the node when the thread that has started it ends.
    pub(super) fn start(&mut self, program: &Path, id: u64) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.folder.file(id, "log"));
        let log = log.with_context(|| format!("cannot write the log of node {id}"))?;
        let logged = log.metadata()?.len();
        let mut command = Command::new(program);
        command.args(["serve", "--config"]).arg(self.folder.file(id, "toml"));
        for (name, _) in std::env::vars_os() {
            let ending = name.to_str().and_then(|name| name.strip_prefix("RAFT_NODE_"));
            if ending.is_some_and(|ending| NOT_SHARED.iter().any(|start| ending.starts_with(start))) {
                command.env_remove(name);
            }
        }
        // In a group of its own, Ctrl-C does not reach it. A second signal would end it like a crash.
        command.env(PARENT, std::process::id().to_string()).process_group(0);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        self.running.insert(id, (child.with_context(|| format!("cannot start node {id}"))?, logged));
        Ok(())
    }

    pub(super) fn pid(&self, id: u64) -> Option<u32> {
        self.running.get(&id).map(|(child, _)| child.id())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// A node that has ended, and a message with the end of its log. Each is returned once.
    pub(super) fn take_ended(&mut self) -> Option<(u64, String)> {
        let mut running = self.running.iter_mut();
        let (id, status, logged) =
            running.find_map(|(id, (child, logged))| Some((*id, child.try_wait().ok()??, *logged)))?;
        self.running.remove(&id);
        let tail = tail(&self.folder.file(id, "log"), logged).unwrap_or_default();
        Some((id, format!("node {id} has exited ({status}). The end of its log:\n{}", tail.trim_end())))
    }
}

impl Drop for Processes<'_> {
    fn drop(&mut self) {
        for (child, _) in self.running.values() {
            // Nobody has waited for the child, so the id is still its own, even if it has ended.
            let _ = kill_process(Pid::from_child(child), Signal::TERM);
        }
        let until = Instant::now() + GRACE;
        for (child, _) in self.running.values_mut() {
            while matches!(child.try_wait(), Ok(None)) && Instant::now() < until {
                std::thread::sleep(Duration::from_millis(10));
            }
            // Does nothing to one that has ended. For the others it is as safe as a crash.
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

/// The last lines of a log, but none from before the offset `from`.
fn tail(log: &Path, from: u64) -> std::io::Result<String> {
    let (mut file, mut bytes) = (File::open(log)?, Vec::new());
    let start = file.metadata()?.len().saturating_sub(TAIL).max(from);
    file.seek(SeekFrom::Start(start))?;
    file.take(TAIL).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let whole_lines = text.trim_end().split_once('\n').filter(|_| start > from).map(|(_, rest)| rest);
    Ok(whole_lines.unwrap_or(&text).to_owned())
}
