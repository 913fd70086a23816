//! Puts at the leader, in turn with other clusters: closed loops, and then open loops.

use anyhow::Result;
use raft_node::SnapshotPolicy;
use xtask_cluster::flags::{Rival, WritesArgs};

use super::grid::{Grid, Point, clients_name};
use super::outcome::Outcome;
use super::side::{self, Side};
use super::{ETCD, check_room, comparison};
use crate::figures::Summary;
use crate::network::Network;
use crate::scenario::{Load, Repetition, Settings, Traffic};
use crate::turns::{self, Turn};

/// Rates of the open loops that only our cluster gets, in percent of its best closed loop.
const PERCENT: [u32; 3] = [10, 40, 70];

/// Logs grow by about this many bytes for each operation and node, beyond the value itself.
const LOG_OVERHEAD: u64 = 64;
/// Assumed operations a second, on average, to estimate the disk space for a run.
const ASSUMED_RATE: u64 = 50_000;
/// Like [`ASSUMED_RATE`], for etcd. It keeps all versions of a value, and each twice: in its log and in its database.
const ASSUMED_RATE_OF_ETCD: u64 = 10_000;
/// With large values it makes fewer: assumed bytes of values a second.
const ASSUMED_BYTES_OF_ETCD: u64 = 100 << 20;

/// One load.
struct Scenario {
    /// Has no rate that follows from a measurement, so that `--baseline` finds the same load in another run.
    name: String,
    load: Load,
    /// Whether the rivals get it too.
    is_common: bool,
}

impl Scenario {
    fn closed(clients: u32) -> Scenario {
        Scenario { name: format!("put, {}", clients_name(clients)), load: Load::Closed { clients }, is_common: true }
    }

    /// The row of the side with this name and index.
    fn point(&self, name: &str, side: usize) -> Point {
        let at = match self.load {
            Load::Closed { clients } => Some(clients.into()),
            Load::Open { .. } => None,
        };
        let ratio = (side > 0).then_some((0, side));
        Point { side: name.to_owned(), load: self.name.clone(), at, ratio, is_rate_given: at.is_none() }
    }
}

/// The clusters, and what has been measured of them.
struct Run {
    sides: Vec<Side>,
    settings: Settings,
    rounds: u32,
    grid: Grid,
}

pub(super) async fn run(args: &WritesArgs) -> Result<Outcome> {
    let settings = Settings {
        seconds: args.seconds.unwrap_or(if args.quick { 1.5 } else { 5.0 }),
        warm_up_seconds: if args.quick { 0.5 } else { 1.0 },
        value_size: args.value_size,
        keys: args.keys,
        connections: args.connections,
    };
    let rounds = args.repetitions.unwrap_or(if args.quick { 3 } else { 5 });
    check_room(&args.stage.dir, room(args, &settings, rounds), "--quick or a smaller --seconds need less")?;
    let sides = side::start(&args.stage, &args.against, args.nodes, Network::Loopback, "").await?;
    let mut run = Run { sides, settings, rounds, grid: Grid::default() };
    let measured = run.measure_all(args).await;

    let mut outcome = Grid::outcome("writes", &args.stage);
    outcome.setting("nodes", args.nodes);
    outcome.setting("value bytes", args.value_size);
    outcome.setting("keys", args.keys);
    outcome.setting("rounds", format!("{rounds} of {} s", run.settings.seconds));
    let mut names = Vec::new();
    for side in run.sides {
        names.push(side.name.clone());
        side.about.iter().for_each(|about| outcome.note(about));
        side.close().await;
    }
    match measured {
        Ok(()) => {}
        Err(error) if run.grid.all().next().is_none() => return Err(error),
        // The figures so far are still shown.
        Err(error) => {
            outcome.note(format!("LEFT OUT: the rest, after a failure: {error:#}"));
            outcome.fail(format!("{error:#}"));
        }
    }
    report(&run.grid, &names, &mut outcome);
    Ok(outcome)
}

impl Run {
    async fn measure_all(&mut self, args: &WritesArgs) -> Result<()> {
        let closed: Vec<Scenario> = args.clients.iter().copied().map(Scenario::closed).collect();
        self.measure(0, &closed).await?;
        let best: Vec<f64> = (0..self.sides.len()).filter_map(|side| best_rate(&self.grid, side)).collect();
        self.measure(closed.len(), &open_loops(args.rate, &best)).await
    }

