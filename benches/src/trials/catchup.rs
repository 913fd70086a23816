//! A follower has to catch up while clients write or read, by a snapshot or by the log: how long it takes, and what the clients notice of it.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use hdrhistogram::Histogram;
use raft_core::NodeId;
use raft_node::client::protocol::MemberChange;
use raft_node::client::{Client, Error};
use raft_node::{Consistency, MemberInfo};
use xtask_cluster::flags::{CatchupArgs, CatchupMode};

use super::outcome::Outcome;
use super::{Arena, GIB, LAG, SETTLED_WITHIN, check_room};
use crate::cluster::Observer;
use crate::lines::{Lanes, Loop};
use crate::meter::{self, Latency, Meter, latency};
use crate::network::Network;
use crate::pace::{Excess, Schedule};
use crate::run::Bench;
use crate::table::short;
use crate::workload::Workload;

const NODES: u64 = 3;
/// First key of the state. Keys that clients write during the trial are below it.
const FILL_FROM: u64 = 1_000_000;
const FILL_CLIENTS: u32 = 64;
/// Bytes in flight while the state is written over a delayed link, which carries that much in a round trip at most.
const FILL_IN_FLIGHT: u32 = 4 << 20;
/// Connections of the clients that write throughout the trial, and keys that they write.
const CONNECTIONS: u32 = 4;
const KEYS: u64 = 10_000;
/// Requests under way on one of these connections, at most.
const IN_FLIGHT: usize = 4096;
/// Load before anything is measured. Without any, the nodes take themselves to be idle after this time.
const WARM_UP: Duration = Duration::from_secs(3);
/// Interval between two looks at the follower's progress. Each delays the writes that it meets.
const LOOK: Duration = Duration::from_millis(200);
/// Time limit for a look at a node: one that starts does not answer yet.
const LOOK_WITHIN: Duration = Duration::from_millis(200);
/// Time limit for catching up, for each GiB of the state. A smaller state has as much time as one GiB.
const PATIENCE: Duration = Duration::from_mins(10);
/// Entries that a follower may lack and still count as caught up: under load there are always some.
const CAUGHT_UP: u64 = 1000;

pub(super) async fn run(args: &CatchupArgs) -> Result<Outcome> {
    ensure!(args.gib > 0.0 && args.gib <= 1000.0, "--gib must be more than 0 and at most 1000");
    ensure!(args.settle >= 0.0 && args.settle <= 3600.0, "--settle must be at least 0 and at most 3600");
    ensure!(args.quiet > 0.0 && args.quiet <= 3600.0, "--quiet must be more than 0 and at most 3600");
    ensure!(args.rate > 0 || !args.reads, "--reads needs a --rate of more than 0");
    let size = (args.gib * GIB) as u64;
    // State, log and snapshot files of three nodes, and what compactions need meanwhile.
    check_room(&args.stage.dir, size * 10 + (2 << 30), "take a smaller --gib")?;
    if let Some(dir) = &args.follower_dir {
        ensure!(dir.is_dir(), "--follower-dir: {} is no folder", dir.display());
        check_room(dir, size * 3 + (1 << 30), "take another --follower-dir, or a smaller --gib")?;
    }
    let (arena, before) =
        Arena::open_on(Network::of(args.delay), &args.stage, &args.stage.dir, NODES, &settings(args, size)).await?;
    let (leader, bench, meter) = (before.leader, arena.bench()?, Rc::new(Meter::new()?));
    let follower = arena.nodes.ids().into_iter().find(|id| *id != leader).context("there is no follower")?;
    let operator = arena.nodes.client(|config| config.timeout = SETTLED_WITHIN)?;
    let mut trial = Trial { args, arena, bench, operator, meter, outcome: headed(args), leader, follower };
    if args.reads {
        trial.bench.fill_keys(KEYS, args.value_size).await?;
    }
    if args.mode == CatchupMode::Wiped {
        trial.fill(size).await?;
    }
    trial.arena.settled().await?;
    let mut lanes = trial.load().await?;
    let error = trial.measure(&mut lanes, size).await.err();
    let Trial { mut arena, bench, operator, meter, mut outcome, .. } = trial;
    let ending = arena.end_load(lanes, &meter, error, (before, LAG)).await;
    let requests = if args.reads { "reads" } else { "writes" };
    outcome.ending(requests, &meter, ending);
    // This load is no overload.
    if meter::refusals(&meter.errors()) > 0 {
        outcome.fail(format!("{requests} were refused"));
    }
    operator.close().await;
    bench.close().await;
    arena.close().await;
    Ok(outcome)
}

