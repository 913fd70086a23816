//! The table, and the verdict on each aim.

use super::Args;
use super::loads::Load;
use crate::figures::Summary;
use crate::peers::members::QUOTA;
use crate::ratio::Ratio;
use crate::report::{ETCD, OURS};
use crate::scenario::Repetition;
use crate::steal::DISTURBED;
use crate::table::{ratio, shown};
use crate::trials::outcome::Outcome;

pub(super) const HEADER: [&str; 16] = [
    "load",
    "keys",
    "cluster",
    "op/s",
    "±%",
    "p50 us",
    "p99 us",
    "CPU us/op",
    "generator us/op",
    "RSS MB",
    "without files",
    "refused",
    "failed",
    "our op/s, times",
    "our p50, times",
    "our p99, times",
];

/// The rounds of one load.
pub(super) struct Row {
    pub(super) load: Load,
    pub(super) keys: u32,
    /// Ours and etcd's.
    pub(super) sides: [Vec<Repetition>; 2],
}

type Figure = fn(&Repetition) -> Option<f64>;

const RATE: Figure = |one| Some(one.throughput);
const P50: Figure = |one| Some(one.latency.p50);
const P99: Figure = |one| Some(one.latency.p99);
const RESIDENT: Figure = |one| Some(one.resident? as f64 / 1e6);
const ANONYMOUS: Figure = |one| Some(one.anonymous? as f64 / 1e6);

/// What our figure, divided by etcd's, should be.
#[derive(Clone, Copy)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

const AIMS: [(Load, &str, Figure, Bound); 6] = [
    (Load::Put, "puts a second", RATE, Bound::AtLeast(5.0)),
    (Load::Get, "gets a second", RATE, Bound::AtLeast(3.0)),
    (Load::LonePut, "p50 of a lone put", P50, Bound::AtMost(0.7)),
    (Load::Watch, "p99 from put to event", P99, Bound::AtMost(1.0)),
    (Load::List, "pages a second", RATE, Bound::AtLeast(1.0)),
    (Load::List, "RSS while listing", RESIDENT, Bound::AtMost(0.5)),
];
/// The aims for lists are for so many keys.
const MANY_KEYS: u32 = 1_000_000;

impl Bound {
    /// An aim is met or missed only if the whole interval says so.
    fn verdict(self, ratio: Option<Ratio>) -> &'static str {
        let Some(Ratio { low, high, .. }) = ratio else { return "unknown" };
        let holds = |times| match self {
            Bound::AtLeast(bound) => times >= bound,
            Bound::AtMost(bound) => times <= bound,
        };
        match (holds(low), holds(high)) {
            (true, true) => "met",
            (false, false) => "missed",
            _ => "not certain",
        }
    }
}

impl std::fmt::Display for Bound {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Bound::AtLeast(bound) => write!(f, "at least {bound}"),
            Bound::AtMost(bound) => write!(f, "at most {bound}"),
        }
    }
}

impl Row {
    /// Our figure divided by etcd's.
    fn times(&self, figure: Figure) -> Option<Ratio> {
        let [ours, theirs] = self.sides.each_ref().map(|all| all.iter().map(figure).collect::<Option<Vec<f64>>>());
        Ratio::of_pairs(&ours?, &theirs?)
    }

    fn cells(&self, name: &str, all: &[Repetition]) -> Vec<String> {
        let median = |figure: Figure, digits| shown(Summary::median(all, figure), digits);
        // The rate of events is given, not found.
        let rate = self.times(RATE).filter(|_| self.load != Load::Watch);
        let times = [rate, self.times(P50), self.times(P99)];
        let mut cells = vec![
            self.load.name().to_owned(),
            self.keys.to_string(),
            name.to_owned(),
            median(RATE, 0),
            shown(Summary::of(all.iter().filter_map(RATE)).map(|summary| summary.spread()), 0),
            median(P50, 0),
            median(P99, 0),
            median(|one| one.node_cpu, 1),
            median(|one| one.loader_cpu, 1),
            median(RESIDENT, 0),
            median(ANONYMOUS, 0),
            all.iter().map(Repetition::refusals).sum::<u64>().to_string(),
            all.iter().map(Repetition::failures).sum::<u64>().to_string(),
        ];
        cells.extend(times.map(|times| if name == ETCD { ratio(times) } else { String::new() }));
        cells
    }
}

