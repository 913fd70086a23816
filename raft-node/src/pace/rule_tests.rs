use super::super::watched::AT_MOST_LATE;
use super::*;

pub(super) const MILLI: Duration = Duration::from_millis(1);
pub(super) const PIECE: u64 = 256 << 10;

/// A machine on which a sync takes half a millisecond, and longer as soon as the background work takes more than the disk can spare.
struct Machine {
    rule: Rule,
    now: Duration,
    /// Bytes a second of background work that do not slow down syncs.
    spare: f64,
    writes: bool,
    /// Interval in milliseconds at which the disk stalls by itself, for 10 ms.
    stalls: Option<u32>,
    /// Other programs make each sync take up to this many milliseconds longer.
    others: u32,
    /// State of the random numbers for a long tail, if there is one: one sync in a hundred takes 8 ms and more by
    /// itself, and one in a thousand 30.
    dice: Option<u64>,
    /// Bytes of work done in the present millisecond.
    done: u64,
    /// Backlog of the disk, in bytes.
    load: f64,
    rest_until: Duration,
    /// The sync in progress: when it began, and how long it takes. There is one at a time.
    syncing: Option<(Duration, Duration)>,
    syncs: u32,
    /// Pieces of work that were done in windows of rest.
    restless: u32,
}

impl Machine {
    fn new(spare: f64) -> Self {
        let (rule, now) = (Rule::new(), Duration::ZERO);
        let (stalls, others, dice, done, load) = (None, 0, None, 0, 0.0);
        Machine {
            rule,
            now,
            spare,
            writes: true,
            stalls,
            others,
            dice,
            done,
            load,
            rest_until: now,
            syncing: None,
            syncs: 0,
            restless: 0,
        }
    }

    /// By how much the next sync takes longer by itself.
    fn tail(&mut self) -> Duration {
        let Some(dice) = &mut self.dice else { return Duration::ZERO };
        *dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let even = ((*dice >> 33) as f64 + 1.0) / (1u64 << 31) as f64;
        MILLI.mul_f64((0.6 * (even.powf(-1.0 / 1.74) - 1.0)).min(150.0))
    }

    /// Runs for `millis` milliseconds. Returns the bytes of background work, and the number of late syncs for each
    /// millisecond.
    fn run(&mut self, millis: u32, works: bool) -> (u64, f64) {
        let (mut bytes, mut late) = (0, 0);
        for at in 0..millis {
            self.now += MILLI;
            self.done = 0;
            while works && self.now >= self.rest_until {
                self.rule.look(self.now);
                self.restless += u32::from(self.rule.window == Window::Rest);
                let rest = self.rule.work(self.now, Lane::Disk, PIECE);
                self.rest_until = self.now + rest;
                self.done += PIECE;
                if rest < MILLI / 10 {
                    break;
                }
            }
            bytes += self.done;
            // A backlog slows down syncs until it is worked off; a single piece does not.
            self.load = (self.load + self.done as f64 - self.spare / 1e3).max(0.0);
            if let Some((begun, took)) = self.syncing.filter(|(begun, took)| self.now >= *begun + *took) {
                self.rule.pending = Some(begun);
                self.rule.grown(self.now, 500);
                (self.syncing, self.rule.pending) = (None, None);
                self.rule.note(self.now, Sign::Synced, took);
                // One entry is followed at a time. It takes two syncs to be committed.
                self.syncs += 1;
                if self.syncs.is_multiple_of(2) {
                    self.rule.note(self.now, Sign::Committed, took * 2);
                }
            }
            if self.writes && self.syncing.is_none() {
                let stalled = self.stalls.is_some_and(|every| at % every == 0);
                let waits = MILLI.mul_f64(((self.load - 1.5 * PIECE as f64).max(0.0) / 5e4).min(20.0))
                    + if stalled { MILLI * 10 } else { Duration::ZERO };
                let took = MILLI / 2
                    + waits
                    + self.tail()
                    + MILLI * ((at.wrapping_mul(2_654_435_761) >> 16) % (self.others + 1));
                late += u32::from(took > MILLI * 3);
                (self.syncing, self.rule.pending) = (Some((self.now, took)), Some(self.now));
            }
        }
        (bytes, f64::from(late) / f64::from(millis))
    }
}

