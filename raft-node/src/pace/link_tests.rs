//! Tests of the rule on a link of limited bandwidth.

use std::ops::Range;

use super::tests::{MILLI, PIECE};
use super::*;

/// Sends a snapshot for a minute over a link that has `spare` bytes a second for it, and lets bursts of 128 KiB pass.
/// Returns the rate, and the share of the time in which others wait on the link for more than half a millisecond.
fn over_a_link(spare: f64) -> (f64, f64) {
    over_a_link_with(Rule::new(), Duration::ZERO, spare)
}

/// The same by this `rule`, after commits took longer by `busy` until the snapshot began, for another reason.
fn over_a_link_with(rule: Rule, busy: Duration, spare: f64) -> (f64, f64) {
    beside_writes(rule, busy, spare, Duration::ZERO)
}

/// The same with writes that begin at least so far `apart`.
fn beside_writes(mut rule: Rule, busy: Duration, spare: f64, apart: Duration) -> (f64, f64) {
    let sent = send(&mut rule, busy, |_| spare, apart, 0..70);
    (sent.rate, sent.waited)
}

struct Sent {
    rate: f64,
    waited: f64,
    /// Whole seconds between the times at which the link was full.
    calm: Vec<u64>,
}

/// Runs for these `seconds`, of which the first ten have only writes. What is `spare` depends on the second.
fn send(rule: &mut Rule, busy: Duration, spare: impl Fn(u64) -> f64, apart: Duration, seconds: Range<u64>) -> Sent {
    const STEP: Duration = Duration::from_micros(100);
    const CHUNK: u64 = 16 << 10;
    let (burst, in_flight) = (f64::from(128 << 10), f64::from(256 << 10));
    let [mut now, begin, end] = [seconds.start, seconds.start + 10, seconds.end].map(Duration::from_secs);
    let (mut next, mut full) = (begin, Vec::new());
    let (mut queued, mut sent) = (-burst, 0);
    // When the entry that is followed was proposed, and how long its commit takes.
    let (mut proposed, mut takes) = (now, Some(MILLI));
    while now < end {
        now += STEP;
        let spare = spare(now.as_secs());
        queued = (queued - spare * STEP.as_secs_f64()).max(-burst);
        if now >= next && queued + CHUNK as f64 <= in_flight {
            next = now + rule.work(now, Lane::Link, CHUNK);
            (queued, sent) = (queued + CHUNK as f64, sent + CHUNK);
        }
        let wait = Duration::from_secs_f64(queued.max(0.0) / spare);
        full.extend((wait > MILLI / 2).then_some(now.as_secs()));
        if let Some(took) = takes.take_if(|takes| now >= proposed + *takes) {
            rule.note(now, Sign::Committed, took);
        }
        if takes.is_none() && now >= proposed + apart {
            let busy = if now < begin { busy } else { Duration::ZERO };
            (proposed, takes) = (now, Some(MILLI * 7 / 10 + wait * 2 + busy));
        }
    }
    let time = end.saturating_sub(begin);
    let calm = full.windows(2).map(|pair| pair[1] - pair[0]).filter(|seconds| *seconds > 1).collect();
    Sent { rate: sent as f64 / time.as_secs_f64(), waited: (STEP * full.len() as u32).div_duration_f64(time), calm }
}

/// A link delays nobody until it is full, and then everybody. A rule that tried that rate again every three seconds,
/// and took a window to notice, made writes wait for 2 to 3 % of the time.
#[test]
fn a_link_is_used_but_seldom_filled() {
    for spare in [14e6, 17e6, 21e6, 25e6, 30e6, 36e6] {
        let (rate, waited) = over_a_link(spare);
        assert!(rate > 0.7 * spare && waited < 0.005, "{rate} of {spare}: others waited for {waited} of the time");
    }
}

/// Whether the link was left alone for so many `seconds` in turn, and for the few that the rate takes to rise.
fn was_calm(sent: &Sent, seconds: &[u64]) -> bool {
    sent.calm.len() == seconds.len()
        && sent.calm.iter().zip(seconds).all(|(calm, least)| (*least..least * 9 / 8 + 8).contains(calm))
}

#[test]
fn a_limit_that_stays_is_tried_less_and_less_often_but_anew_by_the_next_snapshot() {
    let mut rule = Rule::new();
    for seconds in [0..300, 300..600] {
        let sent = send(&mut rule, Duration::ZERO, |_| 25e6, Duration::ZERO, seconds);
        assert!(was_calm(&sent, &[20, 45, 80, 80]) && sent.rate > 17e6, "{:?} at {}", sent.calm, sent.rate);
    }
}

#[test]
fn a_limit_that_has_moved_is_found_and_soon_tried_again() {
    let spare = |second| if second < 100 { 25e6 } else { 36e6 };
    let sent = send(&mut Rule::new(), Duration::ZERO, spare, Duration::ZERO, 0..300);
    assert!(was_calm(&sent, &[20, 45, 80, 20, 45]), "{:?}", sent.calm);
}