    /// Measures all rounds of these scenarios, whose loads get the indexes from `first` on.
    ///
    /// A rival that cannot carry a load is left out of that load's later rounds. Only a failure of our cluster is an error.
    async fn measure(&mut self, first: usize, scenarios: &[Scenario]) -> Result<()> {
        for turn in turns::all(self.rounds, scenarios.len(), self.sides.len()) {
            let scenario = &scenarios[turn.load];
            let turn = Turn { load: first + turn.load, ..turn };
            if !takes_part(&self.grid, turn) || (turn.side > 0 && !scenario.is_common) {
                continue;
            }
            side::quiet(&self.sides).await;
            let side = &mut self.sides[turn.side];
            let point = scenario.point(&side.name, turn.side);
            let load = (Traffic::Writes, scenario.load);
            let Err(error) = self.grid.measure(turn, point, &side.bench, load, &self.settings).await else { continue };
            if turn.side == 0 {
                // A node that has ended explains more than the timeouts that follow from it.
                side.check()?;
                return Err(error);
            }
            self.grid.notes.push(format!("LEFT OUT from round {} on: {error:#}", turn.round + 1));
        }
        Ok(())
    }
}

/// Whether a side has made all earlier rounds of a load.
fn takes_part(grid: &Grid, turn: Turn) -> bool {
    grid.of(turn.load, turn.side).len() == turn.round as usize
}

/// The highest median rate of a side; `None` if it has carried no load.
fn best_rate(grid: &Grid, side: usize) -> Option<f64> {
    grid.side(side).filter_map(|(_, _, all)| Summary::median(all, |one| Some(one.throughput))).reduce(f64::max)
}

/// The open loop at the `given` rate, or else those that follow from the `best` rates of the clusters, ours first: one
/// that all clusters can carry, if there are several, and some for our cluster alone.
fn open_loops(given: Option<u64>, best: &[f64]) -> Vec<Scenario> {
    let open = |name, rate, is_common| Scenario { name, load: Load::Open { rate }, is_common };
    match (given, best) {
        (Some(0), _) | (None, []) => Vec::new(),
        (Some(rate), _) => vec![open(format!("put, {rate} a second"), rate, true)],
        (None, [ours, others @ ..]) => {
            let mut all = Vec::new();
            if let Some(slowest) = others.iter().copied().reduce(f64::min) {
                all.push(open("put, at a common rate".to_owned(), rounded(slowest.min(*ours) / 2.0), true));
            }
            for percent in PERCENT {
                let rate = rounded(ours * f64::from(percent) / 100.0);
                all.push(open(format!("put, at {percent} % of our best rate"), rate, false));
            }
            all
        }
    }
}

/// Rounds down to two significant digits, and to at least 1.
fn rounded(rate: f64) -> u64 {
    let rate = rate as u64;
    let unit = 10u64.pow(rate.checked_ilog10().unwrap_or(0).saturating_sub(1));
    (rate / unit * unit).max(1)
}

/// Writes the grid, and a short table for each rival. That of etcd comes first, since the README shows the first.
fn report(grid: &Grid, names: &[String], outcome: &mut Outcome) {
    let refused: u64 = grid.all().map(Repetition::refusals).sum();
    let failed: u64 = grid.all().map(Repetition::failures).sum();
    outcome.note(format!("refused writes: {refused}; failed writes: {failed}"));
    grid.write("clients, each with one write in flight", outcome);
    let mut rivals: Vec<(usize, &String)> = names.iter().enumerate().skip(1).collect();
    rivals.sort_by_key(|(_, name)| *name != ETCD);
    for (side, name) in rivals {
        let rows = grid.side(0).map(|(load, point, ours)| comparison::Row {
            load: &point.load,
            is_rate_given: point.is_rate_given,
            ours,
            theirs: grid.of(load, side),
        });
        outcome.summaries.push(comparison::table(name, rows));
    }
}

/// Most bytes that all clusters need on disk for the whole run.
fn room(args: &WritesArgs, settings: &Settings, rounds: u32) -> u64 {
    let loads = args.clients.len() + if args.rate == Some(0) { 0 } else { PERCENT.len() + 1 };
    let seconds = (settings.measured() + settings.warm_up()).as_secs_f64() * f64::from(rounds) * loads as f64;
    let value = args.value_size as u64;
    let node = room_of_node(seconds as u64, value, args.keys.saturating_mul(value));
    let of_rival = |rival: &Rival| if *rival == Rival::Etcd { room_of_member(seconds as u64, value) } else { node };
    args.nodes * (node + args.against.iter().map(of_rival).sum::<u64>())
}

