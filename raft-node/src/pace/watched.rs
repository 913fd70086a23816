//! One of the latencies that the [pace](super) watches: what is usual, and how much late time the work adds.

use std::collections::VecDeque;
use std::ops::Range;

use super::rule::WINDOW;

/// Share of the time that may be late while the work goes on.
const MAY_BE_LATE: f64 = 0.005;
/// Share of the time that may be late while the work goes on, as a multiple of the share without the work. Holds if it
/// is more than [`MAY_BE_LATE`].
const MAY_BE_LATER: f64 = 1.5;
/// A sync or commit is late if it takes longer than this many times the usual latency.
pub(super) const LATE: f64 = 2.0;
/// A delay that does not last counts only beyond this many times [`Watched::stall`]. Less than two: the 99th percentile
/// of writes may at most double, and commits do not show all that they wait for.
const LONGER_STALL: f64 = 1.75;
/// Most late time that a single late sync or commit adds once it is over, as a multiple of the usual latency. If the
/// one before was late, too, there is no such limit.
pub(super) const AT_MOST_LATE: f64 = 4.0;
/// Late time beyond what is allowed, in seconds, above which the rate is lowered.
const EXCESS: f64 = 0.01;
/// The excess must also be this many standard deviations of what is late anyway: less may be chance.
const BEYOND_CHANCE: f64 = 3.0;
/// Weight of the newest window without work in [`Watched::without`].
const NEWEST_WITHOUT: f64 = 0.1;
/// Weight of the newest window without work in [`Watched::spread`].
const NEWEST_SPREAD: f64 = 0.05;
/// Seconds after a stall in which another one shows that stalls are usual: from, and to. An earlier one may be the same.
const STALLS_RECUR: Range<f64> = 0.5..10.0;

/// What is known of one of the latencies.
#[derive(Debug)]
pub(super) struct Watched {
    /// The usual latency, in seconds: nine of ten do not exceed it while there is no background work.
    pub(super) usual: f64,
    /// What `usual` was at the end of the last windows that had a latency and no work; [`Self::RECENT`] at most.
    recent: VecDeque<f64>,
    /// What `usual` was when the background work began.
    usual_before_work: f64,
    /// The same, or the median of `recent` at that time if that is less.
    usual_lately: f64,
    /// The 90th percentile in the rests of that work, in seconds; at most `usual_before_work`.
    pub(super) usual_in_rests: f64,
    /// The latency, in seconds, beyond which a hundredth of the time is spent while there is no background work: about
    /// the 99th percentile for clients that write at any moment, since many of them wait for one stall.
    pub(super) stall: f64,
    /// Late time in this window, in seconds.
    pub(super) late: f64,
    /// When the last late sync or commit of this window ended, in seconds since the window began; 0 if there was none.
    counted: f64,
    /// The same for the last one that was longer than the usual stalls allow.
    counted_stall: f64,
    /// The longest latency in this window while there was no background work, in seconds.
    longest: f64,
    /// How long the last sync or commit took, in seconds.
    last: f64,
    /// Share of the time that is late without the work.
    pub(super) without: f64,
    /// Mean square of the late time in a window without the work, in seconds squared.
    spread: f64,
    /// The windows without the work that lately had more late time than [`EXCESS`]: when each ended, and that time.
    stalls: VecDeque<(f64, f64)>,
    /// Late time with the work beyond what is allowed, in seconds, since the rate was last changed.
    pub(super) excess: f64,
}

impl Watched {
    /// How far `usual` moves with each latency, as a share of it.
    const STEP: f64 = 0.05;
    /// The same in rests, which see few latencies.
    const STEP_IN_RESTS: f64 = 0.2;
    /// Share of the latencies that exceed `usual`.
    const EXCEEDED: f64 = 0.1;
    /// `usual` is at most this many times what it is in rests. These can be calmer than a time without any work: with
    /// their own figure, a third of the one before, a transfer stayed at the lowest rate.
    const CALMER: f64 = 4.0;
    /// Windows in `recent`: five seconds, if each has a write.
    const RECENT: usize = 50;
    /// How far `stall` moves with each second beyond it, as a share of it. Without stalls it falls by a tenth a second.
    const STALL_STEP: f64 = 10.0;
    /// Most seconds beyond `stall` that count in a window: one stall, however long, says little about the next.
    const STALL_AT_MOST: f64 = 0.02;
    /// Share of the time that is spent beyond `stall`.
    const STALLED: f64 = 0.01;
    /// Limits for `usual` and `stall`, in seconds. No disk is believed to be outside them.
    const RANGE: (f64, f64) = (100e-6, 0.1);

