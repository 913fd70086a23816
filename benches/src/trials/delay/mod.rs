//! Nodes that are far apart: the loads that a long or lossy link limits, in turn with other clusters.

mod catch_up;
mod report;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use xtask_cluster::flags::{DelayArgs, Rival};

use self::catch_up::{MB, MISSED};
use self::report::Column;
use super::ETCD;
use super::outcome::Outcome;
use super::side::{self, Side};
use crate::network::{self, Network};
use crate::peers::etcd;
use crate::table::short;
use crate::turns;

const SMALL: usize = 256;
const MANY: u32 = 64;
/// Load before each measurement, in which the congestion windows between the nodes grow.
const WARM_UP: Duration = Duration::from_secs(2);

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
        let Load::Puts { clients, bytes } = self else { return Ok(catch_up::measure(side).await?.as_secs_f64()) };
        let leader = side.bench.leadership().await?.leader;
        *refused += side.bench.burst(leader, clients, bytes, WARM_UP).await?.refused;
        let burst = side.bench.burst(leader, clients, bytes, duration).await?;
        *refused += burst.refused;
        Ok(if clients == 1 { burst.latency.p50 / 1e3 } else { burst.done as f64 / burst.took.as_secs_f64() })
    }
}

/// Makes the link, as [`network::enter_delayed`] does.
pub(super) fn enter(args: &DelayArgs) -> Result<()> {
    ensure!(args.delay.is_given(), "this trial needs --delay or --loss");
    if args.against.contains(&Rival::Etcd) {
        // No mirror can be reached from inside the namespace.
        etcd::program(None)?;
    }
    network::enter_delayed(args.delay)
}

fn loads(args: &DelayArgs) -> Vec<Load> {
    if !args.clients.is_empty() || args.value_size.is_some() {
        let clients = if args.clients.is_empty() { &[1, MANY][..] } else { &args.clients };
        let bytes = args.value_size.unwrap_or(SMALL);
        return clients.iter().map(|&clients| Load::Puts { clients, bytes }).collect();
    }
    let mut loads = vec![
        Load::Puts { clients: 1, bytes: SMALL },
        Load::Puts { clients: MANY, bytes: 8 << 10 },
        Load::Puts { clients: 1, bytes: MB },
    ];
    // With loss it would take many minutes, and two nodes cannot write without their follower.
    if !args.delay.is_lossy() && args.nodes >= 3 {
        loads.push(Load::CatchUp);
    }
    loads
}

pub(super) async fn run(args: &DelayArgs) -> Result<Outcome> {
    let seconds = args.seconds.unwrap_or(if args.quick { 1.5 } else { 3.0 });
    let rounds = args.repetitions.unwrap_or(if args.quick { 2 } else { 3 });
    let loads = loads(args);
    let mut sides = side::start(&args.stage, &args.against, args.nodes, Network::Delayed, "").await?;
    let mut first_terms = Vec::new();
    let mut columns = Vec::new();
    for side in &sides {
        first_terms.push(side.bench.leadership().await.with_context(|| side.name.clone())?.term);
        let name = if columns.is_empty() { "ours".to_owned() } else { side.name.clone() };
        let figures = loads.iter().map(|_| Vec::new()).collect();
        columns.push(Column { name, figures, refused: 0, elections: Ok(0) });
    }
    for turn in turns::all(rounds, loads.len(), sides.len()) {
        let load = loads[turn.load];
        let column = &mut columns[turn.side];
        let figure = load.measure(&mut sides[turn.side], Duration::from_secs_f64(seconds), &mut column.refused).await;
        let shown = figure.as_ref().map_or_else(|error| format!("FAILED: {error:#}"), |figure| short(*figure));
        eprintln!("round {}: {}, {}: {shown}", turn.round + 1, load.name(), column.name);
        column.figures[turn.load].push(figure);
    }
    let mut about = Vec::new();
    for ((side, first_term), column) in sides.into_iter().zip(first_terms).zip(&mut columns) {
        column.elections = side.bench.leadership().await.map(|now| now.term.saturating_sub(first_term));
        about.extend(side.about.clone());
        side.close().await;
    }
    let names: Vec<String> = loads.into_iter().map(Load::name).collect();
    let mut outcome = report::outcome(&args.stage.dir, &names, &columns[0], &columns[1..]);
    outcome.setting("link", args.delay.description().unwrap_or_default());
    outcome.setting("nodes", args.nodes);
    outcome.setting("rounds", format!("{rounds} of {seconds} s"));
    about.into_iter().for_each(|about| outcome.note(about));
    if args.against.contains(&Rival::Etcd) {
        outcome.note("etcd's TCP uses Cubic");
        outcome.variant(ETCD);
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::Cli;
    use crate::trials::Trial;

    fn parse(flags: &str) -> DelayArgs {
        let line = format!("raft-load delay --program x --dir y {flags}");
        let Cli::Trial(Trial::Delay(args)) = Cli::parse_from(line.split_whitespace()) else { panic!("{line}") };
        args
    }

    fn loads(flags: &str) -> Vec<String> {
        super::loads(&parse(flags)).into_iter().map(Load::name).collect()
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
        assert_eq!(enter(&parse("")).unwrap_err().to_string(), "this trial needs --delay or --loss");
    }
}
