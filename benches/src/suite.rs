//! All repetitions of all scenarios, interleaved.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::args::{PERCENT, Rate};
use crate::probe::Cpu;
use crate::progress::Progress;
use crate::report::{Rejected, Report, Scenario};
use crate::run::Bench;
use crate::scenario::{Load, Repetition};

/// Rejected repetitions in a row that are made again. If the next one fails too, the cluster is left out of the
/// scenario.
const MAX_REJECTED: u32 = 3;

/// Longest wait, before a repetition, for clusters to finish remaining work such as compactions.
const QUIET_WITHIN: Duration = Duration::from_secs(5);
/// Time over which the clusters' CPU time is measured to see whether they are quiet.
const QUIET: Duration = Duration::from_millis(100);
/// CPU time of an idle cluster's nodes below which it counts as quiet, as a share of one core.
const QUIET_SHARE: f64 = 0.1;

/// Loads and folders of a run.
pub(crate) struct Plan {
    /// The closed loops.
    pub(crate) loads: Vec<Load>,
    /// The open loops.
    pub(crate) rate: Rate,
    /// Where the report is saved after each round.
    pub(crate) out: PathBuf,
}

/// Measures closed loops and open loops, round by round, and puts the results into `report`.
///
/// The first of `benches` is our cluster; the others are those of the report. Each repetition is made with all
/// clusters, one right after the other, in another order in each round.
///
/// A cluster that cannot carry a scenario is left out of it from then on, and a peer that no longer answers is left out
/// of everything. Their results until then are kept. A scenario that our cluster cannot carry ends for all.
///
/// # Errors
/// Our cluster does not answer any more, or could carry nothing. What was measured until then is in the report.
pub(crate) async fn run(benches: Vec<Bench>, plan: &Plan, report: &mut Report, progress: &Progress) -> Result<()> {
    let mut benches: Vec<Option<Bench>> = benches.into_iter().map(Some).collect();
    let outcome = rounds(&mut benches, plan, report, progress).await;
    for bench in benches.into_iter().flatten() {
        bench.close().await;
    }
    outcome
}

async fn rounds(benches: &mut [Option<Bench>], plan: &Plan, report: &mut Report, progress: &Progress) -> Result<()> {
    plan.loads.iter().for_each(|&load| report.add(load));
    if let Rate::Fixed(rate) = plan.rate {
        report.add(Load::Open { rate });
    }
    progress.now("waiting for a leader");
    for (target, bench) in benches.iter().flatten().enumerate() {
        let leadership = bench.leadership().await?;
        let whose = named(report, target);
        progress.line(&format!("load: {whose}{leadership} leads"));
    }
    let mut derives_rates = plan.rate == Rate::Derived;
    for round in 0..report.settings.repetitions {
        let mut at = 0;
        while at < report.scenarios.len() {
            with_all(benches, (round, at), report, progress).await?;
            at += 1;
            if derives_rates && at == report.scenarios.len() {
                derives_rates = false;
                add_open_loops(report);
            }
        }
        // Save after each round, so that a later failure does not lose it.
        if report.has_figures() {
            report.save(&plan.out)?;
        }
    }
    match report.dropped.last() {
        Some(Rejected { scenario, reason }) if !report.has_figures() => {
            bail!("nothing could be measured: {scenario}: {reason}")
        }
        _ => Ok(()),
    }
}

/// One repetition of the scenario `at` with each cluster that still takes part in it.
async fn with_all(
    benches: &mut [Option<Bench>],
    (round, at): (u32, usize),
    report: &mut Report,
    progress: &Progress,
) -> Result<()> {
    for target in order(benches.len(), round) {
        let Some(bench) = benches[target].as_ref().filter(|_| takes_part(report, target, (round, at))) else {
            continue;
        };
        if benches.iter().flatten().count() > 1 {
            quiet(benches.iter().flatten()).await;
        }
        let number = u64::from(round) * 1000 + at as u64;
        let error = match repeat(bench, (target, at), number, report, progress).await {
            Ok(repetition) => {
                let (of, whose) = (report.settings.repetitions, named(report, target));
                let name = format!("{whose}{}", report.scenarios[at].name);
                progress.line(&line(&name, round + 1, of, &repetition));
                report.of_mut(target)[at].push(repetition);
                continue;
            }
            Err(error) => error,
        };
        let silence = bench.leadership().await.err();
        progress.line(&format!("load: {}", leave_out(report, target, (round, at), &error, silence.is_some())));
        match silence {
            Some(silence) if target == 0 => return Err(silence.context("our cluster does not answer any more")),
            // A cluster that no longer answers is given up: it would only take processor time from the others.
            Some(_) => {
                if let Some(bench) = benches[target].take() {
                    bench.close().await;
                }
            }
            None => {}
        }
    }
    Ok(())
}

