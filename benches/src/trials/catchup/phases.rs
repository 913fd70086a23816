//! What the clients noticed, and what the processes used, in each phase of catching up.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Result;
use hdrhistogram::Histogram;

use crate::meter::{Latency, Meter, histogram, latency};
use crate::plot::{Axis, Scale, Series};
use crate::probe::{Cpu, Ticks};
use crate::steal::Steal;
use crate::trials::outcome::{Outcome, short};

/// Length of a moment. Each is a point of the time line.
const MOMENT: Duration = Duration::from_secs(1);
/// Least number of writes for the p99 of a phase to count.
const ENOUGH: u64 = 1000;

/// The phases, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// All nodes are there, and nothing happens.
    QuietAll,
    /// The follower is away, and nothing happens.
    QuietWithout,
    /// The follower starts.
    Starting,
    /// The follower needs a snapshot, and the leader makes one.
    Making,
    /// The snapshot is under way.
    Transfer,
    /// The snapshot has arrived, and the follower's state machine takes it over.
    Restoring,
    /// The follower gets the rest from the log.
    Log,
    /// The follower has caught up.
    Done,
    /// All nodes are there again, and nothing happens.
    QuietAgain,
}

impl Step {
    fn name(self) -> &'static str {
        match self {
            Step::QuietAll => "quiet, all nodes",
            Step::QuietWithout => "quiet, follower away",
            Step::Starting => "start",
            Step::Making => "making of the snapshot",
            Step::Transfer => "transfer",
            Step::Restoring => "restoring",
            Step::Log => "log",
            Step::Done => "done",
            Step::QuietAgain => "quiet again, all nodes",
        }
    }

    /// The phase whose line it shares in the chart, which has only six colours.
    fn line(self) -> Step {
        match self {
            Step::Starting => Step::Making,
            Step::Log => Step::Restoring,
            other => other,
        }
    }

    fn line_name(self) -> &'static str {
        match self {
            Step::Making => "start, making",
            Step::Restoring | Step::Log => "restoring, log",
            Step::QuietAgain => "quiet again",
            other => other.name(),
        }
    }
}

/// One phase that is over.
struct Phase {
    step: Step,
    seconds: f64,
    latencies: Histogram<u64>,
    /// CPU time of the leader and of the follower, and what the host gave to others, in microseconds.
    cpu: [Option<f64>; 3],
}

/// A second of a phase, or what was left of it.
struct Moment {
    step: Step,
    /// When it ended, in seconds since the first one began.
    at: f64,
    p99_ms: f64,
    /// What the host gave to others, in percent of one core.
    stolen: Option<f64>,
}

/// The phase that goes on.
struct Now {
    step: Step,
    begin: Instant,
    cpu: [Option<f64>; 3],
    /// Latencies of the moments that are over.
    latencies: Histogram<u64>,
    /// When the current moment began, and the stolen CPU time until then in microseconds.
    moment: Instant,
    stolen: Option<f64>,
}

/// Records latencies and CPU time of each phase.
pub(super) struct Recorder {
    /// What the clients send: "writes" or "reads".
    requests: &'static str,
    leader: Vec<u32>,
    follower: Vec<u32>,
    now: Option<Now>,
    phases: Vec<Phase>,
    first: Option<Instant>,
    moments: Vec<Moment>,
    /// The machine's time when the first phase began, and when the last one ended.
    ticks: (Option<Ticks>, Option<Ticks>),
}

impl Recorder {
    /// A recorder for the processes of the leader and of the follower.
    pub(super) fn new(requests: &'static str, leader: Option<u32>, follower: Option<u32>) -> Self {
        let (leader, follower) = (leader.into_iter().collect(), follower.into_iter().collect());
        Recorder {
            requests,
            leader,
            follower,
            now: None,
            phases: Vec::new(),
            first: None,
            moments: Vec::new(),
            ticks: (None, None),
        }
    }

    /// What the host took from the first phase to the last. The minutes in which the state is written do not count:
    /// they could hide a disturbance.
    pub(super) fn steal(&self) -> Option<Steal> {
        Some(Steal::between(self.ticks.0?, self.ticks.1?))
    }

    /// Sets the process of the follower, which has been started again.
    pub(super) fn follower(&mut self, pid: Option<u32>) {
        self.follower = pid.into_iter().collect();
    }

    /// The last phase that has begun.
    pub(super) fn step(&self) -> Step {
        let last = self.phases.last().map_or(Step::QuietAll, |phase| phase.step);
        self.now.as_ref().map_or(last, |now| now.step)
    }

