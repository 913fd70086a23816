//! The table of all figures, and the shorter ones for the documentation.

use clap::ValueEnum as _;
use xtask_cluster::flags::{EtcdApiArgs, EtcdLoad};

use crate::comparison::{self, Rounds};
use crate::figures::Summary;
use crate::peers::members::QUOTA;
use crate::ratio::Ratio;
use crate::report::{ETCD, OURS};
use crate::scenario::Repetition;
use crate::steal::DISTURBED;
use crate::table::{ratio, shown};
use crate::trials::outcome::Outcome;

pub(super) const HEADER: [&str; 17] = [
    "load",
    "keys",
    "cluster",
    "op/s",
    "±%",
    "p50 us",
    "p99 us",
    "CPU us/op",
    "generator us/op",
    "disk read B/op",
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
    pub(super) load: EtcdLoad,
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

impl Row {
    /// Our figure divided by etcd's.
    fn times(&self, figure: Figure) -> Option<Ratio> {
        let [ours, theirs] = self.sides.each_ref().map(|all| all.iter().map(figure).collect::<Option<Vec<f64>>>());
        Ratio::of_pairs(&ours?, &theirs?)
    }

    fn cells(&self, name: &str, all: &[Repetition]) -> Vec<String> {
        let median = |figure: Figure, digits| shown(Summary::median(all, figure), digits);
        // The rate of events is given, not found.
        let rate = self.times(RATE).filter(|_| self.load != EtcdLoad::Watch);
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
            median(|one| one.disk_bytes_read, 0),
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
pub(super) fn write(args: &EtcdApiArgs, version: &str, rows: &[Row], outcome: &mut Outcome) {
    for row in rows {
        for (name, all) in [OURS, ETCD].into_iter().zip(&row.sides) {
            outcome.row(row.cells(name, all));
            outcome.samples.add_repetitions(&measurement(row.load, &row.keys.to_string(), name), all);
        }
    }
    outcome.setting("rounds", format!("{} of {} s", args.rounds(), args.seconds));
    outcome.setting("requests go to", if args.at_leader { "the leader" } else { "all nodes in turn" });
    outcome.setting("files before a round", if args.cold { "dropped from the page cache" } else { "read" });
    outcome.setting("keys of a list", format!("up to {}", args.list_keys));
    outcome.setting("puts a second for the watchers", args.rate);
    outcome.note(format!(
        "etcd {version} with its defaults, but a backend quota of {} GiB, since many keys do not fit into 2; both: 3 nodes, fsync on a \
         majority, clients on plain TCP; only this build encrypts between nodes",
        QUOTA >> 30
    ));
    outcome.legend(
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
}

/// The name under which the samples of one side are kept.
fn measurement(load: EtcdLoad, keys: &str, cluster: &str) -> String {
    format!("{}, {keys} keys, {cluster}", load.name())
}

/// For the documentation: a table for each number of keys, with the memory that both sides ended with. The tables of
/// [upkeep](super::upkeep) follow.
pub(crate) fn comparisons(outcome: &Outcome) -> Vec<String> {
    let mut sizes = outcome.column("keys");
    sizes.dedup();
    sizes.into_iter().filter_map(|keys| comparison_with(keys, outcome)).chain(outcome.more_tables.clone()).collect()
}

fn comparison_with(keys: &str, outcome: &Outcome) -> Option<String> {
    let samples =
        |load, cluster, figure| outcome.samples.of(&format!("{}, {figure}", measurement(load, keys, cluster)));
    let rounds =
        |load, cluster| Rounds { rates: samples(load, cluster, "op/s"), p99: samples(load, cluster, "p99 us") };
    let was_measured = |load: &EtcdLoad| !samples(*load, OURS, "op/s").is_empty();
    let loads: Vec<EtcdLoad> = EtcdLoad::value_variants().iter().copied().filter(was_measured).collect();
    let last = *loads.last()?;
    let rows = loads.into_iter().map(|load| comparison::Row {
        load: load.name().to_owned(),
        is_rate_given: load == EtcdLoad::Watch,
        ours: rounds(load, OURS),
        theirs: rounds(load, ETCD),
    });
    let megabytes = |cluster, figure| shown(Summary::of(samples(last, cluster, figure)).map(|all| all.median / 1e6), 0);
    let memory = |cluster| {
        format!("{} MB ({} without mapped files)", megabytes(cluster, "resident B"), megabytes(cluster, "own_memory B"))
    };
    Some(format!(
        "With {keys} keys:\n\n{}\n\nMemory of all nodes in the last load: ours {}, etcd {}.",
        comparison::table(ETCD, rows),
        memory(OURS),
        memory(ETCD)
    ))
}

#[cfg(test)]
pub(crate) mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::trials::Trial;

    /// A run with two numbers of keys, in which the host disturbed etcd's rounds.
    pub(crate) fn outcome() -> Outcome {
        let side = |throughput, p99, megabytes: u64, foreign_cpu| {
            let mut round = Repetition {
                throughput,
                resident: Some(megabytes * 1_000_000),
                anonymous: Some(megabytes * 500_000),
                foreign_cpu,
                ..Repetition::default()
            };
            round.latency.p99 = p99;
            vec![round; 2]
        };
        let row = |load, keys, megabytes| Row {
            load,
            keys,
            sides: [side(300.0, 2500.0, megabytes, None), side(200.0, 40_000.0, 800, Some(0.5))],
        };
        let rows = [row(EtcdLoad::Watch, 1000, 100), row(EtcdLoad::Put, 1000, 400), row(EtcdLoad::Put, 2000, 600)];
        let line = "raft-load etcd-api --program none --dir none";
        let crate::Cli::Trial(Trial::EtcdApi(args)) = crate::Cli::parse_from(line.split(' ')) else { panic!("{line}") };
        let mut outcome = Outcome::new("etcd-api", ".".as_ref(), &HEADER);
        write(&args, "3.5.16", &rows, &mut outcome);
        outcome
    }

    #[test]
    fn each_number_of_keys_gets_a_table() {
        let tables = comparisons(&outcome());
        let first = "With 1000 keys:

| load | ours, op/s | etcd, op/s | ratio | ours, p99 | etcd, p99 |
|---|--:|--:|--:|--:|--:|
| events, 1000 watchers | 300 | 200 | - | 2.5 ms | 40 ms |
| put, 256 clients | 300 | 200 | 1.50 (1.50 .. 1.50) | 2.5 ms | 40 ms |

Memory of all nodes in the last load: ours 400 MB (200 without mapped files), etcd 800 MB (400 without mapped files).";
        assert_eq!(tables.len(), 2);
        assert_eq!(tables[0], first);
        assert!(tables[1].starts_with("With 2000 keys") && !tables[1].contains("watchers"), "{}", tables[1]);
    }

    #[test]
    fn the_legend_is_shown_only_with_the_columns_that_it_explains() {
        let outcome = outcome();
        assert!(outcome.render().contains("half the range"));
        assert!(!outcome.notes().concat().contains("half the range"));
    }
}
