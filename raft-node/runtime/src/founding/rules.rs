//! All decisions about which cluster a node belongs to, and whether it may go on there. No I/O.
//!
//! The transport makes one more by itself: it refuses a node that is bound to another id.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{LogIndex, Membership, NodeId, Status};
use raft_net::CloseCode;
use raft_net::founding::{Answer, FoundingId, Question, Stated};
use raft_node_api::protocol::{Member, NodeStatus};

use super::record::Record;
use crate::base::disk_id::DiskId;
use crate::peers::member;
use crate::peers::roster::Addresses;
use crate::peers::status::Standing;

/// Most earlier foundings that a recovered node remembers.
const MOST_RECOVERIES: usize = 16;
/// Time after its start in which a node has heard from its leader, if there is one that it can reach.
pub(super) const LEADER_HEARD_WITHIN: Duration = Duration::from_secs(5);
/// Time after the loss of its leader in which a node still knows who the members are. It asks once a second.
const LED_LATELY_WITHIN: Duration = Duration::from_secs(2);

/// What a node finds in its log when that is opened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Log {
    pub(crate) disk: DiskId,
    pub(crate) is_founder: bool,
    /// The id in the newest membership.
    pub(crate) id: Option<FoundingId>,
    /// Whether that membership names this node's data directory.
    pub(crate) names_this_node: bool,
}

impl Log {
    /// For the node `own`, whose newest `membership` this is.
    pub(crate) fn new(own: NodeId, disk: DiskId, is_founder: bool, membership: &Membership) -> Self {
        let names_this_node = member::identity(membership, own) == disk.identity();
        Log { disk, is_founder, id: member::founding(membership), names_this_node }
    }
}

/// The record with which a node starts.
pub(crate) fn at_start(stored: Record, log: Log) -> Record {
    // A repair gives a node a new log, with which it joins its cluster again. A founder with a new log begins anew.
    let is_left_over = log.is_founder && stored.disk != log.disk;
    let mut record = if is_left_over { Record::default() } else { stored };
    let is_same_log = std::mem::replace(&mut record.disk, log.disk) == log.disk;
    if !is_same_log {
        record.admitted = None;
    }
    if let Some(next) = record.next.take().filter(|next| log.id == Some(*next)) {
        record.recovered_from.extend(record.id.replace(next));
        // The oldest ids are those of the original cluster, whose members may yet return.
        if record.recovered_from.len() > MOST_RECOVERIES {
            record.recovered_from.remove(MOST_RECOVERIES / 2);
        }
    }
    // The node has run an earlier version, whose leader has dropped the id. The cluster may have drawn another since.
    if is_same_log && log.names_this_node && log.id != record.id {
        record.id = None;
    }
    record
}

/// The addresses at which the members count as admitted, if these were `known` to be.
///
/// An address that the operator has given for a new or a moved member may be anybody's, such as that of a recovered copy.
/// It counts once the member has [answered there](shows_member), or a new member has got its vote, for which it had to
/// catch up. The addresses that a log begins with count at once.
pub(crate) fn admitted(known: Option<Addresses>, membership: &Membership) -> Addresses {
    let members = member::addresses(membership, &BTreeMap::new());
    let Some(mut admitted) = known else { return members };
    admitted.retain(|id, _| members.contains_key(id));
    for (id, address) in members.into_iter().filter(|(id, _)| membership.is_voter(*id)) {
        admitted.entry(id).or_insert(address);
    }
    admitted
}

/// Whether the `answer` at a member's address shows that the member is there. `of_member` is what the member states, if it
/// is connected.
pub(crate) fn shows_member(own: Stated, of_member: Option<Stated>, answer: Answer) -> bool {
    own.id().is_some() && of_member == Some(own) && answer.admits
}

/// What a node that is not bound yet knows of its cluster's id.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Evidence {
    /// The id that its leader is bound to.
    pub(crate) of_leader: Option<FoundingId>,
    /// The id in its newest membership.
    pub(crate) in_log: Option<FoundingId>,
    /// Whether that membership is committed. If not, the next leader may replace it, and draw another id.
    pub(crate) is_committed: bool,
    /// Whether that membership names this node's data directory.
    pub(crate) names_this_node: bool,
    /// Whether the node leads, or has all that its leader has committed.
    pub(crate) has_caught_up: bool,
}

