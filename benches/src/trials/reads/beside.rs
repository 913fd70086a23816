//! Reads beside those of another cluster: of etcd, or of another build.

use std::cmp::Ordering;
use std::path::PathBuf;

use anyhow::Result;
use raft_node::Consistency;

use super::super::outcome::Outcome;
use super::super::{Arena, Stage, repeat};
use super::{Args, KINDS, filled};
use crate::figures::Summary;
use crate::plot::{Axis, Scale, Series};
use crate::ratio::Ratio;
use crate::report::{ETCD, OURS};
use crate::run::Bench;
use crate::scenario::{Load, Repetition, Traffic};
use crate::suite::quiet;
use crate::table::shown;

/// The other cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Rival {
    Etcd,
    Build { name: String, program: PathBuf },
}

impl Rival {
    /// Understands a value of `--against`.
    pub(super) fn parse(text: &str) -> Result<Rival, String> {
        match text.split_once('=') {
            None if text == ETCD => Ok(Rival::Etcd),
            Some((name, file)) if !["", OURS].contains(&name) && !file.is_empty() => {
                Ok(Rival::Build { name: name.to_owned(), program: file.into() })
            }
            _ => Err("must be etcd, or NAME=FILE".to_owned()),
        }
    }

    fn name(&self) -> &str {
        match self {
            Rival::Etcd => ETCD,
            Rival::Build { name, .. } => name,
        }
    }

    /// The kinds of requests with reads that it has.
    fn kinds(&self) -> impl Iterator<Item = (&'static str, Traffic)> {
        KINDS.into_iter().filter(|(_, traffic)| match traffic {
            Traffic::Reads { consistency, .. } => *consistency != Consistency::Lease || *self != Rival::Etcd,
            _ => false,
        })
    }

    /// Starts it, and gives each key a value.
    async fn start(&self, args: &Args) -> Result<Started> {
        let dir = args.stage.dir.join("theirs");
        match self {
            Rival::Build { program, .. } => {
                let stage = Stage { program: program.clone(), ..args.stage.clone() };
                let (arena, bench) = filled(args, &stage, &dir).await?;
                let about = format!("another build of this project, {}", crate::shorten(program).display());
                Ok(Started { bench, arena: Some(arena), about })
            }
            #[cfg(feature = "etcd")]
            Rival::Etcd => {
                let etcd = crate::peers::etcd::Etcd::start(ETCD.as_ref(), &dir, super::NODES as usize)?;
                let about = etcd.about();
                let bench = Bench::of(crate::target::Target::Etcd(Box::new(etcd)));
                bench.fill_keys(args.keys, args.value_size).await?;
                Ok(Started { bench, arena: None, about })
            }
            #[cfg(not(feature = "etcd"))]
            Rival::Etcd => anyhow::bail!("this program was built without the feature `etcd`"),
        }
    }
}

/// A rival that runs.
struct Started {
    bench: Bench,
    /// `None` if its processes end with the bench.
    arena: Option<Arena>,
    /// What must be known to judge its figures.
    about: String,
}

/// All repetitions of one kind with one number of clients.
struct Pair {
    kind: &'static str,
    traffic: Traffic,
    clients: u32,
    /// Ours and theirs, round by round.
    found: [Vec<Repetition>; 2],
}

type Figure = fn(&Repetition) -> Option<f64>;
const THROUGHPUT: Figure = |one| Some(one.throughput);
const P50: Figure = |one| Some(one.latency.p50);
const P99: Figure = |one| Some(one.latency.p99);

impl Pair {
    /// Our figure as a multiple of theirs.
    fn ratio(&self, figure: Figure) -> Option<Ratio> {
        let [ours, theirs] = self.found.each_ref().map(|all| all.iter().map(figure).collect::<Option<Vec<f64>>>());
        Ratio::of_pairs(&ours?, &theirs?)
    }

    fn name(&self) -> String {
        format!("{}, clients: {}", self.kind, self.clients)
    }
}

