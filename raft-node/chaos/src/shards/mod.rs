//! The scenario `shards`: five nodes with 30 shards are under load while copies move, nodes and links fail, majorities are
//! lost and small disks are overwritten. After each [round](rounds) an [operator] applies the remedies that the nodes name.
//!
//! The nodes are further processes of this program, and each shard is a [store](crate::disk_app) on their disks.
//!
//! A run has each kind of round at least once, and fails if a fault has never struck. The following must hold:
//!
//! - Each shard's history is linearizable, and each shard has acknowledged a command.
//! - On every copy, a command was applied once if it was acknowledged, never if it was refused, and otherwise at most
//!   once.
//! - A new generation has exactly what the surviving copy or the backup had, and all that was acknowledged afterwards,
//!   also by a removed node.
//! - Within a minute after a round or its last remedy, no node lists a problem, each node's copies and directories are
//!   those of the map, and each shard takes a command. At the end `verify` agrees for each shard.
//! - No node exits by itself or panics, and no copy fails.

mod client;
mod extras;
mod flood;
mod links;
mod losses;
mod moves;
mod node;
mod nodes;
mod operator;
mod orders;
mod placement;
mod remedies;
mod rounds;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use raft_core::sim::schedule::Dice;
use raft_node::ShardId;

pub(crate) use self::client::Connection;
use self::client::{APPLIED, Commands, Way};
pub(crate) use self::node::serve;
use self::nodes::{IDS, NODES, Nodes};
use self::orders::{COPIES, Order, SHARDS};
pub(crate) use self::rounds::REQUIRED;
use self::rounds::Stage;
use crate::api::Api;
use crate::arena::{Notes, save_evidence};
use crate::clients::{self, LEDGER, Load, Shape, TALLY, Told, nanos};
use crate::disk_app::Items;
use crate::history::{Did, Record, Seen};
use crate::journal::Journal;
use crate::report::{Aim, Report, without_service};

/// Clients of each of three kinds: of a `Remote` that waits through faults, of one that gives up, and of the nodes.
const CLIENTS_OF_A_KIND: u64 = 3;

pub(crate) struct Options {
    pub(crate) seed: u64,
    /// How long rounds are begun.
    pub(crate) length: Duration,
    /// The `raft-node` program, which makes the certificates.
    pub(crate) program: PathBuf,
    pub(crate) log_level: String,
    pub(crate) election_timeout_ms: Option<u64>,
}

pub(crate) async fn run(dir: &Path, options: Options, journal: Journal) -> Result<Report> {
    let Options { seed, length, .. } = options;
    let notes = RefCell::<Notes>::default();
    let mut nodes = Nodes::prepare(dir, &options)?;
    if let Err(error) = nodes.mount_disks() {
        notes.borrow_mut().skip(&journal, flood::OVERWRITTEN, &format!("{error:#}"));
    }
    IDS.into_iter().try_for_each(|id| nodes.start(id))?;
    let creations = (0..SHARDS).map(|shard| nodes.insist::<()>(1, Order::Create { shard, copies: COPIES }));
    try_join_all(creations).await.context("the cluster does not come up")?;
    let commands = Arc::default();
    let load = start_load(&nodes, &commands, journal.origin(), seed).await?;

    let mut report = Report { seed, nodes: NODES, aim: Aim::Shards, ..Report::default() };
    let begin = Instant::now();
    let played = rounds::play(Stage { nodes: &nodes, journal: &journal, notes: &notes, dir }, seed, length).await;
    report.endured_s = begin.elapsed().as_secs_f64();
    let (gap, gap_began) = load.longest_gap();
    report.longest_without_a_write_ms = gap.as_millis() as u64;
    report.longest_began_s = gap_began.as_secs_f64();
    report.without_service_s = without_service(&load.samples()).as_secs_f64();
    match &played {
        Ok(()) => journal.say("the rounds are over"),
        Err(error) => journal.say(&format!("broken off: {error:#}")),
    }
    let mut told = load.finish().await;
    let commands = std::mem::take(&mut *commands.lock());

    // Whatever failed, the histories are checked all the same.
    let compared = match played {
        Ok(()) => compare(&nodes, &commands, &mut told, journal.origin()).await,
        Err(error) => Err(error),
    };
    match compared {
        Ok(problems) => {
            report.ledger_entries = commands.ledger.acknowledged.len();
            report.ledger_problems = problems.len();
            report.violations.extend(problems);
        }
        Err(error) => report.violations.push(format!("broken off: {error:#}")),
    }
    let idle = (0..SHARDS).map(ShardId).filter(|shard| !commands.served.contains(shard));
    report.violations.extend(idle.map(|shard| format!("shard {shard} has acknowledged no command")));
    let findings = told.history.check();
    save_evidence(dir, None, &told.history, &findings)?;
    nodes.save_disks()?;
    let notes = notes.take();
    Ok(Report {
        seconds: journal.origin().elapsed().as_secs_f64(),
        operations: told.outcomes,
        faults: notes.faults,
        deeds: notes.deeds,
        skipped: notes.skipped,
        figures: notes.figures,
        packets: nodes.network.totals(),
        linearizable: findings.violations.is_empty(),
        keys_explained: findings.explained,
        keys_open: findings.open,
        violations: [report.violations, told.violations, nodes.panics(), findings.violations].concat(),
        ..report
    })
}

