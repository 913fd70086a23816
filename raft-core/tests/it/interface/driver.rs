//! Requests that wait at a driver, and how they end.

use std::time::Duration;

use raft_core::driver::{Driver, Job, Ports, RequestError, settle};
use raft_core::{
    AppendAck, AppendEntries, Config, Envelope, Event, Fetch, HardState, Input, Instant, LogId, LogIndex, Membership,
    MembershipChange, Message, NodeId, Raft, ReadIndexReply, Recovered, Term, VoteRequest, Write,
};

use crate::server::{append, beat_reply, config, entries, id, vote};

/// Ports that carry out nothing: they record what the driver wants, and how each request ends.
#[derive(Debug, Default)]
pub(crate) struct Told {
    pub(crate) writes: Vec<Write>,
    fetches: Vec<Fetch>,
    /// Entries that the state machine was given, batch by batch.
    batches: Vec<Vec<u64>>,
    pub(crate) applied: Vec<u32>,
    read: Vec<u32>,
    pub(crate) failed: Vec<(u32, RequestError)>,
    failed_reads: Vec<(u32, RequestError)>,
    /// Ids of the `ReadIndex` requests that were sent.
    requests: Vec<u64>,
    /// The appends that were sent, and to whom.
    pub(crate) appends: Vec<(NodeId, AppendEntries)>,
    /// Whether messages stay in the driver's vector when they are sent.
    leaves_messages: bool,
}

impl Ports for Told {
    type Proposer = u32;
    type Reader = u32;
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        for message in if self.leaves_messages { messages.clone() } else { std::mem::take(messages) } {
            match message.body {
                Message::ReadIndex(request) => self.requests.push(request.id),
                Message::AppendEntries(append) => self.appends.push((message.to, append)),
                _ => {}
            }
        }
    }
    fn write(&mut self, write: Write) {
        self.writes.push(write);
    }
    fn apply(&mut self, job: Job<u32, u32>) {
        match job {
            Job::Apply { entries, waiting } => {
                self.batches.push(entries.iter().map(|entry| entry.index.0).collect());
                settle(&entries, waiting, |proposer, _| self.applied.push(proposer));
            }
            Job::Query(readers) => self.read.extend(readers),
            Job::Restore(_) => {}
        }
    }
    fn fetch(&mut self, fetch: Fetch) {
        self.fetches.push(fetch);
    }
    fn send_snapshot(&mut self, _: raft_core::SendSnapshot) {}
    fn event(&mut self, _: &Event) {}
    fn fail_proposal(&mut self, proposer: u32, error: RequestError) {
        self.failed.push((proposer, error));
    }
    fn changed(&mut self, _: u32, _: LogId) {}
    fn fail_read(&mut self, reader: u32, error: RequestError) {
        self.failed_reads.push((reader, error));
    }
}

/// A driver whose core leads, server 1 of three, with its ports and the present time.
fn driving() -> (Driver<u32, u32>, Told, Instant) {
    driving_with(config())
}

pub(crate) fn driving_with(config: Config) -> (Driver<u32, u32>, Told, Instant) {
    let recovered = Recovered::fresh(Membership::of_voters([1, 2, 3].map(NodeId)));
    let core = Raft::new(config, recovered, Instant(0)).expect("the settings are fine");
    let (mut driver, mut told) = (Driver::new(core), Told::default());
    let now = driver.deadline();
    driver.step(now, Input::Wake);
    turns(&mut driver, &mut told, now);
    driver.step(now, message(2, 1, vote(1, true)));
    turns(&mut driver, &mut told, now);
    assert!(driver.core().is_leader());
    (driver, told, now)
}

/// Takes turns until there is nothing to do. Writes are durable at once.
pub(crate) fn turns(driver: &mut Driver<u32, u32>, told: &mut Told, now: Instant) {
    while driver.turn(now, told) {
        told.writes.drain(..).for_each(|write| driver.step(now, Input::Persisted(write.seq)));
    }
}

