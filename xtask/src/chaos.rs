//! `cargo xtask chaos`: real processes under faults of every kind.

use std::process::Command;

use anyhow::{Result, bail};

use crate::{bench, pgo, setup, signals, test, workspace};

/// Runs a cluster of real `raft-node` processes under faults, and checks that it keeps its guarantees.
///
/// All packets between the nodes go through proxies that lose, delay, reorder, double, damage and cut; processes are
/// killed and paused; syncs fail and stall (needs strace); a disk runs full (needs root). Faults that are impossible
/// here are skipped and named. Meanwhile leadership is handed over, logs are compacted, members are removed, emptied
/// and added again, and disks are lost. Clients read and write all the while, half of them within a session. At the end
/// all faults are healed: then the cluster must have its voters and recover, every key's history must be linearizable,
/// every acknowledged write must be on every node, and every step of a counter must have been made once. In a run of
/// two minutes or more, each of the most important faults and changes must also have occurred a minimum number of
/// times. The report lies below target/chaos; after a failure so do logs and data.
///
/// There are three runs. The first has history off, and native clients. The second adds clients of the etcd API, and
/// checks their watches, leases and lock as well. The third has no schedule: it fills all disks with large values and
/// leases, and no node may stop.
///
/// The schedule of faults is a function of the seed. The run is not: processes, disks and packets have a timing of their own.
#[derive(clap::Args, Default)]
pub(crate) struct Args {
    /// Seed of the faults [default: by the clock; it is printed]
    #[arg(long)]
    seed: Option<u64>,
    /// How long faults go on in each run, in minutes [default: 2]
    #[arg(long)]
    minutes: Option<f64>,
    /// Number of nodes, 3 to 7 [default: 3]
    #[arg(long)]
    nodes: Option<u64>,
    /// Instead: this many times kill -9, of the leader, of a follower and of all nodes in turn
    #[arg(long, conflicts_with = "scenario")]
    cycles: Option<u64>,
    /// Instead: one measurement, of pause, fsync-error, fsync-stall or full-disk; or etcd-members, in which nodes that are
    /// started as etcd are added and removed through its API, under faults; or operator, in which an operator empties,
    /// restores and forces such nodes; or tcp, in which only TCP passes, and its connections are cut or hang; or shards, in
    /// which five nodes with 30 shards move copies, and are drained, killed, wiped and cut off
    #[arg(long)]
    scenario: Option<String>,
    /// For `--scenario power-cuts`, in which nodes lose what they have not synced (needs root and xfsprogs): only on ext4, or xfs
    #[arg(long, requires = "scenario")]
    file_system: Option<String>,
    /// For `--scenario power-cuts`: only with rocksdb, journal, or disk-app
    #[arg(long, requires = "scenario")]
    store: Option<String>,
    /// Only one of the three runs
    #[arg(long, value_name = "RUN", conflicts_with_all = ["cycles", "scenario"])]
    only: Option<Run>,
    /// Print the schedule of a seed and do nothing
    #[arg(long)]
    plan: bool,
    /// Log level of the nodes [default: info]
    #[arg(long)]
    log_level: Option<String>,
    /// Election timeout of the nodes in milliseconds [default: theirs]; a machine that is busy with other things needs a longer one
    #[arg(long, value_name = "MS")]
    election_timeout: Option<u64>,
    /// Keep logs and data also when nothing fails
    #[arg(long)]
    keep: bool,
    /// Build with optimisations; without, the nodes check their own arithmetic and assertions
    #[arg(long)]
    release: bool,
    /// The nodes run the profile-guided build (`cargo xtask pgo`)
    #[arg(long)]
    pgo: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Run {
    /// History is off
    Native,
    /// History is on, and clients use the etcd API too
    Etcd,
    /// All disks fill up
    FullDisks,
}

impl Args {
    fn runs(&self) -> Vec<Run> {
        match self.only {
            Some(run) => vec![run],
            None if self.plan || self.cycles.is_some() || self.scenario.is_some() => vec![Run::Native],
            None => vec![Run::Native, Run::Etcd, Run::FullDisks],
        }
    }
}

/// Entry point of the subcommand.
pub(crate) fn run(args: &Args) -> Result<()> {
    setup::run(false)?;
    build(args.release)?;
    if args.pgo && !args.plan {
        pgo::build(bench::build)?;
    }
    args.runs().into_iter().try_for_each(|run| drive(&mut command(args, run)))
}

/// The runs that belong to the tests, with the same faults each time.
pub(crate) fn for_tests(long: bool) -> Result<()> {
    build(false)?;
    // Tests must not fail because the machine is busy with something else.
    let election_timeout = Some(1000);
    for (run, short) in [(Run::Native, 0.5), (Run::Etcd, 0.25)] {
        let minutes = Some(if long { 2.0 } else { short });
        drive(&mut command(&Args { seed: Some(1), minutes, election_timeout, ..Args::default() }, run))?;
    }
    if long {
        let scenario = Some("etcd-members".to_owned());
        drive(&mut command(&Args { seed: Some(1), scenario, ..Args::default() }, Run::Etcd))?;
    }
    drive(&mut command(&Args { seed: Some(1), election_timeout, ..Args::default() }, Run::FullDisks))
}

fn build(release: bool) -> Result<()> {
    let mode = if release { "--release" } else { "--test=plan" };
    workspace::run(&mut test::cargo_build(&["--bin=raft-node", "--bin=chaos", mode]))
}

/// The one place that knows the flags of the program.
fn command(args: &Args, run: Run) -> Command {
    let binaries = workspace::target_dir().join(if args.release { "release" } else { "debug" });
    let mut command = Command::new(binaries.join("chaos"));
    command.current_dir(workspace::root());
    command.arg("--program").arg(if args.pgo { pgo::program() } else { binaries.join("raft-node") });
    command.arg("--out").arg(workspace::target_dir().join("chaos"));
    let numbers = [
        ("--seed", args.seed),
        ("--nodes", args.nodes),
        ("--cycles", args.cycles),
        ("--election-timeout", args.election_timeout),
    ];
    let minutes = [("--minutes", args.minutes.map(|minutes| minutes.to_string()))];
    let scenario = if run == Run::FullDisks { Some("all-disks-full".to_owned()) } else { args.scenario.clone() };
    let words = [("--scenario", scenario), ("--log-level", args.log_level.clone())];
    let power = [("--file-system", args.file_system.clone()), ("--store", args.store.clone())];
    let numbers = numbers.map(|(flag, value)| (flag, value.map(|value| value.to_string())));
    for (flag, value) in numbers.into_iter().chain(minutes).chain(words).chain(power) {
        if let Some(value) = value {
            command.arg(flag).arg(value);
        }
    }
    for (flag, set) in [("--plan", args.plan), ("--keep", args.keep), ("--native", run == Run::Native)] {
        if set {
            command.arg(flag);
        }
    }
    command
}

fn drive(command: &mut Command) -> Result<()> {
    let shown = workspace::show(command);
    let status = signals::supervise(command)?;
    if !status.success() {
        bail!("`{shown}` failed ({status}); the seed is in its output");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: Args,
    }

    fn parse(words: &[&str]) -> Args {
        Cli::try_parse_from([&["chaos"], words].concat()).map_err(|error| error.to_string()).expect("valid flags").args
    }

    fn shown(words: &[&str]) -> String {
        // Whether a path is quoted depends on where the workspace is.
        workspace::show(&command(&parse(words), Run::Etcd)).replace('\'', "")
    }

    #[test]
    fn a_schedule_runs_without_and_with_the_etcd_api() {
        assert_eq!(parse(&[]).runs(), [Run::Native, Run::Etcd, Run::FullDisks]);
        assert!(workspace::show(&command(&parse(&[]), Run::FullDisks)).ends_with(" --scenario all-disks-full"));
        assert_eq!(parse(&["--only", "etcd"]).runs(), [Run::Etcd]);
        assert_eq!(parse(&["--cycles", "3"]).runs(), [Run::Native]);
        assert!(workspace::show(&command(&parse(&[]), Run::Native)).ends_with(" --native"));
    }

    #[test]
    fn flags_reach_the_program() {
        let line = shown(&["--seed", "7", "--minutes", "0.5", "--nodes", "5", "--release", "--keep"]);
        assert!(line.contains("release/chaos --program "), "{line}");
        assert!(line.ends_with("/chaos --seed 7 --nodes 5 --minutes 0.5 --keep"), "{line}");
        let line = shown(&["--cycles", "300", "--log-level", "debug"]);
        assert!(line.contains("debug/chaos "), "{line}");
        assert!(line.ends_with("/chaos --cycles 300 --log-level debug"), "{line}");
        assert!(shown(&["--scenario", "pause", "--plan"]).ends_with("/chaos --scenario pause --plan"));
        let power = "--scenario power-cuts --file-system xfs --store journal";
        assert!(shown(&power.split(' ').collect::<Vec<_>>()).ends_with(power));
    }
}
