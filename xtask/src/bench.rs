//! `cargo xtask bench`: how fast a cluster of real processes is, and what its clients notice when something happens to it.

mod needs;
mod steps;
mod trials;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use xtask_cluster::flags::{Delay, Rival};

pub(crate) use self::needs::ensure_room;
use self::steps::{Omission, Step};
use self::trials::Trial;
use crate::cluster::{self, Cluster, Options, addresses};
use crate::report::human;
use crate::{pgo, setup, signals, workspace};

/// Measures a three-node cluster of release processes on this machine: QUIC with mutual TLS, every write fsynced on a majority.
///
/// Builds everything (minutes the first time), starts the nodes in a fresh folder below target/bench, drives them with the load generator, prints a table and
/// writes the figures as JSON below target/bench. About five minutes once built, one with --quick.
///
/// With --delay or --loss it measures what matters between distant nodes instead: a lone small put, many puts of 8 KiB, a
/// lone put of 1 MB, and, without loss, a follower that catches up. That takes about three minutes beside etcd.
///
/// Each of the subcommands measures something else, on a cluster of its own; `all` measures everything.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    kind: Option<Kind>,
    #[command(flatten)]
    load: Load,
}

#[derive(clap::Subcommand)]
enum Kind {
    /// Runs the criterion benchmarks of core, storage, transport and state machine (a few minutes)
    Criterion {
        /// Only benchmarks whose name contains this
        filter: Option<String>,
    },
    /// Measures in turn with others, with 1 to 1024 clients: the cluster with etcd, the core with raft-rs, and the
    /// library with openraft (twenty minutes)
    Peers {
        /// Measure in turn with this one only
        #[arg(long)]
        only: Option<Peer>,
        #[command(flatten)]
        load: Load,
    },
    /// Puts the newest results below target/bench into docs/performance.md, its plots, and README.md
    Page,
    #[command(flatten)]
    Trial(Box<Trial>),
    /// Counts to 10 000 while the client's connection is cut again and again: no increment may be lost or doubled (1 minute)
    Retries {
        /// How far to count
        #[arg(long, default_value_t = 10_000)]
        increments: u64,
    },
    /// Typed commands submitted at a follower and at the leader, beside bytes proposed at the leader, with 256 tasks (1 minute)
    Submit,
    /// The curves over payload, nodes, groups and the length of the log, one after the other (nine minutes; two with --quick)
    Curves {
        /// Shorter measurements, and no log of ten million entries
        #[arg(long)]
        quick: bool,
    },
    /// Everything: throughput and latency beside peers, each of the others, and at last an hour of load (three hours)
    All {
        /// The short form of each (an hour)
        #[arg(long)]
        quick: bool,
        /// Minutes for which write amplification is measured; with the logs in a journal as long, but 10 at most
        /// [default: 60; with --quick: 3]
        #[arg(long)]
        minutes: Option<f64>,
    },
}

/// An implementation to compare with.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Peer {
    /// The cluster of processes
    Etcd,
    /// The protocol alone
    RaftRs,
    /// The library, in one process
    Openraft,
}

/// What the load generator shall do.
#[derive(Clone, clap::Args)]
struct Load {
    /// A short run: fewer and shorter measurements
    #[arg(long)]
    quick: bool,
    /// Numbers of clients that write at the same time, one measurement each [default: the load generator's]
    #[arg(long, value_delimiter = ',', value_name = "N,N,...")]
    clients: Vec<u32>,
    /// Length of each measurement in seconds [default: the load generator's]
    #[arg(long)]
    seconds: Option<u64>,
    /// Size of a value in bytes [default: 256]
    #[arg(long)]
    value_size: Option<usize>,
    /// Compare with the JSON file of an earlier run
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Measure another cluster in turn with this build's: of a raft-node program, FILE or NAME=FILE; of this build with
    /// another engine for its log, `journal`; or `etcd`. May be given several times
    #[arg(long, value_name = "WHAT", value_parser = Rival::parse)]
    against: Vec<Rival>,
    /// Measure the profile-guided build (`cargo xtask pgo`), in turn with the release build
    #[arg(long)]
    pgo: bool,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    #[command(flatten)]
    delay: Delay,
    /// Keep the folder of the cluster with data and logs
    #[arg(long)]
    keep: bool,
    /// Further arguments for the load generator
    #[arg(last = true)]
    rest: Vec<String>,
}