async fn start_load(nodes: &Nodes<'_>, commands: &Arc<Mutex<Commands>>, origin: Instant, seed: u64) -> Result<Load> {
    let think = Duration::from_millis(30);
    let shape = Shape { clients: 0, slots: SHARDS as usize, think, value_bytes: 1 << 10, ..Shape::default() };
    let mut ways = Vec::new();
    for number in 0..CLIENTS_OF_A_KIND {
        ways.push(Way::Remote(nodes.remote(shape.patience).await?));
        ways.push(Way::Remote(nodes.remote(shape.timeout).await?));
        ways.push(Way::Nodes(nodes.orders.clone(), Dice::new(seed, 200 + number)));
    }
    let mut load = Load::start(None, &[], origin, seed, shape)?;
    for (number, way) in (0..).zip(ways) {
        load.add(number, Api::Shards(Box::new(Connection::new(number, way, commands.clone()))));
    }
    Ok(load)
}

/// Verifies each shard, and adds what each copy has to the history. Returns the writes that a copy has lost, and the
/// commands that it has applied too often.
async fn compare(nodes: &Nodes<'_>, commands: &Commands, told: &mut Told, origin: Instant) -> Result<Vec<String>> {
    let map = placement::settle(nodes).await?;
    // Some of these nodes have a copy of the shard, and some have none.
    try_join_all((0..SHARDS).zip(IDS.cycle()).map(|(shard, id)| nodes.insist::<()>(id, Order::Verify(shard)))).await?;
    let mut problems = Vec::new();
    for copy in 0..COPIES {
        let start = nanos(origin);
        let reads = map.wanted.iter().map(|(shard, ids)| nodes.insist::<Items>(ids[copy], Order::Contents(*shard)));
        let mut found = BTreeMap::new();
        for (key, item) in try_join_all(reads).await?.into_iter().flatten() {
            let is_counter = key.starts_with(APPLIED);
            let value = if is_counter { item.value.parse()? } else { clients::number(item.value.as_bytes())? };
            found.insert(key, Seen { revision: item.revision, value });
        }
        for key in told.history.keys() {
            let did = Did::Get { found: found.get(&key).copied() };
            told.history.push(&key, Record { did, start, end: Some(nanos(origin)) });
        }
        let below = |prefix| {
            let items = found.iter().filter(|(key, _)| key.starts_with(prefix));
            items.map(|(key, seen)| (key.clone(), seen.value)).collect()
        };
        let wrong = [
            commands.ledger.check(&below(APPLIED)),
            told.ledger.check(&below(LEDGER)),
            told.tallies.check(&below(TALLY)),
        ];
        problems.extend(wrong.iter().flatten().map(|wrong| format!("copy {}: {wrong}", copy + 1)));
    }
    nodes.check_processes()?;
    Ok(problems)
}
