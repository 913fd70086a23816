//! Tables of figures, as Markdown.

use comfy_table::presets::ASCII_MARKDOWN;
use comfy_table::{CellAlignment, ContentArrangement, Table};

use crate::figures::Summary;
use crate::ratio::Ratio;
use crate::scenario::Repetition;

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
