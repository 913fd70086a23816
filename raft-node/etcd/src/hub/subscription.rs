//! The watchers of one stream, and their way between synced and unsynced.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use raft_node_kv::commands::{Change, Failure, KeyRange};
use raft_node_kv::service::Error;
use tokio::sync::mpsc;
use tokio::time::{Sleep, sleep};

use super::synced::{self, Mark, Queue};
use super::unsynced::{self, Backlog};
use super::{Hub, PAUSE, WatcherId};
use crate::base::budget::{Budget, Charge};
use crate::base::gate::Gate;

/// Most watchers of a node.
const MAX_WATCHERS: i64 = 1 << 18;
/// Bytes of changes in the queue of one subscription. History is read for it until its backlog has half as many.
const QUEUE_BYTES: usize = 4 << 20;

static LAST_TOKEN: AtomicU64 = AtomicU64::new(0);

pub(crate) struct Subscription {
    hub: Arc<Hub>,
    watchers: HashMap<WatcherId, SubscribedWatcher>,
    queue: Arc<Queue>,
    queued: mpsc::UnboundedReceiver<synced::SyncedItem>,
    backlog: Arc<Backlog>,
    read: mpsc::UnboundedReceiver<(WatcherId, unsynced::CatchUpItem)>,
    /// Stands before `read`, which is empty while all watchers are synced.
    read_gate: Gate,
    /// Whether the last delivery came from the backlog, which so gets room again.
    has_taken_backlog: bool,
    buffered: Arc<Budget>,
    /// There while too much is buffered.
    pause: Option<Pin<Box<Sleep>>>,
    marks: u64,
}

struct SubscribedWatcher {
    keys: KeyRange,
    with_previous: bool,
    /// The number of marks before it was synced, and the first revision that it lacked then.
    synced: Option<(u64, i64)>,
}

pub(crate) enum Delivery {
    /// Whole revisions, in order. They count until the charge is dropped.
    Changes(WatcherId, Arc<[Arc<Change>]>, Charge),
    /// The changes that the watcher needs next are gone, and so is the watcher.
    Compacted(WatcherId),
    /// The watcher is gone, because its changes in this revision are too many for one response.
    TooLarge(WatcherId, i64),
    Mark(Mark),
}

impl Subscription {
    /// What is read from history for it counts as `buffered`.
    pub(crate) fn new(hub: Arc<Hub>, buffered: Arc<Budget>) -> Self {
        let (items, queued) = mpsc::unbounded_channel();
        let queue = Arc::new(Queue { items, budget: hub.queues.part(QUEUE_BYTES) });
        let (items, read) = mpsc::unbounded_channel();
        let backlog = Arc::new(Backlog { items, budget: buffered.part(QUEUE_BYTES), buffered: buffered.clone() });
        let watchers = HashMap::new();
        Subscription {
            hub,
            watchers,
            queue,
            queued,
            backlog,
            read,
            read_gate: Gate::new(),
            has_taken_backlog: false,
            buffered,
            pause: None,
            marks: 0,
        }
    }

    /// Watches keys from a revision on. Changes may have what they have replaced even if that is not asked for.
    pub(crate) fn add(&mut self, keys: &KeyRange, from: i64, with_previous: bool) -> Result<WatcherId, Error> {
        if self.hub.metrics.watchers.get() >= MAX_WATCHERS {
            return Err(Error::Busy);
        }
        self.hub.metrics.watchers.inc();
        if with_previous && self.hub.synced.lock().want_previous() {
            self.hub.synced_changed.notify_one();
        }
        let token = LAST_TOKEN.fetch_add(1, Relaxed) + 1;
        // A copy, or the whole buffer that the request came in would stay.
        let keys = KeyRange { start: Bytes::copy_from_slice(&keys.start), end: Bytes::copy_from_slice(&keys.end) };
        self.watchers.insert(token, SubscribedWatcher { keys, with_previous, synced: None });
        self.sync(token, from.max(1));
        Ok(token)
    }

    pub(crate) fn remove(&mut self, token: WatcherId) {
        let Some(watcher) = self.watchers.remove(&token) else { return };
        self.hub.unsynced.lock().remove(token);
        let mut synced = self.hub.synced.lock();
        synced.remove(token, &watcher.keys);
        if watcher.with_previous {
            synced.cease_to_want_previous();
        }
        self.hub.metrics.watchers.dec();
    }

