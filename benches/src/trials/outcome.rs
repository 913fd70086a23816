//! The outcome of a trial: a table, the targets and whether they were met, and a JSON file with every single value.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::Serialize;

use super::Timeline;
pub(super) use super::baseline::Better;
use super::baseline::{Baseline, Samples};
use crate::figures::{FIGURES, Figure};
use crate::goal::Goal;
pub(crate) use crate::goal::short;
use crate::machine::{self, Machine, timestamp};
use crate::pgo;
use crate::plot::{self, Axis, Chart, Series};
use crate::scenario::Repetition;
use crate::steal::Steal;
use crate::table::table;

/// Version of the JSON file's format.
const FORMAT: u32 = 1;

/// The outcome of a trial, as it is written to a file.
#[derive(Debug, Serialize)]
pub(crate) struct Outcome {
    format: u32,
    /// Which trial.
    trial: &'static str,
    /// Name in its files' names: that of the trial, and in what way it was unusual.
    #[serde(skip)]
    name: String,
    started: String,
    commit: String,
    machine: Machine,
    /// What the host of a virtual machine took from it during the trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    stolen_percent: Option<Steal>,
    /// How it was made.
    settings: BTreeMap<&'static str, String>,
    header: Vec<&'static str>,
    rows: Vec<Vec<String>>,
    /// Every value that went into the table.
    samples: BTreeMap<String, Samples>,
    /// Rates of acknowledged writes around events, step by step.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    timelines: Vec<Timeline>,
    /// Its curves.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    charts: Vec<Chart>,
    /// Names of pictures that were drawn already.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pictures: Vec<String>,
    /// The pictures themselves, as SVG.
    #[serde(skip)]
    drawn: Vec<String>,
    targets: Vec<Goal>,
    notes: Vec<String>,
}

