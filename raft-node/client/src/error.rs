//! What can go wrong for a client.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use raft_core::NodeId;
use raft_node_api::kv::{DecodeError, Refusal};

use crate::failure::Failure;

/// Why a request of a [`Client`](crate::Client) failed, and whether it may have had an effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No node carried the request out in time. It definitely had no effect.
    #[error("{reason} within {:.1} s, nothing was done; {nodes}", waited.as_secs_f64())]
    Timeout {
        /// How long the client has tried.
        waited: Duration,
        /// What was missing.
        reason: Missing,
        /// What each node said last, and why it cannot serve, if it knows: that it is no member, say.
        nodes: Complaints,
    },
    /// The request was sent, but its outcome is not known: it may have taken effect, may still take effect, or never will.
    /// Read before you write again.
    #[error("the outcome is unknown, it may or may not take effect: {why}")]
    OutcomeUnknown {
        /// Why there was no reply.
        why: String,
    },
    /// Larger than the node accepts. Nothing happened.
    #[error("{size} bytes are over the limit of {limit}")]
    TooLarge {
        /// Size, in bytes.
        size: u64,
        /// Limit, in bytes.
        limit: u64,
    },
    /// The store refuses the command or query; repeating it is of no use.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The node does not understand the request. Nothing happened.
    #[error("the node refuses the request: {0}")]
    BadRequest(String),
    /// The key-value store refuses a write for lack of space: on its disks, or within its quota. Nothing happened. The write
    /// is accepted again when there is space.
    #[error("refused: {why}")]
    #[non_exhaustive]
    NoSpace {
        /// What is full, and the remedy.
        why: String,
    },
    /// The leader refuses a change of the membership. Or a node refuses the raw bytes of a [`write`](crate::Client::write) or
    /// a [`read`](crate::Client::read), by a rule of its program. Nothing happened.
    #[error("refused: {why}")]
    ChangeRefused {
        /// Whether it may be accepted later, without anybody doing anything.
        later: bool,
        /// Why.
        why: String,
    },
    /// The node answered with something that this version does not understand, or with more than 64 MiB. A write may have taken effect.
    #[error("the node's answer makes no sense: {0}")]
    BadAnswer(String),
    /// All nodes that were asked refuse the client's certificate, as a rule because it is revoked. Nothing happened.
    #[error("the cluster refuses this client ({why})\nissue a new certificate with `raft-node cert client`")]
    #[non_exhaustive]
    CertificateRefused {
        /// What a node has said.
        why: String,
    },
    /// The client was given settings with which it cannot work.
    #[error("{0}")]
    Config(String),
}

impl Error {
    /// For a request that a final `failure` has ended.
    pub(crate) fn of(failure: Failure) -> Self {
        match failure {
            Failure::InDoubt(..) => Error::OutcomeUnknown { why: failure.to_string() },
            Failure::ReplyTooLong(_, why) => Error::BadAnswer(why),
            Failure::TooLarge { size, limit } => Error::TooLarge { size, limit },
            Failure::RefusedForNow(why) => Error::ChangeRefused { later: true, why },
            Failure::Refused(why) => Error::ChangeRefused { later: false, why },
            other => Error::BadRequest(other.to_string()),
        }
    }
}

impl From<DecodeError> for Error {
    fn from(error: DecodeError) -> Self {
        Error::BadAnswer(error.to_string())
    }
}

/// What a request waited for in vain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// No node could be reached at all.
    Nodes,
    /// Nodes answered, but none of them leads: there may be no majority.
    Leader,
    /// Room: the node that would have carried it out had too much in progress, the last time it was asked.
    Room {
        /// What that node said: when to try again, about. It may be beyond what [`ClientConfig::timeout`](crate::ClientConfig::timeout) left, so that the client
        /// gave up at once.
        retry_after: Duration,
    },
    /// A node was reached, but did not get to the request in time: it is busy, stands still, or leads without a majority.
    Answer,
    /// No node that answered has the group. If all nodes say so, the client gives up after half a second.
    Group,
    /// The one node that was to be asked could not be reached, or did not answer.
    Node,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Missing::Room { retry_after } => {
                return write!(f, "the cluster had too much in progress (retry in {} ms)", retry_after.as_millis());
            }
            Missing::Nodes => "no node accepted a connection",
            Missing::Leader => "no leader was found",
            Missing::Answer => "no answer came",
            Missing::Group => "no node was found that has the group",
            Missing::Node => "the node did not answer",
        })
    }
}

/// What each node said last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Complaints(pub BTreeMap<NodeId, String>);

impl fmt::Display for Complaints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("no node was asked");
        }
        for (i, (node, said)) in self.0.iter().enumerate() {
            let separator = if i == 0 { "" } else { "; " };
            write!(f, "{separator}node {node}: {said}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_says_what_was_missing() {
        let nodes = Complaints([(NodeId(1), "does not lead".into()), (NodeId(2), "unreachable".into())].into());
        let error = Error::Timeout { waited: Duration::from_millis(1500), reason: Missing::Leader, nodes };
        assert_eq!(
            error.to_string(),
            "no leader was found within 1.5 s, nothing was done; \
             node 1: does not lead; node 2: unreachable"
        );
    }

    #[test]
    fn who_was_refused_for_lack_of_room_is_told_when_to_come_again() {
        let nodes = Complaints([(NodeId(1), "is busy".into())].into());
        let reason = Missing::Room { retry_after: Duration::from_millis(250) };
        let error = Error::Timeout { waited: Duration::from_millis(300), reason, nodes };
        assert_eq!(
            error.to_string(),
            "the cluster had too much in progress (retry in 250 ms) within 0.3 s, nothing was done; node 1: is busy"
        );
    }
}
