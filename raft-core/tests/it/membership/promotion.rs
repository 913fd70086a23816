//! When a learner gets its vote. The script `learner_of_a_restarted_leader` shows a whole cluster.

use std::assert_matches;
use std::collections::VecDeque;

use raft_core::{ChangeError, Config, Input, LogId, MembershipChange, Message, NodeId};

use crate::server::{Server, answer, append, beat_reply, config, id};

const LEARNER: NodeId = NodeId(2);

/// The only voter, with a learner that has the whole log. The election timeout is 300 ms.
fn leader(config: Config) -> Server {
    let (mut leader, _) = Server::leading_with(config, 1);
    leader.propose(&["a"]);
    let add = MembershipChange::new().learner(LEARNER).identity(LEARNER, 0);
    leader.raft.change_membership(leader.now, &add).unwrap();
    let sent = leader.settle();
    answer(&mut leader, 2, &sent);
    leader
}

/// The learner answers the first heartbeat, with the log up to `index`.
fn reports(leader: &mut Server, index: u64) {
    leader.receive(2, 1, Message::HeartbeatReply(beat_reply(1, 0, index)));
}

/// What the leader would say to a promotion now.
fn verdict(leader: &Server) -> Result<(), ChangeError> {
    leader.raft.clone().change_membership(leader.now, &MembershipChange::new().voter(LEARNER)).map(drop)
}

/// The verdict after each of 200 writes of `bytes`, which come every 50 ms. The learner acknowledges each of them
/// `delay` writes later.
fn under_steady_writes(bytes: usize, delay: usize) -> Vec<Result<(), ChangeError>> {
    let mut leader = leader(config());
    let command = "x".repeat(bytes);
    let mut in_flight = VecDeque::from(vec![leader.commit(); delay]);
    let write = |_| {
        leader.pass(50);
        leader.propose(&[&command]);
        in_flight.push_back(leader.commit());
        reports(&mut leader, in_flight.pop_front().unwrap());
        verdict(&leader)
    };
    (0..200).map(write).collect()
}

#[test]
fn a_distant_learner_is_promoted_under_steady_writes() {
    for bytes in [1, 200_000] {
        // A round trip of two election timeouts.
        let verdicts = under_steady_writes(bytes, 12);
        assert!(verdicts[50..].iter().all(Result::is_ok), "{bytes} bytes: {verdicts:?}");
    }
}

#[test]
fn a_learner_that_stays_seconds_behind_is_not_promoted() {
    let verdicts = under_steady_writes(1, 40);
    assert!(verdicts[50..].iter().all(|it| *it == Err(ChangeError::CatchingUp(LEARNER))), "{verdicts:?}");
}

#[test]
fn a_learner_that_answers_and_stores_nothing_more_is_not_promoted() {
    let mut leader = leader(config());
    let had = leader.commit();
    leader.propose(&["b"]);
    reports(&mut leader, had);
    assert_eq!(verdict(&leader), Ok(()), "the entry is on its way");
    leader.pass(900);
    reports(&mut leader, had);
    assert_eq!(verdict(&leader), Err(ChangeError::CatchingUp(LEARNER)));
    reports(&mut leader, had + 1);
    assert_eq!(verdict(&leader), Ok(()));
}

#[test]
fn a_learner_is_not_promoted_just_after_a_burst_of_large_entries() {
    let mut leader = leader(config());
    let command = "x".repeat(1 << 20);
    leader.propose(&[&command, &command, &command]);
    assert_matches!(verdict(&leader), Err(ChangeError::LacksBytes { id: LEARNER, .. }));
}

#[test]
fn a_learner_that_has_everything_is_promoted_only_while_it_is_there() {
    let mut leader = leader(config());
    assert_eq!(verdict(&leader), Ok(()));
    leader.pass(60_000);
    assert_eq!(verdict(&leader), Err(ChangeError::Silent(LEARNER)));
    let all = leader.commit();
    reports(&mut leader, all);
    assert_eq!(verdict(&leader), Ok(()));
    leader.step(Input::LinkReset(LEARNER));
    assert_eq!(verdict(&leader), Err(ChangeError::Silent(LEARNER)));
}

#[test]
fn a_sleeping_group_promotes_at_once() {
    let mut leader = leader(Config { quiesce_after: Some(config().election_timeout), ..config() });
    let all = leader.commit();
    while !leader.raft.status().quiesced {
        for envelope in leader.time_out() {
            if let Message::Heartbeat(heartbeat) = envelope.body
                && let Some(round) = heartbeat.round
            {
                leader.receive(2, 1, Message::HeartbeatReply(beat_reply(heartbeat.epoch, round, all)));
            }
        }
    }
    leader.pass(60_000);
    assert_eq!(verdict(&leader), Ok(()));
}

#[test]
fn a_server_replays_until_it_has_what_the_leader_has_committed() {
    // The membership has another server with its id.
    let mut server = Server::with(Config { identity: 7, ..config() }, 3);
    assert!(server.raft.status().is_replaying);
    let mut replays_after = |append| {
        server.receive(2, 1, append);
        server.raft.status().is_replaying
    };
    assert!(replays_after(append(1, id(1, 3), &[], 3)), "a probe that it refuses");
    assert!(replays_after(append(2, LogId::ZERO, &[1, 1], 3)));
    assert!(!replays_after(append(3, id(1, 2), &[1], 3)));
    assert!(replays_after(append(4, id(1, 9), &[], 9)), "it may have been added meanwhile");
}

#[test]
fn a_member_that_lags_does_not_replay() {
    let mut server = Server::new(3);
    assert!(!server.raft.status().is_replaying);
    server.receive(2, 1, append(1, LogId::ZERO, &[1], 9));
    assert!(!server.raft.status().is_replaying);
}
