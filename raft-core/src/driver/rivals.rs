//! Finds the quicker of two strategies: takes the quicker one most of the time, and tries the other one now and then.
//!
//! Which one is quicker depends on what is scarce, and a leader cannot see whether a follower's processors are.

/// Length of a run, in batches. All batches of a run use the same strategy.
const RUN: u32 = 64;
/// Batches at the start of a run that are not measured: they still feel the effects of the strategy before.
const SETTLING: u32 = 8;
/// One run in this many tries the slower strategy.
const RUNS: u32 = 64;
/// The second strategy is taken only if it is quicker by more than one part in this many.
const CLEARLY: u64 = 16;
/// Each batch moves the estimated median by one part in this many, towards the time that the batch took.
const STEP: u64 = 32;

/// Two strategies, of which the first is taken while nothing is known.
#[derive(Debug)]
pub(super) struct Rivals {
    /// Estimated median time of a batch with each strategy, in nanoseconds; 0: not known.
    typical: [u64; 2],
    /// Whether the present run uses the second strategy.
    takes_second: bool,
    /// Batches of the present run so far.
    batches: u32,
    /// Number of the present run, counted modulo `RUNS`. Run 0 tries the slower strategy.
    runs: u32,
}

impl Default for Rivals {
    fn default() -> Self {
        // The second strategy is tried after two runs.
        Rivals { typical: [0; 2], takes_second: false, batches: 0, runs: RUNS - 2 }
    }
}

impl Rivals {
    /// Whether batches use the second strategy at the moment.
    pub(super) fn takes_second(&self) -> bool {
        self.takes_second
    }

    /// Whether the present run tries the slower strategy.
    fn is_trying(&self) -> bool {
        self.runs == 0
    }

    /// Counts another batch. Returns whether its time is to be measured.
    pub(super) fn goes(&mut self) -> bool {
        let tells = self.batches >= SETTLING;
        self.batches += 1;
        if self.batches == RUN {
            (self.batches, self.runs) = (0, (self.runs + 1) % RUNS);
            let [first, second] = self.typical;
            let second_is_better = second > 0 && second < first - first / CLEARLY;
            self.takes_second = second_is_better != self.is_trying();
        }
        tells
    }

    /// Takes in how long a batch took, and whether it used the second strategy.
    pub(super) fn took(&mut self, second: bool, nanos: u64) {
        let typical = &mut self.typical[usize::from(second)];
        let step = (*typical / STEP).max(1);
        *typical = match *typical {
            0 => nanos.max(1),
            _ if nanos > *typical => *typical + step,
            _ => (*typical - step).max(1),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The share of batches that use the second strategy, once the estimates have settled.
    fn share(rivals: &mut Rivals, took: [u64; 2]) -> f64 {
        let mut go = || {
            let second = rivals.takes_second();
            if rivals.goes() {
                rivals.took(second, took[usize::from(second)]);
            }
            second
        };
        (0..20 * RUN * RUNS).for_each(|_| _ = go());
        (0..RUN * RUNS).filter(|_| go()).count() as f64 / f64::from(RUN * RUNS)
    }

    #[test]
    fn the_quicker_way_is_taken_and_the_other_one_tried() {
        let mut rivals = Rivals::default();
        let tried = 1.0 / f64::from(RUNS);
        for (took, expected) in
            [([500, 700], tried), ([900, 700], 1.0 - tried), ([700, 699], tried), ([9, 7], 1.0 - tried)]
        {
            let share = share(&mut rivals, took.map(|micros| micros * 1000));
            assert!((share - expected).abs() < 1e-9, "{took:?}: {share}");
        }
    }
}
