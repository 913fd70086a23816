//! More clients than the cluster can serve at once, for a long time: whether heartbeats still get through, so that
//! there is no election.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use raft_node::Stage as Part;
use raft_node::client::protocol::NodeStatus;

use super::outcome::{Better, Outcome, short};
use super::{Arena, Stage};
use crate::floors::Echoes;
use crate::lines::Loop;
use crate::meter::{Latency, Meter};
use crate::probe::Memory;
use crate::run::Bench;
use crate::workload::Workload;

const NODES: u64 = 3;
const CONNECTIONS: u32 = 4;
const KEYS: u64 = 10_000;
/// Interval between two lines of progress, and between two looks at the nodes' memory.
const LINE: Duration = Duration::from_secs(30);
/// Interval between two round trips of a bare datagram: that between two heartbeats.
const PAUSE: Duration = Duration::from_millis(100);

/// Loads the cluster with a closed loop of many clients for some minutes: elections, and the round trips of heartbeats meanwhile.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    /// For how long
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// Clients, which is requests under way
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=16_000))]
    clients: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = crate::args::value_size)]
    value_size: usize,
}

/// Results of the trial.
struct Found {
    seconds: f64,
    /// Why the load ended early, if it did: a leader that loses leadership closes its connections.
    lost: Option<String>,
    elections: u64,
    done: u64,
    latency: Latency,
    errors: BTreeMap<String, u64>,
    unanswered: u64,
    /// Number of round trips of a bare datagram, and their latency.
    echoes: (u64, Latency),
    /// Status in the end of the node that led in the beginning.
    leader: NodeStatus,
    /// Memory of all nodes in bytes, after each [`LINE`].
    resident: Vec<f64>,
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    ensure!(args.minutes > 0.0 && args.minutes <= 10_000.0, "--minutes must be more than 0 and at most 10000");
    Ok(report(args, &measure(args).await?))
}

async fn measure(args: &Args) -> Result<Found> {
    let (mut arena, before) = Arena::open(&args.stage, &args.stage.dir, NODES, "[metrics]\ntimings = true\n").await?;
    let bench = Bench::new(arena.nodes.description(), arena.nodes.tls())?;
    let meter = Rc::new(Meter::new()?);
    let workload = |lane: u32| Workload::new(KEYS, args.value_size, u64::from(lane));
    let mut lanes = bench.connect(before.leader, Loop::Closed, CONNECTIONS, &meter, workload).await?;
    let (begin, end) = (Instant::now(), Instant::now() + Duration::from_secs_f64(args.minutes * 60.0));
    lanes.begin(args.clients);
    meter.set_measuring(true);
    let echoes = Echoes::begin(PAUSE)?;
    let mut resident = Vec::new();
    let loaded = async {
        while Instant::now() < end {
            tokio::time::sleep(LINE.min(end.saturating_duration_since(Instant::now()))).await;
            arena.nodes.check()?;
            resident.extend(Memory::read(&arena.nodes.pids()).resident.map(|bytes| bytes as f64));
            let seconds = begin.elapsed().as_secs_f64();
            eprintln!("saturation: {seconds:.0} s, {:.0} op/s", meter.done() as f64 / seconds);
        }
        anyhow::Ok(())
    };
    let lost = tokio::select! {
        ended = loaded => ended.map(|()| None)?,
        failure = lanes.failure() => Some(format!("{failure:#}")),
    };
    meter.set_measuring(false);
    let (seconds, done) = (begin.elapsed().as_secs_f64(), meter.done());
    let echoes = echoes.end()?;
    let unanswered = lanes.drain(&meter).await;
    drop(lanes);
    let elections = arena.elections_since(before, lost.is_some()).await?;
    let leader = arena.observer.status_of(before.leader).await.context("the leader does not answer")?;
    bench.close().await;
    arena.close().await;
    let (latency, errors) = (meter.latency(), meter.errors());
    Ok(Found { seconds, lost, elections, done, latency, errors, unanswered, echoes, leader, resident })
}

fn report(args: &Args, found: &Found) -> Outcome {
    let Found { seconds, done, latency, leader, echoes: (times, echo), .. } = found;
    let mut outcome = Outcome::new("saturation", &args.stage.dir, &["what", "times", "p50 ms", "p99 ms", "max ms"]);
    outcome.setting("clients", args.clients.to_string());
    outcome.setting("value bytes", args.value_size.to_string());
    let minutes = if found.lost.is_some() { format!("{:.1}", seconds / 60.0) } else { args.minutes.to_string() };
    outcome.setting("minutes", minutes);
    let millis = |one: &Latency| [one.p50, one.p99, one.max].map(|micros| Some(micros / 1e3));
    tell(&mut outcome, "writes", *done, millis(latency));
    tell_part(&mut outcome, "heartbeats, there and back", leader, Part::Heartbeat);
    tell(&mut outcome, "a bare datagram, there and back", *times, millis(echo));
    tell_part(&mut outcome, "syncs of the leader's log", leader, Part::WriterSynced);
    let rate = *done as f64 / seconds;
    outcome.note(format!("{rate:.0} writes a second; {} counted as busy, and sent again", busy(&found.errors)));
    outcome.note("bare datagram: between two threads of the load generator that do nothing else, under the same load: as fast as two threads get a processor");
    if let ([first, ..], [.., last]) = (&found.resident[..], &found.resident[..]) {
        let most = found.resident.iter().copied().fold(0.0, f64::max);
        let [first, last, most] = [*first, *last, most].map(|bytes| bytes / 1e6);
        outcome.note(format!(
            "memory of all nodes, looked at every {} s: {first:.0} MB at first, {last:.0} MB in the end, {most:.0} MB at most",
            LINE.as_secs()
        ));
        outcome.course("resident_bytes", found.resident.iter().copied());
    }
    let p99 = figure(leader, Part::Heartbeat, "p99_ns").map_or(f64::NAN, |nanos| nanos as f64 / 1e6);
    outcome.at_most("p99 of a heartbeat's round trip", "ms", p99, 5.0).because(cause(p99, echo.p99 / 1e3));
    let elections = outcome.never("elections", found.elections);
    if let Some(why) = &found.lost {
        elections.because(why);
        // The outcome of writes in flight is unknown, which breaks no promise.
        let unanswered = found.unanswered;
        outcome.note(format!(
            "the load ended with the leadership, after {seconds:.1} s: all figures are until then; {unanswered} writes were under way"
        ));
    } else {
        outcome.never("writes without an answer", found.unanswered);
    }
    outcome.samples("op_per_second", Better::More, [rate]);
    outcome
}