/// An outcome with the settings of the trial.
fn headed(args: &CatchupArgs) -> Outcome {
    let mut outcome = Outcome::new("catchup", &args.stage.dir, &["phase", "s", "op/s", "p50 ms", "p99 ms", "max ms"]);
    outcome.setting("mode", format!("{:?}", args.mode).to_lowercase());
    outcome.setting("state GiB", args.gib);
    outcome.setting("bytes of a value in the state", args.state_value_size);
    outcome.setting("keys of the state", if args.scattered { "scattered" } else { "ascending" });
    outcome.setting(if args.reads { "reads a second" } else { "writes a second" }, args.rate);
    outcome.setting("value bytes", args.value_size);
    outcome.setting("link", args.link.description().or(args.delay.description()).as_deref().unwrap_or("loopback"));
    if args.delay.is_given() {
        outcome.variant("delay");
    }
    args.max_bytes_per_second.iter().for_each(|most| outcome.setting("most bytes a second", most));
    args.follower_dir.iter().for_each(|dir| outcome.setting("the follower's data", dir.display()));
    outcome
}

struct Trial<'a> {
    args: &'a CatchupArgs,
    arena: Arena,
    bench: Bench,
    operator: Client,
    /// Of the clients that write or read throughout the trial.
    meter: Rc<Meter>,
    outcome: Outcome,
    leader: NodeId,
    follower: NodeId,
}

impl Trial<'_> {
    async fn measure(&mut self, lanes: &mut Lanes, size: u64) -> Result<()> {
        self.quiet(lanes, "before").await?;
        self.arena.nodes.kill(self.follower).await?;
        if self.args.mode == CatchupMode::Behind {
            self.meter.error("unanswered", lanes.drain(&self.meter).await);
            self.fill(size).await?;
            *lanes = self.load().await?;
        } else {
            self.arena.nodes.wipe(self.follower).await?;
            self.refused().await?;
            let change = MemberChange { removed: vec![self.follower], ..MemberChange::default() };
            self.operator.change_membership(change).await.context("the follower cannot be removed")?;
        }
        if let Some(dir) = &self.args.follower_dir {
            self.arena.nodes.move_data(self.follower, dir)?;
        }
        self.quiet(lanes, "follower away").await?;
        self.arena.nodes.spawn(self.follower, self.args.mode == CatchupMode::Wiped)?;
        let (seconds, latencies) = phase(lanes, &self.meter, self.catch_up()).await.context("while catching up")?;
        self.row("catching up", seconds, &latencies);
        let status = self.arena.observer.status_of(self.leader).await?;
        let [sent, failed] = ["snapshot.sent", "snapshot.failed"].map(|name| status.metrics.get(name).unwrap_or(&0));
        let rate = size as f64 / seconds / 1e6;
        self.outcome.note(format!(
            "caught up after {seconds:.1} s, which is {rate:.1} MB of values a second; snapshots: {sent} sent, {failed} broke off"
        ));
        self.outcome.samples.add("seconds", [seconds]);
        self.quiet(lanes, "afterwards").await
    }

    /// Starts the follower with an empty disk, as if nothing had happened, and waits until it is refused.
    ///
    /// It may not vote under its old id, and its status says what to do. Then it is killed and wiped again.
    async fn refused(&mut self) -> Result<()> {
        self.arena.nodes.spawn(self.follower, false)?;
        let begin = Instant::now();
        loop {
            tokio::time::sleep(LOOK).await;
            let look = tokio::time::timeout(LOOK_WITHIN, self.arena.observer.status_of(self.follower)).await;
            match look {
                Ok(Ok(status)) if status.not_ready.contains("member replace") => {
                    ensure!(status.last_index == 0, "a node with an empty disk was refused, and got entries");
                    break;
                }
                _ => ensure!(begin.elapsed() < SETTLED_WITHIN, "a node with an empty disk was not refused"),
            }
        }
        self.arena.nodes.kill(self.follower).await?;
        self.arena.nodes.wipe(self.follower).await
    }

    /// Writes the state, and waits until the nodes have nothing more to do with it.
    async fn fill(&mut self, size: u64) -> Result<()> {
        let value = self.args.state_value_size;
        let count = size / u64::from(value);
        let step = u64::from(CONNECTIONS);
        let keys = if self.args.scattered { Workload::scattered } else { Workload::ascending };
        let workload = |lane: u32| keys(FILL_FROM + u64::from(lane), step, value as usize);
        // A lossy link carries little, however many clients wait for it.
        let clients = if self.args.delay.is_given() && !self.args.delay.is_lossy() {
            (FILL_IN_FLIGHT / value).min(IN_FLIGHT as u32).min(u32::try_from(count / 16).unwrap_or(u32::MAX))
        } else {
            FILL_CLIENTS
        };
        let (done, took) =
            self.bench.fill(self.leader, (CONNECTIONS, clients.max(FILL_CLIENTS)), count, workload).await?;
        let (gib, seconds) = (done as f64 * f64::from(value) / GIB, took.as_secs_f64());
        eprintln!("catchup: {gib:.2} GiB of state in {seconds:.0} s");
        tokio::time::sleep(Duration::from_secs_f64(self.args.settle)).await;
        if !self.arena.idle().await {
            self.outcome.note("the nodes still wrote to the disk when the next phase began");
        }
        Ok(())
    }

    /// Starts the clients that write or read throughout the trial, by the clock.
    async fn load(&self) -> Result<Lanes> {
        let workload = |lane: u32| {
            let puts = Workload::new(KEYS, self.args.value_size, 1 + u64::from(lane))?;
            if self.args.reads { puts.reading(100, Consistency::Linearizable) } else { Ok(puts) }
        };
        let mut lanes = self.bench.connect(self.leader, Loop::Open, CONNECTIONS, &self.meter, workload).await?;
        if self.args.rate > 0 {
            lanes.pace(Schedule::endless(self.args.rate, Excess::Skip { most: IN_FLIGHT }), &self.meter);
        }
        Ok(lanes)
    }

    /// Measures the clients while nothing else happens.
    async fn quiet(&mut self, lanes: &mut Lanes, name: &str) -> Result<()> {
        tokio::time::sleep(WARM_UP).await;
        if self.args.rate > 0 {
            let rest = async {
                tokio::time::sleep(Duration::from_secs_f64(self.args.quiet)).await;
                Ok(())
            };
            let (seconds, latencies) = phase(lanes, &self.meter, rest).await.context("while nothing happened")?;
            self.row(name, seconds, &latencies);
        }
        Ok(())
    }

    fn row(&mut self, name: &str, seconds: f64, latencies: &Histogram<u64>) {
        let Latency { p50, p99, max, .. } = latency(latencies);
        let figures = [seconds, latencies.len() as f64 / seconds, p50 / 1e3, p99 / 1e3, max / 1e3];
        self.outcome.row([name.to_owned()].into_iter().chain(figures.map(short)).collect());
        self.outcome.samples.add(format!("{name}, p99 ms"), [p99 / 1e3]);
    }

    /// Waits until the follower has its vote, and has applied (nearly) everything.
    async fn catch_up(&self) -> Result<()> {
        let caught_up = async {
            if self.args.mode == CatchupMode::Wiped {
                let address = Network::of(self.args.delay).advertised(self.arena.nodes.address(self.follower)?);
                add(&self.operator, &self.arena.observer, self.follower, address, LOOK).await?;
            }
            let look = |id| tokio::time::timeout(LOOK_WITHIN, self.arena.observer.status_of(id));
            loop {
                if let (Ok(Ok(leader)), Ok(Ok(follower))) = tokio::join!(look(self.leader), look(self.follower))
                    && follower.applied_index.saturating_add(CAUGHT_UP) >= leader.commit_index
                {
                    return Ok(());
                }
                tokio::time::sleep(LOOK).await;
            }
        };
        let limit = PATIENCE.mul_f64(self.args.gib.max(1.0));
        tokio::time::timeout(limit, caught_up).await.context("the follower does not catch up")?
    }
}

