//! The transitions of one node. The model test runs whole clusters.

mod rules;

use std::io;
use std::num::NonZeroU64;
use std::time::{Duration, SystemTime};

use raft_core::{
    AppendEntries, Config, EntryKind, Envelope, HardState, Input, LogId, Membership, Message, Raft as Core, Recovered,
    Segment, Term,
};
use raft_net::CloseCode;
use raft_net::founding::{Answer, FoundingId, Question, Stated};

use super::event::{Inquiry, Notice, PeerReport};
use super::standing::Refusal;
use super::*;
use crate::base::disk_id::DiskId;
use crate::base::error::Fatal;
use crate::founding::record::Record;
use crate::peers::beginning::Beginning;
use crate::peers::member;
use crate::peers::roster::Addresses;

const REQUESTED: Wait = Wait { timeout: Duration::from_secs(5), is_requested: true };
const UNREQUESTED: Wait = Wait { is_requested: false, ..REQUESTED };
const HOME: GroupId = GroupId::FIRST;
const CLUSTER: FoundingId = FoundingId(NonZeroU64::MIN);
const OTHER_CLUSTER: Answer = Answer { has_committed: true, admits: false, was_recovered: false };

/// The groups of node 1, and what its connected peers state.
#[derive(Default)]
struct Surroundings {
    groups: BTreeMap<GroupId, Core>,
    stated: BTreeMap<NodeId, Stated>,
}

impl Environment for Surroundings {
    fn core(&self, group: GroupId) -> Option<&Core> {
        self.groups.get(&group)
    }

    fn open_groups(&self) -> Vec<GroupId> {
        self.groups.keys().copied().collect()
    }

    fn addresses(&self) -> Addresses {
        member::addresses(self.groups[&HOME].membership().1, &Addresses::new())
    }

    fn stated_by(&self, peer: NodeId) -> Option<Stated> {
        self.stated.get(&peer).copied()
    }

    fn reports(&self) -> Vec<PeerReport> {
        Vec::new()
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }
}

/// A group with these initial members, in which nothing was ever written.
fn empty(members: &[u64]) -> Recovered {
    let addresses: Addresses = members.iter().map(|id| (NodeId(*id), format!("host-{id}"))).collect();
    Recovered::fresh(member::founders(&addresses.keys().copied().collect::<Vec<_>>(), &addresses))
}

fn with_term(recovered: Recovered) -> Recovered {
    Recovered { hard_state: HardState { current_term: Term(1), voted_for: None }, ..recovered }
}

fn with_entry(recovered: Recovered) -> Recovered {
    Recovered { runs: vec![LogId::new(Term(1), LogIndex(1))], last_index: LogIndex(1), ..with_term(recovered) }
}

/// A log with two entries, of which the second has the UUID.
fn of_cluster(members: &[u64]) -> Recovered {
    let recovered = with_entry(empty(members));
    let info = member::recovered(
        &recovered.membership.info(NodeId(1)),
        0,
        CLUSTER,
        Beginning::at(SystemTime::UNIX_EPOCH, false),
    );
    let changes = vec![(LogIndex(2), recovered.membership.clone().with_info(NodeId(1), info))];
    Recovered { last_index: LogIndex(2), changes, ..recovered }
}

/// A lifecycle with its environment. All times are milliseconds.
struct Bench {
    lifecycle: Lifecycle,
    around: Surroundings,
}

impl Bench {
    fn new(wait: Option<Wait>) -> Self {
        Bench { lifecycle: Lifecycle::new(wait), around: Surroundings::default() }
    }

    fn step(&mut self, at: u64, event: Event) -> Vec<Action> {
        self.lifecycle.step(Instant::from_millis(at), event, &self.around)
    }

    fn add(&mut self, group: GroupId, recovered: Recovered) {
        self.around.groups.insert(group, Core::new(Config::new(NodeId(1), 0), recovered, Instant(0)).unwrap());
    }

    /// Opens a further group.
    fn open(&mut self, at: u64, recovered: Recovered) -> GroupId {
        let group = GroupId(self.around.groups.len() as u64 + 1);
        self.add(group, recovered);
        self.step(at, Event::Opened(group));
        group
    }

    fn open_home(&mut self, at: u64, recovered: Recovered, id: Option<FoundingId>) {
        self.add(HOME, recovered);
        let record = Record { disk: DiskId(1), id, ..Record::default() };
        let start = HomeStart { record, disk: DiskId(1), unused_id: FoundingId::random(), is_reachable: true };
        self.step(at, Event::HomeOpened(start));
    }

    fn accept(&mut self, at: u64, peer: u64) {
        self.step(at, Event::Accepted(NodeId(peer)));
    }

    fn refuse(&mut self, peer: u64, code: CloseCode) {
        self.step(0, Event::Refused(NodeId(peer), Refusal { code, reason: "because".into() }));
    }

    fn answer(&mut self, at: u64, peer: u64, answer: Answer) -> Vec<Action> {
        self.step(at, Event::Answered { peer: NodeId(peer), address: format!("host-{peer}"), answer: Some(answer) })
    }

