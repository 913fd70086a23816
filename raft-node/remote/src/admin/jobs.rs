//! Has a node carry out one call as a [job](crate::job), and decides what follows if that node is lost.

use std::time::Duration;

use raft_core::NodeId;
use raft_net::harmless;
use raft_node_client::{Client, Consistency, Error};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::files::Files;
use super::progress::{AdminProgress, Observer};
use crate::error::ReplicaError;
use crate::job::{Ask, Effect, JobState, Operation};

/// Most jobs for one call.
const ATTEMPTS: usize = 5;
/// The least time for which a call that has started waits for its node to come back, or for another to take over.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// Between two requests that could otherwise follow each other without a pause.
const PAUSE: Duration = Duration::from_millis(20);

/// One call of an administrator.
pub(super) struct Call<'a> {
    pub(super) client: &'a Client,
    pub(super) observer: &'a Observer,
    pub(super) wait: Duration,
    pub(super) operation: Operation,
    /// The only node that may carry it out, if it concerns that node's copy.
    pub(super) node: Option<NodeId>,
    pub(super) files: Files,
}

/// How a job has ended for its client.
enum End {
    Returned(Result<Vec<u8>, ReplicaError>),
    /// Nothing more can be learned of the job, for this reason.
    Lost(String),
}

/// Why a node has opened no job.
enum NotOpened {
    /// Another node may.
    Here(ReplicaError),
    Anywhere(ReplicaError),
}

