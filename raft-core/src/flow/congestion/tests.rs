use std::collections::VecDeque;

use super::*;

const MILLI: Duration = Duration::from_millis(1);
const MOST: u64 = 16_000_000;

/// A leader's side of one catch-up.
struct Flow {
    congestion: Congestion,
    next: Instant,
    /// When the entries of the next append will have been read from the leader's disk.
    fetched: Instant,
    /// Appends in flight: when each was sent, when it is acknowledged, and its bytes.
    inflight: VecDeque<(Instant, Instant, usize)>,
}

/// Catch-ups over one link with a queue of any length.
struct Link {
    now: Instant,
    flows: Vec<Flow>,
    least: u64,
    most: u64,
    /// Bytes a second.
    capacity: f64,
    /// When the queue will be empty.
    busy_until: Instant,
    /// Time from leaving the queue to the acknowledgement, given the present time and a random number below 1.
    delay: fn(Duration, f64) -> Duration,
    /// Time to read the entries of an append, given the present time.
    fetch: fn(Duration) -> Duration,
    /// Most appends in flight, and most bytes.
    appends: usize,
    window: usize,
    dice: u64,
}

/// What a run has shown.
#[derive(Debug)]
struct Seen {
    /// Bytes a second, of all flows together.
    rate: f64,
    /// Share of the time in which the queue was longer than 8 ms. A single append of each flow takes 4 at most.
    jammed: f64,
    /// The longest that the queue was.
    longest: Duration,
}

impl Link {
    fn new(capacity: f64, delay: fn(Duration, f64) -> Duration) -> Self {
        let (now, flows, fetch) = (Instant(0), Vec::new(), |_| Duration::ZERO);
        let (appends, window) = (256, 4 << 20);
        let (least, most) = (62_500, MOST);
        Link { now, flows, least, most, capacity, busy_until: now, delay, fetch, appends, window, dice: 1 }.with(1)
    }

    fn with(mut self, more_flows: usize) -> Self {
        let flow = || Flow {
            congestion: Congestion::new(RateLimits { least: 0, most: MOST }),
            next: self.now,
            fetched: self.now,
            inflight: VecDeque::new(),
        };
        self.flows.extend(std::iter::repeat_with(flow).take(more_flows));
        self
    }

    fn run(&mut self, seconds: u32) -> Seen {
        const STEP: Duration = Duration::from_micros(250);
        let (steps, mut bytes, mut jammed, mut longest) = (seconds * 4000, 0, 0, Duration::ZERO);
        for _ in 0..steps {
            self.now = self.now + STEP;
            bytes += (0..self.flows.len()).map(|flow| self.serve(flow)).sum::<usize>();
            jammed += u32::from(self.busy_until.since(self.now) > MILLI * 8);
            longest = longest.max(self.busy_until.since(self.now));
        }
        Seen { rate: bytes as f64 / f64::from(seconds), jammed: f64::from(jammed) / f64::from(steps), longest }
    }

    /// Takes in the acknowledgements of a flow that are due, all as one, and sends its next append if that is due.
    /// Returns the acknowledged bytes.
    fn serve(&mut self, flow: usize) -> usize {
        let (now, flow) = (self.now, &mut self.flows[flow]);
        let due = flow.inflight.iter().take_while(|(_, acked_at, _)| *acked_at <= now).count();
        let (newest, acked) = flow.inflight.drain(..due).fold((now, 0), |(_, sum), (at, _, bytes)| (at, sum + bytes));
        flow.congestion.acked(now, newest, acked);
        let appends = if flow.congestion.drains() { 1 } else { self.appends };
        let inflight: usize = flow.inflight.iter().map(|(.., bytes)| bytes).sum();
        let window = flow.congestion.window(self.window);
        if now >= flow.next.max(flow.fetched) && inflight < window && flow.inflight.len() < appends {
            let bytes = (flow.congestion.rate() as usize / 250).max(4096);
            self.dice = self.dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let delay = (self.delay)(now.since(Instant(0)), (self.dice >> 32) as f64 / (1u64 << 32) as f64);
            self.busy_until = self.busy_until.max(now) + Duration::from_secs_f64(bytes as f64 / self.capacity);
            flow.inflight.push_back((now, self.busy_until + delay, bytes));
            flow.congestion.sent(flow.inflight.len() == 1, RateLimits { least: self.least, most: self.most });
            if inflight + bytes >= window {
                flow.congestion.filled_window();
            }
            flow.fetched = now + (self.fetch)(now.since(Instant(0)));
            let wait = Duration::from_secs_f64(bytes as f64 / flow.congestion.rate() as f64);
            // As in the core, an append that is a little late shortens the wait.
            flow.next = if now.since(flow.next) < MILLI { flow.next } else { now } + wait;
        }
        acked
    }
}

