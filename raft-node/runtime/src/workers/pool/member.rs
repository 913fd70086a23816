//! A state machine as a member of the pool: the work that is queued for it, and what it does in one turn.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread::Builder;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft_core::GroupId;

use crate::base::requests::request::{Request, refuse};
use crate::base::requests::upkeep::Upkeep;
use crate::snapshot::manager::Task;
use crate::workers::applier::{Job, is_small};
use crate::workers::queries::QUERIES_WITHIN;
use crate::workers::shutdown::Farewell;

/// Most jobs in a turn, whose answers may leave together. That costs one wake-up for all of them.
pub(super) const MAX_JOBS: usize = 64;
/// After this time a turn begins no further job, so that queries and other members get their share.
const JOBS_WITHIN: Duration = Duration::from_millis(4);
/// If no answers have left for this long, they leave before the next job begins.
const ANSWER_AFTER: Duration = Duration::from_millis(1);

/// Most entries of a job for which earlier answers wait. A larger job may take long, so they leave before it.
const FEW_ENTRIES: usize = 128;
/// The same limit in bytes.
const FEW_BYTES: usize = 128 << 10;

/// A state machine as the threads see it, whatever its type.
pub(super) trait Served: Send + Sync {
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

/// Gives a member its next turn, and keeps the pool's threads running until then.
pub(super) type Resume = Box<dyn FnOnce(Arc<Member>) + Send>;

/// Work for a state machine.
pub(super) enum What {
    Job(Job),
    Task(Task),
    Upkeep(Upkeep),
    /// Restore the machine from a snapshot, on a thread of its own.
    Restore(Job, Resume),
    /// The group ends: drop the machine.
    End(Farewell),
}

pub(super) struct Member {
    group: GroupId,
    /// Locked only for a moment.
    queue: Mutex<Queue>,
    /// Locked for a whole turn.
    desk: Mutex<Desk>,
}

#[derive(Default)]
struct Queue {
    work: VecDeque<What>,
    /// Whether the member waits for a turn, or has one. So no two threads work for it at a time.
    is_scheduled: bool,
    is_polled: bool,
}

struct Desk {
    /// `None` once the group has ended.
    machine: Option<Arc<dyn Served>>,
    /// Queries that are not answered yet. They may take long, so later commands do not wait for all of them.
    queries: VecDeque<Job>,
}

/// What the threads owe a member after its turn.
pub(super) struct After {
    /// Another turn, as soon as possible.
    pub(super) is_ready: bool,
    /// A call of [`Member::poll`], a little later.
    pub(super) is_polled: bool,
}

impl Member {
    pub(super) fn new(group: GroupId, machine: Arc<dyn Served>) -> Arc<Self> {
        let desk = Desk { machine: Some(machine), queries: VecDeque::new() };
        Arc::new(Member { group, queue: Mutex::default(), desk: Mutex::new(desk) })
    }

    /// Queues work. Returns whether the caller must get the member a turn.
    pub(super) fn push(&self, what: What) -> bool {
        let mut queue = self.queue.lock();
        queue.work.push_back(what);
        !std::mem::replace(&mut queue.is_scheduled, true)
    }

    /// It is time to poll the machine. Returns whether the caller must get the member a turn.
    pub(super) fn poll(&self) -> bool {
        let mut queue = self.queue.lock();
        queue.is_polled = false;
        !std::mem::replace(&mut queue.is_scheduled, true)
    }

