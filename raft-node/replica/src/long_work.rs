//! Tells others that the state is locked for long, so that they neither block a thread on it nor take the node for dead.

use std::time::{Duration, Instant};

use tokio::sync::watch;

/// Work that takes longer is taken to hang.
const HANGS_AFTER: Duration = Duration::from_hours(1);

/// Work that takes the longer, the larger the state is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    Restore,
    /// A checksum for which commands wait.
    Checksum,
}

/// The work that is under way, and when it has begun.
#[derive(Default)]
pub(super) struct LongWork(watch::Sender<Option<(Work, Instant)>>);

/// The work ends when this is dropped.
pub(super) struct UnderWay<'a>(&'a LongWork);

impl LongWork {
    pub(super) fn begin(&self, work: Work) -> UnderWay<'_> {
        self.0.send_replace(Some((work, Instant::now())));
        UnderWay(self)
    }

    /// Whether this work is under way, and does not hang.
    pub(super) fn is_at(&self, work: Work) -> bool {
        self.0.borrow().is_some_and(|(present, since)| present == work && since.elapsed() < HANGS_AFTER)
    }

    /// Waits until no work is under way.
    pub(super) async fn ended(&self) {
        // The channel stays open as long as `self` lives.
        let _ = self.0.subscribe().wait_for(Option::is_none).await;
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.0.send_replace(None);
    }
}
