//! Why one attempt at a forwarded request has failed, and why the request was given up.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::protocol::Response;

use crate::forward::NoResponse;

/// Why one attempt has failed. Only after [`InDoubt`](Self::InDoubt) may it have an effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Miss {
    #[error("no leader is known")]
    NoLeader,
    #[error("node {0} does not lead")]
    NotLeader(NodeId),
    #[error("node {0} is stopping")]
    Stopping(NodeId),
    #[error("node {0}: {1}")]
    NotSent(NodeId, String),
    /// A read at this node has failed for want of a leader.
    #[error("no leader has confirmed that this node is up to date")]
    Unconfirmed,
    /// A read at this node has taken until the deadline.
    #[error("no leader has confirmed that this node is up to date")]
    Unanswered,
    /// The next attempt has to wait for this time.
    #[error("the leader has too much in progress")]
    Busy(Duration),
    /// A refusal that may pass: of a command for want of free space, of a change of the members for the reason given.
    #[error("{0}")]
    RefusedForNow(String),
    #[error("{0}")]
    Refused(String),
    /// The request makes no sense to the node, or its sender is no member.
    #[error("{0}")]
    BadRequest(String),
    #[error("{size} bytes are over the limit of {limit}")]
    TooLarge { size: u64, limit: u64 },
    #[error("node {0} takes no requests from other nodes: it was not started as a `Replica`, or is too old")]
    Unsupported(NodeId),
    /// This node has stopped.
    #[error("the node has stopped")]
    Stopped,
    #[error("{0}")]
    InDoubt(String),
}

/// Why a request has ended without success.
#[derive(Clone, Debug)]
pub struct GivenUp {
    /// Of the last attempt.
    pub miss: Miss,
    /// Whether there would have been another attempt, given time.
    pub is_out_of_time: bool,
    /// Why this node could not serve clients when the time was up, if it knew a reason.
    pub not_ready: Option<String>,
    /// Why an attempt may have an effect, if one may.
    pub doubt: Option<String>,
}

impl fmt::Display for GivenUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.not_ready {
            Some(why) => write!(f, "{}; this node is not ready: {why}", self.miss),
            None => self.miss.fmt(f),
        }
    }
}

/// What the response of `node` means for the attempt.
pub fn judge(node: NodeId, response: Result<Response, NoResponse>) -> Result<Bytes, Miss> {
    Err(match response {
        Ok(Response::Done(reply)) => return Ok(reply),
        Ok(Response::NotLeader { .. }) => Miss::NotLeader(node),
        Ok(Response::ShuttingDown | Response::NoGroup) => Miss::Stopping(node),
        Ok(Response::Busy { retry_after }) => Miss::Busy(retry_after),
        Ok(Response::Refused { later: true, why }) => Miss::RefusedForNow(why),
        Ok(Response::Refused { later: false, why }) => Miss::Refused(why),
        Ok(Response::BadRequest(why)) => Miss::BadRequest(why),
        Ok(Response::TooLarge { size, limit }) => Miss::TooLarge { size, limit },
        Ok(Response::Unknown) => Miss::InDoubt(format!("node {node} has ceased to lead")),
        Err(NoResponse::Unsupported) => Miss::Unsupported(node),
        Err(NoResponse::NotSent(why)) => Miss::NotSent(node, why),
        Err(NoResponse::MaybeSent(why)) => Miss::InDoubt(format!("node {node}: {why}")),
    })
}
