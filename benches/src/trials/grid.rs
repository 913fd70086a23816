//! The table of all trials that measure rates and latencies: a row for each side of each load, and curves.

use std::collections::BTreeMap;

use anyhow::Result;

use super::outcome::Outcome;
use super::{Stage, attempt};
use crate::figures::Summary;
use crate::plot::{Axis, Series};
use crate::run::Bench;
use crate::scenario::{Load, Repetition, Settings, Traffic};
use crate::steal::DISTURBED;
use crate::table::{self, COLUMNS, LEGEND};
use crate::turns::Turn;

/// What is measured for one row.
#[derive(Default)]
pub(super) struct Point {
    /// Name of the side.
    pub(super) side: String,
    /// Name of the load.
    pub(super) load: String,
    /// Position in the curves, which have a line for each side.
    pub(super) at: Option<u64>,
    /// The sides whose figures this row divides: the first by the second.
    pub(super) ratio: Option<(usize, usize)>,
    /// The load sets the rate, so a ratio of the rates would say nothing.
    pub(super) is_rate_given: bool,
}

impl Point {
    /// A closed loop, in a curve over the number of clients.
    pub(super) fn closed(side: &str, clients: u32) -> Point {
        Point { side: side.to_owned(), load: clients_name(clients), at: Some(clients.into()), ..Point::default() }
    }

    pub(super) fn name(&self) -> String {
        format!("{}, {}", self.load, self.side)
    }
}

pub(super) fn clients_name(clients: u32) -> String {
    if clients == 1 { "1 client".to_owned() } else { format!("{clients} clients") }
}

/// The measurements so far.
#[derive(Default)]
pub(super) struct Grid {
    /// By load and side.
    rows: BTreeMap<(usize, usize), (Point, Vec<Repetition>)>,
    /// What has disturbed the measurements, one line each.
    pub(super) notes: Vec<String>,
}

impl Grid {
    /// An empty outcome with the columns of a grid.
    pub(super) fn outcome(trial: &str, stage: &Stage) -> Outcome {
        let header = [&["load", "side"][..], &COLUMNS, &["ratio", "of op/s (95 %)", "of p50 (95 %)"]].concat();
        Outcome::new(trial, &stage.dir, &header)
    }

    /// Makes the repetition of a turn, and adds it.
    pub(super) async fn measure(
        &mut self,
        turn: Turn,
        point: Point,
        bench: &Bench,
        (traffic, load): (Traffic, Load),
        settings: &Settings,
    ) -> Result<()> {
        // All sides get the same keys and values.
        let number = u64::from(turn.round) * 1000 + turn.load as u64;
        let measure = async || bench.repetition(traffic, load, settings, number).await;
        let found = attempt(&point.name(), &mut self.notes, measure).await?;
        self.add(turn, point, found);
        Ok(())
    }

    /// Adds the repetition of a turn.
    pub(super) fn add(&mut self, turn: Turn, point: Point, found: Repetition) {
        let Repetition { throughput, latency, .. } = &found;
        let round = turn.round + 1;
        let name = point.name();
        eprintln!("round {round}: {name}: {throughput:.0} op/s, p50 {:.0} us, p99 {:.0} us", latency.p50, latency.p99);
        self.rows.entry((turn.load, turn.side)).or_insert((point, Vec::new())).1.push(found);
    }

    /// The repetitions of one side of a load.
    pub(super) fn of(&self, load: usize, side: usize) -> &[Repetition] {
        self.rows.get(&(load, side)).map_or(&[], |(_, all)| all)
    }

    /// The rows of one side, each with the index of its load.
    pub(super) fn side(&self, side: usize) -> impl Iterator<Item = (usize, &Point, &[Repetition])> {
        let rows = self.rows.iter().filter(move |((_, other), _)| *other == side);
        rows.map(|((load, _), (point, all))| (*load, point, all.as_slice()))
    }

    /// The repetitions of all rows.
    pub(super) fn all(&self) -> impl Iterator<Item = &Repetition> {
        self.rows.values().flat_map(|(_, all)| all)
    }

