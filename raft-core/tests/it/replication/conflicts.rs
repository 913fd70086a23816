//! A leader whose log contradicts what a server has committed: the server halts.

use raft_core::{
    Event, Heartbeat, Input, Instant, LogId, LogIndex, Membership, Message, NodeId, Quiesce, Raft, ReadOutcome,
    Recovered, SnapshotId, SnapshotMeta, SnapshotReceived, Term,
};

use crate::server::{Server, append, ask_vote, config, id};

fn voters() -> Membership {
    Membership::of_voters([1, 2, 3].map(NodeId))
}

/// A follower with entries of the terms 2, 2, 4, 4 and 4, of which four are committed, and compacted up to `start`.
fn follower(start: u64) -> Server {
    let mut server = Server::following(3, 4, &[2, 2, 4, 4, 4]);
    server.receive(2, 4, append(2, id(4, 5), &[], 4));
    server.raft.compact(LogIndex(start));
    server.settle();
    server
}

fn snapshot(last: LogId) -> Input {
    let meta = SnapshotMeta { last, membership: voters() };
    Input::SnapshotReceived(SnapshotReceived { from: NodeId(3), term: Term(5), epoch: 1, meta, id: SnapshotId(1) })
}

fn message(body: Message) -> Input {
    crate::interface::driver::message(3, 5, body)
}

/// The index of each conflict with server 3 that was reported.
fn conflicts(server: &Server) -> Vec<u64> {
    let index = |event: &Event| match event {
        Event::CommittedConflict { from: NodeId(3), index } => Some(index.0),
        _ => None,
    };
    server.events.iter().filter_map(index).collect()
}

#[test]
fn whatever_contradicts_a_committed_entry_is_reported_and_not_answered() {
    for (start, input, index) in [
        (0, message(append(1, id(2, 2), &[5], 0)), 3),
        (0, message(append(1, id(2, 2), &[3, 3, 5], 0)), 4),
        (0, message(append(1, id(5, 4), &[], 0)), 4),
        (0, message(append(1, id(3, 9), &[5], 0)), 4),
        (4, message(append(1, id(2, 2), &[5], 0)), 3),
        (4, message(append(1, id(2, 2), &[3, 3], 0)), 4),
        (0, snapshot(id(3, 3)), 3),
        (0, snapshot(id(3, 9)), 4),
        (4, snapshot(id(5, 2)), 2),
        (0, message(Message::Quiesce(Quiesce { last: id(5, 4), vigil: 0 })), 4),
    ] {
        let mut server = follower(start);
        assert_eq!(server.step(input.clone()), [], "{input:?}");
        assert_eq!((conflicts(&server), server.last_log()), (vec![index], id(4, 5)), "{input:?}");
    }
}

#[test]
fn old_entries_and_others_in_the_place_of_uncommitted_ones_are_no_conflict() {
    for start in 0..=4 {
        for input in [
            message(append(1, LogId::ZERO, &[2], 4)),
            message(append(1, id(2, 1), &[2, 4, 4, 5], 5)),
            message(append(1, id(5, 5), &[], 5)),
            message(append(1, id(4, 9), &[], 9)),
            snapshot(id(2, 1)),
            snapshot(id(4, 4)),
        ] {
            let mut server = follower(start);
            assert_ne!(server.step(input.clone()), [], "{input:?}");
            assert_eq!(conflicts(&server), [0; 0], "{input:?}");
        }
    }
}

#[test]
fn after_a_conflict_a_server_takes_no_part() {
    let mut server = follower(0);
    let read = server.raft.read_index(server.now).unwrap();
    // Not handed out yet when the conflict comes: a read request, an acknowledgement, and an entry to apply.
    server.raft.step(server.now, crate::interface::driver::message(2, 4, append(3, id(4, 5), &[], 5)));
    server.raft.step(server.now, message(ask_vote(id(5, 9))));
    server.raft.step(server.now, message(append(1, id(2, 2), &[5], 0)));
    let output = server.raft.take_output();
    assert!(output.messages.is_empty() && output.apply.is_empty(), "{output:?}");
    assert_eq!(output.reads, [ReadOutcome::Lost { id: read }]);
    server.step(Input::Persisted(output.write.unwrap().seq));
    let before = server.raft.status();
    let heartbeat = Heartbeat { epoch: 1, commit: LogIndex(5), round: Some(1), needed_after: LogIndex(0) };
    server.now = Instant::from_millis(60_000);
    for input in [
        crate::interface::driver::message(2, 6, ask_vote(id(6, 9))),
        message(append(2, id(4, 5), &[5], 6)),
        message(Message::Heartbeat(heartbeat)),
        snapshot(id(5, 9)),
        Input::Wake,
    ] {
        assert_eq!(server.step(input), []);
        assert_eq!(server.raft.status(), before);
    }
    assert_eq!((server.raft.deadline(), server.applied.len()), (Instant::NEVER, 4));
    assert!(server.raft.read_index(server.now).is_err());
}

/// Figure 8 of the paper: entry 2 of term 2 was committed in term 4, and applied here. A crash took term 4 before it was
/// durable. The leader of term 3 has another entry 2, and no disk is damaged.
#[test]
fn a_leader_that_may_be_deposed_is_a_conflict_only_once_it_commits() {
    let mut recovered = Recovered::fresh(voters());
    (recovered.runs, recovered.last_index, recovered.applied) = (vec![id(1, 1), id(2, 2)], LogIndex(2), LogIndex(2));
    recovered.hard_state.current_term = Term(2);
    let mut server = Server::new(3);
    server.raft = Raft::new(config(), recovered, server.now).unwrap();
    assert_eq!(server.receive(3, 3, append(1, id(1, 1), &[3], 1)), []);
    assert_eq!((conflicts(&server), server.log()), (vec![], vec![1, 2]));
    server.receive(3, 3, append(2, id(1, 1), &[3], 2));
    assert_eq!(conflicts(&server), [2]);
}

/// A server whose state machine has lost all of the entries 1@1, 2@2 and 3@2 in a crash, and that recalls one entry.
fn crashed(recalled: LogId) -> Server {
    let mut recovered = Recovered::fresh(voters());
    (recovered.runs, recovered.last_index) = (vec![id(1, 1), id(2, 2)], LogIndex(3));
    recovered.hard_state.current_term = Term(2);
    let mut server = Server::new(3);
    server.raft = Raft::new(config(), recovered, server.now).unwrap().having_applied(recalled);
    server
}

#[test]
fn entries_that_were_applied_before_a_crash_do_not_give_way() {
    let mut server = crashed(id(2, 2));
    assert_eq!(server.raft.status().commit_index, LogIndex(2));
    let mut receive = |leader_commit| {
        let append = crate::interface::driver::message(3, 3, append(1, id(1, 1), &[3], leader_commit));
        server.raft.step(server.now, append);
        let events = server.raft.take_output().events;
        assert_eq!(server.raft.status().last_log, id(2, 3));
        events.contains(&Event::CommittedConflict { from: NodeId(3), index: LogIndex(2) })
    };
    assert!(!receive(1), "this leader may be a deposed one");
    assert!(receive(2));
}

#[test]
fn a_recalled_entry_that_the_log_does_not_hold_commits_nothing() {
    for other in [id(1, 2), id(3, 3), id(2, 4), LogId::ZERO] {
        assert_eq!(crashed(other).raft.status().commit_index, LogIndex::ZERO, "{other}");
    }
}
