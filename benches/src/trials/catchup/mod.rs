//! A follower has to catch up while clients write or read, by a snapshot or by the log: how long it takes, and what the clients notice of it.

mod phases;
mod report;
mod watch;

use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use raft_core::NodeId;
use raft_node::client::protocol::MemberChange;
use raft_node::client::{Client, Error};
use raft_node::{Consistency, MemberInfo};

use self::phases::{Recorder, Step};
pub(super) use self::report::NOTICED;
use self::report::{Found, report};
use self::watch::{Transfer, watch};
use super::outcome::Outcome;
use super::{Arena, GIB, SETTLED_WITHIN, Stage, check_room, link};
use crate::lines::Lanes;
use crate::lines::Loop;
use crate::meter::Meter;
use crate::pace::{Excess, Schedule};
use crate::run::Bench;
use crate::workload::Workload;

const NODES: u64 = 3;
/// Bytes of each value in the state, by default.
const FILL_VALUE: u32 = 4096;
/// First key of the state. Keys that clients write during the trial are below it.
const FILL_FROM: u64 = 1_000_000;
const FILL_CLIENTS: u32 = 64;
/// Connections of the clients that write throughout the trial, and keys that they write.
const CONNECTIONS: u32 = 4;
const KEYS: u64 = 10_000;
/// Requests under way on one of these connections, at most.
const IN_FLIGHT: usize = 4096;
/// Load before anything is measured. Without any, the nodes take themselves to be idle after this time.
const WARM_UP: Duration = Duration::from_secs(3);
/// Shortest interval between two looks at the follower's progress.
const LOOK: Duration = Duration::from_millis(25);
/// Time limit for a look at a node: one that starts does not answer yet.
const LOOK_WITHIN: Duration = Duration::from_millis(200);
/// Time limit for catching up, for each GiB of the state. A smaller state has as much time as one GiB.
const PATIENCE: Duration = Duration::from_mins(10);
/// Most bytes that are sent to measure the transport alone.
const BULK: u64 = 1 << 30;

/// A follower lacks all of the state, which is streamed to it while clients write: time, rate, and the latency of the writes.
///
/// With `--mode wiped` the follower loses its disk. It comes back with an empty one and is refused, is removed, started
/// anew, and added, and needs a snapshot. With `--mode behind` it was away while all of the state was written, and gets
/// that from the leader's log.
///
/// The targets for the rate and for the latency of writes conflict here, where three nodes and the clients share a disk
/// and two cores: what the transfer takes, the writes lack. The nodes favour the writes. `--max-bytes-per-second`
/// sets another rate, to see what that gains or costs.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    /// Size of the state, in GiB
    #[arg(long, default_value_t = 1.0)]
    gib: f64,
    /// Bytes of a value in the state. With small ones it has more keys, and the nodes have more to compact
    #[arg(long, default_value_t = FILL_VALUE, value_parser = clap::value_parser!(u32).range(64..=65_536))]
    state_value_size: u32,
    /// Write the keys of the state in no order. Small values need compactions then, and hardly any if their keys ascend
    #[arg(long)]
    scattered: bool,
    /// Writes a second, throughout the trial; 0 shows how fast an idle cluster is, for which there are no targets
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(0..=1_000_000))]
    rate: u64,
    /// Bytes of a value in these writes
    #[arg(long, default_value_t = 256, value_parser = crate::args::value_size)]
    value_size: usize,
    /// The clients read these values instead, by `ReadIndex` at the leader, and write nothing
    #[arg(long)]
    reads: bool,
    /// Why the follower lacks the state
    #[arg(long, value_enum, default_value = "wiped")]
    mode: Mode,
    /// Seconds of each quiet phase, in which latency is measured while nothing else happens: before, with the follower
    /// away, and afterwards
    #[arg(long, default_value_t = 30.0)]
    quiet: f64,
    /// Seconds of rest after the state was written: a host may slow down a machine for a minute or two after it has
    /// written gigabytes
    #[arg(long, default_value_t = 0.0)]
    settle: f64,
    /// Bytes that the follower gets in a second while clients write, at most (`snapshot.max_bytes_per_second` and
    /// `raft.catch_up_bytes_per_second`) [default: the nodes']
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    max_bytes_per_second: Option<u64>,
    /// Description of the nodes' network, for the report; `cargo xtask bench catchup --link` makes one [default: the
    /// loopback device]
    #[arg(long)]
    link: Option<String>,
    /// Folder on another disk, in which the follower has its data when it comes back, as on a machine of its own.
    /// `/dev/shm` stands in for a second disk [default: beside the others]
    #[arg(long, value_name = "DIR")]
    follower_dir: Option<PathBuf>,
}

impl Args {
    /// What the clients send, for the report.
    fn requests(&self) -> &'static str {
        if self.reads { "reads" } else { "writes" }
    }
}

