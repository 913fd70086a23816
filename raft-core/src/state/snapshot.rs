//! Snapshots under way: those that a leader sends to a follower, and those that a server takes over.

use std::time::Duration;

use crate::types::{Instant, LogId, LogIndex, Restore};

/// Most doublings of the wait after a failed snapshot, which begins with one heartbeat interval.
const MOST_DOUBLINGS: u32 = 6;

/// The snapshots that a leader sends to a follower: one at a time.
#[derive(Clone, Copy, Debug, Default)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Sending {
    /// The snapshot that is being sent, or is to be sent again after a failure. As long as the follower needs compacted
    /// entries, it gets nothing else but heartbeats.
    transfer: Option<SnapshotAttempt>,
    /// Last index of the newest snapshot that has arrived at the follower. It is matched only when the follower's state
    /// machine has taken the snapshot over, which can take long.
    delivered: LogIndex,
}

/// One attempt to send a snapshot.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "sim", derive(Hash))]
struct SnapshotAttempt {
    /// The snapshot is only of use if it reaches this index: the start of the log when it was asked for.
    at_least: LogIndex,
    /// When it was asked for.
    since: Instant,
    /// When to retry a failed transfer; `None` while one is running.
    again_at: Option<Instant>,
    /// Failed transfers since the last success or link reset, at most [`MOST_DOUBLINGS`].
    failures: u32,
}

impl Sending {
    /// Whether to send a snapshot that reaches `at_least` now, for a follower that needs compacted entries. If so,
    /// notes that the transfer begins.
    ///
    /// One is sent at a time, and after a failure only when the wait is over. A failed one is forgotten once the
    /// follower has what was in it: only the report was lost, or entries were quicker.
    pub(crate) fn begin(&mut self, at_least: LogIndex, match_index: LogIndex, now: Instant) -> bool {
        self.transfer.take_if(|snapshot| snapshot.again_at.is_some() && snapshot.at_least <= match_index);
        let due = self.transfer.is_none_or(|snapshot| snapshot.again_at.is_some_and(|at| now >= at));
        if due {
            let failures = self.transfer.map_or(0, |snapshot| snapshot.failures);
            self.transfer = Some(SnapshotAttempt { at_least, since: now, again_at: None, failures });
        }
        due
    }

    /// The snapshot transfer that is running: the index that it must reach, and when it began.
    pub(crate) fn running(&self) -> Option<(LogIndex, Instant)> {
        self.transfer.filter(|snapshot| snapshot.again_at.is_none()).map(|snapshot| (snapshot.at_least, snapshot.since))
    }

    /// Whether a snapshot did not arrive, and another is to be sent.
    pub(crate) fn has_failed(&self) -> bool {
        self.transfer.is_some_and(|snapshot| snapshot.again_at.is_some())
    }

    /// Notes the end of a transfer: `last` is the snapshot's last index, or `None` if the transfer failed. Returns that
    /// index if the follower, whose next entry was `next_index`, goes on from there.
    ///
    /// A snapshot that does not reach far enough has failed, too. A failed one is retried after `wait`, doubled for
    /// each failure before it.
    pub(crate) fn ended(
        &mut self,
        last: Option<LogIndex>,
        next_index: LogIndex,
        now: Instant,
        wait: Duration,
    ) -> Option<LogIndex> {
        // Otherwise a second report about the same transfer, perhaps.
        let snapshot = self.transfer.take_if(|snapshot| snapshot.again_at.is_none())?;
        match last.filter(|last| *last >= snapshot.at_least) {
            // The follower may have got these entries by other means.
            Some(last) if last < next_index => None,
            Some(last) => {
                self.delivered = last;
                Some(last)
            }
            None => {
                let again_at = Some(now + wait.saturating_mul(1 << snapshot.failures));
                let failures = (snapshot.failures + 1).min(MOST_DOUBLINGS);
                self.transfer = Some(SnapshotAttempt { again_at, failures, ..snapshot });
                None
            }
        }
    }

    /// The index that the follower reaches at least with the snapshots that have arrived or are on their way.
    pub(crate) fn brings(&self) -> LogIndex {
        self.running().map_or(self.delivered, |(at_least, _)| at_least.max(self.delivered))
    }

    /// As [`brings`](Self::brings), with a snapshot that has failed.
    pub(crate) fn needed_up_to(&self) -> LogIndex {
        self.transfer.map_or(self.delivered, |snapshot| snapshot.at_least.max(self.delivered))
    }

    /// After a link reset: the cause of the failures may be gone.
    pub(crate) fn retry_at_once(&mut self) {
        if let Some(snapshot) = &mut self.transfer {
            snapshot.failures = 0;
            snapshot.again_at = snapshot.again_at.map(|_| Instant(0));
        }
    }

    /// See [`Raft::forget_time`](crate::Raft::forget_time).
    #[cfg(feature = "sim")]
    pub(crate) fn forget_time(&mut self, now: Instant) {
        if let Sending { transfer: Some(SnapshotAttempt { at_least: _, since, again_at, failures }), delivered: _ } =
            self
        {
            (*since, *again_at, *failures) = (now, again_at.map(|_| now), 0);
        }
    }
}

/// Snapshots that this server has received and not taken over yet.
///
/// Invariants: `handed_out` ends after all entries that the state machine was given, and it is given none meanwhile;
/// `next` ends after `handed_out`.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "sim", derive(Hash))]
pub(crate) struct Restoring {
    /// The snapshot that the state machine is taking over.
    pub(crate) handed_out: Option<Restore>,
    /// The snapshot to be handed out next.
    pub(crate) next: Option<Restore>,
}

impl Restoring {
    /// Whether there are none.
    pub(crate) fn is_empty(&self) -> bool {
        self.handed_out.is_none() && self.next.is_none()
    }

    /// The last entry of the snapshot that the state machine is taking over.
    pub(crate) fn handed_out(&self) -> Option<LogId> {
        self.handed_out.as_ref().map(|restore| restore.meta.last)
    }

    /// The last entry of the newest snapshot.
    pub(crate) fn newest(&self) -> Option<LogId> {
        self.next.as_ref().or(self.handed_out.as_ref()).map(|restore| restore.meta.last)
    }
}
