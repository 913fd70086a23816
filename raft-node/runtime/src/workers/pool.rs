//! Threads on which the state machines of all groups work. A small job runs directly on the loop's thread, if nothing
//! else is queued for the state machine and it says that the job is prompt.
//!
//! The jobs of a state machine are done in the order in which the loop submits them, except that commands may overtake
//! queries. The loop does a job itself only when all earlier ones are done.
//!
//! The groups that have work take turns, each of which is short unless a state machine is slow. Then the pool gets a
//! further thread, so that no other group waits for it.

mod member;
mod threads;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;

use parking_lot::{Mutex, MutexGuard};
use raft_core::GroupId;
use raft_node_api::StateMachine;

use self::member::{Member, Served, What};
use self::threads::Threads;
use super::applier::{Applier, Failed, Job, requests_in};
use super::queries::Spent;
use super::shutdown::Farewell;
use crate::base::requests::request::{Request, refuse};
use crate::base::requests::upkeep::Upkeep;
use crate::base::requests::wakeups::Wakeups;
use crate::base::threads::cancel::CallOff;
use crate::snapshot::manager::Task;

/// Clones share the threads.
#[derive(Clone)]
pub(crate) struct Pool(Arc<Threads>);

/// Jobs of many groups, and the callers that the loop has answered itself, in the [outbox](crate::event_loop::outbox).
pub(crate) struct JobBatch {
    /// Known from the first job on.
    pool: Option<Pool>,
    work: Vec<(Arc<Member>, What)>,
    wakeups: Wakeups,
}

impl JobBatch {
    pub(crate) fn new() -> Self {
        JobBatch { pool: None, work: Vec::new(), wakeups: Wakeups::among_many() }
    }

    /// Queues the jobs, and wakes the callers. `false` when the pool is broken.
    pub(crate) fn send(self) -> bool {
        let Some(pool) = self.pool else { return true };
        pool.0.queue(self.work.into_iter().filter_map(|(member, what)| member.push(what).then_some(member)))
    }
}

impl Pool {
    /// Starts the threads, at least one. They end when all submitters are gone and everything queued is done.
    pub(crate) fn spawn(threads: usize) -> std::io::Result<(Pool, Vec<JoinHandle<()>>)> {
        let (threads, handles) = Threads::spawn(threads)?;
        Ok((Pool(Arc::new(threads)), handles))
    }

    /// Has the threads work for a group's state machine.
    pub(crate) fn admit<S: StateMachine>(&self, group: GroupId, applier: Applier<S>) -> Box<dyn Submit> {
        let call_off = applier.call_off();
        let place = Arc::new(MachineSlot {
            applier: Mutex::new(applier),
            pending: AtomicUsize::new(0),
            reads: AtomicUsize::new(0),
        });
        Box::new(Submitter { member: Member::new(group, place.clone()), place, pool: self.clone(), call_off })
    }

    /// `false` when the pool is broken.
    fn send(&self, member: &Arc<Member>, what: What) -> bool {
        self.0.queue(member.push(what).then(|| member.clone()))
    }
}

/// The loop's access to a group's state machine.
///
/// What is put into a [`JobBatch`] must be sent before any call without that batch.
pub(crate) trait Submit: Send {
    /// Does the job, or queues it. `false` when the pool is broken.
    ///
    /// `spent` begins anew with each turn of the group: in each, the loop has only so much time for queries.
    fn submit(&mut self, job: Job, spent: &mut Spent, batch: Option<&mut JobBatch>) -> bool;

    /// How many reads are queued.
    fn waiting_reads(&self) -> usize;

    /// Queues a task for a snapshot, behind the jobs. `false` when the pool is broken.
    fn order(&mut self, task: Task, batch: Option<&mut JobBatch>) -> bool;

    /// The same for upkeep.
    fn keep_up(&mut self, upkeep: Upkeep, batch: Option<&mut JobBatch>) -> bool;

    /// Drops the machine when all queued jobs are done, and then passes on the farewell.
    ///
    /// A restore is broken off, and queries that would take long are refused.
    fn end(self: Box<Self>, farewell: Farewell);
}

/// A state machine, shared by the loop and the threads.
struct MachineSlot<S> {
    applier: Mutex<Applier<S>>,
    /// Jobs that are queued or being done on a thread.
    pending: AtomicUsize,
    /// Reads in these jobs.
    reads: AtomicUsize,
}

struct Submitter<S> {
    place: Arc<MachineSlot<S>>,
    member: Arc<Member>,
    pool: Pool,
    /// Breaks off a restore of the machine.
    call_off: CallOff,
}

impl<S: StateMachine> Submit for Submitter<S> {
    fn submit(&mut self, mut job: Job, spent: &mut Spent, mut batch: Option<&mut JobBatch>) -> bool {
        let MachineSlot { applier, pending, reads } = &*self.place;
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
            Job::Restore(_) => {
                let pool = self.pool.clone();
                What::Restore(job, Box::new(move |member| _ = pool.0.queue([member])))
            }
            _ => What::Job(job),
        };
        self.send(what, batch)
    }

    fn waiting_reads(&self) -> usize {
        self.place.reads.load(Ordering::Relaxed)
    }

    fn order(&mut self, task: Task, batch: Option<&mut JobBatch>) -> bool {
        self.place.pending.fetch_add(1, Ordering::AcqRel);
        self.send(What::Task(task), batch)
    }

    fn keep_up(&mut self, upkeep: Upkeep, batch: Option<&mut JobBatch>) -> bool {
        self.place.pending.fetch_add(1, Ordering::AcqRel);
        self.send(What::Upkeep(upkeep), batch)
    }

    fn end(self: Box<Self>, farewell: Farewell) {
        self.call_off.call();
        // No reference to the machine may stay here: it must be dropped on a thread of the pool, and not on the loop's,
        // which has other things to do.
        let Submitter { place, member, pool, .. } = *self;
        drop(place);
        pool.send(&member, What::End(farewell));
    }
}

fn reads_in(job: &Job) -> usize {
    match job {
        Job::Query(readers) => readers.len(),
        _ => 0,
    }
}

impl<S: StateMachine> Submitter<S> {
    fn send(&self, what: What, batch: Option<&mut JobBatch>) -> bool {
        let Some(batch) = batch else { return self.pool.send(&self.member, what) };
        batch.pool.get_or_insert_with(|| self.pool.clone());
        batch.work.push((self.member.clone(), what));
        true
    }
}

impl<S: StateMachine> Served for MachineSlot<S> {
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

impl<S> MachineSlot<S> {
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

#[cfg(test)]
mod tests;
