//! The part of `raft-node status` about shards: the problems that the nodes report. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use raft_core::NodeId;
use raft_node_runtime::cluster::status::shards::Problem;
use raft_node_runtime::cluster::verify::list;
use serde_json::{Value, json};

use crate::cli::shards::Survey;
use crate::cli::{Done, output};

/// The reports of all nodes together.
pub(in crate::cli) struct Problems<'a> {
    /// `None` if no node has given a report.
    shards: Option<usize>,
    /// Each with the nodes that report it.
    found: BTreeMap<&'a Problem, Vec<NodeId>>,
    /// The most that one node has not named.
    omitted: usize,
    /// The nodes without a report, each with the reason.
    untold: BTreeMap<NodeId, String>,
}

impl<'a> Problems<'a> {
    pub(in crate::cli) fn of(survey: &'a Survey) -> Self {
        let mut all = Problems { shards: None, found: BTreeMap::new(), omitted: 0, untold: BTreeMap::new() };
        for (node, report) in &survey.reports {
            match report {
                Ok(report) => {
                    let shards: BTreeSet<_> = report.groups.iter().map(|group| group.shard).collect();
                    all.shards = all.shards.max(Some(shards.len()));
                    all.omitted = all.omitted.max(report.omitted);
                    for problem in BTreeSet::from_iter(&report.problems) {
                        all.found.entry(problem).or_default().push(*node);
                    }
                }
                Err(why) => _ = all.untold.insert(*node, why.to_string()),
            }
        }
        all
    }

    pub(in crate::cli) fn as_json(&self) -> Value {
        let problems = self.found.iter().map(|(problem, nodes)| {
            let Problem { shard, kind, text, remedy, is_outage } = problem;
            json!({ "shard": shard, "kind": kind, "text": text, "remedy": remedy, "outage": is_outage, "nodes": nodes })
        });
        let untold = self.untold.iter().map(|(node, why)| json!({ "node": node, "error": why }));
        json!({
            "count": self.shards, "problems": problems.collect::<Vec<_>>(), "omitted": self.omitted,
            "unknown": untold.collect::<Vec<_>>()
        })
    }

    pub(in crate::cli) fn as_text(&self) -> String {
        let mut lines = Vec::new();
        if !self.found.is_empty() {
            let mut rows = vec![["SHARD", "KIND", "SEEN BY", "PROBLEM"].map(str::to_owned)];
            rows.extend(self.found.iter().map(|(problem, nodes)| {
                [problem.shard.to_string(), problem.kind.clone(), list(nodes), problem.text.clone()]
            }));
            lines.push(output::aligned(&rows).trim_end().to_owned());
        }
        if self.omitted > 0 {
            lines.push(format!("and at least {} more problems, none of them worse", self.omitted));
        }
        let remedies: BTreeSet<_> = self.found.keys().map(|problem| (&problem.kind, &problem.remedy)).collect();
        lines.extend(remedies.into_iter().map(|(kind, remedy)| format!("{kind}: {remedy}")));
        lines.extend(self.untold.iter().map(|(node, why)| format!("node {node} {why}")));
        if lines.is_empty() {
            lines.push(format!("shards: {}, and no node reports a problem", self.shards.unwrap_or(0)));
        }
        lines.join("\n")
    }

    /// Succeeds only if every node that answers has reported, and none has a problem.
    pub(in crate::cli) fn outcome(&self) -> Result<Done> {
        if self.found.keys().any(|problem| problem.is_outage) {
            return Ok(Done::NoLeader);
        }
        ensure!(self.found.is_empty(), "shards have problems");
        ensure!(self.untold.is_empty(), "the state of the copies at node {} is unknown", list(self.untold.keys()));
        Ok(Done::Ok)
    }
}

#[cfg(test)]
mod tests {
    use raft_node::ShardId;
    use raft_node_runtime::cluster::status::shards::Report;

    use super::*;
    use crate::cli::shards::NoReport;

    #[test]
    fn only_sound_shards_at_all_nodes_are_a_success() {
        let sound = || Ok(Report::default());
        let with = |is_outage| {
            let [kind, text, remedy] = [const { String::new() }; 3];
            let problems = vec![Problem { shard: ShardId(7), kind, text, remedy, is_outage }];
            Ok(Report { problems, ..Report::default() })
        };
        for (reports, expected) in [
            ([sound(), sound()], Some(Done::Ok)),
            ([sound(), with(false)], None),
            ([with(false), with(true)], Some(Done::NoLeader)),
            ([sound(), Err(NoReport::TooOld)], None),
        ] {
            let survey = Survey { reports: (1..).map(NodeId).zip(reports).collect(), leader: None };
            assert_eq!(Problems::of(&survey).outcome().ok(), expected, "{:?}", survey.reports);
        }
    }
}
