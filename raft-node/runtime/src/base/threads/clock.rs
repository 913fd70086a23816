//! The clock from which the cores get their time.
//!
//! Leases, and the promises behind them, need a clock that goes on while the machine is suspended
//! ([`raft_core::Lease`]): a leader that wakes up must not take its lease for valid. On Linux the clock of the standard
//! library stands still meanwhile, and with it tokio's timers. So the time is read from `CLOCK_BOOTTIME`, and the other
//! clock only drives the timer. After a suspend the timer may wake the loop too late, but the loop then reads the right
//! time.

use std::time::Duration;

use raft_core::Instant;
use rustix::time::{ClockId, clock_gettime};

#[cfg(any(target_os = "linux", target_os = "android"))]
const CLOCK: ClockId = ClockId::Boottime;
/// On other systems the monotonic clock itself goes on during a suspend.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const CLOCK: ClockId = ClockId::Monotonic;

/// Measures the time since the node was started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    origin: Duration,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Clock { origin: read() }
    }

    pub(crate) fn now(self) -> Instant {
        Instant(u64::try_from(read().saturating_sub(self.origin).as_nanos()).unwrap_or(u64::MAX))
    }

    /// Converts a time for a tokio timer, which goes off then if the machine is not suspended.
    pub(crate) fn timer(self, at: Instant) -> tokio::time::Instant {
        tokio::time::Instant::now() + at.since(self.now())
    }
}

fn read() -> Duration {
    let time = clock_gettime(CLOCK);
    // Neither is negative.
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The clock goes on during a suspend. A test cannot suspend the machine, so the clock is compared with the
    /// system's uptime, which includes suspends.
    #[cfg(target_os = "linux")]
    #[test]
    fn it_goes_on_while_the_machine_sleeps() {
        let uptime = || {
            let text = std::fs::read_to_string("/proc/uptime").unwrap();
            Duration::from_secs_f64(text.split(' ').next().unwrap().parse().unwrap())
        };
        // The uptime is given in hundredths of a second.
        let (before, now, after) = (uptime(), read(), uptime() + Duration::from_millis(10));
        assert!(before <= now && now <= after, "{before:?} {now:?} {after:?}");
    }

    #[tokio::test]
    async fn a_timer_goes_off_at_the_time_that_it_is_set_to() {
        let clock = Clock::start();
        let at = clock.now() + Duration::from_millis(30);
        tokio::time::sleep_until(clock.timer(at)).await;
        assert!(clock.now() >= at, "{:?}", clock.now());
        assert!(clock.timer(Instant(0)) <= tokio::time::Instant::now(), "what is over is due");
    }
}
