//! Entries that go at once only to the quickest majority (`Config::thrift`).

use std::time::Duration;

use raft_core::driver::Budgets;
use raft_core::{
    AppendAck, Config, Envelope, GroupId, Input, LogId, LogIndex, MembershipChange, Message, NodeId, ReadIndex, Role,
    Thrift, VoteRequest,
};

use crate::driving::{driving_with, message, turns};
use crate::hand::{Server, ack, answer, append, appends, ask_vote, beat_reply, config, id, to};

const THRIFT: Thrift = Thrift {
    max_delay: Duration::from_millis(10),
    max_bytes: 1000,
    patience: Duration::from_millis(2),
    only_if_quicker: false,
};

fn thrifty() -> Config {
    Config { thrift: Some(THRIFT), commit_notification_delay: Duration::from_millis(2), ..config() }
}

/// A leader whose followers have answered its first append. Of equals it prefers the lower ids.
fn leader_of(voters: u64) -> Server {
    let (mut leader, sent) = Server::leading_with(thrifty(), voters);
    (2..=voters).for_each(|follower| drop(answer(&mut leader, follower, &sent)));
    leader
}

/// Who gets an append, and with how many entries.
fn got(sent: &[Envelope]) -> Vec<(u64, usize)> {
    let entries = |envelope: &Envelope| match &envelope.body {
        Message::AppendEntries(append) => Some((envelope.to.0, append.entries.len())),
        _ => None,
    };
    sent.iter().filter_map(entries).collect()
}

/// Proposes a command, which all who get it acknowledge at once. Returns who got what.
fn write(leader: &mut Server, command: &str) -> Vec<(u64, usize)> {
    let (_, sent) = leader.propose(&[command]);
    let got = got(&sent);
    got.iter().for_each(|(follower, _)| drop(answer(leader, *follower, &sent)));
    got
}

/// A leader of three that has committed one entry with server 2. Server 3 lacks it.
fn with_a_spare() -> Server {
    let mut leader = leader_of(3);
    assert_eq!((write(&mut leader, "x"), leader.commit()), (vec![(2, 1)], 1));
    leader
}

#[test]
fn a_majority_gets_each_batch_at_once_and_the_spares_get_all_in_one_append() {
    for (voters, quick, spares) in [(2, 2..3, 0..0), (3, 2..3, 3..4), (4, 2..4, 4..5), (5, 2..4, 4..6)] {
        let mut leader = leader_of(voters);
        for index in 1..=9 {
            assert_eq!(write(&mut leader, "x"), quick.clone().map(|id| (id, 1)).collect::<Vec<_>>());
            assert_eq!(leader.commit(), index);
            assert_eq!(got(&leader.pass(1)), []);
        }
        let sent = leader.pass(1);
        assert_eq!(got(&sent), spares.clone().map(|id| (id, 9)).collect::<Vec<_>>(), "10 ms after the first");
        assert!(spares.clone().all(|spare| appends(&sent, spare)[0].leader_commit == LogIndex(9)));
    }
}

#[test]
fn with_aligned_timers_the_spares_of_all_groups_get_their_entries_at_the_same_moment() {
    let step = THRIFT.max_delay.as_nanos() as u64;
    for written_after in 0..10 {
        let (mut leader, sent) = Server::leading_with(Config { align_timers: true, ..thrifty() }, 3);
        (2..=3).for_each(|follower| drop(answer(&mut leader, follower, &sent)));
        leader.now.0 = leader.now.0.next_multiple_of(step);
        leader.pass(written_after);
        assert_eq!(write(&mut leader, "x"), [(2, 1)]);
        assert_eq!(got(&leader.pass(9 - written_after)), []);
        assert_eq!(got(&leader.pass(1)), [(3, 1)], "written after {written_after} ms");
    }
}

#[test]
fn a_spare_hears_of_commits_with_its_next_append_only() {
    let mut leader = leader_of(3);
    let (_, first) = leader.propose(&["x"]);
    let late = leader.pass(2);
    answer(&mut leader, 3, &late);
    answer(&mut leader, 2, &first);
    // Server 2 has entry 1, was not told of its commit, and is the spare now.
    assert_eq!(write(&mut leader, "x"), [(3, 1)]);
    let sent = leader.pass(9);
    assert_eq!((to(&sent, 2).len(), to(&sent, 3).len()), (0, 1));
}