/// Order of the clusters in a round, as indexes.
///
/// Our cluster (0) is in the middle, so that each of two others is measured right before or right after it, and the
/// other way round in the next round. More than two others take these places in turn.
fn order(clusters: usize, round: u32) -> Vec<usize> {
    let (mut order, round): (Vec<usize>, _) = ((1..clusters).collect(), round as usize);
    let others = order.len();
    order.rotate_left(round % others.max(1));
    order.insert(if round % 2 == 0 { others / 2 } else { others.div_ceil(2) }, 0);
    order
}

/// Whether a cluster has made all rounds of a scenario so far, and ours has, too.
fn takes_part(report: &Report, target: usize, (round, at): (u32, usize)) -> bool {
    let made = |target: usize| report.of(target).get(at).map(|scenario| scenario.repetitions.len());
    made(0) >= Some(round as usize) && made(target) == Some(round as usize)
}

/// Records in `report` that a cluster is left out of a scenario, or of the rest of the run if it is silent. Returns a
/// message about that.
fn leave_out(
    report: &mut Report,
    target: usize,
    (round, at): (u32, usize),
    error: &anyhow::Error,
    is_silent: bool,
) -> String {
    let (name, round) = (&report.scenarios[at].name, round + 1);
    let (scenario, reason) = if is_silent {
        (report.targets()[target].to_owned(), format!("from round {round} of {name:?} on: {error:#}"))
    } else {
        (format!("{}{name}", named(report, target)), format!("from round {round} on: {error:#}"))
    };
    let text = format!("{scenario} is LEFT OUT {reason}");
    report.dropped.push(Rejected { scenario, reason });
    text
}

/// Prefix with a cluster's name for a line of progress. Empty if there is only one cluster.
fn named(report: &Report, target: usize) -> String {
    let targets = report.targets();
    if targets.len() == 1 { String::new() } else { format!("{}: ", targets[target]) }
}

/// Waits until no cluster is busy with remaining work of its last repetition, which would slow down the others.
pub(crate) async fn quiet<'a>(benches: impl Iterator<Item = &'a Bench> + Clone) {
    let pids: Vec<u32> = benches.clone().flat_map(Bench::pids).copied().collect();
    quiet_processes(&pids, benches.count(), QUIET_WITHIN).await;
}

/// Like [`quiet`], for the processes of so many `clusters`. Gives up after `patience`.
pub(crate) async fn quiet_processes(pids: &[u32], clusters: usize, patience: Duration) {
    let begin = Instant::now();
    // The file system discards the blocks of removed files with a commit of its journal, seconds later, and that delays
    // all syncs. This makes it happen now.
    if clusters > 1 {
        let _ = tokio::time::timeout(patience, tokio::task::spawn_blocking(rustix::fs::sync)).await;
    }
    while begin.elapsed() < patience {
        let (before, since) = (Cpu::read(pids), Instant::now());
        tokio::time::sleep(QUIET).await;
        let Some(used) = Cpu::read(pids).since(&before).nodes else { return };
        if used <= QUIET_SHARE * clusters as f64 * since.elapsed().as_secs_f64() * 1e6 {
            return;
        }
    }
}

/// One accepted repetition of a scenario of a target.
async fn repeat(
    bench: &Bench,
    (target, at): (usize, usize),
    number: u64,
    report: &mut Report,
    progress: &Progress,
) -> Result<Repetition> {
    let Scenario { name, load, .. } = report.of(target)[at].clone();
    let name = format!("{}{name}", named(report, target));
    let mut rejected = 0;
    loop {
        progress.now(&name);
        match bench.repetition(load, &report.settings, number).await {
            Ok(repetition) => return Ok(repetition),
            Err(error) if rejected < MAX_REJECTED => {
                rejected += 1;
                let reason = format!("{error:#}");
                progress.line(&format!("load: {name}: rejected, made again: {reason}"));
                report.rejected.push(Rejected { scenario: name.clone(), reason });
            }
            Err(error) => return Err(error).with_context(|| format!("{} attempts failed", MAX_REJECTED + 1)),
        }
    }
}

/// Adds open loops whose rates follow from the closed loops so far: one that all clusters can carry, if there are
/// several, and some for our cluster alone.
fn add_open_loops(report: &mut Report) {
    let best = |target: usize| {
        let all = report.of(target).iter().flat_map(|scenario| &scenario.repetitions);
        all.map(|repetition| repetition.throughput).max_by(f64::total_cmp)
    };
    let Some(ours) = best(0) else { return };
    // A cluster without any result does not count.
    if let Some(slowest) = (1..=report.others.len()).filter_map(best).min_by(f64::total_cmp) {
        report.add(Load::Open { rate: rounded(slowest.min(ours) / 2.0) });
    }
    for percent in PERCENT {
        report.add_for_ours(rounded(ours * f64::from(percent) / 100.0), percent);
    }
}