/// Entry point of the subcommand.
pub(crate) fn run(args: &Args) -> Result<()> {
    setup::run(false)?;
    match &args.kind {
        Some(Kind::Criterion { filter }) => criterion(filter.as_deref()),
        Some(Kind::Peers { only, load }) => fits(*only, load).and_then(|()| peers(*only, load)),
        Some(Kind::Page) => build().and_then(|()| page()),
        Some(Kind::Trial(trial)) => trial.prepare().and_then(|()| build()).and_then(|()| trial.run()),
        Some(Kind::Retries { increments }) => build().and_then(|()| retries(*increments)),
        Some(Kind::Submit) => build().and_then(|()| submit()),
        Some(Kind::Curves { quick }) => curves(*quick),
        Some(Kind::All { quick, minutes }) => all(&Load { quick: *quick, ..args.load.clone() }, *minutes),
        None => load(&args.load),
    }
}

/// Features of the benchmarks for all peers. Always all of them: with another set, what they depend on would be
/// compiled anew.
const PEERS: &str = "raft-rs,openraft";
/// The benchmarks that use criterion.
const CRITERION: [&str; 4] = ["core", "storage", "machine", "net"];

/// Runs all measurements: first those that a disturbance would spoil most, last the one that writes for an hour.
fn all(args: &Load, minutes: Option<f64>) -> Result<()> {
    let quick = args.quick;
    let last = Trial::amplification(minutes.unwrap_or(if quick { 3.0 } else { 60.0 }))?;
    let no_etcd = needs::ensure_etcd().err().map(|error| Omission::new("etcd beside this build", &error));
    let (etcd, mut trials) = (no_etcd.is_none(), Trial::all(quick));
    trials.retain(|trial| etcd || !trial.is_beside_etcd());
    let (trials, mut omitted) = possible(trials);
    omitted.extend(no_etcd);
    build()?;
    build_the_rest()?;
    let with_engines = Load { against: vec![Rival::Engine("journal")], ..args.clone() };
    let mut all = vec![
        // With etcd, the same run also measures this build.
        if etcd {
            Step::new("throughput and latency beside etcd", if quick { 3.0 } else { 10.0 }, || {
                peers(Some(Peer::Etcd), &with_engines)
            })
        } else {
            Step::new("throughput and latency", if quick { 2.0 } else { 8.0 }, || load(&with_engines))
        },
        Step::new("criterion, and the core beside raft-rs", 3.0, || workspace::run(&mut beside_peers(&CRITERION))),
        Step::new("library beside openraft", if quick { 1.0 } else { 3.0 }, || peers(Some(Peer::Openraft), args)),
    ];
    // With fewer increments, release programs are done before many connections are cut.
    let increments = if quick { 3000 } else { 10_000 };
    let retries = Step::new("retries", if quick { 0.5 } else { 1.0 }, move || retries(increments));
    all.extend(trials.into_iter().map(step).chain([Step::new("submit", 1.0, submit), retries]).chain(last.map(step)));
    steps::run(all, &omitted)
}

/// The curves alone.
fn curves(quick: bool) -> Result<()> {
    let (trials, omitted) = possible(Trial::curves(quick));
    build()?;
    steps::run(trials.into_iter().map(step).collect(), &omitted)
}

fn step<'a>(trial: Trial) -> Step<'a> {
    Step::new(&trial.name(), trial.minutes(), move || trial.run())
}

/// Splits trials into those that this machine can run, and the others, with the reason. Called before anything is
/// measured: a missing program is not to be noticed after an hour.
fn possible(trials: Vec<Trial>) -> (Vec<Trial>, Vec<Omission>) {
    let (mut possible, mut omitted) = (Vec::new(), Vec::new());
    for trial in trials {
        match trial.prepare() {
            Ok(()) => possible.push(trial),
            Err(error) => omitted.push(Omission::new(&trial.name(), &error)),
        }
    }
    (possible, omitted)
}

