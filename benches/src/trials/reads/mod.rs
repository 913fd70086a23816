//! Reads beside writes, in the same run: at the leader by a round of heartbeats (ReadIndex) and by its lease, at followers, stale ones, and reads mixed with writes.

mod beside;

use std::path::Path;

use anyhow::Result;
use raft_node::Consistency;

use self::beside::Rival;
use super::outcome::Outcome;
use super::{Arena, Stage, repeat};
use crate::figures::Summary;
use crate::plot::{Axis, Scale, Series};
use crate::ratio::Ratio;
use crate::run::Bench;
use crate::scenario::{Load, Place, Repetition, Settings, Traffic};
use crate::table::shown;

const NODES: u64 = 3;
/// Settings of the nodes.
const LEASES: &str = "[raft]\nlease_drift_per_mille = 100\n";
/// Target for the rate of reads, as a multiple of that of writes. It holds from `TARGET_FROM` clients on.
const TARGET: f64 = 5.0;
const TARGET_FROM: u32 = 16;

/// Kinds of requests. The others are compared with the first.
const KINDS: [(&str, Traffic); 7] = [
    ("writes", Traffic::Writes),
    ("ReadIndex, leader", reads(100, Consistency::Linearizable, Place::Leader)),
    ("lease, leader", reads(100, Consistency::Lease, Place::Leader)),
    ("ReadIndex, followers", reads(100, Consistency::Linearizable, Place::Followers)),
    ("stale, followers", reads(100, Consistency::Stale, Place::Followers)),
    ("mix, 90 % ReadIndex", reads(90, Consistency::Linearizable, Place::Leader)),
    ("mix, 50 % ReadIndex", reads(50, Consistency::Linearizable, Place::Leader)),
];
/// A picture has six colours; the kinds after these share the last one, with a dashed line.
const COLORS: usize = 6;

const fn reads(percent: u32, consistency: Consistency, at: Place) -> Traffic {
    Traffic::Reads { percent, consistency, at }
}

/// Measures each kind of read beside writes, in turn, with the same clients.
///
/// The nodes have leases; a read that asks for ReadIndex makes no use of them.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,16,256,1024", value_parser = clap::value_parser!(u32).range(1..=16_000))]
    clients: Vec<u32>,
    /// Seconds that each repetition measures
    #[arg(long, default_value_t = 0.7, value_parser = crate::args::positive)]
    seconds: f64,
    /// Repetitions of each kind with each number of clients; all take turns, since a machine changes from minute to minute more than within a second
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(2..=1000))]
    repetitions: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = crate::args::value_size)]
    value_size: usize,
    /// Number of keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Connections, at most; a measurement uses no more than it has clients
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1000))]
    connections: u32,
    /// Compare the reads with those of another cluster instead of with writes: `etcd`, or a `raft-node` program as NAME=FILE
    #[arg(long, value_name = "WHAT", value_parser = Rival::parse)]
    against: Option<Rival>,
}

impl Args {
    fn settings(&self) -> Settings {
        let &Args { seconds, repetitions, value_size, keys, connections, .. } = self;
        let warm_up_seconds = (seconds / 4.0).min(1.0);
        Settings { seconds, warm_up_seconds, repetitions, value_size, keys, connections, seed: 1 }
    }

    /// An outcome that has the settings, and nothing else.
    fn outcome(&self, header: &[&'static str]) -> Outcome {
        let mut outcome = Outcome::new("reads", &self.stage.dir, header);
        outcome.setting("nodes", NODES.to_string());
        outcome.setting("value bytes", self.value_size.to_string());
        outcome.setting("keys", self.keys.to_string());
        outcome.setting("repetitions", format!("median of {} x {} s", self.repetitions, self.seconds));
        outcome
    }

    /// The axis of all charts.
    fn axis(&self) -> Axis {
        let ticks = self.clients.iter().map(|clients| (f64::from(*clients), clients.to_string()));
        Axis::of("clients, each with one request under way", ticks)
    }
}

/// All repetitions with some number of clients, by kind.
type Found = [Vec<Repetition>; KINDS.len()];

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    if let Some(rival) = &args.against {
        return beside::run(args, rival).await;
    }
    let (arena, bench) = filled(args, &args.stage, &args.stage.dir).await?;
    let mut found: Vec<(u32, Found)> = args.clients.iter().map(|&clients| (clients, Found::default())).collect();
    for round in 0..args.repetitions {
        for (clients, found) in &mut found {
            measure(args, &bench, *clients, round, found).await?;
        }
    }
    bench.close().await;
    arena.close().await;
    Ok(report(args, &found))
}

