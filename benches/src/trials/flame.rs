//! Where the CPU time goes: perf samples the stacks of a process while clients write, and inferno draws them.
//!
//! Stacks are unwound by DWARF tables, not by frame pointers, so this is the release program that is measured elsewhere.

use std::collections::BTreeMap;
use std::io::{Seek as _, Write as _};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use xtask_cluster::flags::FlameArgs;

use super::Arena;
use super::outcome::Outcome;
use super::running::Running;
use crate::lines::Loop;
use crate::meter::Meter;
use crate::workload::Workload;

const NODES: u64 = 3;
const CONNECTIONS: u32 = 4;
/// Load before perf starts.
const WARM_UP: Duration = Duration::from_secs(4);
/// How long a program may take to end after its time.
const ENDS_WITHIN: Duration = Duration::from_mins(1);
/// Functions of each profile in the table, and the letters of their names.
const FUNCTIONS: usize = 8;
const LETTERS: usize = 80;
/// Folder for perf's recordings, if it exists. It is in memory, so that they do not use the disk that is being
/// measured.
const IN_MEMORY: &str = "/dev/shm";

pub(super) async fn run(args: &FlameArgs) -> Result<Outcome> {
    ensure!(args.seconds >= 0.5 && args.seconds <= 600.0, "--seconds must be from 0.5 to 600");
    let mut outcome = Outcome::new("flame", &args.stage.dir, &["who", "clients", "function", "% of the samples"]);
    outcome.setting("seconds", args.seconds);
    outcome.setting("samples a second", args.frequency);
    outcome.note("a sample counts for the innermost function of its stack");
    nodes(args, &mut outcome).await?;
    Ok(outcome)
}

/// Profiles the leader and a follower.
async fn nodes(args: &FlameArgs, outcome: &mut Outcome) -> Result<()> {
    outcome.setting("value bytes", args.value_size);
    outcome.setting("keys", args.keys);
    let (mut arena, _) = Arena::open(&args.stage, &args.stage.dir, NODES, "").await?;
    let bench = arena.bench()?;
    for &clients in &args.clients {
        eprintln!("flame: {clients} clients");
        let leader = arena.settled().await?.leader;
        let follower = arena.nodes.ids().into_iter().find(|id| *id != leader).context("there is no follower")?;
        let meter = Rc::new(Meter::new()?);
        let workload = |lane: u32| Workload::new(args.keys, args.value_size, lane.into());
        let mut lanes = bench.connect(leader, Loop::Closed, CONNECTIONS.min(clients), &meter, workload).await?;
        lanes.begin(clients);
        let of = async |id| record(args, arena.nodes.pid(id).context("a node does not run")?).await;
        let (of_leader, of_follower) = tokio::select! {
            both = async { tokio::try_join!(of(leader), of(follower)) } => both?,
            failure = lanes.failure() => return Err(failure),
        };
        let _ = lanes.drain(&meter).await;
        draw(outcome, "leader", clients, &of_leader)?;
        draw(outcome, "follower", clients, &of_follower)?;
    }
    bench.close().await;
    arena.close().await;
    Ok(())
}

/// Samples all threads of a process after the warm-up. Returns a folder with the file `perf.data`.
async fn record(args: &FlameArgs, pid: u32) -> Result<TempDir> {
    let dir = TempDir::new_in(IN_MEMORY).or_else(|_| TempDir::new_in(&args.stage.dir))?;
    let mut command = xtask_cluster::leashed("perf");
    command.args(["record", "-q", "--call-graph", "dwarf,16384", "-o", "perf.data"]).current_dir(&dir);
    command.args(["-F", &args.frequency.to_string(), "-p", &pid.to_string(), "--", "sleep", &args.seconds.to_string()]);
    tokio::time::sleep(WARM_UP).await;
    let mut perf = Running::start("perf", command.stdin(Stdio::null()).stdout(Stdio::null()))?;
    perf.end(Duration::from_secs_f64(args.seconds) + ENDS_WITHIN).await?;
    Ok(dir)
}

/// Adds the flame graph of a recording, and the functions that cost most.
fn draw(outcome: &mut Outcome, who: &str, clients: u32, recording: &TempDir) -> Result<()> {
    let run = |program: &str, arguments: &[&str], input: &str| {
        let mut file = tempfile::tempfile()?;
        file.write_all(input.as_bytes()).and_then(|()| file.rewind())?;
        let output = Command::new(program).args(arguments).current_dir(recording).stdin(file).output();
        let output =
            output.with_context(|| format!("cannot start {program}; `cargo xtask bench flame` installs it"))?;
        ensure!(output.status.success(), "{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    // It would take minutes to look up inlined functions.
    let stacks = run("perf", &["script", "--no-inline", "-i", "perf.data"], "")?;
    let folded = run("inferno-collapse-perf", &[], &stacks)?;
    let svg = run("inferno-flamegraph", &["--title", &format!("{who}, clients: {clients}")], &folded)?;
    outcome.pictures.push((format!("{who}-{clients}"), svg));
    for (function, percent) in innermost(&folded).into_iter().take(FUNCTIONS) {
        let name: String = function.chars().take(LETTERS).collect();
        outcome.samples.add(format!("{who}, {clients} clients, {name}, %"), [percent]);
        outcome.row(vec![who.to_owned(), clients.to_string(), name, format!("{percent:.1}")]);
    }
    Ok(())
}

/// The innermost functions of folded stacks (`outer;inner weight`) with their percentages, the largest first.
fn innermost(folded: &str) -> Vec<(&str, f64)> {
    let mut weights: BTreeMap<&str, f64> = BTreeMap::new();
    for (stack, weight) in folded.lines().filter_map(|line| line.rsplit_once(' ')) {
        *weights.entry(stack.rsplit(';').next().unwrap_or(stack)).or_default() += weight.parse().unwrap_or(0.0);
    }
    let all: f64 = weights.values().sum();
    let mut shares: Vec<_> = weights.into_iter().map(|(name, weight)| (name, 100.0 * weight / all)).collect();
    shares.sort_by(|one, other| other.1.total_cmp(&one.1));
    shares
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_function_has_the_samples_of_all_stacks_that_end_in_it() {
        let folded = "node;main;copy 2\nnode;main;<A as B>::step 3\nwriter;copy 3\nnode;main 2\n";
        assert_eq!(super::innermost(folded), [("copy", 50.0), ("<A as B>::step", 30.0), ("main", 20.0)]);
    }
}
