//! What a review of the core found, one rule a test.

use std::time::Duration;

use raft_core::{
    AppendAck, AppendEntries, Config, ConfigError, EntryKind, Envelope, Heartbeat, HeartbeatReply, Input, Instant,
    LogId, LogIndex, Membership, Message, NodeId, ProposeError, Raft, ReadOutcome, Recovered, Role, Segment, Term,
    VoteReply,
};

use crate::hand::{Server, ack, append, appends, beat_reply, config, entries, id, to, vote};

fn answer(epoch: u64, round: u64, index: u64) -> Message {
    Message::HeartbeatReply(beat_reply(epoch, round, index))
}

/// An answer to a heartbeat of an older term confirms no read, because that might be stale.
///
/// Server 3 leads term 3, sends a heartbeat that is delayed, restarts, and leads term 5; its rounds and epochs begin
/// anew. Server 1 answers the old heartbeat in term 5. When the answer arrives, another leader may have replaced server
/// 3, and neither server 1 nor server 3 has heard of it yet.
#[test]
fn an_answer_to_a_heartbeat_of_an_older_term_confirms_no_read() {
    let mut voter = Server::following(3, 5, &[5]);
    let old =
        Message::Heartbeat(Heartbeat { epoch: 1, commit: LogIndex(0), round: Some(1), needed_after: LogIndex(0) });
    let refusal = to(&voter.receive(3, 3, old), 3).remove(0);

    let (mut leader, sent) = Server::leading(3, &[]);
    leader.receive(2, 1, ack(&appends(&sent, 2)[0]));
    let (_, sent) = leader.propose(&["x"]);
    leader.receive(2, 1, ack(&appends(&sent, 2)[0]));
    let read = leader.raft.read_index(leader.now).expect("leads");
    assert!(leader.raft.take_output().reads.is_empty(), "round 1 has begun");
    let mut reads = |body: Message| {
        let message = raft_core::Envelope { from: NodeId(2), to: NodeId(1), term: raft_core::Term(1), body };
        leader.raft.step(leader.now, Input::Message(message));
        leader.raft.take_output().reads
    };
    assert_eq!(reads(refusal), []);
    assert_eq!(reads(answer(1, 1, 1)), [ReadOutcome::Ready { id: read, index: LogIndex(1) }]);
}

#[test]
fn a_refusal_of_an_append_of_an_older_term_makes_no_one_send_it_all_again() {
    let mut voter = Server::following(3, 5, &[5]);
    let refusal = to(&voter.receive(3, 3, append(1, LogId::ZERO, &[], 0)), 3).remove(0);
    let (mut leader, sent) = Server::leading(3, &[1, 1, 1]);
    assert_eq!(appends(&sent, 2)[0].seq, 1, "the same number as the append of old");
    let again = leader.receive(2, 2, refusal);
    assert!(again.is_empty(), "the whole log again: {again:?}");
}

/// Without a no-op, only a command can commit what earlier leaders left behind: `Busy` would last for ever.
#[test]
fn the_first_command_of_a_term_is_never_refused_as_busy() {
    let mut server = Server::with(Config { max_uncommitted_bytes: 60, ..config() }, 3);
    server.receive(2, 1, append(1, LogId::ZERO, &[1, 1, 1], 0));
    server.time_out();
    server.receive(2, 2, crate::hand::vote(2, true));
    assert!(server.raft.is_leader() && server.raft.status().uncommitted_bytes > 60);
    let (proposed, _) = server.propose(&["x"]);
    assert!(matches!(server.raft.propose(server.now, &["y"]), Err(ProposeError::Busy { .. })), "the second is");
    server.receive(2, 2, Message::AppendAck(AppendAck { epoch: 1, match_index: proposed.last }));
    assert_eq!(server.raft.status().uncommitted_bytes, 0);
    server.propose(&["y"]);
}

#[test]
fn what_is_truncated_weighs_nothing() {
    let mut server = Server::following(3, 1, &[1, 1]);
    server.receive(2, 1, append(2, id(1, 2), &[], 1));
    assert_eq!(server.applied, [id(1, 1)]);
    server.receive(3, 2, append(1, id(1, 1), &[2], 0));
    assert_eq!(server.raft.status().uncommitted_bytes, entries(2, &[2]).byte_len());
}