/// Compiles everything that the steps need, so that nothing is compiled between measurements.
fn build_the_rest() -> Result<()> {
    workspace::run(workspace::cargo().args(["bench", "-p", "raft-benches", "--features", PEERS, "--no-run"]))?;
    workspace::run(workspace::cargo().args(["test", "-p", "raft-node", "--test", "it", "--no-run"]))
}

fn criterion(filter: Option<&str>) -> Result<()> {
    let mut command = workspace::cargo();
    command.args(["bench", "-p", "raft-benches", "--benches"]);
    if let Some(filter) = filter {
        command.arg("--").arg(filter);
    }
    workspace::run(&mut command)
}

/// Measures this build in turn with other implementations: with `only` one of them, or with all.
fn peers(only: Option<Peer>, args: &Load) -> Result<()> {
    let wanted = |peer| only.is_none_or(|only| only == peer);
    if wanted(Peer::Etcd) {
        let mut args = args.clone();
        if !args.against.contains(&Rival::Etcd) {
            args.against.push(Rival::Etcd);
        }
        if args.clients.is_empty() && !args.quick {
            args.clients = vec![1, 16, 64, 256, 1024];
        }
        load(&args)?;
    }
    if wanted(Peer::RaftRs) {
        workspace::run(beside_peers(&["core"]).arg("core/commit"))?;
    }
    if wanted(Peer::Openraft) {
        workspace::run(beside_peers(&["library"]).args(library_flags(args)))?;
    }
    Ok(())
}

/// Refuses flags that would have no effect on what `only` selects.
fn fits(only: Option<Peer>, load: &Load) -> Result<()> {
    let of_clusters = [
        (load.baseline.is_some(), "--baseline"),
        (!load.against.is_empty(), "--against"),
        (load.value_size.is_some(), "--value-size"),
        (load.nodes != 3, "--nodes"),
        (load.delay.is_given(), "--delay or --loss"),
        (load.keep, "--keep"),
        (load.pgo, "--pgo"),
        (!load.rest.is_empty(), "what follows `--`"),
    ];
    let of_clients =
        [(load.quick, "--quick"), (!load.clients.is_empty(), "--clients"), (load.seconds.is_some(), "--seconds")];
    let unknown = match only {
        None | Some(Peer::Etcd) => Vec::new(),
        Some(Peer::Openraft) => of_clusters.to_vec(),
        Some(Peer::RaftRs) => [&of_clusters[..], &of_clients].concat(),
    };
    match unknown.into_iter().find(|(is_given, _)| *is_given) {
        Some((_, flag)) => bail!("{flag} means nothing for what `--only` selects: leave out one of the two"),
        None => Ok(()),
    }
}

/// The command that runs these benchmarks together with all peers. Its figures go to target/bench, like all others.
fn beside_peers(benches: &[&str]) -> Command {
    let mut command = workspace::cargo();
    command.args(["bench", "--no-fail-fast", "-p", "raft-benches", "--features", PEERS]);
    for bench in benches {
        command.args(["--bench", bench]);
    }
    command.env("RAFT_BENCH_OUT", workspace::target_dir().join("bench"));
    command.arg("--");
    command
}

/// Compiles the benchmark of the library, and returns its program, whose name changes with its content.
fn library_program() -> Result<PathBuf> {
    let mut command = workspace::cargo();
    command.args(["bench", "-p", "raft-benches", "--features", PEERS, "--bench", "library", "--no-run"]);
    let messages = workspace::messages(&mut command)?;
    // Not that of the load generator, which cargo compiles as well.
    let is_library = |message: &&serde_json::Value| message["target"]["name"] == "library";
    let mut programs = messages.iter().filter(is_library).filter_map(|message| message["executable"].as_str());
    programs.next().map(PathBuf::from).context("cargo names no program")
}