/// Starts a cluster in `dir`, and waits until all its nodes have a value for each key.
async fn filled(args: &Args, stage: &Stage, dir: &Path) -> Result<(Arena, Bench)> {
    let (mut arena, _) = Arena::open(stage, dir, NODES, LEASES).await?;
    let bench = Bench::new(arena.nodes.description(), arena.nodes.tls())?;
    bench.fill_keys(args.keys, args.value_size).await?;
    arena.settled_within(0).await?;
    Ok((arena, bench))
}

/// One repetition of each kind: the writes that the others are compared with lie within seconds of them.
async fn measure(args: &Args, bench: &Bench, clients: u32, round: u32, found: &mut Found) -> Result<()> {
    let settings = args.settings();
    let mut order: Vec<usize> = (0..KINDS.len()).collect();
    if round % 2 == 1 {
        order.reverse();
    }
    for at in order {
        let (name, traffic) = KINDS[at];
        let number = u64::from(round) * 1000 + at as u64;
        let repetition = repeat("reads", bench, (traffic, Load::Closed { clients }), &settings, number).await?;
        let Repetition { throughput, latency, .. } = &repetition;
        eprintln!(
            "reads: {clients} clients, {} of {}: {name}: {throughput:.0} op/s, p50 {:.0} us, p99 {:.0} us",
            round + 1,
            args.repetitions,
            latency.p50,
            latency.p99
        );
        found[at].push(repetition);
    }
    Ok(())
}

/// The throughput as a multiple of that of the writes of the same round.
fn times(of: &[Repetition], writes: &[Repetition]) -> Option<Ratio> {
    let throughput = |all: &[Repetition]| all.iter().map(|one| one.throughput).collect::<Vec<f64>>();
    Ratio::of_pairs(&throughput(of), &throughput(writes))
}

/// Reason for a missed target, if the processor time of a read is too high for it. `None` if it is not.
fn cost(reads: &[Repetition], writes: &[Repetition]) -> Option<String> {
    let each = |all: &[Repetition]| Summary::median(all, |one| Some(one.node_cpu? + one.loader_cpu?));
    let (read, write) = (each(reads)?, each(writes)?);
    (write < read * TARGET).then(|| {
        format!(
            "a read costs {read:.1} us of processor time, its client's included, and a write {write:.1}: with equally busy processors reads are {:.1} times as fast",
            write / read
        )
    })
}

fn report(args: &Args, found: &[(u32, Found)]) -> Outcome {
    let header = [
        "requests",
        "clients",
        "op/s",
        "times the writes",
        "95 %",
        "p50 us",
        "p99 us",
        "CPU us/op",
        "loader CPU",
        "node B/op",
    ];
    let mut outcome = args.outcome(&header);
    for (clients, all) in found {
        for ((name, _), repetitions) in KINDS.iter().zip(all) {
            let median = |figure: fn(&Repetition) -> Option<f64>| Summary::median(repetitions, figure);
            let ratio = times(repetitions, &all[0]).filter(|_| *name != KINDS[0].0);
            outcome.row(vec![
                (*name).to_owned(),
                clients.to_string(),
                shown(median(|one| Some(one.throughput)), 0),
                shown(ratio.map(|ratio| ratio.guess), 2),
                ratio.map_or("-".to_owned(), |ratio| format!("{:.2} .. {:.2}", ratio.low, ratio.high)),
                shown(median(|one| Some(one.latency.p50)), 0),
                shown(median(|one| Some(one.latency.p99)), 0),
                shown(median(|one| one.node_cpu), 1),
                shown(median(|one| one.loader_cpu), 1),
                shown(median(|one| one.peer_bytes), 0),
            ]);
            outcome.repetitions(&format!("{name}, {clients} clients"), repetitions);
        }
        if let Some(ratio) = times(&all[1], &all[0]).filter(|_| *clients >= TARGET_FROM) {
            let what = format!("ReadIndex reads at the leader as a multiple of the writes, clients: {clients}");
            let goal = outcome.at_least(what, "x", ratio.guess, TARGET).within(ratio.low, ratio.high);
            if let Some(why) = cost(&all[1], &all[0]) {
                goal.because(why);
            }
        }
    }
    outcome.note("CPU of all nodes together, and of the load generator, which runs on the same cores");
    if found.iter().any(|(clients, _)| *clients < TARGET_FROM) {
        outcome.note(format!(
            "the target for ReadIndex reads is only applied from {TARGET_FROM} clients on: a client alone has nobody to share a round of heartbeats with, and waits for two round trips, \
             where a write waits for two and a sync; {TARGET} times as fast it could only be where a sync takes {} round trips or more",
            2.0 * (TARGET - 1.0)
        ));
    }
    charts(&mut outcome, args, found);
    outcome
}

