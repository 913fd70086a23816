//! Compaction of the log of a server that has joined.

use raft_core::{AppendEntries, EntryKind, LogId, LogIndex, Membership, Message, NodeId, Segment, Term};

use crate::server::{Server, ack, appends, config, entries, id, vote};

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