    /// Does queued jobs, then queries, and then sends the answers and polls the machine.
    pub(super) fn take_turn(self: &Arc<Self>) -> After {
        let mut desk = self.desk.lock();
        let Desk { machine: present, queries } = &mut *desk;
        let Some(machine) = present.as_deref() else { return self.end_turn_without_machine() };
        let begin = Instant::now();
        let mut answered = begin;
        for number in 0..MAX_JOBS {
            let Some(what) = self.queue.lock().work.pop_front() else { break };
            let is_brief = matches!(&what, What::Job(job) if matches!(job, Job::Query(_)) || is_small(job, FEW_ENTRIES, FEW_BYTES));
            if number > 0 && (!is_brief || answered.elapsed() >= ANSWER_AFTER) {
                machine.answer();
                answered = Instant::now();
            }
            match what {
                What::Job(job @ Job::Query(_)) => queries.push_back(job),
                What::Job(job) => queries.extend(machine.job(job)),
                What::Task(task) => machine.task(task),
                What::Upkeep(upkeep) => machine.keep_up(upkeep),
                What::Restore(job, resume) => match self.send_away(job, resume) {
                    // The member stays scheduled. Queries that came before are answered from the new state.
                    None => return After { is_ready: false, is_polled: false },
                    Some(job) => queries.extend(machine.job(job)),
                },
                What::End(farewell) => {
                    finish(machine, queries);
                    if let Some(machine) = present.take() {
                        let_go(machine, farewell);
                    }
                    return self.end_turn_without_machine();
                }
            }
            if begin.elapsed() >= JOBS_WITHIN {
                break;
            }
        }
        answer_queries(machine, queries);
        let wants_poll = machine.attend();
        self.end_turn(!queries.is_empty(), wants_poll)
    }

    pub(super) fn end_turn(&self, has_queries: bool, wants_poll: bool) -> After {
        let mut queue = self.queue.lock();
        queue.is_scheduled = has_queries || !queue.work.is_empty();
        let is_polled = wants_poll && !std::mem::replace(&mut queue.is_polled, true);
        After { is_ready: queue.is_scheduled, is_polled }
    }

    fn end_turn_without_machine(&self) -> After {
        let late = std::mem::take(&mut self.queue.lock().work);
        drop(late);
        self.end_turn(false, false)
    }

    /// Restores the machine on a thread that yields to others, since a snapshot can be large. Returns the job if there is
    /// no such thread.
    fn send_away(self: &Arc<Self>, job: Job, resume: Resume) -> Option<Job> {
        let (hand_over, given) = channel();
        let member = self.clone();
        let spawned = Builder::new().name("raft-restore".into()).spawn(move || {
            crate::base::threads::background::yield_to_others();
            if let (Ok(job), Some(machine)) = (given.recv(), &member.desk.lock().machine) {
                // A restore is always done in one go.
                machine.job(job);
                machine.answer();
            }
            resume(member);
        });
        if let Err(error) = spawned {
            tracing::warn!(group = %self.group.name(), %error,
                "no thread to restore a state machine; it is restored on a thread of the pool");
            return Some(job);
        }
        // The new thread waits for the job.
        let _ = hand_over.send(job);
        None
    }
}

/// Answers queries for about [`QUERIES_WITHIN`], so that commands do not wait longer.
fn answer_queries(machine: &dyn Served, queries: &mut VecDeque<Job>) {
    if queries.is_empty() {
        return;
    }
    // Answers to commands do not wait for queries.
    machine.answer();
    let begin = Instant::now();
    while let Some(job) = queries.pop_front() {
        if !is_small(&job, FEW_ENTRIES, FEW_BYTES) {
            machine.answer();
        }
        queries.extend(machine.job(job));
        if begin.elapsed() >= QUERIES_WITHIN {
            return;
        }
    }
}

/// Ends the queries of a group that ends: answers them for about [`QUERIES_WITHIN`], and refuses the rest.
fn finish(machine: &dyn Served, queries: &mut VecDeque<Job>) {
    let begin = Instant::now();
    for job in queries.drain(..) {
        let rest = if begin.elapsed() < QUERIES_WITHIN { machine.job(job) } else { Some(job) };
        if let Some(Job::Query(reads)) = rest {
            refuse(Request::Read(reads.into()));
        }
    }
    machine.answer();
}

/// Drops the machine of a group that has ended. If it panics, other groups are not affected.
fn let_go(machine: Arc<dyn Served>, farewell: Farewell) {
    let group = farewell.group;
    let go = move || {
        machine.end(farewell);
        drop(machine);
    };
    if catch_unwind(AssertUnwindSafe(go)).is_err() {
        tracing::error!(group = %group.name(), "a state machine panicked when it was dropped");
    }
}
