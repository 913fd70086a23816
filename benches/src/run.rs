//! One repetition: connect to the leader, warm up, measure, and make sure that nothing happened that spoils the figures.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use raft_core::NodeId;
use raft_net::TlsIdentity;

use crate::cluster::{Description, Leadership};
use crate::lines::{Lanes, Line, Loop, PATIENCE, first_failure};
use crate::meter::{self, Latency, Meter};
use crate::pace::{Excess, Schedule};
use crate::probe::{Counters, Cpu, Memory};
use crate::scenario::{Load, Place, Repetition, Settings, Traffic};
use crate::target::{Moment, RaftCluster, Target};
use crate::workload::Workload;

/// Interval at which [`Bench::fill`] checks how many requests are done.
const LOOK: Duration = Duration::from_millis(5);
/// Clients of [`Bench::fill_keys`].
const FILL_CLIENTS: u32 = 64;
/// Pause after a repetition, in which the nodes finish remaining work.
const REST: Duration = Duration::from_millis(200);

/// How long the last writes of a fill or a burst may take. On a lossy link that is many seconds.
const LAST_WRITES_WITHIN: Duration = Duration::from_secs(30);
/// Keys that [`Bench::burst`] writes. They are few, since its values may be large.
const BURST_KEYS: u64 = 64;
/// Connections of a burst, at most.
const BURST_CONNECTIONS: u32 = 4;

/// The writes of a [`Bench::burst`].
#[derive(Debug)]
pub(crate) struct Burst {
    pub(crate) done: u64,
    pub(crate) refused: u64,
    /// From the first request to the last answer.
    pub(crate) took: Duration,
    pub(crate) latency: Latency,
}

/// A cluster and what it takes to load it.
pub(crate) struct Bench {
    target: Target,
    /// Processes of the run's other clusters, which wait for their turn.
    waiting: Vec<u32>,
}

impl Bench {
    /// For a cluster of this project. Must be called within a tokio runtime.
    pub(crate) fn new(description: Description, tls: &TlsIdentity) -> Result<Self> {
        Ok(Bench::of(Target::Raft(Box::new(RaftCluster::new(description, tls)?))))
    }

    /// For any cluster.
    pub(crate) fn of(target: Target) -> Self {
        Bench { target, waiting: Vec::new() }
    }

    /// Names the processes of all clusters, so that the CPU time of waiting clusters does not count as that of other
    /// programs.
    pub(crate) fn introduce(&mut self, all: &[u32]) {
        self.waiting = all.iter().copied().filter(|pid| !self.pids().contains(pid)).collect();
    }

    /// The processes of the nodes.
    pub(crate) fn pids(&self) -> &[u32] {
        self.target.pids()
    }

    /// Waits for a leader.
    pub(crate) async fn leadership(&self) -> Result<Leadership> {
        self.target.leadership().await
    }

    /// All nodes but `leader`.
    pub(crate) fn others(&self, leader: NodeId) -> Vec<NodeId> {
        self.target.others(leader)
    }

    /// Ends all connections.
    pub(crate) async fn close(&self) {
        self.target.close().await;
    }

    /// One repetition. An error means that its figures are worthless (there was an election, for example): repeat it.
    pub(crate) async fn repetition(
        &self,
        traffic: Traffic,
        load: Load,
        settings: &Settings,
        number: u64,
    ) -> Result<Repetition> {
        let leadership = self.leadership().await?;
        let meter = Rc::new(Meter::new()?);
        let (kind, most) = match load {
            Load::Closed { clients } => (Loop::Closed, clients),
            Load::Open { .. } => (Loop::Open, u32::MAX),
        };
        let workload = |lane: u32| {
            let seed = 1 + (number << 16) + u64::from(lane);
            let puts = self.target.workload(settings.keys, settings.value_size, seed)?;
            match traffic {
                Traffic::Writes | Traffic::Calls(_) => Ok(puts),
                Traffic::Reads { percent, consistency, .. } => self.target.reading(puts, percent, consistency),
            }
        };
        let nodes = match traffic {
            Traffic::Reads { at: Place::Followers, .. } => self.target.others(leadership.leader),
            _ => vec![leadership.leader],
        };
        ensure!(!nodes.is_empty(), "there is nobody to ask");
        let count = settings.connections.min(most).max(1);
        let mut lanes = match (traffic, kind) {
            (Traffic::Calls(call), Loop::Closed) => self.target.callers(call, count, &meter, workload).await?,
            (Traffic::Calls(_), Loop::Open) => bail!("the client is only called in a closed loop"),
            _ => self.target.connect(&nodes, kind, count, &meter, workload).await?,
        };
        let outcome = self.measure(&mut lanes, leadership, load, settings, &meter).await;
        drop(lanes);
        tokio::time::sleep(REST).await;
        outcome
    }

