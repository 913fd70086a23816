//! A follower stands early when a server that lacks entries misses the leader (`Config::early_election`).

use raft_core::{Config, LogId, Message, Role, VoteRequest};

use crate::server::{Server, append, ask_vote, config, id};

/// Server 1 follows server 2, and has two entries. After `silence` ms, `from` asks it for a pre-vote. Returns how many ms
/// after the leader's last word it stands itself.
fn stands_after(early_election: bool, seed: u64, voters: u64, silence: u64, from: u64, last_log: LogId) -> u64 {
    let mut server =
        Server::with(Config { pre_vote: true, check_quorum: true, early_election, seed, ..config() }, voters);
    server.receive(2, 1, append(1, LogId::ZERO, &[1, 1], 0));
    server.pass(silence);
    server.receive(from, 1, Message::PreVote(VoteRequest { last_log, transfer: false }));
    while server.raft.status().role == Role::Follower {
        server.time_out();
    }
    server.now.0 / 1_000_000
}

#[test]
fn when_a_server_that_lags_misses_the_leader_those_who_can_win_stand_as_soon_as_they_do_too() {
    let mut among_five = Vec::new();
    for seed in 0..40 {
        let usual = stands_after(false, seed, 3, 300, 3, id(1, 1));
        assert_eq!(stands_after(true, seed, 3, 300, 3, id(1, 1)), 300);
        assert_eq!(stands_after(true, seed, 3, 100, 3, id(1, 1)), 300, "not while it hears the leader");
        assert_eq!(stands_after(true, seed, 3, 300, 3, id(1, 2)), usual, "the other one can win");
        among_five.push(stands_after(true, seed, 5, 300, 3, id(1, 1)));
    }
    assert!(among_five.iter().all(|at| (300..=375).contains(at)), "{among_five:?}");
    assert!(among_five.iter().filter(|at| **at > 310).count() > 20, "they would split the votes: {among_five:?}");
}

/// Its log is shorter than this server's, and yet it has got a majority. To stand now would end that leadership.
#[test]
fn nobody_stands_early_against_a_candidate_that_may_win() {
    for seed in 0..20 {
        let mut server =
            Server::with(Config { seed, pre_vote: true, check_quorum: true, early_election: true, ..config() }, 5);
        server.receive(2, 1, append(1, LogId::ZERO, &[1, 1], 0));
        let drawn = server.raft.deadline();
        server.pass(300);
        server.receive(3, 1, Message::PreVote(VoteRequest { last_log: id(1, 1), transfer: false }));
        server.receive(3, 2, ask_vote(id(1, 1)));
        assert_eq!(server.raft.deadline(), drawn);
        server.receive(4, 2, Message::PreVote(VoteRequest { last_log: id(1, 1), transfer: false }));
        assert_eq!(server.raft.deadline(), drawn, "nor for the sake of a third server");
    }
}