    pub(super) fn new() -> Self {
        Watched {
            usual: 1e-3,
            recent: VecDeque::with_capacity(Self::RECENT),
            usual_before_work: 1e-3,
            usual_lately: 1e-3,
            usual_in_rests: 1e-3,
            stall: 1e-3,
            late: 0.0,
            counted: 0.0,
            counted_stall: 0.0,
            longest: 0.0,
            last: 0.0,
            without: 0.0,
            spread: 0.0,
            stalls: VecDeque::new(),
            excess: 0.0,
        }
    }

    /// Notes a latency of `took` seconds that ends `age` seconds after the window has begun: only its part in the
    /// window counts. With `quiet`, `usual` learns from it.
    pub(super) fn note(&mut self, took: f64, age: f64, quiet: bool) {
        let before = std::mem::replace(&mut self.last, took);
        // One stall of the disk delays the commits of all groups that this node leads. Its time counts once.
        let [uncounted, uncounted_stall] = [self.counted, self.counted_stall].map(|until| (age - until).max(0.0));
        // What two in a row have in common is a queue. The rest may be one of the stalls that there are anyway.
        let lasting = (took.min(before) - LATE * self.usual).clamp(0.0, uncounted);
        let beyond = took - (LATE * self.usual).max(LONGER_STALL * self.stall);
        // If the one before was late, too, that is no chance, and it counts whole. Commits that take long are few, so
        // they would count for too little otherwise.
        let most = (AT_MOST_LATE * self.usual).max(if self.is_late(before) { uncounted } else { 0.0 });
        self.late += lasting.max(beyond.clamp(0.0, most.min(uncounted_stall)));
        if self.is_late(took) {
            self.counted = age;
        }
        if beyond > 0.0 {
            self.counted_stall = age;
        }
        if quiet {
            self.usual = Self::learned(self.usual, took, Self::STEP);
            self.usual_before_work = self.usual;
            self.longest = self.longest.max(took);
        }
    }

    /// Learns from a window of `seconds` without background work.
    pub(super) fn learn_from_quiet(&mut self, seconds: f64) {
        self.learn_stall(seconds);
        if self.longest > 0.0 {
            self.recent.truncate(Self::RECENT - 1);
            self.recent.push_front(self.usual);
        }
    }

    /// Background work begins. What has led to it was slow, as a rule: a node has started, or a state was made durable
    /// for a snapshot. A few dozen late commits triple `usual`, which would then hold for all of the work. So it is at
    /// most the median of its recent values, until rests show that the rise has lasted.
    pub(super) fn work_begins(&mut self) {
        let mut recent = Vec::from(self.recent.clone());
        recent.sort_unstable_by(f64::total_cmp);
        let median = recent.get(recent.len() / 2).copied().unwrap_or(f64::INFINITY);
        self.usual = self.usual.min(median);
        (self.usual_lately, self.usual_in_rests) = (self.usual, self.usual);
    }

    /// Learns from a latency in a rest, in case that the machine was busy before the work began, or has been since.
    pub(super) fn learn_in_rest(&mut self, took: f64) {
        // It does not grow beyond what it was before: the work may still be the cause.
        self.usual_in_rests = Self::learned(self.usual_in_rests, took, Self::STEP_IN_RESTS).min(self.usual_before_work);
        self.usual = self.usual_lately.clamp(self.usual_in_rests, Self::CALMER * self.usual_in_rests);
    }

    /// Moves an estimate of the 90th percentile by one latency.
    fn learned(usual: f64, took: f64, by: f64) -> f64 {
        // When it is right, one step of ten goes up, nine times as far as the others go down.
        let step = if took > usual { 1.0 - Self::EXCEEDED } else { -Self::EXCEEDED };
        (usual * (1.0 + by * step)).clamp(Self::RANGE.0, Self::RANGE.1)
    }

