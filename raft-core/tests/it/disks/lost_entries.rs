//! A follower that comes back with less than it has acknowledged. The scripts `reverted_*` show whole clusters.

use raft_core::{
    AppendEntries, AppendReject, ChangeError, Config, Event, Heartbeat, Input, LogId, LogIndex, MembershipChange,
    Message, NodeId,
};

use crate::server::{Server, ack, answer, append, appends, ask_vote, config, id, to, vote};

fn heartbeat(commit: u64) -> Message {
    Message::Heartbeat(Heartbeat { epoch: 1, commit: LogIndex(commit), round: None, needed_after: LogIndex(0) })
}

/// The rejection of `append` by a follower whose log of term 1 ends at `last`.
fn reject(append: &AppendEntries, last: u64) -> Message {
    let (last_index, commit_index, runs) = (LogIndex(last), LogIndex(0), vec![id(1, 1)]);
    Message::AppendReject(AppendReject { epoch: append.epoch, seq: append.seq, last_index, commit_index, runs })
}

fn losses(server: &Server) -> usize {
    server.events.iter().filter(|event| matches!(event, Event::FollowerLostEntries { .. })).count()
}

/// The leader of five, whose three entries only server 2 has acknowledged. Also returns the append that brought them.
fn leader() -> (Server, AppendEntries) {
    let (mut leader, probes) = Server::leading_with(Config { max_promotion_lag: 0, ..config() }, 5);
    for follower in 2..=5 {
        answer(&mut leader, follower, &probes);
    }
    let (_, sent) = leader.propose(&["a", "b", "c"]);
    answer(&mut leader, 2, &sent);
    (leader, appends(&sent, 2).remove(0))
}

/// The link to `follower` is reset, and it refuses the probe: it has only the first entry.
fn revert(leader: &mut Server, follower: u64) {
    let probe = appends(&leader.step(Input::LinkReset(NodeId(follower))), follower).remove(0);
    leader.receive(follower, 1, reject(&probe, 1));
    assert_eq!((losses(leader), leader.progress(follower).0), (1, 0));
}

fn ack_of(leader: &mut Server, follower: u64, append: &AppendEntries) {
    // Followers have their epochs in the order of their ids.
    leader.receive(follower, 1, ack(&AppendEntries { epoch: follower - 1, ..append.clone() }));
}

#[test]
fn what_a_follower_has_lost_counts_for_no_commit() {
    let (mut leader, append) = leader();
    revert(&mut leader, 2);
    ack_of(&mut leader, 2, &append);
    ack_of(&mut leader, 3, &append);
    assert_eq!(leader.commit(), 0, "the acknowledgement of server 2 is from before the loss");
    ack_of(&mut leader, 4, &append);
    assert_eq!(leader.commit(), 3);
}

#[test]
fn a_follower_that_has_lost_entries_is_not_told_to_stand() {
    let (mut leader, append) = leader();
    ack_of(&mut leader, 3, &append);
    revert(&mut leader, 2);
    leader.raft.transfer_leadership(leader.now, Some(NodeId(2))).unwrap();
    assert_eq!(to(&leader.settle(), 2), []);
}

#[test]
fn a_learner_that_has_lost_entries_is_not_promoted() {
    let (mut leader, probes) = Server::leading_with(Config { max_promotion_lag: 0, ..config() }, 1);
    assert_eq!(probes, []);
    leader.propose(&["a"]);
    let add = MembershipChange::new().learner(NodeId(2)).identity(NodeId(2), 0);
    leader.raft.change_membership(leader.now, &add).unwrap();
    let sent = leader.settle();
    answer(&mut leader, 2, &sent);
    assert_eq!(leader.progress(2).0, 2);
    revert(&mut leader, 2);
    let refused = leader.raft.change_membership(leader.now, &MembershipChange::new().voter(NodeId(2)));
    assert!(matches!(refused, Err(ChangeError::NotCaughtUp { lag: 2, .. })), "{refused:?}");
}

#[test]
fn a_rejection_that_an_acknowledgement_has_overtaken_is_no_loss() {
    let (mut leader, _) = leader();
    let [first, second] = ["d", "e"].map(|command| appends(&leader.propose(&[command]).1, 2).remove(0));
    leader.receive(2, 1, ack(&first));
    for _ in 0..2 {
        leader.receive(2, 1, reject(&second, 3));
    }
    assert_eq!((losses(&leader), leader.progress(2).0), (0, 4));
}

/// A follower of version 0.1.0 commits up to any heartbeat's commit index that lies within its log.
#[test]
fn a_follower_with_other_entries_is_not_told_to_commit_them() {
    let (mut leader, sent) = Server::leading(3, &[1]);
    leader.receive(2, 2, ack(&appends(&sent, 2)[0]));
    let (_, sent) = leader.propose(&["a"]);
    leader.receive(2, 2, ack(&appends(&sent, 2)[0]));
    assert_eq!(leader.commit(), 2);
    let probe = appends(&leader.step(Input::LinkReset(NodeId(2))), 2).remove(0);
    let mut sent = leader.receive(2, 2, reject(&probe, 2));
    sent.extend(leader.pass(100));
    let commit = |body| if let Message::Heartbeat(heartbeat) = body { Some(heartbeat.commit.0) } else { None };
    assert_eq!((losses(&leader), to(&sent, 2).into_iter().filter_map(commit).max()), (1, Some(0)));
}

#[test]
fn entries_are_lost_until_the_disk_has_them_again() {
    let mut server = Server::following(3, 1, &[1]);
    assert!(!server.raft.lost_entries());
    server.receive(2, 1, heartbeat(3));
    server.receive(2, 1, append(2, id(1, 1), &[1], 3));
    server.quick_disk = false;
    server.receive(2, 1, append(3, id(1, 2), &[1], 3));
    assert!(server.raft.lost_entries());
    server.persist();
    assert!(!server.raft.lost_entries());
}

/// A leader of version 0.1.0 goes on like this, and never sends the entries.
#[test]
fn a_follower_that_must_refuse_what_it_has_acknowledged_knows_of_the_loss() {
    let mut server = Server::following(3, 1, &[1, 1, 1]);
    server.receive(3, 2, heartbeat(3));
    assert_eq!((server.commit(), server.raft.lost_entries()), (0, false));
    server.receive(3, 2, append(1, id(2, 3), &[], 3));
    assert_eq!((server.commit(), server.raft.lost_entries()), (0, true));
}

#[test]
fn a_server_that_has_lost_entries_votes_only_for_one_that_has_them() {
    let grants = |candidate, last_log: LogId| {
        let mut server = Server::following(3, 3, &[1]);
        server.receive(2, 3, heartbeat(5));
        to(&server.receive(candidate, 9, ask_vote(last_log)), candidate) == [vote(9, true)]
    };
    assert!(grants(3, id(3, 5)) && grants(3, id(4, 6)));
    assert!(!grants(3, id(3, 4)) && !grants(3, id(2, 7)));
    assert!(grants(2, id(2, 5)) && !grants(2, id(3, 4)), "the leader that has told of the loss");
}
