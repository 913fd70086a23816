//! Tests of a [`LinkRate`] in a model of a link, and of a transport that smooths its round trips.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Seconds between two steps of the model.
const STEP: f64 = 2e-4;

/// Times are in seconds, rates in bytes a second.
#[derive(Clone, Copy)]
struct Model {
    capacity: f64,
    /// What the capacity is from the 30th second on, as a multiple.
    later: f64,
    /// Bytes that pass at once after a pause.
    burst: f64,
    /// Round trip on the empty link, by the time.
    round_trip: fn(f64) -> f64,
    /// Most bytes in flight.
    window: f64,
    /// Longest wait on the link. The transport holds back the rest of the window, which is in no round trip.
    buffer: f64,
    /// When the first client comes.
    clients_from: f64,
    least: f64,
    /// What the sender would like to send.
    wanted: f64,
    seconds: f64,
}

const LAN: Model = Model {
    capacity: 1e9,
    later: 1.0,
    burst: 16e3,
    round_trip: |_| 2e-4,
    window: 256e3,
    buffer: 1.0,
    clients_from: 0.0,
    least: 2e6,
    wanted: 500e6,
    seconds: 60.0,
};

#[derive(Debug)]
struct Sent {
    rate: f64,
    /// Share of the time in which others wait on the link for more than a millisecond.
    waited: f64,
    /// Whole seconds between such times.
    calm: Vec<u64>,
}

impl Model {
    fn send(self) -> Sent {
        let (mut path, mut smoothed) = (LinkRate::new(), (self.round_trip)(0.0));
        // When each packet is acknowledged, when it was sent, and its bytes.
        let mut flight = VecDeque::<(f64, f64, f64)>::new();
        let (mut due, mut chunk, mut rate, mut queued, mut sent, mut acked) = (0.0, 0.0, 0.0, 0.0, 0.0, 0.0);
        let (mut newest, mut full) = (None, Vec::new());
        for step in 0..(self.seconds / STEP) as u32 {
            let now = f64::from(step) * STEP;
            while let Some((at, sent_at, bytes)) = flight.front().copied().filter(|(at, ..)| *at <= now) {
                (newest, acked) = (Some(at - sent_at), acked + bytes);
                flight.pop_front();
            }
            // An acknowledgement comes in each millisecond.
            smoothed += newest.take_if(|_| step % 5 == 0).map_or(0.0, |sample| (sample - smoothed) / 8.0);
            if chunk <= 0.0 && now >= due {
                let [at, round_trip] = [now, smoothed].map(Duration::from_secs_f64);
                let least = if now < self.clients_from { f64::INFINITY } else { self.least };
                rate = path.limit(at).max(least).min(self.wanted);
                chunk = (rate * 5e-3).min(64e3);
                due = now + path.sends(at, chunk as u64, round_trip, least).as_secs_f64();
            }
            let capacity = if now < 30.0 { self.capacity } else { self.capacity * self.later };
            let bytes = chunk.min(rate * STEP).min(self.window - (sent - acked)).max(0.0);
            (chunk, sent) = (chunk - bytes, sent + bytes);
            queued = (queued + bytes - capacity * STEP).max(-self.burst);
            let wait = queued.max(0.0) / capacity;
            let leaves = now + (wait - self.buffer).max(0.0);
            flight.extend((bytes > 0.0).then(|| (now + wait + (self.round_trip)(now), leaves, bytes)));
            full.extend((wait > 1e-3 && now >= self.clients_from).then_some(now));
        }
        let calm = full.windows(2).map(|pair| (pair[1] - pair[0]) as u64).filter(|seconds| *seconds > 5).collect();
        Sent { rate: sent / self.seconds, waited: full.len() as f64 * STEP / self.seconds, calm }
    }
}

#[test]
fn a_link_is_used_but_seldom_filled() {
    for (capacity, most) in [(3e6, 0.03), (6e6, 0.02), (12e6, 0.01), (24e6, 0.005), (36e6, 0.005)] {
        for burst in [4e3, 128e3] {
            let sent = Model { capacity, burst, ..LAN }.send();
            assert!(sent.rate > 0.78 * capacity && sent.waited < most, "{capacity}, {burst}: {sent:?}");
        }
    }
}

#[test]
fn a_wide_link_is_soon_used_at_the_highest_rate() {
    let sent = Model { window: 8e6, seconds: 10.0, ..LAN }.send();
    assert!(sent.rate > 250e6, "{sent:?}");
}

/// Each try takes longer here: the delay must reach a quarter of the round trip.
#[test]
fn a_distant_link_does_not_stay_full_either() {
    let sent = Model { capacity: 12e6, round_trip: |_| 0.07, window: 8e6, ..LAN }.send();
    assert!(sent.rate > 9e6 && sent.waited < 0.06, "{sent:?}");
}

/// One pause does not empty a large window. What is left must not pass for the round trip of the empty link.
#[test]
fn a_link_that_was_full_when_clients_came_is_emptied() {
    for (window, buffer, most) in [(256e3, 1.0, 0.01), (8e6, 1.0, 0.06), (8e6, 0.02, 0.06)] {
        // The higher least rate leaves little time to spare for pauses.
        for least in [LAN.least, 10e6] {
            let sent = Model { capacity: 12e6, window, buffer, clients_from: 5.0, least, ..LAN }.send();
            assert!(sent.rate > 9e6 && sent.waited < most, "{window}, {buffer}, {least}: {sent:?}");
        }
    }
}

