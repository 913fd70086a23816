//! The one function that says whether clients could use a node.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_node_api::Consistency;
use raft_node_runtime::Raft;
use raft_node_runtime::cluster::status;
use tokio::time::Instant;

use super::findings::{Findings, Problems};

/// How long a node may take for its status, or for a linearizable read.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The same for a serializable read. That is more, since a node that fails it may be killed.
const ALIVE_WITHIN: Duration = Duration::from_secs(7);
/// How soon a probe that waits for its read notices that the read need not be waited for.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// What a probe asks of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demands {
    /// Whether it must be up to date and know of no problem. Otherwise it need only answer from its own state.
    pub(super) is_linearizable: bool,
    /// Whether it must have free space for puts, and no [error in its program](super::Application::program_error).
    pub(super) needs_space: bool,
}

#[derive(Debug)]
pub struct Unhealthy {
    pub cause: Cause,
    /// In words for an operator.
    pub why: String,
}

/// The causes for which etcd has fixed words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Alarm,
    NoLeader,
    Other,
}

/// Says why the clients of one port can do nothing, if that is so.
type Condition = Arc<dyn Fn() -> Option<String> + Send + Sync>;

#[derive(Clone)]
pub struct Health {
    raft: Raft,
    findings: Arc<Findings>,
    condition: Option<Condition>,
}

impl Health {
    pub fn new(raft: Raft, findings: Arc<Findings>) -> Self {
        Health { raft, findings, condition: None }
    }

    /// For a port whose clients need more than a node that is up to date. `lacks` says what is missing.
    #[must_use]
    pub fn with_condition(self, lacks: impl Fn() -> Option<String> + Send + Sync + 'static) -> Self {
        Health { condition: Some(Arc::new(lacks)), ..self }
    }

    /// The first reason why clients cannot use the node, apart from what [`Raft::not_ready`] knows.
    pub fn problem(&self) -> Option<String> {
        self.findings.problems().first
    }

    /// Returns as soon as the node passes `/health`.
    pub async fn until_ready(&self) {
        loop {
            // An error means that the node is ending.
            let _ = self.raft.leader().wait_for(Option::is_some).await;
            if self.check(Demands { is_linearizable: true, needs_space: true }).await.is_ok() {
                return;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    pub(super) async fn check(&self, demands: Demands) -> Result<(), Unhealthy> {
        let Problems { first, besides_space } = self.findings.problems();
        let problem = if demands.needs_space { first } else { besides_space };
        if demands.is_linearizable {
            let found = self.is_up_to_date(problem.clone()).await;
            let has_leader = self.raft.leader().borrow().is_some();
            // After the read, so that an alarm is seen that was raised before the probe. Without a leader the alarm may
            // be long over, as on a machine that has been replaced.
            if has_leader || found.is_ok() {
                self.has_no_alarm(demands, problem)?;
            }
            let cause = if has_leader { Cause::Other } else { Cause::NoLeader };
            found.map_err(|why| Unhealthy { cause, why })?;
            let error = self.findings.application().program_error().filter(|_| demands.needs_space);
            error.map_or(Ok(()), |why| Err(Unhealthy { cause: Cause::Other, why: why.to_owned() }))
        } else {
            self.has_no_alarm(demands, problem)?;
            self.is_alive().await.map_err(|why| Unhealthy { cause: Cause::Other, why })
        }
    }

    /// The `problem` says more than the alarm, if full disks have raised that.
    fn has_no_alarm(&self, demands: Demands, problem: Option<String>) -> Result<(), Unhealthy> {
        match self.findings.application().alarm() {
            Some(alarm) if demands.needs_space => Err(Unhealthy { cause: Cause::Alarm, why: problem.unwrap_or(alarm) }),
            _ => Ok(()),
        }
    }

    pub(super) async fn is_no_learner(&self) -> Result<(), Unhealthy> {
        let unhealthy = |why| Unhealthy { cause: Cause::Other, why };
        let status = in_time(self.raft.status(), ANSWER_WITHIN, "it does not answer").await.map_err(unhealthy)?;
        if status.is_replaying {
            return Err(unhealthy("it has not caught up with the log, so it may be a learner".to_owned()));
        }
        if status.membership.learners().contains(&status.id) {
            return Err(unhealthy("it is a learner".to_owned()));
        }
        Ok(())
    }

    async fn is_up_to_date(&self, problem: Option<String>) -> Result<(), String> {
        if let Some(why) = problem {
            return Err(why);
        }
        if let Some(why) = in_time(self.raft.not_ready(), ANSWER_WITHIN, "it does not answer").await? {
            return Err(why);
        }
        // Whatever the node believes: this takes a leader with a majority, all committed entries, and the state machine.
        let read = self.read(Consistency::Linearizable, ANSWER_WITHIN, "it cannot serve a linearizable read");
        let (read, forwards) = tokio::join!(read, self.reaches_leader());
        read.and(forwards)?;
        let lacks = self.condition.as_ref().and_then(|lacks| lacks());
        lacks.or_else(|| self.findings.application().lacks()).map_or(Ok(()), Err)
    }

    /// Asks the leader for its status, on the way that a forwarded write takes.
    async fn reaches_leader(&self) -> Result<(), String> {
        let mut leaders = self.raft.leader();
        let leader = leaders.borrow_and_update().filter(|leader| *leader != self.raft.id());
        let (Some(leader), Some(forwarder)) = (leader, self.raft.forwarder()) else { return Ok(()) };
        tokio::select! {
            biased;
            // The read tells whether there is a new leader.
            _ = leaders.changed() => Ok(()),
            answer = status::fetch(forwarder, leader, Instant::now() + ANSWER_WITHIN) => {
                answer.map(drop).map_err(|miss| format!("it cannot forward writes to its leader: {miss}"))
            }
        }
    }

    async fn is_alive(&self) -> Result<(), String> {
        let status = in_time(self.raft.status(), ALIVE_WITHIN, "it does not answer").await?;
        // Reads wait for a snapshot to be taken over, and a restart would only begin that anew. A node that has applied
        // nothing may still be waiting for its cluster, and has nothing to read.
        if status.is_restoring || status.applied_index.0 == 0 {
            return Ok(());
        }
        let Err(why) = self.read(Consistency::Stale, ALIVE_WITHIN, "it cannot serve a serializable read").await else {
            return Ok(());
        };
        // A restore may have begun ahead of the read.
        let status = in_time(self.raft.status(), ANSWER_WITHIN, "it does not answer").await?;
        if status.is_restoring { Ok(()) } else { Err(why) }
    }

    /// Tries a read. A read that waits for a [checksum](super::Application::computes_checksum) counts as served.
    /// A stale read, which only asks whether the node is alive, counts as served during any
    /// [work](super::Application::is_at_work) of the application.
    async fn read(&self, consistency: Consistency, limit: Duration, failure: &str) -> Result<(), String> {
        let application = self.findings.application();
        let is_excused =
            || application.computes_checksum() || (consistency == Consistency::Stale && application.is_at_work());
        let excused = async {
            while !is_excused() {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = excused => Ok(()),
            answer = in_time(self.raft.read(Bytes::new(), consistency), limit, failure) => answer.map(drop),
        }
    }
}

/// Waits for an answer of the node. The text of an error begins with `failure`.
pub(super) async fn in_time<T>(
    answer: impl Future<Output = Result<T, impl Display>>,
    limit: Duration,
    failure: &str,
) -> Result<T, String> {
    match tokio::time::timeout(limit, answer).await {
        Ok(answer) => answer.map_err(|error| format!("{failure}: {error}")),
        Err(_) => Err(format!("{failure} within {limit:?}")),
    }
}
