//! The leader's disk stalls: how long it takes until another node leads and writes go on.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use raft_node::client::protocol::NodeStatus;
use xtask_cluster::flags::StallArgs;

use super::outcome::{Outcome, TIMES, millis};
use super::writers::{Writers, longest_gap, longest_write};
use super::{Arena, SETTLED_WITHIN};
use crate::cluster::Leadership;

/// Interval between two looks at who leads.
const LOOK: Duration = Duration::from_millis(10);
/// Pause before each stall, and after its end.
const AFTERMATH: Duration = Duration::from_millis(500);

pub(super) async fn run(args: &StallArgs) -> Result<Outcome> {
    let StallArgs { stage, stalls, nodes, clients, .. } = args;
    let mut outcome = Outcome::new("stall", &stage.dir, &TIMES);
    outcome.setting("stall ms", args.millis);
    outcome.setting("times", stalls);
    outcome.setting("nodes", nodes);
    outcome.setting("clients", clients);
    if let Err(why) = xtask_cluster::Tracer::check(tempfile::tempdir()?.path()) {
        outcome.note(format!("SKIPPED, nothing was measured: {why}"));
        return Ok(outcome);
    }
    let (mut arena, _) = Arena::open(stage, &stage.dir, *nodes, "").await?;
    let writers = Writers::start(&arena.nodes, *clients as usize, args.value_size)?;
    let (mut moved, mut gaps, mut longest) = (Vec::new(), Vec::new(), Vec::new());
    for number in 1..=*stalls {
        let before = arena.settled().await?;
        tokio::time::sleep(AFTERMATH).await;
        let begin = Instant::now();
        let stall = arena.nodes.stall(before.leader, Duration::from_millis(args.millis)).await?;
        let after = new_leader(&arena, before).await?;
        moved.push(millis(begin.elapsed()));
        tokio::time::sleep(Duration::from_millis(args.millis).saturating_sub(begin.elapsed()) + AFTERMATH).await;
        drop(stall);
        let acks = writers.acks_beyond(begin, SETTLED_WITHIN).await?;
        gaps.push(millis(longest_gap(&acks)));
        longest.push(millis(longest_write(&acks)));
        eprintln!("stall: {number} of {stalls}: {after} leads, after {before}");
    }
    let failures = writers.stop().await;
    arena.close().await;
    outcome.times("another node leads", &moved);
    outcome.times("no write acknowledged", &gaps);
    outcome.times("longest write", &longest);
    outcome.failed_writes(&failures);
    Ok(outcome)
}

/// Waits until some node leads in a newer term.
async fn new_leader(arena: &Arena, before: Leadership) -> Result<Leadership> {
    let begin = Instant::now();
    while begin.elapsed() < SETTLED_WITHIN {
        for id in arena.nodes.ids() {
            let Ok(NodeStatus { role, term, .. }) = arena.observer.status_of(id).await else { continue };
            if role == "leader" && term > before.term {
                return Ok(Leadership { leader: id, term });
            }
        }
        tokio::time::sleep(LOOK).await;
    }
    bail!("leadership does not move from {before}")
}
