//! The tasks by which a node follows the map. Events drive them all, so an idle shard costs none of them any work.
//!
//! Each shard that concerns this node has a [keeper] of its own, so a slow shard holds up no other.
//!
//! # The path of a move
//!
//! 1. `placing.rs` submits the move to the home group. The map then wants the copy on the new node.
//! 2. On the new node, a keeper opens an empty copy, which waits to be added.
//! 3. At the shard's leader, `leader.rs` adds that copy as a learner. Once the learner has caught up, one change gives
//!    it a vote and removes the old copy. The leader reports the committed members to the map, and the call returns.
//! 4. On the old node, the keeper finds a report that omits its copy, and is no older than the copy's own membership.
//!    The keeper closes the copy, and deletes it.
//! 5. Commands that were in progress at the old copy continue in their sessions, at the nodes that `route.rs` names.
//!
//! A move to a node that is down waits for that node.

mod keeper;
mod leader;
mod nodes;
mod retry;
mod superseded;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::GroupId;
use raft_net::durable;
use raft_node_api::ShardId;
use raft_node_replica::Replicated;
use raft_node_runtime::{GroupError, StartError};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use self::keeper::{Hold, Keeper};
use self::retry::Retry;
use crate::host::{Host, Known};
use crate::steps::{CopyStep, copy_step};

/// A file in the folder of a copy that must never be opened again.
const SET_ASIDE: &str = "set-aside";
/// Most new copies that the shards which this node leads fill at a time. After a repair, all of them want to.
const FILLED_AT_A_TIME: usize = 8;
/// Most keepers that work on files at a time. Each takes one of the runtime's threads for blocking work.
const READ_AT_A_TIME: usize = 4;

pub(crate) struct Follower<A> {
    host: Arc<Host<A>>,
    keepers: Mutex<BTreeMap<ShardId, KeeperHandle>>,
    filling: Semaphore,
    reading: Semaphore,
    /// While the monitor says so, the copies leave the leadership to other nodes.
    is_unfit: AtomicBool,
    /// The copies that another node has called superseded, while this node's map could not tell.
    superseded: Mutex<BTreeSet<GroupId>>,
    /// Since when another node is known to have a newer map, while this node knows no leader of the home group.
    behind_since: Mutex<Option<Instant>>,
}

#[derive(Clone)]
struct KeeperHandle {
    wake: watch::Sender<()>,
    holds: mpsc::UnboundedSender<Hold>,
}

impl<A: Replicated> Follower<A> {
    /// Begins to follow the map. The copies on the disk are opened once that is confirmed.
    pub(crate) async fn start(host: Arc<Host<A>>) -> Result<Arc<Self>, GroupError> {
        host.groups.finish_deletions().await?;
        let found: Vec<_> = host.groups.node().stored_groups().await?.into_iter().filter_map(ShardId::of).collect();
        // Before the node registers, so that the map hears of a copy that it lacks.
        host.copies.list(&found);
        let mut stored: BTreeMap<ShardId, Vec<u32>> = BTreeMap::new();
        for (shard, generation) in found {
            stored.entry(shard).or_default().push(generation);
        }
        let filling = Semaphore::new(FILLED_AT_A_TIME);
        let reading = Semaphore::new(READ_AT_A_TIME);
        let follower = Arc::new(Follower {
            host: host.clone(),
            keepers: Mutex::default(),
            filling,
            reading,
            is_unfit: false.into(),
            superseded: Mutex::default(),
            behind_since: Mutex::default(),
        });
        for (shard, generations) in stored {
            follower.keeper(shard, generations);
        }
        host.spawn(follower.clone().dispatch());
        host.spawn(superseded::watch(follower.clone()));
        host.spawn(take_over_maps(host.clone()));
        host.spawn(confirm(host.clone()));
        host.spawn(store_shard_count(host.clone()));
        let starting = host.clone();
        host.spawn(async move {
            starting.backfilled().await;
            starting.groups.note_backfilled();
        });
        host.spawn(nodes::register(host.clone()));
        let planning = host.clone();
        host.spawn(host.home.clone().while_leading(move |leadership| nodes::plan(planning.clone(), leadership)));
        Ok(follower)
    }

    /// Closes this node's copy of a shard, and leaves the shard alone until the result is dropped. Then its keeper looks
    /// at the disk again, and opens a copy that had failed, too.
    pub(crate) async fn hold(self: &Arc<Self>, shard: ShardId) -> Result<oneshot::Sender<()>, GroupError> {
        let (hold, held) = oneshot::channel();
        let _ = self.keeper(shard, Vec::new()).holds.send(hold);
        held.await.map_err(|_| GroupError::ShuttingDown)
    }

