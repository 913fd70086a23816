//! The settings and the recovered state that `Raft::new` accepts.

use std::time::Duration;

use raft_core::{
    Config, HardState, Heartbeat, Instant, LogId, LogIndex, Membership, Message, NodeId, Raft, Recovered, Term,
};

use crate::server::{Server, config, heartbeat_reply, id, to, vote};

#[test]
fn endless_durations_do_not_overflow() {
    let settings = |heartbeat_interval, election_timeout| Config { heartbeat_interval, election_timeout, ..config() };
    let start = |config| Raft::new(config, Recovered::fresh(Membership::of_voters([NodeId(1)])), Instant(0));
    assert!(start(settings(Duration::MAX, Duration::from_secs(1))).is_err());
    let mut leader = Server::with(settings(Duration::MAX / 2, Duration::MAX), 3);
    leader.time_out();
    leader.receive(2, 1, vote(1, true));
    assert!(leader.raft.is_leader());
    leader.receive(2, 1, heartbeat_reply(1, 1, 0));
    // A follower tells whether its state machine lags by more than two heartbeat intervals.
    let mut follower = Server::with(settings(Duration::MAX, Duration::MAX), 3);
    let heartbeat = Heartbeat { epoch: 1, commit: LogIndex(0), round: Some(1), needed_after: LogIndex(0) };
    let sent = follower.receive(2, 1, Message::Heartbeat(heartbeat));
    assert!(matches!(to(&sent, 2)[..], [Message::HeartbeatReply(_)]), "{sent:?}");
}

#[test]
fn a_recovered_log_names_the_term_of_every_entry() {
    let recovered = |start: LogId, runs: &[LogId]| {
        let hard_state = HardState { current_term: Term(5), voted_for: None };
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
