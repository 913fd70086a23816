//! Full load with new keys in no order, until the state is large: whether writes go on steadily once compactions set
//! the pace.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use super::outcome::{Better, Outcome, Quantiles, short};
use super::{Arena, GIB, SETTLED_WITHIN, Stage, check_room};
use crate::cluster::Leadership;
use crate::lines::Loop;
use crate::meter::{Latency, Meter, latency};
use crate::plot::{Axis, Scale, Series};
use crate::probe::{self, Memory};
use crate::run::Bench;
use crate::workload::Workload;

const CONNECTIONS: u32 = 4;
const STEP: Duration = Duration::from_secs(1);
/// Steps between two lines of progress.
const LINE: usize = 30;
/// The trial fails after so many steps in a row without a write.
const MOST_EMPTY_STEPS: usize = 300;
/// The table's rows for equal parts of the time.
const PARTS: [&str; 3] = ["first third", "second third", "last third"];

/// Writes new keys in no order as fast as the cluster takes them: rate and latency, second by second, while the state grows.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    /// GiB of keys and values that are written
    #[arg(long, default_value_t = 3.0)]
    gib: f64,
    /// Clients, which is requests under way
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=16_000))]
    clients: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = crate::args::value_size)]
    value_size: usize,
    /// Nodes. One shows what a node does that need not share its processors with the others
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=7))]
    nodes: u64,
    #[arg(long, value_name = "KEY=VALUE", help = "A line for [storage] in the nodes' files, like direct_io=false")]
    storage: Vec<String>,
}

/// The figures of a [`STEP`].
#[derive(Clone, Debug, Default)]
struct Step {
    seconds: f64,
    writes: u64,
    latency: Latency,
    /// Bytes that all nodes wrote to the disk.
    disk: u64,
    /// Bytes of memory of all nodes at its end.
    resident: u64,
    /// Most committed entries that a node had not applied at its end. `None`: one did not answer in time.
    lag: Option<u64>,
}

impl Step {
    fn rate(&self) -> f64 {
        self.writes as f64 / self.seconds
    }
}

/// Results of the trial.
#[derive(Default)]
struct Found {
    steps: Vec<Step>,
    /// Why the load ended early, if it did: a leader that loses leadership closes its connections.
    lost: Option<String>,
    /// The first other thing that went wrong. The figures until then are reported all the same.
    failure: Option<anyhow::Error>,
    /// `None` if the nodes could not tell.
    counts: Option<Counts>,
    errors: BTreeMap<String, u64>,
    unanswered: u64,
}

impl Found {
    fn is_cut_short(&self) -> bool {
        self.lost.is_some() || self.failure.is_some()
    }
}

/// What the nodes tell in the end.
#[derive(Clone, Copy)]
struct Counts {
    elections: u64,
    snapshots: u64,
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    ensure!(args.gib > 0.0 && args.gib <= 1000.0, "--gib must be more than 0 and at most 1000");
    // A compaction may make a copy of all of the state. Then there is the log.
    check_room(&args.stage.dir, ((2.0 * args.gib + 1.0) * GIB) as u64 * args.nodes, "try a smaller --gib")?;
    let writes = (args.gib * GIB) as u64 / Workload::command_bytes(args.value_size)?;
    Ok(report(args, &measure(args, writes.max(1)).await?))
}

async fn measure(args: &Args, writes: u64) -> Result<Found> {
    let settings = format!("[storage]\n{}\n", args.storage.join("\n"));
    let (mut arena, before) = Arena::open(&args.stage, &args.stage.dir, args.nodes, &settings).await?;
    let bench = Bench::new(arena.nodes.description(), arena.nodes.tls())?;
    let meter = Rc::new(Meter::new()?);
    let workload = |lane: u32| Workload::scattered(lane.into(), CONNECTIONS.into(), args.value_size);
    let mut lanes = bench.connect(before.leader, Loop::Closed, CONNECTIONS, &meter, workload).await?;
    meter.set_measuring(true);
    lanes.begin(args.clients);
    let mut found = Found::default();
    tokio::select! {
        ended = watch(&mut arena, &meter, writes, &mut found.steps) => found.failure = ended.err(),
        failure = lanes.failure() => found.lost = Some(format!("{failure:#}")),
    };
    let stall = if found.is_cut_short() { STEP } else { SETTLED_WITHIN };
    let Some(last) = found.steps.last_mut() else {
        let why = found.failure.unwrap_or_else(|| anyhow!(found.lost.unwrap_or_default()));
        return Err(why.context("the load ended at once"));
    };
    found.unanswered = lanes.drain_despite(stall, &meter).await;
    last.latency.max = last.latency.max.max(meter.latency().max);
    found.errors = meter.errors();
    drop(lanes);
    match count(&mut arena, before).await {
        Ok(counts) => found.counts = Some(counts),
        Err(error) => found.failure = found.failure.or(Some(error)),
    }
    bench.close().await;
    arena.close().await;
    Ok(found)
}

