//! Limits on the bytes of messages that are in memory at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Bytes that may be in use. They also count for the budget that this one is a part of.
#[derive(Debug)]
pub(super) struct Budget {
    used: AtomicUsize,
    limit: usize,
    whole: Option<Arc<Budget>>,
}

/// Bytes that count until this is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Budget { used: AtomicUsize::new(0), limit, whole: None })
    }

    pub(super) fn part(self: &Arc<Self>, limit: usize) -> Arc<Self> {
        Arc::new(Budget { used: AtomicUsize::new(0), limit, whole: Some(self.clone()) })
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    fn levels(&self) -> impl Iterator<Item = &Budget> {
        std::iter::successors(Some(self), |budget| budget.whole.as_deref())
    }

    /// Counts bytes whatever the limit.
    pub(super) fn force(self: &Arc<Self>, bytes: usize) -> Charge {
        self.levels().for_each(|budget| _ = budget.used.fetch_add(bytes, Relaxed));
        Charge { budget: self.clone(), bytes }
    }

    /// Counts bytes if they fit.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Option<Charge> {
        Some(self.force(bytes)).filter(|_| self.levels().all(|budget| budget.used() <= budget.limit))
    }

    /// Whether what can wait should do so.
    pub(super) fn is_half_used(&self) -> bool {
        self.levels().any(|budget| budget.used() > budget.limit / 2)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.levels().for_each(|budget| _ = budget.used.fetch_sub(self.bytes, Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_charge_must_fit_into_the_part_and_the_whole() {
        let whole = Budget::new(10);
        let (first, second) = (whole.part(6), whole.part(6));
        assert!(first.charge(7).is_none());
        let held = first.charge(6).unwrap();
        assert!(second.charge(5).is_none() && second.charge(4).is_some() && second.is_half_used());
        drop(held);
        assert_eq!([whole.used(), first.used(), second.used()], [0; 3]);
    }
}
