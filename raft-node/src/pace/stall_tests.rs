//! The rule on a machine that stalls by itself, and more so with the work.

use super::*;

const MILLI: Duration = Duration::from_millis(1);

/// Sends a snapshot for two minutes on a machine with a quota of processor time, as a container has.
///
/// In each period of 100 ms the machine wants 4 to 12 ms more than its quota, and `cost` ms more for each
/// megabyte that is sent. It stands still for as long at the period's end. Returns the rate, and the 99th percentile of
/// clients that write all the time, as a multiple of that without the work.
fn under_a_quota(cost: f64) -> (f64, f64) {
    const PERIOD: Duration = Duration::from_millis(100);
    const CHUNK: u64 = 64 << 10;
    let (mut rule, mut dice) = (Rule::new(), 1u64);
    let (mut now, mut next, mut sent) = (Duration::ZERO, Duration::from_secs(30), 0);
    let (mut quiet, mut beside) = (Vec::new(), Vec::new());
    for period in 1..=1500 {
        dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let by_itself = 4.0 + 8.0 * (dice >> 32) as f64 / (1u64 << 32) as f64;
        let (end, before) = (PERIOD * period, sent);
        while now + MILLI.mul_f64(by_itself + cost * (sent - before) as f64 / 1e6) < end {
            now += MILLI;
            rule.note(now, Sign::Committed, MILLI);
            if now >= next {
                next = now + rule.work(now, Lane::Link, CHUNK);
                sent += CHUNK;
            }
        }
        let took = end.saturating_sub(now);
        now = end;
        rule.note(now, Sign::Committed, took);
        // One write in each millisecond, which waits for the rest of the stall.
        let waits = (0..100).map(|at| took.saturating_sub(MILLI * at).max(MILLI));
        if sent == 0 { &mut quiet } else { &mut beside }.extend(waits);
    }
    let [quiet, beside] = [quiet, beside].map(|mut waits: Vec<Duration>| {
        waits.sort_unstable();
        waits[waits.len() * 99 / 100]
    });
    (sent as f64 / 120.0, beside.div_duration_f64(quiet))
}

/// When each stall counted for the same limited time, nobody saw that they became longer.
#[test]
fn stalls_that_are_there_anyway_do_not_grow_to_twice_their_length() {
    for (cost, least) in [(1.0, 25e6), (2.0, 15e6), (4.0, 8e6), (6.0, 8e6)] {
        let (rate, times) = under_a_quota(cost);
        assert!(rate > least && times < 2.0, "{rate}, {times} at a cost of {cost}");
    }
}

#[test]
fn a_delay_that_lasts_counts_even_if_stalls_are_longer() {
    let late = |millis: &[u32]| {
        let (mut watched, mut age) = (Watched { stall: 0.01, ..Watched::new() }, 0.0);
        for took in millis.iter().map(|millis| f64::from(*millis) / 1e3) {
            age += took;
            watched.note(took, age, false);
        }
        (watched.late * 1e6).round() as u32
    };
    assert_eq!(late(&[1, 15, 1, 15]), 0, "such stalls are there anyway");
    assert_eq!(late(&[1, 3, 15, 1]), 1000, "also if the commit before was a little late");
    assert_eq!(late(&[1, 8, 8, 8]), 12_000);
    assert_eq!(late(&[1, 20, 1]), 2500);
}

#[test]
fn one_long_stall_does_not_excuse_later_ones_and_past_stalls_are_forgotten() {
    let mut watched = Watched::new();
    watched.learn(5.0);
    assert!(watched.stall < 2e-3, "{}", watched.stall);
    (0..100).for_each(|_| watched.learn(0.05));
    assert!(watched.stall > 0.04, "{}", watched.stall);
    (0..60_000).for_each(|_| watched.learn(1e-3));
    assert!(watched.stall < 1.1e-3, "{}", watched.stall);
}
