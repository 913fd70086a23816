//! Follows the follower's progress by the status of the nodes, and disturbs them as little as possible.

use std::time::{Duration, Instant};

use anyhow::Result;
use raft_core::NodeId;
use raft_node::client::protocol::NodeStatus;

use super::phases::{Recorder, Step};
use super::{LOOK, LOOK_WITHIN};
use crate::meter::Meter;
use crate::trials::Arena;

/// Entries that a follower may lack and still count as caught up: under load there are always some.
const CAUGHT_UP: u64 = 1000;
/// Longest time between two requests for the status.
///
/// Each delays the writes that it meets, and the quiet phases have none. With one every 25 ms, 4.0 % of the writes during
/// a transfer took 2 to 8 ms, and without any 3.0 % (switched every 0.7 s within one transfer).
const SELDOM: Duration = Duration::from_millis(500);
/// The status is asked for this many times in the time that a phase is expected to go on.
const LOOKS_LEFT: f64 = 10.0;

/// What was seen of a transfer: the first and the last moment, and the bytes until then.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    first: (Instant, u64),
    last: (Instant, u64),
}

impl Transfer {
    /// Bytes that were seen to be sent.
    pub(super) fn bytes(&self) -> u64 {
        self.last.1
    }

    /// Bytes a second.
    pub(super) fn rate(&self) -> f64 {
        let seconds = (self.last.0 - self.first.0).as_secs_f64();
        if seconds > 0.0 { (self.last.1 - self.first.1) as f64 / seconds } else { 0.0 }
    }
}

/// Records the phases of catching up until the follower is done. Returns `None` if it needed no snapshot. The values of
/// the state have `size` bytes.
pub(super) async fn watch(
    arena: &Arena,
    recorder: &mut Recorder,
    meter: &Meter,
    (leader, follower): (NodeId, NodeId),
    size: u64,
) -> Result<Option<Transfer>> {
    let mut seen: Option<Transfer> = None;
    // When the present phase began, and what the follower had applied then.
    let (mut began, mut applied) = (Instant::now(), 0);
    let mut due = began;
    loop {
        tokio::time::sleep(LOOK).await;
        recorder.look(meter)?;
        if Instant::now() < due {
            continue;
        }
        let look = |id| tokio::time::timeout(LOOK_WITHIN, arena.observer.status_of(id));
        let (Ok(Ok(of_leader)), of_follower) = tokio::join!(look(leader), look(follower)) else { continue };
        let at = Instant::now();
        if let Some(done) = of_leader.metrics.get(&format!("snapshot.to.{follower}.bytes")).copied() {
            let transfer = seen.get_or_insert(Transfer { first: (at, done), last: (at, done) });
            if done > transfer.last.1 {
                transfer.last = (at, done);
            }
        }
        let Ok(Ok(of_follower)) = of_follower else { continue };
        let step = step(&of_leader, &of_follower, seen.is_some());
        if step == Step::Done {
            return Ok(seen);
        }
        if step > recorder.step() {
            recorder.begin(step, meter)?;
            (began, applied) = (at, of_follower.applied_index);
        }
        let since = |index: u64| index.saturating_sub(applied);
        let (done, all) = match (step, seen) {
            (Step::Transfer, Some(transfer)) => (transfer.last.1, size),
            (Step::Log, _) => {
                (since(of_follower.applied_index), since(of_leader.commit_index).saturating_sub(CAUGHT_UP))
            }
            _ => (0, 0),
        };
        due = at + respite(at - began, done, all);
    }
}

/// The phase that the follower is in, by the status of both nodes.
fn step(leader: &NodeStatus, follower: &NodeStatus, seen_transfer: bool) -> Step {
    let count = |name: &str| follower.metrics.get(name).copied().unwrap_or(0);
    let caught_up = follower.applied_index.saturating_add(CAUGHT_UP) >= leader.commit_index;
    let log_start = leader.metrics.get("log.start").copied().unwrap_or(0);
    let by_log = count("snapshot.restored") == 0 && !seen_transfer && follower.last_index >= log_start;
    match () {
        () if by_log && caught_up => Step::Done,
        () if by_log => Step::Log,
        () if count("snapshot.restored") > 0 && caught_up => Step::Done,
        () if count("snapshot.restored") > 0 => Step::Log,
        () if count("snapshot.received") > 0 => Step::Restoring,
        () if seen_transfer => Step::Transfer,
        () => Step::Making,
    }
}

/// When to ask for the status again. The phase has gone on for `elapsed`, in which `done` of `all` its work was done.
fn respite(elapsed: Duration, done: u64, all: u64) -> Duration {
    if done == 0 {
        return LOOK;
    }
    let left = elapsed.as_secs_f64() * all.saturating_sub(done) as f64 / done as f64;
    // The rate of the first moments says little.
    Duration::from_secs_f64((left / LOOKS_LEFT).min(SELDOM.as_secs_f64())).min(elapsed).max(LOOK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_are_asked_seldom_unless_a_phase_may_end_soon() {
        let millis = |(elapsed, done)| respite(Duration::from_millis(elapsed), done, 1000).as_millis();
        assert_eq!([(5000, 0), (50, 1), (30_000, 500), (8000, 800)].map(millis), [25, 50, 500, 200]);
        assert_eq!([(60_000, 999), (60_000, 1000), (60_000, 1100)].map(millis), [25; 3]);
    }
}
