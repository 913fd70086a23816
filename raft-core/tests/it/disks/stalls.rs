//! Leaders and candidates whose disks are slow, or hang.

use std::time::Duration;

use raft_core::{
    AppendAck, Config, ConfigError, Envelope, Input, Instant, LogId, Membership, Message, NodeId, Raft, Recovered,
    Role, Term, VoteReply,
};

use crate::server::{Server, append, config, id};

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
fn a_request_to_vote_that_waited_for_the_disk_does_not_outlive_its_election() {
    let mut server = Server::following(3, 1, &[1, 1]);
    server.quick_disk = false;
    server.time_out();
    let term = server.term();
    // Server 3 wins the election meanwhile, and its log differs in the second entry.
    server.receive(3, term, append(1, id(1, 1), &[term], 0));
    let sent = server.persist();
    assert!(!sent.is_empty(), "the disk is done, and the leader hears of it");
    assert!(!sent.iter().any(|envelope| matches!(envelope.body, Message::RequestVote(_))), "{sent:?}");
}