pub(super) async fn run(args: &Args, rival: &Rival) -> Result<Outcome> {
    let Started { bench: theirs, arena: their_arena, about } = rival.start(args).await?;
    let (arena, ours) = filled(args, &args.stage, &args.stage.dir.join("ours")).await?;
    let mut benches = [ours, theirs];
    Bench::introduce(&mut benches);
    let pairs_of =
        |&clients| rival.kinds().map(move |(kind, traffic)| Pair { kind, traffic, clients, found: <_>::default() });
    let mut pairs: Vec<Pair> = args.clients.iter().flat_map(pairs_of).collect();
    for round in 0..args.repetitions {
        for (number, pair) in (u64::from(round) * 1000..).zip(&mut pairs) {
            let load = (pair.traffic, Load::Closed { clients: pair.clients });
            for side in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
                quiet(benches.iter()).await;
                let one = repeat("reads", &benches[side], load, &args.settings(), number).await?;
                let (whose, name, of) = ([OURS, rival.name()][side], pair.name(), args.repetitions);
                eprintln!("reads: {name}, {} of {of}: {whose}: {:.0} op/s", round + 1, one.throughput);
                pair.found[side].push(one);
            }
        }
    }
    for bench in &benches {
        bench.close().await;
    }
    for arena in their_arena.into_iter().chain([arena]) {
        arena.close().await;
    }
    Ok(report(args, rival, &about, &pairs))
}

fn report(args: &Args, rival: &Rival, about: &str, pairs: &[Pair]) -> Outcome {
    let header = [
        "requests",
        "clients",
        "op/s",
        "theirs",
        "ratio",
        "95 %",
        "p50 us",
        "theirs",
        "p99 us",
        "theirs",
        "CPU us/op",
        "theirs",
        "loader CPU",
        "theirs",
        "failed",
        "theirs",
    ];
    let mut outcome = args.outcome(&header);
    outcome.variant(if *rival == Rival::Etcd { ETCD } else { "against" });
    outcome.setting("beside", rival.name());
    for pair in pairs {
        let both =
            |figure: Figure, digits| pair.found.each_ref().map(|all| shown(Summary::median(all, figure), digits));
        let ratio = pair.ratio(THROUGHPUT);
        let interval = ratio.map_or("-".to_owned(), |ratio| format!("{:.2} .. {:.2}", ratio.low, ratio.high));
        let cells = [
            [pair.kind.to_owned(), pair.clients.to_string()],
            both(THROUGHPUT, 0),
            [shown(ratio.map(|ratio| ratio.guess), 2), interval],
            both(P50, 0),
            both(P99, 0),
            both(|one| one.node_cpu, 1),
            both(|one| one.loader_cpu, 1),
            pair.found.each_ref().map(|all| all.iter().map(Repetition::failures).sum::<u64>().to_string()),
        ];
        outcome.row(cells.concat());
        for (whose, all) in [OURS, rival.name()].iter().zip(&pair.found) {
            outcome.repetitions(&format!("{whose}: {}", pair.name()), all);
        }
    }
    outcome.note(format!("theirs: {about}"));
    outcome.note("ratio: our throughput by theirs, from pairs of repetitions made one right after the other");
    outcome.note("CPU of all nodes together, and of the load generator, which runs on the same cores");
    if *rival == Rival::Etcd {
        outcome.note("gRPC costs the load generator more than our protocol, and that time is taken from etcd: so compare the CPU time of the nodes, too");
        goals(&mut outcome, pairs);
    }
    for (title, unit, figure) in
        [("throughput", "requests a second", THROUGHPUT), ("latency, p99", "microseconds", P99)]
    {
        outcome.chart(title, args.axis(), Axis::new(unit, Scale::Log), lines(rival, pairs, figure));
    }
    outcome
}

