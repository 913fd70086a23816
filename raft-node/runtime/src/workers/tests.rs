//! Which thread wakes the callers that the applier has answered.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;
use std::task::{Context, Wake};
use std::thread::{self, ThreadId};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use raft_core::driver::Waiting;
use raft_core::{Entries, EntryKind, GroupId, LogIndex, Segment, Term};
use raft_node_api::{Consistency, Replies, StateMachine, Work};
use tokio::runtime::Builder;

use super::applier::{Applier, Job, Start};
use super::inbox::Inbox;
use super::pool::{JobBatch, Pool};
use super::queries::Spent;
use crate::base::requests::reply::{Awaited, Delivery, Flusher, OneShot, Outcome, Responder};
use crate::base::requests::request::ReadRequest;
use crate::base::requests::wakeups::{MANY, Wakeups};

/// Who was woken, and by which thread.
type Woken = Arc<Mutex<Vec<(usize, ThreadId)>>>;
/// What the first caller does with its future when it is woken. The thread that wakes it waits for that.
type Reaction = Box<dyn FnOnce(Awaited) + Send>;

struct Caller {
    number: usize,
    woken: Woken,
    reaction: Mutex<Option<(Reaction, Awaited)>>,
}

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        self.woken.lock().push((self.number, thread::current().id()));
        let reaction = self.reaction.lock().take();
        if let Some((react, outcome)) = reaction {
            react(outcome);
        }
    }
}

/// Lets so many callers wait, and has `answer` give each its number. Returns how many this thread has woken, after a check
/// that each was woken once, that the `first` has not failed, and that the others have their own answers.
fn woken_here(
    callers: usize,
    answer: impl FnOnce(Vec<Responder>),
    first: impl FnOnce(Awaited) + Send + 'static,
) -> usize {
    let woken = Woken::default();
    // The panic of a waker is contained, so it would go unnoticed.
    let (done, is_done) = std::sync::mpsc::channel();
    let mut first = Some(Box::new(move |outcome| {
        first(outcome);
        done.send(()).unwrap();
    }) as Reaction);
    let (mut responders, mut others) = (Vec::new(), Vec::new());
    for number in 0..callers {
        let (responder, mut outcome) = OneShot::responder();
        let caller = Arc::new(Caller { number, woken: woken.clone(), reaction: Mutex::default() });
        let waker = Waker::from(caller.clone());
        assert!(Pin::new(&mut outcome).poll(&mut Context::from_waker(&waker)).is_pending());
        match first.take() {
            Some(react) => *caller.reaction.lock() = Some((react, outcome)),
            None => others.push((number, outcome)),
        }
        responders.push(responder);
    }
    answer(responders);
    assert!(is_done.try_recv().is_ok(), "the first caller has failed");
    let woken = woken.lock().clone();
    assert!(woken.iter().map(|(number, _)| *number).eq(0..callers), "{woken:?}");
    let runtime = Builder::new_current_thread().build().unwrap();
    for (number, outcome) in others {
        assert_eq!(runtime.block_on(outcome).unwrap().reply, number.to_le_bytes()[..]);
    }
    woken.iter().filter(|(_, by)| *by == thread::current().id()).count()
}

/// Takes the outcome on another thread, within such a runtime.
fn takes_it_on(mut runtime: Builder) -> impl FnOnce(Awaited) + Send {
    move |outcome| {
        let taken = thread::spawn(move || runtime.build().unwrap().block_on(outcome)).join().unwrap();
        assert_eq!(taken.unwrap().reply, 0_usize.to_le_bytes()[..]);
    }
}

fn helps(outcome: Awaited) {
    takes_it_on(Builder::new_current_thread())(outcome);
}

/// Answers with what it is asked, and counts the queries.
#[derive(Default)]
struct Echo(Arc<AtomicUsize>);

impl StateMachine for Echo {
    type Error = std::convert::Infallible;

    fn applied(&self) -> LogIndex {
        LogIndex::ZERO
    }

    fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Self::Error> {
        entries.iter().for_each(|entry| replies.push(entry.payload));
        Ok(())
    }

    fn is_prompt(&self, _: Work<'_>) -> bool {
        true
    }

    fn query(&mut self, query: &[u8], answer: &mut BytesMut) -> Result<(), Self::Error> {
        self.0.fetch_add(1, Ordering::Relaxed);
        answer.extend_from_slice(query);
        Ok(())
    }
}

fn applier(machine: Echo) -> Applier<Echo> {
    Applier::new(Start::bare(machine, &Inbox::new().0))
}