    /// The state of the group at this time.
    fn state_at(&mut self, at: u64, group: GroupId) -> State {
        if Instant::from_millis(at) >= self.lifecycle.deadline() {
            self.step(at, Event::Time);
        }
        self.lifecycle.state(group).clone()
    }

    fn is_active_at(&mut self, at: u64, group: GroupId) -> bool {
        self.state_at(at, group) == State::Active
    }

    fn awaited(&self) -> Vec<u64> {
        self.lifecycle.published.awaited.iter().map(|id| id.0).collect()
    }
}

#[test]
fn after_a_request_for_a_cluster_an_initial_member_waits_for_the_others_only_for_a_while() {
    let mut node = Bench::new(Some(REQUESTED));
    let group = node.open(100, empty(&[1, 2, 3]));
    node.accept(200, 2);
    assert!(!node.is_active_at(200, group), "node 3 has not been heard");
    node.accept(200, 3);
    assert!(node.is_active_at(200, group));
    // The next group need not ask those who have answered, nor wait for the others as long again.
    let [same, first, second] = [(300, 3), (300, 4), (400, 4)].map(|(at, third)| node.open(at, empty(&[1, 2, third])));
    assert_eq!([same, first, second].map(|group| node.is_active_at(5299, group)), [true, false, false]);
    assert!(node.is_active_at(5300, first) && node.is_active_at(5300, second));
}

#[test]
fn any_other_initial_member_waits_for_all_and_names_those_that_are_missing() {
    let mut node = Bench::new(Some(UNREQUESTED));
    let group = node.open(0, empty(&[1, 2, 3]));
    node.accept(0, 2);
    let actions = node.step(5000, Event::Time);
    std::assert_matches!(&actions[..], [Action::Log(Notice::Awaits(_, missing))] if *missing == [NodeId(3)]);
    assert_eq!(node.lifecycle.deadline(), Instant::NEVER);
    assert_eq!(node.awaited(), [3]);
    node.accept(999_000, 3);
    assert!(node.is_active_at(999_000, group) && node.awaited().is_empty());
}

#[test]
fn an_initial_member_is_only_late_if_a_peer_that_takes_part_admits_it() {
    let mut node = Bench::new(Some(UNREQUESTED));
    let group = node.open(0, empty(&[1, 2, 3]));
    node.step(0, Event::Heard { group, peer: NodeId(2) });
    assert_eq!(node.awaited(), [2, 3], "node 2 may yet refuse it");
    node.accept(0, 2);
    node.step(0, Event::Heard { group, peer: NodeId(2) });
    assert!(!node.is_active_at(4999, group), "node 3 may know better");
    assert!(node.is_active_at(5000, group) && node.awaited().is_empty());
}

#[test]
fn a_node_that_gets_data_forgets_the_request_and_waits_for_no_member_that_is_down() {
    let mut node = Bench::new(Some(UNREQUESTED));
    let first = node.open(0, with_entry(empty(&[1, 2])));
    std::assert_matches!(node.step(0, Event::Turn(first))[..], [Action::DeleteBootstrapRequest]);
    assert!(!node.lifecycle.watches(first));
    let second = node.open(0, empty(&[1, 2, 3]));
    assert!(node.is_active_at(5000, second));
}

#[test]
fn a_lone_initial_member_listens_unless_a_cluster_was_requested() {
    for (wait, asker, before, after) in [
        (REQUESTED, Some(CLUSTER), Gate::Open, State::Active),
        (UNREQUESTED, None, Gate::Closed, State::Active),
        (UNREQUESTED, Some(CLUSTER), Gate::Closed, State::Sought),
    ] {
        let mut node = Bench::new(Some(wait));
        node.open_home(0, empty(&[1]), None);
        let question = Question { founding: asker, ..Question::default() };
        node.step(10, Event::Asked(Inquiry { from: NodeId(2), question, is_member: false, looks_alike: true }));
        assert_eq!(node.state_at(4999, HOME).gate(), before);
        assert_eq!(node.lifecycle.published.is_listening, before == Gate::Closed);
        assert_eq!(node.state_at(5000, HOME), after);
        assert!(!node.lifecycle.published.is_listening);
    }
}

#[test]
fn an_empty_initial_member_with_a_term_is_kept_out_until_the_answer_changes() {
    let mut node = Bench::new(Some(REQUESTED));
    node.open_home(0, with_term(empty(&[1, 2, 3])), None);
    assert!(!node.is_active_at(4999, HOME) && node.is_active_at(5000, HOME));
    node.answer(6000, 3, OTHER_CLUSTER);
    assert_eq!(node.state_at(6000, HOME), State::KeptOut);
    assert_eq!(node.lifecycle.published.kept_out_by, Some(NodeId(3)));
    node.answer(7000, 3, Answer::default());
    assert!(node.is_active_at(7000, HOME));
}

