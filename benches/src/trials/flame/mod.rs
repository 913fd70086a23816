//! Where the CPU time of a leader and of a follower goes: perf samples their stacks some hundred times a second while
//! clients write.
//!
//! Stacks are unwound by the tables that every program has for that (DWARF), not by frame pointers: RocksDB and the C library have none, and so it is the very
//! release program that is measured everywhere else.

mod drawing;
mod library;
mod parts;
mod perf;
mod running;
mod stacks;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use raft_core::NodeId;

use self::parts::Part;
use self::perf::{Recording, Settings};
use self::stacks::Sample;
use super::outcome::{Better, Outcome};
use super::{Arena, Stage};
use crate::lines::Loop;
use crate::meter::Meter;
use crate::probe::Cpu;
use crate::run::Bench;
use crate::workload::Workload;

const NODES: u64 = 3;
const CONNECTIONS: u32 = 4;
const KEYS: u64 = 10_000;
/// Load before perf starts.
const WARM_UP: Duration = Duration::from_secs(2);
/// Number of single functions in the table.
const FUNCTIONS: usize = 5;
/// Letters of a name in the table.
const LETTERS: usize = 60;
/// Folder for perf's recordings, if it exists. It is in memory, so that they do not use the disk that is being
/// measured.
const IN_MEMORY: &str = "/dev/shm";

/// Makes flame graphs of the leader and of a follower under a closed loop of clients, and names what costs most.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', value_name = "N,N,...", default_value = "1,64,256",
          value_parser = clap::value_parser!(u32).range(1..=16_000))]
    clients: Vec<u32>,
    /// Seconds of each profile
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Samples a second of each running thread
    #[arg(long, default_value_t = 499, value_parser = clap::value_parser!(u32).range(10..=5000))]
    frequency: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = crate::args::value_size)]
    value_size: usize,
    /// Keys that are written
    #[arg(long, default_value_t = KEYS, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Make profiles of the library in one process instead, and of openraft, with this program: the benchmark `library`
    /// of this workspace
    #[arg(long, value_name = "FILE", conflicts_with_all = ["value_size", "keys"])]
    library: Option<PathBuf>,
}

impl Args {
    fn settings(&self) -> Settings {
        Settings { frequency: self.frequency, time: Duration::from_secs_f64(self.seconds) }
    }
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    ensure!(args.seconds >= 0.5 && args.seconds <= 600.0, "--seconds must be from 0.5 to 600");
    perf::available()?;
    let header = ["clients", "node", "what", "share of its CPU time %", "us a write"];
    let mut outcome = Outcome::new("flame", &args.stage.dir, &header);
    outcome.setting("seconds", args.seconds.to_string());
    outcome.setting("looks a second", args.frequency.to_string());
    match &args.library {
        Some(program) => {
            outcome.variant("library");
            for &clients in &args.clients {
                eprintln!("flame: {clients} clients");
                library::look(args, program, clients).await?.iter().for_each(|seen| seen.tell(&mut outcome, clients));
            }
        }
        None => look_at_nodes(args, &mut outcome).await?,
    }
    outcome.note(
        "parts: each look counts for the code that the thread was in, or that called what it was in when that belongs to nobody (copying, sorting); the \
         kernel's by the system call. functions: only what the thread was in itself",
    );
    outcome.note(
        "on a virtual machine without counters of its own the clock that looks cannot interrupt the kernel where it forbids that: what such a place costs is seen \
         where it ends, for example in finish_task_switch",
    );
    Ok(outcome)
}

async fn look_at_nodes(args: &Args, outcome: &mut Outcome) -> Result<()> {
    outcome.setting("value bytes", args.value_size.to_string());
    if args.keys != KEYS {
        outcome.variant(&format!("{}-keys", args.keys));
    }
    let (mut arena, _) = Arena::open(&args.stage, &args.stage.dir, NODES, "").await?;
    let bench = Bench::new(arena.nodes.description(), arena.nodes.tls())?;
    for &clients in &args.clients {
        eprintln!("flame: {clients} clients");
        look(args, &mut arena, &bench, clients).await?.iter().for_each(|seen| seen.tell(outcome, clients));
    }
    bench.close().await;
    arena.close().await;
    Ok(())
}

/// Profile of a node.
struct Seen {
    role: &'static str,
    samples: Vec<Sample>,
    /// CPU time in microseconds for each write.
    each: f64,
    /// CPU time in percent of one core.
    busy: f64,
    rate: f64,
}

/// Makes profiles of the leader and of a follower while clients write.
async fn look(args: &Args, arena: &mut Arena, bench: &Bench, clients: u32) -> Result<Vec<Seen>> {
    let leader = arena.settled().await?.leader;
    let follower = arena.nodes.ids().into_iter().find(|id| *id != leader).context("there is no follower")?;
    let meter = Rc::new(Meter::new()?);
    let workload = |lane: u32| Workload::new(args.keys, args.value_size, u64::from(lane));
    let mut lanes = bench.connect(leader, Loop::Closed, CONNECTIONS.min(clients), &meter, workload).await?;
    lanes.begin(clients);
    let watched = async {
        tokio::time::sleep(WARM_UP).await;
        watch(args, arena, &[("leader", leader), ("follower", follower)], &meter).await
    };
    // A leader that loses leadership closes its connections. Then the profile is not that of a leader.
    let seen = tokio::select! {
        seen = watched => seen?,
        failure = lanes.failure() => return Err(failure.context("leadership was lost")),
    };
    let _ = lanes.drain(&meter).await;
    Ok(seen)
}

