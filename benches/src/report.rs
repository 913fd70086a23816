//! The outcome of a whole run, as it is written to a file and read back for comparison.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
pub(crate) use xtask_cluster::flags::OURS;

use crate::baseline::{self, Run, Samples};
use crate::figures::{FIGURES, Summary};
use crate::machine::{self, Machine};
use crate::pgo;
use crate::scenario::{Load, Repetition, Settings};

/// Version of the file's format.
const FORMAT: u32 = 1;

/// Name of etcd in comparisons.
pub(crate) const ETCD: &str = "etcd";

/// A whole run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    format: u32,
    /// When it began: UTC, `YYYYMMDDThhmmssZ`.
    pub(crate) started: String,
    /// The source it was built from.
    pub(crate) commit: String,
    /// Where it ran.
    pub(crate) machine: Machine,
    /// Number of nodes.
    pub(crate) nodes: usize,
    /// Storage engine of the nodes' logs. Absent in older files.
    #[serde(default)]
    pub(crate) engine: Option<String>,
    /// What an acknowledged write survives, and who shares the machine.
    pub(crate) durability: String,
    /// How repetitions were made.
    pub(crate) settings: Settings,
    /// Scenarios of our cluster.
    pub(crate) scenarios: Vec<Scenario>,
    /// Other clusters, measured in turn with ours.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) others: Vec<Other>,
    /// Repetitions that were thrown away.
    pub(crate) rejected: Vec<Rejected>,
    /// Clusters that were left out of one scenario, or of the rest of the run, and why. Their earlier rounds are kept.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) dropped: Vec<Rejected>,
}

/// Another cluster, measured in the same run: its repetitions took turns with ours.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Other {
    /// Name in tables.
    pub(crate) name: String,
    /// What must be known of it to judge its figures.
    pub(crate) about: String,
    /// The same scenarios as ours.
    pub(crate) scenarios: Vec<Scenario>,
}

/// One scenario with all its repetitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Scenario {
    /// Its name.
    pub(crate) name: String,
    /// The load.
    pub(crate) load: Load,
    /// For an open loop that only our cluster has: its rate in percent of our best closed loop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    percent: Option<u32>,
    /// Median and extremes of each figure.
    #[serde(default)]
    pub(crate) summary: BTreeMap<String, Summary>,
    /// Every repetition, in order.
    pub(crate) repetitions: Vec<Repetition>,
}

/// A repetition whose figures are worthless.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Rejected {
    /// Of which scenario.
    pub(crate) scenario: String,
    /// Why.
    pub(crate) reason: String,
}

impl Scenario {
    pub(crate) fn new(load: Load) -> Self {
        Scenario { name: load.name(), load, percent: None, summary: BTreeMap::new(), repetitions: Vec::new() }
    }

    /// Identifies the same scenario in another run. The rate of an open loop is no part of it, since it follows from
    /// what was measured.
    pub(crate) fn key(&self) -> String {
        match (self.load, self.percent) {
            (Load::Closed { .. }, _) => self.name.clone(),
            (Load::Open { .. }, None) => "open".to_owned(),
            (Load::Open { .. }, Some(percent)) => format!("open, {percent} %"),
        }
    }

    /// Adds a repetition.
    pub(crate) fn push(&mut self, repetition: Repetition) {
        self.repetitions.push(repetition);
        let figures = FIGURES
            .iter()
            .filter_map(|figure| Some((figure.name.to_owned(), Summary::of_figure(figure, &self.repetitions)?)));
        self.summary = figures.collect();
    }
}

impl Report {
    /// A report without any measurement yet.
    pub(crate) fn new(machine: Machine, commit: String, nodes: usize, settings: Settings) -> Self {
        let majority = nodes / 2 + 1;
        let durability = format!(
            "acknowledged after fsync on {majority} of {nodes} nodes; QUIC with mutual TLS; {nodes} processes and the load generator on one machine"
        );
        Report {
            format: FORMAT,
            started: machine::now(),
            commit,
            machine,
            nodes,
            engine: None,
            durability,
            settings,
            scenarios: Vec::new(),
            others: Vec::new(),
            rejected: Vec::new(),
            dropped: Vec::new(),
        }
    }

    /// The names of all that is measured; the first is ours.
    pub(crate) fn targets(&self) -> Vec<&str> {
        std::iter::once(OURS).chain(self.others.iter().map(|other| other.name.as_str())).collect()
    }

    /// The scenarios of one of [`targets`](Report::targets).
    pub(crate) fn of(&self, target: usize) -> &[Scenario] {
        match target.checked_sub(1).and_then(|other| self.others.get(other)) {
            Some(other) => &other.scenarios,
            None => &self.scenarios,
        }
    }

    /// Like [`of`](Report::of), but mutable.
    pub(crate) fn of_mut(&mut self, target: usize) -> &mut Vec<Scenario> {
        match target.checked_sub(1).and_then(|other| self.others.get_mut(other)) {
            Some(other) => &mut other.scenarios,
            None => &mut self.scenarios,
        }
    }

    /// Adds a scenario for every target.
    pub(crate) fn add(&mut self, load: Load) {
        (0..=self.others.len()).for_each(|target| self.of_mut(target).push(Scenario::new(load)));
    }