/// The transport takes megabytes at any rate, and the delay is as steady as that of a longer route.
#[test]
fn a_link_with_a_short_queue_behind_a_large_window_is_emptied() {
    for capacity in [6e6, 12e6] {
        let sent = Model { capacity, window: 8e6, buffer: 0.02, ..LAN }.send();
        assert!(sent.rate > 0.78 * capacity && sent.waited < 0.04, "{capacity}: {sent:?}");
    }
}

#[test]
fn a_capacity_that_stays_is_tried_less_and_less_often() {
    assert_eq!(Model { capacity: 24e6, seconds: 240.0, ..LAN }.send().calm, [20, 40, 80, 80]);
}

#[test]
fn a_capacity_that_changes_is_found() {
    for later in [0.4, 2.0] {
        let sent = Model { capacity: 16e6, later, seconds: 300.0, ..LAN }.send();
        assert!(sent.rate > 0.7 * 16e6 * later && sent.waited < 0.01, "{later}: {sent:?}");
    }
}

#[test]
fn a_rate_that_is_needed_is_sent_even_if_it_fills_the_link() {
    let sent = Model { capacity: 10e6, least: 12e6, ..LAN }.send();
    assert!(sent.rate > 9.95e6 && sent.waited > 0.99, "{sent:?}");
}

/// The measured rate is a little above the least one now and then. That led to pauses which nothing made up for.
#[test]
fn a_delay_that_comes_and_goes_does_not_take_from_a_rate_that_is_needed() {
    let round_trips: [fn(f64) -> f64; 2] =
        [|now| if now % 1.0 > 0.1 { 5.2e-3 } else { 2e-4 }, |now| if now % 2.0 > 1.0 { 0.02 } else { 2e-4 }];
    for (round_trip, least) in round_trips.into_iter().flat_map(|trip| [(trip, 10e6), (trip, 25e6)]) {
        let (mut path, mut now, mut sent) = (LinkRate::new(), Duration::ZERO, 0.0);
        let mut random = SmallRng::seed_from_u64(1);
        while now.as_secs() < 60 {
            let wait = path.sends(now, 50_000, Duration::from_secs_f64(round_trip(now.as_secs_f64())), least);
            // A sleep is a little longer than it was meant to be.
            now += wait.max(Duration::from_millis(1)) + Duration::from_micros(random.random_range(50..200));
            sent += 50e3;
        }
        assert!(sent / 60.0 > 0.99 * least, "{} of {least}", sent / 60.0);
    }
}

/// A number between 0 and 1 that changes after so many `seconds`.
fn chance(now: f64, seconds: f64) -> f64 {
    SmallRng::seed_from_u64((now / seconds) as u64).random()
}

#[test]
fn stalls_jitter_and_a_longer_route_cost_little() {
    let round_trips: [fn(f64) -> f64; 5] = [
        // It is slow for a moment, always while it is sent the same rate.
        |now| if now % 5.0 > 4.9 { 3e-3 } else { 2e-4 },
        // The receiver stands still for 30 ms in each 200.
        |now| 2e-4 + (0.03 - now % 0.2).max(0.0),
        |now| 2e-4 + 9e-4 * chance(now, 0.1),
        |now| 0.07 + 0.015 * chance(now, 0.1),
        |now| if now < 10.0 { 2e-4 } else { 0.02 },
    ];
    for (case, round_trip) in round_trips.into_iter().enumerate() {
        let sent = Model { round_trip, window: 8e6, wanted: 40e6, ..LAN }.send();
        assert!(sent.rate > 0.95 * 40e6, "{case}: {sent:?}");
    }
}

#[test]
fn a_node_that_is_busy_on_and_off_does_not_lead_down_to_the_lowest_rate() {
    let sent = Model { round_trip: |now| 2e-4 + 3e-3 * chance(now, 0.1), ..LAN }.send();
    assert!(sent.rate > 10e6, "{sent:?}");
}

#[test]
fn a_pause_is_not_taken_for_time_that_the_link_has_needed() {
    let limit = |pause: u64| {
        let mut path = LinkRate::new();
        path.sends(Duration::ZERO, 0, Duration::ZERO, 1.0);
        for sample in 1..=12 {
            let now = Duration::from_millis(sample * 5 + if sample > 4 { pause } else { 0 });
            path.sends(now, 100_000, Duration::from_millis(10), 1.0);
        }
        path.limit(Duration::ZERO).round() as u64
    };
    assert_eq!([limit(0), limit(100)], [17_000_000; 2]);
}

#[test]
fn a_delay_that_fades_is_no_queue() {
    let is_limited = [0, 1].map(|fades_by| {
        let mut path = LinkRate::new();
        path.sends(Duration::ZERO, 0, Duration::ZERO, 1.0);
        for sample in 1..=12 {
            path.sends(Duration::from_millis(sample * 5), 100_000, Duration::from_millis(20 - sample * fades_by), 1.0);
        }
        path.capacity.is_finite()
    });
    assert_eq!(is_limited, [true, false]);
}

#[test]
fn only_a_try_that_finds_the_same_capacity_prolongs_the_wait() {
    let waits = [(21, 10e6), (21, 8e6), (10, 10e6)].map(|(second, capacity)| {
        let mut path = LinkRate { capacity: 10e6, steady_for: STEADY_FOR.0, ..LinkRate::new() };
        path.give_way(Duration::from_secs(second), capacity, LEAST_DELAY);
        path.steady_for.as_secs()
    });
    assert_eq!(waits, [40, 0, 0]);
}
