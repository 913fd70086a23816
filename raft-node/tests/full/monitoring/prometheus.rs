//! The alert rules and the dashboard that the packages have.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};
use testkit::{Run as _, eventually};

use crate::{nodes, tool};

const RULES: &str = include_str!("../../../../xtask/dist/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../../xtask/dist/monitoring/dashboard.json");
const CASES: &str = concat!(include_str!("minutes.yml"), include_str!("hours.yml"));

fn promtool(arguments: &[&str]) {
    Command::new(tool("promtool")).args(arguments).current_dir(env!("CARGO_MANIFEST_DIR")).run().assert_code(0);
}

/// The words of `text` that begin with `prefix`.
fn names<'a>(text: &'a str, prefix: &str) -> BTreeSet<&'a str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with(prefix) && word.len() > prefix.len()).collect()
}

#[test]
fn each_alert_fires_when_it_should_and_no_other_does() {
    promtool(&["check", "rules", "--lint-fatal", "../xtask/dist/monitoring/alerts.yml"]);
    promtool(&["test", "rules", "tests/full/monitoring/minutes.yml", "tests/full/monitoring/hours.yml"]);
}

#[test]
fn each_alert_has_a_test() {
    let alerts: BTreeSet<_> = RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert_eq!(alerts, names(CASES, "Raft"));
    assert!(!alerts.is_empty());
}

#[test]
fn the_queries_of_the_dashboard_are_valid() {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] != "row");
    let queries = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    let rules = queries.enumerate().map(|(at, query)| {
        let query = query["expr"].as_str().unwrap().replace("$__rate_interval", "1m");
        assert!(query.contains("job=\"$job\""), "it mixes clusters: {query}");
        json!({ "record": format!("query_{at}"), "expr": query })
    });
    let rules: Vec<_> = rules.collect();
    assert_ne!(rules, [] as [serde_json::Value; 0]);
    let file = tempfile::NamedTempFile::new().unwrap();
    serde_json::to_writer(&file, &json!({ "groups": [{ "name": "dashboard", "rules": rules }] })).unwrap();
    promtool(&["check", "rules", file.path().to_str().unwrap()]);
}

#[tokio::test]
async fn a_leader_exports_every_metric_that_rules_and_dashboard_name() {
    let (_cluster, ports) = nodes::start();
    for text in [RULES, DASHBOARD] {
        let mut named = names(text, "raft_");
        // Only a `Replica` has it, whose own tests check it.
        named.remove("raft_agreed_time_offset_seconds");
        assert!(!named.is_empty());
        // Some exist only after the monitor's first look.
        eventually("all are exported", async || {
            let (_, metrics) = nodes::leader(&ports).await;
            let exported = metrics.lines().filter_map(|line| line.split([' ', '{']).next()).collect();
            let missing: Vec<_> = named.difference(&exported).collect();
            if missing.is_empty() { Ok(()) } else { Err(format!("{missing:?} are not in:\n{metrics}")) }
        })
        .await;
    }
}