#[test]
fn when_the_quickest_follower_is_silent_the_spare_takes_its_place() {
    let mut leader = with_a_spare();
    let (_, sent) = leader.propose(&["x"]);
    assert_eq!(got(&sent), [(2, 1)]);
    assert_eq!(leader.raft.deadline(), leader.now + THRIFT.patience);
    let sent = leader.pass(2);
    assert_eq!(got(&sent), [(3, 2)]);
    answer(&mut leader, 3, &sent);
    assert_eq!(leader.commit(), 2);
    assert_eq!(write(&mut leader, "x"), [(3, 1)], "and the next write does not wait");
}

#[test]
fn among_five_one_spare_takes_the_place_of_one_that_is_silent() {
    let mut leader = leader_of(5);
    let (_, sent) = leader.propose(&["x"]);
    answer(&mut leader, 3, &sent);
    let sent = leader.pass(2);
    assert_eq!(got(&sent), [(4, 1)]);
    assert_eq!(got(&leader.pass(2)), [(5, 1)], "that one is silent, too");
}

/// The spare that is to take over has room for two of its entries only. So it does not keep up either.
#[test]
fn nothing_is_deferred_once_the_spare_turns_out_to_need_time() {
    let config = Config { max_inflight_appends: 2, max_append_bytes: 1, ..thrifty() };
    let (mut leader, sent) = Server::leading_with(config, 3);
    [2, 3].into_iter().for_each(|follower| drop(answer(&mut leader, follower, &sent)));
    (0..3).for_each(|_| assert_eq!(write(&mut leader, "x"), [(2, 1)]));
    leader.propose(&["x"]);
    leader.now = leader.now + THRIFT.patience;
    leader.raft.propose(leader.now, &["x"]).expect("it leads");
    assert_eq!(got(&leader.raft.take_output().messages), [(3, 1), (3, 1)]);
    assert!(leader.raft.has_output());
    assert_eq!(got(&leader.raft.take_output().messages), [(2, 1)]);
}

#[test]
fn other_settings_limit_what_is_deferred() {
    let thrift = Some(Thrift { max_delay: Duration::MAX, max_bytes: usize::MAX, ..THRIFT });
    let (mut leader, sent) = Server::leading_with(Config { thrift, max_cached_bytes: 4000, ..thrifty() }, 3);
    [2, 3].into_iter().for_each(|follower| drop(answer(&mut leader, follower, &sent)));
    assert_eq!(write(&mut leader, &"x".repeat(1000)), [(2, 1), (3, 1)]);
    assert_eq!(write(&mut leader, "x"), [(2, 1)]);
    assert_eq!((got(&leader.pass(299)), got(&leader.pass(1))), (vec![], vec![(3, 1)]));
}

#[test]
fn a_lost_link_ends_the_wait_at_once() {
    let mut leader = with_a_spare();
    assert!(got(&leader.step(Input::LinkReset(NodeId(2)))).contains(&(3, 1)));
}

#[test]
fn a_spare_that_acknowledges_first_is_no_spare_any_more() {
    let mut leader = with_a_spare();
    leader.pass(9);
    let (_, mut sent) = leader.propose(&["x"]);
    sent.extend(leader.pass(1));
    assert_eq!(got(&sent), [(2, 1), (3, 2)]);
    answer(&mut leader, 3, &sent);
    leader.now = leader.now + Duration::from_micros(1);
    answer(&mut leader, 2, &sent);
    assert_eq!(write(&mut leader, "x"), [(3, 1)]);
}

#[test]
fn where_acknowledgements_take_long_all_get_everything_at_once() {
    let mut leader = leader_of(3);
    let (_, mut sent) = leader.propose(&["x"]);
    sent.extend(leader.pass(5));
    for _ in 0..3 {
        [2, 3].into_iter().for_each(|follower| drop(answer(&mut leader, follower, &sent)));
        sent = leader.propose(&["x"]).1;
        assert_eq!(got(&sent), [(2, 1), (3, 1)]);
        leader.pass(3);
    }
}

#[test]
fn no_more_than_so_many_bytes_are_deferred() {
    let mut leader = leader_of(3);
    let command = "x".repeat(400);
    assert_eq!(write(&mut leader, &command), [(2, 1)]);
    assert_eq!(write(&mut leader, &command), [(2, 1)]);
    assert_eq!(write(&mut leader, &command), [(2, 1), (3, 3)]);
    assert_eq!(write(&mut leader, &"x".repeat(1000)), [(2, 1), (3, 1)]);
}