/// After a pause, timers are overdue, and the messages that they wait for are still in the inbox. Those messages count
/// first.
#[test]
fn what_came_in_during_a_pause_counts_before_the_silence_does() {
    let message = |from, term, body| {
        Input::Message(raft_core::Envelope { from: NodeId(from), to: NodeId(1), term: raft_core::Term(term), body })
    };
    // A leader of five: the quorum has answered, and its disk is done.
    let mut leader = Server::with(Config { check_quorum: true, ..config() }, 5);
    leader.time_out();
    for voter in [2, 3] {
        leader.receive(voter, 1, crate::hand::vote(1, true));
    }
    leader.pass(100);
    leader.raft.propose(leader.now, &["x"]).expect("leads");
    let write = leader.raft.take_output().write.expect("there is something to write");
    leader.now = leader.now + Duration::from_secs(5);
    leader.raft.step(leader.now, Input::Wake);
    leader.raft.step(leader.now, message(2, 1, answer(1, 1, 0)));
    leader.raft.step(leader.now, message(3, 1, answer(2, 1, 0)));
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

/// Servers 2 and 3 acknowledge the whole log, so commits do not need the leader's disk.
fn others_have_it(leader: &mut Server) {
    for from in 2..=3 {
        let acknowledged = AppendAck { epoch: from - 1, match_index: leader.raft.last_index() };
        let (to, term, body) = (NodeId(1), Term(1), Message::AppendAck(acknowledged));
        leader.raft.step(leader.now, Input::Message(Envelope { from: NodeId(from), to, term, body }));
    }
}

#[test]
fn a_disk_that_has_much_to_do_is_not_taken_for_one_that_hangs() {
    let (mut leader, _) = Server::leading(3, &[]);
    let limit = config().write_stall_limit();
    leader.raft.propose(leader.now, &["x"]).expect("leads");
    let first = leader.raft.take_output().write.expect("a write");
    leader.raft.propose(leader.now, &["y"]).expect("leads");
    let second = leader.raft.take_output().write.expect("a write");
    others_have_it(&mut leader);
    leader.now = leader.now + limit / 2;
    leader.step(Input::Persisted(first.seq));
    leader.now = leader.now + limit * 3 / 4;
    leader.step(Input::Wake);
    assert!(leader.raft.is_leader(), "three quarters of the limit for each write");
    leader.now = leader.now + limit / 4;
    assert!(leader.raft.deadline() <= leader.now);
    leader.step(Input::Wake);
    assert!(!leader.raft.is_leader(), "the whole limit for one");
    leader.step(Input::Persisted(second.seq));
}

/// A leader whose disk stalls steps down after two election timeouts, or after `max_write_stall` if that is set.
#[test]
fn how_long_a_stalled_disk_is_waited_for_follows_the_election_timeout() {
    let millis = Duration::from_millis;
    for (election_timeout, max_write_stall, limit) in [
        (millis(200), None, millis(400)),
        (millis(400), None, millis(800)),
        (millis(3000), None, millis(6000)),
        (millis(400), Some(millis(5000)), millis(5000)),
        (millis(3000), Some(millis(800)), millis(800)),
    ] {
        // Heartbeats are not what this is about.
        let config = Config { election_timeout, max_write_stall, check_quorum: false, ..config() };
        let (mut leader, _) = Server::leading_with(config, 3);
        leader.raft.propose(leader.now, &["x"]).expect("leads");
        assert!(leader.raft.take_output().write.is_some());
        others_have_it(&mut leader);
        leader.now = leader.now + limit.saturating_sub(millis(1));
        leader.step(Input::Wake);
        assert!(leader.raft.is_leader(), "{election_timeout:?}, {max_write_stall:?}");
        assert!(leader.raft.deadline() <= leader.now + millis(1));
        leader.now = leader.now + millis(1);
        leader.step(Input::Wake);
        assert!(!leader.raft.is_leader(), "{election_timeout:?}, {max_write_stall:?}");
    }
    let never = Config { max_write_stall: Some(Duration::ZERO), ..config() };
    assert_eq!(
        Raft::new(never, Recovered::fresh(Membership::default()), Instant(0)).err(),
        Some(ConfigError::Zero("max_write_stall"))
    );
}

/// A late answer to a pre-vote does not make a server stand whose disk hangs by now.
///
/// Otherwise it would raise its term and vote for itself, although its disk can record neither.
#[test]
fn a_pre_vote_is_not_won_while_the_disk_hangs() {
    let config = Config { pre_vote: true, ..config() };
    let limit = config.write_stall_limit();
    for timer_fires_again in [true, false] {
        let mut server = Server::with(config.clone(), 3);
        server.quick_disk = false;
        server.receive(2, 1, append(1, LogId::ZERO, &[1], 0));
        let hangs_at = server.now + limit;
        server.time_out();
        assert!(server.raft.status().role == Role::PreCandidate && server.now < hangs_at);
        if timer_fires_again {
            server.time_out();
            assert!(server.raft.status().role == Role::Follower && server.now >= hangs_at);
        } else {
            server.now = hangs_at;
        }
        server.receive(2, 1, Message::PreVoteReply(VoteReply { election: Term(2), granted: true }));
        assert_eq!(server.term(), 1, "{timer_fires_again}");
    }
}

#[test]
fn an_index_received_beyond_the_log_does_not_stop_replication() {
    let (mut leader, sent) = Server::leading(3, &[]);
    leader.receive(2, 1, ack(&appends(&sent, 2)[0]));
    leader.pass(100);
    let reply = HeartbeatReply { received: LogIndex(u64::MAX), ..beat_reply(1, 1, 0) };
    leader.receive(2, 1, Message::HeartbeatReply(reply));
    leader.step(Input::LinkReset(NodeId(2)));
    let (_, sent) = leader.propose(&["x"]);
    let again = leader.step(Input::LinkReset(NodeId(2)));
    assert!(appends(&sent, 2).iter().chain(&appends(&again, 2)).any(|append| append.entries.len() == 1));
}

/// On a slow link a megabyte takes seconds. Repeating the append every now and then would fill the link.
#[test]
fn an_append_is_not_repeated_while_it_may_be_on_its_way() {
    let (mut leader, sent) = Server::leading(3, &[]);
    leader.receive(2, 1, ack(&appends(&sent, 2)[0]));
    let (_, sent) = leader.propose(&["x".repeat(1_000_000).as_str()]);
    let append = appends(&sent, 2).remove(0);
    let mut sent_during = |rounds: std::ops::RangeInclusive<u64>| -> Vec<_> {
        rounds
            .flat_map(|round| {
                let mut sent = leader.pass(100);
                sent.extend(leader.receive(2, 1, answer(1, round, 0)));
                appends(&sent, 2)
            })
            .collect()
    };
    assert_eq!(sent_during(1..=9).len(), 0, "it is not overdue yet");
    let probes = sent_during(10..=100);
    let behind_it = append.prev_log.index.next();
    assert!(probes.iter().all(|probe| probe.entries.is_empty() && probe.prev_log.index == behind_it), "{probes:?}");

    // Its answer has taken longer than the timeout.
    assert!(probes.len() > 1);
    let probe = probes.first().unwrap();
    let reject = raft_core::AppendReject {
        epoch: probe.epoch,
        seq: probe.seq,
        last_index: append.prev_log.index,
        commit_index: LogIndex(0),
        runs: Vec::new(),
    };
    let again = appends(&leader.receive(2, 1, Message::AppendReject(reject)), 2);
    assert_eq!(again.iter().map(|again| &again.entries).collect::<Vec<_>>(), [&append.entries], "it was lost");
}

#[test]
fn endless_durations_do_not_overflow() {
    let settings = |heartbeat_interval, election_timeout| Config { heartbeat_interval, election_timeout, ..config() };
    let start = |config| Raft::new(config, Recovered::fresh(Membership::of_voters([NodeId(1)])), Instant(0));
    assert!(start(settings(Duration::MAX, Duration::from_secs(1))).is_err());
    let mut leader = Server::with(settings(Duration::MAX / 2, Duration::MAX), 3);
    leader.time_out();
    leader.receive(2, 1, crate::hand::vote(1, true));
    assert!(leader.raft.is_leader());
    leader.receive(2, 1, answer(1, 1, 0));
    // A follower tells whether its state machine lags by more than two heartbeat intervals.
    let mut follower = Server::with(settings(Duration::MAX, Duration::MAX), 3);
    let heartbeat = Heartbeat { epoch: 1, commit: LogIndex(0), round: Some(1), needed_after: LogIndex(0) };
    let sent = follower.receive(2, 1, Message::Heartbeat(heartbeat));
    assert!(matches!(to(&sent, 2)[..], [Message::HeartbeatReply(_)]), "{sent:?}");
}

#[test]
fn a_recovered_log_names_the_term_of_every_entry() {
    let recovered = |start: LogId, runs: &[LogId]| {
        let hard_state = raft_core::HardState { current_term: raft_core::Term(5), voted_for: None };
        let (runs, last_index, applied) = (runs.to_vec(), start.index + 4, start.index);
        let membership = Membership::of_voters([NodeId(1)]);
        let recovered = Recovered {
            hard_state,
            log_start: start,
            runs,
            last_index,
            applied,
            membership,
            changes: Vec::new(),
            restored: None,
        };
        Raft::new(config(), recovered, Instant(0)).is_ok()
    };
    assert!(recovered(LogId::ZERO, &[id(1, 1), id(2, 3)]));
    assert!(!recovered(LogId::ZERO, &[id(2, 3)]), "entries 1 and 2 are of no term");
    assert!(recovered(id(3, 100), &[id(3, 101)]));
    assert!(!recovered(id(3, 100), &[]), "nor is any here");
}

/// A server does not compact its log up to an index whose membership it does not know (found by fuzzing).
///
/// A server that joins gets the log from its beginning, and may lead as soon as it has the entry that makes it a voter,
/// before that is applied. It does not know the membership at the index that it has applied by then. If it compacted
/// the log up to there, followers would need a snapshot without members, and refuse it again and again.
#[test]
fn the_log_is_kept_as_long_as_it_is_not_known_who_belonged_to_the_cluster() {
    let mut server = Server::with(config(), 0);
    let mut entries = entries(1, &[1]);
    let membership = Membership::of_voters([1, 2].map(NodeId)).encode();
    entries
        .push(Segment::pack(LogIndex(2), Term(1), EntryKind::Membership, &[membership]).expect("one"))
        .expect("next");
    let append = AppendEntries { epoch: 1, seq: 1, prev_log: LogId::ZERO, leader_commit: LogIndex(1), entries };
    server.receive(2, 1, Message::AppendEntries(append));
    assert_eq!((server.last_log(), server.applied.len()), (id(1, 2), 1));
    assert!(server.raft.membership_at(LogIndex(1)).is_none() && server.raft.membership_at(LogIndex(2)).is_some());
    server.raft.compact(LogIndex(1));
    server.settle();
    assert_eq!(server.raft.log_start(), LogId::ZERO);

    server.time_out();
    let sent = server.receive(2, 2, vote(2, true));
    assert!(server.raft.is_leader() && server.raft.take_output().snapshots.is_empty(), "{sent:?}");
    let probe = appends(&sent, 2).remove(0);
    let sent = server.receive(2, 2, ack(&probe));
    server.settle();
    assert_eq!(server.applied.len(), 3, "{sent:?}");
    server.raft.compact(LogIndex(2));
    server.settle();
    assert_eq!(server.raft.log_start(), id(1, 2));
}

#[test]
fn the_only_voter_stands_at_once_unless_it_may_have_promised_a_lease() {
    let stands = |voters: &[u64], term: u64, has_leases: bool| {
        let mut recovered = Recovered::fresh(Membership::of_voters(voters.iter().copied().map(NodeId)));
        recovered.hard_state.current_term = Term(term);
        let lease = has_leases.then_some(raft_core::Lease { drift_per_mille: 10 });
        let mut raft = Raft::new(Config { lease, ..Config::new(NodeId(1), 0) }, recovered, Instant(5)).expect("starts");
        raft.step(Instant(5), Input::Wake);
        let _ = raft.take_output();
        raft.status().role != Role::Follower
    };
    assert!(stands(&[1], 0, false) && stands(&[1], 3, false) && stands(&[1], 0, true));
    assert!(!stands(&[1], 3, true), "a leader that removes itself may still answer reads");
    assert!(!stands(&[1, 2], 0, false) && !stands(&[2], 0, false));
}
