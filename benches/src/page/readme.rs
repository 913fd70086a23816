//! The figures in the README: they stand between two comments, and come from the same files as the page.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::Trial;
use crate::report::{ETCD, Report, Scenario};
use crate::scenario::Load;

const BEGIN: &str = "<!-- figures: written by `cargo xtask bench page` -->";
const END: &str = "<!-- end of the figures -->";
/// Numbers of clients that are shown.
const CLIENTS: [u32; 3] = [1, 256, 1024];

/// Puts the figures of a run, and those of failover if there are any, between the comments of `path`.
pub(super) fn update(path: &Path, report: &Report, failover: Option<&Trial>) -> Result<()> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let figures = [Some(table(report)), failover.and_then(sentence)].into_iter().flatten().collect::<Vec<_>>();
    let text = replace(&text, &figures.join("\n"))
        .with_context(|| format!("{} has no place for figures: `{BEGIN}`, and after it `{END}`", path.display()))?;
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// `None` when the comments are not there.
fn replace(text: &str, figures: &str) -> Option<String> {
    let (before, rest) = text.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{BEGIN}\n\n{}\n\n{END}{after}", figures.trim()))
}

fn table(report: &Report) -> String {
    let peer = report.others.iter().find(|other| other.name == ETCD);
    let find = |all: &[Scenario], clients| {
        let found = all.iter().find(|one| one.load == Load::Closed { clients })?;
        let median = |figure: &str| Some(found.summary.get(figure)?.median);
        Some(format!(" {} | {} |", grouped(median("throughput")?), millis(median("p50")?)))
    };
    let mut text = "| clients | writes/s | p50 latency |".to_owned();
    text += if peer.is_some() { " etcd writes/s | etcd p50 latency |\n" } else { "\n" };
    text += if peer.is_some() { "|---:|---:|---:|---:|---:|\n" } else { "|---:|---:|---:|\n" };
    for clients in CLIENTS {
        let Some(ours) = find(&report.scenarios, clients) else { continue };
        let theirs = peer.map(|peer| find(&peer.scenarios, clients).unwrap_or_else(|| " - | - |".to_owned()));
        let _ = writeln!(text, "| {clients} |{ours}{}", theirs.unwrap_or_default());
    }
    let cores = report.machine.cores;
    // `about` begins with the peer's name and version.
    let beside = peer.and_then(|peer| peer.about.split(',').next()).filter(|named| !named.is_empty());
    let beside = beside.map(|named| format!(" beside {named}")).unwrap_or_default();
    let _ = writeln!(text, "\nMeasured{beside} on a machine with {cores} cores.");
    text
}

/// Sentence about failover with the default timeouts.
fn sentence(failover: &Trial) -> Option<String> {
    let row = failover.rows.iter().find(|row| row.first().is_some_and(|timeouts| timeouts == "default"))?;
    let seconds = |name: &str| {
        let at = failover.header.iter().position(|header| header == name)?;
        Some(format!("{:.2} s", row.get(at)?.parse::<f64>().ok()? / 1e3))
    };
    let (p50, p99) = (seconds("p50 ms")?, seconds("p99 ms")?);
    Some(format!("After `kill -9` of the leader, writes go on after {p50} (p50) and {p99} (p99)."))
}

/// A whole number in groups of three digits.
fn grouped(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(' ');
        }
        text.push(digit);
    }
    text
}

/// Formats microseconds as milliseconds, with two significant digits if below 100 ms.
fn millis(micros: f64) -> String {
    let millis = micros / 1e3;
    let digits = if millis < 1.0 { 2 } else { usize::from(millis < 10.0) };
    format!("{millis:.digits$} ms")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meter::Latency;
    use crate::report::Other;
    use crate::scenario::Repetition;

    fn scenario(clients: u32, throughput: f64, p50: f64) -> Scenario {
        let mut scenario = Scenario::new(Load::Closed { clients });
        let latency = Latency { p50, ..Latency::default() };
        scenario.push(Repetition { throughput, latency, ..Repetition::default() });
        scenario
    }

    #[test]
    fn figures_come_from_the_run_and_all_else_stays() {
        let mut report = crate::report::tests::report();
        report.scenarios = vec![scenario(1, 1809.4, 465.0), scenario(64, 5.0, 5.0), scenario(1024, 137_683.0, 6434.0)];
        assert!(
            table(&report).starts_with("| clients | writes/s | p50 latency |\n|---:|---:|---:|\n| 1 | 1 809 | 0.47")
        );
        let scenarios = vec![scenario(1, 1138.0, 842.0), scenario(1024, 12_743.0, 76_808.0)];
        report.others.push(Other { name: ETCD.into(), about: String::new(), scenarios });
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("README.md");
        fs::write(&path, format!("a\n\n{BEGIN}\nold\n{END}\n\nb\n")).unwrap();
        let header = ["timeouts", "times", "min ms", "p50 ms", "p99 ms"];
        let rows = [["lan", "9", "1", "2", "3"], ["default", "100", "400", "581", "812.3"]];
        let machine = serde_json::to_value(&report.machine).unwrap();
        let trial = serde_json::json!({"commit": "abc", "machine": machine, "header": header, "rows": rows});
        let trial: Trial = serde_json::from_value(trial).unwrap();
        // Twice, since the comments have to stay.
        update(&path, &report, None).unwrap();
        update(&path, &report, Some(&trial)).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.contains("| 1024 | 137 683 | 6.4 ms | 12 743 | 77 ms |\n"), "{text}");
        assert!(text.contains("writes go on after 0.58 s (p50) and 0.81 s (p99).\n\n<!-- end"), "{text}");
        assert!(text.starts_with("a\n\n<!-- fig") && text.ends_with("figures -->\n\nb\n"), "{text}");
        assert!(!text.contains("old"), "{text}");
        fs::write(&path, "a").unwrap();
        assert!(update(&path, &report, None).is_err());
    }
}
