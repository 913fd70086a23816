//! The part of the other nodes in a repair. No I/O.
//!
//! A removed node may ask for nothing. So before it leaves, it has the others keep its place, and that lets it add itself
//! as a learner. There is one place, so one node is repaired at a time.

use raft_core::{NodeId, Status};
use raft_node_api::joining::addition;
use raft_node_api::protocol::MemberChange;

use super::record::Place;

/// Seconds for which a place is kept. A repair that was given up holds the next one up for so long.
const KEPT_FOR: u64 = 3600;

/// Asks for a place. As a change it contradicts itself, so a leader that keeps no places refuses it.
pub(super) fn request(node: NodeId, identity: u64, votes: bool) -> MemberChange {
    let (voters, learners) = if votes { (vec![node], Vec::new()) } else { (Vec::new(), vec![node]) };
    MemberChange {
        voters,
        learners,
        removed: vec![node],
        identities: vec![(node, identity)],
        ..MemberChange::default()
    }
}

/// The place that `node` asks for by this change, if it does.
pub(super) fn asked_for(node: NodeId, change: &MemberChange, now: u64) -> Option<Place> {
    let ((_, identity), votes) = (*change.identities.first()?, !change.voters.is_empty());
    (*change == request(node, identity, votes)).then_some(Place { node, identity, votes, until: now + KEPT_FOR })
}

/// The place to keep, if `kept` is kept and `asked` is asked for. The leader decides, and so refuses with the node that
/// has the place.
pub(super) fn grant(kept: Option<Place>, asked: Place, leads: bool, now: u64) -> Result<Place, NodeId> {
    match kept.filter(|kept| now < kept.until) {
        Some(kept) if kept.node != asked.node && leads => Err(kept.node),
        // Not renewed at each request, since the answer waits for the disk.
        Some(kept) if kept == (Place { until: kept.until, ..asked }) && now + KEPT_FOR / 2 < kept.until => Ok(kept),
        _ => Ok(asked),
    }
}

/// Whether `node`, which is no member, may make this change.
pub(super) fn allows(kept: Option<Place>, node: NodeId, change: &MemberChange, now: u64) -> bool {
    let (Some((_, identity)), Some((_, info))) = (change.identities.first(), change.info.first()) else { return false };
    kept.is_some_and(|kept| kept.node == node && now < kept.until)
        && *change == addition(node, Some(*identity), info.clone())
}

/// Whether the node is back, by a status with a committed membership.
pub(super) fn is_taken(Place { node, identity, votes, .. }: Place, status: &Status) -> bool {
    let members = &status.membership;
    members.contains(node) && members.identity(node) != identity && (members.is_voter(node) || !votes)
}

#[cfg(test)]
mod tests {
    use raft_node_api::MemberInfo;

    use super::*;

    fn place(node: u64, now: u64) -> Place {
        asked_for(NodeId(node), &request(NodeId(node), 7, true), now).unwrap()
    }

    #[test]
    fn a_leader_keeps_one_place_at_a_time() {
        let kept = Some(place(3, 0));
        assert_eq!(grant(kept, place(4, 9), true, 9), Err(NodeId(3)));
        assert_eq!(grant(kept, place(4, 9), false, 9), Ok(place(4, 9)));
        assert_eq!(grant(kept, place(3, 9), true, 9), Ok(place(3, 0)));
        assert_eq!(grant(kept, place(4, KEPT_FOR), true, KEPT_FOR), Ok(place(4, KEPT_FOR)));
        assert_eq!(asked_for(NodeId(4), &request(NodeId(3), 7, true), 0), None);
    }

    #[test]
    fn a_place_lets_its_node_become_a_learner_and_nothing_else() {
        let (kept, own, other) = (Some(place(3, 0)), NodeId(3), NodeId(4));
        let add = |node| addition(node, Some(9), MemberInfo::at("a:1"));
        assert!(allows(kept, own, &add(own), 1));
        assert!(!allows(None, own, &add(own), 1) && !allows(kept, own, &add(own), KEPT_FOR));
        assert!(!allows(kept, other, &add(other), 1) && !allows(kept, own, &add(other), 1));
        assert!(!allows(kept, own, &MemberChange { removed: vec![NodeId(1)], ..add(own) }, 1));
    }
}
