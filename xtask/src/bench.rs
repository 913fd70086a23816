//! `cargo xtask bench`: builds the release programs, and lets the load generator `raft-load` measure them.

mod needs;
mod trials;

use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use xtask_cluster::flags::{Delay, Rival};

pub(crate) use self::needs::ensure_room;
use self::trials::Trial;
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
/// Each of the subcommands measures something else, on a cluster of its own.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    kind: Option<Kind>,
    #[command(flatten)]
    load: Load,
}

#[derive(clap::Subcommand)]
enum Kind {
    #[command(flatten)]
    Trial(Box<Trial>),
    /// The protocol alone, in turn with raft-rs: three cores in one thread (10 seconds; compiles raft-rs)
    Core,
    /// Puts the newest results below target/bench into docs/performance.md, its plot, and README.md
    Page,
}

/// What the load generator shall do.
#[derive(clap::Args)]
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
        Some(Kind::Trial(trial)) => trial.run(),
        Some(Kind::Core) => core(),
        Some(Kind::Page) => page(),
        None => load(&args.load),
    }
}

/// The folder for all results.
fn output() -> PathBuf {
    workspace::target_dir().join("bench")
}

/// A program of the release build.
fn release(name: &str) -> PathBuf {
    workspace::target_dir().join("release").join(name)
}

fn core() -> Result<()> {
    let mut command = workspace::cargo();
    command.args(["bench", "-p", "raft-benches", "--features", "raft-rs", "--bench", "core"]);
    workspace::run(command.env("RAFT_BENCH_OUT", output()))
}

fn page() -> Result<()> {
    build()?;
    let mut command = Command::new(release("raft-load"));
    command.current_dir(workspace::root()).arg("page").arg("--from").arg(output());
    workspace::run(command.args(["--docs", "docs", "--readme", "README.md"]))
}

/// The program of the nodes: the profile-guided build, or the release build.
fn program(pgo: bool) -> PathBuf {
    if pgo { pgo::program() } else { release("raft-node") }
}

/// Builds the program of the nodes, and the load generator.
pub(crate) fn build() -> Result<()> {
    build_only(&["--bin=raft-node", "--bin=raft-load"])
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

/// The load generator's command for a trial, with the trial's clusters in a new folder.
fn load_generator(trial: &str, pgo: bool) -> Command {
    let mut command = Command::new(release("raft-load"));
    command.arg(trial).arg("--program").arg(program(pgo));
    command.arg("--dir").arg(output().join(format!("{trial}-{}", std::process::id()))).arg("--out").arg(output());
    command
}

/// Runs the load generator, in the current directory: paths in the user's flags refer to that.
fn measure(command: &mut Command) -> Result<()> {
    let status = signals::supervise(command)?;
    ensure!(status.success(), "`{}` failed ({status})", workspace::show(command));
    Ok(())
}

/// A run without a subcommand.
fn load(load: &Load) -> Result<()> {
    if let Some(path) = &load.baseline {
        path.metadata().with_context(|| format!("no baseline {}", path.display()))?;
    }
    fits_delay(load)?;
    needs::ensure_delay(load.delay)?;
    if load.against.contains(&Rival::Etcd) {
        needs::ensure_etcd()?;
    }
    build()?;
    if load.pgo {
        pgo::build(|| Ok(()))?;
    }
    measure(&mut load_command(load))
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

/// The command for a run on the loopback device, or over a delayed link.
fn load_command(load: &Load) -> Command {
    let mut command = load_generator(if load.delay.is_given() { "delay" } else { "writes" }, load.pgo);
    command.arg("--nodes").arg(load.nodes.to_string());
    for (flag, value) in [("--delay", load.delay.round_trip), ("--loss", load.delay.loss)] {
        if let Some(value) = value {
            command.arg(flag).arg(value.to_string());
        }
    }
    if load.quick {
        command.arg("--quick");
    }
    for clients in &load.clients {
        command.arg("--clients").arg(clients.to_string());
    }
    if let Some(seconds) = load.seconds {
        command.arg("--seconds").arg(seconds.to_string());
    }
    if let Some(size) = load.value_size {
        command.arg("--value-size").arg(size.to_string());
    }
    if let Some(baseline) = &load.baseline {
        command.arg("--baseline").arg(baseline);
    }
    if load.pgo {
        command.arg("--against").arg(Rival::Build { name: "release".to_owned(), program: program(false) }.to_string());
    }
    for rival in &load.against {
        command.arg("--against").arg(rival.to_string());
    }
    if load.keep {
        command.arg("--keep");
    }
    command.args(&load.rest);
    command
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser};
    use xtask_cluster::flags;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: Args,
    }

    fn parse(line: &str) -> Result<Load, String> {
        Cli::try_parse_from(line.split(' ')).map(|cli| cli.args.load).map_err(|error| error.to_string())
    }

    /// What the load generator makes of a command line.
    pub(super) fn received(command: &Command) -> flags::Trial {
        use clap::{FromArgMatches as _, Subcommand as _};
        let raft_load = flags::Trial::augment_subcommands(clap::Command::new("raft-load").no_binary_name(true));
        let matches = raft_load.try_get_matches_from(command.get_args());
        flags::Trial::from_arg_matches(&matches.unwrap_or_else(|error| panic!("{error}"))).expect("it is a trial")
    }

    /// A new measurement becomes a row of one of them.
    #[test]
    fn there_are_at_most_twelve_subcommands() {
        let mut cli = Cli::command();
        cli.build();
        let names: Vec<&str> = cli.get_subcommands().map(clap::Command::get_name).collect();
        assert!(names.contains(&"etcd-api") && names.len() <= 12, "{names:?}");
    }

    #[test]
    fn flags_reach_the_load_generator() {
        let program = std::env::current_exe().expect("a program").canonicalize().expect("a path");
        let rivals = format!("--against etcd --against journal --against old={}", program.display());
        let load = parse(&format!("bench --quick --clients 1,16 --seconds 3 {rivals} -- --rate 5")).expect("valid");
        let flags::Trial::Writes(args) = received(&load_command(&load)) else { panic!("another trial") };
        assert_eq!((args.quick, args.clients, args.seconds, args.rate), (true, vec![1, 16], Some(3.0), Some(5)));
        assert_eq!(args.against, [Rival::Etcd, Rival::Engine("journal"), Rival::Build { name: "old".into(), program }]);
    }

    #[test]
    fn flags_reach_a_run_over_a_delayed_link() {
        let load = parse("bench --delay 40 --loss 1 --against etcd --quick --keep -- --repetitions 4").expect("valid");
        fits_delay(&load).expect("it can be measured");
        let line = workspace::show(&load_command(&load));
        let end = "--nodes 3 --delay 40 --loss 1 --quick --against etcd --keep --repetitions 4";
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
}