    /// Makes `count` connections to a node, the n-th of which sends what `workload(n)` makes.
    pub(crate) async fn connect(
        &self,
        node: NodeId,
        kind: Loop,
        count: u32,
        meter: &Rc<Meter>,
        workload: impl Fn(u32) -> Result<Workload>,
    ) -> Result<Lanes> {
        self.target.connect(&[node], kind, count, meter, workload).await
    }

    /// Completes at least `count` requests as fast as possible, and returns how many were done and how long that took.
    /// The load is a closed loop with this many connections and clients.
    pub(crate) async fn fill(
        &self,
        leader: NodeId,
        (connections, clients): (u32, u32),
        count: u64,
        workload: impl Fn(u32) -> Result<Workload>,
    ) -> Result<(u64, Duration)> {
        let meter = Rc::new(Meter::new()?);
        let mut lanes = self.connect(leader, Loop::Closed, connections, &meter, workload).await?;
        let begin = Instant::now();
        lanes.begin(clients);
        let filled = async {
            while meter.done() < count {
                tokio::time::sleep(LOOK).await;
            }
        };
        tokio::select! {
            () = filled => {}
            failure = lanes.failure() => return Err(failure.context("while the cluster is filled")),
        }
        let unanswered = lanes.drain_despite(LAST_WRITES_WITHIN, &meter).await;
        ensure!(unanswered == 0, "{unanswered} writes were not answered");
        Ok((meter.done(), begin.elapsed()))
    }

    /// Lets `clients` write in a closed loop for `duration`, each at least once, and waits for all answers.
    ///
    /// Unlike in a repetition, every write counts. So the figures hold even if a write takes longer than `duration`.
    pub(crate) async fn burst(
        &self,
        leader: NodeId,
        clients: u32,
        value_size: usize,
        duration: Duration,
    ) -> Result<Burst> {
        let meter = Rc::new(Meter::new()?);
        meter.set_measuring(true);
        let workload = |lane: u32| self.target.workload(BURST_KEYS, value_size, 1 + u64::from(lane));
        let mut lanes = self.connect(leader, Loop::Closed, clients.min(BURST_CONNECTIONS), &meter, workload).await?;
        let mut tasks = std::mem::take(&mut lanes.tasks);
        let begin = Instant::now();
        lanes.begin(clients);
        let written = async {
            // A gRPC request is in progress only after its task has run.
            tokio::time::sleep(duration.max(Duration::from_millis(1))).await;
            lanes.drain_despite(LAST_WRITES_WITHIN, &meter).await
        };
        let unanswered = tokio::select! {
            biased;
            failure = first_failure(&mut tasks) => return Err(failure),
            unanswered = written => unanswered,
        };
        ensure!(unanswered == 0, "{unanswered} writes were not answered");
        ensure!(meter.done() > 0, "not one write was done");
        let refused = meter::refusals(&meter.errors());
        Ok(Burst { done: meter.done(), refused, took: begin.elapsed(), latency: meter.latency() })
    }

    /// Gives so many keys a value. Followers may lack the last ones for a moment.
    pub(crate) async fn fill_keys(&self, keys: u64, value_size: usize) -> Result<()> {
        let leader = self.leadership().await?.leader;
        let workload = |_| Ok(self.target.workload(keys, value_size, 0)?.in_order());
        // A single connection leaves no key out.
        self.fill(leader, (1, FILL_CLIENTS), keys, workload).await.map(drop)
    }