/// Rounds down to two significant digits, and to at least 1.
fn rounded(rate: f64) -> u64 {
    let rate = rate as u64;
    let unit = 10u64.pow(rate.checked_ilog10().unwrap_or(0).saturating_sub(1));
    (rate / unit * unit).max(1)
}

fn line(name: &str, number: u32, of: u32, repetition: &Repetition) -> String {
    let Repetition { throughput, latency, .. } = repetition;
    let failures = match repetition.failures() {
        0 => String::new(),
        failures => format!(", {failures} FAILED"),
    };
    format!(
        "load: {name}, {number} of {of}: {throughput:.0} op/s, p50 {:.0} us, p99 {:.0} us{failures}",
        latency.p50, latency.p99
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Other;

    #[test]
    fn each_pair_is_adjacent_in_both_orders() {
        assert_eq!(order(1, 3), [0]);
        for clusters in 2..=4 {
            for other in 1..clusters {
                let is_there = |pair: [usize; 2]| {
                    (0..6).filter(|round| order(clusters, *round).windows(2).any(|two| two == pair)).count()
                };
                let (before, after) = (is_there([other, 0]), is_there([0, other]));
                assert_eq!(before, after, "{other} of {clusters}");
                assert_eq!(before + after, if clusters == 4 { 4 } else { 6 }, "{other} of {clusters}");
            }
        }
    }

    /// A report with our cluster and a peer. `rounds` are the rounds that each has completed with 1 client and with
    /// 1024 clients.
    fn report(rounds: [[usize; 2]; 2]) -> Report {
        let mut report = crate::report::tests::report();
        report.others = vec![Other { name: "peer".into(), about: String::new(), scenarios: Vec::new() }];
        [1, 1024].into_iter().for_each(|clients| report.add(Load::Closed { clients }));
        for (target, rounds) in rounds.into_iter().enumerate() {
            for (at, rounds) in rounds.into_iter().enumerate() {
                let repetition = || Repetition { throughput: 5.0, ..Repetition::default() };
                (0..rounds).for_each(|_| report.of_mut(target)[at].push(repetition()));
            }
        }
        report
    }

    #[test]
    fn who_cannot_carry_a_scenario_is_left_out_and_the_others_go_on() {
        let report = report([[2, 1], [1, 2]]);
        let go_on = |round, at| [0, 1].map(|target| takes_part(&report, target, (round, at)));
        assert_eq!(go_on(2, 0), [true, false], "the peer has ended in the second round");
        assert_eq!(go_on(2, 1), [false, false], "without ours there is nothing to compare with");
        assert_eq!(go_on(1, 1), [true, false], "it has had its turn");
    }

    #[test]
    fn complete_rounds_stay_when_a_cluster_ends() {
        let (mut report, error) = (report([[2, 2], [2, 1]]), anyhow::anyhow!("4 attempts failed"));
        leave_out(&mut report, 1, (1, 1), &error, false);
        let said = leave_out(&mut report, 1, (2, 0), &error, true);
        assert_eq!(said, "peer is LEFT OUT from round 3 of \"closed, 1 client\" on: 4 attempts failed");
        let dir = tempfile::tempdir().unwrap();
        let saved = Report::load(&report.save(dir.path()).unwrap()).unwrap();
        let rounds: Vec<_> = saved.rows().map(|(_, scenario)| scenario.repetitions.len()).collect();
        assert_eq!(rounds, [2, 2, 2, 1]);
        let text = crate::table::notes(&saved).join("\n");
        assert!(text.contains("LEFT OUT: peer: closed, 1024 clients: from round 2 on: 4 attempts failed"), "{text}");
        assert!(text.contains("LEFT OUT: peer: from round 3 of"), "{text}");
    }

    #[test]
    fn rates_of_open_loops_are_round_and_follow_from_the_closed_ones() {
        assert_eq!([71_234.0, 19.4, 9.9, 0.5].map(rounded), [71_000, 19, 9, 1]);
        let mut report = report([[1, 0], [0, 0]]);
        report.scenarios[1].push(Repetition { throughput: 123_456.0, ..Repetition::default() });
        let open = |report: &Report| -> Vec<String> {
            let mut report = report.clone();
            add_open_loops(&mut report);
            report.rows().skip(4).map(|(target, scenario)| format!("{target}: {}", scenario.name)).collect()
        };
        let ours = ["open, 12000/s (10 %)", "open, 49000/s (40 %)", "open, 86000/s (70 %)"];
        let ours = ours.map(|name| format!("this build: {name}"));
        assert_eq!(open(&report), ours, "a peer that carries nothing is not waited for");
        report.of_mut(1)[0].push(Repetition { throughput: 8123.0, ..Repetition::default() });
        let all = ["this build: open, 4000/s", "peer: open, 4000/s"].map(str::to_owned);
        assert_eq!(open(&report), [&all[..], &ours[..]].concat(), "all must be able to carry the common one");
    }
}
