//! Tasks that run while this node leads.
//!
//! Their commands are ordinary entries without a session, so every version of the library applies them.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use raft_core::{Role, Term};
use raft_node_client::retry::Failure;
use raft_node_runtime::cluster::route::{Attempts, Repeat};
use raft_node_runtime::{Raft, RequestError};
use tokio::time::{sleep, timeout_at};

use super::Replica;
use crate::application::format;
use crate::application::replicated::Replicated;
use crate::error::{ReplicaError, caught};
use crate::state::clock::Unheard;

/// Time after which a task that has failed begins again, if the node still leads.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// One term in which this node leads, as a [task](Replica::while_leading) gets it. A clone is bound to the same term.
pub struct Leadership<A> {
    replica: Replica<A>,
    term: Term,
}

impl<A: Replicated> Replica<A> {
    /// Runs `task` each time this node becomes the leader, until the node stops or the future is dropped. Spawn this on
    /// every node.
    ///
    /// The task begins once this node has applied all earlier commands, and its future is dropped when the node stops
    /// leading. If it returns an error or panics, that is logged, and it begins again after a second. If it returns `Ok`,
    /// it runs again only in this node's next term. In a program that is built with `panic = "abort"`, a panic ends the
    /// process instead.
    ///
    /// A node learns late that it has been replaced, so the tasks of two nodes may overlap. Inside the cluster,
    /// [`Leadership::submit`] makes that safe. Outside of it, use [`Leadership::fence`].
    pub async fn while_leading<F, E>(self, mut task: impl FnMut(Leadership<A>) -> F)
    where
        F: Future<Output = Result<(), E>>,
        E: fmt::Display,
    {
        let raft = self.raft();
        let mut leader = raft.leader();
        while leader.wait_for(|leader| *leader == Some(raft.id())).await.is_ok() {
            let Some(term) = leading_term(raft).await else {
                // The channel is about to change, or to close.
                if leader.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let leadership = Leadership { replica: self.clone(), term };
            tokio::select! {
                biased;
                () = end_of(raft, term) => {}
                () = leadership.run(&mut task) => end_of(raft, term).await,
            }
        }
    }
}

impl<A: Replicated> Leadership<A> {
    /// A number that is higher for each later leader of the cluster: the term. Send it with each request to another system,
    /// and have that system refuse numbers below the highest that it has seen.
    ///
    /// A restore or a recovery takes its term from the machine's clock, so numbers do not repeat afterwards, nor after a
    /// second restore of one backup.
    pub fn fence(&self) -> u64 {
        self.term.0
    }

    /// This node, for reads. Its own `submit` is not bound to the term.
    pub fn replica(&self) -> &Replica<A> {
        &self.replica
    }

    /// Like [`Replica::submit`], but the command is never forwarded or sent again. It takes effect only if this node
    /// appends it to the log in this term, and so before all commands of later leaders.
    ///
    /// # Errors
    /// [`ReplicaError::NotLeader`] if the term is over; otherwise as for `Replica::submit`.
    pub async fn submit(&self, command: A::Command) -> Result<A::Reply, ReplicaError> {
        let node = &self.replica.member;
        let attempts = node.router.begin(Repeat::Never);
        let command = Bytes::from(self.replica.prepare(command, &attempts).await?);
        let reply = self.propose(attempts, || node.shared.clock.stamp(command.clone())).await?;
        Ok(format::decode_outcome(&reply)?.1)
    }

    async fn propose(
        &self,
        mut attempts: Attempts<'_>,
        entry: impl Fn() -> Result<Bytes, Unheard>,
    ) -> Result<Bytes, ReplicaError> {
        let raft = self.replica.raft();
        loop {
            let Ok(entry) = entry() else {
                let status = raft.status().await.map_err(|_| ReplicaError::Stopped)?;
                if status.role != Role::Leader || status.current_term != self.term {
                    return Err(ReplicaError::NotLeader);
                }
                attempts.after(Failure::RefusedForNow(Unheard.to_string())).await?;
                continue;
            };
            let outcome = timeout_at(attempts.end, raft.propose_in(self.term, entry)).await;
            let failure = match outcome {
                Ok(Ok(applied)) => return Ok(applied.reply),
                Ok(Err(RequestError::NotLeader { .. })) => return Err(ReplicaError::NotLeader),
                Ok(Err(RequestError::Busy { retry_after })) => Failure::Busy(retry_after),
                Ok(Err(RequestError::ShuttingDown)) => Failure::Stopped,
                Ok(Err(RequestError::OutcomeUnknown)) => {
                    return Err(ReplicaError::OutcomeUnknown("this node has lost leadership".to_owned()));
                }
                Ok(Err(error)) => Failure::Refused(error.to_string()),
                Err(_) => return Err(ReplicaError::OutcomeUnknown("it was not committed in time".to_owned())),
            };
            attempts.after(failure).await?;
        }
    }

    /// Runs the task until it succeeds.
    async fn run<F, E>(&self, task: &mut impl FnMut(Leadership<A>) -> F)
    where
        F: Future<Output = Result<(), E>>,
        E: fmt::Display,
    {
        loop {
            let outcome = match self.apply_earlier_entries().await {
                Ok(()) => Run::of(async { task(self.clone()).await.map_err(|error| error.to_string()) }).await,
                Err(error) => Err(error.to_string()),
            };
            let Err(error) = outcome else { return };
            tracing::warn!(term = %self.term, error, "the leader's task has failed, and begins again if this node still leads");
            sleep(RESTART_PAUSE).await;
        }
    }

    /// Has an empty entry applied, which the application never sees. Unlike a read, it also waits for the commands that a
    /// failed run of the task has left in the log.
    async fn apply_earlier_entries(&self) -> Result<(), ReplicaError> {
        self.propose(self.replica.member.router.begin(Repeat::Never), || Ok(Bytes::new())).await.map(drop)
    }
}

/// One run of a task. A panic in it becomes its error, so that the node does not go on leading without the task.
struct Run<F>(Option<Pin<Box<F>>>);

impl<F> Run<F> {
    fn of(task: F) -> Self {
        Run(Some(Box::pin(task)))
    }
}

impl<F: Future<Output = Result<(), String>>> Future for Run<F> {
    type Output = Result<(), String>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(task) = &mut self.0 else { return Poll::Pending };
        caught(|| task.as_mut().poll(context))
            .unwrap_or_else(|text| Poll::Ready(Err(format!("it has panicked: {text}"))))
    }
}

/// Cancelling a task runs its destructors, which may panic, too.
impl<F> Drop for Run<F> {
    fn drop(&mut self) {
        if let Err(error) = caught(|| drop(self.0.take())) {
            tracing::warn!(error, "the leader's task has panicked while it was cancelled");
        }
    }
}

/// The present term, if this node leads in it.
async fn leading_term(raft: &Raft) -> Option<Term> {
    let status = raft.status().await.ok()?;
    (status.role == Role::Leader).then_some(status.current_term)
}

/// Waits until this node does not lead in `term`.
async fn end_of(raft: &Raft, term: Term) {
    let mut leader = raft.leader();
    leader.mark_unchanged();
    while leading_term(raft).await == Some(term) && leader.changed().await.is_ok() {}
}

impl<A> Clone for Leadership<A> {
    fn clone(&self) -> Self {
        Leadership { replica: self.replica.clone(), term: self.term }
    }
}

impl<A> fmt::Debug for Leadership<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leadership").field("replica", &self.replica).field("term", &self.term).finish()
    }
}
