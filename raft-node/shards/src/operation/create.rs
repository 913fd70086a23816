//! Places new shards on nodes that run.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use raft_core::NodeId;
use raft_node_api::ShardId;
use raft_node_replica::{ReplicaError, Replicated};
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout_at};

use super::renewal::{Seed, check_copies};
use super::waiting::PAUSE;
use crate::handle::{Placing, Shards};
use crate::map::{Command, Map, MapError};
use crate::placement;

/// How long the first shards of a node wait for members that have never started. Placing without them needs a balance later.
const LATE_MEMBERS_TIMEOUT: Duration = Duration::from_secs(5);
/// A shard whose nodes run has a leader sooner.
const SURVEYED_AFTER: Duration = Duration::from_secs(2);

impl<A: Replicated> Shards<A> {
    /// Creates a shard with so many copies, and waits until it has a leader. Succeeds if it exists already.
    ///
    /// The copies go to nodes that run, in different zones, and with the fewest copies. Three survive the loss of one node.
    /// If most of the chosen nodes fail before the shard has had a leader, this call or a repeated one places it anew.
    ///
    /// A new shard switches the agreed time on, and accepts a command that needs a newer version, only once all its
    /// nodes answer.
    ///
    /// # Errors
    /// [`ReplicaError::Refused`] if there are too few nodes, or the id is that of a deleted shard, of one with another
    /// number of copies, or outside the [number of shards](crate::ShardsBuilder::shard_count).
    /// A shard has at most 9 copies, and a cluster 10 000 shards. [`ReplicaError::Unavailable`] if the nodes
    /// that run could not hold a majority of the copies, or the members do not all set that number.
    pub async fn create(&self, shard: ShardId, copies: usize) -> Result<(), ReplicaError> {
        check_copies(copies)?;
        let map = self.host.newest_map().await?;
        match map.shards.get(&shard).map(|entry| entry.wanted.len()) {
            Some(present) if present != copies => return Err(MapError::Exists { shard, copies: present }.into()),
            Some(_) => {}
            None => self.place(shard, copies).await?,
        }
        let has_led = |map: &Map| {
            let has_led = map.entry(shard)?.members.is_some();
            Ok((!has_led).then(|| format!("shard {shard} has no leader yet")))
        };
        // The survey may take longer than the timeout.
        tokio::select! {
            Ok(()) = self.wait_for(has_led) => {}
            () = Box::pin(self.place_anew(shard, copies)) => {}
        }
        self.wait_for(has_led).await
    }

    /// Gives a shard other nodes, if it has never had a leader, and most of its nodes are down.
    async fn place_anew(&self, shard: ShardId, copies: usize) {
        sleep(SURVEYED_AFTER).await;
        let map = self.host.map();
        let Some(entry) = map.shards.get(&shard).filter(|entry| entry.is_unused()) else { return };
        let placed = async {
            let survey = self.host.survey(&map, shard, entry.generation).await?;
            // A node of 0.4.0 serves before the map knows of the leader. Only `recover` may give commands up.
            if survey.best(self.id()).is_some() {
                return Err(ReplicaError::Refused("a copy has entries".to_owned()));
            }
            self.replace_generation(&map, shard, copies, Seed::Unused, survey).await
        };
        if let Err(error) = placed.await {
            tracing::info!(shard = shard.0, %error, "the shard has had no leader yet, and is not placed anew");
        }
    }

    async fn place(&self, shard: ShardId, copies: usize) -> Result<(), ReplicaError> {
        self.host.wait_for_shard_count().await?;
        let mut placing = self.wait_for_nodes(copies).await;
        loop {
            let nodes = self.choose_running(&mut placing, shard, copies).await?;
            let outcome = self.host.home.submit(Command::Create { shard, nodes }).await?;
            self.host.newest_map().await.map_err(|error| error.after(Some("the map may have been changed")))?;
            match outcome {
                // The node was drained or lost after the choice.
                Err(MapError::NoTarget(_) | MapError::NoNode(_)) => {}
                outcome => return Ok(outcome?),
            }
        }
    }

    /// Waits for members that are not in the map yet. No other shard is placed until the result is dropped.
    pub(super) async fn wait_for_nodes(&self, copies: usize) -> MutexGuard<'_, Placing> {
        let end = Instant::now() + self.host.timeout();
        let mut placing = self.placing.lock().await;
        let late = *placing.late_members_end.get_or_insert_with(|| Instant::now() + LATE_MEMBERS_TIMEOUT);
        let members = self.raft().watch().borrow().membership.members();
        let has_all = |map: &Map| members.iter().all(|id| map.disk(*id).is_some());
        let mut news = self.host.known.subscribe();
        let _ = timeout_at(late, news.wait_for(|known| has_all(&known.map))).await;
        let _ =
            timeout_at(end, news.wait_for(|known| has_all(&known.map) || known.map.targets().count() >= copies)).await;
        placing
    }

    /// Chooses the nodes of a new shard. Most of them have just answered, and all if there are enough nodes that do.
    pub(super) async fn choose_running(
        &self,
        placing: &mut Placing,
        shard: ShardId,
        copies: usize,
    ) -> Result<Vec<NodeId>, ReplicaError> {
        let end = Instant::now() + self.host.timeout();
        // A node that has crashed stays connected for a while, and one that runs may not be connected yet.
        let mut down = &placing.silent - &self.host.connected();
        let mut running = BTreeSet::from([self.id()]);
        loop {
            let nodes = placement::choose(&self.host.map(), shard, copies, &[], &down)?;
            let unasked: Vec<_> =
                nodes.iter().copied().filter(|id| !running.contains(id) && !down.contains(id)).collect();
            if unasked.is_empty() {
                placing.silent.clone_from(&down);
                if 2 * nodes.iter().filter(|id| running.contains(id)).count() > copies {
                    return Ok(nodes);
                } else if Instant::now() >= end {
                    return Err(ReplicaError::Unavailable(format!("too few nodes run that could take shard {shard}")));
                }
                sleep(PAUSE).await;
                down.clear();
            }
            let conditions = join_all(unasked.iter().map(|node| self.host.condition_of(*node, None))).await;
            for (node, condition) in unasked.into_iter().zip(conditions) {
                if condition.is_ok_and(|it| it.has_map) { &mut running } else { &mut down }.insert(node);
            }
        }
    }
}
