//! Rules of leadership transfers, priorities, leases, and reads at followers.

use std::time::Duration;

use raft_core::{
    AppendAck, Config, Envelope, Event, Heartbeat, HeartbeatReply, Input, Instant, Lease, LogId, LogIndex,
    MembershipChange, Message, NodeId, ProposeError, Quiesce, ReadIndexReply, ReadOutcome, Role, TimeoutNow, VoteReply,
    VoteRequest,
};

use crate::server::{Server, append, appends, ask_vote, beat_reply, config, id, to, vote};

/// Settings with a lease, which is 10 % shorter than the promises.
fn with_lease() -> Config {
    Config { check_quorum: true, lease: Some(Lease { drift_per_mille: 100 }), ..config() }
}

fn answer(round: u64, index: u64, promise_ms: u32, priority: u8) -> Message {
    Message::HeartbeatReply(HeartbeatReply { promise_ms, priority, ..beat_reply(1, round, index) })
}

/// Server 1 of three, elected, with one committed entry of its term.
fn leading(config: Config) -> Server {
    let mut server = Server::with(config, 3);
    server.time_out();
    server.receive(2, 1, vote(1, true));
    server.propose(&["x"]);
    server.receive(2, 1, Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(1) }));
    assert_eq!((server.raft.is_leader(), server.commit()), (true, 1));
    server
}

fn votes_for(sent: &[Envelope], candidate: u64) -> bool {
    let reply = |body: &Message| matches!(body, Message::RequestVoteReply(VoteReply { granted: true, .. }));
    to(sent, candidate).iter().any(reply)
}

/// Whether a read by the lease is answered at once.
fn reads_at_once(server: &mut Server) -> bool {
    let read = server.raft.read_by_lease(server.now).expect("leads");
    server
        .raft
        .take_output()
        .reads
        .iter()
        .any(|outcome| matches!(outcome, ReadOutcome::Ready { id, .. } if *id == read))
}

#[test]
fn a_lease_runs_from_the_sending_of_what_a_majority_answered() {
    let mut leader = leading(with_lease());
    assert!(!reads_at_once(&mut leader), "nobody has promised anything");
    leader.settle();
    // Round 1 left just now; its answer takes 200 ms.
    leader.now = leader.now + Duration::from_millis(200);
    leader.receive(2, 1, answer(1, 1, 300, 0));
    assert!(reads_at_once(&mut leader), "270 ms from the sending on");
    leader.now = leader.now + Duration::from_millis(69);
    assert!(reads_at_once(&mut leader));
    leader.now = leader.now + Duration::from_millis(1);
    assert!(!reads_at_once(&mut leader), "and not from the answer on");
}

/// A lease is compared with the present time, not with the time of the last input.
///
/// A process that was paused has had no input meanwhile (catalogue: tikv#964).
#[test]
fn a_lease_ends_by_the_clock_and_not_by_what_was_heard_of_it() {
    let mut leader = leading(with_lease());
    reads_at_once(&mut leader);
    leader.settle();
    leader.receive(2, 1, answer(1, 1, 300, 0));
    assert!(reads_at_once(&mut leader));
    leader.now = leader.now + Duration::from_secs(5);
    assert!(!reads_at_once(&mut leader));
}

#[test]
fn who_promises_nothing_gives_no_lease() {
    let mut leader = leading(with_lease());
    reads_at_once(&mut leader);
    leader.settle();
    leader.receive(2, 1, answer(1, 1, 0, 0));
    assert!(!reads_at_once(&mut leader), "a server without leases");
    assert!(!leader.raft.status().has_lease);
}

/// A promise not to vote outlives a newer term and a restart.
///
/// The leader that relies on it may be the last to hear of a newer term.
#[test]
fn a_promise_outlives_its_term_and_a_restart() {
    let asks = |transfer| Message::RequestVote(VoteRequest { last_log: id(9, 9), transfer });
    let promised = || {
        let mut voter = Server::with(with_lease(), 3);
        voter.now = voter.now + Duration::from_millis(400);
        let sent = voter.receive(
            2,
            1,
            Message::Heartbeat(Heartbeat { epoch: 1, commit: LogIndex(0), round: Some(1), needed_after: LogIndex(0) }),
        );
        assert!(matches!(to(&sent, 2)[..], [Message::HeartbeatReply(HeartbeatReply { promise_ms: 300, .. })]));
        // A late reply of server 3 has term 9, so server 2 no longer leads as far as this voter knows.
        voter.receive(3, 9, Message::PreVoteReply(VoteReply { election: raft_core::Term(10), granted: false }));
        assert_eq!((voter.term(), voter.raft.leader()), (9, None));
        voter.now = voter.now + Duration::from_millis(290);
        voter
    };
    assert!(!votes_for(&promised().receive(3, 9, asks(false)), 3), "of the term that it is in");
    assert!(!votes_for(&promised().receive(3, 10, asks(false)), 3), "of a newer one");
    assert!(votes_for(&promised().receive(3, 9, asks(true)), 3), "its leader has given leave");
    let mut voter = promised();
    voter.now = voter.now + Duration::from_millis(10);
    assert!(votes_for(&voter.receive(3, 9, asks(false)), 3), "the promise is over");

    let mut restarted = Server::with(with_lease(), 3);
    assert!(!votes_for(&restarted.receive(3, 1, asks(false)), 3), "who knows what it promised");
    restarted.now = restarted.now + Duration::from_millis(300);
    assert!(votes_for(&restarted.receive(3, 1, asks(false)), 3));
}