    /// Learns `stall` from a window of `seconds` without background work. Only its longest latency counts, so it does not
    /// matter how many groups have seen a stall.
    fn learn_stall(&mut self, seconds: f64) {
        // Time without writes says nothing about stalls. It is part of the window with the last write before it.
        let seconds = if self.longest > 0.0 { seconds.min(WINDOW.as_secs_f64() + self.longest) } else { 0.0 };
        let beyond = (self.longest - self.stall).clamp(0.0, Self::STALL_AT_MOST);
        let factor = (Self::STALL_STEP * (beyond - Self::STALLED * seconds)).exp();
        self.stall = (self.stall * factor).clamp(Self::RANGE.0, Self::RANGE.1);
    }

    /// Begins a new window.
    pub(super) fn begin(&mut self) {
        (self.late, self.counted, self.counted_stall, self.longest) = (0.0, 0.0, 0.0, 0.0);
    }

    pub(super) fn is_late(&self, took: f64) -> bool {
        took > LATE * self.usual
    }

    /// Closes a window of `seconds` that `began` at this second. `worked`: the background work went on in it.
    pub(super) fn close(&mut self, began: f64, seconds: f64, worked: bool) {
        let late = std::mem::take(&mut self.late);
        if worked {
            self.excess += late - self.allowed() * seconds;
        } else {
            let late = self.recurring(began + seconds, late);
            self.without += NEWEST_WITHOUT * (late / seconds - self.without);
            // A long window counts as several usual ones, each of which holds no more late time than its length.
            let window = WINDOW.as_secs_f64();
            self.spread += NEWEST_SPREAD * (late * late.min(window) * window / seconds - self.spread);
        }
    }

    /// Notes the `late` time of a window without work that `ended` at this second. Returns how much of it counts: of a
    /// stall, no more than an earlier one has had.
    ///
    /// A single one would excuse the work for half a minute. And rests see far more than their share of stalls: one that
    /// begins during the work lowers the rate, which a rest follows.
    fn recurring(&mut self, ended: f64, late: f64) -> f64 {
        if late <= EXCESS {
            return late;
        }
        self.stalls.retain(|(at, _)| ended - at < STALLS_RECUR.end);
        let earlier = self.stalls.iter().filter(|(at, _)| ended - at >= STALLS_RECUR.start);
        let most = earlier.map(|&(_, late)| late).fold(0.0, f64::max);
        self.stalls.push_back((ended, late));
        late.min(most)
    }

    /// Share of the time that may be late while the work goes on.
    pub(super) fn allowed(&self) -> f64 {
        MAY_BE_LATE.max(MAY_BE_LATER * self.without)
    }

    /// Excess in `seconds` of work above which the rate must be lowered.
    fn tolerated(&self, seconds: f64) -> f64 {
        let windows = seconds / WINDOW.as_secs_f64();
        EXCESS.max(BEYOND_CHANCE * (self.spread * windows).sqrt())
    }

    /// Whether the excess in `seconds` of work is so large that the rate must be lowered.
    pub(super) fn is_too_much(&self, seconds: f64) -> bool {
        self.excess > self.tolerated(seconds)
    }