/// Why the follower lacks the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Mode {
    /// Its disk was lost: it is refused until it has been removed and added anew
    Wiped,
    /// It was away while the state was written
    Behind,
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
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
    let bulk = tokio::task::spawn_blocking(move || link::bulk_rate(size.min(BULK))).await??;
    eprintln!("catchup: the transport alone takes {:.0} MB/s", bulk / 1e6);
    let (arena, leadership) = Arena::open(&args.stage, &args.stage.dir, NODES, &settings(args, size)).await?;
    let bench = Bench::new(arena.nodes.description(), arena.nodes.tls())?;
    let leader = leadership.leader;
    let follower = arena.nodes.ids().into_iter().find(|id| *id != leader).context("there is a follower")?;
    let operator = arena.nodes.client(|config| config.timeout = SETTLED_WITHIN)?;
    let recorder = Recorder::new(args.requests(), arena.nodes.pid(leader), arena.nodes.pid(follower));
    let mut trial = Trial { args, arena, bench, operator, recorder, leader, follower, is_idle: true };
    let outcome = trial.measure(size).await;
    trial.operator.close().await;
    trial.bench.close().await;
    let Trial { arena, recorder, .. } = trial;
    arena.close().await;
    report(args, &recorder, &outcome?, bulk)
}

struct Trial<'a> {
    args: &'a Args,
    arena: Arena,
    bench: Bench,
    operator: Client,
    recorder: Recorder,
    leader: NodeId,
    follower: NodeId,
    /// Whether the nodes came to rest after the state was written.
    is_idle: bool,
}

impl Trial<'_> {
    async fn measure(&mut self, size: u64) -> Result<Found> {
        if self.args.reads {
            self.bench.fill_keys(KEYS, self.args.value_size).await?;
        }
        if self.args.mode == Mode::Wiped {
            self.fill(size).await?;
        }
        let term = self.arena.settled().await?.term;
        let (mut lanes, meter) = self.steady().await?;
        self.quiet(&mut lanes, &meter, Step::QuietAll).await?;
        self.arena.nodes.kill(self.follower).await?;
        let (mut refusal, mut unanswered) = (None, 0);
        if self.args.mode == Mode::Behind {
            unanswered = lanes.drain(&meter).await;
            drop(lanes);
            self.fill(size).await?;
            (lanes, _) = self.steady_into(&meter).await?;
        } else {
            self.arena.nodes.wipe(self.follower).await?;
            refusal = Some(self.refused().await?);
            let change = MemberChange { removed: vec![self.follower], ..MemberChange::default() };
            self.operator.change_membership(change).await.context("the follower cannot be removed")?;
        }
        if let Some(dir) = &self.args.follower_dir {
            self.arena.nodes.move_data(self.follower, dir)?;
        }
        self.quiet(&mut lanes, &meter, Step::QuietWithout).await?;
        let begin = Instant::now();
        self.arena.nodes.spawn(self.follower, self.args.mode == Mode::Wiped)?;
        self.recorder.follower(self.arena.nodes.pid(self.follower));
        self.recorder.begin(Step::Starting, &meter)?;
        let snapshot = tokio::select! {
            caught_up = self.catch_up(&meter, size) => caught_up?,
            failure = lanes.failure() => return Err(failure.context("while the follower catches up")),
        };
        let seconds = begin.elapsed().as_secs_f64();
        self.quiet(&mut lanes, &meter, Step::QuietAgain).await?;
        unanswered += lanes.drain(&meter).await;
        let status = self.arena.observer.status_of(self.leader).await?;
        let count = |name: &str| status.metrics.get(name).copied().unwrap_or(0);
        Ok(Found {
            refusal,
            lacked: snapshot.map_or(size, |transfer| transfer.bytes()),
            rate: snapshot.map(|transfer| transfer.rate()),
            seconds,
            elections: status.term - term,
            sent: count("snapshot.sent"),
            failed: count("snapshot.failed"),
            not_served: unanswered + meter.errors().values().sum::<u64>(),
            errors: format!("{unanswered} got no answer; errors: {:?}", meter.errors()),
            is_idle: self.is_idle,
        })
    }

    /// Starts the follower with an empty disk, as if nothing had happened, and returns why it is refused.
    ///
    /// It may not vote under its old id, and its status says what to do. Then it is killed and wiped again.
    async fn refused(&mut self) -> Result<String> {
        self.arena.nodes.spawn(self.follower, false)?;
        let begin = Instant::now();
        let why = loop {
            tokio::time::sleep(LOOK).await;
            let look = tokio::time::timeout(LOOK_WITHIN, self.arena.observer.status_of(self.follower)).await;
            match look {
                Ok(Ok(status)) if status.not_ready.contains("member remove") => {
                    ensure!(status.last_index == 0, "a node with an empty disk was refused, and got entries");
                    break status.not_ready;
                }
                _ => ensure!(begin.elapsed() < SETTLED_WITHIN, "a node with an empty disk was not refused"),
            }
        };
        self.arena.nodes.kill(self.follower).await?;
        self.arena.nodes.wipe(self.follower).await?;
        Ok(why)
    }

    /// Writes the state, and waits until the nodes have nothing more to do with it.
    async fn fill(&mut self, size: u64) -> Result<()> {
        let value = self.args.state_value_size;
        let count = size / u64::from(value);
        let step = u64::from(CONNECTIONS);
        let keys = if self.args.scattered { Workload::scattered } else { Workload::ascending };
        let workload = |lane: u32| keys(FILL_FROM + u64::from(lane), step, value as usize);
        let (done, took) = self.bench.fill(self.leader, (CONNECTIONS, FILL_CLIENTS), count, workload).await?;
        let (gib, seconds) = (done as f64 * f64::from(value) / GIB, took.as_secs_f64());
        eprintln!("catchup: {gib:.2} GiB of state in {seconds:.0} s");
        tokio::time::sleep(Duration::from_secs_f64(self.args.settle)).await;
        self.is_idle = self.arena.idle().await;
        Ok(())
    }

    /// Starts the clients that write or read throughout the trial, by the clock.
    async fn steady(&self) -> Result<(Lanes, Rc<Meter>)> {
        let meter = Rc::new(Meter::new()?);
        self.steady_into(&meter).await
    }

    async fn steady_into(&self, meter: &Rc<Meter>) -> Result<(Lanes, Rc<Meter>)> {
        let workload = |lane: u32| {
            let puts = Workload::new(KEYS, self.args.value_size, 1 + u64::from(lane))?;
            if self.args.reads { puts.reading(100, Consistency::Linearizable) } else { Ok(puts) }
        };
        let mut lanes = self.bench.connect(self.leader, Loop::Open, CONNECTIONS, meter, workload).await?;
        let begin = Instant::now();
        // Far longer than any trial: the load ends when the lanes are told to stop.
        let window = begin..begin + PATIENCE * 1000;
        let excess = Excess::Skip { most: IN_FLIGHT };
        if self.args.rate > 0 {
            lanes.pace(Schedule { rate: self.args.rate, window, excess }, meter);
        }
        Ok((lanes, meter.clone()))
    }

    async fn quiet(&mut self, lanes: &mut Lanes, meter: &Rc<Meter>, step: Step) -> Result<()> {
        let measured = async {
            tokio::time::sleep(WARM_UP).await;
            if self.args.rate == 0 {
                return Ok(());
            }
            self.recorder.begin(step, meter)?;
            let until = Instant::now() + Duration::from_secs_f64(self.args.quiet);
            while Instant::now() < until {
                tokio::time::sleep(LOOK).await;
                self.recorder.look(meter)?;
            }
            self.recorder.end(meter)
        };
        tokio::select! {
            measured = measured => measured,
            failure = lanes.failure() => Err(failure.context("while nothing happened")),
        }
    }

    /// Waits until the follower has (nearly) everything, and its vote.
    async fn catch_up(&mut self, meter: &Meter, size: u64) -> Result<Option<Transfer>> {
        let patience = PATIENCE.mul_f64(self.args.gib.max(1.0));
        let member = async {
            match self.args.mode {
                Mode::Wiped => add(&self.operator, &self.arena, self.follower).await,
                Mode::Behind => Ok(()),
            }
        };
        let watch = watch(&self.arena, &mut self.recorder, meter, (self.leader, self.follower), size);
        let both = async { tokio::try_join!(member, watch) };
        let ((), transfer) = tokio::time::timeout(patience, both).await.context("the follower does not catch up")??;
        self.recorder.end(meter)?;
        Ok(transfer)
    }
}

