//! Hundreds of programs, each with a client of its own: what it costs that they connect, stay, and follow the leader.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use raft_node::client::protocol::NodeStatus;
use raft_node::client::{Client, Error};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;
use xtask_cluster::flags::FleetArgs;

use super::outcome::{Outcome, Quantiles, millis};
use super::{Arena, Stage};
use crate::probe::{Cpu, Memory};
use crate::table::shown;

const NODES: u64 = 3;
const VALUE: [u8; 256] = [b'v'; 256];
/// How long the clients are idle, and how long they take for a write each when nothing happens.
const CALM: Duration = Duration::from_secs(3);
/// After a change of the leader, each client writes within this time.
const SOON: Duration = Duration::from_millis(100);
/// Pause between two writes of the [`Bystander`].
const BYSTANDER_PAUSE: Duration = Duration::from_millis(10);
/// Files that this program needs besides a socket for each client.
const OTHER_FILES: u64 = 100;

/// What happens to the clients, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Start,
    Idle,
    Seldom,
    Kill,
    Transfer,
}

impl Event {
    const ALL: [Event; 5] = [Event::Start, Event::Idle, Event::Seldom, Event::Kill, Event::Transfer];

    fn name(self) -> &'static str {
        match self {
            Event::Start => "all start at once",
            Event::Idle => "idle for 3 s",
            Event::Seldom => "a write each, in 3 s",
            Event::Kill => "the leader is killed",
            Event::Transfer => "leadership is transferred",
        }
    }

    /// Elections that it takes.
    fn elections(self) -> u64 {
        u64::from(matches!(self, Event::Kill | Event::Transfer))
    }
}

/// What was measured during one event.
#[derive(Debug, Default)]
struct Found {
    /// Milliseconds that each acknowledged write took.
    writes: Vec<f64>,
    /// Errors of the other writes.
    failures: Vec<String>,
    /// Milliseconds that the bystander's longest write took.
    bystander: Option<f64>,
    cpu: Cpu,
    elections: u64,
    /// Connections that the nodes refused, or whose handshake failed.
    refused: u64,
    /// Connections of clients to all nodes, afterwards.
    connections: u64,
    /// Bytes of the nodes' memory afterwards, beyond what they had before there were clients.
    memory: Option<u64>,
}

pub(super) async fn run(args: &FleetArgs) -> Result<Outcome> {
    allow_files(args.clients.iter().copied().max().map_or(0, u64::from) + OTHER_FILES)?;
    let mut found: Vec<(u32, Vec<Vec<Found>>)> = args.clients.iter().map(|&clients| (clients, Vec::new())).collect();
    for round in 1..=args.repetitions {
        for (at, (clients, found)) in found.iter_mut().enumerate() {
            eprintln!("fleet: {clients} clients, {round} of {}", args.repetitions);
            let name = format!("{round}-{at}");
            found.push(measure(&args.stage, &name, *clients).await.with_context(|| format!("{clients} clients"))?);
        }
    }
    Ok(report(args, &found))
}

/// Raises the limit of open files, which is often 1024, as far as the system allows.
fn allow_files(needed: u64) -> Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_some_and(|current| current < needed) {
        ensure!(maximum.is_none_or(|most| most >= needed), "{needed} open files are not allowed: use fewer --clients");
        setrlimit(Resource::Nofile, Rlimit { current: Some(needed), maximum }).context("the limit of open files")?;
    }
    Ok(())
}

