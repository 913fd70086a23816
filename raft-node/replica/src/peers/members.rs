//! Adding, moving, replacing and removing members, from any node. Each call can be repeated, and then does what is left.

use std::time::Duration;

use raft_core::{GroupId, LogIndex, NodeId, Status};
use raft_net::founding::Stated;
use raft_net::harmless;
use raft_node_api::facts::Facts;
use raft_node_api::joining::{self, Conflict, Goal, Step};
use raft_node_api::protocol::{Member, NodeStatus, Request};
use raft_node_api::{MemberInfo, ShardId};
use raft_node_client::Forwarder;
use raft_node_client::retry::Failure;
use raft_node_runtime::cluster::address::parse_peer_address;
use raft_node_runtime::cluster::members::{Known, Obstacle, Verdict, judge};
use raft_node_runtime::cluster::route::{Attempts, Repeat, Router};
use raft_node_runtime::cluster::status;
use tokio::time::Instant;

use super::route::catch_up;
use crate::error::ReplicaError;
use crate::state::shared::{Shared, address_crc};

/// How long a member may take to answer at its former address.
const FORMER_ADDRESS_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a node with an empty directory may take to answer. A client waits meanwhile.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);

/// What a node is added as.
#[derive(Clone, Copy)]
pub(crate) enum Addition {
    Learner,
    /// A voter. The other node is removed in the same change.
    Voter {
        in_place_of: Option<NodeId>,
    },
}

/// Refuses a change that a user or a client asks for in the group of a shard. The shard's leader would undo it.
pub(crate) fn check_changeable(router: &Router) -> Result<(), ReplicaError> {
    let Some((shard, _)) = ShardId::of(router.raft.group()) else { return Ok(()) };
    Err(ReplicaError::Refused(format!(
        "the map decides about the members of shard {shard}: call `Shards::move_copy`, `Shards::remove_node` or \
         `Shards::replace_node`"
    )))
}

/// Adds the node at `address`, whose program must have what the state requires.
pub(crate) async fn add(
    router: &Router,
    shared: &Shared,
    id: NodeId,
    address: &str,
    role: Addition,
) -> Result<(), ReplicaError> {
    let in_place_of = if let Addition::Voter { in_place_of } = role { in_place_of } else { None };
    let address = checked(id, address).map_err(ReplicaError::Refused)?;
    if in_place_of == Some(id) && id == router.raft.id() {
        // Once it is removed, it could not add its successor.
        return Err(ReplicaError::Refused(format!("node {id} cannot replace itself: ask another member")));
    }
    let newcomer = Newcomer::new(router, id, &address)?;
    let found = newcomer.status().await?;
    let own = settled(router.begin(Repeat::Harmless)).await?;
    let verdict = match judge(&found, known(router, shared, &own, id)) {
        // The copy of a founder that has missed its removal. The map lets no other data directory found a shard.
        Err(Obstacle::NotJoining) if router.raft.group() != GroupId::FIRST && !own.membership.contains(id) => {
            Ok(Verdict::New)
        }
        verdict => verdict,
    };
    let verdict = verdict.map_err(|obstacle| {
        ReplicaError::Refused(if obstacle.is_in_program() {
            format!("node {id} {obstacle}")
        } else {
            format!("node {id} {obstacle}: move its data directory aside, and start it with `join(true)`")
        })
    })?;
    let members = Member::all_of(&own.membership);
    let info = (verdict != Verdict::Member).then(|| MemberInfo::at(&address));
    let votes = matches!(role, Addition::Voter { .. });
    let goal = Goal { id, identity: Some(found.identity), info, votes, in_place_of };
    let mut steps = goal.steps(&members).map_err(|conflict| {
        ReplicaError::Refused(match conflict {
            Conflict::OtherIdentity(_) => {
                format!("{conflict}; if that is lost, call `replace_member` with its id twice")
            }
            _ => conflict.to_string(),
        })
    })?;
    if verdict == Verdict::Member && has_moved(router, &members[&id], &found, &address).await {
        relocate(router, &members[&id], &found, &address).await?;
    }
    let promotion = steps.pop_if(|_| votes);
    for step in &steps {
        change(router, step).await?;
    }
    let Some(promotion) = promotion else { return Ok(()) };
    let mut best = CatchUp::NONE;
    loop {
        let promoted = async {
            if Facts::of(&found).changes_through.is_some() {
                newcomer.has_kept_changes(own.commit_index).await?;
            }
            change(router, &promotion).await
        };
        match promoted.await {
            Err(ReplicaError::Unavailable(why)) => {
                let status = newcomer.status().await;
                let facts = status.as_ref().map_or_default(Facts::of);
                // A node that has applied nothing has no changes either, and may never get any.
                let has_applied = status.as_ref().is_ok_and(|status| status.applied_index > 0);
                let is_at_work = facts.is_restoring || has_applied && facts.changes_through == Some(LogIndex::ZERO);
                let commit = router.raft.status().await.map_err(|_| ReplicaError::Stopped)?.commit_index;
                let now = status.map_or(best, |status| CatchUp::of(&status, own.commit_index.0, commit.0));
                if !best.improve(now) && !is_at_work {
                    return Err(ReplicaError::Unavailable(format!("node {id} was added, but has no vote yet: {why}")));
                }
            }
            outcome => return outcome,
        }
    }
}