#[test]
fn it_takes_what_the_disk_has_to_spare_and_no_more() {
    // Share of the windows in which the work goes on.
    let works = 1.0 - 1.0 / f64::from(RESTS_EVERY);
    for (spare, allowed, most) in [
        (14e6, 0, 14e6),
        (20e6, 0, 20e6),
        (100e6, 0, FASTEST_BESIDE * works),
        (100e6, 12_000_000, 12e6),
        (100e6, 16_000_000, 16e6),
        // A lower limit holds only for sending.
        (100e6, 1_000_000, SLOWEST * works),
        (100e6, 70_000_000, 70e6),
        (100e6, 300_000_000, 100e6),
    ] {
        let mut machine = Machine::new(spare);
        machine.rule.allow(allowed);
        machine.run(5000, false);
        // It begins at a low rate, and needs time to find the right one.
        machine.run(10_000, true);
        let (bytes, late) = machine.run(20_000, true);
        let rate = bytes as f64 / 20.0;
        assert!(rate > most * 0.6 && rate < most * 1.1, "{rate} of {spare}");
        assert!(late < 0.03, "{late} late with {spare} to spare");
        // When the rate is lowered, the next rest comes one window later. Work that was to sleep through it then wakes
        // up in it.
        assert!(machine.restless < 10, "{} pieces in rests", machine.restless);
    }
}

#[test]
fn it_follows_when_less_is_to_spare_and_when_there_is_more_again() {
    let mut machine = Machine::new(100e6);
    machine.run(5000, false);
    machine.run(5000, true);
    let before = machine.rule.rate();
    machine.spare = 15e6;
    machine.run(2000, true);
    let less = machine.rule.rate();
    machine.spare = 100e6;
    machine.run(15_000, true);
    let more = machine.rule.rate();
    assert!(before > 30e6 && less < 20e6 && more > 30e6, "{before}, {less}, {more}");
}

#[test]
fn when_nobody_writes_it_soon_has_no_limit() {
    let mut machine = Machine::new(1e12);
    machine.writes = false;
    machine.run(2500, true);
    // This machine does 262 MB a second at most.
    assert!(machine.rule.rate() > 400e6, "{}", machine.rule.rate());
    assert_eq!(machine.run(2000, true).0, 2000 * PIECE, "it does not rest either");
    // And it gives way as soon as there are writes.
    (machine.writes, machine.spare) = (true, 20e6);
    machine.run(1500, true);
    assert!(machine.rule.rate() < 40e6, "{}", machine.rule.rate());
}

#[test]
fn a_low_limit_holds_as_soon_as_clients_are_back_and_on_a_machine_that_is_always_late() {
    let mut rule = Rule::new();
    rule.allow(9_000_000);
    rule.rate = FASTEST;
    rule.make_room();
    assert!(rule.rate() <= rule.beside, "{} with the first client", rule.rate());
    (rule.rate, rule.seen, rule.committed.without) = (FIRST, true, 1.0);
    rule.judge(WINDOW.as_secs_f64());
    assert!(rule.rate() <= rule.beside, "{} where the rests tell nothing", rule.rate());
}

#[test]
fn beside_readers_it_keeps_its_limit_and_does_not_rest() {
    let (mut rule, mut now) = (Rule::new(), Duration::ZERO);
    while now < MILLI * 5000 {
        rule.seen = true;
        now += rule.work(now, Lane::Link, PIECE);
        assert_eq!(rule.window, Window::Work);
    }
    assert!((0.99..1.01).contains(&(rule.rate() / FASTEST_BESIDE)), "{}", rule.rate());
}

