//! Comparison with the results of an earlier run, figure by figure (`--baseline`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::figures::{FIGURES, Summary};
use crate::machine::Machine;
use crate::ratio::Ratio;
use crate::scenario::Repetition;
use crate::table::{ratio, shown, table};

/// Every measured value of each figure, by the figure's name. JSON has `null` for what is no number.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Samples(BTreeMap<String, Vec<Option<f64>>>);

impl Samples {
    /// Adds values of a figure. Without values there is no such figure.
    pub(crate) fn add(&mut self, name: impl Into<String>, values: impl IntoIterator<Item = f64>) {
        let values: Vec<_> = values.into_iter().filter(|value| value.is_finite()).map(Some).collect();
        if !values.is_empty() {
            self.0.entry(name.into()).or_default().extend(values);
        }
    }

    /// Adds all figures of the repetitions of the measurement `name`.
    pub(crate) fn add_repetitions(&mut self, name: &str, all: &[Repetition]) {
        for figure in FIGURES {
            let what = if figure.name == "throughput" { String::new() } else { format!("{} ", figure.name) };
            self.add(format!("{name}, {what}{}", figure.unit), all.iter().filter_map(figure.of));
        }
    }

    /// The values of a figure.
    pub(crate) fn of(&self, name: &str) -> Vec<f64> {
        self.0.get(name).into_iter().flatten().flatten().copied().collect()
    }
}

/// What two runs are compared by.
pub(crate) struct Run<'a> {
    pub(crate) machine: &'a Machine,
    pub(crate) settings: &'a BTreeMap<String, String>,
    pub(crate) samples: &'a Samples,
}

/// The medians of every figure that both runs have, and their ratio. Warns of differences in machine and settings.
pub(crate) fn compare(now: &Run<'_>, then: &Run<'_>) -> String {
    let mut lines =
        vec!["\ncompared with the earlier run; a change is certain only if the interval excludes 1".to_owned()];
    if then.machine != now.machine {
        lines.push(format!("warning: another machine then: {}", then.machine));
    }
    for (name, value) in now.settings {
        let earlier = then.settings.get(name).map_or("unknown", String::as_str);
        if earlier != value {
            lines.push(format!("warning: {name}: {earlier} then, {value} now"));
        }
    }
    let mut table = table(&["figure", "then", "now", "now/then (95 %)"]);
    for name in now.samples.0.keys() {
        let values = [then, now].map(|run| run.samples.of(name));
        let [Some(before), Some(after)] = values.clone().map(Summary::of) else { continue };
        // Single values have a quotient, but no interval.
        let quotient = || shown(Some(after.median / before.median).filter(|times| times.is_finite()), 2);
        let times = Ratio::of(&values[1], &values[0]).map_or_else(quotient, |times| ratio(Some(times)));
        table.add_row([name.clone(), format!("{:.2}", before.median), format!("{:.2}", after.median), times]);
    }
    format!("{}\n\n{table}", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_of_an_earlier_run_stand_beside_the_new_ones() {
        let samples = |json| serde_json::from_str::<Samples>(json).unwrap();
        let (then, now) =
            (samples(r#"{"a": [5, 5], "b": [4, null]}"#), samples(r#"{"a": [10, 10], "b": [1], "c": [1]}"#));
        let (machine, settings) = (&Machine::default(), |value: &str| [("nodes".to_owned(), value.to_owned())].into());
        let text = compare(
            &Run { machine, settings: &settings("3"), samples: &now },
            &Run { machine, settings: &settings("5"), samples: &then },
        );
        assert!(text.contains("warning: nodes: 5 then, 3 now") && !text.contains("another machine"), "{text}");
        assert!(text.contains("10.00 | 2.00 (2.00 .. 2.00) |") && text.contains(" 0.25 |"), "{text}");
        assert!(!text.contains("| c "), "{text}");
    }
}
