//! The client that programs use, beside the load generator's own requests, with which throughput is measured elsewhere.

use anyhow::Result;
use raft_node::Consistency;
use xtask_cluster::flags::{ClientArgs, ClientKind};

use super::Arena;
use super::grid::{Grid, Point};
use super::outcome::Outcome;
use crate::scenario::{Call, Load, Place, Settings, Traffic};
use crate::turns;

const NODES: u64 = 3;
const KEYS: u64 = 10_000;

const GETS: Traffic = Traffic::Reads { percent: 100, consistency: Consistency::Linearizable, at: Place::Leader };

/// The requests of a kind, and the load generator's requests that they are compared with.
fn traffic(kind: ClientKind) -> (Traffic, Option<ClientKind>) {
    let puts = Some(ClientKind::GeneratorPuts);
    let gets = Some(ClientKind::GeneratorGets);
    match kind {
        ClientKind::GeneratorPuts => (Traffic::Writes, None),
        ClientKind::PutsWithoutSession => (Traffic::Calls(Call::PutWithoutSession), puts),
        ClientKind::Puts | ClientKind::PutsOfManyClients => (Traffic::Calls(Call::Put), puts),
        ClientKind::GeneratorGets => (GETS, None),
        ClientKind::Gets => (Traffic::Calls(Call::Get), gets),
        ClientKind::CasCasDelete => (Traffic::Calls(Call::CasCasDelete), puts),
        ClientKind::Scans => (Traffic::Calls(Call::Scan), gets),
    }
}

pub(super) async fn run(args: &ClientArgs) -> Result<Outcome> {
    let (arena, _) = Arena::open(&args.stage, &args.stage.dir, NODES, "").await?;
    let bench = arena.bench()?;
    bench.fill_keys(KEYS, args.value_size).await?;
    let kinds = args.kinds();
    let mut grid = Grid::default();
    for turn in turns::all(args.repetitions, args.tasks.len(), kinds.len()) {
        let clients = args.tasks[turn.load];
        let kind = kinds[turn.side];
        let is_spread = kind == ClientKind::PutsOfManyClients;
        // A lone task would have one client in any case.
        if is_spread && clients == 1 {
            continue;
        }
        let connections = if is_spread { args.connections } else { 1 };
        let settings = Settings { keys: KEYS, connections, ..Settings::once(args.seconds, args.value_size) };
        let (traffic, beside) = traffic(kind);
        let ratio = kinds.iter().position(|other| Some(*other) == beside).map(|beside| (turn.side, beside));
        let point = Point { ratio, ..Point::closed(&kind.name(), clients) };
        grid.measure(turn, point, &bench, (traffic, Load::Closed { clients }), &settings).await?;
    }
    bench.close().await;
    arena.close().await;
    let mut outcome = Grid::outcome("client", &args.stage);
    outcome.setting("rounds", format!("{} of {} s", args.repetitions, args.seconds));
    outcome.setting("value bytes", args.value_size);
    grid.write("tasks", &mut outcome);
    outcome
        .note(format!("clients: tasks on one thread; they share one `Client`, or up to {} of them", args.connections));
    Ok(outcome)
}