    /// Ends the phase that goes on, if there is one, and begins another.
    pub(super) fn begin(&mut self, step: Step, meter: &Meter) -> Result<()> {
        if self.now.is_some() {
            self.end(meter)?;
        } else {
            // What came between two phases belongs to none.
            meter.take_latencies()?;
        }
        let (begin, cpu) = (Instant::now(), self.cpu());
        self.first.get_or_insert(begin);
        self.ticks.0 = self.ticks.0.or_else(Ticks::read);
        self.now = Some(Now { step, begin, cpu, latencies: histogram()?, moment: begin, stolen: cpu[2] });
        Ok(())
    }

    /// Ends the current moment if it is over. To be called regularly while a phase goes on.
    pub(super) fn look(&mut self, meter: &Meter) -> Result<()> {
        match &self.now {
            Some(now) if now.moment.elapsed() >= MOMENT => self.next_moment(meter),
            _ => Ok(()),
        }
    }

    fn next_moment(&mut self, meter: &Meter) -> Result<()> {
        let (at, [.., stolen]) = (Instant::now(), self.cpu());
        let (Some(now), Some(first)) = (&mut self.now, self.first) else { return Ok(()) };
        let latencies = meter.take_latencies()?;
        let seconds = (at - now.moment).as_secs_f64();
        // A moment of a few milliseconds has too few writes for a point.
        if seconds > MOMENT.as_secs_f64() / 4.0 {
            let percent = |until: f64, since: f64| (until - since).max(0.0) / 1e4 / seconds;
            self.moments.push(Moment {
                step: now.step,
                at: (at - first).as_secs_f64(),
                p99_ms: latency(&latencies).p99 / 1e3,
                stolen: stolen.zip(now.stolen).map(|(until, since)| percent(until, since)),
            });
        }
        now.latencies.add(&latencies)?;
        (now.moment, now.stolen) = (at, stolen);
        Ok(())
    }

    /// Puts the time line into the outcome.
    pub(super) fn chart(&self, outcome: &mut Outcome) {
        let steps: BTreeSet<Step> = self.moments.iter().map(|moment| moment.step.line()).collect();
        let latencies = steps.iter().enumerate().map(|(color, step)| {
            let of_step = self.moments.iter().filter(|moment| moment.step.line() == *step);
            Series::new(step.line_name(), color, of_step.map(|moment| (moment.at, moment.p99_ms)))
        });
        let seconds = || Axis::new("seconds", Scale::Linear);
        let title = format!("p99 of the {} of each second", self.requests);
        outcome.chart(title, seconds(), Axis::new("ms", Scale::Log), latencies.collect());
        let stolen = self.moments.iter().filter_map(|moment| Some((moment.at, moment.stolen?)));
        let stolen = vec![Series::new("taken by the host", 0, stolen)];
        outcome.chart("what the host took", seconds(), Axis::new("% of one core", Scale::Linear), stolen);
        outcome.course("moments_s", self.moments.iter().map(|moment| moment.at));
        outcome.course("moments_p99_ms", self.moments.iter().map(|moment| moment.p99_ms));
    }

    /// Ends the phase that goes on.
    pub(super) fn end(&mut self, meter: &Meter) -> Result<()> {
        self.next_moment(meter)?;
        if let Some(Now { step, begin, cpu, latencies, .. }) = self.now.take() {
            let used = self.cpu();
            let cpu = std::array::from_fn(|at| Some((used[at]? - cpu[at]?).max(0.0)));
            self.ticks.1 = Ticks::read();
            self.phases.push(Phase { step, seconds: begin.elapsed().as_secs_f64(), latencies, cpu });
        }
        Ok(())
    }

    fn cpu(&self) -> [Option<f64>; 3] {
        let of = |pids: &[u32]| Cpu::read(pids).nodes.filter(|_| !pids.is_empty());
        // Not the time of the whole machine: the kernel samples that at its ticks, and an open loop runs in step with them.
        [of(&self.leader), of(&self.follower), Cpu::read(&[]).stolen]
    }

    /// A line of the table for each phase, and one for all of catching up.
    pub(super) fn rows(&self) -> Vec<Vec<String>> {
        let mut rows: Vec<_> = self.phases.iter().map(row).collect();
        if let Ok(all) = self.catching_up() {
            rows.push(row(&all));
            if let Some(name) = rows.last_mut().and_then(|row| row.first_mut()) {
                "all of catching up".clone_into(name);
            }
        }
        rows
    }

