use std::sync::mpsc::{Sender, channel};
use std::thread::{self, ThreadId};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_core::driver::Waiting;
use raft_core::{Entries, EntryKind, LogIndex, Segment, Term};
use raft_node_api::{Consistency, Replies, Work};

use super::member::MAX_JOBS;
use super::*;
use crate::base::requests::reply::{Outcome, ReplySink, RequestError, Responder};
use crate::base::requests::request::{ReadRequest, Stopped};
use crate::workers::applier::Start;
use crate::workers::inbox::Inbox;

/// A machine that claims to be prompt, but takes a while for each query, and answers with so many bytes.
struct Slow(usize);

impl StateMachine for Slow {
    type Error = std::convert::Infallible;

    fn applied(&self) -> LogIndex {
        LogIndex::ZERO
    }

    fn apply(&mut self, _: &Entries, _: &mut Replies) -> Result<(), Self::Error> {
        Ok(())
    }

    fn query(&mut self, _: &[u8], answer: &mut BytesMut) -> Result<(), Self::Error> {
        thread::sleep(Duration::from_micros(50));
        answer.resize(self.0, 7);
        Ok(())
    }

    fn is_prompt(&self, _: Work<'_>) -> bool {
        true
    }
}

/// A machine that panics when it is dropped.
struct Bad;

impl Served for Bad {
    fn job(&self, _: Job) -> Option<Job> {
        None
    }
    fn task(&self, _: Task) {}
    fn keep_up(&self, _: Upkeep) {}
    fn answer(&self) {}
    fn attend(&self) -> bool {
        false
    }
    fn end(&self, _: Farewell) {}
}

impl Drop for Bad {
    fn drop(&mut self) {
        panic!("as asked");
    }
}

/// A panic while a machine is dropped must not break the pool, which other groups share.
#[test]
fn a_machine_may_panic_as_it_goes() {
    let (inbox, _news) = Inbox::new();
    let stopped = tokio::sync::watch::channel(Stopped::default()).0;
    let member = Member::new(GroupId::FIRST, Arc::new(Bad));
    assert!(member.push(What::End(Farewell { group: GroupId::FIRST, result: Ok(()), stopped, inbox })));
    assert!(!member.take_turn().is_ready);
}

/// Tells the test which thread has answered which request.
struct Answers(Sender<(u64, ThreadId)>);

impl ReplySink for Answers {
    fn reply(&self, token: u64, outcome: Outcome<'_>) {
        assert!(matches!(outcome, Outcome::Answered { .. } | Outcome::Applied { .. }), "{outcome:?}");
        self.0.send((token, thread::current().id())).expect("the test listens");
    }

    fn flush(&self) {}
}

fn read(sink: &Arc<impl ReplySink>, token: u64) -> ReadRequest {
    let responder = Responder::new(sink.clone(), token);
    ReadRequest { query: Bytes::new(), consistency: Consistency::default(), responder }
}

fn command(proposer: Responder) -> Job {
    let segment = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &[b"x"]).expect("it is not empty");
    let waiting = [Waiting { term: Term(1), index: LogIndex(1), proposer }].into();
    Job::Apply { entries: segment.into(), waiting }
}

/// A machine that does nothing before its gate opens, and takes a while for each query.
struct Gated(Arc<Mutex<()>>);

impl StateMachine for Gated {
    type Error = std::convert::Infallible;

    fn applied(&self) -> LogIndex {
        LogIndex::ZERO
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Self::Error> {
        drop(self.0.lock());
        entries.iter().for_each(|_| replies.push(b""));
        Ok(())
    }

    fn query(&mut self, _: &[u8], _: &mut BytesMut) -> Result<(), Self::Error> {
        drop(self.0.lock());
        thread::sleep(Duration::from_micros(50));
        Ok(())
    }
}

/// Otherwise clients that scan all the time would block all writes.
#[test]
fn commands_do_not_wait_for_all_queries_that_came_before() {
    const COMMAND: u64 = 1000;
    let (inbox, _news) = Inbox::new();
    let gate = Arc::new(Mutex::new(()));
    let applier = Applier::new(Start::bare(Gated(gate.clone()), &inbox));
    let (pool, threads) = Pool::spawn(1).expect("a thread");
    let mut submitter = pool.admit(GroupId::FIRST, applier);
    let (sink, answers) = channel();
    let sink = Arc::new(Answers(sink));
    let closed = gate.lock();
    for token in 0..COMMAND {
        assert!(submitter.submit(Job::Query(vec![read(&sink, token)]), &mut Spent::among(10), None));
    }
    assert!(submitter.submit(command(Responder::new(sink.clone(), COMMAND)), &mut Spent::among(10), None));
    drop(closed);
    let answered: Vec<u64> =
        (0..=COMMAND).map(|_| answers.recv_timeout(testkit::TIMEOUT).expect("an answer").0).collect();
    let place = answered.iter().position(|token| *token == COMMAND).expect("it was answered");
    assert!(place < COMMAND as usize / 2, "{place} queries were answered before");
    drop((submitter, pool));
    threads.into_iter().for_each(|thread| thread.join().expect("it ends"));
}

/// Passes outcomes on to the test only when it is flushed.
struct Flushed {
    told: Mutex<Vec<u64>>,
    out: Sender<Vec<u64>>,
}

impl ReplySink for Flushed {
    fn reply(&self, token: u64, _: Outcome<'_>) {
        self.told.lock().push(token);
    }

