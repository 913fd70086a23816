//! Threads on which the state machines of all groups work. A small job runs directly on the loop's thread, if nothing
//! else is queued for the state machine and it says that the job is prompt.
//!
//! The jobs of a state machine are done in the order in which the loop submits them, except that commands may overtake
//! queries. The loop does a job itself only when all earlier ones are done.
//!
//! A long job holds up the other groups on its thread. So batches of entries are bounded, and a state machine that is
//! restored from a snapshot gets a thread of its own for that time. On these threads, answers leave before a job of
//! another group begins.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use raft_core::GroupId;
use raft_node_api::StateMachine;
use smallvec::{SmallVec, smallvec};

use super::applier::{Applier, Failed, Job, is_small, requests_in};
use super::queries::{QUERIES_WITHIN, Spent};
use super::shutdown::Farewell;
use crate::base::cancel::CallOff;
use crate::base::request::{Request, refuse};
use crate::base::upkeep::Upkeep;
use crate::base::wakeups::Wakeups;
use crate::snapshot::manager::Task;

/// Interval at which a state machine is polled: whether its state has become durable, or a snapshot can be cut.
const POLL: Duration = Duration::from_millis(5);
/// Most jobs in a row whose answers leave together. That costs one wake-up for all of them.
const MAX_JOBS: usize = 64;
/// If no answers have left for this long, they leave before the next job begins.
const ANSWER_AFTER: Duration = Duration::from_millis(1);

/// Most entries of a job for which earlier answers wait. A larger job may take long, so they leave before it.
const FEW_ENTRIES: usize = 128;
/// The same limit in bytes.
const FEW_BYTES: usize = 128 << 10;

/// The queues of the threads. Each group belongs to one of them.
#[derive(Clone)]
pub(crate) struct Pool {
    queues: Vec<Sender<Items>>,
}

/// What a thread gets with one wake-up.
type Items = SmallVec<[Item; 1]>;

/// Jobs of many groups, and the callers that the loop has answered itself, in the [outbox](crate::event_loop::outbox).
pub(crate) struct Batch {
    /// By the number of the thread.
    items: BTreeMap<usize, (Sender<Items>, Items)>,
    wakeups: Wakeups,
}

impl Batch {
    pub(crate) fn new() -> Self {
        Batch { items: BTreeMap::new(), wakeups: Wakeups::among_many() }
    }

    /// Queues the jobs, and wakes the callers. `false` when a thread is gone.
    pub(crate) fn send(self) -> bool {
        self.items.into_values().fold(true, |are_there, (queue, items)| queue.send(items).is_ok() && are_there)
    }
}

/// Queued work for a state machine.
struct Item {
    whom: Arc<dyn Served>,
    what: What,
}

enum What {
    Job(Job),
    Task(Task),
    Upkeep(Upkeep),
    /// Restore the machine from a snapshot, on a thread of its own, which then sends [`What::Restored`] to this queue.
    Restore(Job, Sender<Items>),
    /// The restore has ended.
    Restored,
    /// The group ends: drop the machine.
    End(Farewell),
}

impl Pool {
    /// Starts the threads, at least one, each with a second one that drops the machines of groups that have ended.
    ///
    /// They end when all submitters are gone and everything queued is done.
    pub(crate) fn spawn(threads: usize) -> std::io::Result<(Pool, Vec<JoinHandle<()>>)> {
        let start = |number: usize| {
            let (sender, items) = channel();
            let name = if number == 0 { "raft-applier".to_owned() } else { format!("raft-applier-{number}") };
            let (leaving, gone) = channel::<Leaving>();
            let last =
                Builder::new().name("raft-farewell".into()).spawn(move || gone.iter().for_each(Leaving::let_go))?;
            let thread = Builder::new().name(name).spawn(move || run(&items, leaving))?;
            Ok((sender, [thread, last]))
        };
        let (queues, threads) = (0..threads.max(1)).map(start).collect::<std::io::Result<(Vec<_>, Vec<_>)>>()?;
        Ok((Pool { queues }, threads.into_iter().flatten().collect()))
    }