/// A follower that is near, and has a quick disk.
fn near(_: Duration, chance: f64) -> Duration {
    MILLI.mul_f64(0.5 + chance)
}

#[test]
fn a_link_that_carries_the_configured_rate_gets_it() {
    for capacity in [17e6, 22e6, 1e9] {
        let mut link = Link::new(capacity, near);
        link.run(1);
        let seen = link.run(20);
        assert!(seen.rate > 15.9e6 && seen.rate < 16.1e6 && seen.jammed < 1e-9, "{capacity}: {seen:?}");
    }
}

#[test]
fn a_slower_link_is_used_but_seldom_filled() {
    let far = |_, chance| MILLI.mul_f64(10.0 + chance);
    for delay in [near, far] {
        for capacity in [1e6, 2.5e6, 5e6, 9.5e6, 13e6, 15e6, 15.6e6] {
            let mut link = Link::new(capacity, delay);
            link.run(5);
            let seen = link.run(90);
            assert!(seen.rate > 0.7 * capacity && seen.jammed < 0.01, "{capacity}: {seen:?}");
        }
    }
}

#[test]
fn a_link_of_100_mbit_is_not_flooded_at_the_beginning() {
    let seen = Link::new(9.5e6, near).run(5);
    assert!(seen.longest < MILLI * 30, "{seen:?}");
}

/// Each of them alone would leave room on this link.
#[test]
fn groups_that_share_a_link_give_way_together() {
    for (first, later, most) in [(2, 0, 0.01), (10, 0, 0.01), (1, 3, 0.01), (5, 5, 0.01), (30, 0, 0.1), (100, 0, 0.6)] {
        let mut link = Link::new(24e6, near).with(first - 1);
        link.run(5);
        let mut link = link.with(later);
        link.run(5);
        let seen = link.run(60);
        assert!(seen.rate > 0.7 * 24e6 && seen.jammed < most, "{first} and {later}: {seen:?}");
        let slowest = link.flows.iter().map(|flow| flow.congestion.rate()).min().unwrap();
        assert!(slowest as f64 > seen.rate / (first + later) as f64 / 10.0, "{first} and {later}: {slowest}");
    }
}

#[test]
fn the_rate_follows_when_the_link_carries_less_and_when_it_carries_more_again() {
    let mut link = Link::new(10e6, near);
    link.run(5);
    link.capacity = 4e6;
    link.run(3);
    let less = link.run(10);
    assert!(less.rate > 2.8e6 && less.jammed < 0.01, "{less:?}");
    link.capacity = 100e6;
    link.run(22);
    let more = link.run(5);
    assert!(more.rate > 15.9e6, "{more:?}");
}

#[test]
fn a_higher_limit_is_tried_at_once() {
    let mut link = Link { most: MOST / 2, ..Link::new(5e6, near) };
    link.run(5);
    assert_eq!(link.flows[0].congestion.steady_for, STEADY_FOR.0);
    (link.most, link.capacity) = (MOST, 10e6);
    link.run(2);
    let seen = link.run(10);
    assert!(seen.rate > 7e6 && seen.jammed < 0.02, "{seen:?}");
}