/// Adds a row to the table, and its values to the file: p50, p99 and maximum, in ms.
fn tell(outcome: &mut Outcome, what: &str, times: u64, millis: [Option<f64>; 3]) {
    for (figure, value) in ["p50", "p99", "max"].into_iter().zip(millis) {
        outcome.samples(format!("{what}, {figure} ms"), Better::Less, value);
    }
    let cells = millis.map(|value| value.map_or("-".to_owned(), short));
    outcome.row([vec![what.to_owned(), times.to_string()], cells.to_vec()].concat());
}

fn tell_part(outcome: &mut Outcome, what: &str, status: &NodeStatus, part: Part) {
    let millis = ["p50_ns", "p99_ns", "max_ns"].map(|name| Some(figure(status, part, name)? as f64 / 1e6));
    tell(outcome, what, figure(status, part, "count").unwrap_or(0), millis);
}

/// Reason for slow heartbeats, from their p99 and that of a bare datagram, both in ms. Waiting for a processor is only
/// blamed if it is most of it.
fn cause(heartbeat: f64, bare: f64) -> String {
    let (heartbeat, bare, is_most) = (short(heartbeat), short(bare), bare * 2.0 >= heartbeat);
    if is_most {
        format!(
            "a bare datagram, whose two threads do nothing else, took {bare} ms (p99) under the same load: so long they wait for a processor"
        )
    } else {
        format!(
            "of the {heartbeat} ms a bare datagram took {bare} (p99) under the same load, whose two threads do nothing else; the rest is the nodes' own"
        )
    }
}

fn busy(errors: &BTreeMap<String, u64>) -> u64 {
    errors.get("busy").copied().unwrap_or(0)
}

/// A figure of the timings that a node has measured for a part of its work.
fn figure(status: &NodeStatus, part: Part, what: &str) -> Option<u64> {
    status.metrics.get(&format!("timings.{}.{what}", part.name())).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(elections: u64, lost: Option<String>) -> Found {
        let mut leader = NodeStatus::default();
        leader.metrics.insert(format!("timings.{}.p99_ns", Part::Heartbeat.name()), 12_000_000);
        let (errors, latency) = (BTreeMap::new(), Latency::default());
        let echoes = (9, Latency { p99: 7000.0, ..latency });
        let resident = vec![1e8, 3e8, 2e8];
        Found { seconds: 2.0, lost, elections, done: 100, latency, errors, unanswered: 8, echoes, leader, resident }
    }

    #[test]
    fn an_election_leaves_figures_and_fails() {
        let stage = Stage::nowhere();
        let args = Args { stage, minutes: 10.0, clients: 8, value_size: 256 };
        let outcome = report(&args, &found(1, Some("leadership was lost".into())));
        let text = outcome.render();
        assert!(
            text.contains("MISSED: elections: 1, should be at most 0: leadership was lost")
                && text.contains("after 2.0 s: all figures"),
            "{text}"
        );
        assert!(text.contains("12 ms, should be at most 5 ms: a bare datagram"), "{text}");
        assert!(text.contains("100 MB at first, 200 MB in the end, 300 MB at most"), "{text}");
        let samples = &serde_json::to_value(&outcome).unwrap()["samples"];
        assert_eq!(samples["heartbeats, there and back, p99 ms"], serde_json::json!([12.0]));
        assert_eq!(samples["a bare datagram, there and back, p99 ms"], serde_json::json!([7.0]));
        assert!(outcome.verdict().unwrap_err().to_string().ends_with("did: elections"));
        let mut found = found(0, None);
        found.leader.metrics.clear();
        let text = report(&args, &found).render();
        assert!(text.contains("MISSED: writes without an answer: 8"), "{text}");
        assert!(text.contains("UNKNOWN: p99 of a heartbeat's round trip: no figure"), "{text}");
    }

    #[test]
    fn waiting_for_a_processor_is_blamed_only_where_it_is_most() {
        assert!(cause(12.0, 6.0).ends_with("wait for a processor"));
        assert!(cause(12.0, 5.0).starts_with("of the 12 ms a bare datagram took 5 (p99)"));
    }
}
