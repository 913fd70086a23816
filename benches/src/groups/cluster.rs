//! The three node processes, as seen by the one that starts them.

use std::fs;
use std::io::{BufRead, BufReader, Write as _};
use std::net::UdpSocket;
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use raft_core::NodeId;
use raft_net::pki::CertificateAuthority;
use raft_node::config::EngineName;

use crate::threads::KINDS;

/// Number of nodes.
pub(crate) const NODES: u64 = 3;
/// Name of the cluster.
pub(crate) const CLUSTER: &str = "groups";
/// How long groups may take to get their leaders.
const PATIENCE: Duration = Duration::from_mins(1);

/// Figures of one process.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    /// Resident memory, in bytes.
    pub(crate) resident: u64,
    /// CPU time since it was started.
    pub(crate) cpu: Duration,
    /// Messages sent to other nodes.
    pub(crate) frames: u64,
    /// Syncs of the log.
    pub(crate) syncs: u64,
    /// Groups that it leads, and groups of which it knows the leader.
    pub(crate) leads: u64,
    pub(crate) led: u64,
}

/// Result of a load.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    /// Writes done, in all processes.
    pub(crate) writes: u64,
    /// Latencies in microseconds, of the process where they are worst: the median, and the 99th percentile.
    pub(crate) median: u64,
    pub(crate) slowest: u64,
}

impl Loaded {
    /// From the answers of the processes. Fails if a write has failed.
    fn of(answers: Vec<Vec<u64>>) -> Result<Loaded> {
        let mut loaded = Loaded::default();
        for numbers in answers {
            let [writes, median, slowest, failures] = numbers[..] else { bail!("load: {numbers:?}") };
            loaded.writes += writes;
            loaded.median = loaded.median.max(median);
            loaded.slowest = loaded.slowest.max(slowest);
            ensure!(failures == 0, "{failures} writes failed: there was an election, or the machine is too busy");
        }
        Ok(loaded)
    }
}

/// What the processes run.
#[derive(Clone, Copy)]
pub(crate) enum Layer {
    /// A `Node` with state machines, which may say that their work is prompt.
    Bytes { prompt: bool },
    /// `Shards` with so many shards, or with 0 one `Replica`.
    Typed { shards: u32 },
}

/// The processes, and a folder for everything. Both are gone when it is dropped.
pub(crate) struct Cluster {
    members: Vec<Member>,
    engine: EngineName,
    layer: Layer,
    dir: tempfile::TempDir,
}

struct Member {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Member {
    fn start(id: u64, dir: &Path, engine: EngineName, layer: Layer) -> Result<Member> {
        let mut command = Command::new(std::env::current_exe()?);
        if let Layer::Typed { shards } = layer {
            command.arg(format!("--typed-node={shards}"));
        }
        let mut process = command
            .args(["--engine", crate::name(engine), "--node", &id.to_string(), "--dir"])
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let input = process.stdin.take().context("no input")?;
        let output = BufReader::new(process.stdout.take().context("no output")?);
        Ok(Member { process, input, output })
    }

