//! A server that starts asks for pre-votes without waiting for its election timeout (`Config::quick_start`).

use std::time::Duration;

use raft_core::{Config, Event, Lease, LogId, Message, NodeId, Term, VoteReply};

use crate::server::{Server, append, ask_vote};

const TIMEOUT: Duration = Duration::from_secs(5);
const HEARTBEAT: Duration = Duration::from_millis(100);

fn quick(seed: u64) -> Config {
    Config {
        quick_start: true,
        election_timeout: TIMEOUT,
        heartbeat_interval: HEARTBEAT,
        ..Config::new(NodeId(1), seed)
    }
}

fn next_timeout(server: &Server) -> Duration {
    server.raft.deadline().since(server.now)
}

#[test]
fn it_asks_ten_times_at_short_intervals_without_raising_its_term() {
    for seed in 0..20 {
        let mut server = Server::with(quick(seed), 3);
        for _ in 0..10 {
            assert!((HEARTBEAT..=2 * HEARTBEAT).contains(&next_timeout(&server)));
            let sent = server.time_out();
            assert!(sent.len() == 2 && sent.iter().all(|message| matches!(message.body, Message::PreVote(_))));
        }
        assert!(next_timeout(&server) >= TIMEOUT);
        assert_eq!(server.term(), 0);
    }
}

#[test]
fn it_waits_where_asking_could_do_harm() {
    let configs = [
        Config { quick_start: false, ..quick(0) },
        Config { pre_vote: false, ..quick(0) },
        Config { check_quorum: false, ..quick(0) },
        Config { lease: Some(Lease { drift_per_mille: 100 }), ..quick(0) },
        Config { quiesce_after: Some(Duration::from_secs(1)), ..quick(0) },
        Config { election_timeout: Duration::from_mins(1), ..quick(0) },
    ];
    for config in configs {
        assert!(next_timeout(&Server::with(config.clone(), 3)) >= config.election_timeout, "{config:?}");
    }
}

#[test]
fn once_it_has_heard_a_leader_or_voted_or_stood_its_timeouts_are_the_usual_ones() {
    let granted = Message::PreVoteReply(VoteReply { election: Term(1), granted: true });
    for (term, message) in [(1, append(1, LogId::ZERO, &[1], 0)), (1, ask_vote(LogId::ZERO)), (0, granted)] {
        let mut server = Server::with(quick(0), 3);
        server.time_out();
        server.receive(2, term, message);
        assert_eq!(server.term(), 1);
        // No more than two timeouts fit into this time.
        server.events.clear();
        server.pass(3 * TIMEOUT.as_millis() as u64 - 1);
        let campaigns = server.events.iter().filter(|event| matches!(event, Event::Campaigning { .. }));
        assert!((1..=2).contains(&campaigns.count()), "{:?}", server.events);
    }
}