    /// For how long this node has known of a newer map that it does not get.
    pub(crate) fn behind_for(&self) -> Duration {
        self.behind_since.lock().map_or_default(|since| since.elapsed())
    }

    #[cfg(feature = "monitoring")]
    pub(crate) fn set_fit_to_lead(&self, is_fit: bool) {
        if self.is_unfit.swap(!is_fit, std::sync::atomic::Ordering::Relaxed) == is_fit {
            self.keepers.lock().values().for_each(|keeper| keeper.wake.send_replace(()));
        }
    }

    /// Notes durably that a copy is never to be opened again. The caller is its keeper, or [holds](Self::hold) its shard.
    pub(crate) async fn mark_as_set_aside(&self, group: GroupId) -> Result<(), GroupError> {
        let mark = |marker: PathBuf| {
            marker.parent().map_or(Ok(()), |folder| durable::create_dir_all(folder, 0o700))?;
            durable::write(&marker, "The shard has a newer generation.\n", 0o600)
        };
        self.with_marker(group, mark).await
    }

    async fn with_marker<T: Send + 'static>(
        &self,
        group: GroupId,
        work: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    ) -> Result<T, GroupError> {
        let folder = self.host.groups.folder(group);
        let marker = folder.join(SET_ASIDE);
        let _place = self.reading.acquire().await;
        let done = tokio::task::spawn_blocking(|| work(marker)).await.map_err(|_| GroupError::ShuttingDown)?;
        Ok(done.map_err(|source| StartError::data_dir(&folder, source))?)
    }

    /// The keeper of a shard. If there is none, one is started with the `stored` generations.
    fn keeper(self: &Arc<Self>, shard: ShardId, stored: Vec<u32>) -> KeeperHandle {
        let start = || {
            let (wake, woken) = watch::channel(());
            let (holds, asked) = mpsc::unbounded_channel();
            self.host.spawn(Keeper::new(self.clone(), shard).run(stored, woken, asked));
            KeeperHandle { wake, holds }
        };
        self.keepers.lock().entry(shard).or_insert_with(start).clone()
    }

    /// Wakes the keepers that a change of the map concerns.
    async fn dispatch(self: Arc<Self>) {
        let mut news = self.host.known.subscribe();
        let mut before = Known::default();
        while news.wait_for(|known| known.is_confirmed).await.is_ok() {
            let now = news.borrow_and_update().clone();
            let concerns_all = !before.is_confirmed || now.map.nodes != before.map.nodes;
            let concerned: BTreeSet<ShardId> = if concerns_all {
                self.keepers.lock().keys().chain(now.map.shards.keys()).copied().collect()
            } else {
                now.map.changed_since(&before.map)
            };
            for shard in concerned {
                if let Some(keeper) = self.keepers.lock().get(&shard) {
                    keeper.wake.send_replace(());
                }
                let is_listed = now.map.shards.contains_key(&shard);
                if is_listed && copy_step(&now.map, self.host.own, shard, None) != CopyStep::Nothing {
                    self.keeper(shard, Vec::new());
                }
            }
            before = now;
            let _ = news.changed().await;
        }
    }
}

async fn take_over_maps<A: Replicated>(host: Arc<Host<A>>) {
    loop {
        // A receiver that is kept would get the changes late, and only while the program's blocking pool has a free thread.
        let applied = host.home.events().borrow().applied;
        if host.refresh().await.is_err() || host.home.wait_applied(applied.next()).await.is_err() {
            return;
        }
    }
}

/// Asks the home group until it has [confirmed](Known::is_confirmed) this node's map.
async fn confirm<A: Replicated>(host: Arc<Host<A>>) {
    let mut retry = Retry::default();
    while let Err(error) = host.newest_map().await {
        retry.after("get the newest map, without which this node opens no copy of a shard,", None, &error);
        // The call itself has waited for a leader, unless the node has stopped.
        sleep(raft_node_runtime::cluster::route::LONGEST_PAUSE).await;
    }
}

/// Tries until the number of shards is stored. In a rolling restart, the last node succeeds at once.
async fn store_shard_count<A: Replicated>(host: Arc<Host<A>>) {
    let mut retry = Retry::default();
    while let Err(error) = host.store_shard_count().await {
        sleep(retry.after("store the number of shards", None, &error)).await;
    }
}
