//! The latency of writes at a leader: from an entry's place in the log to its answer.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use raft_core::LogIndex;

use super::durations::Durations;

/// Samples the latency of a group's writes, one entry at a time. The loop picks the entry, and the applier ends the
/// measurement, since the loop does not hear of each answer.
#[derive(Debug, Default)]
pub(crate) struct Latency(Mutex<LatencyState>);

#[derive(Debug, Default)]
struct LatencyState {
    answered: LogIndex,
    followed: Option<SampledEntry>,
}

#[derive(Debug)]
struct SampledEntry {
    index: LogIndex,
    since: Instant,
    durations: Arc<Durations>,
}

impl Latency {
    /// Follows an entry that was appended just now, unless an earlier one is still followed.
    pub(crate) fn follow(&self, index: LogIndex, durations: &Arc<Durations>) {
        let mut state = self.0.lock();
        if state.followed.is_none() && index > state.answered {
            state.followed = Some(SampledEntry { index, since: Instant::now(), durations: durations.clone() });
        }
    }

    /// For a node that has ceased to lead: the next leader may never commit the entry.
    pub(crate) fn forget(&self) {
        self.0.lock().followed = None;
    }

    /// All entries up to `last` are applied and answered.
    pub(crate) fn answered(&self, last: LogIndex) {
        let mut state = self.0.lock();
        state.answered = last;
        if let Some(followed) = state.followed.take_if(|followed| followed.index <= last) {
            followed.durations.add(followed.since.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_entry_after_the_other_is_followed_until_its_answer() {
        let (latency, durations) = (Latency::default(), Arc::<Durations>::default());
        let follow = |index| latency.follow(LogIndex(index), &durations);
        let measured_after = |answered| {
            latency.answered(LogIndex(answered));
            durations.buckets().map(|(_, count)| count).sum::<u64>()
        };
        follow(5);
        follow(7);
        assert_eq!([4, 5, 7].map(measured_after), [0, 1, 1]);
        follow(7);
        assert_eq!(measured_after(8), 1, "it was answered already");
        follow(9);
        latency.forget();
        assert_eq!(measured_after(9), 1);
    }
}