fn charts(outcome: &mut Outcome, args: &Args, found: &[(u32, Found)]) {
    let clients = || args.axis();
    let lines = |figure: fn(&Repetition) -> Option<f64>| {
        let line = |at: usize| {
            let points = found
                .iter()
                .filter_map(|(clients, all)| Some((f64::from(*clients), Summary::median(&all[at], figure)?)));
            Series { dashed: at >= COLORS, ..Series::new(KINDS[at].0, at.min(COLORS - 1), points) }
        };
        (0..KINDS.len()).map(line).collect::<Vec<_>>()
    };
    outcome.chart(
        "throughput",
        clients(),
        Axis::new("requests a second", Scale::Log),
        lines(|one| Some(one.throughput)),
    );
    outcome.chart(
        "CPU time of all nodes",
        clients(),
        Axis::new("microseconds a request", Scale::Log),
        lines(|one| one.node_cpu),
    );
    outcome.chart("latency, p50", clients(), Axis::new("microseconds", Scale::Log), lines(|one| Some(one.latency.p50)));
    outcome.chart("latency, p99", clients(), Axis::new("microseconds", Scale::Log), lines(|one| Some(one.latency.p99)));
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn args() -> Args {
        Args {
            stage: Stage::nowhere(),
            clients: Vec::new(),
            seconds: 1.0,
            repetitions: 2,
            value_size: 256,
            keys: 10,
            connections: 4,
            against: None,
        }
    }

    #[test]
    fn each_kind_is_compared_with_the_writes_of_its_round() {
        let all = |throughputs: [f64; 2]| -> Vec<Repetition> {
            throughputs.map(|throughput| Repetition { throughput, ..Repetition::default() }).into()
        };
        let ratio = times(&all([600.0, 1200.0]), &all([100.0, 200.0])).unwrap();
        assert!((ratio.guess - 6.0).abs() < 1e-9, "{ratio:?}");
        assert!(times(&all([1.0, 1.0])[..1], &all([1.0, 1.0])).is_none());
    }

    #[test]
    fn a_client_alone_has_no_target_but_the_reason_for_that() {
        let args = args();
        let found = |clients| {
            let all = || vec![Repetition { throughput: 100.0, ..Repetition::default() }; 2];
            (clients, std::array::from_fn(|_| all()))
        };
        let text = report(&args, &[found(1)]).render();
        assert!(text.contains("where a sync takes 8 round trips or more") && !text.contains("MISSED"), "{text}");
        assert!(text.contains("| mix, 50 % ReadIndex "), "{text}");
        let text = report(&args, &[found(16)]).render();
        assert!(!text.contains("a client alone") && text.contains("MISSED: ReadIndex reads at the leader"), "{text}");
    }

    #[test]
    fn processor_time_is_a_reason_only_where_it_decides() {
        let all = |cpu| vec![Repetition { node_cpu: Some(cpu), loader_cpu: Some(1.0), ..Repetition::default() }];
        assert!(cost(&all(4.0), &all(19.0)).unwrap().ends_with("reads are 4.0 times as fast"));
        assert_eq!(cost(&all(4.0), &all(30.0)), None);
    }
}