/// The targets: to be ahead in all rows.
fn goals(outcome: &mut Outcome, pairs: &[Pair]) {
    if let Some((name, ratio)) = closest(pairs, THROUGHPUT, |ratio| (ratio.low, ratio.high)) {
        let what = format!("throughput as a multiple of etcd's, in the closest row ({name})");
        outcome.at_least(what, "x", ratio.guess, 1.0).within(ratio.low, ratio.high);
    }
    if let Some((name, ratio)) = closest(pairs, P99, |ratio| (1.0 / ratio.high, 1.0 / ratio.low)) {
        let what = format!("p99 as a multiple of etcd's, in the closest row ({name})");
        outcome.at_most(what, "x", ratio.guess, 1.0).within(ratio.low, ratio.high);
    }
}

/// The row that decides for all: one that is certainly behind, or else the one that may be the least ahead. `lead` says
/// by which factor we are ahead, at least and at most.
fn closest(pairs: &[Pair], figure: Figure, lead: fn(Ratio) -> (f64, f64)) -> Option<(String, Ratio)> {
    let rank = |ratio| {
        let (least, most) = lead(ratio);
        (most >= 1.0, least)
    };
    let ratios = pairs.iter().filter_map(|pair| Some((pair.name(), pair.ratio(figure)?)));
    ratios.min_by(|a, b| rank(a.1).partial_cmp(&rank(b.1)).unwrap_or(Ordering::Equal))
}

/// Two lines of one colour for each kind without writes; theirs is dashed.
fn lines(rival: &Rival, pairs: &[Pair], figure: Figure) -> Vec<Series> {
    let mut lines = Vec::new();
    let pure = rival.kinds().filter(|(_, traffic)| matches!(traffic, Traffic::Reads { percent: 100, .. }));
    for (color, (kind, _)) in pure.enumerate() {
        for (side, name) in [kind.to_owned(), format!("{}: {kind}", rival.name())].into_iter().enumerate() {
            let point = |pair: &Pair| Some((f64::from(pair.clients), Summary::median(&pair.found[side], figure)?));
            let points = pairs.iter().filter(|pair| pair.kind == kind).filter_map(point);
            lines.push(Series { dashed: side == 1, ..Series::new(name, color, points) });
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::super::tests::args;
    use super::*;
    use crate::meter::Latency;

    /// Each side has these throughputs, and a p99 that is inversely proportional to them.
    fn pair(clients: u32, ours: [f64; 3], theirs: [f64; 3]) -> Pair {
        let one = |throughput: f64| {
            let latency = Latency { p99: 1e6 / throughput, ..Latency::default() };
            Repetition { throughput, latency, ..Repetition::default() }
        };
        Pair { kind: KINDS[1].0, traffic: KINDS[1].1, clients, found: [ours, theirs].map(|all| all.map(one).into()) }
    }

    fn verdicts(pairs: &[Pair]) -> Vec<String> {
        let text = report(&args(), &Rival::Etcd, "", pairs).render();
        text.lines().filter(|line| line.contains("closest row")).map(str::to_owned).collect()
    }

    #[test]
    fn one_row_that_is_behind_or_uncertain_decides_for_all() {
        let theirs = [100.0, 200.0, 50.0];
        let (ahead, behind, noisy) = ([200.0, 401.0, 99.0], [50.0, 101.0, 25.0], [9000.0, 100.0, 400.0]);
        for (first, second, verdict, clients) in [
            (ahead, [900.0, 1801.0, 450.0], "met", 1),
            (ahead, behind, "MISSED", 16),
            (ahead, noisy, "not certain", 16),
            (behind, noisy, "MISSED", 1),
        ] {
            let lines = verdicts(&[pair(1, first, theirs), pair(16, second, theirs)]);
            assert_eq!(lines.len(), 2);
            for line in lines {
                assert!(line.starts_with(verdict) && line.contains(&format!("clients: {clients})")), "{line}");
            }
        }
    }

    #[test]
    fn etcd_is_not_asked_for_reads_by_a_lease() {
        let by_lease = |rival: &str| Rival::parse(rival).unwrap().kinds().any(|(name, _)| name.starts_with("lease"));
        assert!(!by_lease("etcd") && by_lease("old=/a/raft-node"));
        for bad in ["", "raft-node", "=x", "x=", "this build=x"] {
            assert!(Rival::parse(bad).is_err(), "{bad:?}");
        }
    }
}