/// The id to which a node binds itself.
pub(crate) fn binds_to(evidence: Evidence) -> Option<FoundingId> {
    // A node that joins replays memberships from before a recovery, which have the former id.
    let is_present = evidence.names_this_node || evidence.has_caught_up;
    evidence.of_leader.or(evidence.in_log.filter(|_| evidence.is_committed && is_present))
}

/// The id that a leader keeps in the membership. `None` if there is none yet.
///
/// A leader of an earlier version may have dropped the id from the membership. A member that is bound still has it.
pub(crate) fn id_to_log(own: Stated, of_members: Option<FoundingId>, in_log: Option<FoundingId>) -> Option<FoundingId> {
    own.id().or(of_members).or(in_log)
}

/// Whether a leader draws an id, if it [finds none](id_to_log). In a cluster from an earlier version, a member that is
/// not connected may be bound to an id that has been dropped. A member that still runs such a version does not count as
/// connected, so the id also shows that all members have been upgraded.
pub(crate) fn draws_id(membership_index: LogIndex, all_are_connected: bool) -> bool {
    is_new_cluster(membership_index) || all_are_connected
}

/// The founders' membership has the index 0, or 1 in the snapshot that they were given.
pub(crate) fn is_new_cluster(membership_index: LogIndex) -> bool {
    membership_index <= LogIndex(1)
}

/// Whether the founders of a new cluster were given a snapshot. Such a cluster counts as restored.
pub(crate) fn begins_from_snapshot(membership_index: LogIndex, log_start: LogIndex) -> bool {
    membership_index == LogIndex(1) && log_start == LogIndex(1)
}

/// Whether a leader lets commands wait until it is bound. Then every log with a command has a committed id, and no
/// other cluster can overwrite it.
///
/// A cluster from an earlier version is not held up: its membership may be unable to change for a while.
pub(crate) fn holds_commands(own: Stated, membership_index: LogIndex, in_log: Option<FoundingId>) -> bool {
    own.id().is_none() && (is_new_cluster(membership_index) || in_log.is_some())
}

/// Whether a node refuses a `peer` that has no id yet. A founder that the membership does not name was removed, and has
/// lost its disk since. It must not take the connection for a sign that it may begin a cluster.
pub(crate) fn refuses_peer(own: Stated, peer: Stated, is_member: bool) -> bool {
    own.id().is_some() && peer == Stated::Founder && !is_member
}

/// What a node answers to an inquiry. `has_committed` is whether it knows of a committed entry in its log, and `admits`
/// whether its membership has the asking node with that node's data directory.
pub(crate) fn answer(record: &Record, has_committed: bool, admits: bool, question: Question) -> Answer {
    let was_recovered = question.founding.is_some_and(|id| record.recovered_from.contains(&id));
    Answer {
        has_committed: has_committed || record.id.is_some(),
        admits,
        // A recovered node that has lost its log does not go on, so the former members may.
        was_recovered: was_recovered && has_committed,
    }
}

/// The side that goes on when a restored cluster meets another that has admitted a member at the same address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Restored,
    Original,
}

/// Decides that at a node of the restored cluster `own`, which has `served` so long, by the `question` of another node.
/// `None` if there is nothing to decide, or not yet.
///
/// The side that was serving first goes on. Each side measures that time by its own clock.
pub(crate) fn goes_on(
    own: FoundingId,
    served: Duration,
    election_timeout: Duration,
    question: Question,
) -> Option<Side> {
    let claim = question.claim.filter(|_| question.founding.is_some_and(|id| id != own))?;
    // A cluster that began later is not the original: an old disk of this cluster has been started in its place.
    if claim.age_millis.is_some_and(|age| Duration::from_millis(age) < served) {
        return None;
    }
    if Duration::from_millis(claim.served_millis) <= served {
        return Some(Side::Restored);
    }
    // A member whose majority was lost just before the restore takes up to two timeouts to notice that.
    (served > election_timeout.saturating_mul(3)).then_some(Side::Original)
}

