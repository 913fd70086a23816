//! Hands changes to watchers. A watcher is a position in the store's history, so nothing has to be kept for a slow one.
//!
//! The [`Hub`] reads each new change once, and puts it into the bounded queues of the watchers that have *joined* it. A
//! watcher with an old start or a full queue is *behind*: it reads history itself, as fast as its client takes it, and
//! joins when it has caught up. The store never waits for any of this.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::JoinSet;

use super::budget::{Budget, Charge};
use super::metrics::Metrics;
use crate::history::{Error, History, until_answered};
use crate::kv::history::{Change, Changes, Failure, KeyRange, Query};

/// Most watchers of a node.
const MAX_WATCHERS: usize = 1 << 18;
/// Bytes of changes in the queue of one subscription, and in all queues.
const QUEUE_BYTES: usize = 4 << 20;
const ALL_QUEUES_BYTES: usize = 128 << 20;
/// Bytes of the last changes that the hub keeps. Without them a watcher that catches up under load would always come a
/// moment too late.
const RECENT_BYTES: usize = 2 << 20;
/// Revisions that a hub without watchers goes back for the first one.
const REWIND: i64 = 1000;

/// Reads of history at a time. Each may return a large revision, which counts only once it is there.
const READS: usize = 2;
/// Pause while too much is buffered.
const PAUSE: Duration = Duration::from_millis(50);

/// Tells a watcher from all others of the node.
pub(super) type Token = u64;

/// Some history, which counts as buffered.
type Read = Result<(Changes, Charge), Error>;

pub(super) struct Hub {
    history: Arc<History>,
    metrics: Arc<Metrics>,
    queues: Arc<Budget>,
    state: Mutex<State>,
    has_watchers: Notify,
    reads: Semaphore,
}

/// Invariant: every joined watcher has been sent its changes up to `revision`, and `recent` has all changes from
/// `recent_from` up to there.
#[derive(Default)]
struct State {
    revision: i64,
    recent: VecDeque<Arc<Change>>,
    recent_from: i64,
    recent_bytes: usize,
    /// The joined watchers of one key, and those of ranges.
    of_key: HashMap<Bytes, HashMap<Token, Joined>>,
    of_range: HashMap<Token, (KeyRange, Joined)>,
    last_token: Token,
}

struct Joined {
    /// Earlier changes are not for this watcher.
    from: i64,
    queue: Arc<Queue>,
}

/// Besides the changes, which the budget limits, it holds one item for each watcher at most, and one mark.
struct Queue {
    items: mpsc::UnboundedSender<Item>,
    budget: Arc<Budget>,
}

enum Item {
    Changes(Token, Vec<Arc<Change>>, Charge),
    /// The watcher has left the hub, and lacks the changes from this revision on.
    Behind(Token, i64),
    Mark(Mark),
}

impl Joined {
    /// Queues those of the changes that are for this watcher. Returns `false` if it has to leave.
    fn send<'a>(&self, token: Token, changes: impl Iterator<Item = &'a Arc<Change>>) -> bool {
        let changes: Vec<_> = changes.filter(|change| change.current.mod_revision >= self.from).cloned().collect();
        let Some(first) = changes.first().map(|change| change.current.mod_revision) else { return true };
        let charge = self.queue.budget.charge(changes.iter().map(|change| change.bytes()).sum());
        let stays = charge.is_some();
        // A subscription that is gone has taken its watchers along.
        let _ = self
            .queue
            .items
            .send(charge.map_or(Item::Behind(token, first), |charge| Item::Changes(token, changes, charge)));
        stays
    }
}

impl State {
    fn is_empty(&self) -> bool {
        self.of_key.is_empty() && self.of_range.is_empty()
    }

    fn start_over(&mut self, revision: i64) {
        self.recent.clear();
        (self.revision, self.recent_from, self.recent_bytes) = (revision, revision + 1, 0);
    }

    /// Hands out the changes after `revision`. Returns how many watchers have had to leave.
    fn dispatch(&mut self, Changes { changes, next }: Changes) -> u64 {
        let changes: Vec<_> = changes.into_iter().map(Arc::new).collect();
        let key = |at: &usize| &changes[*at].current.key;
        // Stable, so the changes of one key stay in order.
        let mut by_key: Vec<_> = (0..changes.len()).collect();
        by_key.sort_by_key(key);
        let mut left = 0;
        let mut send = |token: &Token, watcher: &Joined, positions: &[usize]| {
            let stays = watcher.send(*token, positions.iter().map(|at| &changes[*at]));
            left += u64::from(!stays);
            stays
        };
        for same in by_key.chunk_by(|a, b| key(a) == key(b)) {
            if let Some(watchers) = self.of_key.get_mut(key(&same[0])) {
                watchers.retain(|token, watcher| send(token, watcher, same));
                if watchers.is_empty() {
                    self.of_key.remove(key(&same[0]));
                }
            }
        }
        self.of_range.retain(|token, (keys, watcher)| {
            let rest = &by_key[by_key.partition_point(|at| *key(at) < keys.start)..];
            let mut positions: Vec<_> = rest.iter().copied().take_while(|at| keys.contains(key(at))).collect();
            positions.sort_unstable();
            positions.is_empty() || send(token, watcher, &positions)
        });
        self.revision = next - 1;
        self.recent_bytes += changes.iter().map(|change| change.bytes()).sum::<usize>();
        self.recent.extend(changes);
        while self.recent_bytes > RECENT_BYTES
            && let Some(oldest) = self.recent.pop_front()
        {
            (self.recent_bytes, self.recent_from) =
                (self.recent_bytes - oldest.bytes(), oldest.current.mod_revision + 1);
        }
        left
    }