/// Numbers as a flag takes them, separated by commas.
fn numbers(all: &[u32]) -> String {
    all.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

/// The flags of a load that the benchmark of the library has, too.
fn library_flags(load: &Load) -> Vec<String> {
    let mut flags = Vec::new();
    if !load.clients.is_empty() {
        flags.extend(["--clients".to_owned(), numbers(&load.clients)]);
    }
    match load.seconds {
        // Its own number of repetitions is meant for short ones.
        Some(seconds) => flags.extend(["--seconds", &seconds.to_string(), "--repetitions", "5"].map(str::to_owned)),
        None if load.quick => {
            flags.extend(["--seconds", "0.5", "--warm-up", "0.3", "--repetitions", "3"].map(str::to_owned));
        }
        None => {}
    }
    flags
}

fn page() -> Result<()> {
    let target = workspace::target_dir();
    let mut command = Command::new(target.join("release").join("raft-load"));
    command.current_dir(workspace::root()).arg("page").arg("--from").arg(target.join("bench"));
    workspace::run(command.args(["--docs", "docs", "--readme", "README.md"]))
}

fn submit() -> Result<()> {
    let target = workspace::target_dir();
    workspace::run(Command::new(target.join("release").join("raft-submit")).arg("--dir").arg(target.join("bench")))
}

/// The test of exactly-once writes, against release programs, and longer.
fn retries(increments: u64) -> Result<()> {
    let name = "a_counter_counts_every_increment";
    let test = |flag: &str| {
        let mut command = workspace::cargo();
        command.args(["test", "-p", "raft-node", "--test", "it", name, "--", flag]);
        command
    };
    ensure_listed(test("--list").stderr(Stdio::inherit()), name)?;
    let mut command = test("--nocapture");
    command.env("RAFT_TEST_INCREMENTS", increments.to_string());
    command.env("RAFT_TEST_PROGRAM", program(false));
    workspace::run(&mut command)
}

/// Fails if `list`, a command that lists tests, does not name `test`. For cargo it is a success if no test runs.
fn ensure_listed(list: &mut Command, test: &str) -> Result<()> {
    ensure!(workspace::read(list)?.contains(test), "there is no test `{test}`");
    Ok(())
}

/// The program of the nodes: the profile-guided build, or the release build.
fn program(pgo: bool) -> PathBuf {
    if pgo { pgo::program() } else { workspace::target_dir().join("release").join("raft-node") }
}

/// Builds the release programs.
pub(crate) fn build() -> Result<()> {
    build_only(&["--bins"])
}

/// Builds the release programs that these flags of cargo select. Each program costs minutes, because link-time
/// optimisation compiles all its libraries again.
fn build_only(programs: &[&str]) -> Result<()> {
    let started = Instant::now();
    eprintln!("bench: building release binaries (minutes the first time)");
    let mut command = workspace::cargo();
    command.args(["build", "--release", "-p", "raft-node", "-p", "raft-benches"]).args(programs);
    workspace::run(&mut command)?;
    eprintln!("bench: built in {}", human(started.elapsed()));
    signals::catch()
}

fn load(load: &Load) -> Result<()> {
    let started = Instant::now();
    // A path is taken from where the command was typed; the load generator runs in the root.
    let baseline = load
        .baseline
        .as_deref()
        .map(|path| path.canonicalize().with_context(|| format!("no baseline {}", path.display())));
    let baseline = baseline.transpose()?;

    fits_delay(load)?;
    needs::ensure_delay(load.delay)?;
    if load.against.contains(&Rival::Etcd) {
        needs::ensure_etcd()?;
    }
    build_only(&["--bin=raft-node", "--bin=raft-load"])?;
    let load = &mut load.clone();
    if load.pgo {
        pgo::build(|| Ok(()))?;
        load.against.insert(0, Rival::Build { name: "release".to_owned(), program: program(false) });
    }
    let output = workspace::target_dir().join("bench");
    let dir = output.join(format!("cluster-{}", std::process::id()));
    if dir.exists() {
        bail!("{} is there from an earlier run: what was kept is not touched. Try again", workspace::shorten(&dir));
    }
    if load.delay.is_given() {
        // The load generator starts these clusters, inside its network, and removes their folder.
        let mut command = delay_command(load, &dir, &output, baseline.as_deref());
        let status = signals::supervise(&mut command)?;
        ensure!(status.success(), "`{}` failed ({status})", workspace::show(&command));
        return Ok(());
    }
    let measured = measure(load, &dir, &output, baseline.as_deref());
    if load.keep {
        eprintln!("bench: data and logs are in {}", workspace::shorten(&dir));
    } else if measured.is_err() && !signals::stop_requested() {
        if let Err(error) = remove_data(&dir) {
            eprintln!("warning: cannot remove all data below {}: {error}", dir.display());
        }
        eprintln!("bench: logs are kept in {}", workspace::shorten(&dir));
    } else if let Err(error) = std::fs::remove_dir_all(&dir) {
        eprintln!("warning: cannot remove {}: {error}", dir.display());
    }
    measured?;
    eprintln!("bench: {} in all; the figures are in {}", human(started.elapsed()), workspace::shorten(&output));
    Ok(())
}

/// Removes the data of all nodes, also those of rivals, since they may be gigabytes. Logs and settings stay.
fn remove_data(dir: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            let is_data = path.extension().is_some_and(|extension| extension == "data");
            if is_data { std::fs::remove_dir_all(&path) } else { remove_data(&path) }?;
        }
    }
    Ok(())
}

