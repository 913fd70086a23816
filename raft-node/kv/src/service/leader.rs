//! What the leader does with a write before it proposes it, from whichever port or node that has come: it refuses one
//! that costs too much, and reserves [space](super::space) for the others.
//!
//! These limits never act on an entry in the log, which must have the same effect on every build.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{Role, Term};
use raft_node_api::Consistency;
use raft_node_api::protocol::Response;
use raft_node_runtime::{Raft, RaftState, RequestError};
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use super::space::{Purpose, Reservation, Shortage, Space};
use crate::commands::{Command, Cost, Failure, MAX_LEASE_BYTES, Op, Progress, Query, Txn};
use crate::{KvMonitor, commands};

/// How long a request waits for its turn, before it is told to try again.
const TURN_WITHIN: Duration = Duration::from_secs(3);
/// Most brief transactions and measurements that the store has queued. Other reads wait behind them.
const BRIEF_QUERIES: usize = 256;
/// Most keys that the commands in progress may read without having been measured. Each may have a long value.
const UNMEASURED_READS: usize = 2048;
/// Bytes that a command may copy with `keeps_value` without waiting for its turn.
const SHORT_COPY: u64 = 64 << 10;
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(50);
pub(super) const BUSY: Response = Response::Busy { retry_after: RETRY_AFTER };

pub(super) type FutureResponse = Pin<Box<dyn Future<Output = Response> + Send>>;

pub(super) struct Leader {
    pub(super) raft: Raft,
    state: watch::Receiver<RaftState>,
    pub(super) store: KvMonitor,
    pub(super) space: Arc<Space>,
    /// Requests that take long go one at a time, so that others come between them.
    turns: Arc<Semaphore>,
    brief_queries: Arc<Semaphore>,
    unmeasured_reads: Arc<Semaphore>,
}

/// What a command holds until it has been applied.
pub(super) struct Admitted {
    pub(super) _space: Reservation,
    pub(super) _permit: Option<OwnedSemaphorePermit>,
}

/// A future that goes on as a task if it is dropped before its end.
struct Uncancelled<F: Future<Output: Send> + Send + 'static>(Option<Pin<Box<F>>>);

impl<F: Future<Output: Send> + Send + 'static> Uncancelled<F> {
    async fn run(future: F) -> F::Output {
        let mut this = Uncancelled(None);
        let output = this.0.insert(Box::pin(future)).await;
        this.0 = None;
        output
    }
}

impl<F: Future<Output: Send> + Send + 'static> Drop for Uncancelled<F> {
    fn drop(&mut self) {
        if let Some(future) = self.0.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(future);
        }
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    timeout(TURN_WITHIN, semaphore.clone().acquire_owned()).await.ok()?.ok()
}

impl Leader {
    pub(super) fn new(raft: Raft, store: KvMonitor) -> Self {
        let [turns, brief_queries, unmeasured_reads] =
            [1, BRIEF_QUERIES, UNMEASURED_READS].map(|permits| Arc::new(Semaphore::new(permits)));
        let state = raft.watch();
        Leader { raft, state, space: Space::new(store.progress()), store, turns, brief_queries, unmeasured_reads }
    }