    /// Has every watcher go on by itself.
    fn dismiss_all(&mut self) {
        let of_key = self.of_key.drain().flat_map(|(_, watchers)| watchers);
        for (token, watcher) in of_key.chain(self.of_range.drain().map(|(token, (_, watcher))| (token, watcher))) {
            let _ = watcher.queue.items.send(Item::Behind(token, watcher.from.max(self.revision + 1)));
        }
    }
}

impl Hub {
    pub(super) fn new(history: Arc<History>, metrics: Arc<Metrics>) -> Arc<Hub> {
        let (queues, state) = (Budget::new(ALL_QUEUES_BYTES), Mutex::default());
        Arc::new(Hub { history, metrics, queues, state, has_watchers: Notify::new(), reads: Semaphore::new(READS) })
    }

    /// The first revision that a joined watcher lacks, if there is any watcher.
    pub(super) fn next_revision(&self) -> Option<i64> {
        let state = self.state.lock();
        (!state.is_empty()).then_some(state.revision + 1)
    }

    /// Reads new changes as long as somebody watches.
    pub(super) async fn run(&self) {
        let mut progress = self.history.store().progress();
        loop {
            let Some(from) = self.next_revision() else {
                self.has_watchers.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                _ = progress.wait_for(|progress| progress.revision >= from) => {}
                () = self.has_watchers.notified() => continue,
            }
            let changes = self.history.peek(&Query::Changes { keys: KeyRange::ALL, from }).await;
            let mut state = self.state.lock();
            match changes {
                // It has started over meanwhile.
                _ if state.revision + 1 != from => {}
                Ok(changes) => _ = self.metrics.overflows.inc_by(state.dispatch(changes.value)),
                Err(_) => state.dismiss_all(),
            }
        }
    }

    /// Reads some history for a watcher that is behind, when there is room for it.
    async fn read(&self, keys: KeyRange, from: i64, buffered: Arc<Budget>) -> Read {
        let _turn = loop {
            let turn = self.reads.acquire().await;
            if !buffered.is_half_used() {
                break turn;
            }
            drop(turn);
            tokio::time::sleep(PAUSE).await;
        };
        let query = Query::Changes { keys, from };
        let read = until_answered(|| self.history.peek::<Changes>(&query)).await?.value;
        let charge = buffered.force(read.changes.iter().map(Change::bytes).sum());
        Ok((read, charge))
    }

    /// Returns `false` if the watcher is too far behind.
    fn join(&self, token: Token, keys: &KeyRange, watcher: Joined) -> bool {
        let mut state = self.state.lock();
        if state.is_empty() {
            let applied = self.history.progress().revision;
            state.start_over((watcher.from - 1).clamp((applied - REWIND).max(0), applied));
            self.has_watchers.notify_one();
        }
        if watcher.from < state.recent_from {
            return false;
        }
        let missed = state.recent.partition_point(|change| change.current.mod_revision < watcher.from);
        if !watcher.send(token, state.recent.range(missed..).filter(|change| keys.contains(&change.current.key))) {
            return true;
        }
        if keys.is_one() {
            state.of_key.entry(keys.start.clone()).or_default().insert(token, watcher);
        } else {
            state.of_range.insert(token, (keys.clone(), watcher));
        }
        true
    }

    fn leave(&self, token: Token, keys: &KeyRange) {
        let mut state = self.state.lock();
        state.of_range.remove(&token);
        if state
            .of_key
            .get_mut(&keys.start)
            .is_some_and(|watchers| watchers.remove(&token).is_some() && watchers.is_empty())
        {
            state.of_key.remove(&keys.start);
        }
        self.metrics.watchers.dec();
    }
}

/// The watchers of one stream.
pub(super) struct Subscription {
    hub: Arc<Hub>,
    queue: Arc<Queue>,
    items: mpsc::UnboundedReceiver<Item>,
    watchers: HashMap<Token, Watcher>,
    /// Those that are behind, each with the first revision that it lacks. They take turns.
    behind: VecDeque<(Token, i64)>,
    /// The read for one more of them. It is a task, so that it ends even if the client stops reading meanwhile.
    reading: JoinSet<(Token, Read)>,
    buffered: Arc<Budget>,
    marks: u64,
}

struct Watcher {
    keys: KeyRange,
    /// The number of marks before it joined, and the revision that it joined at.
    joined: Option<(u64, i64)>,
}

/// The hub's revision at a point in a subscription's queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    number: u64,
    pub(super) revision: i64,
}