/// Starts a cluster in `dir`, and one for each rival, lets the load generator run against them, and stops them.
fn measure(load: &Load, dir: &Path, output: &Path, baseline: Option<&Path>) -> Result<()> {
    let binaries = workspace::target_dir().join("release");
    let ours = program(load.pgo);
    let start = |dir: &Path, program: &Path, engine: Option<&str>| {
        let listen = addresses(load.nodes, 0)?;
        let mut cluster = Cluster::start(&Options { dir, program, listen: &listen, log_level: "warn", engine })?;
        cluster.wait_for_leader().map(|_| cluster)
    };
    let mut clusters = vec![start(dir, &ours, None)?];
    for rival in &load.against {
        let (program, engine) = match rival {
            Rival::Build { program, .. } => (program, None),
            Rival::Engine(engine) => (&ours, Some(*engine)),
            Rival::Etcd => continue,
        };
        let cluster = start(&dir.join(format!("against-{}", clusters.len())), program, engine);
        clusters.push(cluster.with_context(|| format!("the cluster of {rival:?} does not start"))?);
    }
    let dirs: Vec<&Path> = clusters.iter().map(Cluster::dir).collect();
    let mut command = load_command(load, &binaries, &dirs, output, baseline);
    let outcome = drive(&mut command, &mut clusters);
    clusters.iter_mut().for_each(Cluster::stop);
    outcome
}

/// The command for a run on loopback. `clusters` are the folders of this build's cluster and of each rival's.
fn load_command(load: &Load, binaries: &Path, clusters: &[&Path], output: &Path, baseline: Option<&Path>) -> Command {
    let description = |at: usize| clusters.get(at).map(|dir| dir.join(cluster::DESCRIPTION)).unwrap_or_default();
    let mut command = Command::new(binaries.join("raft-load"));
    command.current_dir(workspace::root()).arg("measure").arg("--cluster").arg(description(0)).arg("--out").arg(output);
    add_extent(&mut command, load, baseline);
    for (at, name) in (1..).zip(load.against.iter().filter_map(Rival::name)) {
        command.arg("--against").arg(format!("{name}={}", description(at).display()));
    }
    if load.against.contains(&Rival::Etcd) {
        command.arg("--etcd-dir").arg(clusters.first().map(|dir| dir.join("etcd")).unwrap_or_default());
    }
    command.args(&load.rest);
    command
}

