use raft_core::{Config, LogId, Membership, NodeId, Recovered};

use super::*;

/// Node 1 of three, which follows node 2 and has applied its ten entries.
struct Scene {
    own: Own,
    availability: Availability,
    now: Instant,
}

impl Scene {
    fn new() -> Scene {
        let founders = Recovered::fresh(Membership::of_voters([1, 2, 3].map(NodeId)));
        let core = raft_core::Raft::new(Config::new(NodeId(1), 0), founders, raft_core::Instant(0));
        let mut status = core.unwrap().status();
        status.leader = Some(NodeId(2));
        status.membership_index = LogIndex(5);
        let own = Own { status, is_barred: false, is_in_repair: false, awaits_raise: false, gets_snapshot: false };
        let mut scene = Scene { own, availability: Availability::default(), now: Instant::now() };
        scene.has(10, 10);
        scene
    }

    fn has(&mut self, committed: u64, applied: u64) {
        let status = &mut self.own.status;
        status.last_log = LogId::new(Term(2), LogIndex(committed));
        status.durable_index = LogIndex(committed);
        status.commit_index = LogIndex(committed);
        status.applied_index = LogIndex(applied);
    }

    /// The verdict after so many seconds, in each of which another node would say what `other` makes of its number.
    fn after(&mut self, seconds: u64, other: impl Fn(u64) -> Peer) -> Option<Unavailable> {
        for second in 0..seconds {
            self.availability.judge(&self.own, self.now);
            self.now += Duration::from_secs(1);
            self.own.status.writing_for = self.own.status.writing_for.map(|time| time + Duration::from_secs(1));
            if self.availability.needs_others(self.now) {
                self.availability.hear(&self.own.status, &[other(second)], self.now);
            }
        }
        self.availability.judge(&self.own, self.now)
    }
}

fn peer(last: u64, applied: u64) -> Peer {
    let [last, applied, membership_index] = [last, applied, 5].map(LogIndex);
    Peer { leads_in: None, last, committed: applied, applied, membership_index, our_identity: Some(0) }
}

#[test]
fn a_hung_log_closes_the_port_until_the_node_has_caught_up() {
    let others: [fn(u64) -> Peer; 2] = [|_| peer(30, 30), |second| peer(40 + second, 30 + second)];
    for other in others {
        let mut scene = Scene::new();
        scene.own.status.writing_for = Some(Duration::ZERO);
        assert_eq!(scene.after(7, other), Some(Unavailable::Stalled));
        scene.own.status.writing_for = None;
        scene.has(50, 20);
        assert_eq!(scene.after(0, other), Some(Unavailable::Stalled));
        scene.has(50, 40);
        assert_eq!(scene.after(0, other), None);
    }
}

#[test]
fn the_port_stays_open_while_all_disks_pause() {
    for other in [peer(10, 10), peer(11, 10), peer(13, 12)] {
        let mut scene = Scene::new();
        scene.own.status.writing_for = Some(Duration::ZERO);
        assert_eq!(scene.after(60, |_| other), None, "{other:?}");
        assert_eq!(scene.after(2, |_| peer(20, 20)), None, "their disks are back a moment earlier");
    }
}

#[test]
fn a_large_entry_is_no_hung_store() {
    let mut scene = Scene::new();
    scene.has(11, 10);
    assert_eq!(scene.after(60, |_| Peer { applied: LogIndex(10), ..peer(11, 11) }), None, "all work on it");
    assert_eq!(scene.after(8, |_| peer(11, 11)), None, "this node is slower");
    assert_eq!(scene.after(4, |_| peer(11, 11)), Some(Unavailable::Stalled));
}

#[test]
fn a_node_without_a_leader_believes_only_a_peer_that_knows_more() {
    let verdict = |other: Peer| {
        let mut scene = Scene::new();
        scene.own.status.leader = None;
        scene.after(60, |_| other)
    };
    let without = |index| Peer { our_identity: None, membership_index: LogIndex(index), ..peer(20, 15) };
    assert_eq!(verdict(peer(20, 20)), None, "it is only cut off from the leader");
    assert_eq!(verdict(without(3)), None, "that was before this node was added");
    assert_eq!(verdict(without(18)), None, "that is not committed");
    assert_eq!(verdict(Peer { leads_in: Some(Term(1)), ..without(3) }), None, "a deposed leader");
    for other in
        [without(12), Peer { our_identity: Some(7), ..without(12) }, Peer { leads_in: Some(Term(9)), ..without(3) }]
    {
        assert_eq!(verdict(other), Some(Unavailable::NoMember), "{other:?}");
    }
}

#[test]
fn a_node_serves_once_it_has_applied_its_membership_and_is_repaired() {
    let mut scene = Scene::new();
    let other = |_| peer(10, 10);
    let with = std::mem::replace(&mut scene.own.status.membership, Membership::default().into());
    assert_eq!(scene.after(0, other), Some(Unavailable::NoMember));
    scene.own.status.membership = with;
    scene.has(10, 4);
    assert_eq!(scene.after(0, other), Some(Unavailable::NoMember));
    scene.has(10, 5);
    assert_eq!(scene.after(0, other), None);
    scene.own.is_in_repair = true;
    assert_eq!(scene.after(0, other), Some(Unavailable::Repair));
}

#[test]
fn an_initial_voter_that_has_lost_its_disk_is_no_member() {
    let mut scene = Scene::new();
    scene.has(0, 0);
    assert_eq!(scene.after(0, |_| peer(0, 0)), None);
    scene.own.is_barred = true;
    assert_eq!(scene.after(0, |_| peer(0, 0)), Some(Unavailable::NoMember));
}

#[test]
fn restored_data_are_not_served_before_their_revision_is_raised() {
    let mut scene = Scene::new();
    scene.own.awaits_raise = true;
    assert_eq!(scene.after(20, |_| peer(10, 10)), Some(Unavailable::Restored));
    scene.own.awaits_raise = false;
    assert_eq!(scene.after(0, |_| peer(10, 10)), None);
}