    /// p99 of the writes while nothing happened, in milliseconds: that of the quietest phase. What was written before a phase, or the host, may still disturb the others.
    pub(super) fn quiet_p99_ms(&self) -> Result<f64> {
        let is_quiet = |step| matches!(step, Step::QuietAll | Step::QuietWithout | Step::QuietAgain);
        self.p99_ms(is_quiet, f64::min)
    }

    /// p99 of the writes while the follower catches up, in milliseconds: that of the worst phase.
    pub(super) fn p99_ms_of_catching_up(&self) -> Result<f64> {
        self.p99_ms(|step| (Step::Starting..Step::Done).contains(&step), f64::max)
    }

    /// The p99 of the phase that `choose` picks, of those that `which` selects and that have [`ENOUGH`] writes. If
    /// there is none, that of all selected phases together.
    fn p99_ms(&self, which: impl Fn(Step) -> bool, choose: fn(f64, f64) -> f64) -> Result<f64> {
        let told = self.phases.iter().filter(|phase| which(phase.step) && phase.latencies.len() >= ENOUGH);
        let chosen = told.map(|phase| latency(&phase.latencies).p99).reduce(choose);
        Ok(chosen.map_or_else(|| Ok(latency(&self.together(which)?.latencies).p99), anyhow::Ok)? / 1e3)
    }

    /// CPU time that the host gave to others while the follower caught up, and while nothing happened with all nodes
    /// there, in percent of one core.
    pub(super) fn stolen(&self) -> Result<Option<(f64, f64)>> {
        let percent = |phase: Phase| Some(phase.cpu[2]? / 1e4 / phase.seconds.max(1e-9));
        let quiet = self.together(|step| matches!(step, Step::QuietAll | Step::QuietAgain))?;
        Ok(percent(self.catching_up()?).zip(percent(quiet)))
    }

    /// How long each phase of catching up took, as text.
    pub(super) fn shares(&self) -> String {
        let shares = self.of_catching_up().map(|phase| format!("{} {:.1} s", phase.step.name(), phase.seconds));
        shares.collect::<Vec<_>>().join("; ")
    }

    /// The phase of catching up that took most of the time.
    pub(super) fn longest(&self) -> String {
        let all: f64 = self.of_catching_up().map(|phase| phase.seconds).sum();
        let longest = self.of_catching_up().max_by(|one, other| one.seconds.total_cmp(&other.seconds));
        longest.map_or(String::new(), |Phase { step, seconds, .. }| {
            format!("the phase `{}` took longest, {seconds:.1} of {all:.1} s", step.name())
        })
    }

    /// The phase of catching up in which writes took longest, of those that have [`ENOUGH`] writes if there are any.
    pub(super) fn slowest(&self) -> String {
        let counts = |phase: &Phase| phase.latencies.len() >= ENOUGH;
        let any_counts = self.of_catching_up().any(counts);
        let phases = self.of_catching_up().filter(|phase| counts(phase) || !any_counts);
        let slowest = phases.map(|phase| (latency(&phase.latencies).p99 / 1e3, phase.step));
        let slowest = slowest.max_by(|one, other| one.0.total_cmp(&other.0));
        slowest.map_or(String::new(), |(p99, step)| {
            format!("{} took longest in the phase `{}`, {} ms (p99)", self.requests, step.name(), short(p99))
        })
    }

    /// A note on each phase of catching up that has too few writes to be judged, and a p99 above `limit_ms`.
    pub(super) fn short_and_slow(&self, limit_ms: f64) -> impl Iterator<Item = String> {
        self.of_catching_up().filter(|phase| phase.latencies.len() < ENOUGH).filter_map(move |phase| {
            let (name, count, p99) = (phase.step.name(), phase.latencies.len(), latency(&phase.latencies).p99 / 1e3);
            (p99 > limit_ms).then(|| {
                format!(
                    "the phase `{name}` has too few {} to be judged by itself ({count}), but its p99 of {} ms is above the limit of {} ms",
                    self.requests,
                    short(p99),
                    short(limit_ms)
                )
            })
        })
    }

    fn of_catching_up(&self) -> impl Iterator<Item = &Phase> {
        self.phases.iter().filter(|phase| (Step::Starting..Step::Done).contains(&phase.step))
    }

    /// All phases of catching up as one.
    fn catching_up(&self) -> Result<Phase> {
        self.together(|step| (Step::Starting..Step::Done).contains(&step))
    }