/// Its acknowledgements are quick, but of old entries. A commit would have to wait for the other follower's deferral.
#[test]
fn a_follower_that_catches_up_is_neither_relied_on_nor_held_up() {
    let config = Config { max_inflight_appends: 1, max_append_bytes: 1, ..thrifty() };
    let (mut leader, sent) = Server::leading_with(config, 3);
    answer(&mut leader, 2, &sent);
    for _ in 0..5 {
        assert_eq!(write(&mut leader, "x"), [(2, 1)]);
    }
    let (_, slow) = leader.propose(&["x"]);
    leader.pass(3);
    answer(&mut leader, 2, &slow);
    let mut sent = answer(&mut leader, 3, &sent);
    for _ in 0..3 {
        sent = answer(&mut leader, 3, &sent);
        assert_eq!(got(&sent), [(3, 1)]);
    }
    let (_, next) = leader.propose(&["x"]);
    assert_eq!(got(&next), [(2, 1)]);
    answer(&mut leader, 2, &next);
    assert_eq!(got(&answer(&mut leader, 3, &sent)), [(3, 1)], "also while the other one is quick");
}

#[test]
fn a_follower_that_serves_reads_gets_entries_at_once_for_a_while() {
    let mut leader = with_a_spare();
    let sent = leader.receive(3, 1, Message::ReadIndex(ReadIndex { id: 1 }));
    assert_eq!(got(&sent), [(3, 1)]);
    answer(&mut leader, 3, &sent);
    assert_eq!(write(&mut leader, "x"), [(2, 1), (3, 1)]);
    leader.pass(300);
    assert_eq!(write(&mut leader, "x"), [(2, 1)]);
}

#[test]
fn a_transfer_of_leadership_does_not_wait() {
    let mut leader = with_a_spare();
    leader.raft.transfer_leadership(leader.now, Some(NodeId(3))).expect("it was heard");
    let sent = leader.settle();
    assert!(matches!(to(&answer(&mut leader, 3, &sent), 3)[..], [Message::TimeoutNow(_)]));
}

#[test]
fn a_spare_of_higher_priority_gets_the_leadership() {
    let mut leader = leader_of(3);
    // Its epoch follows that of server 2.
    let reply = |round, index| {
        Message::HeartbeatReply(raft_core::HeartbeatReply { priority: 1, ..beat_reply(2, round, index) })
    };
    leader.pass(1195);
    leader.receive(3, 1, reply(1, 0));
    assert_eq!(write(&mut leader, "x"), [(2, 1)]);
    leader.pass(5);
    assert_eq!(leader.raft.transferring_to(), Some(NodeId(3)), "though it lacked a committed entry");

    let mut leader = leader_of(3);
    leader.pass(100);
    leader.receive(2, 1, Message::HeartbeatReply(beat_reply(1, 1, 0)));
    leader.now = leader.now + Duration::from_micros(1);
    leader.receive(3, 1, reply(1, 0));
    assert_eq!(write(&mut leader, "x"), [(2, 1)]);
    assert_eq!(leader.raft.transfer_leadership(leader.now, None), Ok(NodeId(3)), "also from a leader that leaves");
}

/// Its entries are deferred like those of a healthy spare. Writes would wait for an election timeout.
#[test]
fn a_spare_that_has_fallen_silent_is_no_successor() {
    let mut leader = leader_of(3);
    leader.pass(100);
    leader.receive(2, 1, Message::HeartbeatReply(beat_reply(1, 1, 0)));
    leader.receive(3, 1, Message::HeartbeatReply(raft_core::HeartbeatReply { priority: 1, ..beat_reply(2, 1, 0) }));
    for _ in 0..3 {
        let (_, sent) = leader.propose(&["x"]);
        answer(&mut leader, 2, &sent);
        leader.pass(10);
    }
    assert_eq!(write(&mut leader, "x"), [(2, 1)]);
    assert_eq!(leader.raft.transfer_leadership(leader.now, None), Ok(NodeId(2)));
}