    /// Assigns a group's state machine to one of the threads.
    pub(crate) fn admit<S: StateMachine>(&self, group: GroupId, applier: Applier<S>) -> Box<dyn Submit> {
        // Spreads the groups even if their ids have a common factor (multiplicative hashing; Knuth, The Art of Computer
        // Programming, section 6.4).
        let mixed = group.0.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
        let thread = (mixed % self.queues.len() as u64) as usize;
        let call_off = applier.call_off();
        let place =
            Arc::new(Place { applier: Mutex::new(applier), pending: AtomicUsize::new(0), reads: AtomicUsize::new(0) });
        Box::new(Submitter { place, thread, queue: self.queues[thread].clone(), call_off })
    }
}

/// The loop's access to a group's state machine.
///
/// What is put into a [`Batch`] must be sent before any call without that batch.
pub(crate) trait Submit: Send {
    /// Does the job, or queues it. `false` when the thread is gone.
    ///
    /// `spent` begins anew with each turn of the group: in each, the loop has only so much time for queries.
    fn submit(&mut self, job: Job, spent: &mut Spent, batch: Option<&mut Batch>) -> bool;

    /// How many reads are queued.
    fn waiting_reads(&self) -> usize;

    /// Queues a task for a snapshot, behind the jobs. `false` when the thread is gone.
    fn order(&mut self, task: Task, batch: Option<&mut Batch>) -> bool;

    /// The same for upkeep.
    fn keep_up(&mut self, upkeep: Upkeep, batch: Option<&mut Batch>) -> bool;

    /// Drops the machine when all queued jobs are done, and then passes on the farewell.
    ///
    /// A restore is broken off, and queries that would take long are refused.
    fn end(self: Box<Self>, farewell: Farewell);
}

/// A state machine, shared by the loop and its thread.
struct Place<S> {
    applier: Mutex<Applier<S>>,
    /// Jobs that are queued or being done on the thread.
    pending: AtomicUsize,
    /// Reads in these jobs.
    reads: AtomicUsize,
}

struct Submitter<S> {
    place: Arc<Place<S>>,
    /// The number of the thread that has this `queue`.
    thread: usize,
    queue: Sender<Items>,
    /// Breaks off a restore of the machine.
    call_off: CallOff,
}

impl<S: StateMachine> Submit for Submitter<S> {
    fn submit(&mut self, mut job: Job, spent: &mut Spent, mut batch: Option<&mut Batch>) -> bool {
        let Place { applier, pending, reads } = &*self.place;
        if pending.load(Ordering::Acquire) == 0
            && let Some(mut applier) = applier.try_lock()
            && !applier.is_over()
        {
            let mut own = Wakeups::among(requests_in(&job));
            let wakeups = batch.as_mut().map_or(&mut own, |batch| &mut batch.wakeups);
            let left = guard(&mut applier, |applier| applier.work_briefly(job, spent, wakeups));
            drop(own);
            applier.flush();
            let Some(Some(rest)) = left else { return true };
            job = rest;
        }
        pending.fetch_add(1, Ordering::AcqRel);
        reads.fetch_add(reads_in(&job), Ordering::Relaxed);
        let what = match job {
            Job::Restore(_) => What::Restore(job, self.queue.clone()),
            _ => What::Job(job),
        };
        self.send(what, batch)
    }

    fn waiting_reads(&self) -> usize {
        self.place.reads.load(Ordering::Relaxed)
    }

    fn order(&mut self, task: Task, batch: Option<&mut Batch>) -> bool {
        self.place.pending.fetch_add(1, Ordering::AcqRel);
        self.send(What::Task(task), batch)
    }

    fn keep_up(&mut self, upkeep: Upkeep, batch: Option<&mut Batch>) -> bool {
        self.place.pending.fetch_add(1, Ordering::AcqRel);
        self.send(What::Upkeep(upkeep), batch)
    }

