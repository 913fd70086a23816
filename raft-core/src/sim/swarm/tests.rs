//! The simulator itself: faults last as long as they should, and the counters count what their names say.

use std::time::Duration;

use super::client::{Answer, Ask, Ticket};
use super::greeting::Greeting;
use super::mix::{Changes, Fault, Mix, Quality};
use super::nemesis::Undo;
use super::registers::Registers;
use super::replica;
use super::server::Item;
use super::sometimes::Situation;
use super::world::{SwarmEvent, SwarmWorld};
use crate::sim::cluster::id_of;
use crate::types::{
    AppendAck, AppendEntries, AppendReject, Config, Entries, EntryKind, Envelope, HardState, Input, Instant, LogId,
    LogIndex, Membership, Message, NO_EPOCH, NodeId, Segment, Term, VoteReply, Write, WriteSeq,
};

type Calm = SwarmWorld<'static, Registers>;

/// Servers that have not started yet, quick and without faults, of which the last `spares` do not belong to the
/// cluster.
fn calm(servers: usize, spares: usize) -> Calm {
    let mix = Mix {
        servers,
        changes: Some(Changes { spares, interval: Duration::from_secs(1) }),
        config: Config::new(NodeId(1), 0),
        links: Quality::GOOD,
        tells_resets: false,
        sync: (Duration::from_millis(1), Duration::from_millis(1)),
        sync_hiccups: 0,
        loop_delay: Duration::ZERO,
        inbox: 4096,
        clock_rates: vec![1000; servers],
        priorities: vec![0; servers],
        compaction: None,
        naps: None,
        sessions: None,
        ..Mix::of(0)
    };
    SwarmWorld::new(0, mix, None)
}

fn run_until(world: &mut Calm, done: impl Fn(&Calm) -> bool) {
    while !done(world) {
        let event = world.schedule.pop().expect("a server that is up has a timer");
        world.handle(event);
        assert_eq!(world.failure, None);
    }
}

/// If a restart ended the faults of the disk, no server would ever start on a disk that hangs.
#[test]
fn a_restart_does_not_mend_the_disk() {
    let mut world = calm(1, 0);
    let until = Instant::from_millis(60_000);
    (world.servers[0].stalled_until, world.servers[0].sync_fails) = (until, true);
    world.start(0);
    assert_eq!((world.servers[0].stalled_until, world.servers[0].sync_fails), (until, true));
}

#[test]
fn a_second_pause_or_stall_does_not_shorten_the_first() {
    let mut world = calm(1, 0);
    world.start(0);
    let until = Instant::from_millis(60_000);
    (world.servers[0].frozen_until, world.servers[0].stalled_until) = (until, until);
    for fault in [Fault::Pause, Fault::Stall] {
        world.mix.faults = vec![fault];
        world.next_fault();
    }
    assert_eq!([Situation::Paused, Situation::DiskStalled].map(|situation| world.counts.of(situation)), [1, 1]);
    assert_eq!((world.servers[0].frozen_until, world.servers[0].stalled_until), (until, until));
}

/// A sync on a disk that hangs is put off until the disk would go on. When all faults end, it must not wait for that:
/// the cluster has to recover within a bound.
#[test]
fn no_disk_hangs_after_the_end_of_all_faults() {
    let mut world = calm(1, 0);
    world.start(0);
    world.servers[0].stalled_until = Instant::from_millis(60_000);
    run_until(&mut world, |world| world.servers[0].syncing.is_some());
    let later = world.now() + Duration::from_millis(100);
    run_until(&mut world, |world| world.now() > later);
    assert_eq!(world.servers[0].synced, WriteSeq(0), "its disk hangs");
    world.heal();
    let later = world.now() + Duration::from_millis(100);
    run_until(&mut world, |world| world.now() > later);
    assert!(world.servers[0].synced > WriteSeq(0), "its disk still hangs");
}

