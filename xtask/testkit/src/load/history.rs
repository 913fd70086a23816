//! What clients did and saw, for the core's linearizability checker.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use raft_core::sim::linearizability::{self, Action, Model, Timed, Verdict};

/// Steps of the checker's search for one object.
const BUDGET: u64 = 50_000_000;

/// The operations of a [`Load`](super::Load), by the name of their object.
pub struct History<A> {
    objects: BTreeMap<String, Vec<Timed<A>>>,
    acknowledged: usize,
}

impl<A> History<A> {
    pub(super) fn new() -> Self {
        History { objects: BTreeMap::new(), acknowledged: 0 }
    }

    pub(super) fn push(&mut self, object: &str, operation: Timed<A>) {
        self.acknowledged += usize::from(operation.returned.is_some());
        self.objects.entry(object.to_owned()).or_default().push(operation);
    }

    /// How many operations were acknowledged.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged
    }

    /// The longest time between two successive acknowledgements.
    pub fn longest_pause(&self) -> Duration {
        let mut times: Vec<_> = self.objects.values().flatten().filter_map(|operation| operation.returned).collect();
        times.sort_unstable();
        times.array_windows().map(|[earlier, later]| later.since(*earlier)).max().unwrap_or_default()
    }

    /// The operations on each object, in the order in which they ended.
    pub fn objects(&self) -> &BTreeMap<String, Vec<Timed<A>>> {
        &self.objects
    }
}

impl<A: Clone + Debug> History<A> {
    /// Fails the test unless something was acknowledged, and each object has behaved like the model `M`.
    #[track_caller]
    pub fn check<M: Model<Action = A>>(&self) {
        self.check_with(linearizability::check_model::<M>);
    }

    #[track_caller]
    fn check_with(&self, check: impl Fn(&[Timed<A>], u64) -> Verdict<Timed<A>>) {
        assert!(self.acknowledged > 0, "no operation was acknowledged");
        for (object, operations) in &self.objects {
            let verdict = check(operations, BUDGET);
            assert!(matches!(verdict, Verdict::Linearizable), "{object}: {verdict:?}");
        }
    }
}

impl History<Action> {
    /// [`check`](Self::check) for registers, whose writes in doubt the checker can settle before its search.
    #[track_caller]
    pub fn check_registers(&self) {
        self.check_with(linearizability::check);
    }
}

/// The model of a counter that is incremented. An action is the sum that an increment has returned, or `None` if the
/// increment is in doubt.
#[derive(Clone, Copy, Debug)]
pub struct Increments;

impl Model for Increments {
    type State = u64;
    type Action = Option<u64>;

    fn after(sum: &u64, returned: &Option<u64>) -> Option<u64> {
        Some(sum + 1).filter(|next| returned.is_none_or(|returned| returned == *next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Load, Outcome};

    async fn increments(sum: fn(u64) -> u64) -> History<Option<u64>> {
        let mut load = Load::new();
        load.spawn("counter", move |number| async move { Outcome::Acknowledged(Some(sum(number))) });
        load.progress(3).await;
        load.finish().await
    }

    #[tokio::test]
    async fn a_counter_that_counts_each_increment_once_passes() {
        increments(|number| number).await.check::<Increments>();
    }

    #[tokio::test]
    #[should_panic(expected = "counter: Violation")]
    async fn a_counter_that_counts_an_increment_twice_fails() {
        increments(|number| number + u64::from(number > 1)).await.check::<Increments>();
    }
}
