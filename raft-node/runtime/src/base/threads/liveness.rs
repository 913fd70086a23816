//! Tells when no thread works for a group any more.

use std::fmt::Debug;
use std::sync::Arc;

use parking_lot::Mutex;

/// Held by everything that works for a group on other threads. A guard that is left here is dropped together with the
/// last clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Presence(Arc<Mutex<Option<Box<dyn Guard>>>>);

trait Guard: Debug + Send {}

impl<T: Debug + Send> Guard for T {}

impl Presence {
    /// Leaves the guard. No new work for the group may begin afterwards.
    pub(crate) fn leave(&self, guard: impl Debug + Send + 'static) {
        *self.0.lock() = Some(Box::new(guard));
    }
}
