//! A limit on the log lines that clients can cause.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

const PERIOD: Duration = Duration::from_secs(10);

/// Allows a number of lines in each period of ten seconds.
#[derive(Debug)]
pub struct LogLimit {
    lines: u32,
    state: Mutex<Period>,
}

#[derive(Debug)]
struct Period {
    began: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl LogLimit {
    /// A limit of so many `lines` in a period.
    pub const fn new(lines: u32) -> Self {
        LogLimit { lines, state: Mutex::new(Period { began: None, logged: 0, suppressed: 0 }) }
    }

    /// `Some` if a line may be logged now, with the number of lines that were suppressed since the last one.
    pub fn admit(&self) -> Option<u64> {
        self.admit_at(Instant::now())
    }

    fn admit_at(&self, now: Instant) -> Option<u64> {
        let mut state = self.state.lock();
        if state.began.is_none_or(|began| now >= began + PERIOD) {
            state.began = Some(now);
            state.logged = 0;
        }
        if state.logged >= self.lines {
            state.suppressed += 1;
            return None;
        }
        state.logged += 1;
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_beyond_the_limit_are_counted_for_the_next_period() {
        let limit = LogLimit::new(2);
        let began = Instant::now();
        let admitted = [0, 1, 2, 9, 10, 11].map(|second| limit.admit_at(began + Duration::from_secs(second)));
        assert_eq!(admitted, [Some(0), Some(0), None, None, Some(2), Some(0)]);
    }
}