/// All events, with a new cluster in the folder `name`.
async fn measure(stage: &Stage, name: &str, clients: u32) -> Result<Vec<Found>> {
    // All have the same certificate, which gets only a part of a node's connections.
    let settings = format!("[limits]\nmax_client_connections = {}\n", (2 * clients).max(1024));
    let dir = stage.dir.join(name);
    let (mut arena, _) = Arena::open(stage, &dir, NODES, &settings).await?;
    let (bystander, operator) = (Bystander::start(&arena).await?, arena.nodes.client(|_| {})?);
    let fleet = (0..clients).map(|_| arena.nodes.client(|_| {})).collect::<Result<Vec<_>>>()?;
    let memory = |arena: &Arena| Memory::read(&arena.nodes.pids()).anonymous;
    let (bare, mut killed, mut all) = (memory(&arena), None, Vec::new());
    for event in Event::ALL {
        let (before, earlier) = (arena.settled().await?, arena.observer.status().await?);
        if event == Event::Kill {
            arena.nodes.kill(before.leader).await?;
            killed = Some(before.leader);
        }
        let cpu = Cpu::read(&arena.nodes.pids());
        let mut found = match event {
            Event::Start => bystander.beside(wave(&fleet, Duration::ZERO)).await?,
            Event::Idle => {
                tokio::time::sleep(CALM).await;
                Found::default()
            }
            Event::Seldom => wave(&fleet, CALM).await?,
            Event::Kill => bystander.beside(wave(&fleet, SOON)).await?,
            Event::Transfer => {
                // To the node that was restarted, as in an upgrade: few clients have a connection to it.
                operator.transfer_leadership(killed).await?;
                bystander.beside(wave(&fleet, SOON)).await?
            }
        };
        found.cpu = Cpu::read(&arena.nodes.pids()).since(&cpu);
        if event == Event::Kill {
            arena.nodes.spawn(before.leader, false)?;
        }
        found.elections = arena.settled().await?.term.saturating_sub(before.term);
        for (now, earlier) in arena.observer.status().await?.values().zip(earlier.values()) {
            found.connections += metric(now, "net.clients_connected")?;
            // The node that was killed was down during the wave.
            if event != Event::Kill || now.node != before.leader {
                found.refused += metric(now, "net.rejected")?.saturating_sub(metric(earlier, "net.rejected")?);
            }
        }
        found.memory = memory(&arena).zip(bare).map(|(now, bare)| now.saturating_sub(bare));
        all.push(found);
    }
    arena.close().await;
    if !stage.keep {
        super::remove(&dir)?;
    }
    Ok(all)
}

fn metric(node: &NodeStatus, name: &str) -> Result<u64> {
    node.metrics.get(name).copied().with_context(|| format!("node {} does not report {name}", node.node))
}