#[test]
fn stalls_that_meet_a_steady_rate_do_not_prolong_the_wait() {
    let mut rule = Rule::new();
    (rule.wall, rule.since) = (FASTEST_BESIDE, Duration::from_secs(100));
    // It rises; it is at its limit; something else keeps the work from using it.
    let factors = [(0.9, u64::MAX), (1.0, u64::MAX), (0.9, 0)].map(|(share, done)| {
        (rule.rate, rule.done, rule.seen) = (share * FASTEST_BESIDE, [done; LANES], true);
        rule.judge(1.0);
        rule.patience() as u32
    });
    assert_eq!(factors, [4, 1, 1]);
}

/// What was usual on the busy host held for the whole transfer. A full link seemed usual, too, and stayed full.
#[test]
fn a_link_does_not_stay_full_because_the_host_was_busy_before() {
    for spare in [14e6, 21e6, 30e6] {
        let (rate, waited) = over_a_link_with(Rule::new(), MILLI * 12, spare);
        assert!(rate > 0.7 * spare && waited < 0.03, "{rate} of {spare}: others waited for {waited} of the time");
    }
}

/// With few writes, those that waited for the queue at the beginning of a rest outweighed the others.
#[test]
fn only_commits_that_begin_when_the_queue_is_gone_tell_what_is_usual() {
    let mut rule = Rule::new();
    rule.work(Duration::ZERO, Lane::Link, PIECE);
    rule.begin(Duration::ZERO, Window::Rest);
    rule.note(MILLI * 30, Sign::Committed, MILLI / 2);
    let usual = rule.committed.usual_in_rests;
    rule.note(MILLI * 35, Sign::Committed, MILLI * 23);
    assert!(usual < 1e-3 && rule.committed.usual_in_rests <= usual, "{usual}, {:?}", rule.committed);
}

/// At the lowest rate for other work, the queue of such a link was full nearly all the time.
#[test]
fn a_link_that_carries_less_than_the_lowest_rate_is_seldom_filled_either() {
    for spare in [4e6, 5e6, 6e6, 8e6, 9.5e6, 11e6, 12e6, 13e6] {
        let (rate, waited) = over_a_link(spare);
        // That includes the first seconds, in which the rate comes down from the initial one.
        assert!(rate > 0.7 * spare && waited < 0.015, "{rate} of {spare}: others waited for {waited} of the time");
    }
}

/// The transport keeps to such a limit only on average: it makes up for each rest as fast as the pace allows.
#[test]
fn a_link_is_never_filled_if_the_configured_limit_leaves_room() {
    for (spare, limit) in [(6e6, 4_000_000), (14e6, 10_000_000), (23e6, 14_000_000)] {
        let mut rule = Rule::new();
        rule.allow(limit);
        let (rate, waited) = over_a_link_with(rule, Duration::ZERO, spare);
        assert!((rate / limit as f64 - 1.0).abs() < 0.05, "{rate} with a limit of {limit}");
        assert!(waited <= 0.0, "{limit} of {spare}: others waited for {waited} of the time");
    }
}

/// The lowest rate is more than 100 Mbit/s carry, so only a jam lowers it. That must show in few commits, too.
#[test]
fn a_link_a_little_below_the_lowest_rate_is_seldom_filled_beside_few_writes() {
    for (apart, most) in [(10, 0.01), (100, 0.025)] {
        let (rate, waited) = beside_writes(Rule::new(), Duration::ZERO, 11.5e6, MILLI * apart);
        assert!(rate > 8e6 && waited < most, "{rate}, a write every {apart} ms: it waited for {waited} of the time");
    }
}

#[test]
fn a_path_is_limited_only_beside_few_commits_and_never_below_what_outruns_the_log() {
    let (mut rule, mut now) = (Rule::new(), Duration::ZERO);
    let least = [(100, 1000), (2, 1000), (100, 200_000)].map(|(apart, bytes)| {
        for _ in 0..10_000 / apart {
            now += MILLI * apart;
            rule.grown(now, bytes);
            rule.note(now, Sign::Committed, MILLI);
        }
        (rule.least_on_a_path() / 1e6).round() as u64
    });
    assert_eq!(least, [2, u64::MAX, 10]);
}

#[test]
fn the_limit_of_a_path_is_not_lifted_by_commits_during_the_work() {
    let (mut rule, mut now) = (Rule::new(), Duration::ZERO);
    // Milliseconds between commits, and whether a snapshot is sent.
    let phases = [(25, false), (16, false), (40, true), (60, true), (2, true), (2, false)];
    let is_limited = phases.map(|(apart, works)| {
        for _ in 0..10_000 / apart {
            now += MILLI * apart;
            rule.note(now, Sign::Committed, MILLI);
            if works {
                rule.work(now, Lane::Link, PIECE);
            }
        }
        rule.least_on_a_path().is_finite()
    });
    assert_eq!(is_limited, [true, false, false, true, true, false]);
}
