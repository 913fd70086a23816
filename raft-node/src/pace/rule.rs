//! The rule of the [pace](super), without a clock: times are durations since a common origin.

use std::time::Duration;

use super::jam::Jam;
use super::watched::{LATE, Watched};

/// Lowest rate, in bytes a second, unless a link is jammed. The work rests in one window of ten, so that 12.6 MB/s remain.
///
/// That is a little more than half of 200 Mbit/s. On a disk that any work disturbs, less did not make writes quicker.
const SLOWEST: f64 = 14e6;
/// Lowest rate for a link that is jammed, in bytes a second. The other lanes keep [`SLOWEST`].
const SLOWEST_LINK: f64 = 2e6;
/// Initial rate, in bytes a second, unless [`Rule::allow`] has set a lower limit.
const FIRST: f64 = 24e6;
/// Highest rate while clients are served, in bytes a second, unless [`Rule::allow`] has set another.
const FASTEST_BESIDE: f64 = 40e6;
/// Highest rate, in bytes a second. More would be no limit.
const FASTEST: f64 = 4e9;
/// Lowest rate, as a multiple of the rate at which the log grows. With the rests, four and a half times remain.
const OUTGROWS: f64 = 5.0;
/// Length of a window: latencies are watched for this long before the rate may change.
pub(super) const WINDOW: Duration = Duration::from_millis(100);
/// Time without background work after which latencies count as usual again.
const QUIET_AFTER: Duration = Duration::from_millis(500);
/// The work rests in one window of this many.
const RESTS_EVERY: u32 = 10;
/// Share of the time that is late without the work. Above it, the rate does not exceed [`FIRST`] while clients are served.
const BLIND: f64 = 0.5;
/// Windows of work in a row without a write or a read, after which there are taken to be no clients.
const ALONE: u32 = 5;
/// Share of the rate that must have been made use of before it is raised: less says nothing about the rate.
const USED: f64 = 0.5;
/// Seconds of work without excess after which the rate is raised.
const LONG_ENOUGH: f64 = 0.39;
/// The rate is lowered by this many times the share of the time that is too much.
const GIVES_WAY: f64 = 8.0;
/// Factor of the rate when it is lowered most.
const AT_MOST: f64 = 0.7;
/// Factor of the rate when it is lowered least, so that what has piled up can go away.
const AT_LEAST: f64 = 0.8;
/// Factor by which the rate is raised.
const FASTER: f64 = 8.0 / 7.0;
/// Factor by which the rate is raised near the one that was last too much.
const LITTLE_FASTER: f64 = 1.04;
/// What is near the rate that was last too much, as multiples of it: from, and to.
const NEAR: (f64, f64) = (0.8, 1.2);
/// Late time that it costs to find out that a rate is too much, in seconds. The rate stays away from that one until as
/// much late time would have been allowed: 20 s on a calm machine.
const PROBE_COSTS: f64 = 0.1;
/// If a try finds the same rate to be too much, that wait is taken once for each such time since the rate was last
/// lowered. So it doubles on a calm machine, and not where the rate is often lowered by chance.
const CALM: Duration = Duration::from_secs(10);
/// Most times that it is taken.
const MOST_PATIENCE: f64 = 4.0;
/// [`PROBE_COSTS`] below [`SLOWEST`], where it takes a jam to find that out. That wait does not grow.
const JAM_COSTS: f64 = 0.25;
/// The work pauses for this long when the rate is lowered, so that what has piled up goes away. A full window of a
/// stream (256 KiB) takes as long on a link of 100 Mbit/s. After a jam, or a commit that took longer, it pauses for
/// the whole window.
const DRAINS: Duration = Duration::from_millis(20);
/// Factor by which the rate is raised while there are no clients.
const MUCH_FASTER: f64 = 1.5;
/// Commits a second from which on they show a full link soon enough by themselves.
const OFTEN: f64 = 50.0;
/// Commits a second below which they no longer do, once the work has begun.
const SELDOM: f64 = 20.0;
/// Weight of the newest window in the averages of the log's growth and of the commits.
const NEWEST: f64 = 0.1;
/// Tolerance for late wake-ups: a sleeping thread may overshoot, and a window is only closed at the next call.
pub(super) const SLACK: Duration = Duration::from_millis(1);
/// Longest rest after a piece of work.
pub(super) const LONGEST: Duration = Duration::from_millis(200);