    async fn measure(
        &self,
        lanes: &mut Lanes,
        leadership: Leadership,
        load: Load,
        settings: &Settings,
        meter: &Rc<Meter>,
    ) -> Result<Repetition> {
        let begin = Instant::now() + settings.warm_up();
        let window = begin..begin + settings.measured();
        match load {
            Load::Closed { clients } => lanes.begin(clients),
            Load::Open { rate } => lanes.pace(Schedule { rate, window: window.clone(), excess: Excess::Fail }, meter),
        }
        let Lanes { all, tasks } = lanes;
        let watched = async {
            tokio::time::sleep_until(window.start.into()).await;
            let before = self.look(leadership, meter, all).await?;
            meter.set_measuring(true);
            let (start, cpu, done) = (Instant::now(), self.cpu(), meter.done());
            tokio::time::sleep_until((start + settings.measured()).into()).await;
            meter.set_measuring(false);
            let (seconds, cpu) = (start.elapsed().as_secs_f64(), self.cpu().since(&cpu));
            let done = meter.done() - done;
            let after = self.look(leadership, meter, all).await?;
            let used = Used { seconds, cpu, done };
            Ok(self.judge(&before, &after, &used))
        };
        let mut repetition = tokio::select! {
            outcome = watched => outcome,
            // The pacer of an open loop may end without an error; a lane never does.
            failure = first_failure(tasks) => Err(failure),
        }?;
        let unanswered = lanes.drain(meter).await;
        if load_is_open(load) {
            meter.error("unanswered", unanswered);
        } else {
            ensure!(unanswered == 0, "{unanswered} requests were not answered within {} s", PATIENCE.as_secs());
        }
        repetition.latency = meter.latency();
        repetition.lateness = meter.lateness();
        repetition.errors = meter.errors();
        ensure!(repetition.operations > 0, "not one request was done");
        Ok(repetition)
    }

    fn cpu(&self) -> Cpu {
        Cpu::read(self.pids()).with_waiting(&self.waiting)
    }

    /// Reads all counters, and fails if there was an election since `expected`.
    async fn look(&self, expected: Leadership, meter: &Meter, lanes: &[Rc<dyn Line>]) -> Result<Look> {
        let done_before = meter.done();
        let Moment { leadership, counters } = self.target.look().await?;
        check(leadership, expected)?;
        let done_after = meter.done();
        let mut bytes = lanes.iter().map(|lane| lane.bytes());
        let client = bytes.try_fold((0, 0), |sum, lane| lane.map(|lane| (sum.0 + lane.0, sum.1 + lane.1)));
        Ok(Look { done: done_before.midpoint(done_after), counters, client })
    }

    fn judge(&self, before: &Look, after: &Look, used: &Used) -> Repetition {
        let &Used { seconds, cpu, done } = used;
        // Counters are read a moment before and after the measured time, so they are divided by the number of
        // operations between these two moments.
        let counted = (after.done - before.done).max(1) as f64;
        let counters = after.counters.since(&before.counters);
        let each = |count: Option<u64>| Some(count? as f64 / counted);
        let client = after.client.zip(before.client).map(|(now, then)| (now.0 - then.0, now.1 - then.1));
        let cpu_each = |micros: Option<f64>| Some(micros? / done.max(1) as f64);
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        let memory = Memory::read(self.pids());
        Repetition {
            operations: done,
            throughput: done as f64 / seconds,
            node_cpu: cpu_each(cpu.nodes),
            loader_cpu: cpu_each(cpu.loader),
            foreign_cpu: cpu.others().map(|micros| micros / (seconds * 1e6 * cores)),
            fsyncs: each(counters.syncs),
            log_bytes: each(counters.log_bytes),
            disk_bytes: each(counters.disk_bytes),
            // Nodes send to each other and to clients; what they send to clients is exactly what the clients receive.
            peer_bytes: each(counters.peer_bytes.or_else(|| Some(counters.udp_bytes?.saturating_sub(client?.1)))),
            client_bytes: each(client.map(|(sent, received)| sent + received)),
            udp_sends: each(counters.udp_sends),
            resident: memory.resident,
            anonymous: memory.anonymous,
            ..Repetition::default()
        }
    }
}

/// Counters at one moment.
struct Look {
    /// Requests done.
    done: u64,
    counters: Counters,
    /// Bytes that the clients have sent and received.
    client: Option<(u64, u64)>,
}

/// Length of the measured time, the CPU time used, and the requests done in it.
struct Used {
    seconds: f64,
    cpu: Cpu,
    done: u64,
}

fn check(found: Option<Leadership>, expected: Leadership) -> Result<()> {
    match found {
        Some(leadership) if leadership == expected => Ok(()),
        Some(leadership) => bail!("there was an election: {leadership} leads, after {expected}"),
        None => bail!("there was an election after {expected}"),
    }
}

fn load_is_open(load: Load) -> bool {
    matches!(load, Load::Open { .. })
}
