//! Ties a node that `raft-node dev` has started to that command.

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, getppid};

/// Tells a node the id of the process that it must not outlive.
pub(super) const PARENT: &str = "RAFT_DEV_PARENT";

/// In a node that `raft-node dev` has started, sees to it that this process is killed when that one ends.
pub(super) fn end_with_parent() -> Result<()> {
    let Ok(parent) = std::env::var(PARENT) else { return Ok(()) };
    die_with_parent().context("cannot tie the node to `raft-node dev`")?;
    ensure!(Pid::as_raw(getppid()).to_string() == parent, "`raft-node dev`, which has started this node, has exited");
    Ok(())
}

#[cfg(target_os = "linux")]
fn die_with_parent() -> std::io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Only Linux sends a signal when the parent ends. Elsewhere a thread notices that the process has got a new parent.
#[cfg(not(target_os = "linux"))]
fn die_with_parent() -> std::io::Result<()> {
    let parent = getppid();
    let watch = move || {
        while getppid() == parent {
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        rustix::process::kill_process(rustix::process::getpid(), Signal::KILL)
    };
    std::thread::Builder::new().name("parent".to_owned()).spawn(watch).map(drop)
}
