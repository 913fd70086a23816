//! Renders `docs/reference/alerts.md`.

use serde::Deserialize;
use testkit::reference::{check, read};

const SOURCE: &str = "xtask/dist/monitoring/alerts.yml";

#[derive(Deserialize)]
struct File {
    groups: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
struct Rule {
    alert: String,
    expr: String,
    r#for: Option<String>,
    labels: Labels,
    annotations: Annotations,
}

#[derive(Deserialize)]
struct Labels {
    severity: String,
}

#[derive(Deserialize)]
struct Annotations {
    description: String,
}

#[test]
fn the_page_of_the_alerts_is_up_to_date() {
    let file: File = serde_saphyr::from_str(&read(SOURCE)).unwrap();
    let sections: String = file.groups.iter().flat_map(|group| &group.rules).map(section).collect();
    let text = format!(
        "# Alerts\n\n\
         These are the rules in `alerts.yml`. [Monitoring](../server/monitoring.md#prometheus-and-grafana) says how to \
         load them.\n\n{sections}"
    );
    check("alerts.md", SOURCE, &text);
}

fn section(rule: &Rule) -> String {
    let Rule { alert, expr, r#for, labels: Labels { severity }, annotations } = rule;
    let delay = r#for.as_ref().map_or_default(|time| format!(" after {time}"));
    let description: Vec<_> = annotations.description.split(' ').map(linked).collect();
    format!("## {alert}\n\n**{severity}**{delay}: `{expr}`\n\n{}\n\n", description.join(" "))
}

/// Makes a link of a `word` that is the path of a page.
fn linked(word: &str) -> String {
    let page = word.strip_prefix("docs/").and_then(|rest| rest.split_once(".md"));
    page.map_or_else(|| word.to_owned(), |(page, punctuation)| format!("[{page}.md](../{page}.md){punctuation}"))
}