/// As `raft-node member add` does it: a learner first, and a vote as soon as the leader agrees.
async fn add(operator: &Client, arena: &Arena, id: NodeId) -> Result<()> {
    let address = arena.nodes.address(id)?.to_string();
    let begin = Instant::now();
    let identity = loop {
        match tokio::time::timeout(LOOK_WITHIN, arena.observer.status_of(id)).await {
            Ok(Ok(status)) => break status.identity,
            _ if begin.elapsed() > SETTLED_WITHIN => bail!("node {id} does not answer"),
            _ => tokio::time::sleep(LOOK).await,
        }
    };
    let learner = MemberChange {
        learners: vec![id],
        info: vec![(id, MemberInfo::at(address))],
        identities: vec![(id, identity)],
        ..MemberChange::default()
    };
    operator.change_membership(learner).await.context("the follower cannot be added")?;
    loop {
        let voter = MemberChange { voters: vec![id], ..MemberChange::default() };
        match operator.change_membership(voter).await {
            Ok(_) => return Ok(()),
            Err(Error::ChangeRefused { later: true, .. }) => tokio::time::sleep(Duration::from_millis(200)).await,
            Err(error) => return Err(error).context("the follower gets no vote"),
        }
    }
}

/// Settings of the nodes: they compact the log often enough that it does not hold all of the state.
fn settings(args: &Args, size: u64) -> String {
    let (bytes, keep) = ((size / 4).clamp(1, 256 << 20), (size / 16).clamp(1, 64 << 20));
    let limits = |most| format!("max_bytes_per_second = {most}\n[raft]\ncatch_up_bytes_per_second = {most}\n");
    let pace = args.max_bytes_per_second.map(limits);
    format!("[snapshot]\nbytes = {bytes}\nkeep_bytes = {keep}\n{}", pace.unwrap_or_default())
}
