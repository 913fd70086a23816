//! Why one attempt at a request has failed.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_api::protocol::Response;

/// Why one attempt has failed. The rule in [`retry`](crate::retry) says what follows.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// The calling node knows no leader.
    #[error("no leader is known")]
    NoLeader,
    /// The node does not lead. It may name the id and the address of one that does.
    #[error("node {0} does not lead")]
    NotLeader(NodeId, Option<(NodeId, String)>),
    /// The group is not open on the node.
    #[error("node {0} does not have the group open")]
    NoGroup(NodeId),
    /// The node, or its copy of the group, is shutting down.
    #[error("node {0} is stopping")]
    Stopping(NodeId),
    /// The request has not left this process, or the node has refused the connection unread.
    #[error("node {0}: {1}")]
    NotSent(NodeId, String),
    /// A read at the calling node has failed for want of a leader.
    #[error("no leader has confirmed that this node is up to date")]
    Unconfirmed,
    /// A read at the calling node has taken until the deadline.
    #[error("no leader has confirmed that this node is up to date")]
    Unanswered,
    /// The node is overloaded. The next attempt has to wait for this time.
    #[error("the leader has too much in progress")]
    Busy(Duration),
    /// A refusal that may pass, as for lack of space, or while another change of the membership is under way.
    #[error("{0}")]
    RefusedForNow(String),
    /// A refusal that will not pass at this node.
    #[error("{0}")]
    Refused(String),
    /// The request makes no sense to the node, or its sender is no member.
    #[error("{0}")]
    BadRequest(String),
    /// The request is larger than the node accepts.
    #[error("{size} bytes are over the limit of {limit}")]
    TooLarge {
        /// Size, in bytes.
        size: u64,
        /// Limit, in bytes.
        limit: u64,
    },
    /// The node takes no forwarded requests.
    #[error("node {0} takes no requests from other nodes: it was not started as a `Replica`, or is too old")]
    Unsupported(NodeId),
    /// The calling node has stopped.
    #[error("the node has stopped")]
    Stopped,
    /// The request may have arrived, and its outcome is unknown.
    #[error("node {0}: {1}")]
    InDoubt(NodeId, String),
    /// The node has sent a response that is longer than the caller accepts.
    #[error("node {0}: {1}")]
    ReplyTooLong(NodeId, String),
}

impl Failure {
    /// Whether the attempt has taken effect, or may yet.
    pub fn may_have_effect(&self) -> bool {
        matches!(self, Failure::InDoubt(..) | Failure::ReplyTooLong(..))
    }

    /// The reason, for a place that names the node already.
    pub(crate) fn reason(&self) -> String {
        match self {
            Failure::NotSent(_, why) | Failure::InDoubt(_, why) | Failure::ReplyTooLong(_, why) => why.clone(),
            Failure::NotLeader(node, Some((leader, _))) if leader != node => {
                format!("does not lead, says that node {leader} does")
            }
            Failure::NotLeader(..) => "does not lead, and knows no leader".to_owned(),
            Failure::Stopping(_) => "is shutting down".to_owned(),
            Failure::Busy(_) => "is busy".to_owned(),
            other => other.to_string(),
        }
    }
}

/// The body of the response of `node`.
///
/// # Errors
/// There is no response, or it is not [`Response::Done`].
pub fn judge(node: NodeId, response: Result<Response, Failure>) -> Result<Bytes, Failure> {
    Err(match response? {
        Response::Done(body) => return Ok(body),
        Response::NotLeader { hint } => Failure::NotLeader(node, hint),
        Response::NoGroup => Failure::NoGroup(node),
        Response::ShuttingDown => Failure::Stopping(node),
        Response::Busy { retry_after } => Failure::Busy(retry_after),
        Response::Refused { later: true, why } => Failure::RefusedForNow(why),
        Response::Refused { later: false, why } => Failure::Refused(why),
        Response::BadRequest(why) => Failure::BadRequest(why),
        Response::TooLarge { size, limit } => Failure::TooLarge { size, limit },
        Response::Unknown => {
            let why = "leadership was lost before it was committed, or the state machine has pushed no reply";
            Failure::InDoubt(node, why.to_owned())
        }
    })
}

/// Why a request has ended without success.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GivenUp {
    /// Of the last attempt.
    pub failure: Failure,
    /// Whether there would have been another attempt, given time.
    pub is_out_of_time: bool,
    /// Why the calling node could not serve clients when the time was up, if it knew a reason.
    pub not_ready: Option<String>,
    /// Why an attempt may have an effect, if one may.
    pub doubt: Option<String>,
}

impl fmt::Display for GivenUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.not_ready {
            Some(why) => write!(f, "{}; this node is not ready: {why}", self.failure),
            None => self.failure.fmt(f),
        }
    }
}