pub(crate) fn message(from: u64, term: u64, body: Message) -> Input {
    Input::Message(Envelope { from: NodeId(from), to: NodeId(1), term: Term(term), body })
}

/// Server 1 leads, `7` has proposed a command, and `8` wants to read.
///
/// The others have the command on their disks, and confirm that server 1 leads. Its own disk hangs, so it cannot apply
/// the command.
fn committed_elsewhere() -> (Driver<u32, u32>, Told, Instant) {
    let (mut driver, mut told, now) = driving();
    driver.propose(now, b"x".to_vec().into(), 7);
    while driver.turn(now, &mut told) {}
    // Epochs count from 1, in the order of the followers' ids.
    for (other, epoch) in [(2, 1), (3, 2)] {
        driver.step(now, message(other, 1, Message::AppendAck(AppendAck { epoch, match_index: LogIndex(1) })));
    }
    while driver.turn(now, &mut told) {}
    driver.read(8);
    while driver.turn(now, &mut told) {}
    let leads = beat_reply(1, 1, 1);
    driver.step(now, message(2, 1, Message::HeartbeatReply(leads)));
    while driver.turn(now, &mut told) {}
    let status = driver.core().status();
    assert_eq!((status.commit_index, status.durable_index, driver.waits()), (LogIndex(1), LogIndex(0), 2));
    (driver, told, now)
}

/// Lets time pass in which only timers fire.
fn pass(driver: &mut Driver<u32, u32>, told: &mut Told, until: Instant) {
    for alarms in 0.. {
        assert!(alarms < 1000, "it is always due: {told:?}");
        let now = driver.deadline();
        if now > until {
            return;
        }
        driver.step(now, Input::Wake);
        while driver.turn(now, told) {}
    }
}

/// The time of a write counts from when it is handed out, even after hours without any input.
///
/// Otherwise a leader that had slept for hours and compacted its log would take that write for one that hangs, and step
/// down.
#[test]
fn a_write_after_a_long_silence_has_only_just_begun() {
    let (mut driver, mut told, now) = driving();
    driver.propose(now, b"x".to_vec().into(), 7);
    turns(&mut driver, &mut told, now);
    driver.step(now, message(2, 1, Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(1) })));
    turns(&mut driver, &mut told, now);
    driver.step(now, Input::Applied(LogIndex(1)));
    turns(&mut driver, &mut told, now);
    let later = now + Duration::from_hours(1);
    driver.compact(later, LogIndex(1));
    driver.turn(later, &mut told);
    assert_eq!((told.writes.len(), driver.core().status().writing_for), (1, Some(Duration::ZERO)));
}

#[test]
fn nobody_waits_for_the_disk_of_a_leader_that_has_stepped_down_because_of_it() {
    let (mut driver, mut told, now) = committed_elsewhere();
    let stall = driver.core().config().write_stall_limit();
    pass(&mut driver, &mut told, now + stall.saturating_sub(Duration::from_millis(1)));
    assert!(driver.core().is_leader() && driver.waits() == 2);
    pass(&mut driver, &mut told, now + stall);
    assert!(!driver.core().is_leader());
    assert_eq!(told.failed, [(7, RequestError::OutcomeUnknown)]);
    assert_eq!(told.failed_reads, [(8, RequestError::NotLeader { hint: None })]);
    assert_eq!(driver.waits(), 0);
}

