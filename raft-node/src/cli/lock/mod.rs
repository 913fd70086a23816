//! `raft-node lock`: runs a command while it holds a lock.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{self, Child};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use clap::Args;
use raft_node::client::Client;
use raft_node::history::queue::{self, Place, Turn};
use raft_node::kv::history::{Command, Query, new_lease_id};
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use tokio::time::{Instant, sleep, timeout_at};

use super::history::{self, PAUSE, parse_ttl};
use super::{ClientArgs, Done, commands, output, signals};

#[derive(Debug, Args)]
pub(super) struct LockArgs {
    /// Name of the lock; `etcdctl lock` with the same name takes the same lock
    name: OsString,
    /// How long the lock outlives this process if that is killed or cut off: 10 (seconds), 2m
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_ttl)]
    ttl: i64,
    #[command(flatten)]
    pub(super) client: ClientArgs,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// The program, while it runs. It is killed when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(super) fn run(args: &LockArgs) -> Result<Done> {
    ensure!(!args.name.is_empty(), "the name of the lock is empty");
    let caught = Arc::new(AtomicUsize::new(0));
    for signal in [SIGINT, SIGTERM, SIGHUP].into_iter().filter(|signal| !signals::is_ignored(*signal)) {
        signal_hook::flag::register_usize(signal, caught.clone(), signal as usize).context("cannot catch signals")?;
    }
    commands::with_client(&args.client, false, async |client| {
        let (lease, asked, mut running) = (new_lease_id(), Instant::now(), None);
        history::write::<i64>(&client, &Command::Grant { lease, ttl: args.ttl }).await?;
        let (place, ttl) = (std::cell::OnceCell::new(), Duration::from_secs(args.ttl.unsigned_abs()));
        let outcome = tokio::select! {
            outcome = async {
                let joined = history::write(&client, &Command::Txn(queue::join(args.name.as_bytes(), lease, Bytes::new()))).await?;
                let joined = Place::of(&joined.1).context("the lock's key is missing in the reply")?;
                hold(&client, args, place.get_or_init(|| joined), &caught, &mut running).await
            } => outcome,
            error = keep_alive(&client, args.name.as_bytes(), (lease, &place), asked, ttl) => Err(error),
        };
        if let (Some(Running(child)), Err(_)) = (&mut running, &outcome) {
            // It has until shortly before the lease can end.
            let end = Instant::now() + ttl / 8;
            let _ = kill_process(Pid::from_child(child), Signal::TERM);
            while child.try_wait().is_ok_and(|status| status.is_none()) && Instant::now() < end {
                sleep(PAUSE).await;
            }
        }
        drop(running);
        if let Err(error) = history::write::<()>(&client, &Command::Revoke { lease }).await
            && outcome.is_ok()
        {
            output::notice(
                &args.client,
                "warning",
                &format!("the lock is free only after its --ttl: {}", super::told(&error)),
            );
        }
        outcome
    })
}

/// Waits for the lock, and then runs the program. Its exit code becomes ours.
async fn hold(
    client: &Client,
    args: &LockArgs,
    place: &Place,
    caught: &AtomicUsize,
    running: &mut Option<Running>,
) -> Result<Done> {
    let by_signal = |signal: i32| Done::Exit(128u8.wrapping_add(signal as u8));
    let signal = || i32::try_from(caught.swap(0, Relaxed)).ok().and_then(Signal::from_named_raw);
    loop {
        match turn(client, args.name.as_bytes(), place).await {
            Ok(Turn::First) => break,
            Ok(Turn::Lost) => bail!("the place in the lock's queue was lost"),
            Err(error) if !history::may_pass(&error) => return Err(error),
            Ok(Turn::Behind(_)) | Err(_) => sleep(PAUSE).await,
        }
        if let Some(signal) = signal() {
            return Ok(by_signal(signal.as_raw()));
        }
    }
    let mut command = process::Command::new(&args.command[0]);
    command.args(&args.command[1..]).env("RAFT_LOCK_KEY", OsStr::from_bytes(&place.0.key));
    let child = command.env("RAFT_LOCK_REVISION", place.0.create_revision.to_string()).spawn();
    let Running(child) =
        running.insert(Running(child.with_context(|| format!("cannot start {}", args.command[0].display()))?));
    loop {
        if let Some(status) = child.try_wait().context("cannot wait for the command")? {
            return Ok(status
                .code()
                .map_or_else(|| by_signal(status.signal().unwrap_or(0)), |code| Done::Exit(code as u8)));
        }
        if let Some(signal) = signal() {
            // Nobody has waited for the child, so its id is still its own.
            let _ = kill_process(Pid::from_child(child), signal);
        }
        sleep(PAUSE / 5).await;
    }
}

async fn turn(client: &Client, name: &[u8], place: &Place) -> Result<Turn> {
    Ok(Place::turn(&history::read(client, &Query::Txn(place.look(name))).await?.1))
}

/// Renews the lease. Returns when the lock is lost, or may be so soon: a lease lives for its `ttl` from the moment at
/// which its last renewal was `asked` for.
async fn keep_alive(
    client: &Client,
    name: &[u8],
    (lease, place): (i64, &std::cell::OnceCell<Place>),
    mut asked: Instant,
    ttl: Duration,
) -> anyhow::Error {
    let renew = async || {
        let (_, ttls) = history::write::<Vec<i64>>(client, &Command::Renew { leases: vec![lease] }).await?;
        let has_key = if let Some(place) = place.get() { turn(client, name, place).await? != Turn::Lost } else { true };
        anyhow::Ok(ttls != [0] && has_key)
    };
    let mut pause = ttl / 5;
    loop {
        let end = asked + ttl * 3 / 4;
        let renewed = timeout_at(end, async {
            sleep(pause).await;
            (Instant::now(), renew().await)
        });
        match renewed.await {
            Ok((now, Ok(true))) => (asked, pause) = (now, ttl / 5),
            Ok((_, Ok(false))) => return anyhow!("the lock was lost: its lease has ended, or its key was deleted"),
            Ok((_, Err(_))) => pause = PAUSE,
            Err(_) => return anyhow!("the lock may be lost: the cluster has not renewed its lease in time"),
        }
    }
}
