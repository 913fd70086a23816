//! Whether an application without `USES_TIME` has had a deadline. No such deadline is ever met.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const PROBLEM: &str = "the application has a deadline, but does not set `USES_TIME`, so nothing expires; add \
    `const USES_TIME: bool = true;` to it, and upgrade all nodes";

/// Clones share it, and so do all replicas of a node. Once set, it stays set: only another program fixes the cause.
#[derive(Clone, Default)]
pub(crate) struct IgnoredDeadline(Arc<AtomicBool>);

impl IgnoredDeadline {
    /// The first call logs the problem.
    pub(crate) fn note(&self) {
        if !self.0.swap(true, Ordering::Relaxed) {
            tracing::error!("{PROBLEM}");
        }
    }

    /// The problem and its remedy, once it was noted.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        self.0.load(Ordering::Relaxed).then_some(PROBLEM)
    }
}