/// A kind of background work.
///
/// Each has the whole rate for itself: a snapshot is sent while it is being made, and staged while it arrives, and one
/// need not make up for what the other does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Reads and writes files.
    Disk,
    /// Checks and stages a snapshot that arrives.
    Staging,
    /// Sends a snapshot.
    Link,
}

/// Number of lanes.
const LANES: usize = 3;

/// The latencies that are watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sign {
    /// How long a sync of the log takes.
    Synced,
    /// How long it takes until an entry that was proposed here is committed.
    Committed,
}

/// What the background work does in a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Window {
    /// There is no background work.
    Quiet,
    /// The work rests, so that latencies without it are seen.
    Rest,
    /// The work goes on.
    Work,
    /// The work pauses, and then goes on at a rate that was just lowered. What was begun before still causes
    /// latencies, so they do not count.
    Aftermath { pause: Duration },
}

/// The rule, without a clock: times are durations since a common origin.
#[derive(Debug)]
pub(super) struct Rule {
    synced: Watched,
    committed: Watched,
    jam: Jam,
    /// When this window began.
    since: Duration,
    window: Window,
    /// Whether a sync, a commit or a read was seen in this window.
    pub(super) seen: bool,
    /// Commits of entries that were proposed here, as far as they were seen in this window.
    commits: u32,
    /// Their average number in a second.
    commit_rate: f64,
    /// Whether they are enough to show a full link. It does not become true during the work: behind the limit of a
    /// path the rate has risen untested, and would flood the link.
    commits_suffice: bool,
    /// When the sync in progress began, if there is one.
    pub(super) pending: Option<Duration>,
    /// Windows of work since a write or a read was last seen.
    alone: u32,
    /// Windows since the last rest.
    windows: u32,
    /// Whether a sync or a commit was seen since the last rest began. Otherwise another one would show nothing.
    wrote: bool,
    /// Bytes by which the log has grown in this window.
    bytes: u64,
    /// Average growth of the log, in bytes a second.
    growth: f64,
    /// When work was done last.
    worked: Option<Duration>,
    /// Seconds of work since the rate was last changed.
    seconds: f64,
    /// Bytes of work since the rate was last changed, by lane.
    done: [u64; LANES],
    /// The rate that was last too much, or 0.
    wall: f64,
    /// What is left of the costs of the last try, in seconds. While there is some, the rate is not raised to near `wall`.
    owed: f64,
    /// When the rate was last too much, or the work began.
    calm_since: Duration,
    /// Whether the rate was free to rise since it was last lowered.
    has_risen: bool,
    /// Whether it did rise when it last was. A rate that stays for long meets any stall that comes by chance.
    is_rising: bool,
    /// Bytes a second, before the lower limits: see [`rate`](Self::rate).
    rate: f64,
    /// When the rate allows more work, by lane.
    next: [Duration; LANES],
    /// Highest rate while clients are served, in bytes a second.
    beside: f64,
}

impl Rule {
    pub(super) fn new() -> Self {
        Rule {
            synced: Watched::new(),
            committed: Watched::new(),
            jam: Jam::default(),
            since: Duration::ZERO,
            window: Window::Quiet,
            seen: false,
            commits: 0,
            commit_rate: 0.0,
            commits_suffice: false,
            pending: None,
            alone: 0,
            windows: 0,
            wrote: false,
            bytes: 0,
            growth: 0.0,
            worked: None,
            seconds: 0.0,
            done: [0; LANES],
            wall: 0.0,
            owed: 0.0,
            calm_since: Duration::ZERO,
            has_risen: false,
            is_rising: false,
            rate: FIRST,
            next: [Duration::ZERO; LANES],
            beside: FASTEST_BESIDE,
        }
    }

    /// Allows `bytes` a second while clients are served; 0 leaves the default. The rate between the rests is higher, to
    /// make up for them.
    pub(super) fn allow(&mut self, bytes: u64) {
        if bytes > 0 {
            let in_windows_of_work = f64::from(RESTS_EVERY) / f64::from(RESTS_EVERY - 1);
            self.beside = (bytes as f64 * in_windows_of_work).clamp(SLOWEST_LINK, FASTEST);
        }
    }

    /// The rate with which work begins beside clients, in bytes a second.
    fn first(&self) -> f64 {
        FIRST.min(self.beside)
    }

    pub(super) fn rate(&self) -> f64 {
        self.rate.max(self.needed())
    }

