//! Tables of what the others answer, and the verdict.

use std::num::NonZeroU64;

use raft_node_api::facts::names::{FOUNDING_ID, LAST_TERM};

use super::*;
use ConflictKind::{CannotAsk, GoesOn, HasMore, HasOriginal, Leads, LeadsOriginal, Refuses};

const ALL: &[u64] = &[1, 2, 3];
/// A time by which a refusal is final, and the others may still elect a leader.
const SOON: Duration = ASK_TIMEOUT;

fn address(id: u64) -> String {
    format!("host-{id}:1")
}

fn addresses(ids: &[u64]) -> BTreeMap<NodeId, String> {
    ids.iter().map(|id| (NodeId(*id), address(*id))).collect()
}

fn membership(voters: &[u64]) -> Membership {
    let addresses = addresses(voters);
    member::founders(&addresses.keys().copied().collect::<Vec<_>>(), &addresses)
}

/// A node whose log ends with entry 5 of term 2.
fn status(node: u64, leader: Option<u64>, voters: &[u64]) -> NodeStatus {
    NodeStatus {
        node: NodeId(node),
        role: if leader == Some(node) { "leader" } else { "follower" }.into(),
        leader: leader.map(NodeId),
        members: Member::all_of(&membership(voters)),
        term: 2,
        last_index: 5,
        metrics: [(LAST_TERM.to_owned(), 2)].into(),
        ..NodeStatus::default()
    }
}

fn told(status: NodeStatus) -> (u64, Probed) {
    (status.node.0, Probed::Status(Box::new(status)))
}

fn refusal(node: u64) -> (u64, Probed) {
    (node, Probed::Refusal("a certificate has expired".into()))
}

/// The survey of node 3.
#[derive(Clone, Copy)]
struct Survey {
    /// The members in the backup, for a restore.
    backup: Option<&'static [u64]>,
    listed: &'static [u64],
    assumes_lost: bool,
    elapsed: Duration,
}

/// Its log ends with entry 7 of term 2.
const RECOVERY: Survey = Survey { backup: None, listed: &[], assumes_lost: false, elapsed: Duration::MAX };
const RESTORE: Survey = Survey { backup: Some(ALL), ..RECOVERY };
const DRILL: Survey = Survey { backup: Some(&[1, 2]), ..RECOVERY };

impl Survey {
    /// The targets that are not among the `probed` are silent.
    fn verdict(self, probed: Vec<(u64, Probed)>) -> Verdict {
        let membership = &membership(self.backup.unwrap_or(ALL));
        let recovery = Intent::Recovery {
            last_log: LogId::new(Term(2), LogIndex(7)),
            term: Term(2),
            membership,
            cluster_id: Some(FoundingId(NonZeroU64::MIN)),
        };
        let asker = Asker {
            id: NodeId(3),
            intent: if self.backup.is_some() { Intent::Restore { membership } } else { recovery },
            listed: &addresses(self.listed),
            assumes_lost: self.assumes_lost,
            election_timeout: Duration::from_secs(1),
            is_own_address: &|at| at == address(3),
        };
        let mut found: BTreeMap<_, _> = asker.targets().into_iter().map(|target| (target, Probed::Silence)).collect();
        found.extend(probed.into_iter().map(|(id, probed)| ((NodeId(id), address(id)), probed)));
        verdict(&asker, &found, self.elapsed)
    }

    fn conflict(self, probed: Vec<(u64, Probed)>) -> Option<(ConflictKind, u64)> {
        match self.verdict(probed) {
            Verdict::Allowed => None,
            Verdict::Conflict(obstacle) => Some((obstacle.kind, obstacle.node.0)),
            Verdict::AskAgain(_) => panic!("there is no verdict"),
        }
    }
}

#[test]
fn a_node_is_recovered_only_if_the_others_have_no_leader_and_can_elect_none() {
    let survey = Survey { elapsed: SOON, ..RECOVERY };
    let emptied = |node| NodeStatus { last_index: 0, ..status(node, None, ALL) };
    let in_change = |node| {
        let mut status = status(node, None, &[1, 2, 3, 4]);
        for (id, role) in [(3, "outgoing"), (4, "incoming")] {
            status.members.get_mut(&NodeId(id)).unwrap().role = role.into();
        }
        status
    };
    let again = || Verdict::AskAgain(Vec::new());
    for (case, others, expected) in [
        ("nobody answers", vec![], Verdict::Allowed),
        ("a minority", vec![status(1, None, ALL)], Verdict::Allowed),
        ("a minority that this node has led", vec![status(1, Some(3), ALL)], Verdict::Allowed),
        ("emptied nodes", vec![emptied(1), emptied(2)], Verdict::Allowed),
        ("a majority", vec![status(1, Some(3), ALL), status(2, None, ALL)], again()),
        ("a majority of both halves", vec![in_change(1), in_change(2)], again()),
        ("a follower", vec![status(1, Some(4), &[1, 3, 4])], again()),
        ("a new member", vec![status(1, None, &[1, 3, 5])], Verdict::AskAgain(vec![(NodeId(5), address(5))])),
    ] {
        let probed = others.into_iter().map(told).chain([(4, Probed::Silence)]);
        assert_eq!(survey.verdict(probed.collect()), expected, "{case}");
    }
    let led = vec![told(status(1, None, ALL)), told(status(2, Some(2), ALL))];
    assert_eq!(survey.conflict(led), Some((Leads, 2)));
}