impl Outcome {
    /// An empty outcome. The nodes' data lies in or below `dir`.
    pub(crate) fn new(trial: &'static str, dir: &Path, header: &[&'static str]) -> Self {
        Outcome {
            format: FORMAT,
            trial,
            name: trial.to_owned(),
            started: machine::now(),
            commit: machine::commit(),
            machine: Machine::find_out(dir),
            stolen_percent: None,
            settings: BTreeMap::new(),
            header: header.to_vec(),
            rows: Vec::new(),
            samples: BTreeMap::new(),
            timelines: Vec::new(),
            charts: Vec::new(),
            pictures: Vec::new(),
            drawn: Vec::new(),
            targets: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Sets when the trial began: most trials only create the outcome in the end.
    pub(super) fn began(&mut self, at: time::OffsetDateTime) {
        self.started = timestamp(at);
    }

    /// Sets what the host took from the machine during the trial, unless the trial has told that of its measured part.
    pub(super) fn lost_to_host(&mut self, steal: Option<Steal>) {
        self.stolen_percent = self.stolen_percent.or(steal);
    }

    /// Adds a setting with which the trial was made.
    pub(crate) fn setting(&mut self, name: &'static str, value: impl Into<String>) {
        self.settings.insert(name, value.into());
    }

    /// Marks a trial that was made in another way than usual. Its files get a name of their own, so that they do not
    /// replace those of the usual one.
    pub(crate) fn variant(&mut self, way: &str) {
        self.name = format!("{}-{way}", self.name);
    }

    /// Marks a trial whose nodes ran a profile-guided build.
    pub(super) fn profile_guided(&mut self) {
        self.commit += pgo::MARK;
        self.variant(pgo::VARIANT);
    }

    /// Processors of the machine.
    pub(crate) fn cores(&self) -> usize {
        self.machine.cores
    }

    /// Adds a row to the table.
    pub(crate) fn row(&mut self, cells: Vec<String>) {
        self.rows.push(cells);
    }

    /// Adds the values of a figure for the file. Without values there is no such figure.
    pub(super) fn samples(&mut self, name: impl Into<String>, better: Better, values: impl IntoIterator<Item = f64>) {
        let values: Vec<f64> = values.into_iter().collect();
        if !values.is_empty() {
            self.samples.insert(name.into(), Samples { values, better, is_course: false });
        }
    }

    /// Adds the values that a figure had one after the other during a single run, for the file.
    pub(super) fn course(&mut self, name: impl Into<String>, values: impl IntoIterator<Item = f64>) {
        let values = values.into_iter().collect();
        self.samples.insert(name.into(), Samples { values, better: Better::Neither, is_course: true });
    }

    /// Adds all figures of every repetition of a measurement, for the file.
    pub(crate) fn repetitions(&mut self, name: &str, all: &[Repetition]) {
        for &Figure { name: figure, unit, more_is_better, of } in FIGURES {
            // For the throughput the unit says it all.
            let what = if figure == "throughput" { unit.to_owned() } else { format!("{figure} {unit}") };
            let better = if more_is_better { Better::More } else { Better::Less };
            self.samples(format!("{name}, {what}"), better, all.iter().filter_map(of));
        }
    }

    /// Adds the rates of acknowledged writes around events.
    pub(crate) fn timeline(&mut self, timeline: Timeline) {
        self.timelines.push(timeline);
    }

    /// Adds a chart.
    pub(crate) fn chart(&mut self, title: impl Into<String>, x: Axis, y: Axis, series: Vec<Series>) {
        self.charts.push(Chart { title: title.into(), x, y, series });
    }

    /// Adds a picture that is no chart: an SVG with a name.
    pub(crate) fn picture_of(&mut self, name: impl Into<String>, svg: String) {
        self.pictures.push(name.into());
        self.drawn.push(svg);
    }

    /// Adds a target: `found` should be at most `limit`. The returned goal may be given a reason.
    pub(crate) fn at_most(&mut self, what: impl Into<String>, unit: &str, found: f64, limit: f64) -> &mut Goal {
        self.aim(Goal::at_most(what, unit, found, limit))
    }

    /// Adds a target: `found` should be at least `limit`.
    pub(crate) fn at_least(&mut self, what: impl Into<String>, unit: &str, found: f64, limit: f64) -> &mut Goal {
        self.aim(Goal::at_least(what, unit, found, limit))
    }

    /// Adds a promise: this must not happen, however slow the machine.
    pub(crate) fn never(&mut self, what: impl Into<String>, times: u64) -> &mut Goal {
        self.aim(Goal::never(what, times))
    }

    fn aim(&mut self, goal: Goal) -> &mut Goal {
        let at = self.targets.len();
        self.targets.push(goal);
        &mut self.targets[at]
    }

    /// Adds a remark. The same remark is only added once.
    pub(crate) fn note(&mut self, note: impl Into<String>) {
        let note = note.into();
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// The outcome as text.
    pub(crate) fn render(&self) -> String {
        let mut text = String::new();
        let _ = writeln!(text, "\nmachine   {}; commit {}", self.machine, self.commit);
        let settings: Vec<String> = self.settings.iter().map(|(name, value)| format!("{name} {value}")).collect();
        let _ = writeln!(text, "settings  {}\n", settings.join(", "));
        if !self.rows.is_empty() {
            let mut shown = table(&self.header);
            for row in &self.rows {
                shown.add_row(row);
            }
            let _ = writeln!(text, "{shown}\n");
        }
        for note in &self.notes {
            let _ = writeln!(text, "{note}");
        }
        for target in &self.targets {
            let _ = writeln!(text, "{target}");
        }
        if let Some(steal) = self.stolen_percent {
            let _ = writeln!(text, "{}{steal}", if steal.disturbs() { "warning: " } else { "" });
        }
        if let Some(warning) = machine::warning() {
            let _ = writeln!(text, "{warning}");
        }
        text
    }

    /// The figures of an earlier run beside those of this one, as text.
    pub(crate) fn beside(&self, earlier: &Baseline) -> String {
        earlier.compare(self.trial, &self.machine, &self.settings, &self.samples)
    }

    /// Writes it into `dir`, whole or not at all, as `<when it began>-<name>.json`.
    pub(crate) fn save(&self, dir: &Path) -> Result<PathBuf> {
        let path = dir.join(format!("{}-{}.json", self.started, self.name));
        let temporary = path.with_extension("json.tmp");
        let text = serde_json::to_string_pretty(self)? + "\n";
        let write = || {
            fs::create_dir_all(dir)?;
            fs::write(&temporary, text)?;
            fs::rename(&temporary, &path)
        };
        write().with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
    }

    /// Draws it beside its file, if there is something to draw; returns where.
    pub(crate) fn picture(&self, file: &Path) -> Result<Option<PathBuf>> {
        let settings: Vec<String> = self.settings.iter().map(|(name, value)| format!("{name} {value}")).collect();
        let footer = format!("{}; commit {}; {}", self.machine, self.commit, settings.join(", "));
        let Some(picture) = plot::of_trial(&self.timelines, &self.charts, &footer) else { return Ok(None) };
        let path = file.with_extension("svg");
        fs::write(&path, picture).with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Some(path))
    }

    /// Writes the pictures that were drawn already beside its file, as `<its name>-<theirs>.svg`; returns where.
    pub(crate) fn save_pictures(&self, file: &Path) -> Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for (name, svg) in self.pictures.iter().zip(&self.drawn) {
            let path = plot::beside(file, name);
            fs::write(&path, svg).with_context(|| format!("cannot write {}", path.display()))?;
            paths.push(path);
        }
        Ok(paths)
    }

    /// Fails when a promise was broken. Being slow is not a failure: that is for the reader to judge.
    pub(crate) fn verdict(&self) -> Result<()> {
        let broken: Vec<&str> =
            self.targets.iter().filter(|target| target.promise && !target.is_met()).map(|t| &*t.what).collect();
        if broken.is_empty() { Ok(()) } else { bail!("must never happen, and did: {}", broken.join(", ")) }
    }
}

