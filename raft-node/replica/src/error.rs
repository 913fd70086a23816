//! Why a call of a [`Replica`](crate::Replica) has failed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_core::LogIndex;
use raft_net::harmless;

/// Why a call of a [`Replica`](crate::Replica) has failed. What can be retried safely has been retried already.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The [timeout](crate::ReplicaBuilder::timeout) has passed: there was no leader, no majority or no room. The
    /// command has no effect, and may be submitted again.
    #[error("the cluster is not available: {0}")]
    Unavailable(String),
    /// The request cannot work, for example because the command is too large. The command has no effect.
    #[error("refused: {0}")]
    Refused(String),
    /// This node has stopped, or is stopping. The command has no effect.
    #[error("the node has stopped")]
    Stopped,
    /// The command has taken effect once, or may yet, or never will. To submit it again makes a second command.
    #[error("the outcome is unknown, it may or may not take effect: {0}")]
    OutcomeUnknown(String),
    /// The command has taken effect, but its reply cannot be encoded or decoded; or the reply had to be sent again, and
    /// was too long to be kept (16 KiB).
    #[error("the command was applied, but its reply is lost: {0}")]
    ReplyLost(String),
    /// Only from [`Leadership::submit`](crate::Leadership::submit): the task's term is over. The command has no effect.
    #[error("this node no longer leads in the task's term")]
    NotLeader,
    /// Only from [`Changes::next`](crate::Changes::next): the stream has a gap.
    #[error("changes up to index {resume_after} were missed: the reader was too slow, or the node has not kept them")]
    #[non_exhaustive]
    Missed {
        /// The stream goes on after this index.
        resume_after: LogIndex,
    },
}

impl ReplicaError {
    /// Whether the command has taken effect, or may have. If not, it is safe to submit it again.
    pub fn may_have_effect(&self) -> bool {
        matches!(self, ReplicaError::OutcomeUnknown(_) | ReplicaError::ReplyLost(_))
    }
}

/// Turns a panic into its message.
pub(super) fn caught<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        harmless(text.unwrap_or("no message"))
    })
}
