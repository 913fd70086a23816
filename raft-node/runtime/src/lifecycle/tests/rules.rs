//! A table of cases for each rule.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use raft_core::{
    Config, Instant, LogId, LogIndex, Membership, MembershipChange, NodeId, Raft as Core, Recovered, Status, Term,
};
use raft_net::CloseCode;
use raft_net::founding::{Answer, Claim, FoundingId, Question, Stated};
use raft_node_api::MemberInfo;
use raft_node_api::protocol::{Member, NodeStatus};

use crate::founding::record::Record;
use crate::lifecycle::binding::{Evidence, admitted, binds_to, draws_id, holds_commands, id_to_log, refuses_peer};
use crate::lifecycle::bootstrap::kept_out_by;
use crate::lifecycle::exit::{is_removed, is_shut_out, stops_lone_founder};
use crate::lifecycle::seniority::LEADER_HEARD_WITHIN;
use crate::lifecycle::split_brain::{KnownAddress, Side, Stop, answer, continues, shows_member, stops_for_recovery};
use crate::lifecycle::standing::{Refusal, Standing};
use crate::peers::member;
use crate::peers::roster::Addresses;

const A: FoundingId = FoundingId(NonZeroU64::MIN);
const B: FoundingId = FoundingId(NonZeroU64::MAX);
const OWN: NodeId = NodeId(3);

#[test]
fn a_node_binds_itself_only_to_the_present_committed_id() {
    let replayed = Evidence { in_log: Some(A), is_committed: true, ..Evidence::default() };
    let named = Evidence { names_this_node: true, ..replayed };
    for (case, evidence, expected) in [
        ("nothing is known", Evidence::default(), None),
        ("its membership is committed", named, Some(A)),
        ("the first leader may fail", Evidence { is_committed: false, has_caught_up: true, ..named }, None),
        ("a replayed membership", replayed, None),
        ("it has caught up", Evidence { has_caught_up: true, ..replayed }, Some(A)),
        ("its leader knows better", Evidence { of_leader: Some(B), ..named }, Some(B)),
    ] {
        assert_eq!(binds_to(evidence), expected, "{case}");
    }
}

#[test]
fn a_leader_draws_an_id_only_if_nobody_has_one() {
    for (own, of_members, in_log, expected) in [
        (Stated::Founder, None, None, None),
        (Stated::Founder, None, Some(A), Some(A)),
        (Stated::Nothing, Some(B), None, Some(B)),
        (Stated::Founder, Some(B), Some(A), Some(A)),
        (Stated::Bound(B), None, Some(A), Some(B)),
    ] {
        assert_eq!(id_to_log(own, of_members, in_log), expected, "{own:?}, {of_members:?}, {in_log:?}");
    }
    assert!(draws_id(LogIndex(1), false), "a majority of the founders may begin");
    assert!(draws_id(LogIndex(2), true) && !draws_id(LogIndex(2), false), "a member that is away may have one");
}

#[test]
fn commands_wait_for_the_id_of_a_new_cluster() {
    for (case, own, index, in_log, expected) in [
        ("empty founders", Stated::Founder, 0, None, true),
        ("founders with a snapshot", Stated::Founder, 1, None, true),
        ("the id is not committed yet", Stated::Founder, 2, Some(A), true),
        ("it is committed", Stated::Bound(A), 2, Some(A), false),
        ("a cluster from an earlier version", Stated::Founder, 2, None, false),
    ] {
        assert_eq!(holds_commands(own, LogIndex(index), in_log), expected, "{case}");
    }
}

#[test]
fn a_bound_node_refuses_a_founder_that_is_no_member() {
    let bound = Stated::Bound(A);
    for (case, own, peer, is_member, expected) in [
        ("a removed founder", bound, Stated::Founder, false, true),
        ("a late founder", bound, Stated::Founder, true, false),
        ("a member that this node has not heard of", bound, bound, false, false),
        ("an earlier version, or a joiner", bound, Stated::Nothing, false, false),
        ("a joiner is called by a new cluster", Stated::Nothing, Stated::Founder, false, false),
    ] {
        assert_eq!(refuses_peer(own, peer, is_member), expected, "{case}");
    }
}

