//! `raft-load`: drives a running cluster and tells how fast it was and what that cost.
//!
//! It speaks the client protocol (QUIC with mutual TLS) to the processes that `cluster.json` describes, and takes the figures from three places: its own
//! clock (throughput, latency), the operating system (CPU time, memory), and the nodes' counters (syncs, bytes). Repetitions of all scenarios
//! are interleaved, so that a disturbance does not hit one of them alone; one with an election in it is rejected and made again.
//!
//! `lane` is one connection, `run` one repetition, `scenario` its load. `report`, `table` and `figures` are the
//! results. Other clusters can be measured in turn with the first (`target`).
//!
//! `trials` are situations that are made on purpose, each on a cluster of its own: a leader that is killed, a follower that has to catch up.
#![forbid(unsafe_code)]

mod args;
mod backoff;
mod baseline;
mod caller;
mod cluster;
mod comparison;
mod engine;
mod figures;
mod lane;
mod lines;
mod machine;
mod meter;
mod network;
mod pace;
mod page;
mod peers;
mod pgo;
mod plot;
mod probe;
mod progress;
mod ratio;
mod report;
mod run;
mod scenario;
mod steal;
mod suite;
mod table;
mod target;
mod ticker;
mod trials;
mod workload;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use raft_node::SnapshotPolicy;

use crate::args::{Against, Args};
use crate::cluster::Description;
use crate::machine::Machine;
use crate::network::Network;
use crate::progress::Progress;
use crate::report::{Other, Report};
use crate::run::Bench;
use crate::suite::Plan;

/// Logs grow by about this many bytes for each operation and node, beyond the value itself.
const LOG_OVERHEAD: u64 = 64;
/// Assumed operations a second, on average, to estimate the disk space for a run.
const ASSUMED_RATE: u64 = 50_000;
/// Like [`ASSUMED_RATE`], for etcd. It keeps all versions of a value, and each twice: in its log and in its database.
const ASSUMED_RATE_OF_ETCD: u64 = 10_000;
/// With large values it makes fewer: assumed bytes of values a second.
const ASSUMED_BYTES_OF_ETCD: u64 = 100 << 20;

/// Loads Raft clusters and measures them.
#[derive(Parser)]
#[command(version, name = "raft-load")]
enum Cli {
    Measure(Args),
    Page(page::Args),
    #[command(flatten)]
    Trial(xtask_cluster::flags::Trial),
}

fn main() -> Result<()> {
    match Cli::parse() {
        Cli::Measure(args) => measure(&args),
        Cli::Page(args) => page::run(&args),
        Cli::Trial(command) => trials::run(&command),
    }
}

fn measure(args: &Args) -> Result<()> {
    let baseline = args.baseline.as_deref().map(Report::load).transpose()?;
    let description = Description::load(&args.cluster)?;
    let settings = args.settings();
    let data_dir = description.nodes.first().map(|node| node.data_dir.clone()).unwrap_or_default();
    check_room(&data_dir, args, description.nodes.len())?;
    let machine = Machine::find_out(&data_dir);
    let mut report = Report::new(machine, machine::commit(), description.nodes.len(), settings);
    if description.program.as_deref().is_some_and(pgo::has_built) {
        report.commit += pgo::MARK;
    }
    report.engine = description.engine();
    let progress = Progress::new(args.duration());
    progress.line(&format!("load: cluster {:?} on {}", description.cluster, report.machine));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("no runtime")?;
    let outcome = tokio::task::LocalSet::new().block_on(&runtime, async {
        let benches = benches(args, &description, &mut report)?;
        let plan = Plan { loads: args.loads(), rate: args.rate(), out: args.out.clone() };
        suite::run(benches, &plan, &mut report, &progress).await
    });
    runtime.shutdown_timeout(Duration::from_secs(1));

    progress.finish();
    // A run that has failed may have figures from before the failure.
    if report.has_figures() {
        present(&report, baseline.as_ref(), &args.out)?;
    }
    outcome
}

/// Prints the report, and saves it with its plots in `out`.
fn present(report: &Report, baseline: Option<&Report>, out: &Path) -> Result<()> {
    println!("\n{}\n\n{}", table::of_report(report), table::notes(report).join("\n"));
    machine::warning().iter().for_each(|warning| println!("{warning}"));
    baseline.iter().for_each(|baseline| println!("{}", report.beside(baseline)));
    println!("\nvalues: {}", shorten(&report.save(out)?).display());
    for picture in plot::save(out, &report.started, &plot::of_report(report)?)? {
        println!("plot: {}", shorten(&picture).display());
    }
    Ok(())
}

