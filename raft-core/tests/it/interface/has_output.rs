//! `Raft::has_output`, which tells whether to take the output, and `Raft::step_message`, which takes in a message in
//! place.
//!
//! The core asserts that `has_output` misses nothing whenever output is taken, so every simulated cluster tests that.
//! These tests check that it is not true all the time.

use raft_core::{
    AppendAck, AppendReject, Config, Envelope, Input, LogId, LogIndex, MembershipChange, Message, NodeId, Output, Raft,
    ReadIndex, Term, WriteSeq,
};

use crate::server::{Server, ack, append, appends, beat_reply, config, id, vote};

/// Takes the next output and returns the number of its write.
fn write_of(raft: &mut Raft) -> WriteSeq {
    assert!(raft.has_output());
    raft.take_output().write.expect("something to write").seq
}

fn envelope(term: u64, body: Message) -> Envelope {
    Envelope { from: NodeId(2), to: NodeId(1), term: Term(term), body }
}

#[test]
fn a_leader_whose_disk_is_done_has_nothing_to_say_before_a_follower_is() {
    let (mut leader, _) = Server::leading(3, &[]);
    let Proposal { seq, append } = propose(&mut leader);
    leader.raft.step(leader.now, Input::Persisted(seq));
    assert!(!leader.raft.has_output() && leader.raft.take_output().is_empty());
    leader.raft.step(leader.now, Input::Message(envelope(1, ack(&append))));
    assert!(leader.raft.has_output(), "committed");
    let output = leader.raft.take_output();
    assert_eq!((output.apply.len(), leader.commit()), (1, 1));
    assert!(!leader.raft.has_output());
    // The report that an entry is applied leads to no output.
    leader.raft.step(leader.now, Input::Applied(LogIndex(1)));
    assert!(!leader.raft.has_output() && leader.raft.take_output().is_empty());
}

#[test]
fn a_leader_whose_disk_was_the_last_one_applies_then() {
    let (mut leader, _) = Server::leading(3, &[]);
    let Proposal { seq, append } = propose(&mut leader);
    let of_the_third = raft_core::AppendEntries { epoch: 2, ..append.clone() };
    let second = Envelope { from: NodeId(3), ..envelope(1, ack(&of_the_third)) };
    for acknowledged in [envelope(1, ack(&append)), second] {
        leader.raft.step(leader.now, Input::Message(acknowledged));
        let _ = leader.raft.take_output();
    }
    assert_eq!((leader.commit(), leader.raft.has_output()), (1, false));
    leader.raft.step(leader.now, Input::Persisted(seq));
    assert!(leader.raft.has_output());
    assert_eq!(leader.raft.take_output().apply.len(), 1);
}

#[test]
fn a_follower_acknowledges_when_its_disk_is_done() {
    let mut server = Server::new(3);
    server.raft.step(server.now, Input::Message(envelope(1, append(1, LogId::ZERO, &[1, 1], 0))));
    let seq = write_of(&mut server.raft);
    assert!(!server.raft.has_output());
    server.raft.step(server.now, Input::Persisted(seq));
    assert!(server.raft.has_output());
    assert!(matches!(server.raft.take_output().messages[..], [Envelope { body: Message::AppendAck(_), .. }]));
    assert!(!server.raft.has_output());
}

#[test]
fn what_makes_no_sense_is_told() {
    let mut server = Server::new(3);
    let _ = server.raft.take_output();
    for nonsense in [Input::Persisted(WriteSeq(9)), Input::Applied(LogIndex(9))] {
        assert!(!server.raft.has_output());
        server.raft.step(server.now, nonsense);
        assert!(server.raft.has_output());
        assert_eq!(server.raft.take_output().events.len(), 1);
    }
}

/// Hands messages from server 2, each with its term, to `step` and to `step_message`, which must have the same result.
fn take_in_both_ways(server: Server, messages: impl IntoIterator<Item = (u64, Message)>) -> Raft {
    let (now, mut by_value) = (server.now, server.raft);
    let mut in_place = by_value.clone();
    let mut output = Output::default();
    for (term, body) in messages {
        let mut message = envelope(term, body);
        by_value.step(now, Input::Message(message.clone()));
        in_place.step_message(now, &mut message);
        in_place.take_output_into(&mut output);
        assert_eq!(format!("{:?}", by_value.take_output()), format!("{output:?}"));
        assert_eq!(format!("{by_value:?}"), format!("{in_place:?}"));
    }
    in_place
}

