//! Heartbeat rounds that confirm reads: which followers a leader asks, and when.

use std::time::Duration;

use raft_core::{Config, Envelope, Heartbeat, Input, Message, NodeId, ReadId, ReadIndex, ReadOutcome};

use crate::hand::{Server, ack, appends, beat_reply, config};

/// A leader in a cluster of `voters` that has committed an entry of its term: before that it may answer no read.
fn leader(voters: u64) -> Server {
    let (mut leader, sent) = Server::leading_with(Config { no_op_on_election: true, ..config() }, voters);
    (2..=voters).for_each(|from| drop(leader.receive(from, 1, ack(&appends(&sent, from)[0]))));
    assert_eq!(leader.commit(), 1);
    // All followers answer the first heartbeat, the one with the highest id first. So that one counts as the fastest.
    let round = asked(&leader.pass(100)).first().expect("a heartbeat is due").1;
    (2..=voters).rev().for_each(|from| drop(answer(&mut leader, from, round)));
    leader
}

/// The heartbeats that ask for an answer: their receivers and rounds.
fn asked(sent: &[Envelope]) -> Vec<(u64, u64)> {
    let round = |envelope: &Envelope| match envelope.body {
        Message::Heartbeat(Heartbeat { round, .. }) => round.map(|round| (envelope.to.0, round)),
        _ => None,
    };
    sent.iter().filter_map(round).collect()
}

/// Asks for a read. Returns its id, and the heartbeats that are sent for it.
fn read(leader: &mut Server) -> (ReadId, Vec<(u64, u64)>) {
    let id = leader.raft.read_index(leader.now).expect("it leads");
    (id, asked(&leader.settle()))
}

/// A follower answers a round. Returns the reads that are confirmed by that.
fn answer(leader: &mut Server, from: u64, round: u64) -> Vec<ReadId> {
    leader.now = leader.now + Duration::from_micros(10);
    let reply = beat_reply(from - 1, round, 1);
    let (from, to, term) = (NodeId(from), NodeId(1), leader.raft.current_term());
    leader.raft.step(leader.now, Input::Message(Envelope { from, to, term, body: Message::HeartbeatReply(reply) }));
    let ready = leader.raft.take_output().reads.into_iter().filter_map(|read| match read {
        ReadOutcome::Ready { id, .. } => Some(id),
        ReadOutcome::Lost { .. } => None,
    });
    ready.collect()
}

#[test]
fn reads_ask_as_many_as_a_majority_needs_and_the_quickest_of_them() {
    for (voters, expected) in [(1, vec![]), (2, vec![2]), (3, vec![3]), (4, vec![3, 4]), (5, vec![4, 5])] {
        let mut leader = if voters == 1 { Server::leading(1, &[]).0 } else { leader(voters) };
        if voters == 1 {
            leader.propose(&["x"]);
        }
        let (_, sent) = read(&mut leader);
        assert_eq!(sent.iter().map(|(to, _)| *to).collect::<Vec<_>>(), expected, "of {voters}");
    }
}

#[test]
fn who_does_not_answer_holds_up_a_read_for_a_moment_and_is_not_asked_again() {
    let mut leader = leader(3);
    let (first, sent) = read(&mut leader);
    let [(3, round)] = sent[..] else { panic!("{sent:?}") };
    // The remaining followers are asked after an eighth of the heartbeat interval, 12.5 ms.
    assert_eq!(asked(&leader.pass(10)), []);
    let all = asked(&leader.pass(3));
    assert_eq!(all, [(2, round), (3, round)]);
    assert_eq!(answer(&mut leader, 2, round), [first]);
    let (second, sent) = read(&mut leader);
    assert_eq!(sent, [(2, round + 1)]);
    assert_eq!(answer(&mut leader, 2, round + 1), [second]);
    // While no read waits, the next round begins with the next regular heartbeat.
    assert_eq!(asked(&leader.pass(80)), []);
    assert_eq!(asked(&leader.pass(20)).len(), 2);
}

#[test]
fn who_is_cut_off_is_asked_only_if_there_is_nobody_else() {
    let mut leader = leader(3);
    leader.step(Input::LinkReset(NodeId(3)));
    assert_eq!(read(&mut leader).1.first().map(|(to, _)| *to), Some(2));
}

/// A leader that was paused for about an election timeout sends heartbeats before it steps down.
///
/// Most likely the others have not noticed the pause. If they have elected another leader, their next message says so.
#[test]
fn a_leader_that_stood_still_asks_before_it_resigns() {
    let (timeout, interval) = (config().election_timeout, config().heartbeat_interval);
    let beats = |sent: &[Envelope]| sent.iter().filter(|sent| matches!(sent.body, Message::Heartbeat(_))).count();
    for pause in [timeout + interval / 2, timeout.saturating_sub(Duration::from_millis(1))] {
        let (mut server, _) = Server::leading_with(Config { check_quorum: true, ..config() }, 3);
        server.now = server.now + pause;
        assert_eq!((beats(&server.step(Input::Wake)), server.raft.is_leader()), (2, true));
        // Only the time in which the followers had been asked counts: one heartbeat interval before the pause, and two
        // after it.
        server.pass(199);
        assert!(server.raft.is_leader(), "after {pause:?}");
        server.pass(1);
        assert!(!server.raft.is_leader(), "nobody has answered");
    }
    let (mut server, _) = Server::leading_with(Config { check_quorum: true, ..config() }, 3);
    server.now = server.now + timeout * 2;
    server.step(Input::Wake);
    assert!(!server.raft.is_leader(), "somebody else may lead by now");
}

/// Without CheckQuorum it may lead like that for ever.
#[test]
fn a_leader_without_a_majority_keeps_only_the_requests_that_a_follower_may_still_wait_for() {
    let (mut leader, mut round) = (leader(5), 0);
    for id in 1..=1000 {
        leader.receive(2, 1, Message::ReadIndex(ReadIndex { id }));
        round = asked(&leader.pass(100)).last().expect("a heartbeat is due").1;
    }
    let reply = |from| Message::HeartbeatReply(beat_reply(from - 1, round, 1));
    let sent = [2, 3].map(|from| leader.receive(from, 1, reply(from))).concat();
    let id =
        |envelope: &Envelope| if let Message::ReadIndexReply(reply) = &envelope.body { Some(reply.id) } else { None };
    let answered: Vec<u64> = sent.iter().filter_map(id).collect();
    let awaited = (2 * config().election_timeout).as_millis() as usize / 100;
    assert!((awaited..awaited + 5).contains(&answered.len()) && answered.last() == Some(&1000), "{answered:?}");
}