/// Answers as the applier answers commands.
fn as_commands(responders: Vec<Responder>) {
    let commands: Vec<_> = (0..responders.len()).map(usize::to_le_bytes).collect();
    let entries = Segment::pack(LogIndex(1), Term(1), EntryKind::Command, &commands).unwrap().into();
    let waits = |(proposer, index)| Waiting { term: Term(1), index: LogIndex(index), proposer };
    let waiting = responders.into_iter().zip(1..).map(waits).collect();
    applier(Echo::default()).work(Job::Apply { entries, waiting }).unwrap();
}

fn queries(responders: Vec<Responder>) -> Job {
    let read = |(number, responder): (usize, _)| ReadRequest {
        query: Bytes::copy_from_slice(&number.to_le_bytes()),
        consistency: Consistency::Stale,
        responder,
    };
    Job::Query(responders.into_iter().enumerate().map(read).collect())
}

#[test]
fn the_first_of_many_callers_wakes_the_others_on_its_own_thread() {
    assert_eq!(woken_here(MANY, as_commands, helps), 1);
    assert_eq!(woken_here(1000, as_commands, helps), 1);
}

#[test]
fn so_does_the_first_of_many_that_read() {
    assert_eq!(woken_here(MANY, |responders| on_the_loop(queries(responders), None), helps), 1);
}

#[test]
fn so_does_the_first_caller_of_many_groups() {
    let each_in_its_group = |responders: Vec<Responder>| {
        let mut batch = JobBatch::new();
        let Job::Query(reads) = queries(responders) else { panic!("they are queries") };
        reads.into_iter().for_each(|read| on_the_loop(Job::Query(vec![read]), Some(&mut batch)));
        assert!(batch.send());
    };
    assert_eq!(woken_here(MANY, each_in_its_group, helps), 1);
}

/// Has a new group answer queries promptly.
fn on_the_loop(queries: Job, batch: Option<&mut JobBatch>) {
    let (pool, _) = Pool::spawn(1).unwrap();
    let mut group = pool.admit(GroupId::FIRST, applier(Echo::default()));
    assert!(group.submit(queries, &mut Spent::among(1), batch));
}

#[test]
fn no_caller_waits_for_a_later_query_that_may_be_slow() {
    let answered = Arc::<AtomicUsize>::default();
    let mut applier = applier(Echo(answered.clone()));
    let on_its_thread = |responders| {
        let mut job = Some(queries(responders));
        while let Some(left) = job {
            job = applier.work(left).unwrap();
        }
    };
    let seen = Arc::<AtomicUsize>::default();
    let looks = {
        let seen = seen.clone();
        move |_| seen.store(answered.load(Ordering::Relaxed), Ordering::Relaxed)
    };
    assert_eq!(woken_here(100, on_its_thread, looks), 100);
    assert_eq!(seen.load(Ordering::Relaxed), 1);
}

#[test]
fn few_callers_and_runtimes_with_several_threads_do_not_help() {
    assert_eq!(woken_here(MANY - 1, as_commands, helps), MANY - 1);
    assert_eq!(woken_here(100, as_commands, takes_it_on(Builder::new_multi_thread())), 100);
}

#[test]
fn a_node_on_a_runtime_with_several_threads_asks_for_no_help() {
    let runtime = Builder::new_multi_thread().build().unwrap();
    assert_eq!(woken_here(100, |responders| runtime.block_on(async { as_commands(responders) }), helps), 100);
}

#[test]
fn a_request_that_nobody_waits_for_is_not_asked_to_help() {
    let behind_others = |responders: Vec<Responder>| {
        let (mut wakeups, (never_polled, _outcome)) = (Wakeups::among(100), OneShot::responder());
        for responder in [never_polled, OneShot::responder().0, Responder::ignore()] {
            Delivery::new(&mut Flusher::default(), &mut wakeups).add(responder, Outcome::Answered { answer: b"" });
        }
        for (number, responder) in responders.into_iter().enumerate() {
            let answer = &number.to_le_bytes();
            Delivery::new(&mut Flusher::default(), &mut wakeups).add(responder, Outcome::Answered { answer });
        }
    };
    assert_eq!(woken_here(97, behind_others, helps), 1);
}

#[test]
fn all_are_woken_whatever_becomes_of_the_first() {
    assert_eq!(woken_here(100, as_commands, drop), 100);
    assert_eq!(woken_here(100, as_commands, mem::forget), 100);
}
