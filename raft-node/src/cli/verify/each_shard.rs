//! The part of `raft-node verify` about shards: the copies of each are compared, as the members of a `Replica` are.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures_util::{StreamExt as _, stream};
use raft_node::ShardId;
use raft_node::client::Client;
use raft_node_runtime::cluster::verify::{Checksums, groups};
use serde_json::{Value, json};

use super::{checksums_as_json, checksums_as_rows, compare, judge};
use crate::cli::shards::Survey;
use crate::cli::told;

/// Shards that are compared at a time. Each copy reads its whole state.
const AT_A_TIME: usize = 8;
/// Most shards that the error names.
const MAX_NAMED: usize = 20;

/// The checksums of each shard's copies, or why they could not be asked.
pub(super) struct Compared(Vec<(ShardId, Result<Checksums>)>);

impl Compared {
    /// Compares all shards, or `only` one. Fails if it is not known which there are.
    pub(super) async fn of(client: &Client, survey: &Survey, only: Option<ShardId>, wait: Duration) -> Result<Self> {
        let mut report = survey.confirmed(client).await?;
        if let Some(shard) = only {
            report.groups.retain(|group| group.shard == shard);
            ensure!(!report.groups.is_empty(), "there is no shard {shard}");
        }
        let compared = stream::iter(&report.groups).map(async |group| {
            let statuses = async || survey.statuses(client, group).await;
            let found = compare(&client.group(group.id()), statuses, wait).await;
            (group.shard, found.map(|found| found.checksums))
        });
        Ok(Compared(compared.buffered(AT_A_TIME).collect().await))
    }

    pub(super) fn as_json(&self) -> Value {
        let shards = self.0.iter().map(|(shard, found)| match found {
            Ok(checksums) => json!({ "shard": shard, "nodes": checksums_as_json(checksums) }),
            Err(error) => json!({ "shard": shard, "error": told(error) }),
        });
        shards.collect()
    }

    /// A table with its heading. It lacks the shards that could not be asked.
    pub(super) fn as_rows(&self) -> Vec<[String; 4]> {
        let mut rows = vec![["SHARD", "NODE", "INDEX", "CHECKSUM"].map(str::to_owned)];
        for (shard, found) in &self.0 {
            let copies = found.iter().flat_map(checksums_as_rows);
            rows.extend(copies.map(|[node, index, checksum]| [shard.to_string(), node, index, checksum]));
        }
        rows
    }

    /// Returns the number of shards, if the copies of each agree.
    pub(super) fn judge(&self) -> Result<usize> {
        let mut failures: Vec<_> = self.0.iter().filter_map(|(shard, found)| failure(*shard, found)).collect();
        if failures.is_empty() {
            return Ok(self.0.len());
        }
        failures.sort_by_key(|failure| !failure.differs);
        let differing = failures.iter().filter(|failure| failure.differs).count();
        let named: Vec<_> = failures.iter().take(MAX_NAMED).map(|failure| failure.text.as_str()).collect();
        let (all, named) = (self.0.len(), named.join("\n"));
        ensure!(differing == 0, "the copies of {differing} of {all} shards differ\n{named}");
        bail!("{} of {all} shards could not be compared\n{named}", failures.len())
    }
}

struct Failure {
    /// Otherwise copies could not be compared.
    differs: bool,
    text: String,
}

fn failure(shard: ShardId, found: &Result<Checksums>) -> Option<Failure> {
    let checksums = match found {
        Ok(checksums) => checksums,
        Err(error) => return Some(Failure { differs: false, text: format!("shard {shard}: {}", told(error)) }),
    };
    let verdict = judge(checksums).err()?;
    let reasons =
        checksums.iter().filter_map(|(node, found)| Some(format!("; node {node}: {}", found.as_ref().err()?)));
    let text = format!("shard {shard}: {verdict}{}", reasons.collect::<String>());
    Some(Failure { differs: groups(checksums).len() > 1, text })
}