    /// Makes a watcher synced, unless it is too far behind.
    fn sync(&mut self, token: WatcherId, from: i64) {
        let Some(watcher) = self.watchers.get_mut(&token) else { return };
        let mut synced = self.hub.synced.lock();
        if synced.next_revision().is_none() {
            self.hub.synced_changed.notify_one();
        }
        let added = synced::SyncedWatcher { keys: watcher.keys.clone(), from, queue: self.queue.clone() };
        let is_synced = synced.add(token, added, self.hub.kv_service.progress().revision);
        drop(synced);
        if is_synced {
            watcher.synced = Some((self.marks, from));
        } else {
            self.unsync(token, from);
        }
    }

    fn unsync(&mut self, token: WatcherId, from: i64) {
        let Some(watcher) = self.watchers.get_mut(&token) else { return };
        watcher.synced = None;
        self.hub.unsynced.lock().add(token, watcher.keys.clone(), from, watcher.with_previous, self.backlog.clone());
        self.hub.unsynced_changed.notify_one();
    }

    /// Has a [`Delivery::Mark`] follow all that the synced watchers were sent so far.
    pub(crate) fn mark(&mut self) {
        self.marks += 1;
        self.hub.synced.lock().mark(&self.queue, self.marks);
    }

    /// Whether a watcher has had all its changes up to a mark that was just delivered, and none after it.
    pub(crate) fn has_reached(&self, token: WatcherId, mark: Mark) -> bool {
        let synced = self.watchers.get(&token).and_then(|watcher| watcher.synced);
        synced.is_some_and(|(marks, from)| marks < mark.number && from - 1 <= mark.revision)
    }

    /// Nothing is lost if this is dropped before it is ready.
    pub(crate) async fn next(&mut self) -> Result<Delivery, Error> {
        poll_fn(|context| self.poll_next(context)).await
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Delivery, Error>> {
        loop {
            // The backlog and the queue take turns.
            let queue_is_next = std::mem::take(&mut self.has_taken_backlog);
            if queue_is_next {
                self.hub.unsynced_changed.notify_one();
            }
            let delivery = if queue_is_next && let Poll::Ready(item) = self.poll_queued(context) {
                self.take_queued(item)
            } else if let Poll::Ready(Some((token, item))) =
                self.read_gate.poll(context, |context| self.read.poll_recv(context))
            {
                self.take_read(token, item)?
            } else {
                let item = ready!(self.poll_queued(context));
                self.take_queued(item)
            };
            if let Some(delivery) = delivery {
                return Poll::Ready(Ok(delivery));
            }
        }
    }

    /// Waits while too much is buffered. What was read from history does not: it counts as buffered already, and may be the
    /// very cause.
    fn poll_queued(&mut self, context: &mut Context<'_>) -> Poll<synced::SyncedItem> {
        while self.buffered.is_exhausted() {
            ready!(self.pause.get_or_insert_with(|| Box::pin(sleep(PAUSE))).as_mut().poll(context));
            self.pause = None;
        }
        self.pause = None;
        // The channel stays open, since `queue` has a sender.
        ready!(self.queued.poll_recv(context)).map_or(Poll::Pending, Poll::Ready)
    }

    fn take_queued(&mut self, item: synced::SyncedItem) -> Option<Delivery> {
        match item {
            synced::SyncedItem::Changes(token, changes, charge) => {
                self.watchers.contains_key(&token).then_some(Delivery::Changes(token, changes, charge))
            }
            synced::SyncedItem::Behind(token, from) => {
                self.unsync(token, from);
                None
            }
            synced::SyncedItem::Mark(mark) => Some(Delivery::Mark(mark)),
        }
    }

    fn take_read(&mut self, token: WatcherId, item: unsynced::CatchUpItem) -> Result<Option<Delivery>, Error> {
        self.has_taken_backlog = true;
        let last = match item {
            _ if !self.watchers.contains_key(&token) => return Ok(None),
            unsynced::CatchUpItem::Changes(changes, charge) => {
                return Ok(Some(Delivery::Changes(token, changes.into(), charge)));
            }
            unsynced::CatchUpItem::CaughtUp(next) => {
                self.sync(token, next);
                return Ok(None);
            }
            unsynced::CatchUpItem::Failed(Error::Refused(Failure::Compacted)) => Delivery::Compacted(token),
            unsynced::CatchUpItem::Failed(error) => return Err(error),
            unsynced::CatchUpItem::TooLarge(revision) => Delivery::TooLarge(token, revision),
        };
        self.remove(token);
        Ok(Some(last))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let tokens: Vec<_> = self.watchers.keys().copied().collect();
        tokens.into_iter().for_each(|token| self.remove(token));
    }
}