impl Call<'_> {
    /// Invariant: once a job that may change something is lost, the call ends with success only if a later job has
    /// finished the work, and never with an error that rules out an effect.
    pub(super) async fn run<T: DeserializeOwned>(self) -> Result<T, ReplicaError> {
        let mut lost = Vec::new();
        let mut doubt = None;
        let value = loop {
            let (node, job) = self.open(&lost).await.map_err(|error| error.after(doubt.as_deref()))?;
            let why = match self.follow(node, job).await {
                End::Returned(outcome) => break outcome.map_err(|error| error.after(doubt.as_deref()))?,
                End::Lost(why) => format!("node {node} was lost during the call: {why}"),
            };
            lost.push(node);
            let may_repeat = self.may_fail_over() && lost.len() < ATTEMPTS;
            match self.operation.effect() {
                Effect::None if may_repeat => {}
                Effect::None => return Err(ReplicaError::Unavailable(why)),
                Effect::Idempotent if may_repeat => doubt = Some(why),
                _ => {
                    let why = format!(
                        "{why}; check the placement and `raft-node shards troubles` before you repeat the call"
                    );
                    return Err(ReplicaError::OutcomeUnknown(why));
                }
            }
        };
        decode(&value).map_err(ReplicaError::ReplyLost)
    }

    fn may_fail_over(&self) -> bool {
        self.node.is_none() && self.operation.effect() != Effect::Destructive
    }

    /// Finds a node that takes the call. Those that have `lost` a job for it are asked last.
    async fn open(&self, lost: &[NodeId]) -> Result<(NodeId, u64), ReplicaError> {
        let end = Instant::now() + FAILOVER_TIMEOUT;
        loop {
            match self.open_at_any(lost).await {
                Err(ReplicaError::Unavailable(_)) if !lost.is_empty() && Instant::now() < end => sleep(PAUSE).await,
                opened => return opened,
            }
        }
    }

    async fn open_at_any(&self, lost: &[NodeId]) -> Result<(NodeId, u64), ReplicaError> {
        let mut failure = None;
        for node in self.candidates(lost).await? {
            match self.open_at(node).await {
                Ok(job) => return Ok((node, job)),
                Err(NotOpened::Anywhere(error)) => return Err(error),
                // Waiting may help if any one node is only down.
                Err(NotOpened::Here(_)) if matches!(failure, Some(ReplicaError::Unavailable(_))) => {}
                Err(NotOpened::Here(error)) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(|| ReplicaError::Refused("the cluster has no other node".to_owned())))
    }

    async fn candidates(&self, lost: &[NodeId]) -> Result<Vec<NodeId>, ReplicaError> {
        if let Some(node) = self.node {
            if !self.client.nodes().contains(&node) {
                // This learns the addresses of all members, and needs no quorum.
                self.client.status_of_all().await;
            }
            let is_known = self.client.nodes().contains(&node);
            return is_known
                .then(|| vec![node])
                .ok_or_else(|| ReplicaError::Refused(format!("there is no node {node}")));
        }
        let status = self.client.current_status().await.map_err(ReplicaError::of_read)?;
        for (node, member) in status.members.iter().filter(|(_, member)| !member.address.is_empty()) {
            self.client.add_node(*node, member.address.clone());
        }
        let leaving = match self.operation {
            Operation::RemoveNode { node } | Operation::ReplaceNode { old: node, .. } => Some(node),
            _ => None,
        };
        let mut nodes: Vec<_> = status.members.into_keys().filter(|node| Some(*node) != leaving).collect();
        nodes.sort_by_key(|node| (lost.contains(node), *node != status.node, Some(*node) != status.leader));
        Ok(nodes)
    }

    async fn open_at(&self, node: NodeId) -> Result<u64, NotOpened> {
        let unreached = |error| NotOpened::Here(ReplicaError::of_read(error));
        // Any other state machine would take the ask for a query of its own.
        if !self.client.has_shards(node).await.map_err(unreached)? {
            return Err(NotOpened::Anywhere(ReplicaError::Refused(format!("node {node} runs no `Shards`"))));
        }
        match self.ask(node, &Ask::Open { operation: self.operation.clone(), wait: self.wait }).await {
            Ok(JobState::Opened(job)) => Ok(job),
            Ok(JobState::Failed(failure)) => Err(match failure.into() {
                busy @ ReplicaError::Unavailable(_) => NotOpened::Here(busy),
                refusal => NotOpened::Anywhere(refusal),
            }),
            Ok(_) => Err(NotOpened::Here(ReplicaError::Unavailable(format!("node {node} is stopping")))),
            Err(Error::BadRequest(_)) => Err(NotOpened::Here(ReplicaError::Refused(format!(
                "node {node} runs version 0.4.0 of the library, which takes no such call from a client: upgrade it"
            )))),
            Err(error) => Err(unreached(error)),
        }
    }

    /// Starts a job, and polls it to its end. A node answers a poll after a short wait.
    async fn follow(&self, node: NodeId, job: u64) -> End {
        if let Err(error) = self.files.begin().await {
            return End::Returned(Err(error));
        }
        // Only a call that no other node can take over waits long for its own.
        let least = if self.may_fail_over() { Duration::ZERO } else { FAILOVER_TIMEOUT };
        let patience = self.client.timeout().max(least);
        let mut heard_at = Instant::now();
        let mut downloaded = None;
        let mut ask = Ask::Poll(job);
        loop {
            let state = match self.ask(node, &ask).await {
                Ok(state) => state,
                Err(error) if heard_at.elapsed() >= patience => return End::Lost(error.to_string()),
                Err(_) => {
                    sleep(PAUSE).await;
                    continue;
                }
            };
            ask = Ask::Poll(job);
            match state {
                JobState::Done(value) => return End::Returned(Ok(value.into_vec())),
                JobState::Failed(failure) => return End::Returned(Err(failure.into())),
                JobState::Lost | JobState::Opened(_) => return End::Lost("it has stopped or restarted".to_owned()),
                JobState::Working { has_leader: false, .. } if self.may_fail_over() => {
                    if heard_at.elapsed() >= patience {
                        return End::Lost("it knows no leader".to_owned());
                    }
                    continue;
                }
                JobState::Working { moving, .. } => self.observer.tell(AdminProgress::Working { moving }),
                JobState::Offers { backup, .. } if downloaded == Some(backup) => sleep(PAUSE).await,
                JobState::Offers { shard, backup } => {
                    downloaded = Some(backup);
                    if let Err(error) = self.files.download(self.client, node, shard, backup, self.observer).await {
                        return End::Returned(Err(error));
                    }
                }
                JobState::Wants { step, shard, offset } => {
                    ask = Ask::Upload { job, step, piece: self.files.piece(shard, offset, self.observer).await };
                }
            }
            heard_at = Instant::now();
        }
    }

    async fn ask(&self, node: NodeId, ask: &Ask) -> Result<JobState, Error> {
        let body = ask.encode().map_err(Error::Config)?;
        let answer = match ask {
            Ask::Upload { .. } => self.client.write_at(node, body).await?,
            Ask::Open { .. } | Ask::Poll(_) => self.client.read_at(node, body, Consistency::Stale).await?,
        };
        decode(&answer).map_err(Error::BadAnswer)
    }
}

/// Skips unknown fields, which a newer node may send.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    rmp_serde::from_slice(bytes).map_err(|error| harmless(&error.to_string()))
}
