//! What the duties of a leader share. A step that fails is tried again at the next check.

use std::time::Duration;

use raft_core::Role;
use raft_node_runtime::{RaftState, RequestError};
use tokio::time::timeout;

use super::KvService;
use crate::auth::Caller;
use crate::commands;
use crate::commands::Command;

/// Least time between two checks of a duty. A lease outlives its time to live by about as much.
pub(super) const INTERVAL: Duration = Duration::from_millis(200);

/// Why a step of a duty was not taken.
#[derive(Debug, thiserror::Error)]
pub(super) enum Setback {
    #[error("the command was not applied in time")]
    TimedOut,
    #[error(transparent)]
    Node(#[from] RequestError),
    #[error(transparent)]
    Service(#[from] super::Error),
}

/// Logs why a duty fails. Duties try several times a second, so a cause that lasts is logged only once.
#[derive(Default)]
pub(super) struct SetbackLog {
    last_cause: Option<String>,
}

impl SetbackLog {
    /// `consequence` says what a failure means.
    pub(super) fn note(&mut self, outcome: Result<(), Setback>, consequence: &str) {
        let cause = outcome.err().map(|setback| setback.to_string());
        if let Some(cause) = &cause
            && self.last_cause.as_ref() != Some(cause)
        {
            tracing::info!(cause, "{consequence}");
        }
        self.last_cause = cause;
    }
}

/// This node's state, if it leads.
pub(super) fn leading(service: &KvService) -> Option<RaftState> {
    Some(service.raft().watch().borrow().clone()).filter(|state| state.role == Role::Leader)
}

/// Never forwards: what a leader has decided does not hold for the next one.
pub(super) async fn propose(service: &KvService, command: &Command) -> Result<(), Setback> {
    let command = service.wrap(Some(&Caller::Node), commands::encode(command));
    timeout(service.router.policy.timeout, service.raft().propose(command)).await.map_err(|_| Setback::TimedOut)??;
    Ok(())
}
