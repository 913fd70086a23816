//! Tells a link that is full from a disk, a processor or a host that is busy.
//!
//! Those delay some commits, each by another time, or all of them by about the same. A queue on a link delays all of
//! them, and by more and more as it grows.

use std::time::Duration;

/// Length of a row of late commits that makes a jam.
const IN_A_ROW: u32 = 6;
/// Half as many make a jam if the last one took this long: the row would be too slow in coming.
const LONG: Duration = Duration::from_millis(20);
/// A commit continues a row if it takes at least this share of the time of the one before.
const NO_QUICKER: f64 = 0.8;
/// The last commit of a jam takes at least this many times as long as the first.
const GROWS: u32 = 2;

/// Watches commits for a jam.
#[derive(Debug, Default)]
pub(super) struct Jam {
    /// Late commits in the present row.
    row: u32,
    /// How long the first and the last of them took.
    first: Duration,
    last: Duration,
    /// When the last of them ended.
    ended: Duration,
}

impl Jam {
    /// Notes a commit that ends `now`.
    pub(super) fn note(&mut self, now: Duration, took: Duration, is_late: bool) {
        if !is_late {
            self.row = 0;
        } else if now.saturating_sub(took / 2) >= self.ended {
            // One stall delays the commits of all groups: those that overlap for the most part count once.
            if self.row == 0 || took < self.last.mul_f64(NO_QUICKER) {
                (self.row, self.first) = (0, took);
            }
            (self.row, self.last, self.ended) = (self.row.saturating_add(1), took, now);
        }
    }

    /// Ends the row: it has been answered, or says nothing about the work that follows.
    pub(super) fn forget(&mut self) {
        self.row = 0;
    }

    /// How long the last commit took, if it was late.
    pub(super) fn delay(&self) -> Duration {
        if self.row > 0 { self.last } else { Duration::ZERO }
    }

    /// Whether the row is a jam.
    pub(super) fn is_there(&self) -> bool {
        let needed = if self.last >= LONG { IN_A_ROW / 2 } else { IN_A_ROW };
        self.row >= needed && self.last >= self.first.saturating_mul(GROWS)
    }
}