/// Most bytes that one of our nodes needs on disk for `seconds` of writes. Long runs need no more, since it compacts
/// its log.
fn room_of_node(seconds: u64, value: u64, state: u64) -> u64 {
    let policy = SnapshotPolicy::default();
    // While a log or a database is compacted, it may take twice its size.
    let compacted = (policy.bytes + policy.keep_bytes).saturating_add(state).saturating_mul(2);
    (seconds * ASSUMED_RATE * (value + LOG_OVERHEAD)).min(compacted)
}

/// Most bytes that a member of etcd needs on disk for `seconds` of writes. It keeps all of them.
fn room_of_member(seconds: u64, value: u64) -> u64 {
    2 * seconds * (ASSUMED_RATE_OF_ETCD * (value + LOG_OVERHEAD)).min(ASSUMED_BYTES_OF_ETCD)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const NAMES: [&str; 3] = ["this build", "journal", ETCD];

    /// Two rounds of one client, with these rates of the sides. The host has disturbed etcd.
    fn grid(rates: [f64; 3]) -> Grid {
        let mut grid = Grid::default();
        for turn in turns::all(2, 1, NAMES.len()) {
            let mut found = Repetition { throughput: rates[turn.side], ..Repetition::default() };
            if turn.side == 2 {
                found.foreign_cpu = Some(0.5);
                found.errors = [("busy".into(), 7), ("unanswered".into(), 2)].into();
            }
            grid.add(turn, Scenario::closed(1).point(NAMES[turn.side], turn.side), found);
        }
        grid
    }

    /// A run beside the journal and etcd, in which our cluster has this rate.
    pub(crate) fn outcome(rate: f64) -> Outcome {
        let mut outcome = Grid::outcome("writes", &crate::trials::nowhere());
        report(&grid([rate, 400.0, 100.0]), &NAMES.map(str::to_owned), &mut outcome);
        outcome
    }

    #[test]
    fn each_rival_gets_a_table_and_etcd_comes_first() {
        let outcome = outcome(200.0);
        let expected = "| load | ours, op/s | etcd, op/s | ratio | ours, p99 | etcd, p99 |
|---|--:|--:|--:|--:|--:|
| put, 1 client | 200 | 100 | 2.00 (2.00 .. 2.00) | 0.00 ms | 0.00 ms |

| load | ours, op/s | journal, op/s | ratio | ours, p99 | journal, p99 |
|---|--:|--:|--:|--:|--:|
| put, 1 client | 200 | 400 | 0.50 (0.50 .. 0.50) | 0.00 ms | 0.00 ms |";
        assert_eq!(outcome.summaries.join("\n\n"), expected);
        let notes = [
            "refused writes: 14; failed writes: 4",
            "warning: in 2 of 6 repetitions the host and other programs had more than 5 % of the machine",
        ];
        assert_eq!(outcome.notes()[1..], notes);
    }

    #[test]
    fn a_side_that_has_missed_a_round_of_a_load_is_left_out_of_that_load_only() {
        let grid = grid([1.0; 3]);
        let takes_part = |round, load| takes_part(&grid, Turn { round, load, side: 1 });
        assert_eq!([takes_part(2, 0), takes_part(3, 0), takes_part(0, 1)], [true, false, true]);
    }

    #[test]
    fn rates_of_open_loops_are_round_and_follow_from_the_closed_ones() {
        assert_eq!([71_234.0, 19.4, 9.9, 0.5].map(rounded), [71_000, 19, 9, 1]);
        let open = |given, best: &[f64]| -> Vec<(Load, bool)> {
            open_loops(given, best).into_iter().map(|scenario| (scenario.load, scenario.is_common)).collect()
        };
        let ours = [12_000, 49_000, 86_000].map(|rate| (Load::Open { rate }, false));
        assert_eq!(open(None, &[123_456.0]), ours);
        let common = [(Load::Open { rate: 4000 }, true)];
        assert_eq!(open(None, &[123_456.0, 8123.0, 99_000.0]), [&common[..], &ours].concat());
        assert_eq!(open(Some(4000), &[123_456.0]), common);
        assert_eq!(open(Some(0), &[123_456.0]), []);
    }

    #[test]
    fn a_log_that_is_compacted_does_not_grow_with_the_time() {
        let state = 10_000 * 256;
        assert_eq!(room_of_node(1, 256, state), 50_000 * 320);
        let long = room_of_node(200, 256, state);
        assert_eq!(long, room_of_node(3600, 256, state));
        assert!(long < 1 << 30, "{long}");
        assert!(room_of_node(3600, 1 << 20, 10_000 << 20) > 10 << 30, "large values are a large state");
        assert!(3 * (long + room_of_member(200, 256)) < 6 << 30, "beside etcd");
        assert!(3 * room_of_member(30, 64 << 10) < 20 << 30, "beside etcd, with large values");
    }
}
