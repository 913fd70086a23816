//! The outcome of a trial: a table, what must never happen, plots, and a JSON file with every single value.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use comfy_table::Table;
use serde::{Deserialize, Serialize};

use crate::baseline::{self, Run, Samples};
use crate::files;
use crate::machine::{self, Machine};
use crate::meter::{self, Meter};
use crate::plot::{self, Axis, Chart, Picture, Series};
use crate::steal::Steal;
use crate::table::table;

/// Version of the JSON file's format.
const FORMAT: u32 = 1;

/// The outcome of a trial, as it is written to a file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    format: u32,
    /// The trial's name, and its variants.
    trial: String,
    pub(crate) started: String,
    pub(super) commit: String,
    pub(crate) machine: Machine,
    /// What the host of a virtual machine took from it during the trial.
    pub(crate) stolen_percent: Option<Steal>,
    settings: BTreeMap<String, String>,
    header: Vec<String>,
    rows: Vec<Vec<String>>,
    /// Short tables as Markdown, which the documentation shows instead of the whole table.
    #[serde(default)]
    pub(crate) summaries: Vec<String>,
    /// What the columns mean.
    #[serde(default)]
    legend: Option<String>,
    /// Every value that went into the table.
    pub(super) samples: Samples,
    #[serde(default)]
    notes: Vec<String>,
    /// Why the figures may say little about the build.
    #[serde(default)]
    warnings: Vec<String>,
    /// What fails the trial.
    #[serde(default)]
    failures: Vec<String>,
    #[serde(skip)]
    charts: Vec<Chart>,
    /// Pictures that are no charts.
    #[serde(skip)]
    pub(super) pictures: Vec<Picture>,
}

/// How a load has ended.
pub(super) struct Ending {
    /// Requests that stayed without an answer.
    pub(super) unanswered: u64,
    /// Why it ended early, if it did.
    pub(super) error: Option<anyhow::Error>,
    /// Elections since it began, if the nodes could tell.
    pub(super) elections: Result<u64>,
}

impl Outcome {
    /// An empty outcome. The nodes' data lies in or below `dir`.
    pub(crate) fn new(trial: &str, dir: &Path, header: &[&str]) -> Self {
        Outcome {
            format: FORMAT,
            trial: trial.to_owned(),
            started: machine::now(),
            commit: machine::commit(),
            machine: Machine::find_out(dir),
            header: header.iter().copied().map(str::to_owned).collect(),
            ..Outcome::default()
        }
    }

    /// Adds a setting with which the trial was made.
    pub(super) fn setting(&mut self, name: &str, value: impl std::fmt::Display) {
        self.settings.insert(name.to_owned(), value.to_string());
    }

    /// Marks a trial that measures something else than usual. Its files get a name of their own.
    pub(super) fn variant(&mut self, way: &str) {
        self.trial = format!("{}-{way}", self.trial);
    }

    /// Adds a row to the table.
    pub(crate) fn row(&mut self, cells: Vec<String>) {
        self.rows.push(cells);
    }

    /// Adds a chart.
    pub(super) fn chart(&mut self, title: &str, x: Axis, y: Axis, series: Vec<Series>) {
        self.charts.push(Chart { title: title.to_owned(), x, y, series });
    }