async fn count(arena: &mut Arena, before: Leadership) -> Result<Counts> {
    // Followers may take minutes to apply what they have, and need not.
    let elections = arena.settled_within(u64::MAX).await?.term.saturating_sub(before.term);
    let snapshots = arena.observer.status().await?.values().filter_map(|node| node.metrics.get("snapshot.made")).sum();
    Ok(Counts { elections, snapshots })
}

/// Adds to `steps` until so many `writes` are done.
async fn watch(arena: &mut Arena, meter: &Meter, writes: u64, steps: &mut Vec<Step>) -> Result<()> {
    let pids = arena.nodes.pids();
    let look = || (Instant::now(), meter.done(), probe::disk_bytes(&pids).unwrap_or(0));
    let (mut then, mut done, mut disk) = look();
    while done < writes {
        tokio::time::sleep_until((then + STEP).into()).await;
        arena.nodes.check()?;
        let (now, done_now, disk_now) = look();
        steps.push(Step {
            seconds: (now - then).as_secs_f64(),
            writes: done_now - done,
            latency: latency(&meter.take_latencies()?),
            disk: disk_now.saturating_sub(disk),
            resident: Memory::read(&pids).resident.unwrap_or(0),
            lag: None,
        });
        // Only now: the trial may end meanwhile.
        if let Some(step) = steps.last_mut() {
            step.lag = lag(arena).await;
        }
        (then, done, disk) = (now, done_now, disk_now);
        let empty = steps.iter().rev().take_while(|step| step.writes == 0).count();
        ensure!(empty < MOST_EMPTY_STEPS, "no write was acknowledged for {empty} s");
        if steps.len().is_multiple_of(LINE) {
            eprintln!("growth: {} %, {:.0} op/s", done * 100 / writes, Summary::of(&steps[steps.len() - LINE..]).rate);
        }
    }
    Ok(())
}

async fn lag(arena: &Arena) -> Option<u64> {
    let status = tokio::time::timeout(STEP, arena.observer.status()).await.ok()?.ok()?;
    status.values().map(|node| node.commit_index.saturating_sub(node.applied_index)).max()
}

/// The figures of one or more steps. Rates are in writes a second, latencies in ms.
struct Summary {
    seconds: f64,
    rate: f64,
    least_rate: f64,
    median_p99: f64,
    longest: f64,
    disk_bytes_a_write: f64,
    most_resident: f64,
    most_lag: f64,
}

impl Summary {
    fn of(steps: &[Step]) -> Self {
        let sum = |figure: fn(&Step) -> f64| steps.iter().map(figure).sum::<f64>();
        let at = |share, figure: fn(&Step) -> f64| Quantiles::of(steps.iter().map(figure)).at(share);
        let (seconds, writes) = (sum(|step| step.seconds), sum(|step| step.writes as f64));
        let served = steps.iter().filter(|step| step.writes > 0);
        Summary {
            seconds,
            rate: writes / seconds,
            least_rate: at(0.0, Step::rate),
            median_p99: Quantiles::of(served.map(|step| step.latency.p99 / 1e3)).at(0.5),
            longest: at(1.0, |step| step.latency.max / 1e3),
            disk_bytes_a_write: sum(|step| step.disk as f64) / writes.max(1.0),
            most_resident: at(1.0, |step| step.resident as f64),
            most_lag: at(1.0, |step| step.lag.unwrap_or(0) as f64),
        }
    }

    fn row(&self, when: &str) -> Vec<String> {
        let speed = [self.seconds.round(), self.rate, self.least_rate, self.median_p99, self.longest];
        let figures = speed.into_iter().chain([self.disk_bytes_a_write, self.most_resident / 1e6, self.most_lag]);
        [when.to_owned()].into_iter().chain(figures.map(short)).collect()
    }
}

