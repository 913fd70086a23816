//! The task that opens, closes and deletes this node's copies of one shard.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_node_api::ShardId;
use raft_node_replica::groups::failure_kind;
use raft_node_replica::{Replica, ReplicaError, Replicated};
use raft_node_runtime::cluster::trouble::FailureKind;
use raft_node_runtime::{GroupError, GroupOptions, Raft};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use super::Follower;
use super::leader::Leader;
use super::retry::Retry;
use crate::copies::CopyState;
use crate::host::Host;
use crate::map::{Command, Map, ShardEntry};
use crate::steps::{CopyStep, Held, HeldLog, copy_step};

/// A copy that has stopped is opened again only after this time, since the whole node may be stopping.
const REOPENED_AFTER: Duration = Duration::from_secs(1);

/// Gets what ends the hold when it is dropped.
pub(super) type Hold = oneshot::Sender<oneshot::Sender<()>>;

pub(super) struct Keeper<A> {
    follower: Arc<Follower<A>>,
    host: Arc<Host<A>>,
    shard: ShardId,
    /// The generations on the disk that are not set aside. The lowest is the copy.
    stored: BTreeSet<u32>,
    set_aside: BTreeSet<u32>,
    run: Run<A>,
}

/// What has become of the copy since the node's start.
enum Run<A> {
    Closed,
    Open {
        copy: Replica<A>,
        priority: u8,
    },
    /// Its application has failed, and would fail again at the same entry.
    Failed(HeldLog),
}