#[test]
fn it_is_never_slower_than_the_floor_nor_than_the_log_grows() {
    let mut machine = Machine::new(0.0);
    machine.run(5000, false);
    machine.run(5000, true);
    // The backlog is never worked off, so that syncs are as late in the rests. That shows nothing about the work, and
    // the rate does not exceed the initial one.
    let rate = machine.rule.rate();
    assert!((SLOWEST..=FIRST).contains(&rate), "{rate}");
    let (bytes, _) = machine.run(5000, true);
    assert!(bytes as f64 / 5.0 > 12.6e6 * 0.95, "{bytes}");
    for _ in 0..100 {
        machine.now += WINDOW;
        machine.rule.grown(machine.now, 1_000_000);
        machine.rule.note(machine.now, Sign::Synced, MILLI * 100);
    }
    // The log grows by 10 MB a second.
    assert!((machine.rule.rate() / 50e6 - 1.0).abs() < 0.05, "{}", machine.rule.rate());
}

#[test]
fn a_disk_that_stalls_by_itself_is_not_blamed_on_the_work() {
    let mut machine = Machine::new(30e6);
    // It stalls for a tenth of the time, and not in step with the windows.
    machine.stalls = Some(97);
    machine.run(20_000, false);
    machine.run(3000, true);
    let (bytes, _) = machine.run(20_000, true);
    let rate = bytes as f64 / 20.0;
    assert!(rate > 18e6, "{rate}");
}

#[test]
fn what_others_do_to_the_machine_is_not_blamed_on_the_work_but_what_it_adds_is() {
    // With `others` at 2, at most a third of the time is late without the work; with 8, most of it.
    for (others, spare, least, most) in [(2, 50e6, 25e6, 75e6), (2, 20e6, 14e6, 30e6), (8, 50e6, 15e6, 25e6)] {
        let mut machine = Machine::new(spare);
        machine.run(5000, false);
        machine.run(3000, true);
        machine.others = others;
        machine.run(10_000, true);
        let (bytes, _) = machine.run(30_000, true);
        let rate = bytes as f64 / 30.0;
        assert!(rate > least && rate < most, "{rate} of {spare} with {others}");
    }
}

#[test]
fn a_sync_that_hangs_is_not_taken_for_silence() {
    let mut machine = Machine::new(50e6);
    machine.run(5000, false);
    machine.run(5000, true);
    let before = machine.rule.rate();
    machine.syncing = Some((machine.now, MILLI * 3000));
    machine.rule.pending = Some(machine.now);
    machine.run(2900, true);
    let hanging = machine.rule.rate();
    assert!(hanging < before && hanging < FIRST, "{before}, {hanging}");
}

#[test]
fn a_rate_that_is_not_used_is_not_raised() {
    let mut machine = Machine::new(1e12);
    machine.run(5000, false);
    for _ in 0..100 {
        // As over a link that takes no more than 5 MB a second.
        machine.rule.work(machine.now, Lane::Disk, 500_000);
        machine.run(100, false);
    }
    assert!(machine.rule.rate() <= FIRST, "{}", machine.rule.rate());
}

#[test]
fn what_is_usual_is_learned_only_while_nothing_else_goes_on() {
    let mut machine = Machine::new(0.0);
    machine.run(5000, false);
    let usual = machine.rule.synced.usual;
    assert!((0.4e-3..0.7e-3).contains(&usual), "{usual}");
    machine.run(10_000, true);
    assert_eq!(machine.rule.synced.usual.to_bits(), usual.to_bits(), "nothing was learned");
    // Two threads in one lane share its rate; another lane has its own.
    let mut rule = Rule::new();
    let rests = [Lane::Disk, Lane::Disk, Lane::Link].map(|lane| rule.work(MILLI, lane, 24_000));
    assert_eq!(rests, [MILLI, MILLI * 2, MILLI]);
}

/// Otherwise slower syncs would hold the work down to the lowest rate, although commits take no longer and nobody
/// waits.
#[test]
fn syncs_count_only_where_nothing_is_committed() {
    let rate = |commits: bool| {
        let (mut rule, mut now) = (Rule::new(), Duration::ZERO);
        for works in [false, true] {
            for _ in 0..20_000 {
                now += MILLI;
                let is_slowed = works && rule.window != Window::Rest;
                rule.note(now, Sign::Synced, if is_slowed { MILLI * 2 } else { MILLI / 2 });
                if commits {
                    rule.note(now, Sign::Committed, MILLI * 3);
                }
                if works {
                    rule.work(now, Lane::Disk, 40_000);
                }
            }
        }
        rule.rate()
    };
    assert_eq!((rate(true), rate(false)), (FASTEST_BESIDE, SLOWEST));
}