/// Milliseconds.
pub(crate) fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Quantiles of a few values: each of them was there.
#[derive(Clone, Debug)]
pub(crate) struct Quantiles(Vec<f64>);

impl Quantiles {
    pub(crate) fn of(values: impl IntoIterator<Item = f64>) -> Self {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        Quantiles(values)
    }

    /// The smallest value that at least this share of all does not exceed; 0 when there are none.
    pub(crate) fn at(&self, share: f64) -> f64 {
        let rank = (share * self.0.len() as f64).ceil() as usize;
        self.0.get(rank.clamp(1, self.0.len().max(1)) - 1).copied().unwrap_or(0.0)
    }

    /// p50, p99 and the largest, as cells of a table.
    pub(crate) fn cells(&self) -> [String; 3] {
        [0.5, 0.99, 1.0].map(|share| short(self.at(share)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_is_one_of_the_values() {
        let quantiles = Quantiles::of((1..=100).rev().map(f64::from));
        assert_eq!([0.0, 0.5, 0.99, 1.0].map(|share| short(quantiles.at(share))), ["1", "50", "99", "100"]);
        let few = Quantiles::of([3.0, 1.0]);
        assert_eq!(few.cells(), ["1", "3", "3"]);
        assert_eq!(Quantiles::of([]).cells(), ["0", "0", "0"]);
    }

    #[test]
    fn a_missed_target_is_shown_and_only_a_broken_promise_is_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let mut outcome = Outcome::new("transfer", dir.path(), &["what", "ms"]);
        outcome.setting("clients", "64");
        outcome.row(vec!["pause".into(), "12".into()]);
        outcome.samples("pause_ms", Better::Less, [12.0]);
        outcome.at_most("pause p99", "ms", 12.0, 10.0);
        outcome.at_least("share", "%", 81.0, 80.0);
        outcome.never("failed writes", 0);
        assert!(outcome.verdict().is_ok());
        let text = outcome.render();
        assert!(text.contains("MISSED: pause p99: 12 ms, should be at most 10 ms"), "{text}");
        assert!(text.contains("met: share: 81 %") && text.contains("clients 64"), "{text}");
        [None, Some(Steal(30.0)), Some(Steal(3.0))].into_iter().for_each(|steal| outcome.lost_to_host(steal));
        assert!(outcome.render().contains("\nwarning: the host took 30.0 % of"), "{}", outcome.render());
        outcome.never("elections", 2);
        assert!(outcome.verdict().unwrap_err().to_string().contains("elections"));
        outcome.began(time::OffsetDateTime::UNIX_EPOCH);
        let path = outcome.save(&dir.path().join("out")).unwrap();
        assert!(path.ends_with("out/19700101T000000Z-transfer.json"), "{}", path.display());
        let json: serde_json::Value = serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap();
        assert_eq!((&json["trial"], &json["samples"]["pause_ms"][0]), (&"transfer".into(), &12.0.into()));
        assert_eq!(json["stolen_percent"], 30.0);
    }
}