/// A server that has lost the leadership for another reason answers as soon as its disk goes on. It waits for the disk
/// no longer than a leader would.
#[test]
fn nobody_waits_for_ever_for_the_disk_of_a_server_that_leads_no_more() {
    for goes_on in [true, false] {
        let (mut driver, mut told, now) = committed_elsewhere();
        driver.step(now, message(2, 2, append(1, LogId::ZERO, &[], 0)));
        while driver.turn(now, &mut told) {}
        assert!(!driver.core().is_leader() && told.failed.is_empty() && told.failed_reads.is_empty(), "{told:?}");
        let stall = driver.core().config().write_stall_limit();
        pass(&mut driver, &mut told, now + stall.saturating_sub(Duration::from_millis(1)));
        assert_eq!(driver.waits(), 2, "{told:?}");
        // The driver's own deadline covers it, even if no timer of the core is due by then.
        assert!(driver.deadline() <= now + stall);
        if goes_on {
            let write = told.writes.iter().find(|write| !write.entries.is_empty()).expect("the command").seq;
            driver.step(now + stall, Input::Persisted(write));
            while driver.turn(now + stall, &mut told) {}
        }
        pass(&mut driver, &mut told, now + stall);
        assert_eq!(driver.waits(), 0);
        if goes_on {
            assert_eq!((told.applied, told.read, told.failed.len()), (vec![7], vec![8], 0));
        } else {
            assert_eq!(told.failed, [(7, RequestError::OutcomeUnknown)]);
            let hint = driver.core().leader();
            assert_eq!(told.failed_reads, [(8, RequestError::NotLeader { hint })]);
        }
    }
}

/// A read at a follower whose disk hangs fails in time. The entry that it must see is committed on the disks of the
/// others.
#[test]
fn nobody_waits_for_ever_to_read_at_a_follower_whose_disk_hangs() {
    let recovered = Recovered::fresh(Membership::of_voters([1, 2, 3].map(NodeId)));
    let core = Raft::new(config(), recovered, Instant(0)).expect("the settings are fine");
    let (mut driver, mut told, now) = (Driver::new(core), Told::default(), Instant(1));
    driver.step(now, message(2, 1, append(1, LogId::ZERO, &[1], 1)));
    while driver.turn(now, &mut told) {}
    driver.read(8);
    while driver.turn(now, &mut told) {}
    let asked = told.requests[0];
    driver.step(now, message(2, 1, Message::ReadIndexReply(ReadIndexReply { id: asked, index: LogIndex(1) })));
    while driver.turn(now, &mut told) {}
    assert_eq!(driver.waits(), 1);
    let stall = now + driver.core().config().write_stall_limit();
    while driver.waits() > 0 {
        let at = driver.deadline().min(stall);
        // The follower still hears its leader.
        driver.step(at, message(2, 1, append(2, id(1, 1), &[], 1)));
        pass(&mut driver, &mut told, at);
        assert!(at < stall || driver.waits() == 0, "it is told in time");
    }
    assert_eq!(told.failed_reads, [(8, RequestError::NotLeader { hint: Some(NodeId(2)) })]);
}

/// A read at a removed member fails after two election timeouts. The member can learn a read index from the leader, but
/// gets no more entries.
#[test]
fn nobody_waits_for_ever_to_read_at_a_follower_that_gets_no_more_entries() {
    let recovered = Recovered::fresh(Membership::of_voters([1, 2, 3].map(NodeId)));
    let core = Raft::new(config(), recovered, Instant(0)).expect("the settings are fine");
    let (mut driver, mut told, now) = (Driver::new(core), Told::default(), Instant(1));
    driver.step(now, message(2, 1, append(1, LogId::ZERO, &[], 0)));
    driver.read(8);
    turns(&mut driver, &mut told, now);
    let reply = ReadIndexReply { id: told.requests[0], index: LogIndex(5) };
    driver.step(now, message(2, 1, Message::ReadIndexReply(reply)));
    turns(&mut driver, &mut told, now);
    let patience = driver.core().config().election_timeout * 2;
    pass(&mut driver, &mut told, now + patience.saturating_sub(Duration::from_millis(1)));
    assert_eq!(driver.waits(), 1);
    pass(&mut driver, &mut told, now + patience);
    assert!(matches!(told.failed_reads[..], [(8, RequestError::NotLeader { .. })]), "{told:?}");
}