/// The peer that keeps an empty founder from beginning a cluster, by the last `answers` of the listed peers.
///
/// A founder that `is_admitted` by a node with an id begins nothing: it is late for a cluster that exists.
pub(crate) fn kept_out_by(answers: &BTreeMap<NodeId, Answer>, is_admitted: bool) -> Option<NodeId> {
    let refusing = answers.iter().find(|(_, answer)| answer.has_committed && !answer.admits);
    refusing.map(|(peer, _)| *peer).filter(|_| !is_admitted)
}

/// What a member knows of an address at which a node has answered it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownAddress {
    /// It is a member's address, both in the newest membership and in the newest one that is committed.
    pub(crate) is_committed: bool,
    /// The member was [admitted] there.
    pub(crate) is_admitted: bool,
    /// Whether this node has all that its leader has committed. `None` without a leader.
    pub(crate) has_caught_up: Option<bool>,
    /// The time since that was last so, if it has been since the start.
    pub(crate) since_led: Option<Duration>,
    pub(crate) since_start: Duration,
}

/// How a member stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Until a person has chosen between the two histories.
    ForGood,
    /// Until it is started again: it may have missed that the member at the address was removed.
    ForNow,
}

/// Whether a member stops, because the node that has given this `answer` goes on in place of its cluster.
///
/// A copy that was recovered at another address stops nobody. So a node that may have missed a member's move first has
/// time to hear of that. It acknowledges nothing meanwhile.
pub(crate) fn stops_for_recovery(answer: Answer, place: KnownAddress) -> Option<Stop> {
    if !(answer.was_recovered && place.is_committed && place.is_admitted) {
        return None;
    }
    match place.has_caught_up {
        Some(true) => Some(Stop::ForGood),
        Some(false) => None,
        None if place.since_led.is_some_and(|since| since <= LED_LATELY_WITHIN) => Some(Stop::ForGood),
        None => (place.since_start >= LEADER_HEARD_WITHIN).then_some(Stop::ForNow),
    }
}

/// Whether a node has been removed, by the statuses of the `others` in its cluster.
pub fn is_removed(own: &Status, stated: Stated, others: &[NodeStatus]) -> bool {
    // Such a founder has at most the snapshot that it was given, and the nodes that answer may be of any cluster.
    let has_not_begun = stated == Stated::Founder && own.last_log.index <= LogIndex(1);
    // Only a leader's word counts: the log of a node that catches up lacks this node, too.
    let has_removed = |other: &NodeStatus| {
        is_settled_leader(other) && other.term >= own.last_log.term.0 && !other.members.contains_key(&own.id)
    };
    !has_not_begun && others.iter().any(has_removed)
}

/// Whether a node is known with another data directory: by anybody if it has no data, or by too many for a majority.
pub fn is_shut_out(own: &Status, standing: &Standing) -> bool {
    let is_unknown = |id: &&NodeId| standing.refusals.get(id).is_some_and(|it| it.code == CloseCode::WrongIncarnation);
    let voters = own.membership.voters();
    let lacks_majority = own.leader.is_none() && 2 * voters.iter().filter(is_unknown).count() >= voters.len().max(1);
    lacks_majority || own.last_log.index == LogIndex::ZERO && standing.barred.is_some()
}

/// Whether a founder that has begun alone stops for an older cluster, by the status of a node of that cluster.
///
/// Only the leader knows that the member at the founder's address has not been removed. A member gets its name when it
/// first connects, so a cluster that merely lists the address, perhaps by mistake, stops nobody.
pub fn stops_lone_founder(older: &NodeStatus, is_own_address: impl Fn(&str) -> bool) -> bool {
    let has_run_here = |member: &Member| is_own_address(&member.address) && !member.name.is_empty();
    is_settled_leader(older) && older.members.values().any(has_run_here)
}

fn is_settled_leader(status: &NodeStatus) -> bool {
    status.is_leader() && status.commit_index >= status.membership_index
}

#[cfg(test)]
mod tests;
