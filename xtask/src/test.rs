//! `cargo xtask test`: the two tiers of tests.

mod suites;

use std::process::Command;
use std::thread::available_parallelism;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

use crate::report::human;
use crate::test_programs::{FULL, Packages, Program};
use crate::{chaos, prerequisites, setup, sim, workspace};

/// Code that is tested although a plain build leaves it out: the chaos program, a trial of the load generator, and the
/// SQLite layer.
const FEATURES: &str = "raft-node-chaos/program,raft-benches/submit,raft-node-replica/sqlite,raft-node-shards/sqlite";
/// Test programs that run at a time. One begins while the last tests of another still wait.
const PROGRAMS: usize = 2;
/// Test threads of a program at least. Most tests with real nodes wait, for elections and timeouts, and leave their
/// core idle.
const THREADS: usize = 4;

/// Runs the quick tests: unit tests, scripts, the labs and the simulator with few seeds, and one test with real nodes
/// for each wiring. They need no browser, etcd or privileges.
///
/// Two test programs run at a time, each with at least four threads, unless `RUST_TEST_THREADS` is set.
#[derive(clap::Args, Default)]
pub(crate) struct Args {
    /// Also the tests in directories named `full`, the examples and the doc tests; then, unless only some tests were
    /// asked for, 500 seeds of the simulator and 45 seconds of chaos
    #[arg(long)]
    full: bool,
    /// As --full, with more seeds and rounds: sets `RAFT_TEST_LONG=1` and `RAFT_TEST_SEEDS=200`, simulates 5000 seeds,
    /// and runs chaos for four minutes
    #[arg(long)]
    long: bool,
    /// Seeds of each lab test; sets `RAFT_TEST_SEEDS`
    #[arg(long)]
    seeds: Option<u64>,
    /// Without the faults on real processes
    #[arg(long)]
    no_chaos: bool,
    /// Only this package
    #[arg(long, short)]
    package: Option<String>,
    /// Only tests whose name contains this
    filter: Option<String>,
    /// Further arguments for the test programs, such as --nocapture
    #[arg(last = true)]
    rest: Vec<String>,
}

impl Args {
    /// `--full`, and no other flag.
    pub(crate) fn full() -> Args {
        Args { full: true, ..Args::default() }
    }

    fn is_full(&self) -> bool {
        self.full || self.long
    }
}

/// Entry point of the subcommand.
pub(crate) fn run(args: &Args) -> Result<()> {
    let started = Instant::now();
    setup::run(false)?;
    if args.is_full() && args.package.as_deref().is_none_or(|package| package == "raft-node") {
        prerequisites::monitoring::ensure();
    }

    eprintln!("tests: building (minutes the first time, seconds when little changed)");
    let mut programs = build(args)?;
    let built = started.elapsed();
    eprintln!("tests: built in {}; running", human(built));

    for program in &mut programs {
        configure(args, &mut program.command);
    }
    let suites = suites::run(programs, PROGRAMS)?;
    let passed = suites.iter().all(|suite| suite.succeeded);
    let whole = args.filter.is_none() && args.package.is_none() && args.rest.is_empty();
    let further = if passed && whole && args.is_full() { further(args) } else { Ok(()) };
    let summary = suites::summary(&suites);
    println!("\n{summary}; {} in all, {} of it building", human(started.elapsed()), human(built));
    ensure!(passed, "tests failed; see above");
    if suites.iter().all(|suite| suite.passed == 0) {
        let cause = args.filter.as_ref().map_or_default(|filter| format!(": none has `{filter}` in its name"));
        bail!("no test ran{cause}{}", if args.is_full() { "" } else { "; --full has more tests" });
    }
    further
}

/// What takes longer than any test: the simulator, and real processes under faults.
fn further(args: &Args) -> Result<()> {
    eprintln!("\ntests: simulation");
    sim::for_tests(if args.long { 5000 } else { 500 }).context("the simulation failed")?;
    if args.no_chaos {
        return Ok(());
    }
    eprintln!("\ntests: chaos");
    chaos::for_tests(args.long)
}

