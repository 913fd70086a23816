//! Tells others that the state is locked for long, so that they neither block a thread on it nor take the node for dead.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

/// Work that takes longer is taken to hang.
const HANGS_AFTER: Duration = Duration::from_hours(1);

/// Work that takes the longer, the larger the state is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Restore,
    /// A checksum for which commands wait.
    Checksum,
}

#[derive(Default)]
pub(crate) struct LongWork {
    /// The work that is under way, and when it has begun.
    work: watch::Sender<Option<(Work, Instant)>>,
    /// Since when the state machine is in a call that is usually short, such as a transaction.
    call_since: Mutex<Option<Instant>>,
    /// Of the readers that wait for a long call, only the holder of this lock blocks its thread.
    pub(crate) turn: tokio::sync::Mutex<()>,
}

/// The call ends when this is dropped.
pub(crate) struct InCall<'a>(&'a LongWork);

/// The work ends when this is dropped.
pub(crate) struct UnderWay<'a>(&'a LongWork);

impl LongWork {
    pub(crate) fn begin(&self, work: Work) -> UnderWay<'_> {
        self.work.send_replace(Some((work, Instant::now())));
        UnderWay(self)
    }

    /// Whether this work is under way, and does not hang.
    pub(crate) fn is_at(&self, work: Work) -> bool {
        self.work.borrow().is_some_and(|(present, since)| present == work && since.elapsed() < HANGS_AFTER)
    }

    pub(crate) fn begin_call(&self) -> InCall<'_> {
        *self.call_since.lock() = Some(Instant::now());
        InCall(self)
    }

    /// How long the present call has taken so far.
    pub(crate) fn call_duration(&self) -> Option<Duration> {
        self.call_since.lock().map(|since| since.elapsed())
    }

    /// Whether a call is under way, and does not hang.
    #[cfg(feature = "monitoring")]
    pub(crate) fn is_in_call(&self) -> bool {
        self.call_duration().is_some_and(|duration| duration < HANGS_AFTER)
    }

    /// Waits until no work is under way.
    pub(crate) async fn ended(&self) {
        // The channel stays open as long as `self` lives.
        let _ = self.work.subscribe().wait_for(Option::is_none).await;
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.work.send_replace(None);
    }
}

impl Drop for InCall<'_> {
    fn drop(&mut self) {
        *self.0.call_since.lock() = None;
    }
}