/// Opens our cluster and the others that are measured in turn with it. Adds the others to `report`.
fn benches(args: &Args, description: &Description, report: &mut Report) -> Result<Vec<Bench>> {
    let mut benches = vec![Bench::new(description.clone(), &description.tls()?)?];
    let mut add = |bench: Bench, name: &str, about: String| {
        benches.push(bench);
        report.others.push(Other { name: name.to_owned(), about, scenarios: Vec::new() });
    };
    for Against { name, cluster } in &args.against {
        let other = Description::load(cluster)?;
        ensure!(other.nodes.len() == description.nodes.len(), "{name} has another number of nodes");
        let bench = Bench::new(other.clone(), &other.tls()?)?;
        let engine = other.engine().unwrap_or_else(|| "unknown".to_owned());
        let build = match &other.program {
            Some(program) if other.program != description.program => {
                format!("another build of this project, {}", shorten(program).display())
            }
            _ => "this build".to_owned(),
        };
        add(bench, name, format!("{build}; engine of the log: {engine}"));
    }
    if let Some(dir) = &args.etcd_dir {
        let program = peers::etcd::program(args.etcd.as_deref())?;
        let etcd = peers::etcd::Etcd::start(&program, dir, description.nodes.len(), Network::Loopback)?;
        let about = etcd.about();
        add(Bench::of(target::Target::Etcd(etcd.into())), report::ETCD, about);
    }
    Bench::introduce(&mut benches);
    Ok(benches)
}

/// Makes a path relative to the current directory, if it lies below that.
fn shorten(path: &Path) -> &Path {
    let here = std::env::current_dir().ok();
    here.and_then(|here| path.strip_prefix(here).ok()).unwrap_or(path)
}

/// Fails if the logs of the whole run may not fit on the disk, so that the run does not fail halfway.
fn check_room(data_dir: &Path, args: &Args, nodes: usize) -> Result<()> {
    let Some(free) = machine::free_bytes(data_dir) else { return Ok(()) };
    let clusters = args.targets() as u64;
    let ours = 1 + args.against.len() as u64;
    let (seconds, value) = (args.duration().as_secs() / clusters, args.value_size as u64);
    let state = args.settings().keys.saturating_mul(value);
    let needed = nodes as u64
        * (ours * room_of_node(seconds, value, state) + (clusters - ours) * room_of_member(seconds, value));
    let gib = |bytes: u64| bytes as f64 / (1u64 << 30) as f64;
    ensure!(
        free > needed,
        "{:.1} GiB are free on the disk of {}, but the logs may take {:.1} GiB; --quick or a smaller --seconds need less",
        gib(free),
        data_dir.display(),
        gib(needed)
    );
    Ok(())
}

/// Most bytes that one of our nodes needs on disk for `seconds` of writes. Long runs need no more, since it compacts
/// its log.
fn room_of_node(seconds: u64, value: u64, state: u64) -> u64 {
    let policy = SnapshotPolicy::default();
    // While a log or a database is compacted, it may take twice its size.
    let compacted = (policy.bytes + policy.keep_bytes).saturating_add(state).saturating_mul(2);
    (seconds * ASSUMED_RATE * (value + LOG_OVERHEAD)).min(compacted)
}

/// Most bytes that a member of etcd needs on disk for `seconds` of writes. It keeps all of them.
fn room_of_member(seconds: u64, value: u64) -> u64 {
    2 * seconds * (ASSUMED_RATE_OF_ETCD * (value + LOG_OVERHEAD)).min(ASSUMED_BYTES_OF_ETCD)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn a_log_that_is_compacted_does_not_grow_with_the_time() {
        let state = 10_000 * 256;
        assert_eq!(room_of_node(1, 256, state), 50_000 * 320);
        let long = room_of_node(200, 256, state);
        assert_eq!(long, room_of_node(3600, 256, state));
        assert!(long < 1 << 30, "{long}");
        assert!(room_of_node(3600, 1 << 20, 10_000 << 20) > 10 << 30, "large values are a large state");
        assert!(3 * (long + room_of_member(200, 256)) < 6 << 30, "beside etcd");
        assert!(3 * room_of_member(30, 64 << 10) < 20 << 30, "beside etcd, with large values");
    }

    #[test]
    fn no_command_has_two_arguments_of_one_name() {
        Cli::command().debug_assert();
    }
}