    fn flush(&self) {
        let _ = self.out.send(std::mem::take(&mut *self.told.lock()));
    }
}

#[test]
fn whoever_asks_as_a_group_ends_is_answered() {
    let (inbox, _news) = Inbox::new();
    let gate = Arc::new(Mutex::new(()));
    let applier = Applier::new(Start::bare(Gated(gate.clone()), &inbox));
    let (pool, threads) = Pool::spawn(1).expect("a thread");
    let mut submitter = pool.admit(GroupId::FIRST, applier);
    let (out, flushed) = channel();
    let sink = Arc::new(Flushed { told: Mutex::default(), out });
    let closed = gate.lock();
    // Keeps the thread busy, so that the queries and the end are queued together. Three queries are few enough to be
    // answered. A refusal would be flushed at once; answers have to be flushed by the thread.
    assert!(submitter.submit(command(Responder::ignore()), &mut Spent::among(10), None));
    for token in 0..3 {
        assert!(submitter.submit(Job::Query(vec![read(&sink, token)]), &mut Spent::among(10), None));
    }
    let stopped = tokio::sync::watch::channel(Stopped::default()).0;
    submitter.end(Farewell { group: GroupId::FIRST, result: Ok(()), stopped, inbox });
    drop(closed);
    let mut told = Vec::new();
    while told.len() < 3 {
        told.extend(flushed.recv_timeout(testkit::TIMEOUT).expect("all are answered"));
    }
    drop(pool);
    threads.into_iter().for_each(|thread| thread.join().expect("it ends"));
}

/// A read has no outcome that could be unknown.
#[test]
fn reads_behind_the_end_of_a_machine_are_told_that_it_stops() {
    struct Errors(Sender<bool>);
    impl ReplySink for Errors {
        fn reply(&self, _: u64, outcome: Outcome<'_>) {
            self.0.send(matches!(outcome, Outcome::Failed(RequestError::ShuttingDown))).expect("the test listens");
        }

        fn flush(&self) {}
    }
    let (inbox, _news) = Inbox::new();
    let mut applier = Applier::new(Start::bare(Gated(Arc::default()), &inbox));
    let Failed = applier.fail("as asked".into());
    let (pool, threads) = Pool::spawn(1).expect("a thread");
    let mut submitter = pool.admit(GroupId::FIRST, applier);
    let (sink, is_told) = channel();
    submitter.submit(Job::Query(vec![read(&Arc::new(Errors(sink)), 0)]), &mut Spent::among(10), None);
    assert_eq!(is_told.recv_timeout(testkit::TIMEOUT), Ok(true));
    drop((submitter, pool));
    threads.into_iter().for_each(|thread| thread.join().expect("it ends"));
}

/// Otherwise a batch of reads that are not in memory would delay heartbeats: the loop hands the rest to the thread.
#[test]
fn queries_that_are_slow_against_expectation_do_not_hold_up_the_loop() {
    assert_eq!(answered_by_the_loop(Slow(0)), 16);
}

#[test]
fn large_answers_do_not_hold_up_the_loop() {
    assert_eq!([64 << 10, 1 << 20].map(Slow).map(answered_by_the_loop), [4, 1]);
}

/// How many of a hundred queries are answered by the thread that submits them.
fn answered_by_the_loop(machine: Slow) -> usize {
    let (inbox, _news) = Inbox::new();
    let applier = Applier::new(Start::bare(machine, &inbox));
    let (pool, threads) = Pool::spawn(1).expect("a thread");
    let mut submitter = pool.admit(GroupId::FIRST, applier);
    let (sink, answers) = channel();
    let sink = Arc::new(Answers(sink));
    assert!(submitter.submit(
        Job::Query((0..100).map(|token| read(&sink, token)).collect()),
        &mut Spent::among(10),
        None
    ));
    let answer = |_| answers.recv_timeout(testkit::TIMEOUT).expect("an answer");
    let answered: Vec<_> = (0..100).map(answer).collect();
    assert!(answered.iter().map(|(token, _)| *token).eq(0..100), "each once, in order: {answered:?}");
    let here = answered.iter().filter(|(_, thread)| *thread == thread::current().id()).count();
    drop((submitter, pool));
    threads.into_iter().for_each(|thread| thread.join().expect("it ends"));
    here
}

/// The stale reads of each connection are a job of their own.
#[test]
fn the_jobs_of_a_turn_share_what_the_loop_may_spend() {
    // The time counts from the job that makes the queries more than sixteen.
    for (bytes, new_turns, expected) in [(0, false, 32), (100 << 10, false, 3), (100 << 10, true, 100)] {
        let (inbox, _news) = Inbox::new();
        let (pool, threads) = Pool::spawn(1).expect("a thread");
        let mut submitter = pool.admit(GroupId::FIRST, Applier::new(Start::bare(Slow(bytes), &inbox)));
        let (sink, answers) = channel();
        let sink = Arc::new(Answers(sink));
        let mut spent = Spent::among(10);
        for token in 0..100 {
            if new_turns {
                spent = Spent::among(10);
            }
            assert!(submitter.submit(Job::Query(vec![read(&sink, token)]), &mut spent, None));
        }
        let answered = (0..100).map(|_| answers.recv_timeout(testkit::TIMEOUT).expect("an answer"));
        let here = answered.filter(|(_, thread)| *thread == thread::current().id()).count();
        // A thread that is preempted may have used up its time at the first look.
        assert!(here == expected || (bytes, here) == (0, 16), "{here} with {bytes} bytes");
        drop((submitter, pool));
        threads.into_iter().for_each(|thread| thread.join().expect("it ends"));
    }
}

#[test]
fn machines_that_hang_hold_up_no_other_and_keep_their_order() {
    const HANGING: u64 = 3;
    let ((inbox, _news), (sink, answers)) = (Inbox::new(), channel());
    let (sink, gate) = (Arc::new(Answers(sink)), Arc::new(Mutex::new(())));
    let (pool, threads) = Pool::spawn(1).expect("a thread");
    let closed = gate.lock();
    let mut batch = JobBatch::new();
    for number in 0..=HANGING {
        let gate = if number < HANGING { gate.clone() } else { Arc::default() };
        let mut group = pool.admit(GroupId(number), Applier::new(Start::bare(Gated(gate), &inbox)));
        for token in [2 * number, 2 * number + 1] {
            assert!(group.submit(
                command(Responder::new(sink.clone(), token)),
                &mut Spent::among(10),
                Some(&mut batch)
            ));
        }
    }
    assert!(batch.send());
    let answer = |()| answers.recv_timeout(testkit::TIMEOUT).expect("an answer").0;
    assert_eq!([(); 2].map(answer), [2 * HANGING, 2 * HANGING + 1]);
    drop((closed, pool));
    threads.into_iter().for_each(|thread| thread.join().expect("it ends"));
    let mut late: Vec<u64> = answers.try_iter().map(|(token, _)| token).collect();
    late.sort_by_key(|token| token / 2);
    assert!(late.into_iter().eq(0..2 * HANGING));
}

#[test]
fn a_thread_does_all_of_a_batch_that_is_too_large_for_one_round() {
    let ((inbox, _news), (sink, answers)) = (Inbox::new(), channel());
    let (sink, mut batch) = (Arc::new(Answers(sink)), JobBatch::new());
    let (pool, threads) = Pool::spawn(1).expect("a thread");
    let mut group = pool.admit(GroupId::FIRST, Applier::new(Start::bare(Gated(Arc::default()), &inbox)));
    let tokens = 0..3 * MAX_JOBS as u64;
    for token in tokens.clone() {
        assert!(group.submit(command(Responder::new(sink.clone(), token)), &mut Spent::among(10), Some(&mut batch)));
    }
    assert!(batch.send());
    drop((group, pool));
    threads.into_iter().for_each(|thread| thread.join().expect("it ends"));
    assert!(answers.try_iter().map(|(token, _)| token).eq(tokens));
}