    /// Adds a remark.
    pub(super) fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }

    /// Adds a reason to doubt the figures.
    pub(super) fn warn(&mut self, warning: impl Into<String>) {
        self.warnings.push(warning.into());
    }

    /// Says what the columns of the table mean.
    pub(super) fn legend(&mut self, legend: &str) {
        self.legend = Some(legend.to_owned());
    }

    /// Makes the trial fail. Its figures are shown all the same.
    pub(super) fn fail(&mut self, why: String) {
        self.failures.push(why);
    }

    /// Shows how often something happened that must not, however slow the machine. Once is a failure.
    pub(super) fn never(&mut self, what: &str, times: u64) {
        self.note(format!("{what}: {times}"));
        if times > 0 {
            self.fail(format!("{what}: {times}"));
        }
    }

    /// Shows the failed and the refused `requests` of a load, and the elections. Refusals are no failure.
    pub(super) fn ending(&mut self, requests: &str, meter: &Meter, ending: Ending) {
        let errors = meter.errors();
        let refused = meter::refusals(&errors);
        self.never(&format!("failed {requests}"), errors.values().sum::<u64>() - refused + ending.unanswered);
        self.note(format!("refused {requests} (busy, or held back for that reason): {refused}"));
        match ending.elections {
            Ok(elections) => self.never("elections", elections),
            Err(error) => self.fail(format!("elections: unknown: {error:#}")),
        }
        if let Some(error) = ending.error {
            self.fail(format!("the load ended early: {error:#}"));
        }
    }

    /// The table of figures.
    pub(crate) fn table(&self) -> Table {
        let mut shown = table(&self.header);
        shown.add_rows(&self.rows);
        shown
    }

    /// The cells below this title of the table.
    #[cfg(test)]
    pub(super) fn column(&self, title: &str) -> Vec<&str> {
        let at = self.header.iter().position(|other| other == title);
        self.rows.iter().filter_map(|row| Some(row.get(at?)?.as_str())).collect()
    }

    /// How the figures were measured: the settings, and the remarks. One line each.
    pub(crate) fn method(&self) -> Vec<String> {
        let settings: Vec<String> = self.settings.iter().map(|(name, value)| format!("{name}: {value}")).collect();
        [&[settings.join("; ")], &self.notes[..]].concat()
    }

    /// Whether there is a reason to doubt the figures.
    pub(crate) fn is_noisy(&self) -> bool {
        !self.warnings.is_empty() || self.stolen_percent.is_some_and(Steal::disturbs)
    }

    /// What a reader must know to judge the figures, apart from the machine. One line each.
    pub(crate) fn notes(&self) -> Vec<String> {
        let mut notes = self.method();
        notes.extend(self.stolen_percent.map(|steal| steal.to_string()));
        notes.extend(self.warnings.iter().cloned());
        notes
    }

    /// The outcome as text.
    pub(super) fn render(&self) -> String {
        let mut lines = vec![format!("machine: {}", self.machine)];
        lines.extend(self.legend.clone());
        lines.extend(self.notes());
        let tables = [&[self.table().to_string()], &self.summaries[..]].concat();
        format!("\n{}\n\n{}", tables.join("\n\n"), lines.join("\n"))
    }

    /// The figures of an earlier run beside those of this one, as text.
    pub(crate) fn beside(&self, earlier: &Outcome) -> String {
        let [now, then] =
            [self, earlier].map(|Outcome { machine, settings, samples, .. }| Run { machine, settings, samples });
        let warning = if self.trial == earlier.trial { "" } else { "\nwarning: the earlier run is of another trial" };
        warning.to_owned() + &baseline::compare(&now, &then)
    }

    /// Writes it into `dir` as `<when it began>-<trial>.json`, and its pictures beside that. Returns their paths.
    pub(crate) fn save(&self, dir: &Path) -> Result<(PathBuf, Vec<PathBuf>)> {
        let stem = format!("{}-{}", self.started, self.trial);
        let path = dir.join(format!("{stem}.json"));
        files::write(&path, &serde_json::to_string_pretty(self)?)?;
        let mut pictures = plot::save(dir, &stem, &self.pictures)?;
        if !self.charts.is_empty() {
            pictures.extend(plot::save(dir, &self.started, &[(self.trial.clone(), plot::draw(&self.charts)?)])?);
        }
        Ok((path, pictures))
    }

    /// Fails if something happened that must not. Being slow is no failure.
    pub(super) fn verdict(&self) -> Result<()> {
        ensure!(self.failures.is_empty(), "the trial FAILED: {}", self.failures.join("; "));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_writes_elections_and_an_early_end_fail_a_trial_but_refusals_do_not() {
        let end = |kind, unanswered, elections, error: Option<&'static str>| {
            let (mut outcome, meter) = (Outcome::default(), Meter::new().unwrap());
            meter.error(kind, 7);
            outcome.ending("writes", &meter, Ending { unanswered, error: error.map(anyhow::Error::msg), elections });
            (outcome.render(), outcome.verdict().map_err(|error| error.to_string()))
        };
        let (text, verdict) = end(meter::BUSY, 0, Ok(0), None);
        assert!(text.contains("failed writes: 0\n") && text.ends_with("reason): 7\nelections: 0"), "{text}");
        assert_eq!(verdict, Ok(()));
        for ((_, verdict), why) in [
            (end("failed", 2, Ok(0), None), "failed writes: 9"),
            (end(meter::BUSY, 0, Ok(2), None), "elections: 2"),
            (end(meter::BUSY, 0, Err(anyhow::anyhow!("no leader")), None), "elections: unknown: no leader"),
            (end(meter::BUSY, 0, Ok(0), Some("closed")), "the load ended early: closed"),
        ] {
            assert_eq!(verdict, Err(format!("the trial FAILED: {why}")));
        }
    }
}