async fn watch(args: &Args, arena: &Arena, nodes: &[(&'static str, NodeId)], meter: &Meter) -> Result<Vec<Seen>> {
    let settings = args.settings();
    let mut recordings = Vec::new();
    for &(role, id) in nodes {
        let pid = arena.nodes.pid(id).with_context(|| format!("node {id} does not run"))?;
        let file = recording(&args.stage, role);
        let recording = Recording::begin(arena.nodes.leashed(Path::new("perf")), pid, file, &settings)?;
        recordings.push((role, pid, recording, Cpu::read(&[pid])));
    }
    let (begin, done) = (Instant::now(), meter.done());
    tokio::time::sleep(settings.time).await;
    let (seconds, done) = (begin.elapsed().as_secs_f64(), (meter.done() - done) as f64);
    ensure!(done > 0.0, "nothing was written");
    let used = |pid, before: &Cpu| Cpu::read(&[pid]).since(before).nodes.context("a node cannot be looked at");
    let mut ended = Vec::new();
    for (role, pid, recording, before) in recordings {
        ended.push((role, used(pid, &before)?, recording));
    }
    let mut seen = Vec::new();
    for (role, micros, recording) in ended {
        let samples = stacks::parse(&recording.finish().await?);
        ensure!(!samples.is_empty(), "perf has seen nothing of the {role}");
        let (each, busy) = (micros / done, micros / 1e4 / seconds);
        seen.push(Seen { role, samples, each, busy, rate: done / seconds });
    }
    Ok(seen)
}

fn recording(stage: &Stage, role: &str) -> PathBuf {
    let folder = Path::new(IN_MEMORY);
    let folder = if folder.is_dir() { folder } else { stage.dir.as_path() };
    folder.join(format!("raft-flame-{}-{role}.perf", std::process::id()))
}

impl Seen {
    fn tell(&self, outcome: &mut Outcome, clients: u32) {
        let Seen { role, samples, each, busy, rate } = self;
        let whole: u64 = samples.iter().map(|sample| sample.weight).sum();
        let mut row = |what: &str, weight: u64| {
            let share = weight as f64 / whole.max(1) as f64;
            let cells = [format!("{:.1}", share * 100.0), format!("{:.2}", share * each)];
            outcome.row([vec![clients.to_string(), (*role).to_owned(), what.to_owned()], cells.to_vec()].concat());
        };
        row("**all**", whole);
        let parts = sums(samples.iter().map(|sample| (Part::of(sample), sample.weight)));
        parts.iter().for_each(|(part, weight)| row(part.name(), *weight));
        let own = samples.iter().map(|sample| (sample.function().to_owned(), sample.weight));
        for (function, weight) in sums(own).into_iter().take(FUNCTIONS) {
            row(&format!("`{}`", drawing::shorten(&function, LETTERS)), weight);
        }
        let mut figure = |what: &str, better, value| {
            outcome.samples(format!("{clients} clients, {role}, {what}"), better, [value]);
        };
        figure("writes/s", Better::More, *rate);
        figure("all, us a write", Better::Less, *each);
        for (part, weight) in &parts {
            let share = *weight as f64 / whole.max(1) as f64;
            figure(&format!("{}, us a write", part.name()), Better::Less, share * each);
        }
        let many = if clients == 1 { "client" } else { "clients" };
        let title = format!(
            "{role}, {clients} {many}: {rate:.0} writes/s, {busy:.0} % of a core, {each:.1} us of CPU time a write"
        );
        outcome.picture_of(format!("{role}-{clients}"), drawing::draw(&title, samples));
        if !samples.iter().any(Sample::is_in_kernel) {
            outcome.note("the kernel's stacks are missing: sysctl kernel.perf_event_paranoid=1 shows them");
        }
    }
}

/// Adds up the weights for each key, the largest sum first.
fn sums<K: Ord>(all: impl Iterator<Item = (K, u64)>) -> Vec<(K, u64)> {
    let mut sums: BTreeMap<K, u64> = BTreeMap::new();
    all.for_each(|(key, weight)| *sums.entry(key).or_default() += weight);
    let mut sums: Vec<(K, u64)> = sums.into_iter().collect();
    sums.sort_by_key(|(_, weight)| std::cmp::Reverse(*weight));
    sums
}

#[cfg(test)]
mod tests {
    use super::stacks::Frame;
    use super::*;

    #[test]
    fn what_each_part_costs_can_be_compared_with_a_later_run() {
        let frame = |name: &str| Frame { name: name.to_owned(), kernel: false };
        let sample = |name, weight| Sample { thread: "raft-node-1".into(), weight, frames: vec![frame(name)] };
        let samples = vec![sample("raft_core::step", 3), sample("rocksdb::w", 1)];
        let seen = Seen { role: "leader", samples, each: 20.0, busy: 50.0, rate: 900.0 };
        let mut outcome = Outcome::new("flame", &std::env::temp_dir(), &["clients"]);
        seen.tell(&mut outcome, 64);
        let samples = &serde_json::to_value(&outcome).unwrap()["samples"];
        for (figure, value) in [("writes/s", 900.0), ("all, us a write", 20.0), ("raft-core, us a write", 15.0)] {
            assert_eq!(samples[format!("64 clients, leader, {figure}")], serde_json::json!([value]), "{figure}");
        }
    }
}
