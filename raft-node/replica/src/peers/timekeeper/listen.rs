//! Asks the voters for their clocks, again and again.
//!
//! Every node does so, and not only the leader. So a node can tell that its own clock is wrong, and has heard a majority
//! by the time that it is elected. But a group beside the home group asks only while its leader needs stamps.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use raft_core::{GroupId, Membership, NodeId};
use raft_node_api::facts::Facts;
use raft_node_runtime::cluster::route::{LONGEST_PAUSE, Router};
use tokio::time::{Instant, sleep, sleep_until};

use crate::peers::status::status_of;
use crate::state::clock::{Round, Standing};
use crate::state::shared::Shared;

/// Time between the beginnings of two rounds, and the least pause between two rounds when a stamp waits.
const INTERVAL: Duration = Duration::from_millis(500);
const LEAST_PAUSE: Duration = Duration::from_millis(5);
/// How long a round waits for the answers of a majority.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it then waits for the other voters, if the clocks of that majority differ.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the node stops.
pub(super) async fn to_clocks(router: &Router, shared: &Shared) {
    let mut leader = router.raft.leader();
    let mut told = Told { standing: Standing::Right, is_time_ahead: false };
    loop {
        if router.raft.group() != GroupId::FIRST && !shared.clock.take_demand() {
            shared.clock.wanted.notified().await;
        }
        let Ok(status) = router.raft.status().await else { return };
        let next = Instant::now() + INTERVAL;
        let round = ask_voters(router, shared, &status.membership).await;
        if let Some(standing) = shared.clock.hear(&round) {
            told.log_changes(standing, shared.clock.lead());
        }
        sleep(LEAST_PAUSE).await;
        tokio::select! {
            () = sleep_until(next) => {}
            () = shared.clock.wanted.notified() => {}
            Ok(()) = leader.changed() => {}
        }
    }
}

async fn ask_voters(router: &Router, shared: &Shared, members: &Membership) -> Round {
    let own = router.raft.id();
    let mut round = Round::new(own, shared.clock.read(), members);
    let voters: BTreeSet<NodeId> = members.voters().iter().chain(members.outgoing()).copied().collect();
    let others = voters.into_iter().filter(|voter| *voter != own);
    let mut answers: FuturesUnordered<_> = others.map(|voter| ask(router, shared, members, voter)).collect();
    let mut end = Instant::now() + MAJORITY_TIMEOUT;
    while !answers.is_empty() && !round.is_decided(Instant::now().into_std()) {
        let had_majority = round.has_majority();
        if had_majority && shared.clock.needs_confirmation() {
            break;
        }
        tokio::select! {
            biased;
            Some((voter, clock)) = answers.next() => round.note(voter, clock, Instant::now().into_std()),
            () = sleep_until(end) => break,
            () = shared.clock.wanted.notified() => {}
        }
        if !had_majority && round.has_majority() {
            end = Instant::now() + OTHERS_TIMEOUT;
        }
    }
    round
}

/// Asks until the voter tells its clock, which it does not while its application does without the agreed time.
async fn ask(router: &Router, shared: &Shared, members: &Membership, voter: NodeId) -> (NodeId, Duration) {
    loop {
        match status_of(router, shared, members, voter).await {
            Ok(found) if let Some(clock) = Facts::of(&found).clock => return (voter, clock),
            Ok(_) => tracing::debug!(%voter, "a voter does not use the agreed time"),
            Err(why) => tracing::debug!(%voter, why, "a voter does not tell its clock"),
        }
        sleep(LONGEST_PAUSE).await;
    }
}

/// What the log has said last about the clocks.
struct Told {
    standing: Standing,
    is_time_ahead: bool,
}

impl Told {
    fn log_changes(&mut self, standing: Standing, lead: Option<Duration>) {
        if discriminant(&standing) != discriminant(&self.standing) {
            match standing {
                Standing::Right => tracing::info!("no majority of the voters contradicts this node's clock any more"),
                Standing::Ahead(by) => {
                    tracing::warn!(
                        "this node's clock is {by:.1?} ahead of the majority of the voters; correct the clock"
                    );
                }
                Standing::Behind(by) => {
                    tracing::warn!(
                        "this node's clock is {by:.1?} behind the majority of the voters; correct the clock"
                    );
                }
            }
        }
        match lead {
            Some(lead) if !self.is_time_ahead => tracing::warn!(
                "the agreed time is {lead:.1?} ahead of the majority's clocks, and runs 1% slow until they have caught up"
            ),
            None if self.is_time_ahead => tracing::info!("the clocks have caught up with the agreed time"),
            _ => {}
        }
        *self = Told { standing, is_time_ahead: lead.is_some() };
    }
}
