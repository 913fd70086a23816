//! The watchers that are behind. One read of history serves all that need it, and whose clients have room.
//!
//! Every other read begins where the oldest watcher is, so that it catches up with the others, and shares their reads.
//! Those in between begin at the watcher that has waited longest.

use std::collections::HashMap;
use std::sync::Arc;

use raft_node_kv::commands::{Change, ChangeId, ChangeSlice, Failure, KeyRange, request};
use raft_node_kv::service::{Done, Error};
use tokio::sync::mpsc;

use super::WatcherId;
use super::by_key::{ByKey, bytes_of};
use crate::base::budget::{Budget, Charge};

/// Most watchers that share one read.
const SHARING: usize = 4096;
/// Most bytes of one revision for one watcher. They are in memory together, since they go into one response.
const MAX_REVISION_BYTES: usize = 512 << 20;

/// What was read for the watchers of one subscription. The budget limits it.
pub(super) struct Backlog {
    pub(super) items: mpsc::UnboundedSender<(WatcherId, CatchUpItem)>,
    pub(super) budget: Arc<Budget>,
    /// That of the connection, of which `budget` is a part. A single revision may need so much.
    pub(super) buffered: Arc<Budget>,
}

/// All but `Changes` are the last that a watcher gets here.
pub(super) enum CatchUpItem {
    /// Whole revisions, in order.
    Changes(Vec<Arc<Change>>, Charge),
    /// It has had all that the store had. This revision is the next.
    CaughtUp(i64),
    /// Its changes in this revision are beyond [`MAX_REVISION_BYTES`].
    TooLarge(i64),
    Failed(Error),
}

struct UnsyncedWatcher {
    keys: KeyRange,
    with_previous: bool,
    /// The first change that it lacks.
    from: ChangeId,
    /// Its changes of that revision so far, and their charge.
    partial: Option<(Vec<Arc<Change>>, Charge)>,
    /// It had to drop that part, and begins anew when no other watcher is large.
    is_postponed: bool,
    /// The number of the last read that it took part in.
    served: u64,
    backlog: Arc<Backlog>,
}

impl UnsyncedWatcher {
    fn has_room(&self) -> bool {
        !self.backlog.budget.is_half_used()
    }

    fn is_ready(&self) -> bool {
        self.partial.is_some() || self.has_room()
    }

    /// Whether it can tell its own changes among those from this one on, which come without their numbers.
    fn can_share(&self, from: ChangeId) -> bool {
        self.from == from || self.from > from && self.from.number == 0
    }

    fn send(&self, token: WatcherId, item: CatchUpItem) {
        // A subscription that is gone has taken its watchers along.
        let _ = self.backlog.items.send((token, item));
    }
}

/// One read of history, and the watchers that it is for.
pub(super) struct Read {
    pub(super) query: request::ChangeSlice,
    from: ChangeId,
    tokens: Vec<WatcherId>,
}

#[derive(Default)]
pub(super) struct Unsynced {
    watchers: HashMap<WatcherId, UnsyncedWatcher>,
    reads: u64,
    /// The one watcher that may go on with its revision although too much is buffered.
    large: Option<WatcherId>,
}

impl Unsynced {
    pub(super) fn add(
        &mut self,
        token: WatcherId,
        keys: KeyRange,
        from: i64,
        with_previous: bool,
        backlog: Arc<Backlog>,
    ) {
        let from = ChangeId::first_of(from);
        self.watchers.insert(
            token,
            UnsyncedWatcher {
                keys,
                with_previous,
                from,
                partial: None,
                is_postponed: false,
                served: self.reads,
                backlog,
            },
        );
    }

