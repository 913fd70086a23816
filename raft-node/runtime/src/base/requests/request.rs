//! What a handle asks of its group, and how it learns of the group's end.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, LogIndex, MembershipChange, NodeId, Proposed, Status, Term};
use raft_node_api::Consistency;
use smallvec::SmallVec;
use tokio::sync::{oneshot, watch};

use super::reply::{RequestError, Responder};
use super::upkeep::Upkeep;
use super::view::View;
use crate::base::error::{Fatal, SnapshotError, TransferFailure};

/// One run of a group on this node, from when it is opened until it is stopped.
///
/// A group that is opened again has another number, so that it does not get messages for an earlier run. (Otherwise an
/// earlier write that has become durable would be taken for a new one.)
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Life {
    pub(crate) group: GroupId,
    pub(crate) number: u64,
}

/// A command to be replicated.
#[derive(Debug)]
pub struct Proposal {
    /// What the state machine will get.
    pub command: Bytes,
    /// Where the outcome goes.
    pub responder: Responder,
}

/// A query to be answered by the state machine.
#[derive(Debug)]
pub struct ReadRequest {
    /// What the state machine will get.
    pub query: Bytes,
    /// How fresh the answer must be.
    pub consistency: Consistency,
    /// Where the answer goes.
    pub responder: Responder,
}

/// Requests that are sent together. A single one, as from a program that waits for each outcome, takes no allocation.
pub(crate) type RequestBatch<T> = SmallVec<T, 1>;

/// A request from a handle to its group.
#[derive(Debug)]
pub(crate) enum Request {
    /// `asked`: when the proposals were made, for [`Timings`](crate::Timings) only.
    Propose {
        proposals: RequestBatch<Proposal>,
        asked: Option<u64>,
    },
    Start {
        command: Bytes,
        /// The only term in which it may be proposed, if that matters.
        term: Option<Term>,
        responder: Responder,
        placed: oneshot::Sender<Result<Proposed, RequestError>>,
    },
    Read(RequestBatch<ReadRequest>),
    ChangeMembership {
        /// Boxed, so that the other requests take less room in the queue.
        change: Box<MembershipChange>,
        responder: Responder,
    },
    Status(oneshot::Sender<Status>),
    Transfer {
        to: Option<NodeId>,
        done: oneshot::Sender<Result<NodeId, TransferFailure>>,
    },
    Snapshot(oneshot::Sender<Result<LogIndex, SnapshotError>>),
    View(oneshot::Sender<Result<View, SnapshotError>>),
    Upkeep(Upkeep),
    CompactLog,
    RemoveSpareSnapshots {
        older_than: Duration,
    },
    SetPriority(u8),
    Introduce(NodeId, String),
    Shutdown,
}

/// The way from the handles to the node's loop.
pub(crate) trait RequestQueue: Debug + Send + Sync {
    /// Queues a request for this run of a group, or [refuses](refuse) it if the loop has ended. Never blocks.
    fn push(&self, life: Life, request: Request);
}

/// Refuses a request because its group or node has stopped: nothing of it was or will be done.
pub(crate) fn refuse(request: Request) {
    match request {
        Request::Propose { proposals, .. } => {
            proposals.into_iter().for_each(|p| p.responder.fail(RequestError::ShuttingDown));
        }
        Request::ChangeMembership { responder, .. } => responder.fail(RequestError::ShuttingDown),
        Request::Read(reads) => reads.into_iter().for_each(|r| r.responder.fail(RequestError::ShuttingDown)),
        // Their callers see the channel close.
        Request::Start { .. }
        | Request::Status(_)
        | Request::Transfer { .. }
        | Request::Snapshot(_)
        | Request::View(_)
        | Request::Upkeep(_)
        | Request::CompactLog
        | Request::RemoveSpareSnapshots { .. }
        | Request::SetPriority(_)
        | Request::Introduce(..)
        | Request::Shutdown => {}
    }
}

/// How a node or a group ended, once it has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stopped(pub(crate) Option<Result<(), Arc<Fatal>>>);

/// Waits for the end of a node or a group, and returns how it ended.
pub(crate) async fn wait_for_end(mut stopped: watch::Receiver<Stopped>) -> Result<(), Arc<Fatal>> {
    match stopped.wait_for(|stopped| stopped.0.is_some()).await {
        Ok(stopped) => stopped.0.clone().unwrap_or(Ok(())),
        Err(_) => Err(Arc::new(Fatal::ThreadLost("node"))),
    }
}