#[test]
fn only_a_node_that_was_recovered_from_the_askers_id_says_so() {
    let bound = Record { id: Some(B), ..Record::default() };
    let recovered = Record { recovered_from: vec![A], ..bound.clone() };
    for (case, record, has_committed, founding, expected) in [
        ("an empty founder", &Record::default(), false, Some(A), [false, false]),
        ("a cluster without an id", &Record::default(), true, None, [true, false]),
        ("a restarted member", &bound, false, None, [true, false]),
        ("a restored node", &bound, true, Some(A), [true, false]),
        ("a recovered node", &recovered, true, Some(A), [true, true]),
        ("its own member asks", &recovered, true, Some(B), [true, false]),
        ("it has lost its log since", &recovered, false, Some(A), [true, false]),
    ] {
        let answer = answer(record, has_committed, false, Question { founding, ..Question::default() });
        assert_eq!([answer.has_committed, answer.was_recovered], expected, "{case}");
    }
}

#[test]
fn an_empty_founder_is_kept_out_by_a_cluster_that_has_committed_and_does_not_admit_it() {
    for (case, has_committed, admits, is_admitted, expected) in [
        ("an older cluster", true, false, false, Some(NodeId(2))),
        ("a founder with a mistyped token", false, false, false, None),
        ("it is late", true, true, false, None),
        ("it is late, and a founder's machine has another use now", true, false, true, None),
    ] {
        let answers =
            [(NodeId(1), Answer::default()), (NodeId(2), Answer { has_committed, admits, was_recovered: false })];
        assert_eq!(kept_out_by(&answers.into(), is_admitted), expected, "{case}");
    }
}

#[test]
fn a_member_stops_only_for_a_recovered_node_at_an_admitted_address_and_for_good_only_if_it_is_informed() {
    let recovered = Answer { has_committed: true, admits: false, was_recovered: true };
    let (since_led, since_start) = (None, Duration::ZERO);
    let led = KnownAddress { is_committed: true, is_admitted: true, has_caught_up: Some(true), since_led, since_start };
    let late = KnownAddress { since_start: LEADER_HEARD_WITHIN, ..led };
    let alone = KnownAddress { has_caught_up: None, ..late };
    for (case, answer, place, expected) in [
        ("the former majority", recovered, led, Some(Stop::ForGood)),
        ("another cluster", Answer { was_recovered: false, ..recovered }, led, None),
        ("a copy elsewhere", recovered, KnownAddress { is_committed: false, ..led }, None),
        ("a copy whose address was added", recovered, KnownAddress { is_admitted: false, ..led }, None),
        ("it may have missed a move", recovered, KnownAddress { has_caught_up: Some(false), ..late }, None),
        ("it has just started", recovered, KnownAddress { has_caught_up: None, ..led }, None),
        (
            "its leader has just stopped",
            recovered,
            KnownAddress { since_led: Some(Duration::ZERO), ..alone },
            Some(Stop::ForGood),
        ),
        (
            "it was cut off",
            recovered,
            KnownAddress { since_led: Some(LEADER_HEARD_WITHIN), ..alone },
            Some(Stop::ForNow),
        ),
        ("it has had no leader", recovered, alone, Some(Stop::ForNow)),
    ] {
        assert_eq!(stops_for_recovery(answer, place), expected, "{case}");
    }
}

#[test]
fn a_new_address_counts_once_the_member_has_answered_there() {
    let at = |list: &[(u64, &str)]| list.iter().map(|(id, at)| (NodeId(*id), (*at).to_owned())).collect::<Addresses>();
    let founders = at(&[(1, "a"), (2, "b"), (3, "c")]);
    let of = |addresses: &Addresses| member::founders(&addresses.keys().copied().collect::<Vec<_>>(), addresses);
    assert_eq!(admitted(None, &of(&founders)), founders);
    let changed = of(&at(&[(1, "a"), (2, "moved"), (4, "promoted")]));
    let added = MembershipChange::new().learner(NodeId(5)).info(NodeId(5), MemberInfo::at("added").encode());
    let changed = changed.changed(&added).unwrap();
    assert_eq!(admitted(Some(founders), &changed), at(&[(1, "a"), (2, "b"), (4, "promoted")]));
    let (own, member) = (Stated::Bound(A), Answer { has_committed: true, admits: true, was_recovered: false });
    assert!(shows_member(own, Some(own), member));
    assert!(!shows_member(own, None, member), "it is not connected");
    assert!(!shows_member(own, Some(own), Answer { admits: false, ..member }), "it is connected from elsewhere");
}

