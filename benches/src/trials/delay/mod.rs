//! Nodes that are far apart: the loads that a long or lossy link limits, in turn with other clusters.

mod report;
mod side;

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use self::report::Column;
use self::side::{MB, MISSED, Side};
use super::Stage;
use super::outcome::Outcome;
use super::rival::Rival;
use crate::network::{Delay, Network};
use crate::peers::etcd;
use crate::report::ETCD;
use crate::table::short;

const SMALL: usize = 256;
const MANY: u32 = 64;
/// Load before each measurement, in which the congestion windows between the nodes grow.
const WARM_UP: Duration = Duration::from_secs(2);

/// Measures writes over a delayed link between the nodes, and a follower that catches up over it.
///
/// The loads are a lone small put, many puts of 8 KiB, and a lone put of 1 MB. Without loss and with at least three
/// nodes, a follower then misses 32 MB. All clusters have their default settings, and clients write at the leader.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) stage: Stage,
    #[command(flatten)]
    delay: Delay,
    /// Another cluster to measure in turn: `etcd`, or a `raft-node` program as NAME=FILE. May be given several times
    #[arg(long, value_name = "WHAT", value_parser = Rival::parse)]
    against: Vec<Rival>,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(2..=9))]
    nodes: u64,
    /// Instead of the usual loads, puts by these numbers of clients [with --value-size: 1,64]
    #[arg(long, value_delimiter = ',', value_name = "N,N,...", value_parser = clap::value_parser!(u32).range(1..=16_000))]
    clients: Vec<u32>,
    /// Instead of the usual loads, puts of so many bytes [with --clients: 256]
    #[arg(long, value_parser = crate::args::value_size)]
    value_size: Option<usize>,
    /// Fewer and shorter rounds
    #[arg(long)]
    quick: bool,
    /// Seconds for which each round measures a load [default: 3; with --quick: 1.5]
    #[arg(long, value_parser = crate::args::positive)]
    seconds: Option<f64>,
    /// Rounds [default: 3; with --quick: 2]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    repetitions: Option<u32>,
}

/// A row of the table.
#[derive(Clone, Copy)]
enum Load {
    /// Its figure is the median latency for one client, and the rate for several.
    Puts {
        clients: u32,
        bytes: usize,
    },
    CatchUp,
}

impl Load {
    /// With the unit of its figure.
    fn name(self) -> String {
        let size = |bytes: usize| match bytes {
            MB => "1 MB".to_owned(),
            1024.. if bytes.is_multiple_of(1024) => format!("{} KiB", bytes / 1024),
            _ => format!("{bytes} B"),
        };
        match self {
            Load::Puts { clients: 1, bytes } => format!("a lone put of {}, ms", size(bytes)),
            Load::Puts { clients, bytes } => format!("puts of {}, {clients} clients, op/s", size(bytes)),
            Load::CatchUp => format!("a follower catches up on {MISSED} MB, s"),
        }
    }

    /// Returns the figure of one round, and adds to the `refused` writes.
    async fn measure(self, side: &mut Side, duration: Duration, refused: &mut u64) -> Result<f64> {
        let Load::Puts { clients, bytes } = self else { return Ok(side.catch_up().await?.as_secs_f64()) };
        let leader = side.bench.leadership().await?.leader;
        *refused += side.bench.burst(leader, clients, bytes, WARM_UP).await?.refused;
        let burst = side.bench.burst(leader, clients, bytes, duration).await?;
        *refused += burst.refused;
        Ok(if clients == 1 { burst.latency.p50 / 1e3 } else { burst.done as f64 / burst.took.as_secs_f64() })
    }
}

impl Args {
    /// Makes the link, as [`Delay::enter`] does.
    pub(super) fn enter(&self) -> Result<()> {
        ensure!(self.delay.network() == Network::Delayed, "this trial needs --delay or --loss");
        if self.against.contains(&Rival::Etcd) {
            // No mirror can be reached from inside the namespace.
            etcd::program(None)?;
        }
        self.delay.enter()
    }

    fn loads(&self) -> Vec<Load> {
        if !self.clients.is_empty() || self.value_size.is_some() {
            let clients = if self.clients.is_empty() { &[1, MANY][..] } else { &self.clients };
            let bytes = self.value_size.unwrap_or(SMALL);
            return clients.iter().map(|&clients| Load::Puts { clients, bytes }).collect();
        }
        let mut loads = vec![
            Load::Puts { clients: 1, bytes: SMALL },
            Load::Puts { clients: MANY, bytes: 8 << 10 },
            Load::Puts { clients: 1, bytes: MB },
        ];
        // With loss it would take many minutes, and two nodes cannot write without their follower.
        if !self.delay.is_lossy() && self.nodes >= 3 {
            loads.push(Load::CatchUp);
        }
        loads
    }

