//! Tables of figures, as Markdown.

use comfy_table::presets::ASCII_MARKDOWN;
use comfy_table::{CellAlignment, ContentArrangement, Table};

use crate::figures::Summary;
use crate::ratio::Ratio;
use crate::report::{Report, Scenario};
use crate::scenario::{Load, Repetition};
use crate::steal::DISTURBED;

/// Titles of the [`cells`] of a measurement.
pub(crate) const COLUMNS: [&str; 10] =
    ["op/s", "±%", "p50 us", "p99 us", "p99.9 us", "CPU us/op", "fsyncs/op", "RSS MB", "refused", "failed"];
/// What [`COLUMNS`] mean.
pub(crate) const LEGEND: &str = "medians; ±: half the range; CPU, fsyncs, RSS: of all nodes; refused, failed: sums";

/// The figures of a measurement over its repetitions.
pub(crate) fn cells(all: &[Repetition]) -> [String; COLUMNS.len()] {
    let median = |figure: fn(&Repetition) -> Option<f64>, digits| shown(Summary::median(all, figure), digits);
    [
        median(|one| Some(one.throughput), 0),
        shown(Summary::of(all.iter().map(|one| one.throughput)).map(|summary| summary.spread()), 0),
        median(|one| Some(one.latency.p50), 0),
        median(|one| Some(one.latency.p99), 0),
        median(|one| Some(one.latency.p999), 0),
        median(|one| one.node_cpu, 1),
        median(|one| one.fsyncs, 3),
        median(|one| Some(one.resident? as f64 / 1e6), 0),
        all.iter().map(Repetition::refusals).sum::<u64>().to_string(),
        all.iter().map(Repetition::failures).sum::<u64>().to_string(),
    ]
}

/// A cell with a figure of `ours` divided by that of `theirs`, over the rounds that both have made.
pub(crate) fn ratio_of(ours: &[Repetition], theirs: &[Repetition], figure: fn(&Repetition) -> f64) -> String {
    let pairs = ours.iter().zip(theirs).map(|(ours, theirs)| (figure(ours), figure(theirs)));
    let (ours, theirs): (Vec<f64>, Vec<f64>) = pairs.unzip();
    ratio(Ratio::of_pairs(&ours, &theirs))
}

/// A ratio with its 95 % interval, or a dash.
pub(crate) fn ratio(ratio: Option<Ratio>) -> String {
    ratio.map_or("-".to_owned(), |Ratio { guess, low, high }| format!("{guess:.2} ({low:.2} .. {high:.2})"))
}

/// A number, or a dash when it is not known.
pub(crate) fn shown(value: Option<f64>, digits: usize) -> String {
    value.map_or("-".to_owned(), |value| format!("{value:.digits$}"))
}

/// A number without decimals if it is whole or at least 100, otherwise with two.
pub(crate) fn short(value: f64) -> String {
    let is_whole = (value - value.round()).abs() < 1e-9;
    let digits = if is_whole || value.abs() >= 100.0 { 0 } else { 2 };
    format!("{value:.digits$}")
}

/// An empty table with this header. Only the first column is left-aligned.
pub(crate) fn table(header: &[impl AsRef<str>]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().map(AsRef::as_ref));
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

/// The table of a run. The row of another cluster also has our figures divided by its own.
pub(crate) fn of_report(report: &Report) -> Table {
    let ratios: &[&str] = if report.others.is_empty() { &[] } else { &["our op/s, times", "our p50, times"] };
    let mut table = table(&[&["load", "cluster"][..], &COLUMNS, ratios].concat());
    for (at, ours) in report.scenarios.iter().enumerate() {
        for (target, name) in report.targets().into_iter().enumerate() {
            let Some(Scenario { repetitions, .. }) = report.of(target).get(at) else { continue };
            let mut row = vec![ours.name.clone(), name.to_owned()];
            row.extend(cells(repetitions));
            if target > 0 {
                let times = |figure| ratio_of(&ours.repetitions, repetitions, figure);
                // The rate of an open loop is given, not found.
                let is_closed = matches!(ours.load, Load::Closed { .. });
                row.push(if is_closed { times(|one| one.throughput) } else { ratio(None) });
                row.push(times(|one| one.latency.p50));
            }
            table.add_row(row);
        }
    }
    table
}

/// What a reader must know to judge the table of a run, one line each.
pub(crate) fn notes(report: &Report) -> Vec<String> {
    let (settings, engine) = (&report.settings, report.engine.as_deref().unwrap_or("unknown"));
    let mut notes = vec![
        format!("machine: {}", report.machine),
        format!("this build: {}; engine of the log: {engine}", report.durability),
    ];
    notes.extend(report.others.iter().map(|other| format!("{}: {}", other.name, other.about)));
    notes.push(format!(
        "{} B values, {} keys, up to {} connections, {} rounds of {} s; {LEGEND}",
        settings.value_size, settings.keys, settings.connections, settings.repetitions, settings.seconds,
    ));
    if !report.others.is_empty() {
        notes.push("times: this build's figure divided by the other cluster's, with the 95 % interval".to_owned());
    }
    notes.extend(warnings(report));
    notes
}

/// What has disturbed a run, one line each.
pub(crate) fn warnings(report: &Report) -> Vec<String> {
    let mut notes = Vec::new();
    notes.extend(report.rejected.iter().map(|one| format!("rejected and repeated: {}: {}", one.scenario, one.reason)));
    notes.extend(report.dropped.iter().map(|one| format!("LEFT OUT: {}: {}", one.scenario, one.reason)));
    let all = || report.rows().flat_map(|(_, scenario)| &scenario.repetitions);
    let disturbed = all().filter(|one| one.foreign_cpu.is_some_and(|share| share > DISTURBED)).count();
    if disturbed > 0 {
        let (all, percent) = (all().count(), DISTURBED * 100.0);
        notes.push(format!(
            "warning: in {disturbed} of {all} repetitions the host and other programs had more than {percent:.0} % of the machine"
        ));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Other;
    use crate::report::tests::{report, scenario};

    fn row(report: &Report, at: usize) -> Vec<String> {
        let text = of_report(report).to_string();
        text.lines().nth(2 + at).unwrap().split('|').skip(1).map(|cell| cell.trim().to_owned()).collect()
    }

    #[test]
    fn refusals_are_counted_apart_from_failures() {
        let mut report = report();
        report.scenarios = vec![scenario(16, &[1000.0, 1100.0, 900.0])];
        report.scenarios[0].repetitions[1].errors = [("busy".into(), 7), ("unanswered".into(), 2)].into();
        let row = row(&report, 0);
        assert_eq!(row[..4], ["closed, 16 clients", "this build", "1000", "10"]);
        assert_eq!(row[10..12], ["7", "2"]);
    }

    #[test]
    fn another_cluster_is_compared_over_the_rounds_that_both_have_made() {
        let mut report = report();
        report.scenarios = vec![scenario(16, &[200.0, 400.0, 1.0])];
        let scenarios = vec![scenario(16, &[100.0, 200.0])];
        report.others.push(Other { name: "old".into(), about: String::new(), scenarios });
        assert_eq!([&row(&report, 1)[1], &row(&report, 1)[12]], ["old", "2.00 (2.00 .. 2.00)"]);
    }
}
