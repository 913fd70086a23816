//! The command as `lock` sees it: a [supervisor](super::supervisor) that takes orders.

use std::ffi::OsStr;
use std::io::{self, PipeReader, PipeWriter, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context as _, Result};
use raft_node_kv::service::queue::WaiterKey;
use rustix::io::{FdFlags, fcntl_setfd, ioctl_fionbio};
use rustix::process::Pid;
use tokio::time::{Instant, sleep};

use super::orders::{self, Order};
use super::{LockArgs, POLL, by_signal, descendants, supervisor};
use crate::cli::Done;

pub(super) struct Running {
    supervisor: Child,
    /// `None` once the command is to end.
    orders: Option<PipeWriter>,
    /// The last deadline that the supervisor was told.
    deadline: Option<Instant>,
    grace: Duration,
    /// Descendants that are not the command's, like those of a shell's `>(tee log)`.
    others: Vec<Pid>,
}

impl Running {
    /// The command begins with the first call of [`allow_until`](Self::allow_until). When it is ended, it has `grace` from
    /// SIGTERM to SIGKILL.
    pub(super) fn start(args: &LockArgs, place: &WaiterKey, grace: Duration) -> Result<Running> {
        let (reader, writer) = pipe().context("cannot make a pipe")?;
        let others = descendants::list().iter().map(|process| process.pid).collect();
        let mut command = Command::new("/proc/self/exe");
        command.arg0(supervisor::NAME).arg(format!("--orders=/proc/self/fd/{}", reader.as_raw_fd()));
        command.arg(format!("--grace-ms={}", grace.as_millis())).args(args.client.json.then_some("--json"));
        command.arg("--").args(&args.command);
        command.env("RAFT_LOCK_KEY", OsStr::from_bytes(&place.0.key));
        command.env("RAFT_LOCK_REVISION", place.0.create_revision.to_string());
        let supervisor = command.spawn().context("cannot start the command's supervisor")?;
        Ok(Running { supervisor, orders: Some(writer), deadline: None, grace, others })
    }

    pub(super) fn allow_until(&mut self, deadline: Instant) {
        if self.deadline.replace(deadline) != Some(deadline) {
            // In this order, a pause in between makes the deadline earlier.
            let clock = orders::clock();
            self.tell(Order::RunUntil(clock + deadline.saturating_duration_since(Instant::now())));
        }
    }

    pub(super) fn tell(&mut self, order: Order) {
        if let (Some(orders), Ok(line)) = (&mut self.orders, serde_json::to_string(&order)) {
            // That fails if the supervisor has ended, which is noticed elsewhere.
            let _ = orders.write_all(format!("{line}\n").as_bytes());
        }
    }

    /// The exit code, once the supervisor has ended.
    pub(super) fn outcome(&mut self) -> Result<Option<Done>> {
        let status = self.supervisor.try_wait().context("cannot wait for the command")?;
        Ok(status.map(|status| match status.code() {
            Some(code) => Done::Exit(code as u8),
            None => by_signal(status.signal().unwrap_or(0)),
        }))
    }

    /// Returns when the command and its processes have ended.
    pub(super) async fn end(mut self) {
        self.orders = None;
        let kill_at = Instant::now() + self.grace;
        loop {
            match self.supervisor.try_wait() {
                Ok(Some(status)) if status.code().is_some() => return,
                Ok(None) if Instant::now() < kill_at => sleep(POLL).await,
                _ => break,
            }
        }
        // The supervisor was killed or stopped, or is about to do the same.
        let grace = kill_at.saturating_duration_since(Instant::now());
        descendants::end(grace, |process| !self.others.contains(&process.pid));
    }
}

/// A pipe whose reading end is inherited, and whose writing end never blocks.
fn pipe() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    fcntl_setfd(&reader, FdFlags::empty())?;
    ioctl_fionbio(&writer, true)?;
    Ok((reader, writer))
}