    /// Adds an open loop for our cluster alone, at `percent` of its best closed loop. Scenarios for all targets must be
    /// added before, since each has the same index in all of them.
    pub(crate) fn add_for_ours(&mut self, rate: u64, percent: u32) {
        let scenario = Scenario::new(Load::Open { rate });
        let name = format!("{} ({percent} %)", scenario.name);
        self.scenarios.push(Scenario { name, percent: Some(percent), ..scenario });
    }

    /// Whether anything was measured of ours.
    pub(crate) fn has_figures(&self) -> bool {
        self.scenarios.iter().any(|scenario| !scenario.repetitions.is_empty())
    }

    /// Every scenario with the name of its target, ours before those of the others, scenario by scenario.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&str, &Scenario)> {
        let targets = self.targets();
        (0..self.scenarios.len()).flat_map(move |at| {
            targets
                .clone()
                .into_iter()
                .enumerate()
                .filter_map(move |(target, name)| Some((name, self.of(target).get(at)?)))
        })
    }

    /// Writes it into `dir`, as `<when it began>.json` or `<when it began>-pgo.json`, whole or not at all.
    pub(crate) fn save(&self, dir: &Path) -> Result<PathBuf> {
        let variant = if self.commit.ends_with(pgo::MARK) { format!("-{}", pgo::VARIANT) } else { String::new() };
        let path = dir.join(format!("{}{variant}.json", self.started));
        write(&path, &serde_json::to_string_pretty(self)?)?;
        Ok(path)
    }

    /// Reads the report of an earlier run.
    pub(crate) fn load(path: &Path) -> Result<Self> {
        let report: Report = load(path)?;
        let found = report.format;
        ensure!(found == FORMAT, "{} has format {found}; this program understands {FORMAT}", path.display());
        Ok(report)
    }

    /// The figures of our cluster beside those of an earlier run, as text.
    pub(crate) fn beside(&self, earlier: &Report) -> String {
        let [now, then] = [self, earlier].map(|report| {
            let mut samples = Samples::default();
            report.scenarios.iter().for_each(|one| samples.add_repetitions(&one.key(), &one.repetitions));
            let settings = [("nodes", report.nodes), ("value bytes", report.settings.value_size)];
            (&report.machine, settings.map(|(name, value)| (name.to_owned(), value.to_string())).into(), samples)
        });
        let [now, then] = [&now, &then].map(|(machine, settings, samples)| Run { machine, settings, samples });
        baseline::compare(&now, &then)
    }
}

/// Reads a JSON file with results.
pub(crate) fn load<T: DeserializeOwned>(path: &Path) -> Result<T> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_str(&text).with_context(|| format!("{} has no results of this kind", path.display()))
}

/// Writes a file whole or not at all. Creates its folder.
pub(crate) fn write(path: &Path, text: &str) -> Result<()> {
    let temporary = path.with_added_extension("tmp");
    let write = || {
        path.parent().into_iter().try_for_each(fs::create_dir_all)?;
        fs::write(&temporary, text)?;
        fs::rename(&temporary, path)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn report() -> Report {
        Report::new(Machine::default(), "abc".into(), 3, settings())
    }

    /// A closed loop with one repetition for each of the `rates`.
    pub(crate) fn scenario(clients: u32, rates: &[f64]) -> Scenario {
        let mut scenario = Scenario::new(Load::Closed { clients });
        rates.iter().for_each(|&throughput| scenario.push(Repetition { throughput, ..Repetition::default() }));
        scenario
    }

    fn settings() -> Settings {
        Settings {
            seconds: 1.0,
            warm_up_seconds: 0.1,
            repetitions: 2,
            value_size: 256,
            keys: 10,
            connections: 4,
            seed: 0,
        }
    }

    #[test]
    fn a_report_survives_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let mut report = Report::new(Machine::default(), "abc".into(), 3, settings());
        let mut scenario = Scenario::new(Load::Closed { clients: 16 });
        for throughput in [100.0, 120.0] {
            let errors = [("busy".to_owned(), 1)].into();
            scenario.push(Repetition { throughput, errors, fsyncs: Some(0.5), ..Repetition::default() });
        }
        report.scenarios.push(scenario);
        let path = report.save(&dir.path().join("new")).unwrap();
        let read = Report::load(&path).unwrap();
        assert_eq!(read.scenarios[0].repetitions, report.scenarios[0].repetitions);
        assert!((read.scenarios[0].summary["throughput"].median - 110.0).abs() < 1e-9);
        assert_eq!(read.scenarios[0].load, Load::Closed { clients: 16 });
        assert!(!read.scenarios[0].summary.contains_key("peer_bytes"), "unknown figures are left out");
        assert!(read.durability.contains("fsync on 2 of 3"), "{}", read.durability);
    }

    #[test]
    fn a_report_of_another_format_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let mut report = Report::new(Machine::default(), "abc".into(), 3, settings());
        report.format = FORMAT + 1;
        let path = report.save(dir.path()).unwrap();
        let error = Report::load(&path).unwrap_err().to_string();
        assert!(error.contains("has format 2"), "{error}");
        fs::write(&path, "{}").unwrap();
        assert!(Report::load(&path).is_err());
    }
}