/// Refuses what a run over a delayed link cannot do.
fn fits_delay(load: &Load) -> Result<()> {
    if !load.delay.is_given() {
        return Ok(());
    }
    ensure!(load.nodes > 1, "--delay and --loss act between nodes: --nodes must be at least 2");
    if let Some(engine) = load.against.iter().find(|rival| matches!(rival, Rival::Engine(_))) {
        bail!("with --delay or --loss, --against takes etcd or a program; `-- --engine {engine}` measures that engine");
    }
    Ok(())
}

/// The command for a run over a delayed link, with its clusters in `dir`.
fn delay_command(load: &Load, dir: &Path, output: &Path, baseline: Option<&Path>) -> Command {
    let mut command = Command::new(workspace::target_dir().join("release").join("raft-load"));
    command.current_dir(workspace::root()).arg("delay").arg("--program").arg(program(load.pgo));
    command.arg("--dir").arg(dir).arg("--out").arg(output).arg("--nodes").arg(load.nodes.to_string());
    for (flag, value) in [("--delay", load.delay.round_trip), ("--loss", load.delay.loss)] {
        if let Some(value) = value {
            command.arg(flag).arg(value.to_string());
        }
    }
    add_extent(&mut command, load, baseline);
    for rival in &load.against {
        command.arg("--against").arg(rival.to_string());
    }
    command.args(load.keep.then_some("--keep")).args(&load.rest);
    command
}

/// Adds the flags that both kinds of run have.
fn add_extent(command: &mut Command, load: &Load, baseline: Option<&Path>) {
    if load.quick {
        command.arg("--quick");
    }
    if !load.clients.is_empty() {
        command.arg("--clients").arg(numbers(&load.clients));
    }
    if let Some(seconds) = load.seconds {
        command.arg("--seconds").arg(seconds.to_string());
    }
    if let Some(size) = load.value_size {
        command.arg("--value-size").arg(size.to_string());
    }
    if let Some(baseline) = baseline {
        command.arg("--baseline").arg(baseline);
    }
}