    fn together(&self, which: impl Fn(Step) -> bool) -> Result<Phase> {
        let mut all = Phase { step: Step::Done, seconds: 0.0, latencies: histogram()?, cpu: [Some(0.0); 3] };
        for phase in self.phases.iter().filter(|phase| which(phase.step)) {
            all.latencies.add(&phase.latencies)?;
            all.seconds += phase.seconds;
            all.cpu = std::array::from_fn(|at| Some(all.cpu[at]? + phase.cpu[at]?));
        }
        Ok(all)
    }
}

fn row(phase: &Phase) -> Vec<String> {
    let Latency { p50, p99, max, .. } = latency(&phase.latencies);
    let millis =
        [p50, p99, max].map(|micros| if phase.latencies.is_empty() { "-".to_owned() } else { short(micros / 1e3) });
    let throughput = phase.latencies.len() as f64 / phase.seconds.max(1e-9);
    let percent =
        |micros: Option<f64>| micros.map_or("-".to_owned(), |m| format!("{:.0}", m / 1e4 / phase.seconds.max(1e-9)));
    let mut row = vec![phase.step.name().to_owned(), format!("{:.1}", phase.seconds), format!("{throughput:.0}")];
    row.extend(millis);
    row.extend(phase.cpu.map(percent));
    row
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_phase_has_its_own_latencies_and_catching_up_has_all_of_its_phases() {
        let (meter, mut recorder) = (Meter::new().unwrap(), Recorder::new("writes", None, None));
        let at = Instant::now();
        let write = |millis| meter.record(at, at + Duration::from_millis(millis));
        write(900);
        recorder.begin(Step::QuietAll, &meter).unwrap();
        write(1);
        recorder.end(&meter).unwrap();
        recorder.begin(Step::Starting, &meter).unwrap();
        write(5);
        assert_eq!(recorder.step(), Step::Starting);
        recorder.begin(Step::Transfer, &meter).unwrap();
        write(20);
        recorder.end(&meter).unwrap();
        let close = |found: f64, expected: f64| assert!((found / expected - 1.0).abs() < 0.01, "{found}, {expected}");
        close(recorder.quiet_p99_ms().unwrap(), 1.0);
        close(recorder.p99_ms_of_catching_up().unwrap(), 20.0);
        let rows = recorder.rows();
        assert_eq!(rows.len(), 4);
        assert_eq!((rows[3][0].as_str(), rows[3][6].as_str()), ("all of catching up", "-"));
        assert!(recorder.slowest().starts_with("writes took longest in the phase `transfer`, 20"));
        assert_eq!(recorder.shares(), "start 0.0 s; transfer 0.0 s");
    }

    #[test]
    fn a_quiet_phase_is_not_the_longest_of_catching_up() {
        let mut recorder = Recorder::new("writes", None, None);
        assert_eq!(recorder.longest(), "");
        for (step, seconds) in
            [(Step::QuietAll, 30.0), (Step::Transfer, 5.0), (Step::Restoring, 12.0), (Step::QuietAgain, 30.0)]
        {
            recorder.phases.push(Phase { step, seconds, latencies: histogram().unwrap(), cpu: [None; 3] });
        }
        assert_eq!(recorder.longest(), "the phase `restoring` took longest, 12.0 of 17.0 s");
    }

    #[test]
    fn the_quietest_phase_is_compared_with_the_worst() {
        let mut recorder = Recorder::new("writes", None, None);
        let phases = [
            (Step::QuietAll, 9, ENOUGH),
            (Step::Transfer, 20, ENOUGH),
            // Too few writes for the p99 to count.
            (Step::Log, 90, 1),
            (Step::QuietAgain, 4, ENOUGH),
        ];
        for (step, millis, writes) in phases {
            let mut latencies = histogram().unwrap();
            latencies.record_n(millis * 1_000_000, writes).unwrap();
            recorder.phases.push(Phase { step, seconds: 1.0, latencies, cpu: [None; 3] });
        }
        let (quiet, worst) = (recorder.quiet_p99_ms().unwrap(), recorder.p99_ms_of_catching_up().unwrap());
        assert!((quiet / 4.0 - 1.0).abs() < 0.01 && (worst / 20.0 - 1.0).abs() < 0.01, "{quiet}, {worst}");
        assert!(recorder.slowest().contains("`transfer`"), "the reason names the phase that was judged");
        let unjudged: Vec<_> = recorder.short_and_slow(8.0).collect();
        assert!(matches!(&unjudged[..], [note] if note.contains("`log`") && note.contains("(1)")), "{unjudged:?}");
        assert_eq!(recorder.short_and_slow(100.0).count(), 0);
    }
}
