//! Steal time: for how long the host of a virtual machine ran others while the machine had work to do.
//!
//! A trial that is not a comparison cannot tell a slow build from a busy host. So each one records this, and says so
//! where it was much: with a third of the time gone, writes took three times as long.

use std::{fmt, fs};

use serde::{Deserialize, Serialize};

/// Share of the machine that the host and other programs may have before figures are doubtful.
pub(crate) const DISTURBED: f64 = 0.05;

/// The counters at one moment, in clock ticks since the machine started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stolen {
    stolen: u64,
    all: u64,
}

impl Stolen {
    /// Reads them from `/proc/stat`; `None` where there are none.
    pub(crate) fn read() -> Option<Self> {
        Self::parse(&fs::read_to_string("/proc/stat").ok()?)
    }

    /// What was stolen since these counters were read.
    pub(crate) fn until_now(self) -> Option<Steal> {
        Some(self.until(Self::read()?))
    }

    fn until(self, later: Stolen) -> Steal {
        let (stolen, all) = (later.stolen.saturating_sub(self.stolen), later.all.saturating_sub(self.all));
        Steal(100.0 * stolen as f64 / all.max(1) as f64)
    }

    fn parse(stat: &str) -> Option<Self> {
        let line = stat.lines().next()?.strip_prefix("cpu ")?;
        // The fields after these eight are contained in them.
        let fields: Vec<u64> = line.split_whitespace().take(8).map_while(|field| field.parse().ok()).collect();
        Some(Stolen { stolen: *fields.get(7)?, all: fields.iter().sum() })
    }
}

/// Stolen time in percent of the time of all processors.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Steal(pub(crate) f64);

impl Steal {
    /// Whether figures that were measured meanwhile are doubtful.
    pub(crate) fn disturbs(self) -> bool {
        self.0 > DISTURBED * 100.0
    }
}

impl fmt::Display for Steal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the host took {:.1} % of the processors' time from the machine during this run", self.0)?;
        if self.disturbs() {
            f.write_str(", so its times and rates, and the targets about them, say little about this build")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stolen_time_is_a_share_of_all_time() {
        // The last two fields are the time of guests, which the first two contain.
        let before = Stolen::parse("cpu  100 0 50 800 20 0 10 20 70 0\ncpu0 1\n").unwrap();
        let after = Stolen::parse("cpu  200 0 70 850 20 0 10 50 90 0\ncpu0 1\n").unwrap();
        assert_eq!((before.until(after), after.until(after)), (Steal(15.0), Steal(0.0)));
        assert_eq!(Stolen::parse("cpu  1 2 3\n"), None);
    }

    #[test]
    fn only_a_busy_host_makes_figures_doubtful() {
        assert!(Steal(5.0).to_string().ends_with("5.0 % of the processors' time from the machine during this run"));
        assert!(Steal(5.1).to_string().ends_with("say little about this build"));
    }
}
