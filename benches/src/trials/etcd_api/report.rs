//! The rows of the table, its notes, and the short tables for the documentation.

use clap::ValueEnum as _;
use xtask_cluster::flags::{EtcdApiArgs, EtcdLoad, OURS};

use super::upkeep;
use crate::figures::Summary;
use crate::peers::members::QUOTA;
use crate::scenario::Repetition;
use crate::table::shown;
use crate::trials::grid::{Grid, Point};
use crate::trials::outcome::Outcome;
use crate::trials::{ETCD, comparison};

/// All loads, each with its index in the grid, for the number of keys that has the index `size`.
pub(super) fn loads(size: usize) -> impl Iterator<Item = (usize, EtcdLoad)> {
    let all = EtcdLoad::value_variants();
    (size * all.len()..).zip(all.iter().copied())
}

/// The row of our side (0), or of etcd's (1).
pub(super) fn point(load: EtcdLoad, keys: u32, side: usize) -> Point {
    Point {
        side: [OURS, ETCD][side].to_owned(),
        load: format!("{}, {keys} keys", load.name()),
        at: None,
        ratio: (side > 0).then_some((0, side)),
        is_rate_given: load == EtcdLoad::Watch,
    }
}

/// Puts the grid into the outcome, with all that a reader must know to judge it.
pub(super) fn write(args: &EtcdApiArgs, version: &str, grid: &Grid, outcome: &mut Outcome) {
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
    outcome.never("failed requests and wrong answers", grid.all().map(Repetition::failures).sum());
    grid.write("", outcome);
    let mut tables: Vec<String> =
        args.sizes().iter().enumerate().filter_map(|(size, &keys)| summary(grid, size, keys)).collect();
    tables.extend(args.sizes().iter().filter_map(|keys| upkeep::table(&keys.to_string(), outcome)));
    outcome.summaries = tables;
}

/// The short table for one number of keys, with the memory that both sides ended with.
fn summary(grid: &Grid, size: usize, keys: u32) -> Option<String> {
    let measured = || loads(size).filter(|(at, _)| !grid.of(*at, 0).is_empty());
    let (last, _) = measured().last()?;
    let rows = measured().map(|(at, load)| comparison::Row {
        load: load.name(),
        is_rate_given: load == EtcdLoad::Watch,
        ours: grid.of(at, 0),
        theirs: grid.of(at, 1),
    });
    let memory = |side| {
        let megabytes = |bytes: fn(&Repetition) -> Option<u64>| {
            shown(Summary::median(grid.of(last, side), |one| Some(bytes(one)? as f64 / 1e6)), 0)
        };
        format!("{} MB ({} without mapped files)", megabytes(|one| one.resident), megabytes(|one| one.anonymous))
    };
    Some(format!(
        "With {keys} keys:\n\n{}\n\nMemory of all nodes in the last load: ours {}, etcd {}.",
        comparison::table(ETCD, rows),
        memory(0),
        memory(1)
    ))
}

#[cfg(test)]
pub(crate) mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::trials::Trial;
    use crate::turns;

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
            round
        };
        let mut grid = Grid::default();
        for (load, size, megabytes) in [(EtcdLoad::Watch, 0, 100), (EtcdLoad::Put, 0, 400), (EtcdLoad::Put, 1, 600)] {
            let (at, _) = loads(size).find(|(_, other)| *other == load).unwrap();
            let sides = [side(300.0, 2500.0, megabytes, None), side(200.0, 40_000.0, 800, Some(0.5))];
            for turn in (0..2).flat_map(|round| turns::of_load(round, at, 2)) {
                grid.add(turn, point(load, [1000, 2000][size], turn.side), sides[turn.side].clone());
            }
        }
        let line = "raft-load etcd-api --program none --dir none --keys 1000,2000";
        let crate::Cli::Trial(Trial::EtcdApi(args)) = crate::Cli::parse_from(line.split(' ')) else { panic!("{line}") };
        let mut outcome = Grid::outcome("etcd-api", &crate::trials::nowhere());
        write(&args, "3.5.16", &grid, &mut outcome);
        outcome
    }

    #[test]
    fn each_number_of_keys_gets_a_table() {
        let tables = outcome().summaries;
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
