//! When a node in etcd mode exits, as etcd does, because it cannot be a member. Other nodes keep running, and say why
//! they are not ready.

use raft_core::{LogIndex, NodeId, Status};
use raft_net::CloseCode;
use raft_net::founding::Stated;
use raft_node_api::protocol::{Member, NodeStatus};

use super::standing::Standing;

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