/// Why a keeper has to try again.
#[derive(Debug, thiserror::Error)]
enum Setback {
    #[error(transparent)]
    Copy(#[from] GroupError),
    #[error(transparent)]
    Map(#[from] ReplicaError),
}

/// What ends a keeper's wait.
enum Event {
    Woken,
    Stopped,
    Hold(Hold),
}

/// What can be said of a copy's log without asking the copy.
fn log_of<A: Replicated>(copy: &Replica<A>) -> HeldLog {
    let state = copy.raft().watch().borrow().clone();
    HeldLog { term: state.term, membership_index: state.membership_index }
}

/// Ends with the copy. The log may not reach back to an older snapshot, so the state in memory may be the only sound one.
async fn replace_damaged_snapshot(shard: ShardId, copy: Raft) {
    let replace = async {
        copy.metrics().snapshots.damaged().await;
        let mut retry = Retry::default();
        while let Err(error) = Box::pin(copy.snapshot()).await {
            sleep(retry.after("replace the corrupt snapshot", Some(shard), &error)).await;
        }
    };
    tokio::select! {
        () = replace => {}
        _ = copy.stopped() => {}
    }
}

impl<A: Replicated> Keeper<A> {
    pub(super) fn new(follower: Arc<Follower<A>>, shard: ShardId) -> Self {
        let host = follower.host.clone();
        Keeper { follower, host, shard, stored: BTreeSet::new(), set_aside: BTreeSet::new(), run: Run::Closed }
    }

    /// Ends when the shard is deleted. `stored` are the shard's generations on the disk.
    pub(super) async fn run(
        mut self,
        stored: Vec<u32>,
        mut woken: watch::Receiver<()>,
        mut holds: mpsc::UnboundedReceiver<Hold>,
    ) {
        let mut retry = Retry::default();
        // `None` if the disk must be asked.
        let mut stored = Some(stored);
        let mut is_read = false;
        loop {
            woken.mark_unchanged();
            let settled = Box::pin(async {
                if !is_read {
                    self.read_disk(stored.take()).await?;
                }
                self.settle().await
            });
            let outcome = settled.await;
            is_read = outcome.is_ok();
            let pause = match outcome {
                Ok(CopyStep::Delete) | Err(Setback::Copy(GroupError::ShuttingDown)) => break,
                Ok(_) => {
                    retry = Retry::default();
                    None
                }
                Err(error) => {
                    Some(retry.after("bring this node's copy in line with the map", Some(self.shard), &error))
                }
            };
            let event = tokio::select! {
                _ = woken.changed() => Event::Woken,
                () = async { sleep(pause.unwrap_or_default()).await }, if pause.is_some() => Event::Woken,
                () = self.lead_until_stopped() => Event::Stopped,
                Some(hold) = holds.recv() => Event::Hold(hold),
            };
            match event {
                Event::Woken => {}
                Event::Stopped => {
                    self.close().await;
                    if timeout(REOPENED_AFTER, self.host.home.raft().stopped()).await.is_ok() {
                        break;
                    }
                }
                Event::Hold(hold) => {
                    self.close().await;
                    let (guard, released) = oneshot::channel();
                    drop(hold.send(guard));
                    let _ = released.await;
                    self.run = Run::Closed;
                    for generation in &self.stored {
                        self.host.copies.set(self.shard, *generation, CopyState::Opening);
                    }
                    is_read = false;
                }
            }
        }
        self.follower.keepers.lock().remove(&self.shard);
    }

    async fn read_disk(&mut self, stored: Option<Vec<u32>>) -> Result<(), GroupError> {
        let stored = match stored {
            Some(stored) => stored,
            None => {
                let all = self.host.groups.node().stored_groups().await?.into_iter().filter_map(ShardId::of);
                all.filter(|(shard, _)| *shard == self.shard).map(|(_, generation)| generation).collect()
            }
        };
        for gone in (&self.stored | &self.set_aside).into_iter().filter(|generation| !stored.contains(generation)) {
            self.host.copies.remove(self.shard, gone);
        }
        self.stored.clear();
        self.set_aside.clear();
        for generation in stored {
            if self.follower.with_marker(self.shard.group(generation), |marker| marker.try_exists()).await? {
                self.set_aside.insert(generation);
                self.host.copies.set(self.shard, generation, CopyState::SetAside);
            } else {
                self.stored.insert(generation);
                self.host.copies.begin(self.shard, generation);
            }
        }
        Ok(())
    }

    /// Takes steps until none is left. Returns the last one.
    async fn settle(&mut self) -> Result<CopyStep, Setback> {
        loop {
            let Some(map) = self.host.confirmed_map() else { return Ok(CopyStep::Nothing) };
            if self.clear_leftover(&map).await? {
                continue;
            }
            let held = self.held(&map).await;
            let step = match copy_step(&map, self.host.own, self.shard, held) {
                CopyStep::Serve if held.is_some_and(|held| self.is_superseded(held.generation)) => CopyStep::SetAside,
                step => step,
            };
            // A copy that is on the disk has its members there.
            let joining = || self.host.groups.options().join(true);
            match (&step, held) {
                (
                    CopyStep::Found { generation, .. }
                    | CopyStep::Join { generation }
                    | CopyStep::Missing { generation },
                    _,
                ) if self.set_aside.contains(generation) => {
                    // Otherwise only this node's map is behind.
                    if !self.is_superseded(*generation) {
                        self.fail(*generation, FailureKind::SetAside, &FailureKind::SetAside.to_string());
                    }
                    return Ok(step);
                }
                (CopyStep::Found { generation, founders }, _) => {
                    self.open(&map, *generation, self.host.groups.options().founders(founders.clone())).await?;
                }
                (CopyStep::Join { generation }, _) => self.open(&map, *generation, joining()).await?,
                (CopyStep::Missing { generation }, _) => {
                    let why = "this node has bootstrapped the shard, but its disk has no copy: the disk was reverted";
                    self.fail(*generation, FailureKind::Missing, why);
                    return Ok(step);
                }
                (CopyStep::Serve, Some(held)) if matches!(self.run, Run::Closed) => {
                    self.open(&map, held.generation, joining()).await?;
                }
                (CopyStep::Vacate, Some(held)) => self.vacate(held.generation).await?,
                (CopyStep::SetAside, Some(held)) => self.put_aside(held.generation).await?,
                (CopyStep::Delete, _) => return Ok(self.delete().await.map(|()| step)?),
                _ => {
                    self.drop_stale_failures(&map, &step);
                    self.set_priority(&map);
                    return Ok(step);
                }
            }
        }
    }

    fn is_superseded(&self, generation: u32) -> bool {
        self.follower.superseded.lock().contains(&self.shard.group(generation))
    }

    fn fail(&self, generation: u32, kind: FailureKind, why: &str) {
        self.host.copies.set(self.shard, generation, CopyState::Failed(kind, why.to_owned()));
    }

    /// A copy that could not be made or used may be wanted no more.
    fn drop_stale_failures(&self, map: &Map, step: &CopyStep) {
        let present = map.shards.get(&self.shard).map(|entry| entry.generation);
        let is_unwanted = |generation: &u32| *step == CopyStep::Nothing || Some(*generation) != present;
        for generation in (&self.host.copies.generations(self.shard) - &self.stored).into_iter().filter(is_unwanted) {
            if !self.set_aside.contains(&generation) {
                self.host.copies.remove(self.shard, generation);
            } else if !matches!(self.host.copies.state(self.shard, generation), Some(CopyState::SetAside)) {
                self.host.copies.set(self.shard, generation, CopyState::SetAside);
            }
        }
    }

    /// Deals with one group that an interrupted recovery or restore has founded here, and not entered into the map. Returns
    /// whether there was one.
    ///
    /// The shard's older copy stays closed meanwhile, since the command for the map may still be under way.
    async fn clear_leftover(&mut self, map: &Map) -> Result<bool, Setback> {
        let present = |map: &Map| map.shards.get(&self.shard).map(|entry| entry.generation);
        let closed = self.stored.iter().copied().skip(usize::from(!matches!(self.run, Run::Closed)));
        let suspects: Vec<_> =
            closed.filter(|generation| *generation > 1 && Some(*generation) != present(map)).collect();
        for generation in suspects {
            let group = self.shard.group(generation);
            let is_unused = self.host.groups.node().stored_log(group).await?.is_unused;
            if !is_unused && present(map).is_none_or(|present| generation < present) {
                continue;
            }
            if present(&*self.host.submit(Command::BARRIER).await?) != present(map) {
                return Ok(true);
            }
            if is_unused {
                // All that it has is in the older copy, or in the backup.
                self.host.delete_for_good(group).await?;
                self.host.copies.remove(self.shard, generation);
                tracing::info!(shard = self.shard.0, generation, "undid an interrupted recovery or restore");
            } else {
                self.follower.mark_as_set_aside(group).await?;
                self.set_aside.insert(generation);
                self.host.copies.set(self.shard, generation, CopyState::SetAside);
            }
            self.stored.remove(&generation);
            return Ok(true);
        }
        Ok(false)
    }

    async fn held(&self, map: &Map) -> Option<Held> {
        let lacks_this_node = |entry: &Arc<ShardEntry>| entry.holders().all(|id| id != self.host.own.id);
        let log = match &self.run {
            Run::Closed => None,
            // A removed copy may have heard of terms of which it gets no entry. Other copies are left asleep.
            Run::Open { copy, .. } if map.shards.get(&self.shard).is_some_and(lacks_this_node) => {
                Some(match copy.raft().status().await {
                    Ok(status) => HeldLog { term: status.last_log.term, membership_index: status.membership_index },
                    Err(_) => log_of(copy),
                })
            }
            Run::Open { copy, .. } => Some(log_of(copy)),
            Run::Failed(log) => Some(*log),
        };
        Some(Held { generation: *self.stored.first()?, log })
    }

    /// A leader hands over to a copy with a higher priority.
    fn priority(&self, map: &Map) -> u8 {
        if self.follower.is_unfit.load(Ordering::Relaxed) {
            return 0;
        }
        let first = map.shards.get(&self.shard).and_then(|entry| entry.wanted.first());
        if first == Some(&self.host.own.id) { 2 } else { 1 }
    }

    fn set_priority(&mut self, map: &Map) {
        let wanted = self.priority(map);
        // Any request would wake the shard.
        if let Run::Open { copy, priority } = &mut self.run
            && std::mem::replace(priority, wanted) != wanted
        {
            copy.raft().set_priority(wanted);
        }
    }

    async fn open(&mut self, map: &Map, generation: u32, options: GroupOptions) -> Result<(), GroupError> {
        let Host { groups, copies, open, .. } = &*self.host;
        let priority = self.priority(map);
        let entry = map.shards.get(&self.shard).filter(|entry| entry.generation == generation);
        let options = options.founder_disks(entry.map_or_default(|entry| entry.founders.clone()));
        let options = options.tune(move |config| config.priority = priority);
        copies.begin(self.shard, generation);
        let opened = groups.open(self.shard.group(generation), options, open(self.shard)).await;
        let copy = opened.inspect_err(|error| {
            copies.set(self.shard, generation, CopyState::Failed(FailureKind::CannotOpen, error.to_string()));
        })?;
        self.host.spawn(replace_damaged_snapshot(self.shard, copy.raft().clone()));
        copies.set(self.shard, generation, CopyState::Open(copy.clone()));
        self.stored.insert(generation);
        self.run = Run::Open { copy, priority };
        Ok(())
    }

    async fn lead_until_stopped(&self) {
        let (Run::Open { copy, .. }, Some(generation)) = (&self.run, self.stored.first()) else {
            return std::future::pending().await;
        };
        let leader = Leader { follower: &self.follower, shard: self.shard, generation: *generation, copy };
        tokio::select! {
            _ = copy.stopped() => {}
            never = leader.run() => match never {},
        }
    }

    async fn close(&mut self) {
        let (Run::Open { copy, .. }, Some(generation)) = (&self.run, self.stored.first()) else { return };
        self.host.copies.set(self.shard, *generation, CopyState::Opening);
        self.run = match copy.shutdown().await {
            Ok(()) => Run::Closed,
            Err(error) => {
                tracing::error!(shard = self.shard.0, %error, "this node's copy of the shard has stopped");
                let failed = CopyState::Failed(failure_kind(copy, &error), error.to_string());
                self.host.copies.set(self.shard, *generation, failed);
                Run::Failed(log_of(copy))
            }
        };
    }

    async fn vacate(&mut self, generation: u32) -> Result<(), GroupError> {
        self.close().await;
        let (node, group) = (self.host.groups.node().clone(), self.shard.group(generation));
        self.host.groups.delete(group, async move { node.vacate_group(group).await }).await?;
        tracing::info!(shard = self.shard.0, "deleted this node's copy, which the shard has removed");
        self.forget(generation);
        Ok(())
    }

    async fn put_aside(&mut self, generation: u32) -> Result<(), GroupError> {
        self.close().await;
        self.follower.mark_as_set_aside(self.shard.group(generation)).await?;
        tracing::warn!(
            shard = self.shard.0,
            generation,
            "set this node's copy aside: the shard has a newer generation"
        );
        self.forget(generation);
        self.set_aside.insert(generation);
        self.host.copies.set(self.shard, generation, CopyState::SetAside);
        Ok(())
    }

    async fn delete(&mut self) -> Result<(), GroupError> {
        self.close().await;
        // The application of a copy that never got a log may have left files, too.
        let generations = self.host.copies.generations(self.shard);
        for generation in &(&self.stored | &self.set_aside) | &generations {
            match self.host.delete_for_good(self.shard.group(generation)).await {
                Ok(()) | Err(GroupError::Unknown { .. }) => self.forget(generation),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn forget(&mut self, generation: u32) {
        self.stored.remove(&generation);
        self.run = Run::Closed;
        self.host.copies.remove(self.shard, generation);
    }
}
