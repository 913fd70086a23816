//! What the state machine has applied lately, on its way to the readers of changes.
//!
//! The feed is bounded, and the state machine never waits for a reader. Without readers nothing is recorded, unless the
//! application has asked to [keep changes](crate::ReplicaBuilder::keep_changes).

mod backfill;
mod delivery;
mod kept;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use raft_core::{LogId, LogIndex};
use raft_node_remote::Cursor;
use raft_node_remote::lineage::{History, Lineage};
use raft_node_remote::poll::Logged;
use tokio::sync::watch;

pub(crate) use self::backfill::Backfill;
pub(crate) use self::delivery::LONGEST_SENT_ITEM;
use self::kept::Kept;
pub(crate) use self::kept::bytes;

type Namer = Arc<dyn Fn() -> Option<History> + Send + Sync>;

pub(crate) struct Feed {
    kept: Mutex<Kept>,
    /// It changes only under the state's write lock.
    state: Mutex<StateAt>,
    namer: RwLock<Namer>,
    backfill: watch::Sender<Backfill>,
}

/// How far the state has come. Within a batch, that is ahead of the kept changes.
#[derive(Clone, Copy, Default)]
struct StateAt {
    index: LogIndex,
    last_change: LogId,
}

impl Default for Feed {
    fn default() -> Self {
        Feed {
            kept: Mutex::default(),
            state: Mutex::default(),
            namer: RwLock::new(Arc::new(|| None)),
            backfill: watch::Sender::new(Backfill::Off),
        }
    }
}

/// For the builder and the state machine.
impl Feed {
    /// Keeps so many bytes of changes with or without readers. 0 keeps changes only for readers.
    pub(crate) fn keep(&self, bytes: usize) {
        if bytes > 0 {
            self.kept.lock().limit = Some(bytes);
            self.backfill.send_replace(Backfill::Due(LogIndex::ZERO));
        }
    }

    /// Sets what tells the name of the present history, as soon as the node knows that.
    pub(crate) fn name_with(&self, namer: impl Fn() -> Option<History> + Send + Sync + 'static) {
        *self.namer.write() = Arc::new(namer);
    }

    pub(crate) fn history(&self) -> Option<History> {
        self.namer.read()()
    }

    /// Announces the entries up to `last`. Returns where to record them, if they are wanted.
    pub(crate) fn begin(&self, last: LogIndex) -> Option<Vec<Logged>> {
        let mut kept = self.kept.lock();
        if !kept.is_wanted() {
            kept.unrecorded_through = last;
            return None;
        }
        Some(Vec::new())
    }

    pub(crate) fn set_state(&self, index: LogIndex, last_change: LogId) {
        *self.state.lock() = StateAt { index, last_change };
    }

    /// Ends a batch, once the state contains it, with what was `recorded`.
    pub(crate) fn end(&self, recorded: Option<Vec<Logged>>) {
        let StateAt { index, last_change } = *self.state.lock();
        let mut kept = self.kept.lock();
        kept.through = index;
        match recorded.filter(|_| kept.is_wanted()) {
            Some(recorded) => kept.append(recorded),
            None => drop(kept.restart_after(last_change)),
        }
    }

    /// The state has come to `index` without applying entries: it was opened or restored.
    pub(crate) fn skip_to(&self, index: LogIndex, lineage: &Lineage) {
        let mut kept = self.kept.lock();
        if lineage.last.index > kept.through {
            drop(kept.restart_after(lineage.last));
            if kept.limit.is_some() {
                self.backfill.send_replace(Backfill::Due(index));
            }
        }
        kept.through = index;
        kept.lineage = lineage.clone();
        self.set_state(index, lineage.last);
    }
}

/// For the readers.
impl Feed {
    /// Whether changes are kept without readers, too.
    pub(crate) fn keeps_changes(&self) -> bool {
        self.kept.lock().limit.is_some()
    }

    /// Counts a reader in. Returns the index after which changes are new to it.
    pub(crate) fn subscribe(&self) -> LogIndex {
        let mut kept = self.kept.lock();
        kept.readers += 1;
        kept.unrecorded_through.max(self.state_index())
    }

    pub(crate) fn unsubscribe(&self) {
        let mut kept = self.kept.lock();
        kept.readers -= 1;
        if !kept.is_wanted() {
            let last_change = kept.last_up_to(kept.through);
            let items = kept.restart_after(last_change);
            // The state machine does not wait until they are freed.
            drop(kept);
            drop(items);
        }
    }

    /// The last entry of a batch that has begun without a reader.
    pub(crate) fn unrecorded_through(&self) -> LogIndex {
        self.kept.lock().unrecorded_through
    }

    /// The last entry that the state contains.
    pub(crate) fn state_index(&self) -> LogIndex {
        self.state.lock().index
    }

    /// The cursor of the state, in the history that has this name.
    pub(crate) fn state_cursor(&self, history: Option<History>) -> Cursor {
        let kept = self.kept.lock();
        kept.lineage.cursor(history, self.state.lock().last_change)
    }

    /// The cluster in which the state was created.
    pub(crate) fn origin(&self) -> Option<u64> {
        let history = self.history()?;
        Some(self.kept.lock().lineage.origin(history))
    }
}
