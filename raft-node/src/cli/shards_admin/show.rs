//! What `raft-node shards` prints of the placement, the troubles, a backup and its progress.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use raft_node::client::Client;
use raft_node::{AdminProgress, Backup, Placement, ReplicaError, ShardId, ShardsAdmin};
use raft_node_api::node_list::list;
use raft_node_runtime::cluster::status::shards::Problem;
use serde_json::json;

use crate::cli::progress::{Amount, Progress};
use crate::cli::shards::Survey;
use crate::cli::status::problems::Problems;
use crate::cli::{ClientArgs, Done, output};

/// Time between two lines about the progress, where no bar is drawn.
const NOTICE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn placement(args: &ClientArgs, placement: &Placement) -> Result<Done> {
    if args.json {
        output::json(&serde_json::to_value(placement)?)?;
        return Ok(Done::Ok);
    }
    let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    let mut nodes = vec![["NODE", "ZONE", "STATE", "COPIES", "UNLISTED"].map(str::to_owned)];
    for (id, node) in &placement.nodes {
        let state = match (node.is_lost, node.is_draining) {
            (true, _) => "lost",
            (false, true) => "drained",
            (false, false) => "member",
        };
        let copies = placement.shards.values().filter(|it| it.voters.contains(id) || it.learners.contains(id)).count();
        let zone = or_dash(node.zone.clone().unwrap_or_default());
        nodes.push([id.to_string(), zone, state.to_owned(), copies.to_string(), node.unlisted.len().to_string()]);
    }
    let mut shards = vec![["SHARD", "GENERATION", "STATE", "VOTERS", "LEARNERS", "WANTED"].map(str::to_owned)];
    for (id, shard) in &placement.shards {
        let state = if shard.is_settled() { "settled" } else { "moving" };
        let [voters, learners, wanted] = [list(&shard.voters), list(&shard.learners), list(&shard.wanted)].map(or_dash);
        shards.push([id.to_string(), shard.generation.to_string(), state.to_owned(), voters, learners, wanted]);
    }
    output::text(&format!("{}\n{}", output::aligned(&nodes), output::aligned(&shards).trim_end()))?;
    Ok(Done::Ok)
}

/// Shows what `raft-node status` shows of shards, with the details that only an administrator gets.
pub(super) async fn troubles(args: &ClientArgs, client: &Client, admin: &ShardsAdmin) -> Result<Done> {
    let mut survey = Survey::of_shards(client).await?;
    let reports = survey.reports.iter_mut().filter_map(|(node, report)| Some((*node, report.as_mut().ok()?)));
    let detailed = try_join_all(reports.map(async |(node, report)| {
        let troubles = match admin.troubles(node).await {
            Ok(troubles) => troubles,
            Err(denial @ ReplicaError::Refused(_)) => return Err(denial),
            // The node has just stopped answering. Its report stays, without details.
            Err(_) => return Ok(()),
        };
        report.problems = troubles.iter().map(|(shard, it)| Problem::of(*shard, it)).collect();
        report.omitted = 0;
        Ok(())
    }));
    detailed.await?;
    let problems = Problems::of(&survey);
    if args.json { output::json(&problems.as_json()) } else { output::text(&problems.as_text()) }?;
    problems.outcome()
}

pub(super) fn backup(args: &ClientArgs, directory: &Path, shards: &BTreeMap<ShardId, Backup>) -> Result<Done> {
    let mut rows = vec![["SHARD", "TERM", "INDEX", "BYTES"].map(str::to_owned)];
    let mut listed = Vec::new();
    for (shard, Backup { last, bytes, .. }) in shards {
        rows.push([shard.to_string(), last.term.to_string(), last.index.to_string(), bytes.to_string()]);
        listed.push(json!({ "shard": shard, "last_term": last.term, "last_index": last.index, "bytes": bytes }));
    }
    let bytes: u64 = shards.values().map(|backup| backup.bytes).sum();
    let summary = format!("{}: {} shards, {bytes} bytes; verified", directory.display(), shards.len());
    let printed = if args.json {
        output::json(&json!({ "shards": listed, "bytes": bytes }))
    } else {
        output::text(&format!("{}{summary}", output::aligned(&rows)))
    };
    printed.context("the backup was written").map(|()| Done::Ok)
}

/// Shows the progress of a long call: as a bar on a terminal, and otherwise as a line now and then.
pub(super) struct Meter {
    bar: Progress,
    args: ClientArgs,
    noticed_at: Mutex<Instant>,
}

impl Meter {
    pub(super) fn new(args: &ClientArgs) -> Self {
        let args = ClientArgs { config: None, ..*args };
        Meter { bar: Progress::new(args.json), args, noticed_at: Mutex::new(Instant::now()) }
    }

    pub(super) fn of_call(&self, progress: AdminProgress) {
        match progress {
            AdminProgress::Working { moving, .. } if moving > 0 => {
                self.show(&format!("{moving} shards are moving"), Amount::Unknown);
            }
            AdminProgress::Downloading { shard, bytes, .. } => {
                self.show(&format!("downloading shard {shard}"), Amount::BytesSoFar(bytes));
            }
            AdminProgress::Uploading { shard, bytes, total, .. } => {
                self.show(&format!("uploading shard {shard}"), Amount::Bytes { done: bytes, total });
            }
            AdminProgress::Verifying => self.show("verifying the backup", Amount::Unknown),
            _ => self.show("the nodes are at work", Amount::Unknown),
        }
    }

    pub(super) fn show(&self, step: &str, amount: Amount) {
        self.bar.show(step, amount);
        let mut noticed_at = self.noticed_at.lock();
        if self.bar.is_hidden() && noticed_at.elapsed() >= NOTICE_INTERVAL {
            *noticed_at = Instant::now();
            output::notice(&self.args, "waiting", step);
        }
    }
}