    /// Rate at which a snapshot outruns the log, in bytes a second.
    fn needed(&self) -> f64 {
        (self.growth * OUTGROWS).min(FASTEST)
    }

    /// Bytes a second that a node may be sent even if that fills a link. Infinite while that disturbs nobody, or
    /// while commits show whether it does: behind a second limit, this rule would judge a rate that is not sent.
    pub(super) fn least_on_a_path(&self) -> f64 {
        if self.is_alone() || self.commits_suffice { f64::INFINITY } else { self.needed().max(SLOWEST_LINK) }
    }

    /// Lowest rate to which it may be lowered now, in bytes a second.
    fn floor(&self) -> f64 {
        let lowest = if self.is_jammed() { self.needed().clamp(SLOWEST_LINK, SLOWEST) } else { SLOWEST };
        lowest.min(self.rate)
    }

    /// Whether the snapshot that is being sent fills a link that commits need, too.
    fn is_jammed(&self) -> bool {
        self.done[Lane::Link as usize] > 0 && self.jam.is_there()
    }

    /// Whether nobody is there whom the work could disturb.
    pub(super) fn is_alone(&self) -> bool {
        self.alone >= ALONE && !self.seen
    }

    fn is_quiet(&self, now: Duration) -> bool {
        self.worked.is_none_or(|at| now.saturating_sub(at) > QUIET_AFTER)
    }

