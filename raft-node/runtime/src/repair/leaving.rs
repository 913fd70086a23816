//! The first half of a repair: the node has itself removed.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use raft_core::GroupId;
use raft_node_api::protocol::{MemberChange, NodeStatus, Response};
use raft_node_client::Dialler;
use tokio::time::{Instant, sleep};

use super::cause::Cause;
use super::groups::{self, Departure};
use super::peers::Peers;
use super::plan::{self, Leave, RepairObstacle};
use super::record::Phase;
use super::shared::{PAUSE, Repair, Repairs, now};
use super::{files, place};

/// How long a node waits for a healthy majority. Then it ends, so that a person hears of it.
const PATIENCE: Duration = Duration::from_secs(20);

/// How far a node has come with its shards. It leaves them first, since only a member of the home group may ask for that.
struct Shards {
    to_leave: BTreeSet<GroupId>,
    /// Whether each was found to work without this node.
    are_checked: bool,
}

impl Repair {
    /// For a node that has stopped, or has not started, for this `cause`. After `Ok`, its next start
    /// rebuilds it.
    ///
    /// # Errors
    /// Why a person is needed. The node's files are as they were.
    pub async fn prepare(&self, dialler: &Dialler, cause: &Cause) -> Result<(), String> {
        if self.0.repairs == Repairs::Never {
            return Err("repair is turned off".to_owned());
        }
        files::check(&self.0.dir, cause)?;
        let _lock = files::lock(&self.0.dir).map_err(|error| format!("cannot lock its data directory: {error}"))?;
        self.read_again();
        self.leave(dialler, cause, false).await
    }

    pub(super) async fn leave(&self, dialler: &Dialler, cause: &Cause, runs: bool) -> Result<(), String> {
        let record = self.record();
        if record.identity.is_none() && record.former().is_none() {
            return Err("its data directory does not say which member it is".to_owned());
        } else if record.is_needed {
            return Err("the other voters are no majority".to_owned());
        }
        tracing::error!(cause = cause.to_string(), "the node is to be repaired, if a majority works without it");
        let (mut peers, mut end) = (Peers::new(dialler, &self.0.dir, record.addresses)?, Instant::now() + PATIENCE);
        let mut was_queued = false;
        let stored = groups::stored(&self.0.dir).map_err(|error| format!("cannot list its shards: {error}"))?;
        let mut shards = Shards { to_leave: stored, are_checked: false };
        loop {
            files::check(&self.0.dir, cause)?;
            let shards_before = shards.to_leave.len();
            match self.try_to_leave(&mut peers, &mut shards, runs).await {
                Ok(()) => return Ok(()),
                // The time that the shards have taken does not count against the home group.
                Err(RepairObstacle::Passing(_)) if shards.to_leave.len() < shards_before => {
                    end = Instant::now() + PATIENCE;
                }
                Err(RepairObstacle::Passing(_)) if Instant::now() < end => {}
                Err(RepairObstacle::Passing(why) | RepairObstacle::Final(why)) => return Err(why),
                Err(RepairObstacle::Queued(why)) => {
                    if !std::mem::replace(&mut was_queued, true) {
                        tracing::warn!("the repair waits: {why}");
                    }
                    end = Instant::now() + PATIENCE;
                }
            }
            sleep(PAUSE).await;
        }
    }

    async fn try_to_leave(&self, peers: &mut Peers, shards: &mut Shards, runs: bool) -> Result<(), RepairObstacle> {
        loop {
            let record = self.record();
            let leader = peers.leader(record.seen).await?;
            let step = plan::leave(&record, &leader, runs)?;
            let others = leader.members.keys().copied().filter(|id| *id != record.id).collect();
            let departure = Departure { id: record.id, forwarder: &peers.forwarder, others, timeout: PATIENCE };
            // A repair that one shard blocks is to cost the other shards no copy, and the other nodes no place.
            if !shards.are_checked {
                departure.check(&shards.to_leave).await.map_err(RepairObstacle::Final)?;
                shards.are_checked = true;
            }
            if let Leave::Ask(former) = &step {
                let request = place::request(record.id, record.identity.unwrap_or_default(), former.votes);
                self.reserve(peers, &leader, request).await?;
            }
            if !shards.to_leave.is_empty() {
                departure.leave(&shards.to_leave).await.map_err(RepairObstacle::Final)?;
                shards.to_leave.clear();
                // The leader's status is old by now.
                continue;
            }
            let (phase, is_done) = match step {
                Leave::Ask(former) => (Phase::Leaving(former), false),
                Leave::Done(former) => {
                    (Phase::Moving(files::new_folder(&self.0.dir, record.count.saturating_add(1)), Some(former)), true)
                }
            };
            let noted = self.update(|record| {
                (record.phase, record.seen) = (phase, record.seen.max(leader.membership_index));
                let addresses = leader.members.iter().filter(|(_, member)| !member.address.is_empty());
                record.addresses.extend(addresses.map(|(id, member)| (*id, member.address.clone())));
                if is_done {
                    (record.count, record.started) = (record.count.saturating_add(1), now());
                }
            });
            noted.await.map_err(RepairObstacle::Final)?;
            if is_done {
                return Ok(());
            }
            peers.change(leader.node, MemberChange { removed: vec![record.id], ..MemberChange::default() }).await?;
        }
    }

    /// Has the leader keep this node's place, and then all others that answer, since they may lead next.
    async fn reserve(&self, peers: &Peers, leader: &NodeStatus, request: MemberChange) -> Result<(), RepairObstacle> {
        let unwritten = || RepairObstacle::Passing("the other nodes do not note that it will come back".to_owned());
        match peers.ask(leader.node, request.clone()).await {
            Some(Response::Done(_)) => {}
            Some(Response::Refused { later: true, why }) => return Err(RepairObstacle::Queued(why)),
            Some(Response::Refused { .. } | Response::BadRequest(_)) => {
                return Err(RepairObstacle::Final(format!("repair is turned off at the leader, node {}", leader.node)));
            }
            _ => return Err(unwritten()),
        }
        let others = leader.lags.iter().filter(|(id, lag)| **id != self.0.id && lag.silent_ms == 0);
        let answers = join_all(others.map(|(id, _)| peers.ask(*id, request.clone()))).await;
        if answers.iter().any(|answer| matches!(answer, Some(Response::Busy { .. }))) {
            Err(unwritten())
        } else {
            Ok(())
        }
    }
}
