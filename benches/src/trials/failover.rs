//! The leader is killed or paused, again and again: how long nobody's writes are acknowledged.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use raft_core::NodeId;

use super::outcome::{Better, Outcome, Quantiles, millis, short};
use super::writers::{Writers, longest_write};
use super::{Arena, SETTLED_WITHIN, Stage, Timeline};

/// Longest pause before the next kill, in milliseconds. It is random, so that kills do not always meet the same moment
/// between two heartbeats.
const REST_MILLIS: u64 = 300;

/// Kills the leader (kill -9) again and again: time to the next acknowledged write.
///
/// Some clients write all the time; like any program with this client they look for the next leader by themselves, and repeat what got no reply. The time counts
/// from the kill to the first acknowledgement of a write that began when the process was gone. Then the dead node is started again and catches up before the next one is killed.
/// With `--mode pause` the leader only stands still (SIGSTOP) until others have written: it keeps its connections, and believes that it leads when it wakes.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    /// Number of times, with each setting of the timeouts
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    kills: u32,
    /// What happens to the leader
    #[arg(long, value_enum, default_value = "kill")]
    mode: Mode,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=9))]
    nodes: u64,
    /// Clients that write
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 256, value_parser = crate::args::value_size)]
    value_size: usize,
    /// Timeouts of the nodes
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["default", "lan"])]
    timeouts: Vec<Timeouts>,
}

/// What happens to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Mode {
    /// Its process is killed
    Kill,
    /// Its process stands still for a while
    Pause,
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Mode::Kill => "kill -9",
            Mode::Pause => "pause",
        }
    }
}

/// Timeouts of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Timeouts {
    /// The defaults of a node
    Default,
    /// 50 ms between heartbeats, elections after 150 to 300 ms; clients give up a silent node after 150 ms
    Lan,
}

impl Timeouts {
    fn settings(self) -> &'static str {
        match self {
            Timeouts::Default => "",
            Timeouts::Lan => "[raft]\nelection_timeout_ms = 150\nheartbeat_interval_ms = 50\n",
        }
    }

    /// The shortest time after which a follower that hears nothing stands for election; the longest is twice that.
    fn election(self) -> Duration {
        match self {
            Timeouts::Default => raft_core::Config::new(NodeId(1), 0).election_timeout,
            Timeouts::Lan => Duration::from_millis(150),
        }
    }

    /// After how long a client gives up a node of which it hears nothing: in a LAN it need not wait longer than the nodes do.
    fn silence(self, usual: Duration) -> Duration {
        match self {
            Timeouts::Default => usual,
            Timeouts::Lan => Duration::from_millis(150),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Timeouts::Default => "default",
            Timeouts::Lan => "lan",
        }
    }

    /// What p50 and p99 should be at most, in milliseconds.
    fn targets(self) -> (f64, f64) {
        match self {
            Timeouts::Default => (600.0, 1500.0),
            Timeouts::Lan => (350.0, 700.0),
        }
    }
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    let Args { stage, kills, mode, nodes, clients, value_size, timeouts } = args;
    let header = ["timeouts", "times", "min ms", "p50 ms", "p99 ms", "max ms", "longest write ms", "failed writes"];
    let mut outcome = Outcome::new("failover", &stage.dir, &header);
    outcome.setting("the leader's fate", mode.name());
    if *mode == Mode::Pause {
        outcome.variant("pause");
    }
    outcome.setting("times", kills.to_string());
    outcome.setting("nodes", nodes.to_string());
    outcome.setting("clients", clients.to_string());
    outcome.setting("value bytes", value_size.to_string());
    for &timeouts in timeouts {
        let name = timeouts.name();
        let found = measure(args, timeouts).await.with_context(|| format!("timeouts {name}"))?;
        let why = found.why(timeouts);
        let Found { gaps, longest, failures, timeline, .. } = found;
        outcome.timeline(timeline);
        let quantiles = Quantiles::of(gaps.iter().copied().map(millis));
        let [p50, p99, max] = quantiles.cells();
        let (least, longest) = (short(quantiles.at(0.0)), short(millis(longest)));
        outcome.row(vec![name.into(), kills.to_string(), least, p50, p99, max, longest, failures.len().to_string()]);
        let (p50, p99) = timeouts.targets();
        outcome
            .at_most(format!("{name}: p50 of the time to the next write"), "ms", quantiles.at(0.5), p50)
            .because(&*why);
        outcome
            .at_most(format!("{name}: p99 of the time to the next write"), "ms", quantiles.at(0.99), p99)
            .because(why);
        outcome.never(format!("{name}: failed writes"), failures.len() as u64);
        failures.iter().take(3).for_each(|why| outcome.note(format!("failed: {why}")));
        outcome.samples(format!("{name}_ms"), Better::Less, gaps.into_iter().map(millis));
    }
    outcome.note("timeouts: `default` are those of a node that is told nothing; `lan` are heartbeats every 50 ms, elections after 150 to 300 ms, and clients that give up a silent node after 150 ms");
    outcome.note("longest write: of any client, over all times; it includes finding the next leader");
    Ok(outcome)
}