/// One sync in a thousand takes sixty times as long as most, as on the disks of virtual machines. If each of these
/// were blamed on the work, a snapshot would go at the lowest rate whatever the disk has to spare.
#[test]
fn syncs_that_are_long_by_chance_do_not_keep_the_work_down() {
    let rate_and_lateness = |spare: f64| {
        let (mut rate, mut lateness) = (0.0, 0.0);
        for seed in 1..=4 {
            let mut machine = Machine { dice: Some(seed), ..Machine::new(spare) };
            let (_, quiet) = machine.run(60_000, false);
            machine.run(10_000, true);
            let (bytes, late) = machine.run(60_000, true);
            rate += bytes as f64 / 60.0 / 4.0;
            lateness += late / quiet / 4.0;
        }
        (rate, lateness)
    };
    let (rate, lateness) = rate_and_lateness(1e12);
    assert!(rate > 20e6, "{rate}, {lateness}");
    let (rate, lateness) = rate_and_lateness(20e6);
    assert!((14e6..20e6).contains(&rate) && lateness < 1.5, "{rate}, {lateness}");
}

/// A node that leads 100 groups reports 100 late commits when its disk stalls once. Their sum was more than the whole
/// window, and lowered the rate.
#[test]
fn a_stall_counts_once_however_many_groups_wait_for_it() {
    let mut watched = Watched::new();
    for _ in 0..100 {
        watched.note(0.02, 0.05, false);
    }
    let chance = AT_MOST_LATE * watched.usual;
    assert!(watched.late > 0.0 && watched.late <= chance, "{}", watched.late);
    // The next stall is another one.
    watched.note(0.02, 0.09, false);
    assert!(watched.late > 2.0 * chance, "{}", watched.late);
}

/// Sends a snapshot for a minute. From its fifth second on, `takes` gives the time of each commit from the present time
/// and a random number below 1, whatever the work does. Returns the lowest rate that was allowed, and the average one.
fn beside_late_commits(takes: fn(Duration, f64) -> Duration) -> (f64, f64) {
    let (mut rule, mut now, mut next, mut dice) = (Rule::new(), Duration::ZERO, Duration::from_secs(5), 1u64);
    let (mut proposed, mut took, mut lowest, mut sent) = (now, MILLI, FASTEST, 0);
    while now.as_secs() < 65 {
        now += MILLI / 4;
        if now >= next {
            next = now + rule.work(now, Lane::Link, 16 << 10);
            (sent, lowest) = (sent + (16 << 10), lowest.min(rule.rate()));
        }
        if now >= proposed + took {
            rule.note(now, Sign::Committed, took);
            dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let chance = (dice >> 32) as f64 / (1u64 << 32) as f64;
            (proposed, took) = (now, if now.as_secs() < 10 { MILLI } else { takes(now, chance) });
        }
    }
    (lowest, f64::from(sent) / 60.0)
}

/// Any work makes some syncs late here. That must not keep a rate down that a jam has lowered, nor does the jam concern
/// the other lanes.
#[test]
fn a_rate_that_a_jam_has_lowered_comes_back_to_the_lowest_one_for_disks() {
    let (mut rule, mut now) = (Rule::new(), MILLI);
    rule.work(now, Lane::Disk, 0);
    rule.rate = 2e6;
    assert_eq!([Lane::Disk, Lane::Link].map(|lane| rule.work(now, lane, 14_000)), [MILLI, MILLI * 7]);
    for commit in 0..20_000 {
        now += MILLI;
        let is_late = commit % 10 == 0 && rule.window != Window::Rest;
        rule.note(now, Sign::Committed, if is_late { MILLI * 6 } else { MILLI });
        rule.work(now, Lane::Link, 10_000);
    }
    assert!((SLOWEST..1.2 * SLOWEST).contains(&rule.rate()), "{}", rule.rate());
}