/// Without `check_quorum`, a leader that is cut off goes on leading. Its reads fail after two election timeouts.
///
/// The core forgets them, too. Otherwise they would take up more and more memory for as long as the leader is cut off.
#[test]
fn nobody_waits_for_ever_to_read_at_a_leader_that_is_cut_off() {
    // There is no other way to see the reads in the core.
    let has_reads = |driver: &Driver<u32, u32>| format!("{:?}", driver.core()).contains("Own(ReadId(");
    for has_committed in [false, true] {
        let settings = Config { check_quorum: false, no_op_on_election: true, ..config() };
        let (mut driver, mut told, now) = driving_with(settings);
        if has_committed {
            // Only then do reads get a round of heartbeats.
            driver.step(now, message(2, 1, Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(1) })));
        }
        driver.read(8);
        turns(&mut driver, &mut told, now);
        assert_eq!(driver.core().commit_index(), LogIndex(u64::from(has_committed)));
        let patience = driver.core().config().election_timeout * 2;
        pass(&mut driver, &mut told, now + patience.saturating_sub(Duration::from_millis(1)));
        assert!(driver.waits() == 1 && has_reads(&driver));
        // The driver's own deadline covers it, even if no timer of the core is due by then.
        assert!(driver.deadline() <= now + patience);
        pass(&mut driver, &mut told, now + patience);
        assert!(driver.core().is_leader() && !has_reads(&driver), "{driver:?}");
        assert_eq!(told.failed_reads, [(8, RequestError::NotLeader { hint: None })]);
    }
}

/// Without no-ops, reads wait for the first command of a term: before it, the leader does not know what is committed.
///
/// But not for ever, or they would use up the requests that their client may have under way, and keep that command out.
/// Nor are they sent to the others, which would send them back.
#[test]
fn who_reads_before_the_first_command_of_a_term_waits_for_that_and_is_then_told_to_ask_again() {
    let (mut driver, mut told, now) =
        driving_with(Config { check_quorum: false, no_op_on_election: false, ..config() });
    driver.read(8);
    turns(&mut driver, &mut told, now);
    let timeout = driver.core().config().election_timeout;
    pass(&mut driver, &mut told, now + timeout);
    assert_eq!((driver.waits(), told.failed_reads.len()), (1, 0));
    pass(&mut driver, &mut told, now + timeout * 2);
    assert!(matches!(told.failed_reads[..], [(8, RequestError::Busy { .. })]), "{:?}", told.failed_reads);
    assert_eq!(driver.waits(), 0);
}

/// The owner of a driver limits reads by this number, so no stage may hide any.
#[test]
fn reads_are_counted_from_when_they_come_until_they_are_handed_on() {
    let (mut driver, mut told, now) = committed_elsewhere();
    assert_eq!(driver.waiting_reads(), 1, "confirmed, and waits for an entry");
    driver.read(9);
    driver.read_by_lease(10);
    driver.read_stale(vec![11, 12]);
    driver.read_all(vec![13, 14]);
    driver.read_all_by_lease(vec![15]);
    assert_eq!(driver.waiting_reads(), 8, "before any turn");
    while driver.turn(now, &mut told) {}
    assert_eq!((driver.waiting_reads(), &told.read[..]), (6, &[11, 12][..]), "five are not confirmed yet");
    driver.stop(&mut told);
    assert_eq!((driver.waiting_reads(), told.failed_reads.len()), (0, 6));
}

