//! A follower has to catch up while clients write, by a snapshot or by the log: how long it takes, and what the clients notice of it.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use raft_core::NodeId;
use raft_node::MemberInfo;
use raft_node::client::protocol::{MemberChange, NodeStatus};
use raft_node::client::{Client, Error};

use super::outcome::{Better, Outcome, short};
use super::phases::{Recorder, Step};
use super::{Arena, GIB, SETTLED_WITHIN, Stage, check_room, link};
use crate::lines::Lanes;
use crate::lines::Loop;
use crate::meter::Meter;
use crate::pace::{Excess, Schedule};
use crate::run::Bench;
use crate::workload::Workload;

const NODES: u64 = 3;
/// Bytes of each value in the state.
const FILL_VALUE: usize = 4096;
/// First key of the state. Keys that clients write during the trial are below it.
const FILL_FROM: u64 = 1_000_000;
const FILL_CLIENTS: u32 = 64;
/// Connections of the clients that write throughout the trial, and keys that they write.
const CONNECTIONS: u32 = 4;
const KEYS: u64 = 10_000;
/// Requests under way on one of these connections, at most.
const IN_FLIGHT: usize = 4096;
/// Load before anything is measured.
const WARM_UP: Duration = Duration::from_secs(3);
/// Interval between two looks at the follower's progress.
const LOOK: Duration = Duration::from_millis(25);
/// Time limit for a look at a node: one that starts does not answer yet.
const LOOK_WITHIN: Duration = Duration::from_millis(200);
/// Time limit for catching up, for each GiB of the state. A smaller state has as much time as one GiB.
const PATIENCE: Duration = Duration::from_mins(10);
/// Entries that a follower may lack and still count as caught up: under load there are always some.
const CAUGHT_UP: u64 = 1000;
/// Increase in stolen CPU time above which it counts as a reason for slow writes, in percent of one core.
const STOLEN: f64 = 10.0;
/// Highest rate of a snapshot while clients write, in bytes a second. The node limits it (`pace` in raft-node, rests
/// included), so that the writes do not suffer.
const BESIDE_WRITES: f64 = 36e6;
/// Highest rate of log entries to a follower that lacks many, while a majority does without it, in bytes a second.
/// Limited for the same reason (`open` in raft-node).
const OF_THE_LOG: f64 = 16e6;
/// Target for the rate of the transfer, and of catching up as a whole, in percent of the rate of the transport alone.
const OF_THE_LINK: f64 = 50.0;
/// Target for the writes' p99 while the follower catches up, as a multiple of the quiet p99.
pub(super) const NOTICED: f64 = 2.0;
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
/// lowers the rate further, to see what that gains.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    /// Size of the state, in GiB
    #[arg(long, default_value_t = 1.0)]
    gib: f64,
    /// Writes a second, throughout the trial
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rate: u64,
    /// Bytes of a value in these writes
    #[arg(long, default_value_t = 256)]
    value_size: usize,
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
    /// Bytes of a snapshot that are sent in a second, at most (`snapshot.max_bytes_per_second`) [default: the nodes']
    #[arg(long)]
    max_bytes_per_second: Option<u64>,
    /// Description of the nodes' network, for the report; `cargo xtask bench catchup --link` makes one [default: the
    /// loopback device]
    #[arg(long)]
    link: Option<String>,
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
    let size = (args.gib * GIB) as u64;
    // State, log and snapshot files of three nodes, and what compactions need meanwhile.
    check_room(&args.stage, size * 10 + (2 << 30), "take a smaller --gib")?;
    let bulk = tokio::task::spawn_blocking(move || link::bulk_rate(size.min(BULK))).await??;
    eprintln!("catchup: the transport alone takes {:.0} MB/s", bulk / 1e6);
    let (arena, leadership) = Arena::open(&args.stage, &args.stage.dir, NODES, &settings(args, size)).await?;
    let bench = Bench::new(arena.nodes.description(), arena.nodes.tls())?;
    let leader = leadership.leader;
    let follower = arena.nodes.ids().into_iter().find(|id| *id != leader).context("there is a follower")?;
    let operator = arena.nodes.client(|config| config.timeout = SETTLED_WITHIN)?;
    let recorder = Recorder::new(arena.nodes.pid(leader), arena.nodes.pid(follower));
    let mut trial = Trial { args, arena, bench, operator, recorder, leader, follower, is_idle: true };
    let outcome = trial.measure(size).await;
    trial.operator.close().await;
    trial.bench.close().await;
    let Trial { arena, recorder, .. } = trial;
    arena.close().await;
    report(args, &recorder, &outcome?, bulk)
}

