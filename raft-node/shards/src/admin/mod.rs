//! The jobs that a node carries out for administrators' clients. [`raft_node_remote::job`] has the protocol.
//!
//! A job is *opened*, *running* from its first poll on, and then *ended*. One that runs goes on without its client, and is
//! never forgotten. The others are kept until new jobs need their places, so a client that has lost its connection still
//! learns the outcome.

mod calls;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft_node_remote::job::{Effect, JobState, Operation};
use raft_node_replica::groups::{Administration, Administrator, Upload};
use raft_node_replica::{ReplicaError, Replicated};
use raft_node_runtime::audit;
use raft_node_runtime::request_log::{Requester, shown_name};
use tokio::time::{Instant, timeout};

use crate::handle::Shards;
use crate::map::ShardEntry;
use crate::operation::Transfer;
use crate::placement::is_moving;

/// Most jobs that a node keeps.
const MAX_JOBS: usize = 64;
/// Most restores that run at a time. Each has one uploaded file on the disk.
const MAX_RESTORES: usize = 4;
/// How long a poll waits for news. It is well below any client's timeout.
const POLL_WAIT: Duration = Duration::from_millis(50);
const LONGEST_WAIT: Duration = Duration::from_hours(24);

struct Jobs<A> {
    shards: Shards<A>,
    by_id: Mutex<BTreeMap<u64, Job>>,
}

struct Job {
    operation: Operation,
    wait: Duration,
    has_started: bool,
    asked_at: Instant,
    transfer: Arc<Transfer>,
}

/// Has the node take the jobs of administrators until it stops.
pub(crate) fn serve<A: Replicated>(shards: &Shards<A>) {
    let jobs: Arc<dyn Administration> = Arc::new(Jobs { shards: shards.clone(), by_id: Mutex::default() });
    // The jobs own the node, so the node's port must not own them. This task does.
    shards.host.groups.administer_with(Arc::downgrade(&jobs));
    shards.host.spawn(async move {
        let _jobs = jobs;
        std::future::pending::<()>().await;
    });
}

impl Job {
    fn runs(&self) -> bool {
        let state = self.transfer.state.borrow();
        self.has_started && !matches!(*state, Some(JobState::Done(_) | JobState::Failed(_) | JobState::Lost))
    }
}

fn is_restore(operation: &Operation) -> bool {
    matches!(operation, Operation::Restore { .. } | Operation::RestoreShard { .. })
}

impl<A: Replicated> Administration for Jobs<A> {
    fn open(&self, client: Administrator, operation: Operation, wait: Duration) -> Result<JobState, ReplicaError> {
        let mut jobs = self.by_id.lock();
        if jobs.len() >= MAX_JOBS {
            let oldest = jobs.iter().filter(|(_, job)| !job.runs()).min_by_key(|(_, job)| job.asked_at);
            let oldest = oldest.map(|(id, _)| *id).ok_or_else(|| self.busy(MAX_JOBS, "calls of administrators"))?;
            jobs.remove(&oldest);
        }
        let id = rand::random();
        let transfer = Arc::new(Transfer::new(client));
        jobs.insert(id, Job { operation, wait, has_started: false, asked_at: Instant::now(), transfer });
        Ok(JobState::Opened(id))
    }

    fn poll(&self, client: &str, job: u64, upload: Option<Upload>) -> BoxFuture<'_, JobState> {
        let transfer = self.started(client, job);
        Box::pin(async move {
            let Some(transfer) = transfer else { return JobState::Lost };
            if let Some(upload) = upload {
                transfer.take(upload);
            }
            let mut state = transfer.state.subscribe();
            let news = timeout(POLL_WAIT, state.wait_for(Option::is_some)).await;
            news.ok().and_then(|state| state.ok()?.clone()).unwrap_or_else(|| self.working())
        })
    }
}

impl<A: Replicated> Jobs<A> {
    /// Finds a job of this `client`, and starts it unless that has happened.
    fn started(&self, client: &str, id: u64) -> Option<Arc<Transfer>> {
        let mut jobs = self.by_id.lock();
        let restores = jobs.values().filter(|job| is_restore(&job.operation) && job.runs()).count();
        let job = jobs.get_mut(&id).filter(|job| job.transfer.client.name == client)?;
        job.asked_at = Instant::now();
        if std::mem::replace(&mut job.has_started, true) {
            return Some(job.transfer.clone());
        }
        let requester = Requester { user: Some(client), address: Some(job.transfer.client.address) };
        audit::call(requester, &shown_name(&job.operation.to_string()));
        if is_restore(&job.operation) && restores >= MAX_RESTORES {
            job.transfer.state.send_replace(Some(JobState::failed(self.busy(MAX_RESTORES, "restores"))));
        } else {
            let shards = self.shards.waiting_for(job.wait.min(LONGEST_WAIT));
            self.shards.host.spawn(run(shards, job.operation.clone(), job.transfer.clone()));
        }
        Some(job.transfer.clone())
    }

    fn busy(&self, limit: usize, what: &str) -> ReplicaError {
        ReplicaError::Unavailable(format!("node {} is carrying out {limit} {what} already", self.shards.id()))
    }

    fn working(&self) -> JobState {
        let map = self.shards.host.map();
        let moves = |entry: &ShardEntry| is_moving(&map, entry) || entry.wanted.iter().any(|id| map.is_draining(*id));
        let moving = map.shards.iter().filter(|(_, entry)| moves(entry)).count();
        JobState::Working { moving, has_leader: self.shards.raft().leader().borrow().is_some() }
    }
}

/// Carries out a job, and ends it.
async fn run<A: Replicated>(shards: Shards<A>, operation: Operation, transfer: Arc<Transfer>) {
    let cluster = || (shards.host.map(), shards.raft().watch().borrow().membership.clone());
    let (before, effect) = (cluster(), operation.effect());
    let call = Box::pin(calls::carry_out(&shards, operation, transfer.clone()));
    let end = match AssertUnwindSafe(call).catch_unwind().await {
        Ok(Ok(done)) => done,
        // For a client, this error means that nothing was changed. But the call may have taken its first steps.
        Ok(Err(error @ ReplicaError::Unavailable(_))) if effect != Effect::None && cluster() != before => {
            JobState::failed(error.after(Some("the cluster has changed during the call")))
        }
        Ok(Err(error)) if !shards.host.has_stopped() => JobState::failed(error),
        Ok(Err(_)) | Err(_) => JobState::Lost,
    };
    transfer.state.send_replace(Some(end));
}
