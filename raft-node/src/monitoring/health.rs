//! The one function that says whether clients could use a node.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use crate::kv::history::{Failure, Phase, Progress};
use crate::{Consistency, Raft};

/// How long a node may take for its status, or for a linearizable read.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The same for a serializable read. That is more, since a node that fails it may be killed.
const ALIVE_WITHIN: Duration = Duration::from_secs(7);

/// Why clients cannot use a node, apart from what [`Raft::not_ready`] knows.
#[derive(Clone, Debug, Default)]
pub struct Problems {
    /// The first of all reasons.
    pub first: Option<String>,
    /// The first that would remain if all disks had free space.
    pub besides_space: Option<String>,
}

/// What a probe asks of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demands {
    /// Whether it must be up to date and know of no problem. Otherwise it need only answer from its own state.
    pub(super) is_linearizable: bool,
    /// Whether it must have free space for puts.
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

#[derive(Clone, Debug)]
pub struct Health {
    raft: Raft,
    progress: watch::Receiver<Progress>,
    problems: watch::Receiver<Problems>,
    needs_history: bool,
}

impl Health {
    pub fn new(raft: Raft, progress: watch::Receiver<Progress>, problems: watch::Receiver<Problems>) -> Self {
        Health { raft, progress, problems, needs_history: false }
    }

    /// For a port whose clients can do nothing while history is off.
    #[must_use]
    pub fn needing_history(self) -> Self {
        Health { needs_history: true, ..self }
    }

    /// See [`Problems::first`].
    pub fn problem(&self) -> Option<String> {
        self.problems.borrow().first.clone()
    }

    pub(super) async fn check(&self, demands: Demands) -> Result<(), Unhealthy> {
        let Problems { first, besides_space } = self.problems.borrow().clone();
        let problem = if demands.needs_space { first } else { besides_space };
        if demands.is_linearizable {
            let found = self.is_up_to_date(problem.clone()).await;
            // After the read, so that an alarm is seen that was raised before the probe.
            self.has_no_alarm(demands, problem)?;
            let cause = if self.raft.leader().borrow().is_none() { Cause::NoLeader } else { Cause::Other };
            found.map_err(|why| Unhealthy { cause, why })
        } else {
            self.has_no_alarm(demands, problem)?;
            self.is_alive().await.map_err(|why| Unhealthy { cause: Cause::Other, why })
        }
    }

    /// The `problem` says more than the alarm, if full disks have raised that.
    fn has_no_alarm(&self, demands: Demands, problem: Option<String>) -> Result<(), Unhealthy> {
        if !demands.needs_space || !self.progress.borrow().has_alarm {
            return Ok(());
        }
        let why = problem.unwrap_or_else(|| "the alarm NOSPACE is raised: `etcdctl alarm disarm` clears it".to_owned());
        Err(Unhealthy { cause: Cause::Alarm, why })
    }

    async fn is_up_to_date(&self, problem: Option<String>) -> Result<(), String> {
        if let Some(why) = problem {
            return Err(why);
        }
        if let Some(why) = in_time(self.raft.not_ready(), ANSWER_WITHIN, "it does not answer").await? {
            return Err(why);
        }
        // Whatever the node believes: this takes a leader with a majority, all committed entries, and the state machine.
        let read = self.raft.read(Bytes::new(), Consistency::Linearizable);
        in_time(read, ANSWER_WITHIN, "it cannot serve a linearizable read").await?;
        if self.needs_history && self.progress.borrow().phase != Phase::On {
            return Err(Failure::Off.to_string());
        }
        Ok(())
    }

    async fn is_alive(&self) -> Result<(), String> {
        let status = in_time(self.raft.status(), ALIVE_WITHIN, "it does not answer").await?;
        // Reads wait for a snapshot to be taken over, and a restart would only begin that anew. A node that has applied
        // nothing may still be waiting for its cluster, and has nothing to read.
        if status.is_restoring || status.applied_index.0 == 0 {
            return Ok(());
        }
        let read = self.raft.read(Bytes::new(), Consistency::Stale);
        in_time(read, ALIVE_WITHIN, "it cannot serve a serializable read").await.map(drop)
    }
}

/// Waits for an answer of the node. The text of an error begins with `failure`.
pub async fn in_time<T>(
    answer: impl Future<Output = Result<T, impl Display>>,
    limit: Duration,
    failure: &str,
) -> Result<T, String> {
    match tokio::time::timeout(limit, answer).await {
        Ok(answer) => answer.map_err(|error| format!("{failure}: {error}")),
        Err(_) => Err(format!("{failure} within {limit:?}")),
    }
}