/// For some seconds somebody else fills the link again and again.
#[test]
fn jams_that_pass_do_not_hold_the_rate_down() {
    fn takes<const UNTIL: u128>(now: Duration, _: f64) -> Duration {
        let queue = if now.as_millis() < UNTIL { (now.as_millis() % 300).saturating_sub(220) / 8 } else { 0 };
        MILLI * (1 + queue as u32)
    }
    for takes in [takes::<11_800>, takes::<12_100>, takes::<12_400>, takes::<12_700>] {
        let (lowest, rate) = beside_late_commits(takes);
        assert!(lowest < 6e6 && rate > 20e6, "{lowest} at least, {rate} on average");
    }
}

#[test]
fn commits_that_are_late_for_other_reasons_are_not_taken_for_a_jam() {
    type Takes = fn(Duration, f64) -> Duration;
    let causes: [(&str, Takes); 10] = [
        ("all take 10 to 40 ms", |_, chance| MILLI.mul_f64(10.0 + 30.0 * chance)),
        ("all take 5 to 30 ms", |_, chance| MILLI.mul_f64(5.0 + 25.0 * chance)),
        ("all take 3 to 12 ms", |_, chance| MILLI.mul_f64(3.0 + 9.0 * chance)),
        ("a disk is slow for a moment, often", |now, _| if now.as_millis() % 1170 < 60 { MILLI * 8 } else { MILLI }),
        ("commits take longer and longer", |now, _| MILLI * now.as_secs() as u32),
        ("a majority needs a distant follower", |_, _| MILLI * 30),
        ("there is more load", |_, chance| MILLI.mul_f64(3.0 + chance)),
        ("the host is busy", |_, chance| MILLI.mul_f64(0.5 - 4.0 * chance.ln_1p() * (1.0 - chance).ln())),
        ("it is busy now and then", |now, chance| {
            MILLI.mul_f64(if now.as_millis() % 2370 < 700 { 1.0 + 12.0 * chance * chance } else { 1.0 })
        }),
        ("a disk is slow now and then", |now, _| if now.as_millis() % 3370 < 400 { MILLI * 8 } else { MILLI }),
    ];
    for (cause, takes) in causes {
        let (lowest, rate) = beside_late_commits(takes);
        assert!(lowest >= AT_MOST * SLOWEST && rate > 15e6, "{cause}: {lowest} at least, {rate} on average");
    }
}

/// Works for `millis` milliseconds from `now` on, beside commits of a millisecond. With `stalls`, they take 11 ms for
/// the last 33 ms of every so many. Returns the rate.
fn beside_commits(rule: &mut Rule, now: &mut Duration, millis: u32, stalls: Option<u32>) -> f64 {
    let (mut next, mut sent) = (*now, 0);
    for at in 1..=millis {
        *now += MILLI;
        match stalls.map(|every| every - at % every) {
            Some(1 | 12 | 23) => rule.note(*now, Sign::Committed, MILLI * 11),
            Some(..=33) => {}
            _ => rule.note(*now, Sign::Committed, MILLI),
        }
        if *now >= next {
            next = *now + rule.work(*now, Lane::Link, PIECE);
            sent += PIECE;
        }
    }
    sent as f64 / f64::from(millis) * 1e3
}

/// Each stall looks like a rate that was too much. A rule that stayed below each such rate ended at the lowest one.
#[test]
fn stalls_every_few_seconds_do_not_lead_down_to_the_lowest_rate() {
    for every in [2370, 3370, 4370, 5370, 10_370, 25_370] {
        let (mut rule, mut now) = (Rule::new(), Duration::ZERO);
        beside_commits(&mut rule, &mut now, 60_000, Some(every));
        let rate = beside_commits(&mut rule, &mut now, 120_000, Some(every));
        assert!(rate > 22e6, "{rate} with a stall every {every} ms");
    }
}

#[test]
fn writes_that_waited_behind_unlimited_work_do_not_hold_the_rate_down() {
    let (mut rule, mut now) = (Rule::new(), Duration::ZERO);
    while rule.rate() < 200e6 {
        now += rule.work(now, Lane::Link, PIECE);
    }
    for _ in 0..4 {
        now += MILLI * 15;
        rule.note(now, Sign::Committed, MILLI * 15);
    }
    beside_commits(&mut rule, &mut now, 4000, None);
    assert!(rule.rate() > 35e6, "{}", rule.rate());
}

