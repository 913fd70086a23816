//! Whether the feed has the changes that other members have kept. The module `peers::backfill` fetches them.

use std::collections::VecDeque;
use std::time::Duration;

use raft_core::{LogId, LogIndex};
use raft_node_remote::poll::Logged;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Feed;
use super::kept::Kept;

/// For so long after the members were asked, a gap is announced without asking them again.
const TRUSTED_FOR: Duration = Duration::from_secs(5);

/// A node that keeps changes begins as `Due`, and is so again after each snapshot with changes that it has not applied. So long
/// it is not ready: a rolling restart must not go on, and a move must not remove the old copy. One round of questions to the
/// members leads to `Done`, whatever they had. A reader that meets a gap later has another round `Requested`, since a member may
/// have been down. No gap is announced while a round is due or requested, if the feed has room for older changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backfill {
    /// The node keeps no changes.
    Off,
    /// Since the state has skipped to this index.
    Due(LogIndex),
    Requested,
    Done(Instant),
}

impl Backfill {
    pub(crate) fn is_due(self) -> bool {
        matches!(self, Backfill::Due(_))
    }
}

impl Kept {
    /// The newest change that is not kept, if there is room for it.
    fn wanted(&self) -> Option<LogIndex> {
        Some(self.after.index).filter(|index| !self.is_full && *index > self.lineage.start())
    }
}

impl Feed {
    pub(crate) fn backfill(&self) -> watch::Receiver<Backfill> {
        self.backfill.subscribe()
    }

    /// The value of [`APP_CHANGES_THROUGH`](raft_node_api::facts::names::APP_CHANGES_THROUGH).
    pub(crate) fn complete_through(&self) -> Option<LogIndex> {
        let kept = self.kept.lock();
        kept.limit.map(|_| if self.backfill.borrow().is_due() { LogIndex::ZERO } else { kept.through })
    }

    /// The index up to which changes are to be fetched, and the most bytes that are of use.
    pub(crate) fn wanted(&self) -> Option<(LogIndex, usize)> {
        let kept = self.kept.lock();
        kept.wanted().zip(kept.limit)
    }

    /// Adds all changes after `after` and up to the [wanted](Self::wanted) index `end`, unless the feed has moved on.
    pub(crate) fn prepend(&self, after: LogId, older: VecDeque<Logged>, end: LogIndex) {
        let mut kept = self.kept.lock();
        if kept.wanted() == Some(end) {
            kept.prepend(after, older);
        }
    }

    /// Ends a round that has begun in the state `begun`, unless another is due by now.
    pub(crate) fn end_backfill(&self, begun: Backfill) {
        self.backfill.send_if_modified(|state| {
            let is_same = *state == begun;
            if is_same {
                *state = Backfill::Done(Instant::now());
            }
            is_same
        });
    }

    /// Whether a reader that lacks older changes than those `kept` should wait for them. Requests a round if need be.
    pub(super) fn awaits_backfill(&self, kept: &Kept) -> bool {
        if kept.wanted().is_none() {
            return false;
        }
        self.backfill.send_if_modified(|state| {
            let is_stale = matches!(state, Backfill::Done(at) if at.elapsed() >= TRUSTED_FOR);
            if is_stale {
                *state = Backfill::Requested;
            }
            is_stale
        });
        matches!(*self.backfill.borrow(), Backfill::Due(_) | Backfill::Requested)
    }
}