    fn end(self: Box<Self>, farewell: Farewell) {
        self.call_off.call();
        // No reference to the machine may stay here: it must be dropped on a thread of the pool, and not on the loop's,
        // which has other things to do. If the thread is gone, nothing is queued, and both machine and farewell are
        // dropped right here.
        let Submitter { place, queue, .. } = *self;
        let _ = queue.send(smallvec![Item { whom: place, what: What::End(farewell) }]);
    }
}

fn reads_in(job: &Job) -> usize {
    match job {
        Job::Query(readers) => readers.len(),
        _ => 0,
    }
}

impl<S: StateMachine> Submitter<S> {
    fn send(&self, what: What, batch: Option<&mut Batch>) -> bool {
        let item = Item { whom: self.place.clone(), what };
        let Some(batch) = batch else { return self.queue.send(smallvec![item]).is_ok() };
        let (_, items) = batch.items.entry(self.thread).or_insert_with(|| (self.queue.clone(), Items::new()));
        items.push(item);
        true
    }
}

/// The state machine of a group that has ended, to be dropped on a thread for that. It may have much to write out or to
/// free, and other groups must not wait for that.
struct Leaving {
    whom: Arc<dyn Served>,
    farewell: Farewell,
}

impl Leaving {
    /// Drops the machine. If it panics, other groups are not affected.
    fn let_go(self) {
        let Leaving { whom, farewell } = self;
        let go = move || {
            whom.end(farewell);
            drop(whom);
        };
        if catch_unwind(AssertUnwindSafe(go)).is_err() {
            tracing::error!("a state machine panicked when it was dropped");
        }
    }
}

/// A state machine as its thread sees it, whatever its type.
trait Served: Send + Sync {
    /// Does the job. Returns the queries that are left when it takes too long.
    fn job(&self, job: Job) -> Option<Job>;
    fn task(&self, task: Task);
    fn keep_up(&self, upkeep: Upkeep);
    /// Sends the answers.
    fn answer(&self);
    /// Sends the answers, and continues what was begun for a snapshot. Returns whether it has to be called again.
    fn attend(&self) -> bool;
    /// The group has ended. The farewell waits for snapshots that are still being written.
    fn end(&self, farewell: Farewell);
}

impl<S: StateMachine> Served for Place<S> {
    fn job(&self, job: Job) -> Option<Job> {
        let reads = reads_in(&job);
        let rest = match (self.lock(), job) {
            (applier, Job::Query(reads)) if applier.is_over() => {
                drop(applier);
                refuse(Request::Read(reads.into()));
                None
            }
            (mut applier, job) => guard(&mut applier, |applier| applier.work(job)).flatten(),
        };
        self.reads.fetch_sub(reads - rest.as_ref().map_or(0, reads_in), Ordering::Relaxed);
        if rest.is_none() {
            self.pending.fetch_sub(1, Ordering::AcqRel);
        }
        rest
    }

    fn task(&self, task: Task) {
        guard(&mut self.lock(), |applier| applier.begin(task));
        self.pending.fetch_sub(1, Ordering::AcqRel);
    }

    fn keep_up(&self, upkeep: Upkeep) {
        guard(&mut self.lock(), |applier| applier.keep_up(upkeep));
        self.pending.fetch_sub(1, Ordering::AcqRel);
    }

    fn answer(&self) {
        self.lock().flush();
    }

    fn attend(&self) -> bool {
        let mut applier = self.lock();
        applier.flush();
        guard(&mut applier, Applier::attend).unwrap_or(false)
    }

    fn end(&self, farewell: Farewell) {
        self.lock().leave(farewell);
    }
}

impl<S> Place<S> {
    fn lock(&self) -> MutexGuard<'_, Applier<S>> {
        self.applier.lock()
    }
}