/// The lowest rate rises with the writes of clients. The queue that it causes then says nothing about later times.
#[test]
fn a_burst_of_writes_does_not_hold_the_rate_down() {
    let mut link = Link::new(20e6, near);
    link.run(5);
    (link.least, link.capacity) = (8_000_000, 4e6);
    link.run(2);
    (link.least, link.capacity) = (62_500, 20e6);
    link.run(3);
    let seen = link.run(5);
    assert!(seen.rate > 15.9e6, "{seen:?}");
}

#[test]
fn a_route_that_gets_longer_at_the_lowest_rate_is_not_taken_for_a_queue_for_good() {
    let delay = |now: Duration, _| if now.as_secs() < 2 { MILLI } else { MILLI * 20 };
    let mut link = Link { least: 6_000_000, ..Link::new(5e6, delay) };
    link.run(3);
    link.capacity = 1e9;
    link.run(10);
    let seen = link.run(5);
    assert!(seen.rate > 15.9e6, "{seen:?}");
}

/// Nothing of this is a queue that a lower rate would shorten.
#[test]
fn delays_with_other_causes_cost_little() {
    type Delay = fn(Duration, f64) -> Duration;
    let causes: [(&str, Delay); 9] = [
        ("8 ms for half of the time", |now, chance| {
            MILLI.mul_f64(chance + if now.as_millis() % 250 < 120 { 8.0 } else { 0.5 })
        }),
        ("10 ms for half of the time", |now, chance| {
            MILLI.mul_f64(chance + if now.as_millis() % 300 < 150 { 10.0 } else { 0.5 })
        }),
        ("20 ms for half of the time", |now, chance| {
            MILLI.mul_f64(chance + if now.as_millis() % 400 < 200 { 20.0 } else { 0.5 })
        }),
        ("a long route whose delay wanders", |now, _| MILLI.mul_f64(45.0 + 7.0 * (now.as_secs_f64() * 9.0).sin())),
        ("a disk that takes 1 to 15 ms", |_, chance| MILLI.mul_f64(1.0 + 14.0 * chance)),
        ("a stall of 300 ms every 3 s", |now, _| {
            MILLI + (MILLI * 300).saturating_sub(MILLI * (now.as_millis() % 3000) as u32)
        }),
        ("a slow fifth of a second every 2 s", |now, _| if now.as_millis() % 2000 < 200 { MILLI * 20 } else { MILLI }),
        ("a route that gets longer", |now, _| if now.as_secs() < 5 { MILLI } else { MILLI * 40 }),
        ("a follower on another continent", |_, chance| MILLI.mul_f64(50.0 + 10.0 * chance)),
    ];
    for (cause, delay) in causes {
        let seen = Link::new(1e9, delay).run(60);
        assert!(seen.rate > 13.5e6, "{cause}: {seen:?}");
    }
}

/// Less arrives than the rate allows, because less is sent. A lower rate would mean smaller appends, so that still less
/// arrives, and so on.
#[test]
fn a_sender_that_is_slow_by_itself_does_not_blame_the_link() {
    fn disk(now: Duration) -> Duration {
        if now.as_millis() % 600 < 300 { MILLI * 10 } else { MILLI }
    }
    let link = || Link::new(1e9, |now, chance| disk(now) + MILLI.mul_f64(chance));
    // With what each could send in appends of 64 KB.
    let senders = [
        ("it reads from the follower's disk", 11.2e6, Link { fetch: disk, ..link() }),
        ("each read takes 6 ms", 10.7e6, Link { fetch: |_| MILLI * 6, ..link() }),
        ("it has two appends in flight", 14e6, Link { appends: 2, ..link() }),
    ];
    for (sender, most, mut link) in senders {
        let seen = link.run(60);
        assert!(seen.rate > 0.75 * most, "{sender}: {seen:?}");
    }
}