    /// Waits for the answer to a question that it was asked. Returns the numbers in it.
    fn answer(&mut self, question: &str) -> Result<Vec<u64>> {
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        let numbers = line.strip_prefix("ok").with_context(|| format!("{question}: {line:?}"))?;
        numbers.split_whitespace().map(|word| Ok(word.parse()?)).collect()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Cluster {
    /// Starts the processes, with their logs in this engine.
    pub(crate) fn start(engine: EngineName, layer: Layer) -> Result<Cluster> {
        let dir = tempfile::tempdir()?;
        let day = Duration::from_hours(24);
        let ca = CertificateAuthority::generate(day)?;
        fs::write(dir.path().join("ca.pem"), &ca.credentials().cert_pem)?;
        // Bound all at once, so that they differ.
        let sockets = (0..NODES).map(|_| UdpSocket::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
        let mut peers = Vec::new();
        for (id, socket) in (1..).zip(&sockets) {
            writeln!(peers, "{id} {}", socket.local_addr()?)?;
            let own = ca.issue_node(CLUSTER, NodeId(id), day)?;
            own.write(&dir.path().join(format!("{id}.pem")), &dir.path().join(format!("{id}.key")))?;
        }
        fs::write(dir.path().join("peers"), peers)?;
        drop(sockets);
        let mut cluster = Cluster { members: Vec::new(), engine, layer, dir };
        cluster.start_members()?;
        Ok(cluster)
    }

    fn start_members(&mut self) -> Result<()> {
        let start = |id| Member::start(id, self.dir.path(), self.engine, self.layer);
        self.members = (1..=NODES).map(start).collect::<Result<_>>()?;
        Ok(())
    }

    /// Creates the shards of a typed cluster, and waits until each has taken a command.
    pub(crate) fn create(&mut self) -> Result<()> {
        self.ask("create")?;
        self.ask("serve").map(drop)
    }

    /// Kills all processes of a typed cluster. Returns how long it takes from their start until each shard has taken a command.
    pub(crate) fn restart(&mut self) -> Result<Duration> {
        self.members.clear();
        let start = Instant::now();
        self.start_members()?;
        self.ask("serve")?;
        Ok(start.elapsed())
    }

    /// For each process of a typed cluster, the processor time of each of the [`KINDS`] of threads, in milliseconds.
    pub(crate) fn thread_times(&mut self) -> Result<Vec<[u64; KINDS.len()]>> {
        let read = |times: Vec<u64>| times.try_into().map_err(|times| anyhow!("threads: {times:?}"));
        self.ask("threads")?.into_iter().map(read).collect()
    }

    /// Asks all members the same question at the same time. Returns the numbers in their answers.
    fn ask(&mut self, question: &str) -> Result<Vec<Vec<u64>>> {
        for member in &mut self.members {
            writeln!(member.input, "{question}")?;
        }
        self.members.iter_mut().map(|member| member.answer(question)).collect()
    }

    pub(crate) fn figures(&mut self) -> Result<Vec<Figures>> {
        let read = |numbers: Vec<u64>| -> Result<Figures> {
            let [resident, cpu, frames, syncs, leads, led] = numbers[..] else { bail!("figures: {numbers:?}") };
            Ok(Figures { resident, cpu: Duration::from_millis(cpu), frames, syncs, leads, led })
        };
        self.ask("figures")?.into_iter().map(read).collect()
    }

    /// Opens these groups everywhere, and waits until each has a leader that all know. Returns how long that took.
    pub(crate) fn open(&mut self, groups: RangeInclusive<u64>, awake: bool) -> Result<Duration> {
        let start = Instant::now();
        let prompt = matches!(self.layer, Layer::Bytes { prompt: true });
        self.ask(&format!("open {} {} {awake} {prompt}", groups.start(), groups.end()))?;
        let count = groups.count() as u64;
        loop {
            let figures = self.figures()?;
            if figures.iter().all(|one| one.led == count) {
                return Ok(start.elapsed());
            }
            ensure!(start.elapsed() < PATIENCE, "not all groups have a leader: {figures:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Moves leadership so that each node leads as many groups as the others.
    pub(crate) fn spread_leaders(&mut self, groups: RangeInclusive<u64>) -> Result<()> {
        let start = Instant::now();
        let count = groups.count() as u64;
        loop {
            self.ask("spread")?;
            let leads: Vec<u64> = self.figures()?.iter().map(|one| one.leads).collect();
            let fair = leads.iter().all(|leads| *leads >= count / NODES) && leads.iter().sum::<u64>() == count;
            if fair {
                return Ok(());
            }
            ensure!(start.elapsed() < PATIENCE, "leaders cannot be spread: {leads:?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Has clients write for `seconds`: so many for each group, or in a typed cluster so many in all.
    pub(crate) fn load(&mut self, clients: u64, size: usize, seconds: u64) -> Result<Loaded> {
        Loaded::of(self.ask(&format!("load {clients} {size} {seconds}"))?)
    }

    /// Has so many `writers` send `large` commands to one shard for `seconds`, beside `small` commands for the other shards.
    /// Returns the results of the busy shard, and of the others.
    pub(crate) fn busy(&mut self, writers: u64, large: usize, small: usize, seconds: u64) -> Result<[Loaded; 2]> {
        let mut busy = self.ask(&format!("busy {writers} {large} {small} {seconds}"))?;
        let quiet = busy.iter_mut().map(|numbers| numbers.split_off(numbers.len() / 2)).collect();
        Ok([Loaded::of(busy)?, Loaded::of(quiet)?])
    }

    /// Ends the processes in an orderly way.
    pub(crate) fn stop(mut self) -> Result<()> {
        self.ask("stop")?;
        for member in &mut self.members {
            ensure!(member.process.wait()?.success(), "a node did not stop well");
        }
        Ok(())
    }
}
