//! Switches the agreed time on when all members use it, hears the voters' clocks, and proposes ticks.
//!
//! The switch takes one entry. A member may go back to an older program between its answer and that entry, but it then
//! [stops](crate::application::stamp) at the entry.

pub(crate) mod jumps;
mod listen;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raft_node_api::facts::Facts;
use raft_node_runtime::cluster::route::{Repeat, Router};
use raft_node_runtime::{Raft, RequestError};
use tokio::sync::watch;
use tokio::time::sleep;

use super::members::settled;
use super::status::status_of;
use crate::application::{format, stamp};
use crate::state::clock::{Clock, Unheard};
use crate::state::shared::Shared;

/// Time between two surveys of the members, while the time is not on.
const SURVEY_INTERVAL: Duration = Duration::from_millis(500);
/// The clock may jump, so the leader reads it this often, unless it is told of [`jumps`].
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Least time between two ticks. It limits the cost of a deadline that stays in the past.
const TICK_INTERVAL: Duration = Duration::from_millis(10);
/// An agreed time that is ahead of the clocks is written to the log this often. After a restart the clocks cannot tell
/// how far it had come, and the time-outs would begin anew.
const RECORD_INTERVAL: Duration = Duration::from_millis(500);

/// Why a tick was not applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoTick {
    #[error(transparent)]
    Unheard(#[from] Unheard),
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Runs until the node stops.
pub(crate) async fn run(router: Arc<Router>, shared: Arc<Shared>) {
    let keep_time = async {
        let mut schedule = shared.clock.schedule();
        tokio::select! {
            biased;
            _ = schedule.wait_for(|schedule| schedule.is_on) => {}
            () = switch_on(&router, &shared) => {}
        }
        meet_deadlines(&router.raft, &shared.clock).await;
    };
    tokio::select! {
        () = keep_time => {}
        () = listen::to_clocks(&router, &shared) => {}
        _ = router.raft.stopped() => {}
    }
}

/// Has an entry applied that carries only the time. Fails unless this node leads.
pub(crate) async fn tick(raft: &Raft, clock: &Clock) -> Result<(), NoTick> {
    raft.propose(stamp::stamped(clock.now()?, &format::TICK)).await?;
    Ok(())
}

/// Runs on all nodes, so that each can say why its commands wait.
async fn switch_on(router: &Router, shared: &Shared) {
    while let Err(why) = try_to_switch_on(router, shared).await {
        if std::mem::replace(&mut *shared.clock.obstacle.lock(), why.clone()) != why {
            tracing::info!(why, "the agreed time is not on yet");
        }
        sleep(SURVEY_INTERVAL).await;
    }
}

async fn try_to_switch_on(router: &Router, shared: &Shared) -> Result<(), String> {
    let members = settled(router.begin(Repeat::Harmless)).await.map_err(|error| error.to_string())?.membership;
    let ask = async |member| match status_of(router, shared, &members, member).await {
        Ok(status) if Facts::of(&status).uses_time => Ok(Facts::of(&status).app_version.unwrap_or(0)),
        Ok(_) => Err(format!("node {member} runs a program that does not use it")),
        Err(why) => Err(format!("node {member} does not answer ({why})")),
    };
    let versions = join_all(members.members().into_iter().map(ask)).await;
    let lacking: Vec<String> = versions.iter().filter_map(|version| version.clone().err()).collect();
    if !lacking.is_empty() {
        return Err(format!("all members must use it, but {}", lacking.join(", and ")));
    }
    // The program that has brought the time may keep its deadlines in a table of its newest migration.
    let oldest = versions.into_iter().flatten().min().unwrap_or(0);
    if shared.migrates && shared.events.required_version() < oldest {
        return Err(format!("the migration to version {oldest} comes first"));
    }
    tick(&router.raft, &shared.clock).await.map_err(|_| "the leader has not switched it on yet".to_owned())
}

async fn meet_deadlines(raft: &Raft, clock: &Clock) {
    let mut leader = raft.leader();
    let mut schedule = clock.schedule();
    let mut jumps = clock.jumps.get().cloned();
    while leader.wait_for(|leader| *leader == Some(raft.id())).await.is_ok() {
        let deadline = schedule.borrow_and_update().deadline;
        let left = deadline.and_then(|deadline| Some(deadline.saturating_sub(clock.now().ok()?)));
        if left == Some(Duration::ZERO) || clock.unrecorded() >= RECORD_INTERVAL {
            if let Err(error) = tick(raft, clock).await {
                tracing::debug!(%error, "the entry with the time is not applied");
            }
            sleep(TICK_INTERVAL).await;
        } else {
            // A time that is unknown or ahead has to be checked again, too.
            let may_sleep = jumps.is_some() && (deadline.is_none() || left.is_some() && clock.lead().is_none());
            let longest = if may_sleep { Duration::MAX } else { CHECK_INTERVAL };
            tokio::select! {
                () = sleep(left.unwrap_or(longest).min(longest)) => {}
                _ = schedule.changed() => {}
                () = next_jump(jumps.as_mut()) => clock.doubt(),
            }
        }
    }
}

async fn next_jump(jumps: Option<&mut watch::Receiver<()>>) {
    if let Some(jumps) = jumps
        && jumps.changed().await.is_ok()
    {
        return;
    }
    std::future::pending::<()>().await;
}