    /// Waits for the one permit to run a request that takes long. `None` after 3 s.
    pub(super) async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        acquire(&self.turns).await
    }

    /// Waits for a permit to run a short query. `None` after 3 s.
    pub(super) async fn brief_turn(&self) -> Option<OwnedSemaphorePermit> {
        acquire(&self.brief_queries).await
    }

    /// Carries out a command, which comes `encoded`, too. An error is the response to one that was not proposed.
    pub(super) async fn write(&self, command: &Command, encoded: Bytes) -> Result<Response, Response> {
        let admitted = match self.admit_unmeasured(command) {
            Some(admitted) => admitted,
            // Boxed, since it is seldom needed.
            None => Box::pin(self.admit(command)).await?,
        };
        Ok(self.propose(encoded, Some(admitted)).await)
    }

    /// A value is replaced or deleted only once, so the time for that was paid for by its put. But any number of commands
    /// can read or copy it.
    pub(super) fn admit_unmeasured(&self, command: &Command) -> Option<Admitted> {
        if command.keeps_a_value() {
            return None;
        }
        let space = self.reserve_worst(command)?;
        let permit = match command.reads() {
            0 => None,
            reads => Some(self.unmeasured_reads.clone().try_acquire_many_owned(reads as u32).ok()?),
        };
        Some(Admitted { _space: space, _permit: permit })
    }

    fn reserve_worst(&self, command: &Command) -> Option<Reservation> {
        self.space.reserve_worst(Cost::worst(command, self.store.last_progress().largest_lease)?)
    }

    /// Has the store measure a command, and reserves what that costs.
    async fn admit(&self, command: &Command) -> Result<Admitted, Response> {
        let purpose = if command.longest_value().is_some() { Purpose::Store } else { Purpose::Delete };
        let txn = match command {
            Command::Txn(txn) => txn.clone(),
            Command::Put(put) => Txn::of(Op::Put(put.clone())),
            _ => Txn::default(),
        };
        self.own_term()?;
        let brief_turn = self.brief_turn().await.ok_or(BUSY)?;
        let brief = self.measure(&txn, true).await?;
        drop(brief_turn);
        // A value may grow after it was measured. Then it must be copied by one command, or there must be space for that.
        if command.keeps_a_value()
            && brief.is_ok_and(|cost| cost.written <= SHORT_COPY)
            && let Some(space) = self.reserve_worst(command)
        {
            return Ok(Admitted { _space: space, _permit: None });
        }
        let (cost, turn) = if command.keeps_a_value() || brief == Err(Failure::TooMuchWork) {
            let turn = self.turn().await.ok_or(BUSY)?;
            (self.measure(&txn, false).await?, Some(turn))
        } else {
            (brief, None)
        };
        let cost = cost.map_err(|failure| self.reply::<()>(Err(failure)))?;
        if cost.largest_lease > MAX_LEASE_BYTES {
            return Err(self.reply::<()>(Err(Failure::LeaseTooLarge)));
        }
        match self.space.reserve(cost, purpose) {
            Ok(space) => Ok(Admitted { _space: space, _permit: turn }),
            Err(Shortage::Passing) => Err(BUSY),
            Err(Shortage::Lasting) => {
                let why = "the disk is nearly full, and history keeps what is replaced or deleted: run \
                           `raft-node history compact`, and delete fewer keys at once";
                Err(Response::Refused { later: true, why: why.to_owned() })
            }
        }
    }

    async fn measure(&self, txn: &Txn, is_brief: bool) -> Result<Result<Cost, Failure>, Response> {
        let query = commands::encode(&Query::Cost { txn: txn.clone(), is_brief });
        let answer = self.raft.read(query, Consistency::Stale).await.map_err(|error| self.failed(&error))?;
        Ok(commands::decode::<commands::Response<Cost>>(&answer).and_then(|response| response.result))
    }

    /// The term in which this node leads, once it has applied the entries of all earlier ones. It may have been
    /// deposed meanwhile.
    pub(super) fn own_term(&self) -> Result<Term, Response> {
        let RaftState { role, term, leader, .. } = *self.state.borrow();
        if role != Role::Leader {
            return Err(self.failed(&RequestError::NotLeader { hint: leader }));
        }
        if self.store.last_progress().term != term.0 {
            return Err(BUSY);
        }
        Ok(term)
    }

    /// A caller that goes away does not take the command out of the log, so what that holds must stay, too.
    pub(super) async fn propose(&self, command: Bytes, admitted: Option<Admitted>) -> Response {
        let raft = self.raft.clone();
        let outcome = Uncancelled::run(async move {
            let outcome = raft.propose(command).await;
            drop(admitted);
            outcome
        });
        outcome.await.map_or_else(|error| self.failed(&error), |applied| Response::Done(applied.reply))
    }

    pub(super) fn failed(&self, error: &RequestError) -> Response {
        Response::from_error(error, |id| self.raft.addresses().borrow().get(&id).cloned())
    }

    /// The response to a command that gets no entry.
    pub(super) fn reply<T: Serialize>(&self, result: Result<T, Failure>) -> Response {
        let Progress { index, term, revision, .. } = self.store.last_progress();
        Response::Done(commands::encode(&commands::Response { index, term, revision, result }))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_proposal_goes_on_without_its_caller() {
        let (applied, is_applied) = oneshot::channel::<()>();
        let (released, is_released) = oneshot::channel();
        let proposal = Uncancelled::run(async move { is_applied.await.is_ok() && released.send(()).is_ok() });
        assert_eq!(proposal.now_or_never(), None);
        applied.send(()).expect("it still waits");
        is_released.await.unwrap();
    }
}