/// Waits for the load generator, watching our own nodes meanwhile: figures of a cluster that lost a node mean nothing.
fn drive(command: &mut Command, clusters: &mut [Cluster]) -> Result<()> {
    let shown = workspace::show(command);
    let mut child = command.spawn().with_context(|| format!("cannot start `{shown}`"))?;
    let failure = loop {
        if let Some(status) = child.try_wait()? {
            if status.success() {
                return Ok(());
            }
            bail!("`{shown}` failed ({status})");
        }
        if signals::stop_requested() {
            break "interrupted".to_owned();
        }
        // Only this build's cluster, the first one, is watched: without a node of a rival the load generator goes on.
        if let Some(dead) = clusters.iter_mut().take(1).flat_map(Cluster::take_dead).next() {
            break format!(
                "node {} ended during the measurement ({}); the end of its log:\n{}",
                dead.id, dead.status, dead.log
            );
        }
        sleep(Duration::from_millis(50));
    };
    // It may have ended meanwhile; then there is nothing to kill.
    let _ = child.kill();
    let _ = child.wait();
    bail!(failure)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        load: Load,
    }

    #[test]
    fn flags_reach_the_load_generator() {
        let cli = Cli::try_parse_from(["bench", "--quick", "--clients", "1,16", "--seconds", "3", "--", "--rate", "5"]);
        let load = cli.map_err(|error| error.to_string()).expect("valid flags").load;
        let command =
            load_command(&load, Path::new("/b"), &[Path::new("/c")], Path::new("/o"), Some(Path::new("/old.json")));
        assert_eq!(
            workspace::show(&command),
            "/b/raft-load measure --cluster /c/cluster.json --out /o --quick --clients 1,16 --seconds 3 --baseline /old.json --rate 5"
        );
    }

    #[test]
    fn flags_reach_a_run_over_a_delayed_link() {
        let parse = |line: &str| Cli::try_parse_from(line.split(' ')).map(|cli| cli.load).map_err(|e| e.to_string());
        let load = parse("bench --delay 40 --loss 1 --against etcd --quick --keep -- --repetitions 4").expect("valid");
        fits_delay(&load).expect("it can be measured");
        let line = workspace::show(&delay_command(&load, Path::new("/c"), Path::new("/o"), None));
        let end = "--dir /c --out /o --nodes 3 --delay 40 --loss 1 --quick --against etcd --keep --repetitions 4";
        assert!(line.contains("release/raft-load delay --program ") && line.ends_with(end), "{line}");
        for (flags, why) in [
            ("--delay -1", "from 0 to 2000"),
            ("--loss 100", "below 100"),
            ("--delay 40 --nodes 1", "at least 2"),
            ("--loss 1 --against journal", "`-- --engine journal`"),
        ] {
            let checked =
                parse(&format!("bench {flags}")).and_then(|load| fits_delay(&load).map_err(|e| e.to_string()));
            let error = checked.expect_err(flags);
            assert!(error.contains(why), "{error}");
        }
    }

    /// The step was once "done" if the test had another name.
    #[test]
    fn a_test_that_is_not_there_is_a_failure() {
        let ensure = |listed: &str| ensure_listed(Command::new("echo").arg(listed), "counts");
        ensure("sessions::a_counter_counts: test\n\n1 test, 0 benchmarks").expect("it is there");
        let error = ensure("0 tests, 0 benchmarks").expect_err("it has another name");
        assert_eq!(error.to_string(), "there is no test `counts`");
    }

    #[test]
    fn a_failure_leaves_logs_but_no_data() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (ours, etcd) = (dir.path().join("node-1.data"), dir.path().join("etcd").join("member-1.data"));
        for data in [&ours, &etcd] {
            std::fs::create_dir_all(data.join("wal")).expect("created");
            std::fs::write(data.with_extension("log"), "words").expect("written");
        }
        remove_data(dir.path()).expect("removed");
        for data in [&ours, &etcd] {
            assert!(!data.exists() && data.with_extension("log").exists(), "{}", data.display());
        }
    }

    #[test]
    fn flags_reach_the_library_benchmark() {
        let flags = |words: &[&str]| {
            let cli = Cli::try_parse_from([&["bench"], words].concat()).map_err(|error| error.to_string());
            library_flags(&cli.expect("valid flags").load).join(" ")
        };
        assert_eq!(flags(&[]), "");
        assert_eq!(
            flags(&["--clients", "1,16", "--seconds", "3", "--quick"]),
            "--clients 1,16 --seconds 3 --repetitions 5"
        );
        assert!(flags(&["--quick"]).contains("--repetitions 3"));
    }

    #[test]
    fn a_flag_that_would_be_ignored_is_refused() {
        let fits = |only, words: &[&str]| {
            let cli = Cli::try_parse_from([&["bench"], words].concat()).map_err(|error| error.to_string());
            fits(only, &cli.expect("valid flags").load).map_err(|error| error.to_string())
        };
        let refused = fits(Some(Peer::Openraft), &["--baseline", "old.json"]).expect_err("nothing compares with it");
        assert!(refused.starts_with("--baseline means nothing"), "{refused}");
        let refused = fits(Some(Peer::RaftRs), &["--clients", "1,16"]).expect_err("it has no clients");
        assert!(refused.starts_with("--clients means nothing"), "{refused}");
        assert_eq!(fits(Some(Peer::Openraft), &["--clients", "1,16"]), Ok(()));
        assert_eq!(fits(Some(Peer::Etcd), &["--baseline", "old.json"]), Ok(()));
        assert_eq!(fits(None, &["--nodes", "5"]), Ok(()));
    }

    #[test]
    fn what_is_measured_beside_it_is_named() {
        let program = std::env::current_exe().expect("a program");
        let flag = format!("--against=old={}", program.display());
        let cli = Cli::try_parse_from(["bench", "--against=etcd", &flag]).map_err(|error| error.to_string());
        let load = cli.expect("valid flags").load;
        let clusters = [Path::new("/c"), Path::new("/c/against-1")];
        let command = load_command(&load, Path::new("/b"), &clusters, Path::new("/o"), None);
        let line = workspace::show(&command);
        assert!(line.ends_with("--against old=/c/against-1/cluster.json --etcd-dir /c/etcd"), "{line}");
    }
}
