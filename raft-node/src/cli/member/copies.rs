//! What `raft-node member` does for the copies of shards.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt as _, stream};
use raft_core::NodeId;
use raft_node::client::Client;
use raft_node_api::protocol::NodeStatus;

use super::{Got, Operator};
use crate::cli::output;
use crate::cli::shards::{Answers, Survey};

/// Copies that are asked at a time.
const AT_A_TIME: usize = 64;
/// Time between two questions to a copy that is being rebuilt.
const INTERVAL: Duration = Duration::from_millis(500);

impl Operator<'_> {
    /// Refuses to remove or demote `nodes` that have copies. The leader does that, too, unless it is of version 0.4.0 or the
    /// node runs with an empty directory. `home` are the statuses of all nodes.
    pub(super) async fn check_without_copies(&self, home: &Answers, nodes: &[NodeId]) -> Result<()> {
        let Some(survey) = Survey::take(&self.client, home).await else { return Ok(()) };
        let report =
            survey.confirmed(&self.client).await.context("nothing was changed\nrun `raft-node shards remove-node`")?;
        Ok(report.check_without_copies(nodes)?)
    }

    /// Waits until node `id`, which the client `there` reaches, votes in each shard that should have a copy there. The time
    /// `wait` begins anew with each progress.
    pub(super) async fn wait_for_copies(
        &self,
        survey: &Survey,
        id: NodeId,
        there: &Client,
        wait: Duration,
    ) -> Result<()> {
        let mut rebuilt = BTreeSet::new();
        let (mut best, mut until) = (Got::default(), Instant::now() + wait);
        let mut is_announced = false;
        loop {
            let report = survey.confirmed(&self.client).await?;
            let pending = report.groups.iter().filter(|it| it.wanted.contains(&id) && !rebuilt.contains(&it.id()));
            let asked = stream::iter(pending).map(async |group| (group, there.group(group.id()).status(id).await));
            let answers: Vec<_> = asked.buffered(AT_A_TIME).collect().await;
            let (done, left): (Vec<_>, Vec<_>) =
                answers.into_iter().partition(|(_, status)| status.as_ref().is_ok_and(NodeStatus::has_vote));
            let Some((first, _)) = left.first() else { return Ok(()) };
            if !done.is_empty() {
                rebuilt.extend(done.iter().map(|(group, _)| group.id()));
                (best, until) = (Got::default(), Instant::now() + wait);
            }
            let mut now = Got::default();
            for status in left.iter().filter_map(|(_, status)| status.as_ref().ok()) {
                let received = status.snapshots.iter().map(|snapshot| snapshot.bytes);
                now.entries = now.entries.saturating_add(status.durable_index);
                now.bytes = received.fold(now.bytes, u64::saturating_add);
            }
            if best.grows(&now) {
                until = Instant::now() + wait;
            }
            ensure!(
                Instant::now() < until,
                "it has no vote in {} shards yet, such as shard {}\nthe nodes continue: see `raft-node status`",
                left.len(),
                first.shard
            );
            if !std::mem::replace(&mut is_announced, true) {
                output::notice(self.args, "waiting", &format!("node {id} gets its copies of {} shards", left.len()));
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