    /// Puts the table, the notes and the curves into an [outcome](Self::outcome). `x` is the label of the curves' axis.
    pub(super) fn write(&self, x: &str, outcome: &mut Outcome) {
        for (&(load, _), (point, all)) in &self.rows {
            let mut row = vec![point.load.clone(), point.side.clone()];
            row.extend(table::cells(all));
            row.extend(self.ratios(load, point).unwrap_or_default());
            outcome.row(row);
            outcome.samples.add_repetitions(&point.name(), all);
        }
        outcome.legend(LEGEND);
        self.notes.iter().for_each(|note| outcome.note(note));
        let disturbed = self.all().filter(|one| one.foreign_cpu.is_some_and(|share| share > DISTURBED)).count();
        if disturbed > 0 {
            outcome.warn(format!(
                "warning: in {disturbed} of {} repetitions the host and other programs had more than {:.0} % of the machine",
                self.all().count(),
                DISTURBED * 100.0
            ));
        }
        let ticks: Vec<_> = self.rows.values().filter_map(|(point, _)| point.at).collect();
        if ticks.is_empty() {
            return;
        }
        let axis = Axis::of(x, ticks.into_iter().map(|at| (at as f64, at.to_string())));
        let mut chart = |title, unit, figure| outcome.chart(title, axis.clone(), Axis::log(unit), self.lines(figure));
        chart("throughput", "requests a second", |one| Some(one.throughput));
        chart("CPU time of all nodes", "microseconds a request", |one| one.node_cpu);
        chart("latency, p50", "microseconds", |one| Some(one.latency.p50));
        chart("latency, p99", "microseconds", |one| Some(one.latency.p99));
    }

    /// The last cells of a row, if it compares two sides that were both measured.
    fn ratios(&self, load: usize, point: &Point) -> Option<[String; 3]> {
        let (first, second) = point.ratio?;
        let (above, dividends) = self.rows.get(&(load, first))?;
        let (below, divisors) = self.rows.get(&(load, second))?;
        let times = |figure| table::ratio_of(dividends, divisors, figure);
        let rates = if point.is_rate_given { table::ratio(None) } else { times(|one| one.throughput) };
        Some([format!("{} / {}", above.side, below.side), rates, times(|one| one.latency.p50)])
    }

    fn lines(&self, figure: fn(&Repetition) -> Option<f64>) -> Vec<Series> {
        let mut lines: Vec<Series> = Vec::new();
        for (point, all) in self.rows.values() {
            let Some(at) = point.at else { continue };
            let median = Summary::median(all, figure).map(|median| (at as f64, median));
            let color = lines.len();
            match lines.iter_mut().find(|line| line.name == point.side) {
                Some(line) => line.points.extend(median),
                None => lines.push(Series { dashed: color % 2 == 1, ..Series::new(&point.side, color, median) }),
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(grid: &mut Grid, (load, side): (usize, usize), clients: u32, rates: &[f64]) {
        for &throughput in rates {
            let point = Point::closed(["writes", "reads"][side], clients);
            let point = Point { ratio: (side > 0).then_some((side, 0)), ..point };
            let errors = [("busy".into(), 7), ("unanswered".into(), 2)].into();
            grid.add(Turn { round: 0, load, side }, point, Repetition { errors, throughput, ..Repetition::default() });
        }
    }

    fn written(grid: &Grid) -> Outcome {
        let mut outcome = Grid::outcome("reads", &crate::trials::nowhere());
        grid.write("clients", &mut outcome);
        outcome
    }

    #[test]
    fn sides_are_compared_under_the_same_load_over_the_rounds_that_both_have_made() {
        let mut grid = Grid::default();
        add(&mut grid, (1, 1), 4, &[600.0, 1200.0, 1.0]);
        add(&mut grid, (1, 0), 4, &[100.0, 200.0]);
        add(&mut grid, (0, 0), 1, &[10.0, 10.0]);
        let outcome = written(&grid);
        assert_eq!(outcome.column("side"), ["writes", "writes", "reads"]);
        assert_eq!(outcome.column("ratio"), ["", "", "reads / writes"]);
        assert_eq!(outcome.column("of op/s (95 %)")[2], "6.00 (6.00 .. 6.00)");
        let lines = grid.lines(|one| Some(one.throughput));
        assert_eq!((lines.len(), &lines[0].points[..]), (2, &[(1.0, 10.0), (4.0, 150.0)][..]));
    }

    #[test]
    fn refusals_are_counted_apart_from_failures() {
        let mut grid = Grid::default();
        add(&mut grid, (0, 0), 16, &[1000.0, 1100.0, 900.0]);
        let outcome = written(&grid);
        let row = ["load", "op/s", "±%", "refused", "failed"].map(|title| outcome.column(title)[0]);
        assert_eq!(row, ["16 clients", "1000", "10", "21", "6"]);
    }
}
