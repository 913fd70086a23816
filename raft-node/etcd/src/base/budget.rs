//! Limits on the bytes of messages that are in memory at a time.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Bytes that may be in use. They also count for the budget that this one is a part of.
#[derive(Debug)]
pub(crate) struct Budget {
    used: AtomicUsize,
    /// How often bytes have been released.
    released: AtomicUsize,
    limit: usize,
    whole: Option<Arc<Budget>>,
}

/// Bytes that count until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Budget { used: 0.into(), released: 0.into(), limit, whole: None })
    }

    pub(crate) fn part(self: &Arc<Self>, limit: usize) -> Arc<Self> {
        Arc::new(Budget { used: 0.into(), released: 0.into(), limit, whole: Some(self.clone()) })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    fn levels(&self) -> impl Iterator<Item = &Budget> {
        std::iter::successors(Some(self), |budget| budget.whole.as_deref())
    }

    /// Counts bytes whatever the limit.
    pub(crate) fn force(self: &Arc<Self>, bytes: usize) -> Charge {
        self.levels().for_each(|budget| _ = budget.used.fetch_add(bytes, Relaxed));
        Charge { budget: self.clone(), bytes }
    }

    /// Counts bytes if they fit.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Option<Charge> {
        let charge = self.force(bytes);
        self.levels().all(|budget| budget.used() <= budget.limit).then_some(charge)
    }

    /// Whether this part uses less than half of what is still free in the whole.
    pub(crate) fn is_within_share(&self) -> bool {
        self.whole.as_deref().is_none_or(|whole| self.used() < whole.limit.saturating_sub(whole.used()) / 2)
    }

    /// Whether what can wait should do so.
    pub(crate) fn is_half_used(&self) -> bool {
        self.levels().any(|budget| budget.used() > budget.limit / 2)
    }

    /// Whether even what is urgent must wait: this part is half used, or the whole is used up.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.used() > self.limit / 2 || self.levels().any(|budget| budget.used() > budget.limit)
    }

    /// Returns when this part has released nothing for so long, while others wait for room in the whole.
    pub(crate) async fn is_stuck(&self, patience: Duration) {
        loop {
            let (released, held) = (self.released.load(Relaxed), self.used());
            tokio::time::sleep(patience).await;
            if held > 0
                && released == self.released.load(Relaxed)
                && self.whole.as_deref().is_some_and(Budget::is_half_used)
            {
                return;
            }
        }
    }
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Ceases to count some of the bytes.
    pub(crate) fn release(&mut self, bytes: usize) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.budget.released.fetch_add(1, Relaxed);
        self.budget.levels().for_each(|budget| _ = budget.used.fetch_sub(bytes, Relaxed));
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.release(self.bytes);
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

    #[test]
    fn parts_that_take_their_whole_share_leave_some_for_the_next() {
        let whole = Budget::new(900);
        let parts = [(); 3].map(|()| whole.part(900));
        let fill = |part: &Arc<Budget>| std::iter::from_fn(|| part.is_within_share().then(|| part.force(1))).collect();
        let charges: [Vec<Charge>; 3] = parts.each_ref().map(fill);
        assert_eq!(charges.map(|charges| charges.len()), [300, 200, 133]);
    }

    #[tokio::test]
    async fn only_a_part_that_holds_what_others_wait_for_is_stuck() {
        let whole = Budget::new(10);
        let (first, second) = (whole.part(6), whole.part(6));
        let is_stuck = async |part: &Budget| {
            tokio::time::timeout(Duration::from_millis(100), part.is_stuck(Duration::ZERO)).await.is_ok()
        };
        let _little = first.force(2);
        assert!(!is_stuck(&first).await);
        let _much = first.force(4);
        assert!(!is_stuck(&second).await && !second.is_exhausted());
        first.is_stuck(Duration::ZERO).await;
    }
}
