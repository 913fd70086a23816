//! The page's markup. `html!` escapes every value, and [`plain`] makes control characters visible.

use std::time::{Duration, SystemTime};

use maud::{DOCTYPE, Html, html};
use raft_core::NodeId;
use raft_node_api::facts::Facts;
use raft_node_api::facts::names::{STORE_BYTES, STORE_KEYS, STORE_QUOTA};
use raft_node_api::protocol::NodeStatus;

use super::problems::{self, Problem, Severity};
use super::recent::{Chart, WINDOW};
use super::survey::Survey;
use super::words;
use crate::monitoring::names::in_etcds_words;
use crate::monitoring::text::{lag, one_line as plain, size};

/// The query of a page that does not refresh itself.
pub(super) const PAUSED: &str = "paused";
const REFRESH_SECONDS: u32 = 5;
/// The last second of the year 9999. Later times cannot be formatted.
const LATEST: u64 = 253_402_300_799;

/// What is around the content of a page.
pub(super) struct Frame<'a> {
    pub(super) cluster: &'a str,
    pub(super) id: NodeId,
    /// In seconds since 1970.
    pub(super) now: u64,
    pub(super) is_paused: bool,
}

impl Frame<'_> {
    pub(super) fn of_cluster(&self, survey: &Survey, charts: &[Chart]) -> String {
        let problems = problems::find(survey, self.now);
        let worst = problems.first().map(|problem| problem.severity);
        let verdict = match (survey.leader(), worst) {
            (None, _) if survey.own.members.is_empty() => "Not in a cluster yet",
            (None, _) => "No leader",
            (_, None) => "Healthy",
            (_, Some(Severity::Warning)) => "Needs attention",
            (_, Some(Severity::Critical)) => "Needs action now",
        };
        let content = html! {
            section #verdict .(class(worst)) {
                h1 { (verdict) }
                p { (summary(survey)) }
                @if let Some(it) = &survey.shards {
                    p { "Shards: " (it.shards) ". This node runs " (it.copies) ", and leads " (it.leaders) "." }
                }
            }
            @if !problems.is_empty() {
                h2 { "What is wrong" }
                ul #problems {
                    @for problem in &problems {
                        li .(class(Some(problem.severity))) {
                            p .what { (prose(&problem.what)) }
                            p { (prose(&problem.remedy)) }
                        }
                    }
                }
            }
            h2 { "Members" }
            div .members {
                @for (id, answer) in survey.nodes() { (self.member(survey, id, answer, &problems)) }
            }
            h2 { "Node " (self.id) " in the last " (WINDOW.as_secs() / 60) " minutes" }
            div .charts { @for it in charts { (chart(it)) } }
        };
        let page = self.around(verdict, &content);
        if !survey.advice.has_hashed_ids() {
            return page;
        }
        let members = survey.statuses().chain([&survey.own]).flat_map(|status| &status.members);
        let names = members.map(|(id, member)| (*id, member.name.clone()));
        in_etcds_words(&page, &[(self.id, String::new())].into_iter().chain(names).collect())
    }

    pub(super) fn without_status(&self, why: &str) -> String {
        let content = html! {
            section #verdict .warning {
                h1 { "Not ready" }
                p { (prose(&format!("Node {} cannot tell how the cluster is, because {why}.", self.id))) }
                p { "The page of another node may." }
            }
        };
        self.around("Not ready", &content)
    }

    fn around(&self, verdict: &str, content: &Html) -> String {
        let time =
            humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + Duration::from_secs(self.now.min(LATEST)));
        let page = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    @if !self.is_paused { meta http-equiv="refresh" content=(REFRESH_SECONDS); }
                    title { (verdict) " · " (plain(self.cluster)) " · node " (self.id) }
                    style { (Html::from_already_escaped_const(include_str!("style.css"))) }
                }
                body {
                    header {
                        p { "Cluster " strong { (plain(self.cluster)) } ", as node " (self.id) " sees it" }
                        p .faint {
                            time { (time.to_string().replace('T', " ").replace('Z', " UTC")) } " · "
                            @if self.is_paused {
                                "paused · " a href="./" { "resume" }
                            } @else {
                                "every " (REFRESH_SECONDS) " s · " a href={ "?" (PAUSED) } { "pause" }
                            }
                        }
                    }
                    main { (content) }
                    footer .faint {
                        "raft-node " (env!("CARGO_PKG_VERSION")) " · "
                        a href="metrics" { "metrics" } " · " a href="health" { "health" }
                    }
                }
            }
        };
        page.into_string()
    }

    fn member(&self, survey: &Survey, id: NodeId, answer: Result<&NodeStatus, &String>, all: &[Problem]) -> Html {
        let member = survey.own.members.get(&id);
        // A hashed id gets its name when the page is finished.
        let name = member.map(|member| &member.name).filter(|_| !survey.advice.has_hashed_ids());
        let worst = all.iter().find(|problem| problem.node == Some(id)).map(|problem| problem.severity);
        let is_leader = survey.leader() == Some(id);
        let role = answer.map_or("no answer", |status| &status.role);
        let vote = member.map_or("no member", |member| match &*member.role {
            "incoming" => "becomes a voter",
            "outgoing" => "gives up its vote",
            other => other,
        });
        html! {
            article #{ "node-" (id) } .(class(worst)) .absent[answer.is_err()] {
                div .head {
                    h3 { "Node " (id) @if let Some(name) = name { " " span .name { (plain(name)) } } }
                    span .role .leads[is_leader] { (plain(role)) }
                }
                p .faint {
                    @if let Some(member) = member { (plain(&member.address)) " · " }
                    (plain(vote))
                    @if id == self.id { " · this node" }
                }
                dl {
                    @if let Some(leader) = survey.of_leader().filter(|leader| leader.lags.contains_key(&id)) {
                        (row("Lag", &lag(leader, id)))
                    } @else if is_leader {
                        (row("Lag", "none: it leads"))
                    }
                    @match answer {
                        Ok(status) => (self.details(status)),
                        Err(why) => (row("Error", why)),
                    }
                }
            }
        }
    }

    fn details(&self, status: &NodeStatus) -> Html {
        let applied = status.applied_index;
        html! {
            (row("Applied", &format!("entry {applied} of {}", status.last_index.max(applied))))
            @for it in status.snapshots.iter().filter(|transfer| !transfer.outgoing) {
                (row("Snapshot", &format!("{} received from node {}", size(it.bytes), it.peer)))
            }
            @if let Some(store) = store(status) { (row("Store", &store)) }
            @if let Some((usage, used)) = words::disk(status).map(words::disk_usage) {
                dt { "Disk" }
                dd { (usage) @if let Some(used) = used { div .bar { div style=(format!("width: {used}%")) {} } } }
            }
            @if let Some(certificate) = words::certificate(status, self.now) { (row("Certificate", &certificate)) }
            @if let Some(links) = words::tcp_links(status) { (row("Over TCP", &links)) }
            (row("Digest", &words::comparison(status)))
            @if let Some(backup) = words::backup(status, self.now) { (row("Last backup", &backup)) }
            (row("Last scrub", &words::scrub(status, self.now)))
            (row("Last repair", &words::repair(status, self.now)))
            (row("Version", &status.version))
            @if let Facts { app_version: Some(version), required_version, .. } = Facts::of(status) {
                (row("Application", &format!("version {version}; its state requires {required_version}")))
            }
        }
    }
}

