//! The process between `lock` and its command. It ends the command in time, also if `lock` is killed or stopped.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::Command;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Parser;
use rustix::process::{Pid, WaitOptions, setsid, wait};

use super::descendants::{self, Process};
use super::orders::{self, Caught, ForwardedSignals, Order};
use crate::cli::Done;

/// The program is a supervisor if it is started under this name. A `pkill raft-node` does not match it.
pub(in crate::cli) const NAME: &str = "lock-supervisor";
/// Time between two checks of the command.
const INTERVAL: Duration = Duration::from_millis(10);
/// The exit code if the command was ended for lack of a lock. `lock` says why.
const ENDED: Done = Done::Exit(1);

#[derive(Debug, Parser)]
pub(in crate::cli) struct Args {
    /// The pipe with the orders
    #[arg(long)]
    orders: PathBuf,
    /// Time from SIGTERM to SIGKILL
    #[arg(long)]
    grace_ms: u64,
    #[arg(long)]
    pub(in crate::cli) json: bool,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Returns when the command and its processes have ended, with the command's exit code.
pub(in crate::cli) fn run(args: &Args) -> Result<Done> {
    // Only for people who list the processes.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::set_name(c"lock-supervisor");
    let mut signals = ForwardedSignals::catch().context("cannot catch signals")?;
    descendants::adopt_orphans()?;
    let caller = Process::own()?;
    let orders = receive(File::open(&args.orders).context("cannot open the pipe from `lock`")?)?;
    let mut deadline = match orders.recv() {
        Ok(Order::RunUntil(deadline)) if orders::clock() < deadline => deadline,
        _ => return Ok(ENDED),
    };
    let started = Command::new(&args.command[0]).args(&args.command[1..]).spawn();
    let command = Pid::from_child(&started.with_context(|| format!("cannot start {}", args.command[0].display()))?);
    // What kills or stops the caller's whole group must not reach this process. That fails only for a group's leader.
    let _ = setsid();

    let grace = Duration::from_millis(args.grace_ms);
    let mut is_interrupted = false;
    loop {
        if let Some(code) = reap(command) {
            // A daemon, which has made a session of its own, stays after a command that has ended by itself.
            let sessions = [caller.session, command.as_raw_pid()];
            descendants::end(grace, |process| is_interrupted || sessions.contains(&process.session));
            return Ok(Done::Exit(code));
        }
        for caught in signals.take() {
            pass_on(caught, &caller);
            is_interrupted = true;
        }
        match orders.recv_timeout(INTERVAL) {
            Ok(Order::RunUntil(later)) => deadline = later,
            Ok(Order::Signal(caught)) => {
                pass_on(caught, &caller);
                is_interrupted = true;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
        if orders::clock() >= deadline {
            break;
        }
    }
    descendants::end(grace, |_| true);
    reap(command);
    Ok(ENDED)
}

/// Reads the orders on a thread of their own.
fn receive(pipe: File) -> Result<Receiver<Order>> {
    let (sender, orders) = mpsc::channel();
    let read = move || {
        let mut orders = BufReader::new(pipe).lines().map_while(|line| serde_json::from_str(&line.ok()?).ok());
        orders.try_for_each(|order| sender.send(order))
    };
    thread::Builder::new().spawn(read).context("cannot start a thread")?;
    Ok(orders)
}

/// Waits for all children that have ended. If the `command` is among them, returns its exit code as a shell would.
fn reap(command: Pid) -> Option<u8> {
    let mut code = None;
    while let Ok(Some((child, status))) = wait(WaitOptions::NOHANG) {
        if child == command {
            code = status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal));
        }
    }
    code.map(|code| code as u8)
}

/// No process gets one Ctrl-C twice: many take the second for an order to skip their cleanup.
fn pass_on(caught: Caught, caller: &Process) {
    if let Some(signal) = caught.signal() {
        descendants::signal(signal, |process| !caught.is_from_terminal || process.group != caller.group);
    }
}