/// Puts the rows into the outcome, with all that a reader must know to judge them.
pub(super) fn write(args: &Args, version: &str, rows: &[Row], outcome: &mut Outcome) {
    for row in rows {
        for (name, all) in [OURS, ETCD].into_iter().zip(&row.sides) {
            outcome.row(row.cells(name, all));
            outcome.samples.add_repetitions(&format!("{}, {} keys, {name}", row.load.name(), row.keys), all);
        }
    }
    outcome.setting("rounds", format!("{} of {} s", args.rounds(), args.seconds));
    outcome.setting("requests go to", if args.at_leader { "the leader" } else { "all nodes in turn" });
    outcome.setting("keys of a list", format!("up to {}", args.list_keys));
    outcome.setting("puts a second for the watchers", args.rate);
    outcome.note(format!(
        "etcd {version} with its defaults, but a backend quota of {} GiB, since many keys do not fit into 2; both: 3 nodes, fsync on a \
         majority, clients on plain TCP; only this build encrypts between nodes",
        QUOTA >> 30
    ));
    outcome.note(
        "medians; ±: half the range; CPU, RSS: of all 3 nodes; without files: RSS without mapped files, such as etcd's database; \
         refused, failed: sums; times: this build's figure divided by etcd's, with the 95 % interval",
    );
    let all = || rows.iter().flat_map(|row| &row.sides).flatten();
    outcome.never("failed requests and wrong answers", all().map(Repetition::failures).sum());
    let disturbed = all().filter(|one| one.foreign_cpu.is_some_and(|share| share > DISTURBED)).count();
    if disturbed > 0 {
        let (all, percent) = (all().count(), DISTURBED * 100.0);
        outcome.note(format!(
            "warning: in {disturbed} of {all} repetitions the host and other programs had more than {percent:.0} % of the machine"
        ));
    }
    verdicts(rows).into_iter().for_each(|verdict| outcome.note(verdict));
}

/// A line for each aim whose load was measured.
fn verdicts(rows: &[Row]) -> Vec<String> {
    let line = |(load, what, figure, bound): (Load, &str, Figure, Bound)| {
        let judged = |row: &Row| {
            let times = row.times(figure);
            let is_meant = load != Load::List || row.keys >= MANY_KEYS;
            let verdict = if is_meant { bound.verdict(times) } else { "too few keys for the aim" };
            format!("{} with {} keys, {verdict}", ratio(times), row.keys)
        };
        let all: Vec<String> = rows.iter().filter(|row| row.load == load).map(judged).collect();
        (!all.is_empty()).then(|| format!("aim: {what} {bound} times etcd's: {}", all.join("; ")))
    };
    AIMS.into_iter().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(load: Load, keys: u32, ours: [u32; 3]) -> Row {
        let round = |figure: u32| Repetition {
            throughput: figure.into(),
            resident: Some(figure.into()),
            ..Repetition::default()
        };
        Row { load, keys, sides: [ours, [100; 3]].map(|side| side.map(round).to_vec()) }
    }

    #[test]
    fn an_aim_is_judged_by_the_whole_interval() {
        let of_puts = |ours| verdicts(&[row(Load::Put, 1000, ours)]).concat();
        assert_eq!(
            of_puts([600; 3]),
            "aim: puts a second at least 5 times etcd's: 6.00 (6.00 .. 6.00) with 1000 keys, met"
        );
        for (ours, verdict) in [([400, 401, 402], "missed"), ([450, 600, 750], "not certain"), ([0, 9, 9], "unknown")] {
            assert!(of_puts(ours).ends_with(verdict), "{ours:?}");
        }
        let lists = verdicts(&[row(Load::List, 1000, [40; 3]), row(Load::List, MANY_KEYS, [40; 3])]);
        assert!(lists[0].contains("too few keys") && lists[0].ends_with("missed"), "{lists:?}");
        assert!(lists[1].starts_with("aim: RSS") && lists[1].ends_with(" met"), "{lists:?}");
    }
}