#[test]
fn a_removed_leader_defers_nothing_once_it_hands_over() {
    let mut leader = leader_of(4);
    write(&mut leader, "x");
    let change = MembershipChange::new().remove(NodeId(1));
    leader.raft.change_membership(leader.now, &change).expect("nothing speaks against it");
    let joint = leader.settle();
    let last = [2, 3, 4].map(|follower| answer(&mut leader, follower, &joint)).concat();
    // The acknowledgements that complete the change, and a command, before one output.
    for follower in [2, 3, 4] {
        let append = &appends(&last, follower)[0];
        let ack = AppendAck { epoch: append.epoch, match_index: append.entries.last_index().unwrap() };
        leader.raft.step(leader.now, message(follower, 1, Message::AppendAck(ack)));
    }
    leader.raft.propose(leader.now, &["x"]).expect("it still leads");
    let mut sent = Vec::new();
    while leader.raft.has_output() {
        sent.extend(leader.raft.take_output().messages);
    }
    assert!(leader.raft.transferring_to().is_some());
    assert_eq!(got(&sent), [(2, 1), (3, 1), (4, 1)]);
}

#[test]
fn a_change_of_the_membership_and_a_learner_do_not_wait() {
    let mut leader = with_a_spare();
    let change = MembershipChange::new().learner(NodeId(4)).identity(NodeId(4), 9);
    leader.raft.change_membership(leader.now, &change).expect("nothing speaks against it");
    let sent = leader.settle();
    assert_eq!(got(&sent)[..2], [(2, 1), (3, 2)]);
    [2, 3].into_iter().for_each(|follower| drop(answer(&mut leader, follower, &sent)));
    let epoch = appends(&sent, 4)[0].epoch;
    leader.receive(4, 1, Message::AppendAck(AppendAck { epoch, match_index: LogIndex(2) }));
    assert_eq!(write(&mut leader, "x"), [(2, 1), (4, 1)]);
}

#[test]
fn a_compaction_does_not_take_away_what_a_spare_lacks() {
    let mut leader = with_a_spare();
    leader.raft.compact(LogIndex(1));
    let output = leader.raft.take_output();
    assert_eq!((got(&output.messages), output.snapshots.len()), (vec![(3, 1)], 0));
}

/// For how many of a lone client's 1000 commands only one follower is sent an append in the same turn. A commit then
/// takes 400 us, and otherwise 500.
fn thrifty_commands(config: Config) -> u32 {
    let (mut driver, mut told, mut now) = driving_with(config);
    let mut thrifty = 0;
    for client in 0..1000 {
        driver.propose(now, b"x".to_vec().into(), client);
        turns(&mut driver, &mut told, now);
        assert!(!told.appends.is_empty(), "command {client} waits");
        let is_alone = told.appends.len() == 1;
        thrifty += u32::from(is_alone);
        now = now + Duration::from_micros(if is_alone { 400 } else { 500 });
        while !told.appends.is_empty() {
            told.appends.drain(..).for_each(|(to, append)| driver.step(now, message(to.0, 1, ack(&append))));
            turns(&mut driver, &mut told, now);
        }
        assert_eq!(told.applied.pop(), Some(client));
    }
    thrifty
}

#[test]
fn by_default_every_batch_goes_to_every_follower_at_once() {
    assert_eq!(thrifty_commands(config()), 0);
    let of_a_node = Config { thrift: Some(Thrift::default()), batch_delay: Duration::from_millis(1), ..config() };
    assert_eq!(thrifty_commands(of_a_node), 0);
    let always = Thrift { only_if_quicker: false, ..Thrift::default() };
    assert!(thrifty_commands(Config { thrift: Some(always), ..config() }) > 900);
}

/// Otherwise clients that wait for their answers would be split into two batches again and again.
#[test]
fn commands_go_on_gathering_when_a_spare_gets_its_entries() {
    let batch_delay = Duration::from_millis(5);
    let (mut driver, mut told, now) = driving_with(Config { batch_delay, ..thrifty() });
    told.appends.drain(..).for_each(|(to, append)| driver.step(now, message(to.0, 1, ack(&append))));
    for client in [1, 2] {
        driver.propose(now, b"x".to_vec().into(), client);
        turns(&mut driver, &mut told, now);
    }
    assert_eq!(driver.deadline(), now + THRIFT.patience);
    driver.step(now + THRIFT.patience, Input::Wake);
    turns(&mut driver, &mut told, now + THRIFT.patience);
    assert_eq!((told.appends.len(), driver.gathers()), (2, true));
}

