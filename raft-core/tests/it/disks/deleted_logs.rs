//! A server that has deleted its log, and returns with its term, its vote and the id of its last entry.

use raft_core::{
    Event, HardState, Heartbeat, Instant, LogId, LogIndex, Membership, Message, NodeId, Raft, Recovered, Term,
};

use crate::server::{Server, append, ask_vote, config, id, to, vote};

/// Server 1 of three. It has voted for server 2 in term 2, and its deleted log ended with the entry 3 of that term.
fn returned() -> Server {
    let hard_state = HardState { current_term: Term(2), voted_for: Some(NodeId(2)) };
    let recovered = Recovered { hard_state, ..Recovered::fresh(Membership::of_voters((1..=3).map(NodeId))) };
    let mut server = Server::new(3);
    server.raft = Raft::new(config(), recovered, Instant(0)).unwrap().having_deleted(id(2, 3));
    server
}

fn stands(server: &mut Server) -> bool {
    server.time_out().iter().any(|sent| matches!(sent.body, Message::RequestVote(_) | Message::PreVote(_)))
}

#[test]
fn it_votes_once_in_a_term_and_only_for_a_log_like_the_deleted_one() {
    for (term, last, granted) in [(2, id(2, 3), false), (3, id(2, 2), false), (3, id(1, 9), false), (3, id(2, 3), true)]
    {
        let sent = returned().receive(3, term, ask_vote(last));
        assert_eq!(to(&sent, 3), [vote(term, granted)], "{last} in term {term}");
    }
}

#[test]
fn it_stands_only_once_it_has_caught_up() {
    let mut server = returned();
    server.receive(2, 2, append(1, LogId::ZERO, &[1, 2], 0));
    assert!(!stands(&mut server));
    server.receive(2, 2, append(2, id(2, 2), &[2], 0));
    assert!(stands(&mut server));
}

#[test]
fn a_shorter_log_of_a_later_term_makes_up_for_entries_that_were_never_committed() {
    let mut server = returned();
    server.receive(3, 3, append(1, LogId::ZERO, &[1, 3], 0));
    assert!(stands(&mut server));
}

#[test]
fn a_heartbeat_for_the_deleted_log_shows_no_reverted_disk() {
    let heartbeat = |commit| {
        Message::Heartbeat(Heartbeat { epoch: 1, commit: LogIndex(commit), round: None, needed_after: LogIndex(0) })
    };
    let is_loss = |event: &Event| matches!(event, Event::EntriesLost { .. });
    let mut server = returned();
    server.receive(2, 2, heartbeat(3));
    assert!(!server.events.iter().any(is_loss));
    server.receive(2, 2, append(1, LogId::ZERO, &[1, 2, 2], 0));
    server.receive(2, 2, heartbeat(4));
    assert!(server.events.iter().any(is_loss), "it has never had that entry");
}
