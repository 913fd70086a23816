//! Who answers for the memory of a buffer that the store is done with, while views still share it.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

/// Belongs to one buffer.
#[derive(Default)]
pub(super) struct Retention {
    /// The size of the buffer once the store has let go of it, and zero before.
    bytes: AtomicUsize,
    /// Whether one of its sharers counts these bytes.
    is_counted: AtomicBool,
}

impl Retention {
    /// From now on only views keep the buffer, which has so many bytes.
    pub(super) fn leave_to_views(&self, bytes: usize) {
        self.bytes.store(bytes, Relaxed);
    }

    pub(super) fn share(self: &Arc<Self>) -> Share {
        Share { retention: self.clone(), counts: Cell::new(false) }
    }
}

/// One view's hold on a buffer.
pub(super) struct Share {
    retention: Arc<Retention>,
    counts: Cell<bool>,
}

impl Share {
    /// The bytes that this view has to count. The first view that asks gets all of them, until it is dropped.
    pub(super) fn bytes(&self) -> usize {
        let bytes = self.retention.bytes.load(Relaxed);
        if bytes > 0 && !self.retention.is_counted.swap(true, Relaxed) {
            self.counts.set(true);
        }
        if self.counts.get() { bytes } else { 0 }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if self.counts.get() {
            self.retention.is_counted.store(false, Relaxed);
        }
    }
}