/// A crash ends connections, too, and so does a start. Without sleeping groups, no core was ever told.
#[test]
fn the_others_hear_that_a_server_has_crashed_or_started() {
    let mut world = calm(3, 0);
    // What is in an inbox can be seen for a moment.
    (world.mix.tells_resets, world.mix.loop_delay) = (true, Duration::from_millis(1));
    (0..3).for_each(|i| world.start(i));
    let changes: [fn(&mut Calm, usize); 2] = [Calm::crash, Calm::start];
    for change in changes {
        run_until(&mut world, |world| world.servers.iter().all(|server| server.inbox.is_empty()));
        change(&mut world, 1);
        for other in [0, 2] {
            let is_reset = |item: &Item| matches!(item, Item::Input(Input::LinkReset(peer)) if *peer == id_of(1));
            assert!(world.servers[other].inbox.iter().any(is_reset), "n{} was not told", other + 1);
        }
    }
}

#[test]
fn with_a_quick_start_a_new_or_crashed_cluster_soon_has_a_leader_and_a_restart_does_not_depose_it() {
    let mut world = calm(3, 0);
    world.mix.config.quick_start = true;
    world.mix.config.election_timeout = Duration::from_secs(5);
    let heartbeat = world.mix.config.heartbeat_interval;
    let all_follow = |world: &Calm| world.servers.iter().all(|it| it.raft().is_some_and(|it| it.commit_index().0 > 0));
    for is_restart in [false, true] {
        if is_restart {
            (0..3).for_each(|i| world.crash(i));
        }
        let start = world.now();
        (0..3).for_each(|i| world.start(i));
        run_until(&mut world, |world| world.leader().is_some());
        assert!(world.now().since(start) < 5 * heartbeat, "{:?}", world.now().since(start));
        run_until(&mut world, all_follow);
    }

    let settled = world.now() + 5 * heartbeat;
    run_until(&mut world, |world| world.now() > settled);
    let leader = world.leader().unwrap();
    let term = world.servers[leader].term();
    let restarted = (leader + 1) % 3;
    // The server that restarts does not hear the leader, so it uses all its attempts.
    world.network.cut(leader, restarted);
    world.crash(restarted);
    let drained = world.now() + heartbeat;
    run_until(&mut world, |world| world.now() > drained);
    let refused = world.counts.of(Situation::PreVoteRefused);
    world.start(restarted);
    let later = world.now() + 30 * heartbeat;
    run_until(&mut world, |world| world.now() > later);
    assert!(world.counts.of(Situation::PreVoteRefused) >= refused + 10);
    assert_eq!((world.leader(), world.servers[leader].term()), (Some(leader), term));
}

/// Copies of the first entry would hold up the second.
#[test]
fn a_narrow_link_carries_each_entry_once_and_causes_no_election() {
    let mut world = calm(2, 0);
    (0..2).for_each(|i| world.start(i));
    let committed = |world: &Calm, i: usize| world.servers[i].raft().map_or(0, |core| core.status().commit_index.0);
    run_until(&mut world, |world| world.leader().is_some_and(|leader| committed(world, leader) > 0));
    let leader = world.leader().unwrap();
    let term = |world: &Calm| world.servers[leader].disk.live().hard_state().current_term;
    let (first_term, begin) = (term(&world), world.now());
    world.network.narrow(leader, 1 - leader, Duration::from_millis(1));
    for number in 0..2 {
        let before = committed(&world, leader);
        let content = replica::ballast(number, 3000);
        world.send_request(leader, Ticket { client: usize::MAX, attempt: 0 }, Ask::Propose(content));
        run_until(&mut world, |world| committed(world, leader) > before);
    }
    let took = world.now().since(begin);
    assert!((Duration::from_secs(6)..Duration::from_secs(7)).contains(&took), "{took:?}");
    assert_eq!(term(&world), first_term);
}

/// Otherwise an overload would never go on under the next leader.
#[test]
fn a_burst_waits_for_a_leader() {
    let mut world = calm(1, 0);
    world.undo(Undo::Flood(3));
    let next = world.schedule.pop();
    assert!(matches!(next, Some(SwarmEvent::Undo { undo: Undo::Flood(3), .. })), "{next:?}");
}