#[test]
fn commands_wait_while_leadership_is_handed_over() {
    // The transfer fails: the commands are proposed here after all.
    let (mut driver, mut told, now) = driving();
    assert_eq!(driver.transfer_leadership(now, Some(NodeId(2))), Ok(NodeId(2)));
    driver.propose(now, b"x".to_vec().into(), 7);
    turns(&mut driver, &mut told, now);
    assert_eq!((told.failed.len(), driver.waits(), driver.core().status().last_log.index), (0, 1, LogIndex(0)));
    let later = now + Duration::from_millis(300);
    assert!(driver.deadline() <= later);
    driver.step(later, Input::Wake);
    turns(&mut driver, &mut told, later);
    assert_eq!((told.failed.len(), driver.waits(), driver.core().status().last_log.index), (0, 1, LogIndex(1)));

    // Commands for which there is no room are refused.
    let (mut driver, mut told, now) = driving();
    driver.transfer_leadership(now, Some(NodeId(2))).expect("it was heard");
    driver.propose(now, vec![0; 3 << 20].into(), 6);
    for (proposer, later) in [(7, 0), (8, 240)] {
        driver.propose(now + Duration::from_millis(later), vec![0; 3 << 20].into(), proposer);
    }
    turns(&mut driver, &mut told, now);
    let busy = RequestError::Busy { retry_after: Duration::from_millis(10) };
    assert_eq!(told.failed, [(7, busy.clone()), (8, busy)]);

    // The transfer succeeds: the commands are refused with a hint to the next leader, as soon as it is known.
    let (mut driver, mut told, now) = driving();
    driver.transfer_leadership(now, Some(NodeId(2))).expect("it was heard");
    driver.step(now, message(2, 2, Message::RequestVote(VoteRequest { last_log: LogId::ZERO, transfer: true })));
    driver.propose(now, b"x".to_vec().into(), 7);
    turns(&mut driver, &mut told, now);
    assert_eq!((driver.core().is_leader(), told.failed.len(), driver.waits()), (false, 0, 1));
    driver.step(now, message(2, 2, append(1, LogId::ZERO, &[], 0)));
    turns(&mut driver, &mut told, now);
    assert_eq!(told.failed, [(7, RequestError::NotLeader { hint: Some(NodeId(2)) })]);

    // The next leader is told to stand just before the transfer times out.
    let (mut driver, mut told, now) = driving();
    driver.propose(now, b"x".to_vec().into(), 6);
    turns(&mut driver, &mut told, now);
    driver.transfer_leadership(now, Some(NodeId(2))).expect("it was heard");
    driver.propose(now, b"y".to_vec().into(), 7);
    let late = now + Duration::from_millis(290);
    driver.step(late, message(2, 1, Message::AppendAck(AppendAck { epoch: 1, match_index: LogIndex(1) })));
    turns(&mut driver, &mut told, late);
    let later = now + Duration::from_millis(310);
    driver.step(later, message(2, 2, Message::RequestVote(VoteRequest { last_log: id(1, 1), transfer: true })));
    turns(&mut driver, &mut told, later);
    assert_eq!((driver.core().is_leader(), told.failed.len(), driver.waits()), (false, 0, 1), "{told:?}");
    driver.step(later, message(2, 2, append(1, id(1, 1), &[], 0)));
    turns(&mut driver, &mut told, later);
    assert_eq!(told.failed, [(7, RequestError::NotLeader { hint: Some(NodeId(2)) })]);

    // No next leader becomes known: the commands fail after an election timeout.
    let (mut driver, mut told, now) = driving();
    driver.transfer_leadership(now, Some(NodeId(2))).expect("it was heard");
    driver.step(now, message(2, 2, Message::RequestVote(VoteRequest { last_log: LogId::ZERO, transfer: true })));
    driver.propose(now, b"x".to_vec().into(), 7);
    turns(&mut driver, &mut told, now);
    let later = now + Duration::from_millis(300);
    assert!(told.failed.is_empty() && driver.deadline() <= later);
    turns(&mut driver, &mut told, later);
    assert_eq!(told.failed, [(7, RequestError::NotLeader { hint: None })]);
}

/// A leader that is removed answers the commands in its log, and refuses those that came during its transfer at once.
///
/// Nobody will tell a removed server who leads next, so waiting for that is in vain.
#[test]
fn a_leader_that_is_removed_owes_nobody_an_answer() {
    let (mut driver, mut told, now) = driving();
    let acknowledged = |driver: &mut Driver<u32, u32>, told: &mut Told, index| {
        for (other, epoch) in [(2, 1), (3, 2)] {
            let ack = AppendAck { epoch, match_index: LogIndex(index) };
            driver.step(now, message(other, 1, Message::AppendAck(ack)));
        }
        turns(driver, told, now);
    };
    driver.propose(now, b"x".to_vec().into(), 6);
    turns(&mut driver, &mut told, now);
    acknowledged(&mut driver, &mut told, 1);
    driver.change_membership(now, &MembershipChange::new().remove(NodeId(1)), 9);
    turns(&mut driver, &mut told, now);
    acknowledged(&mut driver, &mut told, 2);
    // The membership without it is in the log, and a command behind that.
    driver.propose(now, b"y".to_vec().into(), 7);
    turns(&mut driver, &mut told, now);
    acknowledged(&mut driver, &mut told, 3);
    assert!(driver.core().is_leader() && driver.core().transferring_to().is_some());
    driver.propose(now, b"z".to_vec().into(), 8);
    acknowledged(&mut driver, &mut told, 4);
    assert!(!driver.core().is_leader());
    assert_eq!(told.applied, [6, 7]);
    assert_eq!(told.failed, [(8, RequestError::NotLeader { hint: None })]);
}