pub(super) enum Delivery {
    /// Whole revisions, in order. They count until the charge is dropped.
    Changes(Token, Vec<Arc<Change>>, Charge),
    /// The changes that the watcher needs next are gone, and so is the watcher.
    Compacted(Token),
    Mark(Mark),
}

impl Subscription {
    /// What it reads from history counts as `buffered`.
    pub(super) fn new(hub: Arc<Hub>, buffered: Arc<Budget>) -> Self {
        let (sender, items) = mpsc::unbounded_channel();
        let queue = Arc::new(Queue { items: sender, budget: hub.queues.part(QUEUE_BYTES) });
        Subscription {
            hub,
            queue,
            items,
            watchers: HashMap::new(),
            behind: VecDeque::new(),
            reading: JoinSet::new(),
            buffered,
            marks: 0,
        }
    }

    /// Watches keys from a revision on.
    pub(super) fn add(&mut self, keys: &KeyRange, from: i64) -> Result<Token, Error> {
        if self.hub.metrics.watchers.get() >= MAX_WATCHERS.cast_signed() as i64 {
            return Err(Error::Busy);
        }
        self.hub.metrics.watchers.inc();
        let token = {
            let mut state = self.hub.state.lock();
            state.last_token += 1;
            state.last_token
        };
        // A copy, or the whole buffer that the request came in would stay.
        let keys = KeyRange { start: Bytes::copy_from_slice(&keys.start), end: Bytes::copy_from_slice(&keys.end) };
        self.watchers.insert(token, Watcher { keys, joined: None });
        self.join(token, from.max(1));
        Ok(token)
    }

    pub(super) fn remove(&mut self, token: Token) {
        if let Some(watcher) = self.watchers.remove(&token) {
            self.hub.leave(token, &watcher.keys);
            self.behind.retain(|(other, _)| *other != token);
        }
    }

    fn join(&mut self, token: Token, from: i64) {
        let Some(watcher) = self.watchers.get_mut(&token) else { return };
        if self.hub.join(token, &watcher.keys, Joined { from, queue: self.queue.clone() }) {
            watcher.joined = Some((self.marks, from));
        } else {
            self.behind.push_back((token, from));
        }
    }

    /// Has a [`Delivery::Mark`] follow all that the hub has handed out so far.
    pub(super) fn mark(&mut self) {
        self.marks += 1;
        // With the lock, so that no later change comes before it.
        let state = self.hub.state.lock();
        let _ = self.queue.items.send(Item::Mark(Mark { number: self.marks, revision: state.revision }));
    }

    /// Whether a watcher has had all its changes up to a mark that was just delivered, and none after it.
    pub(super) fn has_reached(&self, token: Token, mark: Mark) -> bool {
        let joined = self.watchers.get(&token).and_then(|watcher| watcher.joined);
        joined.is_some_and(|(marks, from)| marks < mark.number && from - 1 <= mark.revision)
    }

    /// Nothing is lost if this is dropped before it is ready.
    ///
    /// While too much is buffered it delivers only what it has read from history. That counts as buffered already, and
    /// may be the very cause.
    pub(super) async fn next(&mut self) -> Result<Delivery, Error> {
        loop {
            if self.reading.is_empty()
                && let Some((token, from)) = self.behind.pop_front()
            {
                let (hub, keys, buffered) =
                    (self.hub.clone(), self.watchers[&token].keys.clone(), self.buffered.clone());
                self.reading.spawn(async move { (token, hub.read(keys, from, buffered).await) });
            }
            let must_wait = self.buffered.is_exhausted();
            let delivery = tokio::select! {
                () = async { tokio::time::sleep(PAUSE).await }, if must_wait => None,
                Some(item) = self.items.recv(), if !must_wait => self.take(item),
                Some(read) = self.reading.join_next() => {
                    let (token, read) = read.map_err(|_| Error::Stopped)?;
                    self.has_read(token, read)?
                }
            };
            if let Some(delivery) = delivery {
                return Ok(delivery);
            }
        }
    }

    fn take(&mut self, item: Item) -> Option<Delivery> {
        match item {
            Item::Changes(token, changes, charge) => {
                self.watchers.contains_key(&token).then_some(Delivery::Changes(token, changes, charge))
            }
            Item::Behind(token, from) => {
                self.watchers.get_mut(&token)?.joined = None;
                self.behind.push_back((token, from));
                None
            }
            Item::Mark(mark) => Some(Delivery::Mark(mark)),
        }
    }

    fn has_read(&mut self, token: Token, read: Read) -> Result<Option<Delivery>, Error> {
        match read {
            _ if !self.watchers.contains_key(&token) => Ok(None),
            Ok((Changes { changes, next }, charge)) => {
                self.join(token, next);
                Ok((!changes.is_empty())
                    .then(|| Delivery::Changes(token, changes.into_iter().map(Arc::new).collect(), charge)))
            }
            Err(Error::Refused(Failure::Compacted)) => {
                self.remove(token);
                Ok(Some(Delivery::Compacted(token)))
            }
            Err(error) => Err(error),
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.watchers.iter().for_each(|(token, watcher)| self.hub.leave(*token, &watcher.keys));
    }
}
