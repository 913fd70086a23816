//! Comparison of a trial with an earlier run of it, figure by figure.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::figures::Summary;
use crate::machine::Machine;
use crate::ratio::Ratio;
use crate::table::{shown, table};

/// Which way a figure should go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Better {
    /// A rate.
    More,
    /// A time, or what something costs.
    Less,
    /// It says what was done, not how well.
    Neither,
}

/// All values of a figure. Only the values are written to the file.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(super) struct Samples {
    pub(super) values: Vec<f64>,
    #[serde(skip)]
    pub(super) better: Better,
    /// Whether the values follow each other within a single run. Then they say nothing about how another run would
    /// differ, and there is no verdict.
    #[serde(skip)]
    pub(super) is_course: bool,
}

/// The fields of an earlier trial's file that are needed for the comparison.
#[derive(Debug, Deserialize)]
pub(crate) struct Baseline {
    trial: String,
    started: String,
    commit: String,
    machine: Machine,
    settings: BTreeMap<String, String>,
    /// JSON has `null` for what is no number.
    samples: BTreeMap<String, Vec<Option<f64>>>,
}

impl Baseline {
    /// Reads the file of a trial.
    pub(super) fn load(path: &Path) -> Result<Self> {
        let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        serde_json::from_str(&text).with_context(|| format!("{} is no file of a trial", path.display()))
    }

    /// Medians then and now of every figure that both runs have, and whether it has become better.
    pub(super) fn compare(
        &self,
        trial: &str,
        machine: &Machine,
        settings: &BTreeMap<&str, String>,
        samples: &BTreeMap<String, Samples>,
    ) -> String {
        let Baseline { started, commit, .. } = self;
        let mut text = format!("\ncompared with {} of {started} (commit {commit})\n", self.trial);
        if self.trial != trial {
            text += "warning: that is another trial\n";
        }
        if self.machine != *machine {
            let _ = writeln!(text, "warning: another machine then: {}", self.machine);
        }
        for (name, value) in settings {
            let then = self.settings.get(*name).map_or("unknown", String::as_str);
            if then != value {
                let _ = writeln!(text, "warning: {name}: {then} then, {value} now");
            }
        }
        let mut table = table(&["figure", "then", "now", "now/then", "95 %", "verdict"]);
        let mut judged = 0;
        for (name, Samples { values, better, is_course }) in samples {
            let then: Vec<f64> = self.samples.get(name).into_iter().flatten().flatten().copied().collect();
            let now: Vec<f64> = values.iter().copied().filter(|value| value.is_finite()).collect();
            if !then.is_empty() && !now.is_empty() {
                let ratio = if *is_course { None } else { Ratio::of(&now, &then) };
                judged += usize::from(ratio.is_some());
                table.add_row(row(name, *better, ratio, &then, &now));
            }
        }
        let _ = writeln!(text, "{table}");
        if judged > 0 {
            let _ = writeln!(
                text,
                "of {judged} figures with a verdict, chance alone moves one in twenty out of the noise, and the machine may move all of them"
            );
        }
        text
    }
}

fn row(name: &str, better: Better, ratio: Option<Ratio>, then: &[f64], now: &[f64]) -> [String; 6] {
    let median = |values: &[f64]| Summary::of(values.iter().copied()).map(|summary| summary.median);
    let (before, after) = (median(then), median(now));
    // Single values have a quotient, but no interval that says how certain it is.
    let quotient = before.zip(after).filter(|(before, _)| *before > 0.0).map(|(before, after)| after / before);
    let verdict = match ratio {
        Some(ratio) => verdict(better, ratio),
        None if before == after => "the same",
        // Too few repetitions, or the course of a single one, or one of them was 0.
        None => "not known",
    };
    [
        name.to_owned(),
        shown(before, 2),
        shown(after, 2),
        shown(ratio.map(|ratio| ratio.guess).or(quotient), 3),
        ratio.map_or("-".to_owned(), |ratio| format!("{:.3} .. {:.3}", ratio.low, ratio.high)),
        verdict.to_owned(),
    ]
}

fn verdict(better: Better, ratio: Ratio) -> &'static str {
    match better {
        _ if !ratio.is_outside_noise() => "within the noise",
        Better::Neither => "CHANGED",
        Better::More if ratio.guess > 1.0 => "BETTER",
        Better::Less if ratio.guess < 1.0 => "BETTER",
        Better::More | Better::Less => "WORSE",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trials::outcome::Outcome;

    #[test]
    fn figures_of_an_earlier_run_stand_beside_the_new_ones() {
        let dir = tempfile::tempdir().unwrap();
        let run = |repetitions: &str, throughput: [f64; 3]| {
            let mut outcome = Outcome::new("payload", dir.path(), &["value"]);
            outcome.setting("repetitions", repetitions);
            outcome.samples("16 B, op/s", Better::More, throughput);
            outcome.samples("16 B, CPU", Better::Less, throughput);
            outcome.samples("times", Better::Neither, throughput);
            outcome.course("latencies", throughput);
            outcome.samples("p99 us", Better::Less, [throughput[0], f64::NAN]);
            outcome.samples("syncs", Better::Less, [0.0, 0.0]);
            outcome
        };
        let path = run("2", [100.0, 101.0, 99.0]).save(dir.path()).unwrap();
        let earlier = Baseline::load(&path).unwrap();
        let text = run("3", [200.0, 202.0, 198.0]).beside(&earlier);
        assert!(text.contains("warning: repetitions: 2 then, 3 now"), "{text}");
        assert!(text.contains("| 16 B, op/s | 100.00 | 200.00 |    2.000 |"), "{text}");
        for (figure, verdict) in [
            ("16 B, op/s", "BETTER"),
            ("16 B, CPU", "WORSE"),
            ("times", "CHANGED"),
            ("p99 us", "not known"),
            ("latencies", "not known"),
        ] {
            let is_judged = |line: &str| line.contains(figure) && line.contains("2.000") && line.contains(verdict);
            assert!(text.lines().any(is_judged), "{figure} is not {verdict}: {text}");
        }
        assert!(text.lines().any(|line| line.contains("syncs") && line.contains("the same")), "{text}");
        let other = Outcome::new("reads", dir.path(), &["requests"]).beside(&earlier);
        assert!(other.contains("that is another trial"), "{other}");
        assert!(!text.contains("another machine"), "{text}");
        let elsewhere = Baseline { machine: Machine::default(), ..earlier };
        assert!(run("2", [1.0; 3]).beside(&elsewhere).contains("warning: another machine then: 0 cores"));
        assert!(Baseline::load(dir.path()).is_err());
    }
}