#[test]
fn proposals_are_refused_while_leadership_is_handed_over_and_only_then() {
    let mut leader = leading(config());
    assert_eq!(leader.raft.transfer_leadership(leader.now, Some(NodeId(3))), Ok(NodeId(3)));
    leader.settle();
    let refused = Err(ProposeError::Transferring { to: NodeId(3), retry_after: Duration::from_millis(10) });
    assert_eq!(leader.raft.propose(leader.now, &["y"]), refused);
    assert_eq!(leader.raft.status().transferring_to, Some(NodeId(3)));
    leader.pass(299);
    assert_eq!(leader.raft.propose(leader.now, &["y"]), refused);
    leader.pass(1);
    assert!(leader.events.contains(&Event::TransferFailed { term: raft_core::Term(1), to: NodeId(3) }));
    leader.propose(&["y"]);

    // A transfer that ends with the leadership has no effect on this server's next leadership.
    leader.receive(2, 1, Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(1) }));
    leader.raft.transfer_leadership(leader.now, Some(NodeId(2))).expect("it was heard");
    leader.receive(3, 2, ask_vote(LogId::ZERO));
    leader.time_out();
    let term = leader.term();
    leader.receive(2, term, vote(term, true));
    leader.propose(&["z"]);
}

/// If the next leader is told to stand shortly before the transfer times out, it gets a heartbeat interval more.
///
/// Otherwise this leader would accept commands again, while the other asks for votes with its permission.
#[test]
fn whoever_was_told_to_stand_in_the_last_moment_has_time_to_do_so() {
    let mut leader = leading(config());
    leader.propose(&["y"]);
    leader.raft.transfer_leadership(leader.now, Some(NodeId(2))).expect("it was heard");
    leader.pass(290);
    let sent = leader.receive(2, 1, Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(2) }));
    assert!(to(&sent, 2).iter().any(|body| matches!(body, Message::TimeoutNow(_))));
    leader.pass(95);
    assert_eq!(leader.raft.transferring_to(), Some(NodeId(2)));
    leader.pass(10);
    assert_eq!(leader.raft.transferring_to(), None, "and no longer");
}

#[test]
fn only_the_leader_can_send_a_server_into_an_election() {
    let timeout_now = |last_log| Message::TimeoutNow(TimeoutNow { last_log });
    let mut follower = Server::following(3, 2, &[1, 2]);
    follower.receive(2, 1, timeout_now(id(2, 2)));
    follower.receive(3, 2, timeout_now(id(2, 2)));
    follower.receive(2, 2, timeout_now(id(2, 3)));
    follower.receive(2, 2, timeout_now(id(2, 1)));
    assert_eq!((follower.term(), follower.raft.status().role), (2, Role::Follower));
    let sent = follower.receive(2, 2, timeout_now(id(2, 2)));
    assert_eq!((follower.term(), follower.raft.status().role), (3, Role::Candidate));
    assert!(matches!(to(&sent, 3)[..], [Message::RequestVote(VoteRequest { transfer: true, .. })]));
}

/// A follower that has more entries than the leader can take over, if the leader has appended nothing in its term.
///
/// The additional entry is from an earlier leader, which sent it to this follower alone.
#[test]
fn who_has_more_than_the_leader_can_take_over() {
    let timeout_now = Message::TimeoutNow(TimeoutNow { last_log: id(1, 1) });
    let mut follower = Server::following(5, 2, &[1, 2]);
    follower.receive(2, 2, timeout_now.clone());
    assert_eq!(follower.term(), 2, "that leader has gone on since");
    follower.receive(3, 3, append(1, id(1, 1), &[], 1));
    follower.receive(3, 3, timeout_now);
    assert_eq!((follower.term(), follower.raft.status().role), (4, Role::Candidate));
}