#[test]
fn the_best_survivor_has_the_highest_last_term_and_then_index() {
    let survivor = |node, last_term, last_index, commit_index| {
        let metrics = [(LAST_TERM.to_owned(), last_term)].into();
        told(NodeStatus { last_index, commit_index, metrics, ..status(node, None, ALL) })
    };
    for (case, others, expected) in [
        ("it has more", vec![survivor(1, 2, 9, 8)], Some((9, 1))),
        ("it has the same", vec![survivor(1, 2, 7, 7)], None),
        ("it has more that it does not know to be committed", vec![survivor(1, 2, 9, 4)], Some((9, 1))),
        ("a shorter log that ends in a later term", vec![survivor(1, 3, 5, 4)], Some((5, 1))),
        ("a longer log that ends in an earlier term", vec![survivor(1, 1, 9, 4)], None),
        ("two have more", vec![survivor(1, 2, 8, 8), survivor(2, 2, 9, 4)], Some((9, 2))),
    ] {
        let expected = expected.map(|(index, node)| (HasMore(LogIndex(index)), node));
        assert_eq!(Survey { assumes_lost: true, ..RECOVERY }.conflict(others), expected, "{case}");
    }
}

#[test]
fn a_node_of_another_cluster_counts_only_if_it_is_a_member_that_was_recovered() {
    let foreign = |node, term: Term| {
        let metrics = [(FOUNDING_ID.to_owned(), 2), (LAST_TERM.to_owned(), term.0)].into();
        told(NodeStatus { term: term.0, metrics, ..status(node, Some(node), &[node]) })
    };
    let recovered = Term(2).after_recovery();
    for (case, other, expected) in [
        ("a recovered member", foreign(1, recovered), Some((GoesOn, 1))),
        ("a member that has bootstrapped anew", foreign(1, Term(9)), None),
        ("a stranger", foreign(4, recovered), None),
    ] {
        assert_eq!(RECOVERY.conflict(vec![other]), expected, "{case}");
    }
}

#[test]
fn a_restore_is_ruled_out_by_a_node_with_data_of_a_cluster_that_has_or_had_a_member_at_its_address() {
    for (case, survey, others, expected) in [
        ("a leader", DRILL, vec![status(2, Some(2), ALL), status(1, Some(2), ALL)], Some((LeadsOriginal, 2))),
        ("a survivor without a leader", DRILL, vec![status(1, None, ALL)], Some((HasOriginal, 1))),
        ("the member was removed since", RESTORE, vec![status(1, None, &[1, 2])], Some((HasOriginal, 1))),
        ("a drill", DRILL, vec![status(1, Some(1), &[1, 2])], None),
        ("an emptied node", RESTORE, vec![NodeStatus { last_index: 0, ..status(1, None, ALL) }], None),
    ] {
        assert_eq!(survey.conflict(others.into_iter().map(told).collect()), expected, "{case}");
    }
}

#[test]
fn a_node_that_cannot_be_asked_does_not_count_as_lost() {
    let unresolved = (2, Probed::NotAsked("cannot resolve its name".into()));
    for (case, survey, probed, expected) in [
        ("a recovery", RECOVERY, refusal(1), Some((Refuses, 1))),
        ("no packet was sent", RECOVERY, unresolved, Some((CannotAsk, 2))),
        ("the operator knows better", Survey { assumes_lost: true, ..RECOVERY }, refusal(1), None),
        ("a restore at a member's address", RESTORE, refusal(1), Some((Refuses, 1))),
        ("a node that was added after the backup", Survey { listed: ALL, ..DRILL }, refusal(1), Some((Refuses, 1))),
        ("a drill", DRILL, refusal(1), None),
    ] {
        assert_eq!(survey.conflict(vec![probed]), expected, "{case}");
    }
    let at_first = Survey { elapsed: Duration::ZERO, ..RECOVERY }.verdict(vec![refusal(1)]);
    assert_eq!(at_first, Verdict::AskAgain(Vec::new()), "it may be starting");
}

#[test]
fn the_listed_peers_are_asked_beside_the_members_and_a_restore_asks_its_own_id_elsewhere() {
    let asker = Asker {
        id: NodeId(3),
        intent: Intent::Restore { membership: &membership(&[1, 3]) },
        listed: &[(NodeId(1), address(8)), (NodeId(3), address(9))].into(),
        assumes_lost: false,
        election_timeout: Duration::from_secs(1),
        is_own_address: &|at| at == address(9),
    };
    assert_eq!(asker.targets(), [(1, 1), (1, 8), (3, 3)].map(|(id, at)| (NodeId(id), address(at))).into());
}