/// Returns the seconds that `work` takes, and the latencies of the clients meanwhile.
async fn phase(
    lanes: &mut Lanes,
    meter: &Meter,
    work: impl Future<Output = Result<()>>,
) -> Result<(f64, Histogram<u64>)> {
    meter.take_latencies()?;
    let begin = Instant::now();
    tokio::select! {
        done = work => done?,
        failure = lanes.failure() => return Err(failure),
    }
    Ok((begin.elapsed().as_secs_f64(), meter.take_latencies()?))
}

/// As `raft-node member add` does it: a learner first, and a vote as soon as the leader agrees. `pause` is the time
/// between two attempts.
pub(super) async fn add(
    operator: &Client,
    observer: &Observer,
    id: NodeId,
    address: SocketAddr,
    pause: Duration,
) -> Result<()> {
    let begin = Instant::now();
    let identity = loop {
        match tokio::time::timeout(LOOK_WITHIN, observer.status_of(id)).await {
            Ok(Ok(status)) => break status.identity,
            _ if begin.elapsed() > SETTLED_WITHIN => bail!("node {id} does not answer"),
            _ => tokio::time::sleep(pause).await,
        }
    };
    let learner = MemberChange {
        learners: vec![id],
        info: vec![(id, MemberInfo::at(address.to_string()))],
        identities: vec![(id, identity)],
        ..MemberChange::default()
    };
    operator.change_membership(learner).await.context("the follower cannot be added")?;
    loop {
        let voter = MemberChange { voters: vec![id], ..MemberChange::default() };
        match operator.change_membership(voter).await {
            Ok(_) => return Ok(()),
            Err(Error::ChangeRefused { later: true, .. }) => tokio::time::sleep(pause).await,
            Err(error) => return Err(error).context("the follower gets no vote"),
        }
    }
}

/// Settings of the nodes: they compact the log often enough that it does not hold all of the state.
fn settings(args: &CatchupArgs, size: u64) -> String {
    let (bytes, keep) = ((size / 4).clamp(1, 256 << 20), (size / 16).clamp(1, 64 << 20));
    let limits = |most| format!("max_bytes_per_second = {most}\n[raft]\ncatch_up_bytes_per_second = {most}\n");
    let pace = args.max_bytes_per_second.map(limits);
    format!("[snapshot]\nbytes = {bytes}\nkeep_bytes = {keep}\n{}", pace.unwrap_or_default())
}