#[test]
fn a_new_priority_is_not_slept_over() {
    for changes in [false, true] {
        let config = Config { quiesce_after: Some(Duration::from_secs(1)), ..config() };
        let mut follower = Server::with(config, 3);
        let sent = follower.receive(
            2,
            1,
            Message::Heartbeat(Heartbeat { epoch: 1, commit: LogIndex(0), round: Some(1), needed_after: LogIndex(0) }),
        );
        let [Message::HeartbeatReply(HeartbeatReply { vigil, .. })] = to(&sent, 2)[..] else { panic!("{sent:?}") };
        if changes {
            follower.raft.set_priority(follower.now, 5);
            follower.settle();
        }
        follower.receive(2, 1, Message::Quiesce(Quiesce { last: LogId::ZERO, vigil }));
        assert_eq!(follower.raft.deadline() == Instant::NEVER, !changes);
    }
}

/// A server of higher priority takes over once it has kept up for a while, and not before.
#[test]
fn the_preferred_server_takes_over_when_it_keeps_up() {
    let mut leader = leading(Config { priority: 1, ..config() });
    let mut round = 0;
    let mut hear = |leader: &mut Server, priority| {
        round += 1;
        let mut sent = leader.pass(100);
        sent.extend(leader.receive(2, 1, answer(round, 1, 0, priority)));
        sent.iter().any(|envelope| matches!(envelope.body, Message::TimeoutNow(_)) && envelope.to == NodeId(2))
    };
    assert!((0..40).all(|_| !hear(&mut leader, 1)), "an equal");
    assert!(!hear(&mut leader, 2), "the next round of heartbeats is when it is looked at");
    assert!(hear(&mut leader, 2));

    let mut young = leading(config());
    let told = (1..=12).position(|round| {
        let mut sent = young.pass(100);
        sent.extend(young.receive(2, 1, answer(round, 1, 0, 5)));
        sent.iter().any(|envelope| matches!(envelope.body, Message::TimeoutNow(_)))
    });
    assert_eq!(told, Some(11), "four election timeouts of 300 ms after its election");
}

/// A server whose disk hangs still answers heartbeats. They alone do not show that it keeps up.
#[test]
fn the_preferred_server_does_not_take_over_while_its_disk_hangs() {
    let mut leader = leading(config());
    leader.propose(&["y"]);
    let mut round = 0;
    let mut begins = |leader: &mut Server, match_index| {
        for _ in 0..20 {
            round += 1;
            leader.pass(100);
            let Message::HeartbeatReply(reply) = answer(round, 2, 0, 5) else { unreachable!("that is what it is") };
            leader.receive(2, 1, Message::HeartbeatReply(HeartbeatReply { match_index, ..reply }));
        }
        leader.events.iter().any(|event| matches!(event, Event::TransferBegun { .. }))
    };
    assert!(!begins(&mut leader, LogIndex(1)));
    assert!(!begins(&mut leader, LogIndex(2)), "it took two seconds: its vote would, too");
    leader.propose(&["z"]);
    assert!(begins(&mut leader, LogIndex(3)));
}

/// A preferred server that has acknowledged an entry slowly counts as slow for a minute, unless it acknowledges a newer
/// one in time.
///
/// Here nothing is written, so nothing shows that its disk is fast again.
#[test]
fn the_preferred_server_passes_for_slow_for_a_minute() {
    let mut leader = leading(config());
    leader.propose(&["y"]);
    let mut round = 0;
    // Server 2 takes two seconds for entry 2. The test counts the heartbeat intervals between then and the transfer.
    let mut answers = |leader: &mut Server, index| {
        round += 1;
        leader.pass(100);
        let Message::HeartbeatReply(reply) = answer(round, 2, 0, 5) else { unreachable!("that is what it is") };
        leader.receive(2, 1, Message::HeartbeatReply(HeartbeatReply { match_index: LogIndex(index), ..reply }));
        leader.events.iter().any(|event| matches!(event, Event::TransferBegun { .. }))
    };
    assert!((0..20).all(|_| !answers(&mut leader, 1)));
    let after = (0..1000).position(|_| answers(&mut leader, 2));
    assert!(after.is_some_and(|after| (600..610).contains(&after)), "{after:?}");
}

/// Server `from`, which has the whole log, answers a heartbeat round.
fn answers(leader: &mut Server, from: u64, round: u64, is_behind: bool) {
    let reply = HeartbeatReply { is_behind, ..beat_reply(from - 1, round, leader.last_log().index.0) };
    leader.receive(from, 1, Message::HeartbeatReply(reply));
}

