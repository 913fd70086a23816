//! Finds out whether [thrift](crate::Thrift) makes commits quicker: now and then a run of batches goes the other way, and
//! is compared with the run right before it.
//!
//! The gain is a sixth at most, and a busy machine is slower by more than that from one second to the next. So only
//! neighbours are compared, and several trials make a verdict. ([`Rivals`](super::rivals::Rivals) decides after every run
//! instead, since there the wrong choice lets a queue grow.)

use super::rivals::{RUN, RUNS, SETTLING};

/// Unit of ratios: this stands for 1.
const EVEN: u64 = 1024;
/// Thrift begins when it is clearly quicker. It ends when it is slower at all.
const CLEARLY_QUICKER: u64 = EVEN - EVEN / 16;
/// A trial counts as no more extreme than this: the machine may have stood still during one of the two runs.
const PLAUSIBLE: (u64, u64) = (EVEN * 3 / 4, EVEN * 4 / 3);
/// A trial makes up one part in this many of the verdict.
const WEIGHT: u64 = 4;
/// Runs between trials at first, and after the verdict has changed.
const SOON: u32 = 4;

/// What is known about thrift, and when it is tried next.
#[derive(Debug)]
pub(super) struct Trials {
    /// Whether thrift is taken outside of trials.
    pays: bool,
    /// Moving average of the time of a commit with thrift, relative to that without.
    ratio: u64,
    /// Batches of the present run so far.
    batches: u32,
    /// Runs until the one that goes the other way: 0 during that, 1 during the one that it is compared with.
    trial_in: u32,
    /// Runs from a trial that has confirmed the verdict to the next. It doubles each time, up to `RUNS`.
    apart: u32,
    /// Nanoseconds that the batches of these two runs took, without thrift and with it.
    times: [Vec<u64>; 2],
}

impl Default for Trials {
    fn default() -> Self {
        Trials { pays: false, ratio: EVEN, batches: 0, trial_in: 1, apart: SOON, times: Default::default() }
    }
}

impl Trials {
    /// Whether thrift is quicker, as far as is known.
    pub(super) fn pays(&self) -> bool {
        self.pays
    }

    /// Whether the present run is thrifty.
    pub(super) fn is_thrifty(&self) -> bool {
        self.pays != (self.trial_in == 0)
    }

    /// Whether the present run is one of two that are compared.
    pub(super) fn is_comparing(&self) -> bool {
        self.trial_in <= 1
    }

    /// Counts another batch. If its time is to be measured, returns whether it is thrifty.
    pub(super) fn goes(&mut self) -> Option<bool> {
        let measured = (self.is_comparing() && self.batches >= SETTLING).then_some(self.is_thrifty());
        self.batches = (self.batches + 1) % RUN;
        if self.batches == 0 {
            self.trial_in = self.trial_in.checked_sub(1).unwrap_or_else(|| self.judge());
        }
        measured
    }

    /// Takes in how long a batch took.
    pub(super) fn took(&mut self, thrifty: bool, nanos: u64) {
        // The last batches of a trial come too late for it.
        if self.is_comparing() && (self.trial_in == 0 || self.batches >= SETTLING) {
            self.times[usize::from(thrifty)].push(nanos);
        }
    }

    /// Ends a trial. Returns the runs until the next one: few if this one speaks against the verdict so far.
    fn judge(&mut self) -> u32 {
        let [Some(without), Some(with)] = std::mem::take(&mut self.times).map(median) else { return self.apart - 1 };
        let found = (with.saturating_mul(EVEN) / without.max(1)).clamp(PLAUSIBLE.0, PLAUSIBLE.1);
        // Rounded towards what was found, so that it gets there.
        let sum = self.ratio * (WEIGHT - 1) + found;
        self.ratio = if found > self.ratio { sum.div_ceil(WEIGHT) } else { sum / WEIGHT };
        let limit = |pays| if pays { EVEN } else { CLEARLY_QUICKER };
        let before = self.pays;
        self.pays = self.ratio < limit(before);
        if self.pays != before {
            self.apart = SOON;
        }
        if (found < limit(before)) != before {
            return 1;
        }
        self.apart = (2 * self.apart).min(RUNS);
        self.apart - 1
    }
}

fn median(mut times: Vec<u64>) -> Option<u64> {
    times.sort_unstable();
    times.get(times.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    /// The share of thrifty batches in so many runs, if they take `percent` of the time of the others. The machine's speed
    /// changes at a random moment in every tenth run, by up to `noise` percent.
    fn share(trials: &mut Trials, runs: u32, percent: u64, noise: u64) -> f64 {
        let (mut rng, mut usual) = (SmallRng::seed_from_u64(1), 100);
        let mut go = || {
            if rng.random_ratio(1, 10 * RUN) {
                usual = 100 + rng.random_range(0..=noise);
            }
            let thrifty = trials.is_thrifty();
            if let Some(thrifty) = trials.goes() {
                let jitter = 100 + rng.random_range(0..=noise);
                trials.took(thrifty, usual * jitter * if thrifty { percent } else { 100 });
            }
            thrifty
        };
        (0..RUN * runs).filter(|_| go()).count() as f64 / f64::from(RUN * runs)
    }

    #[test]
    fn a_small_gain_is_found_soon_and_held_on_a_noisy_machine() {
        let mut trials = Trials::default();
        share(&mut trials, 4, 85, 0);
        assert!(trials.pays());
        assert!(share(&mut trials, 100 * RUNS, 85, 100) > 0.97);
    }

    #[test]
    fn without_a_clear_gain_it_is_only_tried() {
        for percent in [98, 105, 200] {
            let share = share(&mut Trials::default(), 100 * RUNS, percent, 20);
            assert!((0.01..0.03).contains(&share), "{percent} %: {share}");
        }
    }

    /// A run and its trial may be hours apart, and of different loads.
    #[test]
    fn a_verdict_that_a_single_trial_has_tipped_is_checked_at_once() {
        let mut trials = Trials::default();
        share(&mut trials, 10 * RUNS, 97, 0);
        let runs = trials.trial_in + 1;
        share(&mut trials, runs, 10, 0);
        assert!(trials.pays());
        share(&mut trials, 4, 130, 0);
        assert!(!trials.pays());
    }

    #[test]
    fn where_it_makes_no_difference_trials_become_rare() {
        let mut trials = Trials::default();
        share(&mut trials, 10, 80, 0);
        share(&mut trials, 10 * RUNS, 100, 0);
        assert!(share(&mut trials, RUNS, 100, 0) < 0.02);
    }

    #[test]
    fn the_verdict_follows_the_load() {
        let mut trials = Trials::default();
        for (percent, pays) in [(80, true), (110, false), (85, true)] {
            share(&mut trials, 4 * RUNS, percent, 0);
            assert_eq!(trials.pays(), pays, "{percent} %");
        }
    }
}