/// Once the window is full, the queue cannot grow, and the delay stays the same.
#[test]
fn a_queue_that_holds_the_whole_window_is_noticed() {
    let mut link = Link { window: 64 << 10, ..Link::new(1e9, near) };
    link.run(5);
    link.capacity = 1e6;
    link.run(5);
    let seen = link.run(20);
    assert!(seen.rate > 0.7e6 && seen.jammed < 0.02, "{seen:?}");
}

/// The lowest rate is what a follower needs to catch up at all.
#[test]
fn the_lowest_rate_holds_even_if_it_fills_the_link() {
    let mut link = Link { least: 6_000_000, ..Link::new(5e6, |_, _| MILLI * 40) };
    link.run(5);
    let seen = link.run(20);
    assert!(seen.rate > 4.9e6, "{seen:?}");
    let seen = Link { least: 30_000_000, ..Link::new(1e9, near) }.run(5);
    assert!(seen.rate > 29e6, "{seen:?}");
}

/// When the leader itself stalls, many acknowledgements seem late at once.
#[test]
fn a_period_of_appends_that_all_suffered_from_one_stall_shows_no_queue() {
    let at = |millis: u64| Instant(millis * 1_000_000);
    let mut congestion = Congestion::new(RateLimits { least: 0, most: MOST });
    congestion.sent(true, RateLimits { least: 0, most: MOST });
    // The 14th acknowledgement ends the first period.
    (0..14).for_each(|append| congestion.acked(at(append * 4 + 20), at(append * 4), 64_000));
    (14..19).for_each(|append| congestion.acked(at(200), at(append * 4), 64_000));
    (0..4).for_each(|_| congestion.acked(at(200), at(72), 64_000));
    congestion.acked(at(220), at(200), 64_000);
    assert!(congestion.rate() > FIRST && !congestion.drains(), "{congestion:?}");
}

#[test]
fn a_capacity_that_stays_the_same_is_tried_less_and_less_often() {
    let mut link = Link::new(9.5e6, near);
    link.run(5);
    let tries: Vec<u32> = (5..400).filter(|_| link.run(1).jammed > 0.0).collect();
    let mut pauses = tries.windows(2).map(|pair| pair[1] - pair[0]).filter(|pause| *pause > 1);
    assert!(
        [60, 120, 120].iter().all(|long| pauses.next().is_some_and(|pause| pause.abs_diff(*long) <= 2)),
        "{tries:?}"
    );
}

/// Next to nothing arrives in a period in which the follower hangs. To rise from there would take long.
#[test]
fn one_period_lowers_the_rate_to_an_eighth_at_most() {
    let mut congestion = Congestion::new(RateLimits { least: 0, most: MOST });
    congestion.give_way(Instant(0), 1000);
    assert_eq!(congestion.rate(), FIRST / 8);
}

/// Each time as much arrives as before, which must not be taken for a capacity that was measured twice.
#[test]
fn delays_that_are_seconds_apart_do_not_confirm_each_other() {
    let seen = Link::new(1e9, |now, _| if now.as_millis() % 5000 < 1000 { MILLI * 7 } else { MILLI }).run(60);
    assert!(seen.rate > 15.5e6, "{seen:?}");
}

#[test]
fn a_follower_that_must_keep_up_with_many_writes_gets_the_whole_window() {
    let window = |least, most| Congestion::new(RateLimits { least, most: MOST }).window(most);
    assert_eq!([0, 8_000_000, u64::MAX].map(|least| window(least, 4 << 20)), [1 << 20, 2_000_000, 4 << 20]);
    assert_eq!([1000, 2 << 20, 16 << 20].map(|most| window(0, most)), [1000, 1 << 20, 4 << 20]);
}

/// Clients write 5 MB a second. With a quarter of the window it would get 3.5.
#[test]
fn a_distant_follower_outruns_clients_that_write_much() {
    let mut link = Link { least: 20_000_000, ..Link::new(1e9, |_, _| MILLI * 300) };
    link.run(5);
    let seen = link.run(10);
    assert!(seen.rate > 10e6, "{seen:?}");
}
