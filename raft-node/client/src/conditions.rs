//! What nodes say of themselves, for the error of a request that none of them has served.
//!
//! A response tells only that a node does not lead. That it is no member, say, is in its status. So a request that is
//! about to run out of time has the client ask for that, in the background.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use raft_core::NodeId;
use tokio::time::Instant;

use crate::span::Span;
use crate::{Client, Error};

/// How long before the end of a request the nodes are asked, unless that is more than half of its time.
const LEAD: Duration = Duration::from_secs(1);
/// Least time between two rounds of questions, however many requests fail.
const BETWEEN_ROUNDS: Duration = Duration::from_millis(500);
/// How long an answer is passed on.
const VALID_FOR: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Conditions {
    asked_at: Mutex<Option<Instant>>,
    /// When each node last said why it cannot serve, and what it said. Empty if it can.
    answers: Mutex<BTreeMap<NodeId, (Instant, String)>>,
}

/// When the nodes are to be asked, if a request with this time is not done by then.
pub(crate) fn due(span: Span) -> Instant {
    span.end - LEAD.min((span.end - span.start) / 2)
}

impl Client {
    /// Asks the nodes that are connected why they cannot serve, and does not wait for them.
    pub(crate) fn ask_for_conditions(&self) {
        let mut asked_at = self.inner.conditions.asked_at.lock();
        if asked_at.is_some_and(|at| at.elapsed() < BETWEEN_ROUNDS) {
            return;
        }
        *asked_at = Some(Instant::now());
        drop(asked_at);
        self.inner.conditions.answers.lock().retain(|_, (at, _)| at.elapsed() < VALID_FOR);
        for node in self.nodes().into_iter().filter(|node| self.inner.nodes.is_linked(*node)) {
            let client = self.clone();
            tokio::spawn(async move {
                // Without an answer, the error has what the request itself has found.
                if let Ok(Ok(status)) = tokio::time::timeout(LEAD, client.status(node)).await {
                    let (cause, _) = status.cause_and_remedy();
                    client.inner.conditions.answers.lock().insert(node, (Instant::now(), cause.to_owned()));
                }
            });
        }
    }
}

impl Conditions {
    /// Puts what the nodes have said of themselves into the error of a request. That is the cause of their answers.
    pub(crate) fn explain(&self, mut error: Error) -> Error {
        let answers = self.answers.lock();
        let known = answers.iter().filter(|(_, (at, condition))| at.elapsed() < VALID_FOR && !condition.is_empty());
        for (node, (_, condition)) in known {
            match &mut error {
                Error::Timeout { nodes, .. } => {
                    if let Some(complaint) = nodes.0.get_mut(node) {
                        complaint.clone_from(condition);
                    }
                }
                Error::OutcomeUnknown { why } => *why = format!("{why} (node {node}: {condition})"),
                _ => {}
            }
        }
        error
    }
}