#[test]
fn an_initial_member_that_a_bound_one_has_admitted_does_not_lead_even_after_that_one_is_gone() {
    let mut node = Bench::new(Some(UNREQUESTED));
    node.open_home(0, empty(&[1, 2, 3]), None);
    node.around.stated.insert(NodeId(3), Stated::Bound(CLUSTER));
    node.accept(0, 3);
    node.around.stated.clear();
    node.accept(0, 2);
    assert_eq!(node.state_at(0, HOME), State::Late);
}

#[test]
fn a_bound_initial_member_does_not_lead_before_its_log_has_the_uuid() {
    let mut node = Bench::new(Some(REQUESTED));
    node.open_home(0, with_term(empty(&[1, 2, 3])), Some(CLUSTER));
    node.step(5000, Event::Time);
    node.step(5000, Event::Turn(HOME));
    assert_eq!(node.state_at(5000, HOME), State::Late);
    node.add(HOME, of_cluster(&[1, 2, 3]));
    node.step(5000, Event::Turn(HOME));
    assert!(node.is_active_at(5000, HOME));
}

#[test]
fn a_node_that_remembers_something_or_cannot_be_called_or_joins_does_not_wait() {
    let mut node = Bench::new(Some(UNREQUESTED));
    for recovered in [empty(&[1]), Recovered::fresh(Membership::default())] {
        let group = node.open(0, recovered);
        assert!(node.is_active_at(0, group));
    }
    let mut node = Bench::new(None);
    let group = node.open(0, empty(&[1, 2, 3]));
    assert!(node.is_active_at(0, group), "there was something on the disk");
}

#[test]
fn a_node_that_is_known_with_another_disk_is_barred_until_its_next_start() {
    let mut node = Bench::new(None);
    node.refuse(3, CloseCode::WrongNode);
    let early = node.open(0, empty(&[1, 2, 3]));
    assert!(node.is_active_at(0, early), "the peer may not have opened the group");
    for peer in [3, 2] {
        node.refuse(peer, CloseCode::WrongIncarnation);
    }
    let [alone, remembered] = [empty(&[1]), with_term(empty(&[1, 2, 3]))].map(|recovered| node.open(0, recovered));
    assert!(node.is_active_at(0, alone) && node.is_active_at(0, remembered));
    node.accept(0, 3);
    let late = node.open(0, empty(&[1, 2, 3]));
    node.accept(0, 2);
    assert_eq!([early, late].map(|group| node.state_at(9000, group)), [State::Barred, State::Barred]);
    let standing = &node.lifecycle.published;
    assert!(standing.refusals.is_empty() && matches!(standing.barred, Some((NodeId(3), _))));
    let added_again = node.open(0, empty(&[1, 2, 3]));
    assert!(node.is_active_at(0, added_again));
}

#[test]
fn other_groups_wait_until_the_home_group_has_a_uuid_and_an_entry_even_one_that_is_not_durable() {
    let mut node = Bench::new(Some(UNREQUESTED));
    node.open_home(0, Recovered::fresh(Membership::default()), Some(CLUSTER));
    let group = node.open(0, empty(&[1]));
    assert_eq!(node.state_at(0, group), State::AwaitingHome);
    let entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &[b"x"]).unwrap().into();
    let append = AppendEntries { epoch: 0, seq: 1, prev_log: LogId::ZERO, leader_commit: LogIndex::ZERO, entries };
    let message = Envelope { from: NodeId(2), to: NodeId(1), term: Term(1), body: Message::AppendEntries(append) };
    node.around.groups.get_mut(&HOME).unwrap().step(Instant(0), Input::Message(message));
    node.step(0, Event::Turn(HOME));
    assert!(node.is_active_at(0, group) && !node.lifecycle.published.awaits_home);
}

#[test]
fn a_record_that_cannot_be_stored_is_tried_again_in_each_round_and_logged_once() {
    let mut node = Bench::new(None);
    node.open_home(0, of_cluster(&[1, 2]), Some(CLUSTER));
    for (at, has_failed, is_logged) in [(1000, true, true), (2000, true, false), (3000, false, false)] {
        let result = if has_failed { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) };
        assert_eq!(!node.step(at, Event::Stored(result)).is_empty(), is_logged);
        assert_eq!(node.step(at, Event::Time).iter().any(|action| matches!(action, Action::Store(_))), has_failed);
    }
}

#[test]
fn nothing_is_due_after_the_end_of_the_home_group() {
    let mut node = Bench::new(None);
    node.open_home(0, of_cluster(&[1, 2]), Some(CLUSTER));
    node.around.groups.clear();
    node.step(0, Event::Closed(HOME));
    assert_eq!(node.lifecycle.deadline(), Instant::NEVER);
}

#[test]
fn the_time_to_hear_from_a_leader_begins_when_the_home_group_is_open() {
    let mut node = Bench::new(None);
    node.open_home(60_000, of_cluster(&[1, 2, 3]), Some(CLUSTER));
    let recovered = Answer { was_recovered: true, ..OTHER_CLUSTER };
    assert!(node.answer(64_999, 3, recovered).is_empty());
    let actions = node.answer(65_000, 3, recovered);
    std::assert_matches!(actions[..], [Action::Stop(Fatal::RecoveredElsewhere { is_certain: false, .. })]);
}