    pub(super) fn grown(&mut self, now: Duration, bytes: u64) {
        self.look(now);
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub(super) fn note(&mut self, now: Duration, sign: Sign, took: Duration) {
        self.look(now);
        (self.seen, self.wrote) = (true, true);
        let quiet = self.window == Window::Quiet;
        let watched = match sign {
            Sign::Synced => &mut self.synced,
            Sign::Committed => {
                self.commits = self.commits.saturating_add(1);
                self.jam.note(now, took, self.committed.is_late(took.as_secs_f64()));
                &mut self.committed
            }
        };
        watched.note(took.as_secs_f64(), now.saturating_sub(self.since).as_secs_f64(), quiet);
        // What began early in a rest may still have waited for the work.
        if self.window == Window::Rest && now.saturating_sub(took) >= self.since + DRAINS {
            watched.learn_in_rest(took.as_secs_f64());
        }
    }

    /// Notes `bytes` of work. Returns how long to rest before more work in this lane.
    pub(super) fn work(&mut self, now: Duration, lane: Lane, bytes: u64) -> Duration {
        self.look(now);
        if self.window == Window::Quiet {
            // The rate found for other work, some time ago, is no more than a hint.
            self.rate = self.rate.max(SLOWEST).min(self.first());
            (self.windows, self.alone, self.owed, self.calm_since) = (1, 0, 0.0, now);
            self.synced.work_begins();
            self.committed.work_begins();
            self.forget();
            self.begin(now, Window::Work);
            self.next = [now; LANES];
        }
        self.worked = Some(now);
        let done = &mut self.done[lane as usize];
        *done = done.saturating_add(bytes);
        let rate = if lane == Lane::Link { self.rate() } else { self.rate().max(SLOWEST) };
        let takes = Duration::from_secs_f64(bytes as f64 / rate);
        let end = self.since + WINDOW;
        // More work is due after a window of rest at the earliest. The rest is not made up for: the rate is that of the
        // other windows.
        let from = match self.window {
            Window::Rest => end,
            Window::Aftermath { pause } => now.max(self.since + pause),
            Window::Quiet | Window::Work => now,
        };
        // The time that the work itself took is part of `takes`. Work that is ahead of the rate by more than `LONGEST`
        // is forgiven the difference.
        let mut next = (self.next[lane as usize] + takes).max(from).min(from + LONGEST);
        if self.rests_next() && next + SLACK >= end {
            // Sleep until the window of rest is over: a thread that woke up in it would do a piece of work before it
            // learns of the rest.
            next = next.max(end + WINDOW + SLACK);
        }
        self.next[lane as usize] = next;
        next.saturating_sub(now)
    }

    /// How long work in this lane has to wait for the end of a pause; zero if there is none.
    pub(super) fn pause(&mut self, now: Duration, lane: Lane) -> Duration {
        self.look(now);
        match self.window {
            Window::Rest => self.work(now, lane, 0),
            Window::Aftermath { pause } if now < self.since + pause => self.work(now, lane, 0),
            _ => Duration::ZERO,
        }
    }

    /// Whether the window after this one is one of rest, unless something changes.
    fn rests_next(&self) -> bool {
        matches!(self.window, Window::Aftermath { .. })
            || (self.window == Window::Work && self.wrote && self.windows.saturating_add(1) >= RESTS_EVERY)
    }

    /// Whether the rate will be lowered at the end of this window, whatever happens until then.
    fn must_give_way(&self) -> bool {
        self.window == Window::Work
            && self.rate > self.floor().max(self.needed())
            && (self.committed.will_be_too_much(self.seconds) || self.is_jammed())
    }

    /// Closes the window if its time is over or its result is certain, and begins the next one.
    fn look(&mut self, now: Duration) {
        let length = now.saturating_sub(self.since);
        if length < WINDOW && (length.is_zero() || !self.must_give_way()) {
            return;
        }
        let seconds = length.as_secs_f64();
        self.average(seconds);
        if let Some(begun) = self.pending {
            let overdue = begun + Duration::from_secs_f64(LATE * self.synced.usual);
            self.synced.late += now.saturating_sub(overdue.max(self.since)).as_secs_f64();
            self.seen = true;
        }
        if self.window == Window::Quiet {
            self.synced.learn_from_quiet(seconds);
            self.committed.learn_from_quiet(seconds);
        }
        let over = self.is_quiet(now);
        let works = self.window == Window::Work && !over;
        let writes_again = works && self.seen && self.alone >= ALONE;
        match self.window {
            Window::Work if writes_again => self.make_room(),
            Window::Work if works => self.judge(seconds),
            Window::Quiet | Window::Rest => self.closed(seconds, false),
            // Does not count: the work has ended in this window, or was begun at a higher rate.
            Window::Work | Window::Aftermath { .. } => {}
        }
        if self.seen {
            self.alone = 0;
        }
        let rests = self.rests_next();
        let pause = if self.is_jammed() || self.jam.delay(now) > DRAINS { WINDOW } else { DRAINS };
        let slower = writes_again || (works && self.is_too_much() && self.give_way());
        self.windows = self.windows.saturating_add(1);
        self.begin(
            now,
            match () {
                () if over => Window::Quiet,
                () if slower => Window::Aftermath { pause },
                // Also after an `Aftermath`: the rest shows whether giving way was of any use.
                () if rests => Window::Rest,
                () => Window::Work,
            },
        );
    }

    /// Takes a window of `seconds` into the averages.
    fn average(&mut self, seconds: f64) {
        // A long window weighs as much as the short ones that would fit into it.
        let weight = 1.0 - (1.0 - NEWEST).powf(seconds / WINDOW.as_secs_f64());
        self.growth += weight * (self.bytes as f64 / seconds - self.growth);
        self.commit_rate += weight * (f64::from(self.commits) / seconds - self.commit_rate);
        self.commits_suffice = match self.window {
            Window::Quiet => self.commit_rate >= OFTEN,
            _ => self.commits_suffice && self.commit_rate >= SELDOM,
        };
    }

    fn closed(&mut self, seconds: f64, worked: bool) {
        // Syncs count only in windows without a commit. Commits show what clients wait for, and include the syncs that
        // matter.
        if self.commits == 0 {
            self.synced.close(self.since.as_secs_f64(), seconds, worked);
        }
        self.committed.close(self.since.as_secs_f64(), seconds, worked);
    }

    fn is_too_much(&self) -> bool {
        self.synced.is_too_much(self.seconds) || self.committed.is_too_much(self.seconds) || self.is_jammed()
    }

    /// Goes back to the initial rate, for the first clients after a time without any. They may have waited behind work
    /// at a far higher rate, which says nothing about this one.
    fn make_room(&mut self) {
        (self.rate, self.alone, self.owed) = (self.rate.min(self.first()), 0, 0.0);
        self.forget();
    }

    /// Evaluates a window of work. Raises the rate if there is no excess.
    fn judge(&mut self, seconds: f64) {
        self.alone = if self.seen { 0 } else { self.alone.saturating_add(1) };
        let is_blind = self.synced.without.max(self.committed.without) > BLIND;
        if self.alone == 0 {
            self.rate = self.rate.min(if is_blind { self.first() } else { self.beside });
        }
        self.closed(seconds, true);
        self.seconds += seconds;
        self.owed = (self.owed - self.sign().allowed() * seconds).max(0.0);
        let is_used = self.done.into_iter().max().unwrap_or_default() as f64 >= USED * self.rate() * self.seconds;
        let faster = match () {
            () if self.alone >= ALONE && is_used => MUCH_FASTER,
            () if self.seconds < LONG_ENOUGH || self.is_jammed() => return,
            // Only jams count below the lowest rate. The excess would keep it there, on a disk that any work disturbs.
            () if self.excess() > 0.0 && self.rate >= SLOWEST => return,
            () if !is_used || (is_blind && self.rate >= FIRST) => 1.0,
            () if self.is_near_wall() => LITTLE_FASTER,
            () => FASTER,
        };
        let rate = (self.rate * faster).min(self.ceiling()).max(SLOWEST.min(self.rate));
        (self.has_risen, self.is_rising, self.rate) = (true, rate > self.rate, rate);
        self.forget();
    }

    fn is_near_wall(&self) -> bool {
        (NEAR.0 * self.wall..NEAR.1 * self.wall).contains(&self.rate)
    }

    /// Factor of [`PROBE_COSTS`] if the present rate is too much.
    fn patience(&self) -> f64 {
        let calm = self.since.saturating_sub(self.calm_since);
        let was_try = self.is_rising && self.is_near_wall();
        if was_try { calm.div_duration_f64(CALM).clamp(1.0, MOST_PATIENCE) } else { 1.0 }
    }

    /// Highest rate to which it may be raised, in bytes a second.
    fn ceiling(&self) -> f64 {
        match () {
            () if self.alone >= ALONE => FASTEST,
            () if self.owed > 0.0 => self.beside.min(NEAR.0 * self.wall),
            () => self.beside,
        }
    }

    /// The latency that counts in this window.
    fn sign(&self) -> &Watched {
        if self.commits > 0 { &self.committed } else { &self.synced }
    }

    fn excess(&self) -> f64 {
        self.synced.excess.max(self.committed.excess)
    }

    /// Lowers the rate. Returns false if it cannot become lower.
    fn give_way(&mut self) -> bool {
        if self.rate < SLOWEST && !self.is_jammed() {
            (self.synced.excess, self.committed.excess) = (0.0, 0.0);
            return false;
        }
        let (before, floor) = (self.rate(), self.floor());
        let too_much = self.excess() / self.seconds;
        let [synced, committed] =
            [&self.synced, &self.committed].map(|sign| (sign.usual, sign.stall, sign.without, sign.excess));
        tracing::debug!(
            rate = self.rate,
            seconds = self.seconds,
            owed = self.owed,
            jammed = self.is_jammed(),
            ?synced,
            ?committed,
            "others wait: slower"
        );
        if self.owed > 0.0 {
            // The rate kept its distance from the wall, and was too much all the same: both may be chance. To take each
            // such rate for a wall, and to stay below it, would lead down to the lowest rate.
            (self.wall, self.owed) = (0.0, 0.0);
        } else {
            // The lowest rate cannot be too much: it need not be approached slowly.
            let costs = match () {
                () if self.rate > SLOWEST => PROBE_COSTS * self.patience(),
                () if self.has_risen => JAM_COSTS,
                // Still on the way down: the jam may be somebody else's, and soon over.
                () => 0.0,
            };
            (self.wall, self.owed) = if self.rate > floor { (self.rate, costs) } else { (0.0, 0.0) };
        }
        let slower = (1.0 - GIVES_WAY * too_much).clamp(AT_MOST, AT_LEAST);
        self.rate = (self.rate * slower).clamp(floor, FASTEST);
        self.forget();
        (self.has_risen, self.is_rising, self.calm_since) = (false, false, self.since);
        self.rate() < before
    }

    /// Clears what was seen at the rate before: it says nothing about the new one.
    fn forget(&mut self) {
        (self.seconds, self.done) = (0.0, [0; LANES]);
        (self.synced.excess, self.committed.excess) = (0.0, 0.0);
    }

    fn begin(&mut self, now: Duration, window: Window) {
        if self.window != Window::Work {
            self.jam.rested();
        }
        (self.since, self.window) = (now, window);
        if window == Window::Rest {
            (self.windows, self.wrote) = (0, false);
        }
        (self.seen, self.commits, self.bytes) = (false, 0, 0);
        self.synced.begin();
        self.committed.begin();
    }
}

#[cfg(test)]
#[path = "link_tests.rs"]
mod link_tests;
#[cfg(test)]
#[path = "stall_tests.rs"]
mod stall_tests;
#[cfg(test)]
#[path = "rule_tests.rs"]
mod tests;