/// Compiles the programs of the tier, with cargo's own progress.
fn build(args: &Args) -> Result<Vec<Program>> {
    let packages = Packages::read(workspace::cargo())?;
    let mut command = cargo_test(args);
    // Without flags that select targets, cargo takes all but the benchmarks.
    if !args.is_full() {
        command.args(packages.default_targets(args.package.as_deref()));
    }
    let messages = workspace::messages(command.arg("--no-run")).context("the tests do not compile")?;
    let mut programs = packages.programs(&messages);
    if args.is_full() && packages.has_library(args.package.as_deref()) {
        let mut command = cargo_test(args);
        command.args(["--doc", "--no-fail-fast", "--"]);
        // They are compiled as they run, which fills the cores while the tests with real nodes wait.
        programs.insert(0, Program { name: "doc tests".to_owned(), command });
    }
    Ok(programs)
}

fn cargo_test(args: &Args) -> Command {
    let mut command = workspace::cargo();
    command.arg("test");
    match args.package.as_deref() {
        Some(package) => {
            // Cargo refuses the feature of a package that is not tested.
            let own = FEATURES.split(',').filter(|feature| feature.split('/').next() == Some(package));
            command.args(["--package", package]).args(own.flat_map(|feature| ["--features", feature]))
        }
        None => command.args(["--workspace", "--features", FEATURES]),
    };
    command
}

/// Tells a test program which of its tests to run, and how.
fn configure(args: &Args, command: &mut Command) {
    if !args.is_full() {
        command.arg("--skip").arg(format!("{FULL}::"));
    }
    command.args(&args.filter).args(&args.rest);
    if args.long {
        command.env("RAFT_TEST_LONG", "1").env("RAFT_TEST_SEEDS", "200");
    }
    if let Some(seeds) = args.seeds {
        command.env("RAFT_TEST_SEEDS", seeds.to_string());
    }
    if std::env::var_os("RUST_TEST_THREADS").is_none()
        && available_parallelism().is_ok_and(|cores| cores.get() < THREADS)
    {
        command.env("RUST_TEST_THREADS", THREADS.to_string());
    }
}

/// `cargo build` for programs that share all their dependencies with the tests, so that nothing is compiled twice. The
/// targets must include a test or an example: only then do the features of dev-dependencies count.
pub(crate) fn cargo_build(targets: &[&str]) -> Command {
    let mut command = workspace::cargo();
    command.args(["build", "--workspace", "--features", FEATURES]).args(targets);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configured(args: &Args) -> Command {
        let mut command = Command::new("tests");
        configure(args, &mut command);
        command
    }

    #[test]
    fn what_is_behind_a_feature_is_tested_where_its_package_is() {
        let line = |package: Option<&str>| {
            workspace::show(&cargo_test(&Args { package: package.map(str::to_owned), ..Args::default() }))
        };
        assert_eq!(line(None), format!("cargo test --workspace --features {FEATURES}"));
        assert!(line(Some("raft-node-chaos")).contains("--features"));
        assert_eq!(line(Some("raft-core")), "cargo test --package raft-core");
    }

    #[test]
    fn only_the_default_tier_skips_the_modules_named_full() {
        assert_eq!(workspace::show(&configured(&Args::default())), "tests --skip full::");
        assert_eq!(workspace::show(&configured(&Args::full())), "tests");
        assert_eq!(workspace::show(&configured(&Args { long: true, ..Args::default() })), "tests");
    }

    #[test]
    fn a_long_run_has_more_seeds_unless_their_number_is_given() {
        let set = |long, seeds, name: &str| {
            let command = configured(&Args { long, seeds, ..Args::default() });
            command.get_envs().find(|(key, _)| *key == name).and_then(|(_, value)| value?.to_str()?.parse::<u64>().ok())
        };
        assert_eq!((set(false, None, "RAFT_TEST_LONG"), set(false, None, "RAFT_TEST_SEEDS")), (None, None));
        assert_eq!((set(true, None, "RAFT_TEST_LONG"), set(true, None, "RAFT_TEST_SEEDS")), (Some(1), Some(200)));
        assert_eq!(set(true, Some(7), "RAFT_TEST_SEEDS"), Some(7));
    }
}
