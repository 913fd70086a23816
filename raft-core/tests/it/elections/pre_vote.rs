//! Pre-votes, and what a server grants while it hears the leader.

use raft_core::{Config, Envelope, LogId, Message, NodeId, VoteReply, VoteRequest};

use crate::server::{Server, append, ask_vote, config, id, to};

/// Server 1, which last heard the leader of term 1, server 2, `millis` ago. Its election timeout is at least 300 ms.
fn after_silence(millis: u64) -> Server {
    let mut voter = Server::with(Config { pre_vote: true, check_quorum: true, ..config() }, 3);
    voter.receive(2, 1, append(1, LogId::ZERO, &[1], 0));
    voter.pass(millis);
    voter
}

/// Requests a pre-vote on behalf of server 3, whose log is longer than the voter's.
fn is_granted(voter: &mut Server) -> bool {
    let sent = voter.receive(3, 1, Message::PreVote(VoteRequest { last_log: id(1, 9), transfer: false }));
    match to(&sent, 3)[..] {
        [Message::PreVoteReply(reply)] => reply.granted,
        ref other => panic!("an answer to a pre-vote: {other:?}"),
    }
}

/// An answer to a pre-vote does not restart the voter's own election timer.
///
/// Otherwise servers that ask one another in vain would keep one another waiting for a leader that is gone.
#[test]
fn an_answer_to_a_pre_vote_is_no_sign_of_the_leader() {
    let mut voter = after_silence(290);
    let deadline = voter.raft.deadline();
    assert!(!is_granted(&mut voter), "the leader was heard within the timeout");
    assert_eq!(voter.raft.deadline(), deadline, "and its own timer runs on");
    voter.pass(10);
    assert!(is_granted(&mut voter));
}

/// A server that hears the leader grants no votes, and ignores newer terms in requests for them.
///
/// Otherwise one broken link can cause elections for hours (Cloudflare, 2020): the server behind it campaigns again and
/// again, while all others still hear the leader.
#[test]
fn who_hears_the_leader_follows_nobody_else() {
    let mut voter = after_silence(290);
    assert!(!is_granted(&mut voter));
    let votes_for =
        |sent: &[Envelope]| matches!(to(sent, 3)[..], [Message::RequestVoteReply(VoteReply { granted: true, .. })]);
    assert!(!votes_for(&voter.receive(3, 5, ask_vote(id(1, 9)))));
    let status = voter.raft.status();
    assert_eq!((status.current_term.0, status.leader), (1, Some(NodeId(2))), "and the newer term is ignored");
    voter.pass(10);
    assert!(votes_for(&voter.receive(3, 5, ask_vote(id(1, 9)))));
}
