//! Which replies to appends count, and when a leader repeats an append.

use raft_core::{AppendAck, AppendReject, HeartbeatReply, Input, LogId, LogIndex, Message, NodeId};

use crate::server::{Server, ack, append, appends, beat_reply, heartbeat_reply, to};

/// A leader that restarts gives out the same epochs again. An acknowledgement from its earlier life is of an older term, and of a log
/// that the follower may have truncated since.
#[test]
fn an_acknowledgement_of_an_older_term_counts_for_nothing() {
    let (mut leader, _) = Server::leading(3, &[1]);
    let (proposed, _) = leader.propose(&["x"]);
    let acknowledged = || Message::AppendAck(AppendAck { epoch: 1, match_index: proposed.last });
    leader.receive(2, 1, acknowledged());
    assert_eq!((leader.progress(2).0, leader.commit()), (0, 0));
    leader.receive(2, 2, acknowledged());
    assert_eq!((LogIndex(leader.progress(2).0), LogIndex(leader.commit())), (proposed.last, proposed.last));
}

#[test]
fn a_refusal_of_an_append_of_an_older_term_makes_no_one_send_it_all_again() {
    let mut voter = Server::following(3, 5, &[5]);
    let refusal = to(&voter.receive(3, 3, append(1, LogId::ZERO, &[], 0)), 3).remove(0);
    let (mut leader, sent) = Server::leading(3, &[1, 1, 1]);
    assert_eq!(appends(&sent, 2)[0].seq, 1, "the same number as the append of old");
    let again = leader.receive(2, 2, refusal);
    assert!(again.is_empty(), "the whole log again: {again:?}");
}

#[test]
fn an_index_received_beyond_the_log_does_not_stop_replication() {
    let (mut leader, sent) = Server::leading(3, &[]);
    leader.receive(2, 1, ack(&appends(&sent, 2)[0]));
    leader.pass(100);
    let reply = HeartbeatReply { received: LogIndex(u64::MAX), ..beat_reply(1, 1, 0) };
    leader.receive(2, 1, Message::HeartbeatReply(reply));
    leader.step(Input::LinkReset(NodeId(2)));
    let (_, sent) = leader.propose(&["x"]);
    let again = leader.step(Input::LinkReset(NodeId(2)));
    assert!(appends(&sent, 2).iter().chain(&appends(&again, 2)).any(|append| append.entries.len() == 1));
}

/// On a slow link a megabyte takes seconds. Repeating the append every now and then would fill the link.
#[test]
fn an_append_is_not_repeated_while_it_may_be_on_its_way() {
    let (mut leader, sent) = Server::leading(3, &[]);
    leader.receive(2, 1, ack(&appends(&sent, 2)[0]));
    let (_, sent) = leader.propose(&["x".repeat(1_000_000).as_str()]);
    let append = appends(&sent, 2).remove(0);
    let mut sent_during = |rounds: std::ops::RangeInclusive<u64>| -> Vec<_> {
        rounds
            .flat_map(|round| {
                let mut sent = leader.pass(100);
                sent.extend(leader.receive(2, 1, heartbeat_reply(1, round, 0)));
                appends(&sent, 2)
            })
            .collect()
    };
    assert_eq!(sent_during(1..=9).len(), 0, "it is not overdue yet");
    let probes = sent_during(10..=100);
    let behind_it = append.prev_log.index.next();
    assert!(probes.iter().all(|probe| probe.entries.is_empty() && probe.prev_log.index == behind_it), "{probes:?}");

    // Its answer has taken longer than the timeout.
    assert!(probes.len() > 1);
    let probe = probes.first().unwrap();
    let reject = AppendReject {
        epoch: probe.epoch,
        seq: probe.seq,
        last_index: append.prev_log.index,
        commit_index: LogIndex(0),
        runs: Vec::new(),
    };
    let again = appends(&leader.receive(2, 1, Message::AppendReject(reject)), 2);
    assert_eq!(again.iter().map(|again| &again.entries).collect::<Vec<_>>(), [&append.entries], "it was lost");
}