/// A server whose state machine lags becomes the next leader only if no other can.
///
/// Clients could neither read nor write until it has caught up.
#[test]
fn who_has_much_to_apply_leads_only_if_nobody_else_can() {
    for late in [2, 3] {
        let mut leader = leading(config());
        leader.pass(100);
        assert_eq!(leader.raft.clone().transfer_leadership(leader.now, None), Ok(NodeId(2)), "nobody has heard of 3");
        (2..4).for_each(|from| answers(&mut leader, from, 1, from == late));
        assert_eq!(leader.raft.transfer_leadership(leader.now, None), Ok(NodeId(5 - late)));
    }
    let mut leader = leading(config());
    let mut round = 0;
    let mut takes_over = |is_behind| {
        for _ in 0..20 {
            round += 1;
            leader.pass(100);
            let reply = HeartbeatReply { is_behind, priority: 5, ..beat_reply(1, round, 1) };
            leader.receive(2, 1, Message::HeartbeatReply(reply));
        }
        leader.events.iter().any(|event| matches!(event, Event::TransferBegun { .. }))
    };
    assert!(!takes_over(true), "although it is preferred");
    assert!(takes_over(false));
}

/// A transport may reorder replies.
#[test]
fn the_reply_to_an_older_heartbeat_does_not_take_back_what_a_server_has_said_of_itself() {
    for late in [2, 3] {
        let mut leader = leading(config());
        leader.pass(200);
        (2..4).for_each(|from| answers(&mut leader, from, 2, from == late));
        (2..4).for_each(|from| answers(&mut leader, from, 1, from != late));
        assert_eq!(leader.raft.transfer_leadership(leader.now, None), Ok(NodeId(5 - late)));
    }
}

/// After a reset of its link, a preferred server must answer a heartbeat before it takes over.
///
/// Its earlier answers no longer count: it may have restarted, and have everything to apply.
#[test]
fn the_preferred_server_does_not_take_over_before_it_has_said_anything_since_it_was_lost() {
    let mut leader = leading(config());
    let begins = |leader: &Server| leader.events.iter().any(|event| matches!(event, Event::TransferBegun { .. }));
    for round in 1..=11 {
        leader.pass(100);
        leader.receive(2, 1, answer(round, 1, 0, 5));
    }
    assert!(!begins(&leader), "it has not led for long enough");
    leader.step(Input::LinkReset(NodeId(2)));
    leader.receive(2, 1, Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(1) }));
    leader.pass(200);
    assert!(!begins(&leader));
    leader.receive(2, 1, answer(13, 1, 0, 5));
    leader.pass(100);
    assert!(begins(&leader));
}

#[test]
fn a_follower_says_that_its_state_machine_is_late() {
    let mut follower = Server::following(3, 1, &[1, 1]);
    follower.applies = false;
    let mut says = |after, commit| {
        follower.now = follower.now + Duration::from_millis(after);
        let heartbeat = Heartbeat { epoch: 1, commit: LogIndex(commit), round: Some(1), needed_after: LogIndex::ZERO };
        let sent = follower.receive(2, 1, Message::Heartbeat(heartbeat));
        let [Message::HeartbeatReply(reply)] = to(&sent, 2)[..] else { panic!("{sent:?}") };
        reply.is_behind
    };
    assert_eq!([says(0, 1), says(200, 2), says(1, 2)], [false, false, true]);
}

/// A leader whose state machine hangs hands over to a server whose state machine does not.
///
/// Its heartbeats go on, so no other server would campaign, and all commands would be refused for ever.
#[test]
fn a_leader_whose_state_machine_stands_still_hands_over_to_one_that_goes_on() {
    for all_stand_still in [true, false] {
        let mut leader = leading(config());
        leader.applies = false;
        leader.propose(&["y"]);
        leader.receive(2, 1, Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(2) }));
        assert_eq!(leader.commit(), 2);
        for round in 1..30 {
            leader.pass(100);
            (2..4).for_each(|from| answers(&mut leader, from, round, all_stand_still));
        }
        let begins = leader.events.iter().any(|event| matches!(event, Event::TransferBegun { .. }));
        assert_eq!(begins, !all_stand_still, "{:?}", leader.events);
    }
}

/// A command that takes seconds on every server is no reason to hand over to the one that finishes first.
#[test]
fn a_leader_stays_through_a_long_command_unless_others_are_several_times_as_fast() {
    let mut leader = leading(config());
    leader.applies = false;
    leader.propose(&["long"]);
    leader.receive(2, 1, Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(2) }));
    let hands_over = |round: &u64| {
        leader.pass(100);
        (2..4).for_each(|from| answers(&mut leader, from, *round, *round <= 15));
        leader.events.iter().any(|event| matches!(event, Event::TransferBegun { .. }))
    };
    let round = (1..100).find(hands_over).expect("a state machine that never finishes hangs");
    assert!((45..=65).contains(&round), "{round}");
}

