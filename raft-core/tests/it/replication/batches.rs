//! Commands that wait for others to share a batch with them (`Config::batch_delay`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use raft_core::driver::Driver;
use raft_core::{AppendAck, Config, Input, Instant, LogIndex, Message, WriteSeq};

use crate::interface::driver::{Told, driving_with, message, turns};
use crate::server::config;

const LONGEST: Duration = Duration::from_millis(1);
const TICK: Duration = Duration::from_millis(1);
/// Duration of a sync, and of the round trip between an append and its acknowledgement.
const SYNC: Duration = Duration::from_micros(400);
const TRIP: Duration = Duration::from_micros(100);

fn delaying(batch_delay: Duration) -> (Driver<u32, u32>, Told, Instant) {
    // The follower answers no heartbeats. The test is over before the leader misses one.
    let (election_timeout, heartbeat_interval) = (Duration::from_secs(20), Duration::from_secs(10));
    driving_with(Config { batch_delay, election_timeout, heartbeat_interval, ..config() })
}

fn last(driver: &Driver<u32, u32>) -> u64 {
    driver.core().last_index().0
}

fn ack(index: u64) -> Input {
    message(2, 1, Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(index) }))
}

fn micros(micros: u64) -> Duration {
    Duration::from_micros(micros)
}

/// A simulated leader with clients and one follower that answers. Writes that come while a disk is busy share its next
/// sync.
struct BusyLeader {
    driver: Driver<u32, u32>,
    told: Told,
    now: Instant,
    /// Duration of a sync, and of the round trip between an append and its acknowledgement.
    sync: Duration,
    trip: Duration,
    /// Commands and acknowledgements that are still to come: when, and from which client or up to which index.
    asks: BTreeSet<(Instant, u32)>,
    acks: BTreeSet<(Instant, u64)>,
    /// When the leader's disk completes its present writes, and their numbers.
    own: (Instant, Vec<WriteSeq>),
    /// When the follower's disk completes its present write.
    other: Instant,
    /// A processor that all servers share: its time for each batch, until when it is busy, and the batches that the
    /// follower has yet to write, with the time at which they reach it.
    work: Duration,
    busy_until: Instant,
    brought: VecDeque<(Instant, u64)>,
    /// For how long the test itself holds commands back while two batches are uncommitted; the commands that it holds,
    /// and the last entries of the two newest batches.
    holds_for: Duration,
    held: Vec<u32>,
    ends: [u64; 2],
    asked: BTreeMap<u32, Instant>,
    batches: u32,
    answers: u32,
    waited: Duration,
}