/// Results with one setting of the timeouts.
struct Found {
    /// The time without an acknowledged write after each kill.
    gaps: Vec<Duration>,
    /// Elections after each kill.
    elections: Vec<u64>,
    /// Latency of the slowest write.
    longest: Duration,
    /// Errors of writes that failed.
    failures: Vec<String>,
    timeline: Timeline,
}

impl Found {
    /// Reason for long gaps, as far as terms and timeouts show it.
    fn why(&self, timeouts: Timeouts) -> String {
        let least = timeouts.election().as_millis();
        let again = self.elections.iter().filter(|elections| **elections > 1).count();
        let once = self.gaps.iter().zip(&self.elections).filter(|(_, elections)| **elections <= 1);
        let once = Quantiles::of(once.map(|(gap, _)| millis(*gap)));
        format!(
            "a follower stands for election after {least} to {} ms of silence, as it draws; {again} of {} times it took more than one election, and otherwise {} ms (p50) to {} ms (max)",
            least * 2,
            self.gaps.len(),
            short(once.at(0.5)),
            short(once.at(1.0))
        )
    }
}

async fn measure(args: &Args, timeouts: Timeouts) -> Result<Found> {
    let dir = args.stage.dir.join(timeouts.name());
    let (mut arena, _) = Arena::open(&args.stage, &dir, args.nodes, timeouts.settings()).await?;
    let writers = Writers::start_with(&arena.nodes, args.clients as usize, args.value_size, |config| {
        config.silence_timeout = timeouts.silence(config.silence_timeout);
    })?;
    let (mut kills, mut elections, mut longest, begin) = (Vec::new(), Vec::new(), Duration::ZERO, Instant::now());
    for number in 1..=args.kills {
        let before = arena.settled().await?;
        tokio::time::sleep(Duration::from_millis(rand::random_range(0..REST_MILLIS))).await;
        let killed = Instant::now();
        match args.mode {
            Mode::Kill => arena.nodes.kill(before.leader).await?,
            Mode::Pause => arena.nodes.pause(before.leader)?,
        }
        let ack = writers.next_ack(Instant::now(), SETTLED_WITHIN).await?;
        let gap = ack.end - killed;
        match args.mode {
            Mode::Kill => arena.nodes.spawn(before.leader, false)?,
            Mode::Pause => arena.nodes.resume(before.leader)?,
        }
        let after = arena.settled().await?;
        ensure!(after.term > before.term, "the leader was gone, and there was no election: {after} after {before}");
        longest = longest.max(longest_write(&writers.acks_since(killed)));
        if number % 10 == 0 || number == args.kills {
            eprintln!("failover: {number} of {}, timeouts {}", args.kills, timeouts.name());
        }
        kills.push((killed, gap));
        elections.push(after.term - before.term);
    }
    let title = format!("{} of the leader, {} timeouts, {} times", args.mode.name(), timeouts.name(), args.kills);
    let timeline = Timeline::of(title, &kills, &writers.acks_since(begin));
    let failures = writers.stop().await;
    arena.close().await;
    let gaps = kills.into_iter().map(|(_, gap)| gap).collect();
    Ok(Found { gaps, elections, longest, failures, timeline })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elections_that_came_to_nothing_are_a_reason() {
        let gaps = [500, 1900, 700].map(Duration::from_millis).to_vec();
        let (longest, failures, timeline) = (Duration::ZERO, Vec::new(), Timeline::default());
        let why = Found { gaps, elections: vec![1, 3, 1], longest, failures, timeline }.why(Timeouts::Lan);
        assert!(why.contains("after 150 to 300 ms of silence") && why.contains("1 of 3 times"), "{why}");
        assert!(why.ends_with("500 ms (p50) to 700 ms (max)"), "{why}");
    }
}
