//! The processes that descend from this one, as `/proc` shows them.
//!
//! The command of `lock` stays in the process group of its caller, so terminals, pipelines and job control treat it as
//! they would without `lock`. Its processes are told from the others in that group by their ancestry.

use std::collections::HashMap;
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, getpid, kill_process, test_kill_process};

/// Time between two checks whether processes have ended.
const INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: Pid,
    parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
    /// All its threads have ended, and its parent has not waited for it yet.
    has_ended: bool,
}

impl Process {
    pub(super) fn own() -> Result<Process> {
        let own = Process::read("self").context("cannot read /proc/self/stat")?;
        ensure!(own.pid == getpid(), "/proc belongs to another namespace of processes");
        Ok(own)
    }

    fn read(name: &str) -> Option<Process> {
        Process::parse(&String::from_utf8_lossy(&fs::read(format!("/proc/{name}/stat")).ok()?))
    }

    /// See `proc_pid_stat(5)`. The name in parentheses may contain anything.
    fn parse(stat: &str) -> Option<Process> {
        let pid = stat.split_once(' ')?.0.parse().ok().filter(|pid| *pid > 0).and_then(Pid::from_raw)?;
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let number = |at: usize| fields.get(at)?.parse::<i32>().ok();
        let threads = number(17)?;
        let has_ended = matches!(fields.first(), Some(&("Z" | "X"))) && threads <= 1;
        Some(Process { pid, parent: number(1)?, group: number(2)?, session: number(3)?, has_ended })
    }
}

/// From now on, a descendant whose parent ends becomes a child of this process, and so stays a descendant.
#[cfg(target_os = "linux")]
pub(super) fn adopt_orphans() -> Result<()> {
    Process::own()?;
    rustix::process::set_child_subreaper(Some(getpid())).context("cannot adopt the command's processes")
}

#[cfg(not(target_os = "linux"))]
pub(super) fn adopt_orphans() -> Result<()> {
    anyhow::bail!("`lock` needs Linux")
}

/// The descendants that run, and that this process may signal. Parents come before their children.
pub(super) fn list() -> Vec<Process> {
    let mut children = HashMap::<i32, Vec<Process>>::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let name = entry.file_name();
        if let Some(process) = name.to_str().filter(|name| name.parse::<u32>().is_ok()).and_then(Process::read) {
            children.entry(process.parent).or_default().push(process);
        }
    }
    let mut found = Vec::new();
    let mut parents = vec![getpid()];
    while let Some(parent) = parents.pop() {
        for child in children.remove(&parent.as_raw_pid()).unwrap_or_default() {
            parents.push(child.pid);
            found.push(child);
        }
    }
    found.retain(|process| !process.has_ended && test_kill_process(process.pid).is_ok());
    found
}

pub(super) fn signal(signal: Signal, is_meant: impl Fn(&Process) -> bool) {
    for process in list().into_iter().filter(is_meant) {
        // It may have ended meanwhile.
        let _ = kill_process(process.pid, signal);
    }
}

/// Sends SIGTERM, and SIGKILL to those that are left after `grace`. Returns when none is left.
pub(super) fn end(grace: Duration, is_meant: impl Fn(&Process) -> bool) {
    let kill_at = Instant::now() + grace;
    signal(Signal::TERM, &is_meant);
    // One that is stopped could not clean up.
    signal(Signal::CONT, &is_meant);
    // Twice: a list may miss the child of a process that ends while the list is made.
    while list().iter().any(&is_meant) || list().iter().any(&is_meant) {
        if Instant::now() >= kill_at {
            signal(Signal::KILL, &is_meant);
        }
        sleep(INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_read_whatever_its_name_and_runs_as_long_as_any_thread() {
        let parse = |state: &str, threads: u32| {
            Process::parse(&format!("7 (a) Z 1 (b) {state} 2 3 4 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 9\n")).unwrap()
        };
        let pid = Pid::from_raw(7).unwrap();
        assert_eq!(parse("S", 1), Process { pid, parent: 2, group: 3, session: 4, has_ended: false });
        assert!(parse("Z", 1).has_ended && !parse("Z", 2).has_ended);
        assert_eq!(Process::parse("7 (a) S"), None);
    }
}