    /// Whether it will be too much at the end of this window, even if nothing more is late. `seconds`: the work before
    /// this window.
    pub(super) fn will_be_too_much(&self, seconds: f64) -> bool {
        let window = WINDOW.as_secs_f64();
        self.late > 0.0 && self.excess + self.late - self.allowed() * window > self.tolerated(seconds + window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Late microseconds on a machine whose commits take 1 ms, and whose stalls 10. The commits are given as the
    /// millisecond in which each ends, and the milliseconds that it took.
    fn late(commits: &[(u32, u32)]) -> u32 {
        let mut watched = Watched { stall: 0.01, ..Watched::new() };
        for &(ends, took) in commits {
            watched.note(f64::from(took) / 1e3, f64::from(ends) / 1e3, false);
        }
        (watched.late * 1e6).round() as u32
    }

    #[test]
    fn a_delay_that_lasts_counts_even_if_stalls_are_longer() {
        assert_eq!(late(&[(15, 15), (16, 1), (31, 15)]), 0, "such stalls are there anyway");
        assert_eq!(late(&[(3, 3), (18, 15), (19, 1)]), 1000, "also if the commit before was a little late");
        assert_eq!(late(&[(8, 8), (16, 8), (24, 8)]), 12_000);
        assert_eq!(late(&[(20, 20), (21, 1)]), 2500);
    }

    #[test]
    fn a_stall_counts_the_same_in_whatever_order_groups_report_it() {
        assert_eq!([late(&[(50, 10), (50, 40), (50, 40)]), late(&[(50, 40), (50, 40), (50, 10)])], [4000; 2]);
        assert_eq!(late(&[(50, 10), (50, 15), (50, 15)]), 0);
    }

    /// What `stall` is after a minute of commits of 1 ms, in which so many `groups` see a stall of `seconds` in one window of
    /// `every`.
    fn learned(watched: &mut Watched, groups: u32, seconds: f64, every: u32) -> f64 {
        for window in 1..=600 {
            let took = if window % every == 0 { seconds } else { 1e-3 };
            (0..groups).for_each(|_| watched.note(took, 0.1, true));
            watched.learn_stall(0.1);
            watched.begin();
        }
        watched.stall
    }

    #[test]
    fn rests_lower_what_is_usual_only_if_they_are_far_calmer() {
        let usual_after_rests_with = |took: f64| {
            let mut watched = Watched::new();
            (0..2000).for_each(|_| watched.learn_in_rest(took));
            (watched.usual * 1e4).round() as u32
        };
        assert_eq!([5e-3, 0.3e-3, 0.1e-3].map(usual_after_rests_with), [10, 10, 4]);
    }

    #[test]
    fn frequent_stalls_are_learned_and_forgotten_again() {
        let mut watched = Watched::new();
        // Beyond 48 ms are 2 ms of each 200.
        assert!((0.047..0.049).contains(&learned(&mut watched, 1, 0.05, 2)), "{watched:?}");
        assert!(learned(&mut watched, 0, 0.0, 1) > 0.047, "not while nobody writes: {watched:?}");
        assert!(learned(&mut watched, 1, 1e-3, 1) < 1e-3, "{watched:?}");
    }

    /// When each commit counted, and time only passed during commits, one stall that 30 groups saw excused all later ones.
    #[test]
    fn rare_stalls_are_not_learned_however_many_groups_see_them() {
        for (groups, seconds, every) in [(1, 0.05, 100), (100, 0.05, 100), (100, 5.0, 600)] {
            let stall = learned(&mut Watched::new(), groups, seconds, every);
            assert!(stall < 1.3e-3, "{stall} with {groups} groups");
        }
    }

    #[test]
    fn a_stall_counts_only_as_far_as_another_one_came_shortly_before() {
        let mut watched = Watched::new();
        let stalls = [(0.0, 11), (0.3, 20), (0.6, 90), (9.0, 50), (9.1, 100), (20.0, 100), (20.4, 100), (20.5, 9)];
        let counted =
            stalls.map(|(ended, millis)| (watched.recurring(ended, f64::from(millis) / 1e3) * 1e3).round() as u32);
        assert_eq!(counted, [0, 0, 11, 50, 90, 0, 0, 9]);
    }

    /// A window lasts until the next write, so a stall after an idle time is at its end.
    #[test]
    fn a_stall_after_an_idle_time_is_not_taken_for_two() {
        let mut watched = Watched::new();
        for (began, seconds) in [(0.0, 5.0), (5.0, 0.1), (5.1, 0.1)] {
            watched.late = 0.09;
            watched.close(began, seconds, false);
        }
        assert!(watched.without <= 0.0, "{watched:?}");
    }

    #[test]
    fn an_excess_may_be_chance_where_late_time_comes_in_lumps_anyway() {
        let is_too_much = |lump: f64, excess: f64| {
            let mut watched = Watched::new();
            for window in 0..200 {
                watched.late = if window % 10 == 0 { lump } else { 0.0 };
                watched.close(f64::from(window) * 0.1, 0.1, false);
            }
            Watched { excess, ..watched }.is_too_much(1.0)
        };
        assert_eq!([is_too_much(0.0, 0.02), is_too_much(0.02, 0.02), is_too_much(0.02, 0.1)], [true, false, true]);
    }
}
