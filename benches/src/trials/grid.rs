//! Closed loops of several kinds and numbers of clients, measured in turn: their table and their curves.

use anyhow::Result;

use super::outcome::Outcome;
use super::{Stage, repeat};
use crate::figures::Summary;
use crate::plot::{Axis, Series};
use crate::run::Bench;
use crate::scenario::{Load, Repetition, Settings, Traffic};
use crate::table::{self, COLUMNS, LEGEND};

/// What is measured for one row.
#[derive(PartialEq)]
pub(super) struct Point {
    pub(super) what: String,
    pub(super) clients: u32,
    /// Position in a curve that has a line for each number of clients. Without it, the curve is over the clients.
    pub(super) at: Option<u64>,
    /// What it is compared with, at the same number of clients.
    pub(super) beside: Option<String>,
}

/// The measurements so far.
pub(super) struct Grid {
    trial: &'static str,
    rows: Vec<(Point, Vec<Repetition>)>,
    /// Those of the last measurement.
    settings: Option<Settings>,
}

impl Grid {
    pub(super) fn new(trial: &'static str) -> Self {
        Grid { trial, rows: Vec::new(), settings: None }
    }

    /// Adds one repetition at `point`.
    pub(super) async fn measure(
        &mut self,
        point: Point,
        bench: &Bench,
        traffic: Traffic,
        settings: &Settings,
    ) -> Result<()> {
        let at = self.rows.iter().position(|(known, _)| *known == point).unwrap_or(self.rows.len());
        let round = self.rows.get(at).map_or(0, |(_, earlier)| earlier.len());
        let load = Load::Closed { clients: point.clients };
        let one = repeat(self.trial, bench, (traffic, load), settings, (round * 1000 + at) as u64).await?;
        eprintln!("{}: round {}, {}, {}: {:.0} op/s", self.trial, round + 1, point.what, load.name(), one.throughput);
        match self.rows.get_mut(at) {
            Some((_, earlier)) => earlier.push(one),
            None => self.rows.push((point, vec![one])),
        }
        self.settings = Some(settings.clone());
        Ok(())
    }

    /// The table and the curves. `title` is that of the first column.
    pub(super) fn report(&self, stage: &Stage, title: &str) -> Outcome {
        let is_compared = self.rows.iter().any(|(point, _)| point.beside.is_some());
        let ratio: &[&str] = if is_compared { &["compared with", "op/s, times (95 %)"] } else { &[] };
        let mut outcome = Outcome::new(self.trial, &stage.dir, &[&[title, "clients"][..], &COLUMNS, ratio].concat());
        if let Some(((_, rounds), settings)) = self.rows.first().zip(self.settings.as_ref()) {
            outcome.setting("rounds", format!("{} of {} s", rounds.len(), settings.seconds));
            let fixed = [("value bytes", settings.value_size as u64), ("keys", settings.keys)];
            // The number of keys also depends on the size of values.
            let fixed = fixed.into_iter().take_while(|(name, _)| *name != title);
            fixed.for_each(|(name, value)| outcome.setting(name, value));
        }
        for (Point { what, clients, beside, .. }, all) in &self.rows {
            let mut row = vec![what.clone(), clients.to_string()];
            row.extend(table::cells(all));
            let is_other = |other: &Point| Some(&other.what) == beside.as_ref() && other.clients == *clients;
            if let Some((other, theirs)) = self.rows.iter().find(|(other, _)| is_other(other)) {
                row.extend([other.what.clone(), table::ratio_of(all, theirs, |one| one.throughput)]);
            }
            outcome.row(row);
            outcome.samples.add_repetitions(&format!("{what}, {clients} clients"), all);
        }
        outcome.note(LEGEND);
        let label = if self.rows.iter().any(|(point, _)| point.at.is_some()) { title } else { "clients" };
        let axis = Axis::of(label, self.rows.iter().map(|(point, _)| (point.x(), point.x().to_string())));
        let mut chart = |title, unit, figure| outcome.chart(title, axis.clone(), Axis::log(unit), self.lines(figure));
        chart("throughput", "requests a second", |one| Some(one.throughput));
        chart("CPU time of all nodes", "microseconds a request", |one| one.node_cpu);
        chart("latency, p50", "microseconds", |one| Some(one.latency.p50));
        chart("latency, p99", "microseconds", |one| Some(one.latency.p99));
        outcome
    }

    fn lines(&self, figure: fn(&Repetition) -> Option<f64>) -> Vec<Series> {
        let mut lines: Vec<Series> = Vec::new();
        for (point, all) in &self.rows {
            let name = if point.at.is_some() { format!("clients: {}", point.clients) } else { point.what.clone() };
            let (median, color) = (Summary::median(all, figure).map(|median| (point.x(), median)), lines.len());
            match lines.iter_mut().find(|line| line.name == name) {
                Some(line) => line.points.extend(median),
                None => lines.push(Series { dashed: color % 2 == 1, ..Series::new(name, color, median) }),
            }
        }
        lines
    }
}

impl Point {
    fn x(&self) -> f64 {
        self.at.unwrap_or(self.clients.into()) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_compared_with_the_one_that_it_names_at_the_same_number_of_clients() {
        let mut grid = Grid::new("reads");
        for (what, clients, throughput) in [("writes", 1, 10.0), ("writes", 4, 100.0), ("reads", 4, 600.0)] {
            let point =
                Point { what: what.into(), clients, at: None, beside: (what == "reads").then(|| "writes".into()) };
            grid.rows.push((point, vec![Repetition { throughput, ..Repetition::default() }; 2]));
        }
        let text = grid.report(&crate::trials::nowhere(), "requests").render();
        assert!(text.contains("writes | 6.00 (6.00 .. 6.00) |") && text.matches(" .. ").count() == 1, "{text}");
        let lines = grid.lines(|one| Some(one.throughput));
        assert_eq!((lines.len(), &lines[0].points[..]), (2, &[(1.0, 10.0), (4.0, 100.0)][..]));
    }
}
