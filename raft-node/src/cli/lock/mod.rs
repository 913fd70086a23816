//! `raft-node lock`: runs a command while it holds a lock.
//!
//! A lease lives for its time to live from the moment at which its last renewal was asked for. The command may run for
//! three quarters of that time. Then it gets SIGTERM, and an eighth later SIGKILL. A second process, the [`supervisor`],
//! sees to that, and each of the two ends the command if the other is killed.

mod descendants;
mod orders;
mod running;
pub(super) mod supervisor;

use std::cell::{Cell, OnceCell};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use clap::Args;
use raft_node::client::Client;
use raft_node_kv::commands::{new_lease_id, request};
use raft_node_kv::service::queue;
use raft_node_kv::service::queue::{Turn, WaiterKey};
use tokio::time::{Instant, sleep, timeout_at};

use self::orders::{ForwardedSignals, Order};
use self::running::Running;
use super::history::{self, PAUSE};
use super::values::parse_ttl;
use super::{ClientArgs, Done, commands, output};

/// Time between two checks of the command that runs.
const POLL: Duration = Duration::from_millis(10);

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

/// A lease, and its place in the queue of a lock.
struct Claim<'a> {
    client: &'a Client,
    args: &'a LockArgs,
    lease: i64,
    ttl: Duration,
    /// When the last renewal that has succeeded was asked for.
    renewed: Cell<Instant>,
    place: OnceCell<WaiterKey>,
}

pub(super) fn run(args: &LockArgs) -> Result<Done> {
    ensure!(!args.name.is_empty(), "the name of the lock is empty");
    let mut signals = ForwardedSignals::catch().context("cannot catch signals")?;
    descendants::adopt_orphans().context("the command's processes could not be found again")?;
    commands::with_client(&args.client, false, async |client| {
        commands::require_store(&client).await?;
        let claim = Claim::new(&client, args).await?;
        let mut running = None;
        let outcome = tokio::select! {
            // After a pause of this process, the loss is the reason why the command has ended.
            biased;
            error = claim.keep_alive() => Err(error),
            outcome = claim.hold(&mut signals, &mut running) => outcome,
        };
        if let Some(running) = running {
            running.end().await;
        }
        if let Err(error) = history::write(&client, request::Revoke { lease: claim.lease }).await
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

/// The exit code with which a shell reports a signal.
fn by_signal(signal: i32) -> Done {
    Done::Exit(128u8.wrapping_add(signal as u8))
}

impl<'a> Claim<'a> {
    async fn new(client: &'a Client, args: &'a LockArgs) -> Result<Self> {
        let lease = new_lease_id();
        let renewed = Cell::new(Instant::now());
        history::write(client, request::Grant { lease, ttl: args.ttl }).await?;
        let ttl = Duration::from_secs(args.ttl.unsigned_abs());
        Ok(Claim { client, args, lease, ttl, renewed, place: OnceCell::new() })
    }

    /// Until when the command may run, unless the lease is renewed.
    fn deadline(&self) -> Instant {
        self.renewed.get() + self.ttl * 3 / 4
    }

    /// Waits for the lock, and then runs the command. Its exit code becomes ours.
    async fn hold(&self, signals: &mut ForwardedSignals, running: &mut Option<Running>) -> Result<Done> {
        let join = queue::join(self.args.name.as_bytes(), self.lease, Bytes::new());
        let (_, joined) = history::write(self.client, join.clone()).await?;
        let place = WaiterKey::of(&joined).context("the lock's key is missing in the reply")?;
        let place = self.place.get_or_init(|| place);
        loop {
            let turn = self.turn(place).await;
            if let Some(caught) = signals.take().next() {
                return Ok(by_signal(caught.number));
            }
            match turn {
                Ok(Turn::First) => break,
                Ok(Turn::Lost) => bail!("the place in the lock's queue was lost"),
                Err(error) if !history::may_pass(&error) => return Err(error),
                Ok(Turn::Behind(_)) | Err(_) => sleep(PAUSE).await,
            }
        }
        let running = running.insert(Running::start(self.args, place, self.ttl / 8)?);
        loop {
            running.allow_until(self.deadline());
            signals.take().for_each(|caught| running.tell(Order::Signal(caught)));
            if let Some(done) = running.outcome()? {
                return Ok(done);
            }
            sleep(POLL).await;
        }
    }

    async fn turn(&self, place: &WaiterKey) -> Result<Turn> {
        let (_, seen) = history::read(self.client, request::ReadTxn(place.look(self.args.name.as_bytes()))).await?;
        Ok(WaiterKey::turn(&seen))
    }

    /// Renews the lease. Returns when the lock is lost, or may be so soon.
    async fn keep_alive(&self) -> anyhow::Error {
        let mut pause = self.ttl / 5;
        loop {
            let renewal = timeout_at(self.deadline(), async {
                sleep(pause).await;
                (Instant::now(), self.renew().await)
            });
            match renewal.await {
                Ok((_, Ok(false))) => return anyhow!("the lock was lost: its lease has ended, or its key was deleted"),
                Ok((asked, Ok(true))) if Instant::now() < self.deadline() => {
                    self.renewed.set(asked);
                    pause = self.ttl / 5;
                }
                Ok((_, Err(_))) => pause = PAUSE,
                // After the deadline, the supervisor ends the command whatever the answer.
                Ok((_, Ok(true))) | Err(_) => {
                    return anyhow!("the lock may be lost: the cluster has not renewed its lease in time");
                }
            }
        }
    }

    /// Whether the lease and its key are still there.
    async fn renew(&self) -> Result<bool> {
        let (_, ttls) = history::write(self.client, request::Renew { leases: vec![self.lease] }).await?;
        let has_key = if let Some(place) = self.place.get() { self.turn(place).await? != Turn::Lost } else { true };
        Ok(ttls != [0] && has_key)
    }
}
