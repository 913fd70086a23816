//! Reads at a leader that has led an earlier term too.

use raft_core::{Envelope, Heartbeat, Input, LogIndex, Message, NodeId, ReadOutcome, Term};

use crate::server::{Server, ack, appends, heartbeat_reply, to};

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
        let message = Envelope { from: NodeId(2), to: NodeId(1), term: Term(1), body };
        leader.raft.step(leader.now, Input::Message(message));
        leader.raft.take_output().reads
    };
    assert_eq!(reads(refusal), []);
    assert_eq!(reads(heartbeat_reply(1, 1, 1)), [ReadOutcome::Ready { id: read, index: LogIndex(1) }]);
}