/// If windows ended early although the rate cannot fall, rests would come more often, and take from the lowest rate.
#[test]
fn late_commits_do_not_shorten_the_windows_at_the_lowest_rate() {
    let mut rule = Rule { rate: SLOWEST, ..Rule::new() };
    rule.work(Duration::ZERO, Lane::Link, PIECE);
    for commit in 1..=6 {
        rule.note(MILLI * 15 * commit, Sign::Committed, MILLI * 15);
    }
    assert!(rule.committed.will_be_too_much(rule.seconds));
    assert_eq!((rule.window, rule.since), (Window::Work, Duration::ZERO));
}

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
    let found = [1.0, 2.0, 4.0, 6.0].map(under_a_quota);
    assert!(found.iter().all(|(_, times)| *times < 2.0), "{found:?}");
    assert!(found[0].0 > 25e6 && found[1].0 > 15e6, "work that costs little is not held down: {found:?}");
}

#[test]
fn work_that_asks_first_waits_for_the_end_of_a_pause_and_then_has_its_whole_time() {
    let mut rule = Rule::new();
    rule.work(Duration::ZERO, Lane::Link, 24_000);
    assert_eq!(rule.pause(MILLI, Lane::Link), Duration::ZERO);
    rule.begin(MILLI * 2, Window::Aftermath { pause: DRAINS });
    assert_eq!(rule.pause(MILLI * 7, Lane::Link), MILLI * 15);
    assert_eq!(rule.pause(MILLI * 22, Lane::Link), Duration::ZERO);
    assert_eq!(rule.work(MILLI * 22, Lane::Link, 24_000), MILLI);
}

/// A window lasts until the next write. When all its time counted, these writes stood for half a minute without a stall.
#[test]
fn few_writes_do_not_make_it_forget_the_usual_stalls() {
    let mut rule = Rule::new();
    rule.committed.stall = 0.05;
    (1..=30).for_each(|second| rule.note(Duration::from_secs(second), Sign::Committed, MILLI));
    assert!((0.03..0.05).contains(&rule.committed.stall), "{:?}", rule.committed);
}

/// A write every 2 ms for 30 s, with work from the tenth second on. `takes` gives the latency from the milliseconds since
/// the work began, and whether it is more than the machine has to spare. Returns the rule in the end.
fn around_the_beginning(sign: Sign, takes: impl Fn(i32, bool) -> Duration) -> Rule {
    let (mut rule, mut due) = (Rule::new(), Duration::from_secs(10));
    for millis in (0..30_000i32).step_by(2) {
        let now = MILLI * millis.unsigned_abs();
        while now >= due {
            due += rule.work(due, Lane::Disk, PIECE).max(MILLI / 10);
        }
        rule.note(now, sign, takes(millis - 10_000, rule.window == Window::Work && rule.rate() > 20e6));
    }
    rule
}

/// Seen with three nodes: while a follower started and the snapshot was cut, 40 commits were slow. Those of 4 ms then
/// passed for usual ones until the transfer was over, and it went at the highest rate.
#[test]
fn a_slow_moment_before_the_work_does_not_pass_for_what_is_usual() {
    for sign in [Sign::Committed, Sign::Synced] {
        let rule = around_the_beginning(sign, |millis, is_too_much| match millis {
            // The earlier slow time is the longer one, but most of it is too long ago to count.
            -300..0 | ..-4000 => MILLI * 2,
            _ if is_too_much => MILLI * 3 / 2,
            _ => MILLI / 4,
        });
        assert!(rule.rate() < 21e6, "{} by {sign:?}", rule.rate());
    }
}

/// Otherwise every commit would be late, and a jam could not be told from the rest.
#[test]
fn latencies_that_rise_just_before_the_work_and_stay_become_the_usual_ones() {
    let rule = around_the_beginning(Sign::Committed, |millis, _| if millis < -500 { MILLI / 2 } else { MILLI * 3 });
    assert!(!rule.committed.is_late(3e-3) && rule.rate() > 30e6, "{}, {:?}", rule.rate(), rule.committed);
}