fn summary(survey: &Survey) -> String {
    let ((running, all), term) = (survey.voters(), survey.term());
    let voters = format!("Voters that are up: {running} of {all}.");
    match survey.leader() {
        Some(leader) => format!("Node {leader} leads in term {term}. {voters}"),
        None if all == 0 => "This node waits to be added.".to_owned(),
        None => format!("The newest term is {term}. {voters}"),
    }
}

fn store(status: &NodeStatus) -> Option<String> {
    let used = words::quota_usage(status).map_or_default(|used| format!(" ({used} % used)"));
    let quota = status.metrics.get(STORE_QUOTA).map(|quota| format!(", with a quota of {}{used}", size(*quota)));
    let size = size(*status.metrics.get(STORE_BYTES)?) + &quota.unwrap_or_default();
    Some(match status.metrics.get(STORE_KEYS) {
        None => format!("{size}; the keys are being counted"),
        Some(1) => format!("1 key, {size}"),
        Some(keys) => format!("{keys} keys, {size}"),
    })
}

fn class(severity: Option<Severity>) -> &'static str {
    match severity {
        None => "good",
        Some(Severity::Warning) => "warning",
        Some(Severity::Critical) => "critical",
    }
}

fn row(name: &str, value: &str) -> Html {
    html! { dt { (name) } dd { (plain(value)) } }
}

/// Text in which commands stand between backticks.
fn prose(text: &str) -> Html {
    html! {
        @for (at, part) in plain(text).split('`').enumerate() {
            @if at % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

fn chart(chart: &Chart) -> Html {
    let bars = chart.bars.iter().map(|bar| {
        let (left, right, top) = (bar.left * 100.0, bar.right * 100.0, 100.0 - bar.height * 100.0);
        format!("M{left:.2} 100V{top:.1}H{right:.2}V100Z")
    });
    html! {
        figure {
            figcaption {
                h3 { (chart.title) }
                p {
                    @if let Some(mean) = &chart.mean {
                        span .figure { (mean) } span .faint { " on average" }
                    } @else {
                        span .figure .faint { "no data" }
                    }
                }
                p .faint { (chart.note) }
            }
            p .axis { span {} span { @if !chart.bars.is_empty() { "peak " (chart.top) } } }
            svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true" {
                path d=(bars.collect::<String>()) {}
            }
            p .axis { span { (WINDOW.as_secs() / 60) " min ago" } span { "now" } }
        }
    }
}