/// Does `work`, unless the machine has failed. Treats a panic as a failure, like an error that the machine returns.
///
/// Machines of other groups go on (unless a panic ends the whole process). A job that panics is dropped, and so its
/// requests are answered with an unknown outcome.
fn guard<S: StateMachine, R>(
    applier: &mut Applier<S>,
    work: impl FnOnce(&mut Applier<S>) -> Result<R, Failed>,
) -> Option<R> {
    if applier.is_over() {
        return None;
    }
    let outcome = catch_unwind(AssertUnwindSafe(|| work(applier)));
    match outcome {
        Ok(done) => done.ok(),
        Err(panic) => {
            let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
            let Failed = applier.fail(format!("it panicked: {text}").into());
            None
        }
    }
}

/// The loop of an applier thread. Each round does queued jobs, then queries, and then sends the answers and polls the
/// machines that have to be polled.
fn run(queue: &Receiver<Items>, leaving: Sender<Leaving>) {
    let (mut worker, mut items) = (Worker::new(leaving), VecDeque::new());
    loop {
        // Waits for the next items, but not while queries are left, and no longer than `POLL` while machines are polled.
        if items.is_empty() && worker.queries.is_empty() {
            let next = if worker.busy.is_empty() { queue.recv().map_err(Into::into) } else { queue.recv_timeout(POLL) };
            match next {
                Ok(next) => items.extend(next),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
        worker.answered = Instant::now();
        let begin = worker.answered;
        for _ in 0..MAX_JOBS {
            if items.is_empty() {
                items.extend(queue.try_recv().unwrap_or_default());
            }
            let Some(item) = items.pop_front() else { break };
            worker.take(item);
            // Queries get their share of the time even under a steady stream of commands.
            if !worker.queries.is_empty() && begin.elapsed() >= QUERIES_WITHIN * 4 {
                break;
            }
        }
        worker.query();
        worker.unanswered = None;
        worker.busy.retain(|served| served.attend());
    }
}

/// The state machines and the queries of one thread.
struct Worker {
    /// Machines that had work in this batch. Between two batches, only those that still have to be polled.
    busy: Vec<Arc<dyn Served>>,
    /// Machines that are being restored on a thread of their own, and what was queued for each of them meanwhile.
    away: Vec<(Arc<dyn Served>, VecDeque<Item>)>,
    /// Queries that are not answered yet. They may take long, so later commands do not wait for all of them.
    queries: VecDeque<(Arc<dyn Served>, Job)>,
    /// The machine whose last answers have not been sent yet.
    unanswered: Option<Arc<dyn Served>>,
    /// When answers were sent last.
    answered: Instant,
    /// Queue of the thread that drops machines.
    leaving: Sender<Leaving>,
}

impl Worker {
    fn new(leaving: Sender<Leaving>) -> Self {
        let (busy, away, queries) = (Vec::new(), Vec::new(), VecDeque::new());
        Worker { busy, away, queries, unanswered: None, answered: Instant::now(), leaving }
    }

    /// Answers queries for about [`QUERIES_WITHIN`], so that commands do not wait longer.
    fn query(&mut self) {
        if !self.queries.is_empty() {
            // Answers to commands do not wait for queries.
            self.answer();
        }
        let begin = Instant::now();
        while let Some((whom, job)) = self.queries.pop_front() {
            self.job(whom, job);
            if begin.elapsed() >= QUERIES_WITHIN {
                return;
            }
        }
    }

    fn job(&mut self, whom: Arc<dyn Served>, job: Job) {
        let same = self.unanswered.as_ref().is_some_and(|other| Arc::ptr_eq(other, &whom));
        if !same || !is_small(&job, FEW_ENTRIES, FEW_BYTES) || self.answered.elapsed() >= ANSWER_AFTER {
            self.answer();
        }
        if let Some(rest) = whom.job(job) {
            self.queries.push_back((whom.clone(), rest));
        }
        self.unanswered = Some(whom.clone());
        self.remember(whom);
    }

    /// Takes out the waiting queries of a machine.
    fn take_queries(&mut self, whom: &Arc<dyn Served>) -> Vec<Job> {
        let (own, others) = self.queries.drain(..).partition(|(other, _)| Arc::ptr_eq(other, whom));
        self.queries = others;
        own.into_iter().map(|(_, job)| job).collect()
    }

    /// Ends the queries of a group that ends: answers them for about [`QUERIES_WITHIN`], and refuses the rest.
    fn finish(&mut self, whom: &Arc<dyn Served>) {
        let begin = Instant::now();
        for job in self.take_queries(whom) {
            let rest = if begin.elapsed() < QUERIES_WITHIN { whom.job(job) } else { Some(job) };
            if let Some(Job::Query(reads)) = rest {
                refuse(Request::Read(reads.into()));
            }
        }
        whom.answer();
    }

    fn take(&mut self, item: Item) {
        let away = self.away.iter().position(|(other, _)| Arc::ptr_eq(other, &item.whom));
        let Item { whom, what } = match away {
            Some(at) if matches!(item.what, What::Restored) => {
                // Drops this reference first. If the end of the group is among the waiting items, the machine must be
                // dropped on the thread for that.
                drop(item);
                return self.welcome(at);
            }
            Some(at) => return self.away[at].1.push_back(item),
            None => item,
        };
        match what {
            What::Job(job @ Job::Query(_)) => self.queries.push_back((whom, job)),
            What::Job(job) => self.job(whom, job),
            What::Task(task) => {
                self.answer();
                whom.task(task);
                self.remember(whom);
            }
            What::Upkeep(upkeep) => {
                self.answer();
                whom.keep_up(upkeep);
            }
            What::Restore(job, back) => self.send_away(whom, job, back),
            // Only a machine that is `away` sends this: see above.
            What::Restored => {}
            What::End(farewell) => {
                self.answer();
                self.busy.retain(|other| !Arc::ptr_eq(other, &whom));
                self.finish(&whom);
                // The thread that drops machines lives as long as this one.
                let _ = self.leaving.send(Leaving { whom, farewell });
            }
        }
    }

    fn answer(&mut self) {
        if let Some(served) = self.unanswered.take() {
            served.answer();
        }
        self.answered = Instant::now();
    }

    fn remember(&mut self, served: Arc<dyn Served>) {
        if !self.busy.iter().rev().any(|other| Arc::ptr_eq(other, &served)) {
            self.busy.push(served);
        }
    }

    /// Restores a machine on a thread of its own: a snapshot can be large, and other groups must not wait for it.
    fn send_away(&mut self, whom: Arc<dyn Served>, job: Job, back: Sender<Items>) {
        self.answer();
        let (hand_over, given) = channel();
        let own = whom.clone();
        let spawned = Builder::new().name("raft-restore".into()).spawn(move || {
            crate::base::background::yield_to_others();
            if let Ok(job) = given.recv() {
                // A restore is always done in one go.
                own.job(job);
                own.answer();
                // Moves the last reference that this thread has. The receiver lives as long as there are senders.
                let _ = back.send(smallvec![Item { whom: own, what: What::Restored }]);
            }
        });
        if let Err(error) = spawned {
            tracing::warn!(%error, "no thread to restore a state machine; others wait for it");
            whom.job(job);
            whom.answer();
            return self.remember(whom);
        }
        self.busy.retain(|other| !Arc::ptr_eq(other, &whom));
        // Queries that came before the restore are answered from the new state.
        let queries = self.take_queries(&whom).into_iter().map(|job| Item { whom: whom.clone(), what: What::Job(job) });
        let queries = queries.collect();
        self.away.push((whom, queries));
        // The new thread waits for the job.
        let _ = hand_over.send(job);
    }

    /// Takes back a machine that was restored, and does what was queued for it meanwhile.
    fn welcome(&mut self, at: usize) {
        let (served, waiting) = self.away.swap_remove(at);
        // A task for a snapshot may have been begun before the restore.
        self.remember(served);
        waiting.into_iter().for_each(|item| self.take(item));
    }
}

#[cfg(test)]
mod tests;
