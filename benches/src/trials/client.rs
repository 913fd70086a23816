//! The client that programs use, beside the load generator's own requests, with which throughput is measured elsewhere.

use anyhow::Result;
use raft_node::Consistency;

use super::outcome::Outcome;
use super::{Arena, Stage, repeat};
use crate::figures::Summary;
use crate::plot::{Axis, Scale, Series};
use crate::ratio::Ratio;
use crate::run::Bench;
use crate::scenario::{Call, Load, Place, Repetition, Settings, Traffic};
use crate::table::shown;

const NODES: u64 = 3;
const KEYS: u64 = 10_000;

/// A kind of requests.
struct Kind {
    name: &'static str,
    traffic: Traffic,
    /// Whether the tasks are spread over [`Args::connections`] clients, instead of sharing one.
    is_spread: bool,
    /// Position in [`KINDS`] of the load generator's requests that it is compared with.
    beside: usize,
}

const GETS: Traffic = Traffic::Reads { percent: 100, consistency: Consistency::Linearizable, at: Place::Leader };
const KINDS: [Kind; 8] = [
    Kind { name: "puts, load generator", traffic: Traffic::Writes, is_spread: false, beside: 0 },
    Kind { name: "puts, no session", traffic: Traffic::Calls(Call::PutWithoutSession), is_spread: false, beside: 0 },
    Kind { name: "puts", traffic: Traffic::Calls(Call::Put), is_spread: false, beside: 0 },
    Kind { name: "puts, many clients", traffic: Traffic::Calls(Call::Put), is_spread: true, beside: 0 },
    Kind { name: "gets, load generator", traffic: GETS, is_spread: false, beside: 4 },
    Kind { name: "gets", traffic: Traffic::Calls(Call::Get), is_spread: false, beside: 4 },
    Kind { name: "cas+cas+delete", traffic: Traffic::Calls(Call::CasCasDelete), is_spread: false, beside: 0 },
    Kind { name: "scans", traffic: Traffic::Calls(Call::Scan), is_spread: false, beside: 4 },
];
/// So many of the [`KINDS`] are measured unless others are named. The rest would change the cost of these: after
/// frequent scans the store keeps its buffer in order.
const USUAL: usize = 6;

/// Measures tasks that call the library's client, in turn with as many requests of the load generator.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    /// Numbers of tasks, each with one request under way
    #[arg(long, value_delimiter = ',', default_value = "1,16,256,4096", value_parser = clap::value_parser!(u32).range(1..=16_000))]
    tasks: Vec<u32>,
    /// Seconds that each repetition measures
    #[arg(long, default_value_t = 0.7, value_parser = crate::args::positive)]
    seconds: f64,
    /// Repetitions of each kind with each number of tasks; all take turns
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(2..=1000))]
    repetitions: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = crate::args::value_size)]
    value_size: usize,
    /// Most clients of the kind "many clients", each with its own connection and session; otherwise all tasks share one
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1000))]
    connections: u32,
    /// Only the kinds with these names, separated by semicolons, for example to profile one [default: puts and gets]
    #[arg(long, value_delimiter = ';', value_parser = KINDS.map(|kind| kind.name))]
    only: Vec<String>,
}

/// All repetitions with some number of tasks, by kind.
type Found = [Vec<Repetition>; KINDS.len()];

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    let (arena, _) = Arena::open(&args.stage, &args.stage.dir, NODES, "").await?;
    let bench = Bench::new(arena.nodes.description(), arena.nodes.tls())?;
    bench.fill_keys(KEYS, args.value_size).await?;
    let mut found: Vec<(u32, Found)> = args.tasks.iter().map(|&tasks| (tasks, Found::default())).collect();
    for round in 0..args.repetitions {
        for (tasks, found) in &mut found {
            measure(args, &bench, *tasks, round, found).await?;
        }
    }
    bench.close().await;
    arena.close().await;
    Ok(report(args, &found))
}

/// One repetition of each kind.
async fn measure(args: &Args, bench: &Bench, tasks: u32, round: u32, found: &mut Found) -> Result<()> {
    let &Args { seconds, repetitions, value_size, .. } = args;
    let is_wanted = |kind: &Kind| match args.only.as_slice() {
        [] => KINDS[..USUAL].iter().any(|usual| usual.name == kind.name),
        named => named.iter().any(|name| name == kind.name),
    };
    // A lone task would have one client in any case.
    let mut kinds: Vec<_> =
        KINDS.iter().zip(found).filter(|(kind, _)| is_wanted(kind) && !(kind.is_spread && tasks == 1)).collect();
    if round % 2 == 1 {
        kinds.reverse();
    }
    for (kind, found) in kinds {
        let (connections, warm_up_seconds) = (if kind.is_spread { args.connections } else { 1 }, seconds / 4.0);
        let settings = Settings { seconds, warm_up_seconds, repetitions, value_size, keys: KEYS, connections, seed: 1 };
        let load = (kind.traffic, Load::Closed { clients: tasks });
        let one = repeat("client", bench, load, &settings, u64::from(round)).await?;
        let (name, round, rate, p50) = (kind.name, round + 1, one.throughput, one.latency.p50);
        eprintln!("client: {tasks} tasks, {round} of {repetitions}: {name}: {rate:.0} op/s, p50 {p50:.0} us");
        found.push(one);
    }
    Ok(())
}