/// What this node, with the status `own`, knows of node `id`.
fn known(router: &Router, shared: &Shared, own: &Status, id: NodeId) -> Known {
    let identity = own.membership.contains(id).then(|| own.membership.identity(id));
    let founding_id = router.raft.foundings().own().borrow().id().map(|id| id.0.get());
    // The state of a home group is the map. Each shard checks the application's version when it adds a copy.
    let required = shared.events.required_version();
    let is_home = shared.home.is_some();
    Known {
        term: own.current_term,
        leader: own.leader,
        identity,
        required_version: if is_home { 0 } else { required },
        requires_time: shared.clock.is_on(),
        required_map_version: if is_home { required } else { 0 },
        shard_count: shared.stored_shard_count.get().copied(),
        founding_id,
    }
}

pub(crate) async fn update_address(
    router: &Router,
    shared: &Shared,
    id: NodeId,
    address: &str,
) -> Result<(), ReplicaError> {
    let address = checked(id, address).map_err(ReplicaError::Refused)?;
    let own = settled(router.begin(Repeat::Harmless)).await?;
    let member = Member::all_of(&own.membership).remove(&id);
    let member = member.ok_or_else(|| ReplicaError::Refused(Conflict::NoMember(id).to_string()))?;
    let found = Newcomer::new(router, id, &address)?.status().await?;
    // The node is a member already, so the version of its program does not matter here.
    let known = Known {
        required_version: 0,
        requires_time: false,
        required_map_version: 0,
        shard_count: None,
        ..known(router, shared, &own, id)
    };
    if judge(&found, known) != Ok(Verdict::Member) {
        return Err(ReplicaError::Refused(format!(
            "the node at {address} has another data directory than member {id}; if that is lost, call `replace_member`"
        )));
    }
    relocate(router, &member, &found, &address).await
}

/// Whether the member that was `found` at `address` has another one in the log, and does not answer there. It may well be
/// reached at both.
async fn has_moved(router: &Router, member: &Member, found: &NodeStatus, address: &str) -> bool {
    if member.address == address {
        return false;
    }
    let Ok(there) = Newcomer::new(router, found.node, &member.address) else { return false };
    let answer = there.fetch(Instant::now() + FORMER_ADDRESS_TIMEOUT).await;
    !answer.is_ok_and(|status| status.identity == found.identity)
}

/// Whether a node with an empty log answers under the id of a member, at that member's address.
pub(crate) async fn runs_empty(router: &Router, id: NodeId) -> bool {
    let address = router.raft.addresses().borrow().get(&id).cloned();
    let Some(Ok(there)) = address.map(|address| Newcomer::new(router, id, &address)) else { return false };
    there.fetch(Instant::now() + SUCCESSOR_TIMEOUT).await.is_ok_and(|status| status.last_index == 0)
}

/// Writes into the log that the member which was `found` is at `address`.
async fn relocate(router: &Router, member: &Member, found: &NodeStatus, address: &str) -> Result<(), ReplicaError> {
    let id = found.node;
    if Facts::of(found).address_crc.is_some_and(|own| own != address_crc(address)) {
        // The leader would write that address into the log again at once.
        return Err(ReplicaError::Refused(format!(
            "node {id} advertises another address than {address}: change its entry in its own `peers`, and restart it"
        )));
    }
    if member.address == address {
        return Ok(());
    }
    // The member may be the leader, to which the change has to go.
    router.forwarder.locate(id, address.to_owned());
    let moved = MemberInfo { address: address.to_owned(), ..member.info() };
    change(router, &joining::update(id, moved).into()).await
}

pub(crate) async fn remove(router: &Router, id: NodeId) -> Result<(), ReplicaError> {
    change(router, &joining::removal(id).into()).await
}

/// The address, if other nodes can dial it.
pub(crate) fn checked(id: NodeId, address: &str) -> Result<String, String> {
    parse_peer_address(address).map_err(|why| harmless(&format!("the address `{address}` of node {id}: {why}")))
}

/// How far a learner has come. Each measure has a limit, so nobody waits for ever for one that never catches up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CatchUp {
    /// The entries that it has applied, of those that were committed when it was added.
    entries: u64,
    snapshot_bytes: u64,
    /// The committed entries that it has not applied. This shows progress in the later rounds of catch-up.
    backlog: u64,
}

impl CatchUp {
    const NONE: Self = CatchUp { entries: 0, snapshot_bytes: 0, backlog: u64::MAX };