/// Entries that were handed out make room for the next ones, so another turn may find more to do.
///
/// If a driver stopped after the first turn, the entries of a restarted server would wait for the next input each time,
/// such as a heartbeat.
#[test]
fn turns_go_on_until_nothing_follows() {
    let (terms, last) = ([1; 5], LogIndex(5));
    let hard_state = HardState { current_term: Term(1), voted_for: None };
    let fresh = Recovered::fresh(Membership::of_voters([1, 2, 3].map(NodeId)));
    let recovered = Recovered { hard_state, runs: vec![id(1, 1)], last_index: last, ..fresh };
    // One entry is read from the disk at a time.
    let core = Raft::new(Config { max_append_bytes: 1, ..config() }, recovered, Instant(0)).expect("a possible past");
    let (mut driver, mut told, now) = (Driver::new(core), Told::default(), Instant(1));
    driver.step(now, message(2, 1, append(1, id(1, 5), &[], 5)));
    loop {
        turns(&mut driver, &mut told, now);
        let Some(Fetch { id, first, .. }) = told.fetches.pop() else { break };
        let entries = entries(first.0, &terms[..1]);
        driver.step(now, Input::Fetched { id, entries });
    }
    assert_eq!((driver.core().commit_index(), told.batches), (last, vec![vec![1], vec![2], vec![3], vec![4], vec![5]]));
}

#[test]
fn entries_from_the_disk_are_applied_only_if_each_has_the_term_that_the_log_knows() {
    let is_applied = |entries| {
        let hard_state = HardState { current_term: Term(3), voted_for: None };
        let fresh = Recovered::fresh(Membership::of_voters([1, 2, 3].map(NodeId)));
        let recovered = Recovered { hard_state, runs: vec![id(1, 1), id(3, 3)], last_index: LogIndex(4), ..fresh };
        let core = Raft::new(config(), recovered, Instant(0)).expect("a possible past");
        let (mut driver, mut told, now) = (Driver::new(core), Told::default(), Instant(1));
        driver.step(now, message(2, 3, append(1, id(3, 4), &[], 4)));
        turns(&mut driver, &mut told, now);
        driver.step(now, Input::Fetched { id: told.fetches[0].id, entries });
        turns(&mut driver, &mut told, now);
        !told.batches.is_empty()
    };
    for terms in [&[1, 1][..], &[1, 1, 3, 3], &[1, 1, 1], &[3, 3, 3], &[1, 2, 3], &[1, 1, 1, 3]] {
        let apart = entries(1, terms);
        let bytes = apart.segments().iter().flat_map(raft_core::Segment::bytes).collect();
        let together = raft_core::Segment::unpack(LogIndex(1), bytes).expect("they are valid").expect("there are some");
        assert_eq!([apart, together.into()].map(is_applied), [[1, 1, 3, 3].starts_with(terms); 2], "{terms:?}");
    }
}

/// Otherwise there would always be something for the next turn.
#[test]
fn messages_that_the_ports_leave_behind_are_not_sent_again() {
    let (mut driver, mut told, now) = driving();
    told.leaves_messages = true;
    let later = driver.deadline().max(now);
    driver.step(later, Input::Wake);
    assert!(driver.turn(later, &mut told), "heartbeats");
    assert!(!driver.turn(later, &mut told));
}