    pub(super) fn remove(&mut self, token: WatcherId) {
        self.watchers.remove(&token);
        self.large.take_if(|large| *large == token);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    /// The first revision that a watcher lacks whose client has room.
    pub(super) fn next_revision(&self) -> Option<i64> {
        self.watchers.values().filter(|watcher| watcher.is_ready()).map(|watcher| watcher.from.revision).min()
    }

    /// `None`: no client has room.
    pub(super) fn next_read(&mut self) -> Option<Read> {
        let is_ready =
            |watcher: &UnsyncedWatcher| watcher.is_ready() && !(watcher.is_postponed && self.large.is_some());
        let mut ready: Vec<_> = self.watchers.iter().filter(|(_, watcher)| is_ready(watcher)).collect();
        let first = if self.reads.is_multiple_of(2) {
            ready.iter().min_by_key(|(_, watcher)| watcher.from)
        } else {
            ready.iter().min_by_key(|(_, watcher)| (watcher.served, watcher.from))
        };
        let from = first?.1.from;
        ready.retain(|(_, watcher)| watcher.can_share(from));
        ready.sort_unstable_by_key(|(token, watcher)| (watcher.from, watcher.served, **token));
        ready.truncate(SHARING);
        let ranges = ready.iter().map(|(_, watcher)| watcher.keys.clone()).collect();
        let with_previous = ready.iter().any(|(_, watcher)| watcher.with_previous);
        let tokens = ready.iter().map(|(token, _)| **token).collect();
        self.reads += 1;
        Some(Read { query: request::ChangeSlice { ranges, from, with_previous }, from, tokens })
    }

    pub(super) fn dispatch(&mut self, read: &Read, outcome: Result<Done<ChangeSlice>, Error>) {
        let Done { revision, value: ChangeSlice { changes, next }, .. } = match outcome {
            Ok(done) => done,
            Err(error) => return self.fail(read, &error),
        };
        let by_key = ByKey::new(changes);
        for &token in &read.tokens {
            let last = self.advance(token, &by_key, next).or_else(|| {
                let from = self.watchers.get(&token)?.from;
                (from.revision > revision).then_some(CatchUpItem::CaughtUp(from.revision))
            });
            if let Some(item) = last {
                self.end(token, item);
            }
        }
    }

    fn fail(&mut self, read: &Read, error: &Error) {
        let concerns_all = *error != Error::Refused(Failure::Compacted);
        for &token in &read.tokens {
            if self.watchers.get(&token).is_some_and(|watcher| concerns_all || watcher.from == read.from) {
                self.end(token, CatchUpItem::Failed(error.clone()));
            }
        }
    }

    fn end(&mut self, token: WatcherId, item: CatchUpItem) {
        self.watchers.get(&token).inspect(|watcher| watcher.send(token, item));
        self.remove(token);
    }

    /// Gives a watcher its part of the changes before `next`, if its client has room. Returns why it must end.
    fn advance(&mut self, token: WatcherId, by_key: &ByKey, next: ChangeId) -> Option<CatchUpItem> {
        let watcher = self.watchers.get_mut(&token).filter(|watcher| watcher.from < next)?;
        let own = by_key.of(&watcher.keys, watcher.from.revision);
        if !own.is_empty() && !watcher.is_ready() {
            return None;
        }
        watcher.from = next;
        watcher.served = self.reads;
        watcher.is_postponed = false;
        let (mut changes, bytes) = watcher.partial.take().map_or((Vec::new(), 0), |(it, charge)| (it, charge.bytes()));
        let bytes = bytes + bytes_of(&own);
        changes.extend(own);
        if changes.is_empty() {
            return None;
        }
        let charge = watcher.backlog.budget.force(bytes);
        if next.number == 0 {
            watcher.send(token, CatchUpItem::Changes(changes, charge));
            self.large.take_if(|large| *large == token);
        } else if bytes > MAX_REVISION_BYTES {
            return Some(CatchUpItem::TooLarge(next.revision));
        } else if !watcher.backlog.buffered.is_half_used() || *self.large.get_or_insert(token) == token {
            watcher.partial = Some((changes, charge));
        } else {
            watcher.from = ChangeId::first_of(next.revision);
            watcher.is_postponed = true;
        }
        None
    }
}

#[cfg(test)]
mod tests;
