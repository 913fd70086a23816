//! The handle through which a program uses its node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use raft_core::{GroupId, LogId, LogIndex, MembershipChange, NodeId, Proposed, Status, TransferError};
use raft_net::Reports;
use smallvec::{SmallVec, smallvec};
use tokio::sync::{mpsc, oneshot, watch};

use crate::inbox::{Fatal, Life};
use crate::node::{Control, Metrics};
use crate::reply::{Applied, OneShot, RequestError, Responder};
use crate::snapshot::SnapshotError;
use crate::standing::Standing;

/// Size up to which a command's memory is freed by the caller that waits for it, and not by the loop, in bytes.
///
/// The allocator keeps blocks of such sizes for the thread that frees them, and the caller is about to need another one. On
/// the loop's thread each would take the lock of the caller's heap. Larger commands are not kept for that long.
const FREED_BY_CALLER: usize = 1024;

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Consistency {
    /// Sees every write that was acknowledged, by anyone, before the read began. Served after a round of heartbeats from the leader to a
    /// majority (ReadIndex; thesis, section 6.4); by a follower, once it has asked the leader and has applied that much.
    /// Among three voters, either takes one round trip between nodes.
    #[default]
    Linearizable,
    /// The same as far as clocks can be trusted: a leader with a [lease](raft_core::Lease) answers without asking anyone. Without a lease, or at a
    /// follower, it is what [`Linearizable`](Self::Linearizable) is.
    Lease,
    /// Whatever this node has applied; may be arbitrarily old.
    Stale,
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

/// A request from a handle to the node's loop.
pub(crate) enum Asked {
    /// For this run of a group. Refused once that has ended.
    Group(Life, Request),
    Node(Control),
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

/// Requests that are sent together. A single one, as from a program that waits for each outcome, takes no allocation.
pub(crate) type Batch<T> = SmallVec<[T; 1]>;

/// A request from a handle to its group.
#[derive(Debug)]
pub(crate) enum Request {
    /// `asked`: when the proposals were made, for [`Timings`](crate::Timings) only.
    Propose {
        proposals: Batch<Proposal>,
        asked: Option<u64>,
    },
    Start {
        command: Bytes,
        responder: Responder,
        placed: oneshot::Sender<Result<Proposed, RequestError>>,
    },
    Read(Batch<ReadRequest>),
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
    CompactLog,
    SetPriority(u8),
    Shutdown,
}

/// Why leadership was not handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferFailure {
    /// The transfer was not begun.
    #[error(transparent)]
    Refused(#[from] TransferError),
    /// The next leader was not reached, or not up to date, within an election timeout. This node goes on leading,
    /// unless something else happened.
    #[error("node {to} did not take over in time")]
    TimedOut {
        /// The node that was to take over.
        to: NodeId,
    },
    /// The node, or the group, is stopping or has stopped.
    #[error("the node is shutting down")]
    ShuttingDown,
}

/// How a node or a group ended, once it has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stopped(pub(crate) Option<Result<(), Arc<Fatal>>>);

/// A handle to a group that runs on this node. A node that was started by [`Raft::builder`] has one group.
///
/// Clones belong to the same group. It runs until [`shutdown`](Self::shutdown) is called or something fatal happens,
/// whether handles are left or not.
#[derive(Clone, Debug)]
pub struct Raft {
    id: NodeId,
    life: Life,
    address: Option<SocketAddr>,
    metrics: Metrics,
    links: Links,
}

/// What connects a handle with its group.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    pub(crate) requests: mpsc::UnboundedSender<Asked>,
    pub(crate) leader: watch::Receiver<Option<NodeId>>,
    pub(crate) addresses: watch::Receiver<BTreeMap<NodeId, String>>,
    pub(crate) standing: watch::Receiver<Standing>,
    pub(crate) stopped: watch::Receiver<Stopped>,
    pub(crate) reports: Option<Reports>,
    pub(crate) lost_entries: Arc<AtomicBool>,
}

impl Raft {
    pub(crate) fn new(id: NodeId, life: Life, address: Option<SocketAddr>, metrics: Metrics, links: Links) -> Self {
        Raft { id, life, address, metrics, links }
    }

    /// The same handle, but [`stopped`](Self::stopped) waits for the end of the whole node.
    pub(crate) fn ends_with(mut self, stopped: watch::Receiver<Stopped>) -> Self {
        self.links.stopped = stopped;
        self
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The id of this group: [`GroupId::FIRST`] on a node with one.
    pub fn group(&self) -> GroupId {
        self.life.group
    }

    /// Where the node listens, if it does.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Counters of the node's parts.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The leader of the current term, as it changes.
    pub fn leader(&self) -> watch::Receiver<Option<NodeId>> {
        self.links.leader.clone()
    }

    /// Where the members of the cluster are (`host:port`), as far as this node knows, as it changes.
    pub fn addresses(&self) -> watch::Receiver<BTreeMap<NodeId, String>> {
        self.links.addresses.clone()
    }

    /// Which nodes refuse this one, as it changes: because it has lost its disk, for example, or was removed.
    pub fn standing(&self) -> watch::Receiver<Standing> {
        self.links.standing.clone()
    }

    /// Waits until the group has stopped: its state machine has been dropped, and nothing works for it any more.
    ///
    /// If the node was started by [`Raft::builder`], waits until the node has stopped and its threads are gone.
    ///
    /// # Errors
    /// The failure that made it stop, if it was not asked to.
    pub async fn stopped(&self) -> Result<(), Arc<Fatal>> {
        wait_for_end(self.links.stopped.clone()).await
    }

    /// Whether [`stopped`](Self::stopped) would return at once.
    pub(crate) fn has_stopped(&self) -> bool {
        self.links.stopped.borrow().0.is_some()
    }

    /// See [`raft_core::Raft::lost_entries`].
    pub(crate) fn lost_entries(&self) -> bool {
        self.links.lost_entries.load(Ordering::Relaxed)
    }

    /// Proposes a command and waits until it is committed, and applied on this node.
    ///
    /// To stop waiting (after a timeout, say) does not withdraw the command: it may still take effect, as after
    /// [`RequestError::OutcomeUnknown`]. With a [session](crate::sessions) it can be proposed again without being
    /// applied twice.
    ///
    /// # Errors
    /// See [`RequestError`]: it says whether the command may have taken effect.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Applied, RequestError> {
        let (responder, outcome) = OneShot::responder();
        let command: Bytes = command.into();
        let _freed_here = (command.len() <= FREED_BY_CALLER && command.is_unique()).then(|| command.clone());
        self.propose_all(smallvec![Proposal { command, responder }]);
        outcome.await
    }

    /// Proposes a command, and does not wait for its outcome.
    ///
    /// Returns as soon as the command is in the log of this node, which must lead, with the term and index that it will
    /// have *if* it is ever committed. Only the state machine shows whether it was.
    ///
    /// # Errors
    /// On any error the command is not in the log.
    pub async fn start(&self, command: impl Into<Bytes>) -> Result<Proposed, RequestError> {
        let (placed, place) = oneshot::channel();
        self.send(Request::Start { command: command.into(), responder: Responder::ignore(), placed });
        place.await.unwrap_or(Err(RequestError::ShuttingDown))
    }

    /// Answers a query.
    ///
    /// # Errors
    /// A read has no effect, so it may be repeated after any error. After [`Busy`](RequestError::Busy) (too many reads
    /// wait already), wait for the time that the error names.
    pub async fn read(&self, query: impl Into<Bytes>, consistency: Consistency) -> Result<Bytes, RequestError> {
        let (responder, outcome) = OneShot::responder();
        self.send(Request::Read(smallvec![ReadRequest { query: query.into(), consistency, responder }]));
        outcome.await.map(|applied| applied.reply)
    }

    /// Changes the membership of the cluster, and waits until the new one is committed and the old one no longer
    /// counts.
    ///
    /// The information about each member is a [`MemberInfo`](crate::MemberInfo), so that the others know how to reach
    /// it.
    ///
    /// A node that joins should be named with its identity, too ([`Status::identity`] on the new node, which was started
    /// with [`join`](crate::Builder::join)). Otherwise the first node that answers under its id is the member.
    ///
    /// The change goes on if the caller stops waiting.
    ///
    /// # Errors
    /// [`RequestError::Change`] says why it is refused; with [`RequestError::OutcomeUnknown`] look at the [`status`](Self::status).
    pub async fn change_membership(&self, change: MembershipChange) -> Result<LogId, RequestError> {
        let (responder, outcome) = OneShot::responder();
        self.change_membership_with(change, responder);
        let applied = outcome.await?;
        Ok(LogId::new(applied.term, applied.index))
    }

    /// The same as [`change_membership`](Self::change_membership), without waiting: the outcome goes to `responder`.
    pub fn change_membership_with(&self, change: MembershipChange, responder: Responder) {
        self.send(Request::ChangeMembership { change: Box::new(change), responder });
    }

    /// Proposes many commands at once; outcomes go to their responders. Never waits: what is too much is answered
    /// with [`Busy`](RequestError::Busy), which says when to try again.
    pub fn propose_batch(&self, proposals: Vec<Proposal>) {
        self.propose_all(proposals.into());
    }

    fn propose_all(&self, proposals: Batch<Proposal>) {
        let asked = self.metrics.timings.as_ref().map(|timings| timings.now());
        self.send(Request::Propose { proposals, asked });
    }

    /// Reads many things at once; answers go to their responders. One round of heartbeats serves all of them.
    pub fn read_batch(&self, reads: Vec<ReadRequest>) {
        self.send(Request::Read(reads.into()));
    }

    /// What the node knows of itself and its cluster.
    ///
    /// # Errors
    /// Only [`RequestError::ShuttingDown`].
    pub async fn status(&self) -> Result<Status, RequestError> {
        let (sender, receiver) = oneshot::channel();
        self.send(Request::Status(sender));
        receiver.await.map_err(|_| RequestError::ShuttingDown)
    }

    /// Makes a snapshot of what is applied now, whatever the policy says, and then compacts the log. Writes go on meanwhile. Returns the index of the
    /// last entry that is in the snapshot, when its file is on the disk.
    ///
    /// # Errors
    /// There is no new snapshot. Everything else goes on as before.
    pub async fn snapshot(&self) -> Result<LogIndex, SnapshotError> {
        let (sender, receiver) = oneshot::channel();
        self.send(Request::Snapshot(sender));
        receiver.await.unwrap_or(Err(SnapshotError::ShuttingDown))
    }

    /// Has the log compacted soon, to free space on the disk. Whatever the policy says, only entries stay that members
    /// still lack. A state machine without a disk writes a snapshot first.
    pub fn compact_log(&self) {
        self.send(Request::CompactLog);
    }

    /// A way to exchange short reports with the other nodes. `None` with a transport of the user's.
    pub fn reports(&self) -> Option<&Reports> {
        self.links.reports.as_ref()
    }

    /// Sets this node's priority as a leader, until it is restarted. A leader hands over to a voter of higher priority
    /// that keeps up. By default all have 0.
    pub fn set_priority(&self, priority: u8) {
        self.send(Request::SetPriority(priority));
    }

    /// Hands leadership over from this node to `to`, or to the voter that can take over soonest. Returns the next
    /// leader.
    ///
    /// Commands that come in meanwhile wait, up to a limit, and are then referred to the next leader. The transfer goes
    /// on if the caller stops waiting.
    ///
    /// # Errors
    /// See [`TransferFailure`].
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, TransferFailure> {
        let (done, outcome) = oneshot::channel();
        self.send(Request::Transfer { to, done });
        outcome.await.unwrap_or(Err(TransferFailure::ShuttingDown))
    }

    /// Asks the group to stop, and the node, if it was started by [`Raft::builder`]. If it leads, it hands over first, and waits for that no longer than two
    /// election timeouts. What is in the log stays there.
    ///
    /// Requests in progress are answered. Commands that are committed by then normally get their replies; others that are in the log end as
    /// [`OutcomeUnknown`](RequestError::OutcomeUnknown), and the rest as [`ShuttingDown`](RequestError::ShuttingDown).
    pub fn shutdown(&self) {
        self.send(Request::Shutdown);
    }

    /// Index up to which this node has applied, for tests and monitoring.
    ///
    /// # Errors
    /// Only [`RequestError::ShuttingDown`].
    pub async fn applied(&self) -> Result<LogIndex, RequestError> {
        Ok(self.status().await?.applied_index)
    }

    fn send(&self, request: Request) {
        let asked = Asked::Group(self.life, request);
        if let Err(mpsc::error::SendError(Asked::Group(_, request))) = self.links.requests.send(asked) {
            refuse(request);
        }
    }
}

/// Waits for the end of a node or a group, and returns how it ended.
pub(crate) async fn wait_for_end(mut stopped: watch::Receiver<Stopped>) -> Result<(), Arc<Fatal>> {
    match stopped.wait_for(|stopped| stopped.0.is_some()).await {
        Ok(stopped) => stopped.0.clone().unwrap_or(Ok(())),
        Err(_) => Err(Arc::new(Fatal::ThreadLost("node"))),
    }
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
        | Request::CompactLog
        | Request::SetPriority(_)
        | Request::Shutdown => {}
    }
}