fn report(args: &Args, found: &[(u32, Found)]) -> Outcome {
    let header = [
        "requests",
        "tasks",
        "op/s",
        "times the load generator",
        "95 %",
        "p50 us",
        "p99 us",
        "max us",
        "CPU us/op",
        "client CPU",
        "sends/op",
        "failed",
    ];
    let mut outcome = Outcome::new("client", &args.stage.dir, &header);
    outcome.setting("nodes", NODES.to_string());
    outcome.setting("value bytes", args.value_size.to_string());
    outcome.setting("many clients", format!("up to {}", args.connections));
    outcome.setting("repetitions", format!("median of {} x {} s", args.repetitions, args.seconds));
    let rates = |all: &[Repetition]| all.iter().map(|one| one.throughput).collect::<Vec<f64>>();
    for (tasks, all) in found {
        for (at, (kind, repetitions)) in KINDS.iter().zip(all).enumerate().filter(|(_, (_, all))| !all.is_empty()) {
            let median = |figure: fn(&Repetition) -> Option<f64>| Summary::median(repetitions, figure);
            let ratio = Ratio::of_pairs(&rates(repetitions), &rates(&all[kind.beside])).filter(|_| at != kind.beside);
            outcome.row(vec![
                kind.name.to_owned(),
                tasks.to_string(),
                shown(median(|one| Some(one.throughput)), 0),
                shown(ratio.map(|ratio| ratio.guess), 2),
                ratio.map_or("-".to_owned(), |ratio| format!("{:.2} .. {:.2}", ratio.low, ratio.high)),
                shown(median(|one| Some(one.latency.p50)), 0),
                shown(median(|one| Some(one.latency.p99)), 0),
                shown(median(|one| Some(one.latency.max)), 0),
                shown(median(|one| one.node_cpu), 1),
                shown(median(|one| one.loader_cpu), 1),
                shown(median(|one| one.udp_sends), 2),
                repetitions.iter().map(Repetition::failures).sum::<u64>().to_string(),
            ]);
            outcome.repetitions(&format!("{}, {tasks} tasks", kind.name), repetitions);
        }
    }
    outcome.note("CPU of all nodes together, and of the process with the tasks, which run on one thread");
    outcome.note("sends: system calls with which the nodes sent datagrams, to each other and to clients");
    let ticks = found.iter().map(|(tasks, _)| (f64::from(*tasks), tasks.to_string()));
    let line = |(at, kind): (usize, &Kind)| {
        let rate = |all: &Found| Summary::median(&all[at], |one| Some(one.throughput));
        let points = found.iter().filter_map(|(tasks, all)| Some((f64::from(*tasks), rate(all)?)));
        Series { dashed: at == kind.beside, ..Series::new(kind.name, at, points) }
    };
    let (tasks, rate) = (Axis::of("tasks", ticks), Axis::new("requests a second", Scale::Log));
    let lines = KINDS.iter().enumerate().map(line).filter(|line| !line.points.is_empty());
    outcome.chart("throughput", tasks, rate, lines.collect());
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn puts_are_compared_with_puts_and_gets_with_gets() {
        let (stage, tasks, only) = (Stage::nowhere(), Vec::new(), Vec::new());
        let args = Args { stage, tasks, seconds: 1.0, repetitions: 2, value_size: 256, connections: 64, only };
        let twice = |throughput| vec![Repetition { throughput, ..Repetition::default() }; 2];
        let found =
            [twice(100.0), twice(90.0), twice(80.0), Vec::new(), twice(1000.0), twice(500.0), Vec::new(), Vec::new()];
        let text = report(&args, &[(1, found)]).render();
        let rows = text.lines().filter(|line| line.starts_with("| puts") || line.starts_with("| gets"));
        let ratios: Vec<_> = rows.filter_map(|row| row.split('|').nth(4)).map(str::trim).collect();
        assert_eq!(ratios, ["-", "0.90", "0.80", "-", "0.50"], "{text}");
    }
}
