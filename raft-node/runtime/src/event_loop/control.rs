//! What the handles of groups and of the node ask of the loop. One queue keeps all of it in order.

use std::sync::Weak;

use raft_core::{GroupId, LogIndex, NodeId, Role, Term};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::oneshot;

use super::group::Group;
use super::open::{Opened, Reservation, Tools};
use crate::base::error::GroupError;
use crate::base::requests::request::{Life, Request, RequestQueue, refuse};
use crate::handle::Raft;
use crate::snapshot::directory::Directory;

/// A request from a handle to the node's loop.
pub(crate) enum Asked {
    /// For this run of a group. Refused once that has ended.
    Group(Life, Request),
    Node(Control),
}

/// The way to the node's loop, for requests that concern no single run of a group.
#[derive(Clone, Debug)]
pub(crate) struct NodeQueue(pub(crate) UnboundedSender<Asked>);

impl NodeQueue {
    pub(crate) async fn ask<R>(&self, question: impl FnOnce(oneshot::Sender<R>) -> Control) -> Result<R, GroupError> {
        let (sender, answer) = oneshot::channel();
        if let Err(SendError(asked)) = self.0.send(Asked::Node(question(sender))) {
            asked.refuse();
        }
        answer.await.map_err(|_| GroupError::ShuttingDown)
    }
}

impl Asked {
    /// Refuses a request because the node has stopped.
    pub(crate) fn refuse(self) {
        match self {
            Asked::Group(_, request) => refuse(request),
            Asked::Node(Control::Install { opened, .. }) => opened.discard(),
            // The callers see their channel close.
            Asked::Node(_) => {}
        }
    }
}

impl RequestQueue for UnboundedSender<Asked> {
    fn push(&self, life: Life, request: Request) {
        if let Err(SendError(asked)) = self.send(Asked::Group(life, request)) {
            asked.refuse();
        }
    }
}

/// What a [`Node`](crate::Node) handle asks of the node's loop.
pub(crate) enum Control {
    Reserve { group: GroupId, reserved: oneshot::Sender<Result<(Tools, Reservation), GroupError>> },
    Install { opened: Box<Opened>, installed: oneshot::Sender<Result<(), GroupError>> },
    Find { group: GroupId, found: oneshot::Sender<Option<Raft>> },
    Has { group: GroupId, answer: oneshot::Sender<bool> },
    List(oneshot::Sender<Vec<GroupStatus>>),
    Stored(oneshot::Sender<Vec<GroupId>>),
    CachedBytes(oneshot::Sender<usize>),
    Files(oneshot::Sender<Vec<GroupFiles>>),
    Shutdown,
}

/// What the scrub needs of an open group. It does not keep the group from being stopped or deleted.
pub(crate) struct GroupFiles {
    pub(crate) raft: Raft,
    pub(crate) snapshots: Weak<Directory>,
}

impl GroupFiles {
    pub(crate) fn of(group: &Group) -> Self {
        GroupFiles { raft: group.raft.clone(), snapshots: group.own.snapshots.directory() }
    }
}

/// State of an open group on this node. See [`Node::groups`](crate::Node::groups).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStatus {
    /// Id of the group.
    pub group: GroupId,
    /// This node's role in the group.
    pub role: Role,
    /// Its current term.
    pub term: Term,
    /// The leader of that term, if it is known.
    pub leader: Option<NodeId>,
    /// Last entry of the log.
    pub last_index: LogIndex,
    /// Last entry that is known to be committed.
    pub commit_index: LogIndex,
    /// Whether the group [sleeps](raft_core::Config::quiesce_after): then it costs neither CPU time nor messages.
    pub quiesced: bool,
    /// About how many bytes of applied entries its log has. A compaction can remove these.
    pub log_bytes: u64,
    /// About how many bytes a compaction has to write: those of the last snapshot, or 0 if the state machine has a disk of
    /// its own.
    pub compaction_bytes: u64,
}

impl GroupStatus {
    pub(crate) fn of(group: &Group) -> Self {
        let status = group.driver.core().status();
        GroupStatus {
            group: group.life().group,
            role: status.role,
            term: status.current_term,
            leader: status.leader,
            last_index: status.last_log.index,
            commit_index: status.commit_index,
            quiesced: status.quiesced,
            log_bytes: group.own.snapshots.log.bytes(),
            compaction_bytes: group.own.snapshots.compaction_bytes(),
        }
    }
}