/// Results of the trial beside the recorded phases.
struct Found {
    /// What the follower said about itself when it came back with an empty disk.
    refusal: Option<String>,
    /// Bytes that it lacked: those of the snapshot, or of the values in the log.
    lacked: u64,
    /// Rate of the snapshot's transfer in bytes a second, if there was one.
    rate: Option<f64>,
    seconds: f64,
    elections: u64,
    /// The leader's counters of snapshots: sent, and broken off.
    sent: u64,
    failed: u64,
    /// Writes of the clients that were not sent, were refused, or got no answer.
    not_served: u64,
    /// Whether the nodes were done with what was written before, when the quiet phases began.
    is_idle: bool,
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
            self.arena.nodes.wipe(self.follower)?;
            refusal = Some(self.refused().await?);
            let change = MemberChange { removed: vec![self.follower], ..MemberChange::default() };
            self.operator.change_membership(change).await.context("the follower cannot be removed")?;
        }
        self.quiet(&mut lanes, &meter, Step::QuietWithout).await?;
        let begin = Instant::now();
        self.arena.nodes.spawn(self.follower, self.args.mode == Mode::Wiped)?;
        self.recorder.follower(self.arena.nodes.pid(self.follower));
        self.recorder.begin(Step::Starting, &meter)?;
        let snapshot = tokio::select! {
            caught_up = self.catch_up(&meter) => caught_up?,
            failure = lanes.failure() => return Err(failure.context("while the follower catches up")),
        };
        let seconds = begin.elapsed().as_secs_f64();
        self.quiet(&mut lanes, &meter, Step::QuietAgain).await?;
        unanswered += lanes.drain(&meter).await;
        let status = self.arena.observer.status_of(self.leader).await?;
        let count = |name: &str| status.metrics.get(name).copied().unwrap_or(0);
        Ok(Found {
            refusal,
            lacked: snapshot.map_or(size, |transfer| transfer.last.1),
            rate: snapshot.map(|transfer| transfer.rate()),
            seconds,
            elections: status.term - term,
            sent: count("snapshot.sent"),
            failed: count("snapshot.failed"),
            not_served: unanswered + meter.errors().values().sum::<u64>(),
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
        self.arena.nodes.wipe(self.follower)?;
        Ok(why)
    }

    /// Writes the state, and waits until the nodes have nothing more to do with it.
    async fn fill(&mut self, size: u64) -> Result<()> {
        let count = size / FILL_VALUE as u64;
        let step = u64::from(CONNECTIONS);
        let workload = |lane: u32| Workload::ascending(FILL_FROM + u64::from(lane), step, FILL_VALUE);
        let (done, took) = self.bench.fill(self.leader, (CONNECTIONS, FILL_CLIENTS), count, workload).await?;
        let (gib, seconds) = (done as f64 * FILL_VALUE as f64 / GIB, took.as_secs_f64());
        eprintln!("catchup: {gib:.2} GiB of state in {seconds:.0} s");
        tokio::time::sleep(Duration::from_secs_f64(self.args.settle)).await;
        self.is_idle = self.arena.idle().await;
        Ok(())
    }

    /// Starts the clients that write throughout the trial, by the clock.
    async fn steady(&self) -> Result<(Lanes, Rc<Meter>)> {
        let meter = Rc::new(Meter::new()?);
        self.steady_into(&meter).await
    }

    async fn steady_into(&self, meter: &Rc<Meter>) -> Result<(Lanes, Rc<Meter>)> {
        let workload = |lane: u32| Workload::new(KEYS, self.args.value_size, 1 + u64::from(lane));
        let mut lanes = self.bench.connect(self.leader, Loop::Open, CONNECTIONS, meter, workload).await?;
        let begin = Instant::now();
        // Far longer than any trial: the load ends when the lanes are told to stop.
        let window = begin..begin + PATIENCE * 1000;
        let excess = Excess::Skip { most: IN_FLIGHT };
        lanes.pace(Schedule { rate: self.args.rate, window, excess }, meter);
        Ok((lanes, meter.clone()))
    }

    async fn quiet(&mut self, lanes: &mut Lanes, meter: &Rc<Meter>, step: Step) -> Result<()> {
        let measured = async {
            tokio::time::sleep(WARM_UP).await;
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
    async fn catch_up(&mut self, meter: &Rc<Meter>) -> Result<Option<Transfer>> {
        let patience = PATIENCE.mul_f64(self.args.gib.max(1.0));
        let member = async {
            match self.args.mode {
                Mode::Wiped => add(&self.operator, &self.arena, self.follower).await,
                Mode::Behind => Ok(()),
            }
        };
        let watch = watch(&self.arena, &mut self.recorder, meter, self.leader, self.follower);
        let both = async { tokio::try_join!(member, watch) };
        let ((), transfer) = tokio::time::timeout(patience, both).await.context("the follower does not catch up")??;
        self.recorder.end(meter)?;
        Ok(transfer)
    }
}

/// What was seen of a transfer: the first and the last moment, and the bytes until then.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    first: (Instant, u64),
    last: (Instant, u64),
}

impl Transfer {
    /// Bytes a second.
    fn rate(&self) -> f64 {
        let seconds = (self.last.0 - self.first.0).as_secs_f64();
        if seconds > 0.0 { (self.last.1 - self.first.1) as f64 / seconds } else { 0.0 }
    }
}

/// Records the phases of catching up until the follower is done. Returns `None` if it needed no snapshot.
async fn watch(
    arena: &Arena,
    recorder: &mut Recorder,
    meter: &Rc<Meter>,
    leader: NodeId,
    follower: NodeId,
) -> Result<Option<Transfer>> {
    let mut seen: Option<Transfer> = None;
    loop {
        tokio::time::sleep(LOOK).await;
        recorder.look(meter)?;
        let look = |id| tokio::time::timeout(LOOK_WITHIN, arena.observer.status_of(id));
        let (Ok(Ok(of_leader)), of_follower) = tokio::join!(look(leader), look(follower)) else { continue };
        let at = Instant::now();
        if let Some(done) = of_leader.metrics.get(&format!("snapshot.to.{follower}.bytes")).copied() {
            let transfer = seen.get_or_insert(Transfer { first: (at, done), last: (at, done) });
            if done > transfer.last.1 {
                transfer.last = (at, done);
            }
        }
        let Ok(Ok(of_follower)) = of_follower else { continue };
        let step = step(&of_leader, &of_follower, seen.is_some());
        if step == Step::Done {
            return Ok(seen);
        }
        if step > recorder.step() {
            recorder.begin(step, meter)?;
        }
    }
}

/// The phase that the follower is in, by the status of both nodes.
fn step(leader: &NodeStatus, follower: &NodeStatus, seen_transfer: bool) -> Step {
    let count = |name: &str| follower.metrics.get(name).copied().unwrap_or(0);
    let caught_up = follower.applied_index.saturating_add(CAUGHT_UP) >= leader.commit_index;
    let log_start = leader.metrics.get("log.start").copied().unwrap_or(0);
    let by_log = count("snapshot.restored") == 0 && !seen_transfer && follower.last_index >= log_start;
    match () {
        () if by_log && caught_up => Step::Done,
        () if by_log => Step::Log,
        () if count("snapshot.restored") > 0 && caught_up => Step::Done,
        () if count("snapshot.restored") > 0 => Step::Log,
        () if count("snapshot.received") > 0 => Step::Restoring,
        () if seen_transfer => Step::Transfer,
        () => Step::Making,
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
    let pace = args.max_bytes_per_second.map(|most| format!("max_bytes_per_second = {most}\n"));
    format!("[snapshot]\nbytes = {bytes}\nkeep_bytes = {keep}\n{}", pace.unwrap_or_default())
}

/// Columns of the table of phases.
const HEADER: [&str; 9] =
    ["phase", "s", "op/s", "p50 ms", "p99 ms", "max ms", "leader CPU %", "follower CPU %", "stolen CPU %"];

fn report(args: &Args, recorder: &Recorder, found: &Found, bulk: f64) -> Result<Outcome> {
    let mut outcome = Outcome::new("catchup", &args.stage.dir, &HEADER);
    outcome.setting("state GiB", args.gib.to_string());
    outcome.setting("writes a second", args.rate.to_string());
    outcome.setting("value bytes", args.value_size.to_string());
    outcome.setting("rest after the filling, s", args.settle.to_string());
    outcome.setting("mode", format!("{:?}", args.mode).to_lowercase());
    if args.mode == Mode::Behind {
        outcome.variant("behind");
    }
    if let Some(link) = &args.link {
        outcome.setting("link", link.clone());
        outcome.variant("link");
    }
    for row in recorder.rows() {
        outcome.row(row);
    }
    recorder.chart(&mut outcome);
    outcome.lost_to_host(recorder.steal());
    let (quiet, during) = (recorder.quiet_p99_ms()?, recorder.p99_ms_of_catching_up()?);
    let Found { lacked, rate, seconds, elections, sent, failed, not_served, is_idle, .. } = *found;
    if !is_idle {
        outcome.note("the nodes still wrote to the disk when the quiet phases began");
    }
    for note in recorder.short_and_slow(NOTICED * quiet) {
        outcome.note(note);
    }
    if let Some(why) = &found.refusal {
        outcome.note(format!("with its empty disk the follower was refused at first, and said: \"{why}\""));
    }
    let whole = lacked as f64 / seconds;
    outcome.note(format!(
        "caught up after {seconds:.1} s, from the follower's start to its last entry: {}; {sent} snapshots sent, {failed} broke off",
        recorder.shares()
    ));
    outcome.note(format!(
        "{} of {:.0} MB{}: {:.1} MB/s over the whole time; the transport alone takes {:.0} MB/s",
        if sent > 0 { "snapshot" } else { "values in the log" },
        lacked as f64 / 1e6,
        rate.map(|rate| format!(", {:.1} MB/s while it was transferred", rate / 1e6)).unwrap_or_default(),
        whole / 1e6,
        bulk / 1e6,
    ));
    outcome.note("CPU: in percent of one core; stolen: what the host took from the machine meanwhile");
    let latency_goal = outcome.at_most(
        "p99 of writes in the worst phase of catching up, as a multiple of that in the quietest phase without it",
        "x",
        ratio(during, quiet),
        NOTICED,
    );
    latency_goal.because(match recorder.stolen()?.filter(|(taken, usual)| *taken > usual + STOLEN) {
        Some((taken, usual)) => {
            format!(
                "the host took {taken:.0} % of a core from the machine meanwhile, and {usual:.0} % while it was quiet"
            )
        }
        None => recorder.slowest(),
    });
    aim_at_rates(&mut outcome, found, bulk, ratio(during, quiet), recorder.longest());
    outcome.never("elections", elections);
    outcome.never("writes that were not served", not_served);
    outcome.samples("quiet_p99_ms", Better::Less, [quiet]);
    outcome.samples("p99_ms", Better::Less, [during]);
    outcome.samples("seconds", Better::Less, [seconds]);
    outcome.samples("transfer_bytes_per_second", Better::More, rate);
    outcome.samples("whole_bytes_per_second", Better::More, [whole]);
    outcome.samples("transport_bytes_per_second", Better::More, [bulk]);
    eprintln!("catchup: p99 {} ms, quiet {} ms", short(during), short(quiet));
    Ok(outcome)
}

/// Adds the targets for the rates of the transfer and of catching up as a whole. `bulk` is the rate of the transport
/// alone, and `times` the clients' p99 as a multiple of the quiet one.
fn aim_at_rates(outcome: &mut Outcome, found: &Found, bulk: f64, times: f64, longest: String) {
    let percent = |rate: f64| ratio(rate, bulk) * 100.0;
    if let Some(rate) = found.rate {
        let what = "rate of the transfer phase, without restoring the snapshot, in percent of the transport alone";
        outcome.at_least(what, "%", percent(rate), OF_THE_LINK).because(held_back(rate, bulk, times));
    }
    let what = "rate over the whole of catching up, from the follower's start to its last entry, in percent of the transport alone";
    let whole = found.lacked as f64 / found.seconds;
    let wanted = bulk * OF_THE_LINK / 100.0 / 1e6;
    let (way, most) = match found.rate {
        Some(_) => ("a snapshot is sent", BESIDE_WRITES / 1e6),
        None => ("the log is sent", OF_THE_LOG / 1e6),
    };
    outcome.at_least(what, "%", percent(whole), OF_THE_LINK).because(if wanted > most {
        format!("{longest}; the target would be {wanted:.0} MB/s, and beside writes {way} at no more than {most:.0} MB/s in all, by design")
    } else {
        longest
    });
}

/// Reason why the transfer is slower than it should be. `rate` is its rate, and `bulk` that of the transport alone,
/// both in bytes a second; `times` is the clients' p99 as a multiple of the quiet one.
fn held_back(rate: f64, bulk: f64, times: f64) -> String {
    let (most, wanted, rate) = (BESIDE_WRITES / 1e6, bulk * OF_THE_LINK / 100.0 / 1e6, rate / 1e6);
    let noticed = if times <= NOTICED {
        format!("so that their p99 at most doubles: it was {times:.2} times the quiet one")
    } else {
        format!("and their p99 more than doubled all the same: it was {times:.2} times the quiet one")
    };
    if wanted > most {
        format!(
            "while clients write, a snapshot goes no faster than {most:.0} MB/s by design: on loopback, where sender, receiver and clients share processors and disk, more made their writes \
             slow. It went at {rate:.1} MB/s, and the clients' p99 was {times:.2} times the quiet one. The target would be {wanted:.0} MB/s; the run over a limited link (`--link 200`) is the one that tests this target"
        )
    } else {
        format!("a snapshot is held back while clients write, {noticed}; it went at {rate:.1} MB/s")
    }
}

fn ratio(value: f64, of: f64) -> f64 {
    if of > 0.0 { value / of } else { f64::INFINITY }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found() -> Found {
        Found {
            refusal: None,
            lacked: 1_000_000_000,
            rate: Some(15e6),
            seconds: 100.0,
            elections: 0,
            sent: 1,
            failed: 0,
            not_served: 0,
            is_idle: true,
        }
    }

    #[test]
    fn a_write_that_is_not_served_or_an_election_is_a_failure() {
        let args = Args {
            stage: Stage::nowhere(),
            gib: 1.0,
            rate: 2000,
            value_size: 256,
            mode: Mode::Wiped,
            quiet: 30.0,
            settle: 0.0,
            max_bytes_per_second: None,
            link: None,
        };
        let verdict = |found: &Found| report(&args, &Recorder::new(None, None), found, 1e9).unwrap().verdict();
        assert!(verdict(&found()).is_ok(), "however slow it was");
        for broken in [Found { not_served: 1, ..found() }, Found { elections: 1, ..found() }] {
            assert!(verdict(&broken).is_err());
        }
    }

    #[test]
    fn the_limit_beside_writes_is_a_reason_only_where_it_is_in_the_way() {
        let loopback = held_back(7e6, 400e6, 1.5);
        assert!(loopback.contains("no faster than 36 MB/s") && loopback.contains("would be 200 MB/s;"), "{loopback}");
        assert!(held_back(7e6, 50e6, 1.5).starts_with("a snapshot is held back"));
    }

    #[test]
    fn a_fast_transfer_does_not_make_up_for_a_slow_restoring() {
        let text = |found: &Found, bulk| {
            let mut outcome = Outcome::new("catchup", &std::env::temp_dir(), &HEADER);
            aim_at_rates(&mut outcome, found, bulk, 1.0, "the phase `restoring` took longest".to_owned());
            outcome.render()
        };
        let slow = text(&found(), 25e6);
        assert!(slow.contains("met: rate of the transfer phase") && slow.contains("alone: 60 %"), "{slow}");
        assert!(slow.contains("MISSED: rate over the whole of catching up"), "{slow}");
        assert!(slow.contains("alone: 40 %, should be at least 50 %: the phase `restoring` took longest\n"), "{slow}");
        let fast = text(&found(), 400e6);
        assert!(
            fast.contains(
                "took longest; the target would be 200 MB/s, and beside writes a snapshot is sent at no more than 36"
            ),
            "{fast}"
        );
        // The log alone has no transfer of its own.
        let by_log = text(&Found { rate: None, seconds: 60.0, ..found() }, 25e6);
        assert!(by_log.contains("met: rate over the whole") && !by_log.contains("transfer phase"), "{by_log}");
    }

    #[test]
    fn clients_that_noticed_are_not_said_not_to() {
        assert!(held_back(7e6, 50e6, 2.0).contains("so that their p99 at most doubles: it was 2.00 times"));
        let noticed = held_back(7e6, 50e6, 3.1);
        assert!(noticed.contains("more than doubled all the same: it was 3.1"), "{noticed}");
        assert!(!noticed.contains("at most doubles"), "{noticed}");
        let loopback = held_back(7e6, 400e6, 3.1);
        assert!(loopback.contains("p99 was 3.10 times") && !loopback.contains("at most doubles"), "{loopback}");
    }
}