/// `step` and `step_message` have the same result: for appends that fit, come twice, do not match or are invalid, in
/// the server's term and in others; and for what a follower sends to its leader.
#[test]
fn a_message_may_be_taken_in_where_it_lies() {
    let appends_of_a_leader = [
        (2, append(2, id(2, 3), &[2], 1)),
        (2, append(3, id(2, 4), &[2, 2], 4)),
        (2, append(3, id(2, 4), &[2, 2], 4)),
        (2, append(4, id(2, 9), &[2], 2)),
        (1, append(5, id(1, 1), &[1], 0)),
        (2, append(6, id(2, 6), &[3], 6)),
        (3, append(1, id(2, 4), &[3], 4)),
        (3, append(2, LogId::new(Term::MAX, LogIndex(u64::MAX)), &[], 4)),
    ];
    let follower = take_in_both_ways(Server::following(3, 2, &[1, 1, 2]), appends_of_a_leader);
    assert_eq!(follower.last_index(), LogIndex(5));

    let (mut leader, sent) = Server::leading(3, &[]);
    leader.receive(2, 1, ack(&appends(&sent, 2)[0]));
    let (_, sent) = leader.propose(&["x"]);
    let append = appends(&sent, 2).remove(0);
    leader.pass(100);
    let (epoch, seq, zero) = (append.epoch, append.seq, LogIndex(0));
    let answers_of_a_follower = [
        (1, Message::AppendReject(AppendReject { epoch, seq, last_index: zero, commit_index: zero, runs: Vec::new() })),
        (1, Message::HeartbeatReply(beat_reply(epoch, 1, 0))),
        (1, Message::ReadIndex(ReadIndex { id: 7 })),
        (1, Message::AppendAck(AppendAck { epoch, match_index: LogIndex(9) })),
        (0, ack(&append)),
        (1, ack(&append)),
        (1, vote(1, true)),
        (2, vote(2, false)),
    ];
    let leader = take_in_both_ways(leader, answers_of_a_follower);
    assert_eq!((leader.commit_index(), leader.is_leader()), (LogIndex(1), false));
}

/// `has_output` is false while the core waits for something from outside.
///
/// Otherwise a driver that goes on as long as there is output would never take in what the core waits for.
#[test]
fn what_somebody_else_has_to_end_first_is_no_output() {
    // A membership change waits for the followers, and none has answered.
    let (mut leader, _) = Server::leading(3, &[]);
    let Proposal { seq, append } = propose(&mut leader);
    leader.raft.step(leader.now, Input::Persisted(seq));
    leader.receive(2, 1, ack(&append));
    assert_eq!(leader.commit(), 1);
    let learner = MembershipChange::new().learner(NodeId(4)).identity(NodeId(4), 0);
    leader.raft.change_membership(leader.now, &learner).expect("an entry of its term is committed");
    let seq = write_of(&mut leader.raft);
    leader.raft.step(leader.now, Input::Persisted(seq));
    let _ = leader.raft.take_output();
    assert_eq!((leader.raft.has_output(), leader.commit()), (false, 1));

    // The state machine has been handed as much as `max_unapplied_bytes` allows.
    let (mut alone, _) = Server::leading_with(Config { max_unapplied_bytes: 1, ..config() }, 1);
    alone.raft.propose(alone.now, &[b"x", b"y"]).expect("it leads");
    let seq = write_of(&mut alone.raft);
    alone.raft.step(alone.now, Input::Persisted(seq));
    let first = alone.raft.take_output().apply.last_index().expect("one of them");
    let last = alone.raft.last_index();
    assert!(first < last && alone.commit() == last.0 && !alone.raft.has_output());
    alone.raft.step(alone.now, Input::Applied(first));
    assert!(alone.raft.has_output() && alone.raft.take_output().apply.last_index() == Some(last));
}

/// If the state machine gets some entries and has room for more, `has_output` stays true.
///
/// Otherwise a driver that relies on it would leave the rest until something else happens.
#[test]
fn what_does_not_fit_beside_the_rest_is_worth_another_look() {
    let (mut alone, _) = Server::leading_with(Config { max_unapplied_bytes: 100, ..config() }, 1);
    for command in [[b'x'; 50], [b'y'; 50]] {
        alone.raft.propose(alone.now, &[command]).expect("it leads");
    }
    let seq = write_of(&mut alone.raft);
    alone.raft.step(alone.now, Input::Persisted(seq));
    for index in [1, 2] {
        assert!(alone.raft.has_output(), "{index}");
        assert_eq!(alone.raft.take_output().apply.last_index(), Some(LogIndex(index)));
    }
    assert!(!alone.raft.has_output());
}

struct Proposal {
    seq: WriteSeq,
    append: raft_core::AppendEntries,
}

/// Proposes a command, and leaves its write unfinished.
fn propose(leader: &mut Server) -> Proposal {
    // Answers the probes that follow an election: until then, the followers get no entries.
    for follower in [2, 3] {
        // Epochs count from 1, in the order of the followers' ids.
        let probe = AppendAck { epoch: follower - 1, match_index: LogIndex(0) };
        leader.receive(follower, 1, Message::AppendAck(probe));
    }
    leader.raft.propose(leader.now, &[b"x"]).expect("it leads");
    let output = leader.raft.take_output();
    let append = appends(&output.messages, 2).pop().expect("an append");
    Proposal { seq: output.write.expect("something to write").seq, append }
}
