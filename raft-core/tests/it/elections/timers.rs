//! When a server campaigns, and when a leader steps down.

use std::time::Duration;

use raft_core::{
    Config, Envelope, Heartbeat, Input, Instant, Lease, LogIndex, Membership, Message, NodeId, Raft, Recovered, Role,
    Term,
};

use crate::server::{Server, config, heartbeat_reply, vote};

/// After a pause, timers are overdue, and the messages that they wait for are still in the inbox. Those messages count
/// first.
#[test]
fn what_came_in_during_a_pause_counts_before_the_silence_does() {
    let message =
        |from, term, body| Input::Message(Envelope { from: NodeId(from), to: NodeId(1), term: Term(term), body });
    // A leader of five: the quorum has answered, and its disk is done.
    let mut leader = Server::with(Config { check_quorum: true, ..config() }, 5);
    leader.time_out();
    for voter in [2, 3] {
        leader.receive(voter, 1, vote(1, true));
    }
    leader.pass(100);
    leader.raft.propose(leader.now, &["x"]).expect("leads");
    let write = leader.raft.take_output().write.expect("there is something to write");
    leader.now = leader.now + Duration::from_secs(5);
    leader.raft.step(leader.now, Input::Wake);
    leader.raft.step(leader.now, message(2, 1, heartbeat_reply(1, 1, 0)));
    leader.raft.step(leader.now, message(3, 1, heartbeat_reply(2, 1, 0)));
    leader.raft.step(leader.now, Input::Persisted(write.seq));
    leader.settle();
    assert!(leader.raft.is_leader());

    // A follower: a heartbeat of its leader has arrived.
    let mut follower = Server::following(3, 1, &[1]);
    follower.now = follower.now + Duration::from_secs(5);
    follower.raft.step(follower.now, Input::Wake);
    let heartbeat = Heartbeat { epoch: 1, commit: LogIndex(0), round: Some(9), needed_after: LogIndex(0) };
    follower.raft.step(follower.now, message(2, 1, Message::Heartbeat(heartbeat)));
    follower.settle();
    assert_eq!((follower.term(), follower.raft.status().role), (1, Role::Follower));
}

#[test]
fn the_only_voter_stands_at_once_unless_it_may_have_promised_a_lease() {
    let stands = |voters: &[u64], term: u64, has_leases: bool| {
        let mut recovered = Recovered::fresh(Membership::of_voters(voters.iter().copied().map(NodeId)));
        recovered.hard_state.current_term = Term(term);
        let lease = has_leases.then_some(Lease { drift_per_mille: 10 });
        let mut raft = Raft::new(Config { lease, ..Config::new(NodeId(1), 0) }, recovered, Instant(5)).expect("starts");
        raft.step(Instant(5), Input::Wake);
        let _ = raft.take_output();
        raft.status().role != Role::Follower
    };
    assert!(stands(&[1], 0, false) && stands(&[1], 3, false) && stands(&[1], 0, true));
    assert!(!stands(&[1], 3, true), "a leader that removes itself may still answer reads");
    assert!(!stands(&[1, 2], 0, false) && !stands(&[2], 0, false));
}
