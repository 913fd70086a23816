//! Hands changes to watchers. A watcher is a position in the store's history, so nothing has to be kept for a slow one.
//!
//! The store feeds its new changes to the [`Hub`], which puts them into the bounded queues of the [synced] watchers. One
//! with an old start or a full queue is [unsynced]: history is read for it, as fast as its client takes that, until it
//! has caught up. The store never waits for any of this.

mod by_key;
mod index;
mod subscription;
mod synced;
mod unsynced;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raft_node_kv::Detail;
use raft_node_kv::commands::{ChangeId, Changes, KeyRange, request};
use raft_node_kv::service::{KvService, until_answered};
pub(super) use subscription::{Delivery, Subscription};
pub(super) use synced::Mark;
use synced::Synced;
use tokio::sync::Notify;
use unsynced::Unsynced;

use crate::base::budget::Budget;
use crate::metrics::Metrics;

/// Bytes of changes in the queues of all synced watchers.
const ALL_QUEUES_BYTES: usize = 128 << 20;
/// Pause while too much is buffered.
const PAUSE: Duration = Duration::from_millis(50);

/// Tells a watcher from all others of the node.
pub(super) type WatcherId = u64;

pub(super) struct Hub {
    kv_service: Arc<KvService>,
    metrics: Arc<Metrics>,
    queues: Arc<Budget>,
    synced: Mutex<Synced>,
    /// The first watcher is synced, or the first that wants previous values has come.
    synced_changed: Notify,
    unsynced: Mutex<Unsynced>,
    /// There is another unsynced watcher, or a client has taken what was read for one.
    unsynced_changed: Notify,
}

impl Hub {
    pub(super) fn new(kv_service: Arc<KvService>, metrics: Arc<Metrics>) -> Arc<Hub> {
        Arc::new(Hub {
            kv_service,
            metrics,
            queues: Budget::new(ALL_QUEUES_BYTES),
            synced: Mutex::default(),
            synced_changed: Notify::new(),
            unsynced: Mutex::default(),
            unsynced_changed: Notify::new(),
        })
    }

    /// The first revision that a watcher lacks whose client keeps up, if there is any such watcher.
    pub(super) fn next_revision(&self) -> Option<i64> {
        let synced = self.synced.lock().next_revision();
        synced.into_iter().chain(self.unsynced.lock().next_revision()).min()
    }

    pub(super) async fn run(&self) {
        tokio::join!(self.serve_synced(), self.serve_unsynced());
    }

    async fn serve_synced(&self) {
        let store = self.kv_service.store();
        let mut progress = store.progress();
        loop {
            let wanted = self.synced.lock().wanted();
            store.feed().set_wanted(wanted.map(|(_, detail)| detail));
            let Some((from, detail)) = wanted else {
                self.synced_changed.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                () = self.synced_changed.notified() => continue,
                _ = progress.wait_for(|progress| progress.revision >= from) => {}
            }
            let fed = store.feed().take(from, detail);
            let changes = match fed {
                Some(changes) => Some(changes),
                None => self.read_gap(from, detail).await,
            };
            self.dispatch(from, detail, changes);
            // The clients get these changes before their queues get more.
            tokio::task::yield_now().await;
        }
    }

    /// Reads changes that the feed lacks. `None`: they are gone, or a revision is too large to be read for everybody.
    async fn read_gap(&self, from: i64, detail: Detail) -> Option<Changes> {
        let (from, with_previous) = (ChangeId::first_of(from), detail == Detail::WithPrevious);
        let query = request::ChangeSlice { ranges: vec![KeyRange::ALL], from, with_previous };
        let slice = self.kv_service.peek(None, query).await.ok()?.value;
        (!slice.is_partial()).then_some(Changes { changes: slice.changes, next: slice.next.revision })
    }

    fn dispatch(&self, from: i64, detail: Detail, changes: Option<Changes>) {
        let mut synced = self.synced.lock();
        match changes {
            // The watchers have changed meanwhile.
            _ if synced.wanted() != Some((from, detail)) => {}
            Some(changes) => _ = self.metrics.overflows.inc_by(synced.dispatch(changes)),
            None => synced.dismiss_all(),
        }
        // Under load the next changes follow at once, and would pass the clients that wait to begin or end a watch.
        MutexGuard::unlock_fair(synced);
    }

    async fn serve_unsynced(&self) {
        loop {
            let (read, is_empty) = {
                let mut unsynced = self.unsynced.lock();
                (unsynced.next_read(), unsynced.is_empty())
            };
            let Some(read) = read else {
                tokio::select! {
                    () = self.unsynced_changed.notified() => {}
                    () = tokio::time::sleep(PAUSE), if !is_empty => {}
                }
                continue;
            };
            let outcome = until_answered(|| self.kv_service.peek(None, read.query.clone())).await;
            self.unsynced.lock().dispatch(&read, outcome);
        }
    }
}
