//! What clients may learn of a node's shards, and which changes of the members they may make there.
//!
//! The map decides about the members of a shard, so no client changes those. In the home group, a client may remove or
//! demote only nodes without copies. The one exception is the first step of a replacement under the same id: the removal of
//! a node whose copies are gone already, since it runs with an empty directory.

use std::sync::Arc;
use std::time::Duration;

use raft_core::{Membership, NodeId};
use raft_node_api::Consistency;
use raft_node_api::joining::removal;
use raft_node_api::protocol::{MemberChange, Request};
use raft_node_runtime::cluster::route::Repeat;
use raft_node_runtime::cluster::status::shards::{HasCopy, Report};
use raft_node_runtime::server::{Ticket, carry_out};
use tokio::time::Instant;

use super::{Clients, refuse};
use crate::application::replicated::Application;
use crate::error::ReplicaError;
use crate::peers::members;
use crate::peers::route::catch_up;

/// How long a request waits for a quorum to confirm the map. Its client then asks again.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

/// What becomes of a client's change in the home group.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Allowed,
    /// Allowed only if that node runs with an empty directory.
    IfEmptied(HasCopy),
    Refused(HasCopy),
}

fn judge(change: &MemberChange, members: &Membership, report: &Report) -> Verdict {
    let loses = |id: &NodeId| change.removed.contains(id) || members.is_voter(*id) && change.learners.contains(id);
    let losers: Vec<_> = members.members().into_iter().filter(loses).collect();
    match report.check_without_copies(&losers) {
        Ok(()) => Verdict::Allowed,
        Err(found) if *change == removal(found.node) => Verdict::IfEmptied(found),
        Err(found) => Verdict::Refused(found),
    }
}

impl<A: Application> Clients<A> {
    /// Answers the query for a [`Report`].
    pub(super) async fn report_shards(self: Arc<Self>, ticket: Ticket, consistency: Consistency) {
        let _turn = ticket.turn().await;
        if let Some(busy) = ticket.refuses_answer() {
            return ticket.fail(busy);
        }
        let encode =
            |report| postcard::to_vec(&report).map_err(|error| ReplicaError::Refused(format!("no report: {error}")));
        match self.report(consistency).await.and_then(encode) {
            Ok(answer) => ticket.answer(&answer),
            Err(refusal) => refuse(ticket, refusal),
        }
    }

    /// Makes a change in the home group that the client has the right to, unless a shard would lose a copy by it.
    pub(super) async fn change_home(self: Arc<Self>, ticket: Ticket, change: Box<MemberChange>) {
        let raft = &self.router.raft;
        if !self.leads() {
            return self.redirect(ticket);
        }
        let _turn = ticket.turn().await;
        match self.check_change(&change).await {
            Ok(()) => carry_out([(ticket, Request::Member { group: raft.group(), change })]),
            Err(refusal) => refuse(ticket, refusal),
        }
    }

    async fn check_change(&self, change: &MemberChange) -> Result<(), ReplicaError> {
        let Some(report) = self.report(Consistency::Linearizable).await? else { return Ok(()) };
        let members = self.router.raft.status().await.map_err(|_| ReplicaError::Stopped)?.membership;
        match judge(change, &members, &report) {
            Verdict::Allowed => Ok(()),
            Verdict::IfEmptied(found) if members::runs_empty(&self.router, found.node).await => Ok(()),
            Verdict::IfEmptied(found) | Verdict::Refused(found) => Err(ReplicaError::Refused(found.to_string())),
        }
    }

    /// `None` unless this is the home group of a node with shards.
    async fn report(&self, consistency: Consistency) -> Result<Option<Report>, ReplicaError> {
        let Some(home) = self.shared.home.as_ref() else { return Ok(None) };
        if consistency != Consistency::Stale {
            let mut attempts = self.router.begin(Repeat::Harmless);
            attempts.end = attempts.end.min(Instant::now() + CONFIRMATION_TIMEOUT);
            catch_up(&mut attempts).await?;
        }
        home.report().map(Some)
    }
}

#[cfg(test)]
mod tests {
    use raft_node_api::joining::{addition, promotion, update};
    use raft_node_api::{MemberInfo, ShardId};
    use raft_node_runtime::cluster::status::shards::ShardGroup;

    use super::*;

    #[test]
    fn a_node_with_a_copy_keeps_its_place_and_its_vote() {
        // Nodes 1 to 3 vote. Node 1 has a copy, and node 4 is to get one when it is a member again.
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let members = Membership::of_voters(ids(&[1, 2, 3]));
        let group = ShardGroup {
            shard: ShardId(7),
            generation: 1,
            wanted: ids(&[1, 4]),
            voters: ids(&[1]),
            holders: ids(&[1, 4]),
        };
        let report = Report { groups: vec![group], ..Report::default() };
        let found = HasCopy { node: NodeId(1), shard: ShardId(7) };
        let none = MemberChange::default;
        for (change, expected) in [
            (removal(NodeId(2)), Verdict::Allowed),
            (MemberChange { learners: ids(&[2]), ..none() }, Verdict::Allowed),
            (update(NodeId(1), MemberInfo::at("a:1")), Verdict::Allowed),
            (addition(NodeId(4), Some(9), MemberInfo::at("a:1")), Verdict::Allowed),
            (removal(NodeId(1)), Verdict::IfEmptied(found)),
            (MemberChange { forced: true, ..removal(NodeId(1)) }, Verdict::Refused(found)),
            (MemberChange { removed: ids(&[2, 1]), ..none() }, Verdict::Refused(found)),
            (MemberChange { removed: ids(&[1]), ..promotion(NodeId(5)) }, Verdict::Refused(found)),
            (MemberChange { learners: ids(&[1]), ..none() }, Verdict::Refused(found)),
        ] {
            assert_eq!(judge(&change, &members, &report), expected, "{change:?}");
        }
    }
}