fn report(args: &Args, found: &Found) -> Outcome {
    let header = ["when", "s", "op/s", "in the slowest second", "p99 ms", "max ms", "disk B/op", "RSS MB", "lag"];
    let mut outcome = Outcome::new("growth", &args.stage.dir, &header);
    outcome.setting("GiB", args.gib.to_string());
    outcome.setting("clients", args.clients.to_string());
    outcome.setting("value bytes", args.value_size.to_string());
    outcome.setting("nodes", args.nodes.to_string());
    if !args.storage.is_empty() {
        outcome.setting("storage", args.storage.join(" and "));
    }
    let begin = |part: usize| found.steps.len() * part / PARTS.len();
    for (part, when) in PARTS.iter().enumerate().filter(|_| found.steps.len() >= PARTS.len()) {
        outcome.row(Summary::of(&found.steps[begin(part)..begin(part + 1)]).row(when));
    }
    let all = Summary::of(&found.steps);
    outcome.row(all.row("all of it"));
    outcome.samples("op_per_second", Better::More, [all.rate]);
    outcome.samples("least_op_per_second", Better::More, [all.least_rate]);
    outcome.samples("max_ms", Better::Less, [all.longest]);
    outcome.at_least("writes in the slowest second, of the mean", "%", 100.0 * all.least_rate / all.rate, 10.0);
    outcome.at_most("longest write", "ms", all.longest, 1000.0);
    judge_the_end(found, &mut outcome);
    outcome.note("p99 is that of the median second; disk and RSS are those of all nodes; lag: most committed entries that a node had not applied");
    for (error, times) in found.errors.iter().filter(|(_, times)| **times > 0) {
        outcome.note(format!("{times} writes failed: {error}"));
    }
    draw(&found.steps, &mut outcome);
    outcome
}

/// What is not known is not called met.
fn judge_the_end(found: &Found, outcome: &mut Outcome) {
    if let Some(counts) = found.counts {
        outcome.at_most("snapshots for followers that fell behind", "", counts.snapshots as f64, 0.0);
        let elections = outcome.never("elections", counts.elections.max(found.lost.is_some().into()));
        found.lost.iter().for_each(|why| elections.because(format!("{why}; all figures are until then")));
    } else if let Some(why) = &found.lost {
        outcome.note(format!("the load ended early: {why}"));
    }
    if let Some(why) = &found.failure {
        outcome.never("failures while the nodes were watched", 1).because(format!("{why:#}"));
    }
    if !found.is_cut_short() {
        outcome.never("writes without an answer", found.unanswered);
    }
}

fn draw(steps: &[Step], outcome: &mut Outcome) {
    let series = |name: &str, color, figure: fn(&Step) -> f64| {
        let points = steps.iter().scan(0.0, |end, step| {
            *end += step.seconds;
            Some((*end, figure(step)))
        });
        Series { marked: false, ..Series::new(name, color, points) }
    };
    let axis = |label: &str| Axis::new(label, Scale::Linear);
    outcome.chart("rate of writes", axis("seconds"), axis("writes a second"), vec![series("writes", 0, Step::rate)]);
    let latencies =
        vec![series("p50", 0, |step| step.latency.p50 / 1e3), series("p99", 1, |step| step.latency.p99 / 1e3)];
    outcome.chart("latency of writes", axis("seconds"), axis("milliseconds"), latencies);
    let lag = vec![series("slowest node", 0, |step| step.lag.map_or(f64::NAN, |lag| lag as f64))];
    outcome.chart("committed, not yet applied", axis("seconds"), axis("entries"), lag);
    outcome.course("op_per_second_by_step", steps.iter().map(Step::rate));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The report of steps with so many writes, the longest of which took so many ms.
    fn reported(steps: &[(u64, f64)], found: Found) -> Outcome {
        let step = |&(writes, max): &(u64, f64)| {
            let latency = Latency { max: max * 1e3, ..Latency::default() };
            Step { seconds: 1.0, writes, latency, ..Step::default() }
        };
        let args =
            Args { stage: Stage::nowhere(), gib: 1.0, clients: 8, value_size: 256, nodes: 3, storage: Vec::new() };
        report(&args, &Found { steps: steps.iter().map(step).collect(), ..found })
    }

    #[test]
    fn a_stall_misses_the_targets_whatever_the_mean() {
        let text = reported(&[(9000, 5.0), (0, 0.0), (9000, 1500.0), (9000, 5.0)], Found::default()).render();
        assert!(text.contains("MISSED: writes in the slowest second, of the mean: 0 %"), "{text}");
        assert!(text.contains("MISSED: longest write: 1500 ms"), "{text}");
        let text = reported(&[(30, 5.0), (10, 9.0)], Found::default()).render();
        assert!(text.contains("of the mean: 50 %") && !text.contains("MISSED"), "{text}");
    }

    #[test]
    fn nodes_that_do_not_answer_in_the_end_leave_figures_and_fail() {
        let outcome = reported(&[(10, 1.0)], Found { failure: Some(anyhow!("no leader")), ..Found::default() });
        let text = outcome.render();
        assert!(text.contains("all of it") && text.contains("no leader") && !text.contains("elections"), "{text}");
        assert!(outcome.verdict().is_err());
    }

    #[test]
    fn an_election_leaves_figures_and_fails() {
        let counts = Some(Counts { elections: 1, snapshots: 0 });
        let found = Found { lost: Some("closed".into()), counts, unanswered: 8, ..Found::default() };
        let outcome = reported(&[(10, 1.0)], found);
        assert!(outcome.render().contains("closed; all figures are until then"));
        assert!(outcome.verdict().unwrap_err().to_string().ends_with("did: elections"));
    }
}