#[test]
fn of_a_restored_cluster_and_its_original_the_side_goes_on_that_was_serving_first() {
    let second = Duration::from_secs(1);
    for (case, founding, served_millis, expected) in [
        ("the original has never stopped", Some(A), Some(9001), Some(Side::Original)),
        ("it has come back", Some(A), Some(2000), Some(Side::Restored)),
        ("a member without a leader", Some(A), Some(0), Some(Side::Restored)),
        ("a drill at another address", Some(A), None, None),
        ("its own member asks", Some(B), Some(9001), None),
        ("an empty founder", None, Some(0), None),
    ] {
        let claim = served_millis.map(|served_millis| Claim { served_millis, age_millis: None });
        let question = Question { data_dir: 1, founding, claim };
        assert_eq!(continues(B, 9 * second, second, question), expected, "{case}");
    }
    let of = |served_millis, age| Question {
        data_dir: 1,
        founding: Some(A),
        claim: Some(Claim { served_millis, age_millis: Some(age) }),
    };
    assert_eq!(continues(B, 9 * second, second, of(2000, 8000)), None, "a later cluster");
    assert_eq!(continues(B, 9 * second, second, of(2000, 50_000)), Some(Side::Restored), "an earlier cluster");
    let unaware = of(9001, 50_000);
    assert_eq!(continues(B, 2 * second, second, unaware), None, "it may not have missed its majority yet");
}

/// A node in term 2 whose committed membership has these voters, each at the address `host-ID`.
fn other(node: u64, leader: Option<u64>, voters: &[u64]) -> NodeStatus {
    let member = |id| Member { role: "voter".into(), address: format!("host-{id}"), name: "n".into(), identity: 0 };
    NodeStatus {
        node: NodeId(node),
        role: if leader == Some(node) { "leader" } else { "follower" }.into(),
        leader: leader.map(NodeId),
        members: voters.iter().map(|id| (NodeId(*id), member(id))).collect(),
        term: 2,
        last_index: 5,
        commit_index: 5,
        membership_index: 5,
        ..NodeStatus::default()
    }
}

/// The status of [`OWN`], one of three voters, whose log ends with this term and index.
fn own(term: u64, index: u64) -> Status {
    let recovered = Recovered::fresh(Membership::of_voters([1, 2, 3].map(NodeId)));
    let status = Core::new(Config::new(OWN, 0), recovered, Instant(0)).unwrap().status();
    Status { last_log: LogId::new(Term(term), LogIndex(index)), ..status }
}

#[test]
fn only_a_recent_leader_tells_a_member_of_its_removal() {
    let (leader, bound) = (other(1, Some(1), &[1, 2]), Stated::Bound(A));
    for (case, own, stated, other, expected) in [
        ("it was removed", own(1, 4), bound, leader.clone(), true),
        ("before it had an id", own(1, 4), Stated::Founder, leader.clone(), true),
        ("it is a member", own(1, 4), bound, other(1, Some(1), &[1, 3]), false),
        ("a follower", own(1, 4), bound, other(2, Some(1), &[1, 2]), false),
        ("a deposed leader", own(3, 4), bound, leader.clone(), false),
        ("it is not committed", own(1, 4), bound, NodeStatus { commit_index: 4, ..leader.clone() }, false),
        ("a restored founder", own(1, 1), Stated::Founder, leader.clone(), false),
    ] {
        assert_eq!(is_removed(&own, stated, &[other]), expected, "{case}");
    }
}

#[test]
fn a_node_with_data_is_shut_out_only_by_too_many_for_a_majority() {
    let by = |peers: &[u64], code| {
        let refusal = Refusal { code, reason: String::new() };
        let refusals: BTreeMap<_, _> = peers.iter().map(|id| (NodeId(*id), refusal.clone())).collect();
        let barred = (code == CloseCode::WrongIncarnation).then_some((NodeId(1), refusal));
        Standing { refusals, barred, ..Standing::default() }
    };
    for (case, own, standing, expected) in [
        ("it is empty", own(0, 0), by(&[1], CloseCode::WrongIncarnation), true),
        ("one of three", own(1, 4), by(&[1], CloseCode::WrongIncarnation), false),
        ("two of three", own(1, 4), by(&[1, 2], CloseCode::WrongIncarnation), true),
        ("a second cluster", own(1, 4), by(&[1, 2], CloseCode::WrongCluster), false),
    ] {
        assert_eq!(is_shut_out(&own, &standing), expected, "{case}");
    }
}

#[test]
fn a_lone_founder_stops_only_for_a_leader_that_has_seen_a_member_at_its_address() {
    let leader = other(1, Some(1), &[1, 2, 3]);
    let mut unstarted = leader.clone();
    unstarted.members.values_mut().for_each(|member| member.name.clear());
    for (case, older, expected) in [
        ("its disk was lost", leader.clone(), true),
        ("a member that may have missed the removal", other(2, None, &[1, 2, 3]), false),
        ("it was removed", other(1, Some(1), &[1, 2]), false),
        ("its address was added by mistake", unstarted, false),
    ] {
        assert_eq!(stops_lone_founder(&older, |address| address == "host-3"), expected, "{case}");
    }
}
