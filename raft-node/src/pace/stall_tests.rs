//! Tests of the rule on a disk that stands still once, for a reason of its own.

use super::tests::MILLI;
use super::*;

/// A write every 2 ms, and work for 30 s from the tenth second on. Beyond 22 MB/s, that makes one commit in 25 take
/// 4 ms instead of 0.7. For 300 ms from so many milliseconds on, the disk holds each sync for 40 ms. Returns the share
/// of the commits that the work has delayed, and the rate in the end.
fn with_a_stall(from: u32) -> (f64, f64) {
    let stall = MILLI * from..MILLI * (from + 300);
    let (begin, end) = (Duration::from_secs(10), Duration::from_secs(40));
    let (mut rule, mut now, mut next) = (Rule::new(), Duration::ZERO, begin);
    let (mut commits, mut delayed) = (0u32, 0u32);
    while now < end {
        while now >= next {
            next = now + rule.work(now, Lane::Link, 64 << 10);
        }
        commits += u32::from(now >= begin);
        let is_delayed = rule.window == Window::Work && rule.rate() > 22e6 && commits.is_multiple_of(25);
        delayed += u32::from(is_delayed);
        let took = match () {
            () if stall.contains(&now) => stall.end.saturating_sub(now).min(MILLI * 40),
            () if is_delayed => MILLI * 4,
            () => MILLI * 7 / 10,
        };
        rule.note(now + took, Sign::Committed, took);
        now += took.max(MILLI * 2);
    }
    (f64::from(delayed) / f64::from(commits), rule.rate())
}

/// When that passed for what is usual without the work, up to 3.6 % were delayed.
#[test]
fn one_stall_does_not_excuse_what_the_work_does_afterwards() {
    // Before the work, at its beginning, in its first rest, and later.
    for from in [2000, 7000, 9500, 10_050, 10_400, 10_850, 20_000, 20_600] {
        let (delayed, rate) = with_a_stall(from);
        assert!(delayed < 0.003 && rate > 16e6, "{delayed} at {rate} with a stall at {from} ms");
    }
}
