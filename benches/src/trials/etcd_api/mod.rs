//! etcd's v3 API: the same requests to etcd and to this build, in turn.
//!
//! `side` starts and fills the two clusters. `client` makes the requests and checks the answers, `loads` and `watch`
//! make a round, `gauge` measures it, and `report` compares. `upkeep` measures disk space, restarts, backups and new members.

mod client;
#[cfg(test)]
mod full;
mod gauge;
mod loads;
mod page_cache;
pub(crate) mod report;
mod side;
mod upkeep;
mod watch;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use xtask_cluster::flags::{EtcdApiArgs, EtcdLoad};

use self::gauge::Plan;
use self::side::Side;
use super::grid::Grid;
use super::outcome::Outcome;
use super::quiet::quiet_processes;
use super::{ATTEMPTS, check_room, remove};
use crate::peers::etcd;
use crate::scenario::Repetition;
use crate::turns;

/// Bytes on the disk for each key, in all six servers, and for what the loads write.
const ROOM: (u64, u64) = (16_000, 8 << 30);
/// Longest wait for the work that is left of a measurement, and for what is left of filling and restarting.
const QUIET_WITHIN: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(20));

pub(super) async fn run(args: &EtcdApiArgs) -> Result<Outcome> {
    let most = args.sizes().iter().copied().max().unwrap_or(0);
    check_room(&args.stage.dir, u64::from(most) * ROOM.0 + ROOM.1, "--quick or fewer --keys need less")?;
    let etcd = etcd::program(args.etcd.as_deref())?;
    let version = etcd::version(&etcd)?;
    let mut outcome = Grid::outcome("etcd-api", &args.stage);
    let mut grid = Grid::default();
    for (number, keys) in args.sizes().iter().enumerate() {
        let dir = args.stage.dir.join(format!("clusters-{number}"));
        match compare(args, (&etcd, &dir), number, &mut grid, &mut outcome).await {
            Ok(()) if args.stage.keep => {}
            Ok(()) => remove(&dir)?,
            Err(error) if grid.all().next().is_none() => return Err(error),
            // The figures so far are still shown.
            Err(error) => {
                outcome.fail(format!("{keys} keys: {error:#}"));
                outcome.note(format!("LEFT OUT: the rest, after a failure with {keys} keys: {error:#}"));
                break;
            }
        }
    }
    report::write(args, &version, &grid, &mut outcome);
    Ok(outcome)
}

/// Starts both clusters in `dir`, fills them with the number of keys that has the index `size`, and measures each load.
async fn compare(
    args: &EtcdApiArgs,
    (etcd, dir): (&Path, &Path),
    size: usize,
    grid: &mut Grid,
    outcome: &mut Outcome,
) -> Result<()> {
    let keys = args.sizes()[size];
    let theirs = Side::etcd(etcd, &dir.join("etcd"), keys).await.context("etcd")?;
    let ours = Side::ours(&args.stage, &dir.join("ours"), keys).await.context("this build")?;
    let mut sides = [ours, theirs];
    if args.only.is_empty() {
        upkeep::measure(&mut sides, keys, outcome).await?;
        for side in &mut sides {
            side.restart().await?;
        }
    }
    let pids: Vec<u32> = sides.iter().flat_map(Side::pids).collect();
    quiet_processes(&pids, sides.len(), QUIET_WITHIN.1).await;
    // The rounds of a load come one after the other, since later loads change the values that the first ones check.
    for (at, load) in report::loads(size).filter(|(_, load)| args.only.is_empty() || args.only.contains(load)) {
        for turn in (0..args.rounds()).flat_map(|round| turns::of_load(round, at, 2)) {
            let point = report::point(load, keys, turn.side);
            let name = format!("{}, round {}", point.name(), turn.round + 1);
            let note = |note| grid.notes.push(format!("{name}: {note}"));
            let found = measure(args, &mut sides[turn.side], (load, turn.round), &pids, note).await;
            grid.add(turn, point, found.context(name)?);
        }
    }
    Ok(())
}

/// One round of one side. It is made again after an election. `pids` are the processes of both sides.
async fn measure(
    args: &EtcdApiArgs,
    side: &mut Side,
    (load, round): (EtcdLoad, u32),
    pids: &[u32],
    mut note: impl FnMut(String),
) -> Result<Repetition> {
    let own = side.pids();
    let waiting: Vec<u32> = pids.iter().copied().filter(|pid| !own.contains(pid)).collect();
    let time = Duration::from_secs_f64(args.seconds);
    let plan = Plan { time, round, list_keys: args.list_keys, rate: args.rate, own, waiting };
    for _ in 0..=ATTEMPTS {
        quiet_processes(pids, 2, QUIET_WITHIN.0).await;
        page_cache::prepare(side.dir(), args.cold)?;
        let before = side.leadership().await?;
        let client = side.client(args.at_leader.then_some(before.leader), round).await?;
        let found = loads::measure(load, &client, &plan).await;
        client.first_error().into_iter().for_each(|error| note(format!("the first failure: {error}")));
        let is_right = !client.meter.errors().contains_key(client::WRONG);
        // No election excuses a wrong answer.
        if side.leadership().await? == before || !is_right {
            return Ok(Repetition { errors: client.meter.errors(), ..found? });
        }
        note("rejected and repeated: an election".to_owned());
    }
    bail!("an election in each of {} attempts", ATTEMPTS + 1)
}