    /// Starts our cluster and those of the rivals, and names them.
    async fn start(&self) -> Result<Vec<(String, Side)>> {
        let ours = Side::raft(&self.stage, &self.stage.dir.join("ours"), self.nodes).await;
        let mut all = vec![("ours".to_owned(), ours.context("our cluster does not start over this link")?)];
        for (number, rival) in (1..).zip(&self.against) {
            let dir = self.stage.dir.join(format!("against-{number}"));
            let (name, side) = match rival {
                Rival::Etcd => (ETCD, Side::etcd(&dir, self.nodes)),
                Rival::Build { name, program } => {
                    let stage = Stage { program: program.clone(), ..self.stage.clone() };
                    (name.as_str(), Side::raft(&stage, &dir, self.nodes).await)
                }
            };
            all.push((name.to_owned(), side.with_context(|| format!("{name} does not start over this link"))?));
        }
        Ok(all)
    }
}

pub(super) async fn run(args: &Args) -> Result<Outcome> {
    let seconds = args.seconds.unwrap_or(if args.quick { 1.5 } else { 3.0 });
    let rounds = args.repetitions.unwrap_or(if args.quick { 2 } else { 3 });
    let loads = args.loads();
    let mut clusters = Vec::new();
    for (name, side) in args.start().await? {
        let first_term = side.bench.leadership().await.with_context(|| name.clone())?.term;
        let figures = loads.iter().map(|_| Vec::new()).collect();
        clusters.push((side, first_term, Column { name, figures, refused: 0, elections: Ok(0) }));
    }
    let mut order: Vec<usize> = (0..clusters.len()).collect();
    for round in 1..=rounds {
        for (at, load) in loads.iter().enumerate() {
            for &cluster in &order {
                let (side, _, column) = &mut clusters[cluster];
                let figure = load.measure(side, Duration::from_secs_f64(seconds), &mut column.refused).await;
                let shown = figure.as_ref().map_or_else(|error| format!("FAILED: {error:#}"), |figure| short(*figure));
                eprintln!("delay: round {round} of {rounds}, {}: {}: {shown}", column.name, load.name());
                column.figures[at].push(figure);
            }
        }
        order.reverse();
    }
    let (mut columns, mut about) = (Vec::new(), Vec::new());
    for (side, first_term, column) in clusters {
        let elections = side.bench.leadership().await.map(|now| now.term.saturating_sub(first_term));
        columns.push(Column { elections, ..column });
        about.extend(side.about());
        side.close().await;
    }
    let names: Vec<String> = loads.into_iter().map(Load::name).collect();
    let mut outcome = report::outcome(&args.stage.dir, &names, &columns[0], &columns[1..]);
    outcome.setting("link", args.delay.description().unwrap_or_default());
    outcome.setting("nodes", args.nodes);
    outcome.setting("rounds", format!("{rounds} of {seconds} s"));
    about.into_iter().for_each(|about| outcome.note(about));
    if args.against.contains(&Rival::Etcd) {
        outcome.variant(ETCD);
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::Cli;
    use crate::trials::Command;

    fn parse(flags: &str) -> Args {
        let line = format!("raft-load delay --program x --dir y {flags}");
        let Cli::Trial(Command::Delay(args)) = Cli::parse_from(line.split_whitespace()) else { panic!("{line}") };
        args
    }

    fn loads(flags: &str) -> Vec<String> {
        parse(flags).loads().into_iter().map(Load::name).collect()
    }

    #[test]
    fn the_loads_follow_from_the_flags() {
        let puts = ["a lone put of 256 B, ms", "puts of 8 KiB, 64 clients, op/s", "a lone put of 1 MB, ms"];
        assert_eq!(loads("--delay 200 --loss 0"), [&puts[..], &["a follower catches up on 32 MB, s"]].concat());
        assert_eq!(loads("--delay 40 --loss 1"), puts);
        assert_eq!(loads("--delay 40 --nodes 2"), puts);
        assert_eq!(loads("--delay 40 --clients 16"), ["puts of 256 B, 16 clients, op/s"]);
        assert_eq!(loads("--loss 1 --value-size 0"), ["a lone put of 0 B, ms", "puts of 0 B, 64 clients, op/s"]);
    }

    #[test]
    fn it_does_not_run_on_loopback() {
        assert_eq!(parse("").enter().unwrap_err().to_string(), "this trial needs --delay or --loss");
    }
}
