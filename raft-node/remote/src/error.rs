//! Why a call has failed.

use raft_core::LogIndex;
use raft_node_client::retry::{Failure, GivenUp};
use raft_node_client::{Error, NotFound};
use serde::{Deserialize, Serialize};

use crate::cursor::Cursor;

/// Why a call of a `Replica` or a `Remote` has failed. What can be retried safely has been retried already.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The timeout has passed: there was no leader, no majority or no room. The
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
    /// The command has taken effect, but its reply cannot be encoded or decoded, or is too long to be sent (64 MiB); or
    /// the reply had to be sent again, and was too long to be kept (16 KiB).
    #[error("the command was applied, but its reply is lost: {0}")]
    ReplyLost(String),
    /// Only from `Leadership::submit`: the task's term is over. The command has no effect.
    #[error("this node no longer leads in the task's term")]
    NotLeader,
    /// Only from `Changes::next`: the stream has a gap.
    #[error("changes up to index {resume_after} were missed: {cause}")]
    #[non_exhaustive]
    Missed {
        /// The stream goes on after this index.
        resume_after: LogIndex,
        /// What is wrong with the reader's copy.
        cause: GapCause,
    },
    /// Only from `Changes::next`: the cursor is from another shard, or from a cluster that this one was not restored from.
    /// The stream does not go on.
    #[error("the cursor is from elsewhere: {0}")]
    ForeignCursor(String),
}

/// Why a stream has a [gap](ReplicaError::Missed). In each case, reading the state makes the reader's copy right again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum GapCause {
    /// The reader lacks changes that no node has kept. Those that it has still count.
    #[error("the reader was too slow, or the nodes have not kept them")]
    NotKept,
    /// The reader has changes that a restore or a recovery has undone. It may lack others, too.
    #[error("a restore or a recovery has undone changes that the reader has")]
    Undone,
    /// It may be either of those, or neither. The reader has only an index, or data of version 0.4.0 were restored.
    #[error("the reader may lack changes, or have some that a restore or a recovery has undone")]
    Unknown,
    /// Nothing is lost, but the reader cannot decode the command or the reply of one change. Its log says why. A newer
    /// program can go on from the cursor before that change.
    #[error("the reader cannot decode the command or the reply of that change")]
    Undecodable,
    /// One change has more than 48 MiB, so it is sent to no other process.
    ///
    /// A node that restarts fetches neither that change nor earlier ones.
    #[error("that change is too large to be sent")]
    TooLarge,
}

impl ReplicaError {
    /// Whether the command has taken effect, or may have. If not, it is safe to submit it again.
    pub fn may_have_effect(&self) -> bool {
        matches!(self, ReplicaError::OutcomeUnknown(_) | ReplicaError::ReplyLost(_))
    }

    /// For a reader with the cursor `given`, at a stream that has the cursor `own`.
    pub(crate) fn foreign(given: Cursor, own: Cursor) -> Self {
        let describe = |cursor: Cursor| match cursor.shard {
            Some(shard) => format!("shard {shard} of the cluster {:016x}", cursor.cluster),
            None => format!("the cluster {:016x}", cursor.cluster),
        };
        ReplicaError::ForeignCursor(format!("it belongs to {}, and this is {}", describe(given), describe(own)))
    }

    /// The error with which a request ends, if its last attempt has ended with this one. `doubt` says why an earlier
    /// attempt may have an effect.
    ///
    /// Invariant: once an attempt was in doubt, the request never ends with an error that rules out an effect.
    #[must_use]
    pub fn after(self, doubt: Option<&str>) -> Self {
        match doubt {
            Some(why) => ReplicaError::OutcomeUnknown(format!("{why}; then: {self}")),
            None => self,
        }
    }

    /// The failure of a request that may take effect.
    pub(crate) fn of_write(error: Error) -> Self {
        match error {
            Error::OutcomeUnknown { why } => ReplicaError::OutcomeUnknown(why),
            Error::BadAnswer(_) => ReplicaError::OutcomeUnknown(error.to_string()),
            _ => Self::of_read(error),
        }
    }

    /// The failure of a request without an effect.
    pub(crate) fn of_read(error: Error) -> Self {
        match error {
            Error::Timeout { .. } | Error::OutcomeUnknown { .. } => ReplicaError::Unavailable(error.to_string()),
            Error::ChangeRefused { later: true, why } => ReplicaError::Unavailable(why),
            Error::BadRequest(why) | Error::ChangeRefused { why, .. } => ReplicaError::Refused(why),
            _ => ReplicaError::Refused(error.to_string()),
        }
    }
}

/// Runs `work` on one of the runtime's threads for blocking work.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ReplicaError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| ReplicaError::Stopped)
}

impl From<GivenUp> for ReplicaError {
    fn from(given_up: GivenUp) -> Self {
        let error = match given_up.failure {
            Failure::Stopped => ReplicaError::Stopped,
            _ if given_up.is_out_of_time => ReplicaError::Unavailable(given_up.to_string()),
            _ => ReplicaError::Refused(given_up.to_string()),
        };
        error.after(given_up.doubt.as_deref())
    }
}

impl From<NotFound> for ReplicaError {
    fn from(NotFound { why, is_final, .. }: NotFound) -> Self {
        if is_final { ReplicaError::Refused(why) } else { ReplicaError::Unavailable(why) }
    }
}
