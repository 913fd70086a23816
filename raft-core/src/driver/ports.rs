//! The interface between a [`Driver`](super::Driver) and its owner: where outputs go, and what clients are told.

use std::collections::VecDeque;
use std::time::Duration;

use crate::types::{
    ChangeError, Entries, EntryKind, Envelope, Event, Fetch, LogId, LogIndex, NodeId, ProposeError, Restore,
    SendSnapshot, Term, Write,
};

/// Where the outputs go. None of these may block: two parties each waiting for the other's queue is a deadlock.
pub trait Ports {
    /// Handle of a client that waits for a command or for a change of the membership.
    type Proposer;
    /// Handle of a client that waits to read, with its query.
    type Reader;
    /// Sends messages, best effort, in order for each receiver. What is left in the vector is dropped.
    fn send(&mut self, messages: &mut Vec<Envelope>);
    /// Makes a write durable after all before it, then reports [`Input::Persisted`](crate::Input::Persisted).
    fn write(&mut self, write: Write);
    /// Gives work to the state machine, which does one job after the other.
    ///
    /// Report [`Input::Applied`](crate::Input::Applied) at the latest when half of
    /// [`Config::max_unapplied_bytes`](crate::Config::max_unapplied_bytes) has been applied since the last report: once
    /// that limit is reached, no more entries are handed out.
    fn apply(&mut self, job: Job<Self::Proposer, Self::Reader>);
    /// Reads old entries, then reports [`Input::Fetched`](crate::Input::Fetched). If they cannot be read, the server has to stop: it would wait for them for ever.
    fn fetch(&mut self, fetch: Fetch);
    /// Sends a snapshot, beside everything else, then reports [`Input::SnapshotSent`](crate::Input::SnapshotSent).
    fn send_snapshot(&mut self, wanted: SendSnapshot);
    /// Something worth telling happened.
    fn event(&mut self, event: &Event);
    /// A command will not be answered by the state machine.
    fn fail_proposal(&mut self, proposer: Self::Proposer, error: RequestError);
    /// A change of the membership is complete: the new configuration is not joint, and `entry`, which brought it, is
    /// committed. A change that fails is reported with [`fail_proposal`](Self::fail_proposal).
    fn changed(&mut self, proposer: Self::Proposer, entry: LogId);
    /// A read will not be answered by the state machine.
    fn fail_read(&mut self, reader: Self::Reader, error: RequestError);
}

/// Why a request failed, and whether it may have had an effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// This node does not lead. Nothing happened: ask `hint`, or the others.
    #[error("not the leader{}", hint.map_or_default(|id| format!("; node {id} is")))]
    NotLeader {
        /// The leader of the current term, if it is known.
        hint: Option<NodeId>,
    },
    /// Too much is in progress, leadership is being handed over, or a read has waited in vain for the
    /// [first command](crate::Config::no_op_on_election) of a term. Nothing happened: try again after a while.
    #[error("too much in progress; retry in {} ms", retry_after.as_millis())]
    Busy {
        /// How long to wait: see [`ProposeError::Busy`] and [`ProposeError::Transferring`]. Wait at
        /// least as long, and longer after another refusal.
        retry_after: Duration,
    },
    /// The command is too large. Nothing happened, and it will never be accepted.
    #[error("command of {size} bytes is over the limit of {limit}")]
    TooLarge {
        /// Its size, in bytes.
        size: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// Leadership was lost while the command was in the log: it may still be applied, or never. Only the caller can
    /// know whether it is safe to propose it again.
    ///
    /// A node also says this if the state machine has not pushed one reply for each command, and then logs an error.
    #[error(
        "leadership was lost before the outcome was known, or the state machine did not reply to each command; the \
         command may or may not take effect"
    )]
    OutcomeUnknown,
    /// A change of the membership was refused. Nothing happened.
    #[error(transparent)]
    Change(ChangeError),
    /// The node is stopping, or has stopped. Nothing happened: ask the others. (A command that is in the log already ends in
    /// [`OutcomeUnknown`](Self::OutcomeUnknown).)
    #[error("the node is shutting down")]
    ShuttingDown,
}

impl From<ProposeError> for RequestError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { hint } => RequestError::NotLeader { hint },
            ProposeError::Busy { retry_after } | ProposeError::Transferring { retry_after, .. } => {
                RequestError::Busy { retry_after }
            }
            ProposeError::TooLarge { size, limit } => RequestError::TooLarge { size, limit },
            ProposeError::BadBatch => RequestError::TooLarge { size: 0, limit: u32::MAX as usize },
        }
    }
}

impl From<ChangeError> for RequestError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::NotLeader { hint } => RequestError::NotLeader { hint },
            other => RequestError::Change(other),
        }
    }
}

/// Work for the state machine, in order.
#[derive(Debug)]
pub enum Job<P, R> {
    /// Committed entries, and the proposers that wait for some of them, in the order of their indices.
    Apply {
        /// They follow on those of the job before.
        entries: Entries,
        /// To be told by [`settle`] once the entries are applied.
        waiting: VecDeque<Waiting<P>>,
    },
    /// Queries that may be answered once every job before this one is done.
    Query(Vec<R>),
    /// Replaces the whole state by a snapshot. Once that is durable, report
    /// [`Input::Restored`](crate::Input::Restored).
    Restore(Restore),
}

/// A proposer that waits for its entry to be applied.
#[derive(Debug)]
pub struct Waiting<P> {
    /// Term of the entry that was proposed.
    pub term: Term,
    /// Index of the entry, if it is ever committed.
    pub index: LogIndex,
    /// Handle of the client that waits.
    pub proposer: P,
}

/// What became of an entry that someone waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    /// It was committed and applied.
    Applied {
        /// The entry.
        id: LogId,
        /// Position among the commands of the applied entries, counted from zero: the place of its reply.
        command: usize,
    },
    /// Another entry was committed at its index. The proposed entry will never be committed.
    Replaced,
}

/// After `entries` were applied: calls `tell` for each proposer that waited for one of them.
pub fn settle<P>(entries: &Entries, mut waiting: VecDeque<Waiting<P>>, mut tell: impl FnMut(P, Settled)) {
    if waiting.is_empty() {
        return;
    }
    let mut commands = 0;
    for entry in entries.iter() {
        let is_command = entry.kind == EntryKind::Command;
        commands += usize::from(is_command);
        if let Some(Waiting { term, proposer, .. }) = waiting.pop_front_if(|front| front.index == entry.index) {
            let same = is_command && term == entry.term;
            let applied = Settled::Applied { id: entry.id(), command: commands.wrapping_sub(1) };
            tell(proposer, if same { applied } else { Settled::Replaced });
        }
    }
}