#[test]
fn only_a_server_that_was_a_member_can_come_back() {
    let mut world = calm(1, 2);
    world.start(0);
    run_until(&mut world, |world| world.servers[0].leads());
    let mut back_after = |members: usize| {
        let membership = Membership::of_voters((0..members).map(id_of));
        world.members_changed(0, LogIndex(1), &membership);
        world.counts.of(Situation::BackInSameTerm)
    };
    assert_eq!([back_after(2), back_after(3)], [0, 0], "two spares are added");
    assert_eq!([back_after(2), back_after(3)], [0, 1], "the second one is removed, and added again");
}

#[test]
fn only_proposals_of_clients_are_given_up() {
    let mut world = calm(1, 0);
    for (client, given_up) in [(usize::MAX - 1, 0), (0, 1)] {
        world.answer(Ticket { client, attempt: 0 }, Answer::Unknown);
        assert_eq!(world.counts.of(Situation::Undecided), given_up, "client {client}");
    }
}

#[test]
fn a_vote_is_refused_because_of_the_log_only_if_nothing_else_forbids_it() {
    let mut world = calm(3, 0);
    // The log of the third server is empty.
    for server in &mut world.servers[..2] {
        let entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &["a"]).unwrap().into();
        let hard_state = Some(HardState { current_term: Term(1), voted_for: None });
        let write = Write { seq: WriteSeq(1), hard_state, log_start: None, truncate_from: None, entries };
        server.disk.accept(write).unwrap();
    }
    let mut refuse = |candidate, election| {
        let body = Message::RequestVoteReply(VoteReply { election: Term(election), granted: false });
        let reply = Envelope { from: id_of(0), to: id_of(candidate), term: Term(1), body };
        world.count_sent(0, candidate, &reply);
        world.counts.of(Situation::VoteRefusedForLog)
    };
    assert_eq!(refuse(2, 2), 0, "the voter hears a leader, and keeps its term");
    assert_eq!(refuse(1, 1), 0, "the voter has promised a leader not to vote");
    assert_eq!(refuse(2, 1), 1);
}

/// Server 0 leads term 1. Of its four appends to server 1, the first was lost. Returns what is counted after these
/// rejections (epoch and number of each) and an acknowledgement: matches found in one and in several round trips, and
/// stale rejections.
fn counted_after(rejections: &[(u64, u64)]) -> [u64; 3] {
    const ZERO: LogIndex = LogIndex::ZERO;
    let mut world = calm(2, 0);
    world.start(0);
    let envelope = |from, to, body| Envelope { from: id_of(from), to: id_of(to), term: Term(1), body };
    for seq in 1..=4 {
        let prev_log = LogId::new(Term(1), LogIndex(seq));
        let append = AppendEntries { epoch: 1, seq, prev_log, leader_commit: ZERO, entries: Entries::new() };
        world.checker.posted(&envelope(0, 1, Message::AppendEntries(append)), seq > 1);
    }
    let reject = |(epoch, seq): &(u64, u64)| {
        let (epoch, seq, runs) = (*epoch, *seq, Vec::new());
        Message::AppendReject(AppendReject { epoch, seq, last_index: ZERO, commit_index: ZERO, runs })
    };
    let ack = Message::AppendAck(AppendAck { epoch: 1, match_index: ZERO });
    for body in rejections.iter().map(reject).chain([ack]) {
        let (envelope, greeting, sent) = (envelope(1, 0, body), Greeting::default(), world.now());
        world.handle(SwarmEvent::Message { server: 0, envelope, greeting, sent });
    }
    let situations = [Situation::FoundInOne, Situation::FoundInSeveral, Situation::StaleRejection];
    situations.map(|situation| world.counts.of(situation))
}

/// The follower rejects every append that was on its way behind the lost one.
#[test]
fn a_lost_append_costs_one_round_trip() {
    assert_eq!(counted_after(&[(1, 2), (1, 3), (1, 4)]), [1, 0, 0]);
}

/// The refusal of an old leader's append has the new term, and the number that the old leader gave it.
#[test]
fn the_refusal_of_an_append_of_an_older_term_does_not_count() {
    assert_eq!(counted_after(&[(NO_EPOCH, 9), (1, 2)]), [1, 0, 0]);
}
