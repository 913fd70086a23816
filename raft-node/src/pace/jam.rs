//! Tells a link that is full from a disk, a processor or a host that is busy.
//!
//! Those delay some commits, each by another time. A queue on a link delays all of them, each by as much as the one
//! before or by more, until the work pauses.

use std::time::Duration;

/// Length of a row of late commits that makes a jam.
const IN_A_ROW: u32 = 6;
/// Half as many make a jam if the last one took this long: the row would be too slow in coming.
const LONG: Duration = Duration::from_millis(20);
/// A commit continues a row if it takes at least this share of the time of the one before.
const NO_QUICKER: f64 = 0.8;

/// Watches commits for a jam.
#[derive(Debug, Default)]
pub(super) struct Jam {
    /// Late commits in the present row.
    row: u32,
    /// When the last of them ended, and how long it took.
    last: (Duration, Duration),
    /// Whether commits were late at the end of the last time without the work.
    is_late_anyway: bool,
}

impl Jam {
    /// Notes a commit that ends `now`.
    pub(super) fn note(&mut self, now: Duration, took: Duration, is_late: bool) {
        let (ended, before) = self.last;
        if !is_late {
            self.row = 0;
        } else if now.saturating_sub(took / 2) >= ended {
            // One stall delays the commits of all groups: those that overlap for the most part count once.
            self.row = if took >= before.mul_f64(NO_QUICKER) { self.row.saturating_add(1) } else { 1 };
            self.last = (now, took);
        }
    }

    /// Notes the end of a time without the work. `is_long`: so long that no queue of the work can be left.
    pub(super) fn rested(&mut self, is_long: bool) {
        self.is_late_anyway = self.row > 0 && (is_long || self.is_late_anyway);
    }

    /// How long the last commit took, if it was late.
    pub(super) fn delay(&self) -> Duration {
        if self.row > 0 { self.last.1 } else { Duration::ZERO }
    }

    /// Whether there is a jam, and was none without the work.
    pub(super) fn may_be_ours(&self) -> bool {
        !self.is_late_anyway && self.row >= if self.last.1 >= LONG { IN_A_ROW / 2 } else { IN_A_ROW }
    }
}