impl BusyLeader {
    fn new(batch_delay: Duration) -> Self {
        let (driver, told, now) = delaying(batch_delay);
        let (asks, acks, asked) = (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
        let (batches, answers, waited) = (0, 0, Duration::ZERO);
        let (own, brought, work) = ((now, Vec::new()), VecDeque::new(), Duration::ZERO);
        let (sync, trip, other, busy_until) = (SYNC, TRIP, now, now);
        BusyLeader {
            driver,
            told,
            now,
            sync,
            trip,
            asks,
            acks,
            own,
            other,
            work,
            busy_until,
            brought,
            holds_for: Duration::ZERO,
            held: Vec::new(),
            ends: [0; 2],
            asked,
            batches,
            answers,
            waited,
        }
    }

    /// For comparison: commands wait while two batches are uncommitted, and never for the clients that were answered.
    fn with_two_batches() -> Self {
        BusyLeader { holds_for: LONGEST, ..BusyLeader::new(Duration::ZERO) }
    }

    /// Until when the test holds commands back, if there are any.
    fn held_until(&self) -> Instant {
        self.held.first().map_or(Instant::NEVER, |oldest| self.asked[oldest] + self.holds_for)
    }

    /// When the timer for the driver's deadline fires. It is as coarse as a node's: it counts whole ticks from now, as
    /// many as lie between the last tick and the first one that is not before the deadline.
    fn timer(&self) -> Instant {
        let tick = TICK.as_nanos() as u64;
        let ticks = self.driver.deadline().min(self.held_until()).0.div_ceil(tick).saturating_sub(self.now.0 / tick);
        Instant(self.now.0 + ticks * tick)
    }

    /// Time of the next event, or `end` if there is none.
    fn next(&self, end: Instant) -> Instant {
        let own = (!self.own.1.is_empty() || !self.told.writes.is_empty()).then_some(self.own.0);
        let other = self.brought.front().map(|(at, _)| self.other.max(*at));
        let next = [self.asks.first().map(|ask| ask.0), self.acks.first().map(|ack| ack.0), own, other];
        next.into_iter().flatten().min().unwrap_or(end).min(self.timer()).max(self.now)
    }

    /// Simulates `time`. A client that is answered sends its next command after `back`, if that returns a delay.
    fn run(&mut self, time: Duration, back: impl Fn(u32) -> Option<Duration>) {
        let end = self.now + time;
        loop {
            let now = self.next(end);
            if now >= end {
                return self.now = end;
            }
            self.now = now;
            if now >= self.driver.deadline() {
                self.driver.step(now, Input::Wake);
            }
            while let Some(client) = due(&mut self.asks, now) {
                self.held.push(client);
                self.asked.insert(client, now);
            }
            while let Some(index) = due(&mut self.acks, now) {
                self.driver.step(now, ack(index));
            }
            if self.own.0 <= now {
                self.own.1.drain(..).for_each(|seq| self.driver.step(now, Input::Persisted(seq)));
            }
            if self.ends[0] <= self.driver.core().commit_index().0 || now >= self.held_until() {
                self.held.drain(..).for_each(|client| self.driver.propose(now, b"x".to_vec().into(), client));
            }
            let before = last(&self.driver);
            while self.driver.turn(now, &mut self.told) {}
            if last(&self.driver) > before {
                self.batches += 1;
                self.ends = [self.ends[1], last(&self.driver)];
                self.busy_until = self.busy_until.max(now) + self.work;
                self.brought.push_back((self.busy_until, last(&self.driver)));
            }
            self.write();
            for client in self.told.applied.drain(..) {
                self.answers += 1;
                self.waited += now.since(self.asked[&client]);
                if let Some(back) = back(client) {
                    self.asks.insert((now + back, client));
                }
            }
        }
    }

    /// Idle disks begin to write what is pending.
    fn write(&mut self) {
        if self.own.0 <= self.now && self.own.1.is_empty() && !self.told.writes.is_empty() {
            self.own = (self.now + self.sync, self.told.writes.drain(..).map(|write| write.seq).collect());
        }
        if self.other <= self.now {
            let there = self.brought.partition_point(|(at, _)| *at <= self.now);
            if let Some((_, index)) = self.brought.drain(..there).next_back() {
                self.other = self.now + self.sync;
                self.acks.insert((self.other + self.trip, index));
            }
        }
    }
}

/// Answers in one second, and commands per batch. Before that, the driver has half a second to find out whether waiting
/// pays.
fn answers(leader: &mut BusyLeader, back: impl Fn(u32) -> Option<Duration>) -> (u32, u32) {
    leader.run(Duration::from_millis(500), &back);
    (leader.batches, leader.answers) = (0, 0);
    leader.run(Duration::from_secs(1), &back);
    (leader.answers, leader.answers / leader.batches)
}

fn due<T: Ord + Copy>(what: &mut BTreeSet<(Instant, T)>, now: Instant) -> Option<T> {
    what.first().filter(|next| next.0 <= now)?;
    what.pop_first().map(|next| next.1)
}

/// Without waiting, these clients form two batches that take turns for ever, and each command waits for two syncs.
#[test]
fn clients_that_come_at_different_times_are_soon_in_one_batch() {
    let run = |batch_delay| {
        let mut leader = BusyLeader::new(batch_delay);
        for client in 0..8 {
            leader.asks.insert((leader.now + micros(u64::from(client / 4) * 150), client));
        }
        answers(&mut leader, |_| Some(micros(100)))
    };
    let ((few, each), (many, all)) = (run(Duration::ZERO), run(LONGEST));
    assert_eq!((each, all), (4, 8), "commands in a batch");
    assert!(many * 10 > few * 11, "{many} answers, and {few} without");
}

/// A client that is late, or never comes back, must not hold up all others again and again.
#[test]
fn some_who_think_or_do_not_come_back_cost_the_others_little() {
    let cases = [(16, 4, 0), (16, 0, 1000), (16, 0, 12_000), (64, 0, 200), (1, 0, 10_000), (2, 1, 0)];
    for (clients, thinking, strays_apart) in cases {
        let run = |mut leader: BusyLeader| {
            (0..clients)
                .for_each(|client| assert!(leader.asks.insert((leader.now + micros(u64::from(client) * 7), client))));
            let strays = 1_500_000u64.checked_div(strays_apart).unwrap_or(0);
            for stray in 0..strays {
                leader.asks.insert((leader.now + micros(stray * strays_apart), 1000 + stray as u32));
            }
            let back = |client| match client {
                1000.. => None,
                _ if client < thinking => Some(micros(2000 + u64::from(client) * 130)),
                _ => Some(micros(100)),
            };
            answers(&mut leader, back).0
        };
        let (without, with) = (run(BusyLeader::with_two_batches()), run(BusyLeader::new(LONGEST)));
        assert!(
            with * 100 > without * 97,
            "{clients}, {thinking}, {strays_apart}: {with} answers, and {without} without"
        );
        // The price of waiting behind two batches.
        let at_once = run(BusyLeader::new(Duration::ZERO));
        assert!(with * 3 > at_once * 2, "{clients}, {thinking}, {strays_apart}: {with} answers, at once {at_once}");
    }
}

/// Where the round trip takes much longer than a sync, a second batch costs the others next to nothing: it finds the
/// disks idle.
#[test]
fn where_the_way_takes_longer_than_the_disk_late_clients_cost_the_others_little() {
    for (trip, late, after) in [(650, 1, 500), (2900, 4, 4200)] {
        let run = |mut leader: BusyLeader| {
            (leader.sync, leader.trip) = (micros(50), micros(trip));
            (0..16)
                .for_each(|client| assert!(leader.asks.insert((leader.now + micros(u64::from(client) * 7), client))));
            answers(&mut leader, |client| {
                Some(micros(if client < late { after + u64::from(client) * 300 } else { 100 }))
            })
            .0
        };
        let (without, with) = (run(BusyLeader::with_two_batches()), run(BusyLeader::new(LONGEST)));
        assert!(with * 100 > without * 97, "{trip} us: {with} answers, and {without} without");
        // The price of waiting behind two batches.
        let at_once = run(BusyLeader::new(Duration::ZERO));
        assert!(with * 100 > at_once * 85, "{trip} us: {with} answers, at once {at_once}");
    }
}

/// Each client sends a single command, whenever it likes. So the commands after an answer have nothing to do with it,
/// and waiting for them does not pay.
#[test]
fn clients_that_come_as_they_please_wait_only_behind_two_batches() {
    for apart in [30, 90, 170, 350, 700] {
        let run = |mut leader: BusyLeader| {
            let clients = 1_000_000 / apart;
            for client in 0..clients as u32 {
                // Not as regular as a clock.
                let at = u64::from(client) * apart + u64::from(client % 7) * 61;
                leader.asks.insert((leader.now + micros(at), client));
            }
            leader.run(Duration::from_millis(1020), |_| None);
            assert_eq!(u64::from(leader.answers), clients);
            leader.waited / leader.answers
        };
        let (without, with) = (run(BusyLeader::with_two_batches()), run(BusyLeader::new(LONGEST)));
        assert!(with < without.mul_f64(1.03), "one each {apart} us: {with:?}, and {without:?} without");
        // The price of waiting behind two batches.
        let at_once = run(BusyLeader::new(Duration::ZERO));
        assert!(with < at_once + SYNC, "one each {apart} us: {with:?}, at once {at_once:?}");
    }
}

/// Where each batch takes much processor time, larger batches pay even if no client comes back.
#[test]
fn where_each_batch_costs_much_there_are_fewer_whoever_comes() {
    for (apart, work) in [(100, 150), (40, 200)] {
        let run = |batch_delay| {
            let mut leader = BusyLeader::new(batch_delay);
            leader.work = micros(work);
            for client in 0..1_000_000 / apart {
                let at = u64::from(client) * u64::from(apart) + u64::from(client % 7) * 61;
                leader.asks.insert((leader.now + micros(at), client));
            }
            leader.run(Duration::from_secs(1), |_| None);
            leader.waited / leader.answers
        };
        let (without, with) = (run(Duration::ZERO), run(LONGEST));
        assert!(with * 50 < without, "one each {apart} us, {work} us a batch: {with:?}, and {without:?} without");
    }
}

/// Commands that come together with one that cannot wait (`Driver::start`) go at once, too, even where waiting pays.
#[test]
fn nobody_waits_behind_those_who_do_not() {
    let mut leader = BusyLeader::new(LONGEST);
    leader.work = micros(150);
    (0..20_000).for_each(|client| assert!(leader.asks.insert((leader.now + micros(u64::from(client) * 100), client))));
    leader.run(Duration::from_secs(1), |_| None);
    let BusyLeader { mut driver, mut told, now, .. } = leader;
    let mut propose = |driver: &mut Driver<u32, u32>| {
        driver.propose(now, b"x".to_vec().into(), 1);
        turns(driver, &mut told, now);
        last(driver)
    };
    let before = last(&driver);
    assert!(driver.core().commit_index().0 < before, "a batch is on its way");
    assert_eq!(propose(&mut driver), before, "it waits for that");
    let started = driver.start(now, b"x".to_vec().into(), 2).expect("it leads").first.0;
    assert_eq!(propose(&mut driver), started + 1);
}

#[test]
fn nobody_waits_alone_or_for_longer_than_allowed() {
    let (mut driver, mut told, now) = delaying(LONGEST);
    let propose = |driver: &mut Driver<u32, u32>, told: &mut Told, at, client| {
        driver.propose(at, b"x".to_vec().into(), client);
        turns(driver, told, at);
        last(driver)
    };
    assert_eq!(propose(&mut driver, &mut told, now, 1), 1, "nothing is under way");
    assert_eq!(propose(&mut driver, &mut told, now + micros(10), 2), 1);
    assert_eq!(propose(&mut driver, &mut told, now + micros(20), 3), 1);
    let end = now + micros(10) + LONGEST;
    assert_eq!(driver.deadline(), end, "no follower answers");
    turns(&mut driver, &mut told, end);
    assert_eq!(last(&driver), 3);
    assert_eq!(propose(&mut driver, &mut told, end, 4), 3, "two batches are uncommitted");
    assert_eq!(driver.deadline(), end + LONGEST);
    driver.step(end, ack(1));
    turns(&mut driver, &mut told, end);
    assert_eq!(last(&driver), 4, "one is, and to wait for that was in vain");
    assert_eq!(propose(&mut driver, &mut told, end, 5), 4, "two again");

    // `Driver::start` returns the index at once, so the commands that wait are proposed before its own.
    let started = driver.start(end, b"x".to_vec().into(), 6).expect("it leads");
    assert_eq!(started.first, LogIndex(6));
    driver.step(end, ack(6));
    turns(&mut driver, &mut told, end);
    assert_eq!(told.applied, [1, 2, 3, 4, 5, 6]);
    let later = end + Duration::from_millis(50);
    assert_eq!(propose(&mut driver, &mut told, later, 7), 7, "nobody is about to come back");

    // When the leader steps down, commands that wait fail.
    assert_eq!(propose(&mut driver, &mut told, later, 8), 7);
    driver.step(later, message(2, 2, crate::server::append(1, crate::server::id(1, 7), &[], 0)));
    turns(&mut driver, &mut told, later);
    assert!(told.failed.iter().any(|(client, _)| *client == 8), "{told:?}");
}

/// The time for which a leadership transfer holds commands back does not count as time that the disk takes.
///
/// Otherwise the next commands would wait longer for others than a sync takes.
#[test]
fn a_transfer_that_fails_does_not_make_the_disk_seem_slow() {
    let (mut driver, mut told, now) = delaying(LONGEST);
    driver.transfer_leadership(now, None).expect("the others were heard");
    for client in [1, 2] {
        driver.propose(now, b"x".to_vec().into(), client);
    }
    turns(&mut driver, &mut told, now);
    let failed = now + driver.core().config().election_timeout;
    driver.step(failed, Input::Wake);
    while driver.turn(failed, &mut told) {}
    assert_eq!((last(&driver), driver.core().transferring_to()), (2, None));
    let synced = failed + SYNC / 4;
    told.writes.drain(..).for_each(|write| driver.step(synced, Input::Persisted(write.seq)));
    while driver.turn(synced, &mut told) {}
    let committed = failed + SYNC * 2;
    driver.step(committed, ack(2));
    while driver.turn(committed, &mut told) {}
    assert_eq!(told.applied, [1, 2]);
    // One of the two clients is back, and waits for the other.
    driver.propose(committed, b"x".to_vec().into(), 1);
    while driver.turn(committed, &mut told) {}
    assert_eq!((last(&driver), driver.deadline()), (2, committed + SYNC / 4));
}

#[test]
fn commands_go_on_waiting_when_a_round_for_reads_is_due() {
    let (mut driver, mut told, begin) = delaying(5 * LONGEST);
    // A leader begins rounds for reads once an entry of its term is committed.
    driver.propose(begin, b"x".to_vec().into(), 1);
    turns(&mut driver, &mut told, begin);
    driver.step(begin, ack(1));
    turns(&mut driver, &mut told, begin);
    let now = begin + 10 * LONGEST;
    for client in [2, 3, 4] {
        driver.propose(now, b"x".to_vec().into(), client);
        driver.read(client);
        while driver.turn(now, &mut told) {}
    }
    let due = now + 2 * LONGEST;
    assert_eq!((last(&driver), driver.deadline()), (2, due));
    driver.step(due, Input::Wake);
    while driver.turn(due, &mut told) {}
    assert_eq!((last(&driver), driver.deadline()), (2, now + 5 * LONGEST));
}

/// Commands that wait are proposed before the leader's next heartbeat. With that, it may begin to hand over to a
/// preferred server, which would hold them up.
#[test]
fn what_has_come_when_a_leader_looks_after_the_others_is_in_the_log() {
    let (mut driver, mut told, _) = delaying(LONGEST);
    let due = driver.deadline();
    let before = Instant(due.0 - 1000);
    for client in [1, 2] {
        driver.propose(before, b"x".to_vec().into(), client);
        turns(&mut driver, &mut told, before);
    }
    assert_eq!(last(&driver), 1, "the second waits for others");
    assert!(driver.gathers() && driver.deadline() == due);
    turns(&mut driver, &mut told, due);
    assert_eq!(last(&driver), 2);
}

/// A node tells of a write to a log in memory at the time at which it has made it.
#[test]
fn commands_wait_for_the_clients_that_are_answered_also_if_a_write_takes_no_time() {
    let (mut driver, mut told, now) = delaying(LONGEST);
    driver.propose(now, b"first".to_vec().into(), 1);
    while driver.turn(now, &mut told) {}
    told.writes.drain(..).for_each(|write| driver.step(now, Input::Persisted(write.seq)));
    while driver.turn(now, &mut told) {}
    let first = last(&driver);
    driver.propose(now + micros(5), b"second".to_vec().into(), 2);
    while driver.turn(now + micros(5), &mut told) {}
    driver.step(now + micros(10), ack(first));
    while driver.turn(now + micros(10), &mut told) {}
    assert_eq!((&told.applied[..], last(&driver)), (&[1][..], first));
    driver.propose(now + micros(12), b"third".to_vec().into(), 1);
    while driver.turn(now + micros(12), &mut told) {}
    assert_eq!((last(&driver), told.writes.len()), (first + 2, 1));
}