/// Otherwise the budgets would not know that it falls behind, and each group would send it an append when it is back.
#[test]
fn a_spare_that_has_no_room_when_its_entries_are_due_needs_a_permit() {
    let (mut driver, mut told, now) = driving_with(Config { max_inflight_appends: 1, ..thrifty() });
    let mut budgets = Budgets::new(1 << 20);
    budgets.look(now, GroupId::FIRST, &mut driver);
    told.appends.drain(..).for_each(|(to, append)| driver.step(now, message(to.0, 1, ack(&append))));
    let mut now = now;
    for client in [1, 2] {
        driver.propose(now, b"x".to_vec().into(), client);
        turns(&mut driver, &mut told, now);
        let (to, append) = told.appends.pop().expect("the quickest follower gets it");
        driver.step(now, message(to.0, 1, ack(&append)));
        turns(&mut driver, &mut told, now);
        now = now + THRIFT.max_delay;
        driver.step(now, Input::Wake);
        turns(&mut driver, &mut told, now);
        budgets.look(now, GroupId::FIRST, &mut driver);
    }
    let [(NodeId(3), first)] = &std::mem::take(&mut told.appends)[..] else { panic!("the first needs no permit") };
    driver.step(now, message(3, 1, ack(first)));
    turns(&mut driver, &mut told, now);
    assert_eq!(told.appends.len(), 0);
    budgets.look(now, GroupId::FIRST, &mut driver);
    driver.permit(budgets.next_permit(now).expect("it has asked for one"));
    turns(&mut driver, &mut told, now);
    assert_eq!(told.appends.len(), 1);
}

/// Server 1 follows server 2, and has two entries. After `silence` ms, `from` asks it for a pre-vote. Returns how many ms
/// after the leader's last word it stands itself.
fn stands_after(thrift: Option<Thrift>, seed: u64, voters: u64, silence: u64, from: u64, last_log: LogId) -> u64 {
    let mut server = Server::with(Config { pre_vote: true, check_quorum: true, thrift, seed, ..config() }, voters);
    server.receive(2, 1, append(1, LogId::ZERO, &[1, 1], 0));
    server.pass(silence);
    server.receive(from, 1, Message::PreVote(VoteRequest { last_log, transfer: false }));
    while server.raft.status().role == Role::Follower {
        server.time_out();
    }
    server.now.0 / 1_000_000
}

#[test]
fn when_a_spare_misses_the_leader_those_who_can_win_stand_as_soon_as_they_do_too() {
    let mut among_five = Vec::new();
    for seed in 0..40 {
        let usual = stands_after(None, seed, 3, 300, 3, id(1, 1));
        assert_eq!(stands_after(Some(THRIFT), seed, 3, 300, 3, id(1, 1)), 300);
        assert_eq!(stands_after(Some(THRIFT), seed, 3, 100, 3, id(1, 1)), 300, "not while it hears the leader");
        assert_eq!(stands_after(Some(THRIFT), seed, 3, 300, 3, id(1, 2)), usual, "the other one can win");
        among_five.push(stands_after(Some(THRIFT), seed, 5, 300, 3, id(1, 1)));
    }
    assert!(among_five.iter().all(|at| (300..=375).contains(at)), "{among_five:?}");
    assert!(among_five.iter().filter(|at| **at > 310).count() > 20, "they would split the votes: {among_five:?}");
}

/// Its log is shorter than this server's, and yet it has got a majority. To stand now would end that leadership.
#[test]
fn nobody_stands_early_against_a_candidate_that_may_win() {
    for seed in 0..20 {
        let mut server = Server::with(Config { seed, pre_vote: true, check_quorum: true, ..thrifty() }, 5);
        server.receive(2, 1, append(1, LogId::ZERO, &[1, 1], 0));
        let drawn = server.raft.deadline();
        server.pass(300);
        server.receive(3, 1, Message::PreVote(VoteRequest { last_log: id(1, 1), transfer: false }));
        server.receive(3, 2, ask_vote(id(1, 1)));
        assert_eq!(server.raft.deadline(), drawn);
        server.receive(4, 2, Message::PreVote(VoteRequest { last_log: id(1, 1), transfer: false }));
        assert_eq!(server.raft.deadline(), drawn, "nor for the sake of a third server");
    }
}