/// A preferred server that is being removed does not take over: it would have to hand over again at once.
#[test]
fn the_preferred_server_does_not_take_over_while_it_is_being_removed() {
    let mut leader = leading(config());
    let change = MembershipChange::new().remove(NodeId(2)).forced();
    leader.raft.change_membership(leader.now, &change).expect("it is forced");
    for round in 1..=20 {
        leader.pass(100);
        leader.receive(2, 1, answer(round, 1, 0, 5));
    }
    assert!(leader.raft.membership().1.is_joint(), "server 3 says nothing");
    assert!(!leader.events.iter().any(|event| matches!(event, Event::TransferBegun { .. })), "{:?}", leader.events);
}

/// A follower that restarts may get replies to read requests from before the restart. They must not release newer
/// reads.
#[test]
fn an_answer_to_a_former_life_releases_no_read() {
    let asks = |seed| {
        let mut follower = Server::with(Config { seed, ..config() }, 3);
        follower.receive(2, 1, append(1, LogId::ZERO, &[1], 1));
        let read = follower.raft.read_index(follower.now).expect("follows");
        let sent = follower.settle();
        let asked = to(&sent, 2).into_iter().find_map(|body| match body {
            Message::ReadIndex(request) => Some(request.id),
            _ => None,
        });
        (follower, read, asked.expect("the leader is asked at once"))
    };
    let (_, _, former) = asks(1);
    let (mut follower, read, present) = asks(2);
    let mut hears = |id, index| {
        let body = Message::ReadIndexReply(ReadIndexReply { id, index: LogIndex(index) });
        let message = Envelope { from: NodeId(2), to: NodeId(1), term: raft_core::Term(1), body };
        follower.raft.step(follower.now, Input::Message(message));
        follower.raft.take_output().reads
    };
    assert_eq!(hears(former, 0), []);
    assert_eq!(hears(present + 1, 0), [], "nor does one to what was never asked");
    assert_eq!(hears(present, 1), [ReadOutcome::Ready { id: read, index: LogIndex(1) }]);
}

/// A candidate waits for its disk before it stands in the next term, even beyond the election timeout.
///
/// Its requests for votes leave once its own vote is durable, and a new term would only wait for the same disk.
#[test]
fn an_election_has_not_failed_before_its_requests_have_left() {
    let mut server = Server::with(Config { max_write_stall: Some(Duration::from_mins(1)), ..config() }, 3);
    server.quick_disk = false;
    server.time_out();
    assert_eq!(server.pass(2000), []);
    assert_eq!((server.term(), server.raft.status().role), (1, Role::Candidate));
    let sent = server.persist();
    assert_eq!(sent.len(), 2, "now they leave");
    assert!(server.raft.deadline() >= server.now + Duration::from_millis(300), "and have all the time there is");
    server.receive(2, 1, vote(1, true));
    assert!(server.raft.is_leader());
    assert_eq!(appends(&server.pass(1), 2), []);
}

/// A node that stopped gave all of its idle groups to the node with the highest id.
#[test]
fn groups_hand_over_to_different_servers_among_equals() {
    let successor = |seed| {
        let mut leader = leading(Config { seed, ..config() });
        leader.receive(3, 1, Message::AppendAck(AppendAck { epoch: 2, match_index: LogIndex(1) }));
        assert_eq!(leader.progress(2), leader.progress(3));
        leader.raft.transfer_leadership(leader.now, None).expect("both can take over")
    };
    let to_second = (0..200).filter(|seed| successor(seed * 1000) == NodeId(2)).count();
    assert!((70..=130).contains(&to_second), "{to_second} of 200");
}

/// An aligned heartbeat that is on time follows a late one after less than an interval.
#[test]
fn the_next_leader_is_told_again_with_an_aligned_heartbeat() {
    let mut leader = leading(Config { align_timers: true, ..config() });
    let due = leader.raft.deadline();
    leader.now = due + Duration::from_millis(3);
    leader.raft.transfer_leadership(leader.now, Some(NodeId(2))).expect("it leads");
    let is_told = |sent: &[Envelope]| to(sent, 2).iter().any(|body| matches!(body, Message::TimeoutNow(_)));
    assert!(is_told(&leader.settle()));
    leader.now = due + config().heartbeat_interval;
    assert!(is_told(&leader.step(Input::Wake)));
}