    fn of(learner: &NodeStatus, first_commit: u64, commit: u64) -> Self {
        let applied = learner.applied_index;
        CatchUp {
            entries: applied.min(first_commit),
            snapshot_bytes: learner.snapshots.iter().map(|snapshot| snapshot.bytes).max().unwrap_or(0),
            backlog: if applied < first_commit { u64::MAX } else { commit.saturating_sub(applied) },
        }
    }

    /// Keeps the best of each measure. Returns whether one has become better.
    fn improve(&mut self, now: CatchUp) -> bool {
        let best = CatchUp {
            entries: self.entries.max(now.entries),
            snapshot_bytes: self.snapshot_bytes.max(now.snapshot_bytes),
            backlog: self.backlog.min(now.backlog),
        };
        std::mem::replace(self, best) != best
    }
}

/// Makes a change. One that is refused has succeeded if the members are as wanted: an earlier copy has made it.
async fn change(router: &Router, step: &Step) -> Result<(), ReplicaError> {
    let is_done = |now: &Status| step.is_made(&Member::all_of(&now.membership));
    let mut attempts = router.begin(Repeat::Recognised);
    let request = Request::Member { group: router.raft.group(), change: Box::new(step.change.clone()) };
    loop {
        let Err(failure) = attempts.ask_leader(&request, &router.raft).await else { return Ok(()) };
        if let Err(given_up) = attempts.after(failure).await {
            let was_made = !given_up.is_out_of_time && settled(attempts.aside()).await.is_ok_and(|now| is_done(&now));
            return if was_made { Ok(()) } else { Err(given_up.into()) };
        }
        // Another caller may have done the same meanwhile, and gone on. To add its voter as a learner would demote it.
        let now = settled(attempts.aside()).await.map_err(|error| error.after(attempts.doubt()))?;
        if is_done(&now) {
            return Ok(());
        }
    }
}

/// This node's status, once it is up to date and no change is under way.
pub(crate) async fn settled(mut attempts: Attempts<'_>) -> Result<Status, ReplicaError> {
    loop {
        catch_up(&mut attempts).await?;
        let status = attempts.router.raft.status().await.map_err(|_| ReplicaError::Stopped)?;
        if !status.membership.is_joint() && status.membership_index <= status.commit_index {
            return Ok(status);
        }
        attempts.after(Failure::RefusedForNow("another change of the membership is under way".to_owned())).await?;
    }
}

/// The node at an address. It has a connection of its own, since a member with the same id may be elsewhere.
struct Newcomer<'a> {
    router: &'a Router,
    id: NodeId,
    forwarder: Forwarder,
}

impl<'a> Newcomer<'a> {
    fn new(router: &'a Router, id: NodeId, address: &str) -> Result<Self, ReplicaError> {
        if router.raft.group() != GroupId::FIRST {
            // Only members of the home group have other groups, and the home group knows where they are.
            return Ok(Newcomer { router, id, forwarder: router.forwarder.clone() });
        }
        // The node may be of another founding, which the caller is to be told.
        let forwarder = router.dialler.stating(Stated::Nothing).forwarder();
        let forwarder = forwarder.map_err(|error| ReplicaError::Unavailable(error.to_string()))?;
        forwarder.locate(id, address.to_owned());
        Ok(Newcomer { router, id, forwarder })
    }

    async fn fetch(&self, end: Instant) -> Result<NodeStatus, Failure> {
        status::fetch_group(&self.forwarder, self.id, self.router.raft.group(), end).await
    }

    async fn status(&self) -> Result<NodeStatus, ReplicaError> {
        let mut attempts = self.router.begin(Repeat::Harmless);
        loop {
            match self.fetch(attempts.end).await {
                Ok(status) => return Ok(status),
                Err(failure) => attempts.after(failure).await?,
            }
        }
    }

    /// Waits until a node that keeps changes has those up to `index`. The member that it replaces may be the last with them.
    async fn has_kept_changes(&self, index: LogIndex) -> Result<(), ReplicaError> {
        let mut attempts = self.router.begin(Repeat::Harmless);
        loop {
            let failure = match self.fetch(attempts.end).await {
                Ok(status) if Facts::of(&status).changes_through.is_none_or(|through| through >= index) => {
                    return Ok(());
                }
                Ok(_) => {
                    Failure::RefusedForNow(format!("node {} has yet to catch up, and fetch the kept changes", self.id))
                }
                Err(failure) => failure,
            };
            attempts.after(failure).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_is_waited_for_while_it_gains_on_the_log() {
        let mut best = CatchUp::NONE;
        for (case, applied_index, commit, expected) in [
            ("it has nothing", 0, 100, false),
            ("the first round", 60, 170, true),
            ("it is stuck", 60, 180, false),
            ("the second round begins", 110, 200, true),
            ("its backlog shrinks", 190, 240, true),
            ("it only keeps pace", 290, 340, false),
        ] {
            let learner = NodeStatus { applied_index, ..NodeStatus::default() };
            assert_eq!(best.improve(CatchUp::of(&learner, 100, commit)), expected, "{case}");
        }
    }
}
