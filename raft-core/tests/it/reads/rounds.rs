//! Heartbeat rounds that confirm reads: which followers a leader asks, and when.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use raft_core::{Config, Envelope, Heartbeat, Input, Instant, Message, NodeId, ReadId, ReadIndex, ReadOutcome};

use crate::server::{Server, ack, appends, beat_reply, config};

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
    hear(leader, from, round);
    ready(leader.raft.take_output().reads)
}

/// Delivers a follower's answer to a round, and leaves the output where it is.
fn hear(leader: &mut Server, from: u64, round: u64) {
    let reply = beat_reply(from - 1, round, 1);
    let (from, to, term) = (NodeId(from), NodeId(1), leader.raft.current_term());
    leader.raft.step(leader.now, Input::Message(Envelope { from, to, term, body: Message::HeartbeatReply(reply) }));
}

fn ready(reads: Vec<ReadOutcome>) -> Vec<ReadId> {
    let ready = reads.into_iter().filter_map(|read| match read {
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
fn a_third_round_begins_when_one_is_answered_or_after_two_milliseconds() {
    for is_answered in [true, false] {
        let mut leader = leader(3);
        let [(first, sent), (second, more)] = [(); 2].map(|()| read(&mut leader));
        let round = sent[0].1;
        assert_eq!(more, [(3, round + 1)]);
        let [(third, none), (fourth, nor)] = [(); 2].map(|()| read(&mut leader));
        assert_eq!([none, nor, asked(&leader.pass(1))].concat(), []);
        if is_answered {
            let reply = Message::HeartbeatReply(beat_reply(2, round, 1));
            assert_eq!(asked(&leader.receive(3, 1, reply)), [(3, round + 2)]);
        } else {
            assert_eq!(asked(&leader.pass(1)), [(3, round + 2)]);
            assert_eq!(answer(&mut leader, 3, round), [first]);
        }
        assert_eq!(answer(&mut leader, 3, round + 1), [second]);
        assert_eq!(answer(&mut leader, 3, round + 2), [third, fourth]);
        assert!(leader.raft.deadline() > leader.now + Duration::from_millis(50), "nothing is due but the heartbeat");
    }
}

/// Reads at a leader whose followers answer after `trip`, one each `apart`, for a second. Returns how long each read
/// took that was confirmed, and how many rounds there were.
fn reads_over(trip: Duration, apart: Duration) -> (Vec<Duration>, u64) {
    let mut leader = leader(3);
    let (mut next_read, end) = (leader.now, leader.now + Duration::from_secs(1));
    let (mut begun, mut took, mut rounds) = (BTreeMap::new(), Vec::new(), None);
    let mut answers = VecDeque::<(Instant, u64, u64)>::new();
    while leader.now < end {
        let now = answers.front().map_or(end, |(at, ..)| *at).min(next_read).min(leader.raft.deadline());
        assert!(now > leader.now || begun.is_empty() && took.is_empty(), "a timer is due, and nothing comes of it");
        leader.now = now;
        while let Some((_, from, round)) = answers.pop_front_if(|(at, ..)| *at <= now) {
            hear(&mut leader, from, round);
        }
        if next_read <= now {
            begun.insert(leader.raft.read_index(now).expect("it leads"), now);
            next_read = now + apart;
        }
        leader.raft.step(now, Input::Wake);
        let output = leader.raft.take_output();
        took.extend(ready(output.reads).iter().map(|id| now.since(begun[id])));
        for (to, round) in asked(&output.messages) {
            answers.push_back((now + trip, to, round));
            rounds.get_or_insert((round, round)).1 = round;
        }
    }
    (took, rounds.map_or(0, |(first, last)| last - first + 1))
}

#[test]
fn over_a_distance_a_read_takes_one_round_trip_however_many_there_are() {
    for trip in [5, 30, 70, 250].map(Duration::from_millis) {
        for apart in [100, 1700, 9000].map(Duration::from_micros) {
            let (took, rounds) = reads_over(trip, apart);
            let longest = took.iter().max().expect("some are confirmed");
            assert!(*longest <= trip + Duration::from_millis(2), "{longest:?} over {trip:?}, {apart:?} apart");
            assert!(took.len() as u128 >= 700_000 / apart.as_micros(), "only {} are confirmed", took.len());
            // One each 2 ms, the regular heartbeats, and the one more that may begin at once.
            assert!(rounds <= 500 + 11 + 1, "{rounds} rounds over {trip:?}, {apart:?} apart");
        }
    }
}

#[test]
fn followers_that_do_not_answer_get_a_limited_number_of_rounds() {
    let (took, rounds) = reads_over(Duration::from_mins(1), Duration::from_micros(100));
    assert!(took.is_empty() && (128..=128 + 8).contains(&rounds), "{rounds}");
}

/// With many reads over a distance, answers to rounds from before an append keep coming for a whole round trip.
#[test]
fn only_a_round_that_began_after_an_append_shows_that_it_is_lost() {
    let mut leader = leader(3);
    let (_, sent) = read(&mut leader);
    assert_eq!(appends(&leader.propose(&["x"]).1, 3).len(), 1);
    let (earlier, later) = (sent[0].1, asked(&leader.pass(150)).last().expect("a heartbeat is due").1);
    let mut repeated =
        |round| appends(&leader.receive(3, 1, Message::HeartbeatReply(beat_reply(2, round, 1))), 3).len();
    assert_eq!([repeated(earlier), repeated(later)], [0, 1]);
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
