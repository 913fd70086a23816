//! The limit on uncommitted entries (`Config::max_uncommitted_bytes`).

use raft_core::{AppendAck, Config, LogId, Message, ProposeError};

use crate::server::{Server, append, config, entries, id, vote};

/// Without a no-op, only a command can commit what earlier leaders left behind: `Busy` would last for ever.
#[test]
fn the_first_command_of_a_term_is_never_refused_as_busy() {
    let mut server = Server::with(Config { max_uncommitted_bytes: 60, ..config() }, 3);
    server.receive(2, 1, append(1, LogId::ZERO, &[1, 1, 1], 0));
    server.time_out();
    server.receive(2, 2, vote(2, true));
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