/// Each client makes one write, at a random moment within `spread`.
async fn wave(fleet: &[Client], spread: Duration) -> Result<Found> {
    let (start, mut writes) = (Instant::now(), JoinSet::new());
    for (number, client) in fleet.iter().cloned().enumerate() {
        let due = start + spread.mul_f64(rand::random());
        writes.spawn(async move {
            tokio::time::sleep_until(due).await;
            // From when it was due: a client that gets its turn late has waited, too.
            client.put(&number.to_be_bytes(), &VALUE).await.map(|_| millis(due.elapsed()))
        });
    }
    let mut found = Found::default();
    while let Some(write) = writes.join_next().await {
        match write? {
            Ok(took) => found.writes.push(took),
            Err(error @ (Error::Timeout { .. } | Error::OutcomeUnknown { .. })) => {
                found.failures.push(error.to_string());
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(found)
}

/// A client that is there before the others. It has a thread of its own, so that only the nodes can hold it up.
struct Bystander {
    client: Client,
    runtime: Handle,
    /// The thread ends when this is dropped.
    _alive: oneshot::Sender<()>,
}

impl Bystander {
    async fn start(arena: &Arena) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (handle, (alive, dropped)) = (runtime.handle().clone(), oneshot::channel());
        std::thread::spawn(move || runtime.block_on(dropped));
        let client = {
            let _there = handle.enter();
            arena.nodes.client(|_| {})?
        };
        let first = client.clone();
        handle.spawn(async move { first.put(b"bystander", &VALUE).await }).await??;
        Ok(Bystander { client, runtime: handle, _alive: alive })
    }

    /// Writes until the wave is over.
    async fn beside(&self, wave: impl Future<Output = Result<Found>>) -> Result<Found> {
        let (client, (over, is_over)) = (self.client.clone(), oneshot::channel::<()>());
        let writes = self.runtime.spawn(async move {
            let (mut longest, mut failures) = (Duration::ZERO, Vec::new());
            while !over.is_closed() {
                let begin = Instant::now();
                failures.extend(client.put(b"bystander", &VALUE).await.err().map(|error| error.to_string()));
                longest = longest.max(begin.elapsed());
                tokio::time::sleep(BYSTANDER_PAUSE).await;
            }
            (longest, failures)
        });
        let mut found = wave.await?;
        drop(is_over);
        let (longest, failures) = writes.await?;
        found.bystander = Some(millis(longest));
        found.failures.extend(failures);
        Ok(found)
    }
}

/// `found` has the repetitions for each number of clients, each with all events.
fn report(args: &FleetArgs, found: &[(u32, Vec<Vec<Found>>)]) -> Outcome {
    let header = [
        "clients",
        "what happens",
        "p50 ms",
        "p99 ms",
        "max ms",
        "bystander ms",
        "nodes' CPU ms",
        "clients' CPU ms",
        "refused",
        "connections",
        "nodes' MiB",
        "extra elections",
        "failed",
    ];
    let mut outcome = Outcome::new("fleet", &args.stage.dir, &header);
    outcome.setting("nodes", NODES);
    outcome.setting("value bytes", VALUE.len());
    outcome.setting("repetitions", args.repetitions);
    for (clients, repetitions) in found {
        for (at, event) in Event::ALL.into_iter().enumerate() {
            let all: Vec<&Found> = repetitions.iter().map(|events| &events[at]).collect();
            add_row(&mut outcome, *clients, event, &all);
        }
        let failures: Vec<&String> = repetitions.iter().flatten().flat_map(|found| &found.failures).collect();
        failures.iter().take(2).for_each(|why| outcome.note(format!("failed, with {clients} clients: {why}")));
    }
    outcome.note("p50, p99, max: of the acknowledged writes of all repetitions. Elections and failures are sums, all other figures medians");
    outcome.note("bystander: the longest write of one more client, which was there first and writes every 10 ms. It has a thread of its own; all others share one");
    outcome.note(
        "refused: connections, with handshakes that were broken off. Connections: of clients to all nodes, afterwards. MiB: what the nodes have taken since before the start",
    );
    outcome
}

fn add_row(outcome: &mut Outcome, clients: u32, event: Event, all: &[&Found]) {
    let writes: Vec<f64> = all.iter().flat_map(|found| &found.writes).copied().collect();
    let times = if writes.is_empty() { ["-"; 3].map(String::from) } else { Quantiles::of(writes).cells() };
    let median = |figure: fn(&Found) -> Option<f64>| {
        let values: Option<Vec<f64>> = all.iter().map(|found| figure(found)).collect();
        shown(values.map(|values| Quantiles::of(values).at(0.5)), 0)
    };
    let medians = [
        median(|found| found.bystander),
        median(|found| Some(found.cpu.nodes? / 1e3)),
        median(|found| Some(found.cpu.loader? / 1e3)),
        median(|found| Some(found.refused as f64)),
        median(|found| Some(found.connections as f64)),
        median(|found| Some(found.memory? as f64 / f64::from(1 << 20))),
    ];
    let elections: u64 = all.iter().map(|found| found.elections.saturating_sub(event.elections())).sum();
    let failed: usize = all.iter().map(|found| found.failures.len()).sum();
    let (what, sums) = ([clients.to_string(), event.name().to_owned()], [elections.to_string(), failed.to_string()]);
    outcome.row(what.into_iter().chain(times).chain(medians).chain(sums).collect());
    let name = |figure| format!("{clients} clients, {}, {figure}", event.name());
    let longest = all.iter().filter_map(|found| found.writes.iter().copied().reduce(f64::max));
    outcome.samples.add(name("longest write ms"), longest);
    outcome.samples.add(name("nodes' CPU us"), all.iter().filter_map(|found| found.cpu.nodes));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_and_elections_that_were_not_needed_show() {
        let args = FleetArgs { stage: crate::trials::nowhere(), clients: vec![2], repetitions: 1 };
        let found = |event| match event {
            Event::Kill => {
                Found { writes: vec![500.0], failures: vec!["late".into()], elections: 3, ..Found::default() }
            }
            _ => Found { elections: event.elections(), ..Found::default() },
        };
        let text = report(&args, &[(2, vec![Event::ALL.map(found).into()])]).render();
        let cells = |event: Event| {
            let row = text.lines().find(|line| line.contains(event.name())).unwrap();
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            [cells[5], cells[12], cells[13]]
        };
        assert_eq!((cells(Event::Kill), cells(Event::Transfer)), (["500", "2", "1"], ["-", "0", "0"]), "{text}");
        assert!(text.contains("failed, with 2 clients: late"), "{text}");
    }
}
