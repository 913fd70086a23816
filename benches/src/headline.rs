//! Targets for the closed loops of a run with three nodes and values of 256 bytes, over the client protocol. The
//! reasons for missed targets come from the same run.

use raft_core::NodeId;

use crate::figures::Summary;
use crate::floors::Floors;
use crate::goal::{Goal, short};
use crate::ratio::Ratio;
use crate::report::{Report, Scenario};
use crate::scenario::Load;

/// Number of nodes, and bytes of a value, for which there are targets.
pub(crate) const NODES: usize = 3;
pub(crate) const VALUE_SIZE: usize = 256;
/// Share of the machine's CPU time that others must use to be mentioned as a reason.
const DISTURBED: f64 = 0.05;
/// Share of the processors in use above which writes wait for them.
const BUSY: f64 = 0.9;

/// Targets: number of clients, figure, and its limit.
const AIMS: [(u32, Aim, f64); 13] = [
    (1, Aim::Latency, 210.0),
    (1, Aim::Floor, 1.5),
    (1, Aim::AppendingFloor, 1.5),
    (16, Aim::Rate, 30_000.0),
    (64, Aim::Rate, 70_000.0),
    (256, Aim::Rate, 100_000.0),
    (1024, Aim::Rate, 120_000.0),
    (1, Aim::Cpu, 400.0),
    (256, Aim::Cpu, 14.0),
    (1, Aim::Syncs, 3.0),
    (256, Aim::Syncs, 0.03),
    (256, Aim::Wire, 620.0),
    (256, Aim::Memory, 300.0),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Aim {
    Latency,
    /// The latency as a multiple of the floor.
    Floor,
    /// The latency as a multiple of the floor with a log that appends to a growing file, as most do.
    AppendingFloor,
    Rate,
    Cpu,
    Syncs,
    /// Bytes between nodes.
    Wire,
    Memory,
}

/// Targets for all scenarios of the report.
///
/// `parts` returns what takes most of the leader's CPU time with about this many clients, if there is a profile.
pub(crate) fn goals(report: &Report, parts: impl Fn(u32) -> Option<String>) -> Vec<Goal> {
    if (report.nodes, report.settings.value_size) != (NODES, VALUE_SIZE) {
        return Vec::new();
    }
    let goal = |&(clients, aim, limit): &(u32, Aim, f64)| {
        let load = Load::Closed { clients };
        let scenario = report.scenarios.iter().find(|scenario| scenario.load == load)?;
        let mut goal = aim.goal(report, scenario, limit);
        if let Some(why) = aim.why(report, scenario, limit, parts(clients)) {
            goal.because(why);
        }
        Some(goal)
    };
    AIMS.iter().filter_map(goal).collect()
}

impl Aim {
    /// Compares a figure with its limit. A figure that was not measured is `NaN`, which the goal shows as unknown.
    fn goal(self, report: &Report, scenario: &Scenario, limit: f64) -> Goal {
        let median = |figure| median(scenario, figure).unwrap_or(f64::NAN);
        let what = |what: &str| format!("{}: {what}", scenario.name);
        match self {
            Aim::Latency => Goal::at_most(what("p50"), "us", median("p50"), limit),
            Aim::Floor | Aim::AppendingFloor => {
                let alone = times(report, scenario, Floors::write_beside_nobody).map(|times| times.guess);
                let (more, floor): (_, fn(&Floors) -> f64) = match self {
                    Aim::Floor => (beside_nobody(alone), Floors::write),
                    _ => (" with a log that appends".to_owned(), Floors::write_by_appending),
                };
                let (what, times) =
                    (what("p50 as a multiple of the reference") + &more, times(report, scenario, floor));
                let mut goal = Goal::at_most(what, "x", times.map_or(f64::NAN, |times| times.guess), limit);
                if let Some(times) = times {
                    goal.within(times.low, times.high);
                }
                goal
            }
            Aim::Rate => Goal::at_least(what("writes"), "a second", median("throughput"), limit),
            Aim::Cpu => Goal::at_most(what("CPU time of all nodes"), "us a write", median("node_cpu"), limit),
            Aim::Syncs => Goal::at_most(what("syncs of all nodes"), "a write", counted(median("fsyncs")), limit),
            Aim::Wire => Goal::at_most(what("sent between nodes"), "B a write", median("peer_bytes"), limit),
            // Memory may grow from round to round, so the maximum counts, and not the median.
            Aim::Memory => {
                let most = scenario.summary.get("resident").map_or(f64::NAN, |resident| resident.max);
                Goal::at_most(what("memory of all nodes, at most"), "MB", most / 1e6, limit)
            }
        }
    }

    /// Reason for a missed target, from the run itself, followed by `parts` of a profile.
    fn why(self, report: &Report, scenario: &Scenario, limit: f64, parts: Option<String>) -> Option<String> {
        let median = |figure| median(scenario, figure);
        let why: Vec<String> = match self {
            Aim::Latency => {
                let why = beyond_reach(report.floors.write(), limit).or_else(|| waited(report, scenario));
                [why, spent(scenario)].into_iter().flatten().chain(parts).collect()
            }
            Aim::Floor | Aim::AppendingFloor => {
                [beside_bare(report, scenario), spent(scenario)].into_iter().flatten().chain(parts).collect()
            }
            Aim::Rate => {
                let (each, cores) = (each(scenario)?, report.machine.cores);
                let needed = limit * each / 1e6;
                let why = if used(scenario)? > BUSY * cores as f64 {
                    format!(
                        "a write costs {each:.1} us of processor time, its client's included: so many take {needed:.1} processors, and there are {cores}"
                    )
                } else {
                    let Load::Closed { clients } = scenario.load else { return None };
                    let why = time_for_each(f64::from(clients), limit, median("p50")?, &report.floors, Floors::write);
                    format!(
                        "{why}, with {:.2} of {cores} processors in use, and so many would take {needed:.1}",
                        used(scenario)?
                    )
                };
                [why].into_iter().chain(parts).collect()
            }
            Aim::Cpu => {
                let work = median("fsyncs").zip(median("udp_sends")).map(|(syncs, sends)| {
                    format!("for each write the nodes sync {} times and send {} times", short(syncs), short(sends))
                });
                work.into_iter().chain(parts).collect()
            }
            Aim::Syncs => vec![format!(
                "a sync carries {} writes: those that came while the one before went on",
                short(report.nodes as f64 / median("fsyncs")?)
            )],
            Aim::Wire => vec![format!(
                "{} B of it are the value itself, once for each follower; {} writes share a sync, and with it a frame",
                VALUE_SIZE * (report.nodes - 1),
                short(report.nodes as f64 / median("fsyncs")?)
            )],
            Aim::Memory => {
                let cached = (raft_core::Config::new(NodeId(1), 0).max_cached_bytes * NODES) as f64 / 1e6;
                vec![format!("up to {cached:.0} MB of it can be the newest entries, while a follower lacks them")]
            }
        };
        (!why.is_empty()).then(|| why.join("; ") + &others(scenario))
    }
}

/// How many processors the nodes and the load generator use together, with each number of clients.
pub(crate) fn processors(report: &Report) -> Option<String> {
    let each = report.scenarios.iter().filter_map(|scenario| match scenario.load {
        Load::Closed { clients } => Some(format!("{:.2} with {clients}", used(scenario)?)),
        Load::Open { .. } => None,
    });
    let each: Vec<String> = each.collect();
    let cores = report.machine.cores;
    (!each.is_empty()).then(|| {
        format!(
            "Of {cores} processors, the nodes and the load generator use, by the number of clients: {}.",
            each.join(", ")
        )
    })
}

/// Rounds a figure that comes from counters to three digits. They are read a moment before and after the measured time,
/// so the figure is no more accurate.
pub(crate) fn counted(figure: f64) -> f64 {
    format!("{figure:.2e}").parse().unwrap_or(figure)
}

fn median(scenario: &Scenario, figure: &str) -> Option<f64> {
    Some(scenario.summary.get(figure)?.median)
}

/// Processor time for a write, of nodes and load generator, in microseconds.
fn each(scenario: &Scenario) -> Option<f64> {
    Some(median(scenario, "node_cpu")? + median(scenario, "loader_cpu")?)
}

fn spent(scenario: &Scenario) -> Option<String> {
    each(scenario).map(|each| format!("nodes and client spend {each:.0} us of processor time on each"))
}

/// Number of processors in use by nodes and load generator.
fn used(scenario: &Scenario) -> Option<f64> {
    Some(median(scenario, "throughput")? * each(scenario)? / 1e6)
}

/// Reason for a missed latency target: the reference `floor` alone is above `limit`. `None` if it is not.
pub(crate) fn beyond_reach(floor: f64, limit: f64) -> Option<String> {
    (floor > limit).then(|| {
        format!(
            "the steps of a write, without Raft and one after the other, typically take {floor:.0} us on this machine"
        )
    })
}

/// Text with `times`, a latency as a multiple of [`Floors::write_beside_nobody`]. It shows about how much of the
/// reference is due to the nodes that share the disk.
pub(crate) fn beside_nobody(times: Option<f64>) -> String {
    let times = times.filter(|times| times.is_finite());
    times.map_or(String::new(), |times| format!(" (with the sync of a single writer alone: {times:.2} x)"))
}

/// Text with the time that each write may take if `clients` are to reach `rate`, beside the reference and what writes
/// took.
pub(crate) fn time_for_each(clients: f64, rate: f64, p50: f64, floors: &Floors, floor: fn(&Floors) -> f64) -> String {
    let (may, floor) = (clients * 1e6 / rate, floor(floors));
    format!(
        "for that, each write may take {may:.0} us, {:.1} times the reference of {floor:.0} us in this run, with a sync of {:.0} us in which the processors have little to do; half of them take more than {p50:.0} us",
        may / floor,
        floors.sync().p50
    )
}

/// Text with a write's latency, beside the reference.
fn waited(report: &Report, scenario: &Scenario) -> Option<String> {
    let (p50, floor) = (median(scenario, "p50")?, report.floors.write());
    (floor > 0.0).then(|| {
        format!(
            "half of the writes take more than {p50:.0} us, {:.1} times the reference of {floor:.0} us in this run",
            p50 / floor
        )
    })
}

/// The latency as a multiple of a floor, from pairs that were measured in the same round. Older files have only the
/// floors of the whole run.
fn times(report: &Report, scenario: &Scenario, floor: fn(&Floors) -> f64) -> Option<Ratio> {
    let latencies: Vec<f64> = scenario.repetitions.iter().map(|repetition| repetition.latency.p50).collect();
    let floors: Vec<f64> = report.round_floors.iter().take(latencies.len()).map(floor).collect();
    Ratio::of_pairs(&latencies, &floors).or_else(|| {
        let guess = median(scenario, "p50")? / floor(&report.floors);
        guess.is_finite().then_some(Ratio { guess, low: guess, high: guess })
    })
}

/// Text that compares the latency with that of a bare write without Raft. `None` for older files, which lack it.
fn beside_bare(report: &Report, scenario: &Scenario) -> Option<String> {
    let times = times(report, scenario, |floors| floors.bare_write.p50)?;
    Some(format!(
        "threads that pass on as many bytes and sync them, without Raft, take {:.0} us here, and this takes {:.2} times as long",
        report.floors.bare_write.p50, times.guess
    ))
}

fn others(scenario: &Scenario) -> String {
    let share = Summary::median(&scenario.repetitions, |one| one.foreign_cpu).filter(|share| *share > DISTURBED);
    // Older files do not have the host's share by itself.
    let stolen = Summary::median(&scenario.repetitions, |one| one.stolen_cpu);
    match share.zip(stolen) {
        Some((share, stolen)) => format!(
            "; the host took {:.0} % of the machine, and the kernel's own threads and other programs {:.0} %",
            stolen * 100.0,
            (share - stolen).max(0.0) * 100.0
        ),
        None => share.map_or(String::new(), |share| {
            format!("; the host, the kernel's own threads and other programs had {:.0} % of the machine", share * 100.0)
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meter::Latency;
    use crate::scenario::Repetition;

    fn scenario(clients: u32, throughput: f64, p50: f64, node_cpu: f64) -> Scenario {
        let mut scenario = Scenario::new(Load::Closed { clients });
        scenario.push(Repetition {
            throughput,
            latency: Latency { p50, ..Latency::default() },
            node_cpu: Some(node_cpu),
            loader_cpu: Some(1.0),
            foreign_cpu: Some(0.3),
            fsyncs: Some(3.002),
            udp_sends: Some(9.0),
            peer_bytes: Some(880.0),
            ..Repetition::default()
        });
        scenario
    }

    fn report(scenarios: Vec<Scenario>) -> Report {
        let mut report = crate::report::tests::report();
        (report.floors.fdatasync.p50, report.floors.bare_write.p50) = (100.0, 300.0);
        report.machine.cores = 2;
        report.scenarios = scenarios;
        report
    }

    #[test]
    fn reasons_come_from_the_run() {
        let report = report(vec![scenario(1, 2000.0, 450.0, 399.0), scenario(64, 47_000.0, 2000.0, 39.0)]);
        let lines: Vec<String> = goals(&report, |_| None).iter().map(Goal::to_string).collect();
        assert_eq!(lines.len(), 6, "{lines:?}");
        assert!(
            lines[0].contains("450 us, 4.5 times the reference of 100 us in this run; nodes and client spend 400 us")
        );
        assert!(lines[0].ends_with("had 30 % of the machine"), "{lines:?}");
        assert!(lines[1].contains("of the reference (with the sync of a single writer alone: 4.50 x): 4.50 x, should be at most 1.5 x: threads that"), "{lines:?}");
        assert!(lines[1].contains("take 300 us here, and this takes 1.50 times as long; nodes and"), "{lines:?}");
        assert!(lines[2].contains("with a log that appends: 4.50 x, should be at most 1.5 x: threads"), "{lines:?}");
        assert!(lines[3].contains("so many take 2.8 processors, and there are 2; the host,"), "{lines:?}");
        assert!(lines[4].starts_with("met: closed, 1 client: CPU"), "{lines:?}");
        assert!(lines[5].starts_with("met: closed, 1 client: syncs of all nodes: 3 a write"), "{lines:?}");
    }

    #[test]
    fn latency_is_compared_with_the_floor_of_its_round() {
        let mut report = report(vec![scenario(1, 2000.0, 300.0, 399.0)]);
        let slow = Repetition { latency: Latency { p50: 150.0, ..Latency::default() }, ..Repetition::default() };
        report.scenarios[0].push(slow);
        let floor = |p50| Floors { fdatasync: Latency { p50, ..Latency::default() }, ..Floors::default() };
        report.round_floors = vec![floor(200.0), floor(100.0)];
        let times = times(&report, &report.scenarios[0], Floors::write).unwrap();
        assert!([times.guess, times.low, times.high].iter().all(|times| (times - 1.5).abs() < 1e-9), "{times:?}");
    }

    #[test]
    fn a_machine_that_is_slower_than_the_target_is_the_reason() {
        let mut report = report(vec![scenario(1, 2000.0, 450.0, 399.0)]);
        report.floors.fdatasync.p50 = 300.0;
        report.scenarios[0].repetitions[0].stolen_cpu = Some(0.25);
        let line = goals(&report, |_| None)[0].to_string();
        assert!(
            line.contains("the steps of a write, without Raft and one after the other, typically take 300 us"),
            "{line}"
        );
        assert!(
            line.ends_with("took 25 % of the machine, and the kernel's own threads and other programs 5 %"),
            "{line}"
        );
    }

    #[test]
    fn processors_that_are_idle_are_no_reason() {
        let report = report(vec![scenario(16, 20_000.0, 800.0, 39.0)]);
        let goals = goals(&report, |_| None);
        let line = goals[0].to_string();
        assert!(
            line.contains(
                "each write may take 533 us, 5.3 times the reference of 100 us in this run, with a sync of 100"
            ),
            "{line}"
        );
        let why = "half of them take more than 800 us, with 0.80 of 2 processors in use, and so many would take 1.2";
        assert!(line.contains(why), "{line}");
        assert!(processors(&report).unwrap().ends_with("0.80 with 16."));
    }

    #[test]
    fn a_profile_adds_to_what_the_run_shows() {
        let report = report(vec![scenario(256, 90_000.0, 800.0, 25.0)]);
        let lines = |parts: Option<&str>| -> Vec<String> {
            goals(&report, |_| parts.map(str::to_owned)).iter().map(Goal::to_string).collect()
        };
        let (mut alone, with_profile) = (lines(None), lines(Some("QUIC 9 %")));
        let memory = alone.pop().unwrap();
        assert!(
            memory.starts_with("UNKNOWN: closed, 256 clients: memory of all nodes, at most: no figure"),
            "{memory}"
        );
        assert!(alone.len() == 4 && alone.iter().all(|line| !line.contains("not explained")), "{alone:?}");
        assert!(alone[3].contains("880 B a write, should be at most 620 B a write: 512 B of it"), "{alone:?}");
        assert!(with_profile[0].contains("there are 2; QUIC 9 %"), "{with_profile:?}");
        assert!(with_profile[1].contains("sync 3.00 times and send 9 times; QUIC 9 %"), "{with_profile:?}");
    }

    /// Syncs were once rounded to hundredths, so that 0.0349 were no more than 0.03.
    #[test]
    fn a_small_limit_is_not_rounded_away() {
        let line = |fsyncs| {
            let mut scenario = Scenario::new(Load::Closed { clients: 256 });
            scenario.push(Repetition { fsyncs: Some(fsyncs), ..Repetition::default() });
            let lines = goals(&report(vec![scenario]), |_| None).iter().map(Goal::to_string).collect::<Vec<_>>();
            lines.into_iter().find(|line| line.contains("syncs of all nodes")).unwrap()
        };
        let missed = "MISSED: closed, 256 clients: syncs of all nodes: 0.0340 a write, should be at most 0.03 a write";
        assert!(line(0.034).starts_with(missed), "{}", line(0.034));
        assert!(line(0.030_01).starts_with("met: "), "{}", line(0.030_01));
    }

    #[test]
    fn memory_that_grows_from_round_to_round_is_not_averaged_away() {
        let mut grown = Scenario::new(Load::Closed { clients: 256 });
        for megabytes in [100, 200, 350] {
            grown.push(Repetition { resident: Some(megabytes * 1_000_000), ..Repetition::default() });
        }
        let lines: Vec<String> = goals(&report(vec![grown]), |_| None).iter().map(Goal::to_string).collect();
        let is_told =
            |line: &String| line.starts_with("MISSED: closed, 256 clients: memory of all nodes, at most: 350 MB");
        assert!(lines.iter().any(is_told), "{lines:?}");
    }

    #[test]
    fn another_cluster_has_other_aims() {
        let mut report = report(vec![scenario(1, 2000.0, 450.0, 400.0)]);
        report.nodes = 5;
        assert!(goals(&report, |_| None).is_empty());
    }
}
