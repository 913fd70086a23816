//! The handle through which a program uses its node.
//!
//! `Raft` stands for one group. Tasks wait on its `watch` instead of polling its status. Its `upkeep` runs a node's own
//! work, such as the store's sweeps, on the state machine's thread.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raft_core::{
    ChangeError, FollowerStatus, GroupId, LogId, LogIndex, MembershipChange, NodeId, Proposed, Status, Term,
};
use raft_net::Reports;
use raft_net::founding::Foundings;
use raft_node_api::backoff::Patience;
use raft_node_api::joining::Goal;
use raft_node_api::protocol::Response;
use raft_node_api::protocol::{Member, may_pass};
use raft_node_api::sessions::{Route, has_expired};
use raft_node_api::{Consistency, MemberInfo, StateMachine};
use raft_node_client::retry::{Repeat, Retries, Retry, Rules, WaitsOut, judge};
use raft_node_client::{Dialler, Forwarder};
use tokio::sync::{oneshot, watch};

use crate::base::advice::Advice;
use crate::base::error::{Fatal, SnapshotError, TransferFailure};
use crate::base::metrics::Metrics;
use crate::base::metrics::checks::Checks;
use crate::base::requests::barriers::Barriers;
use crate::base::requests::reply::{Applied, OneShot, RequestError, Responder};
use crate::base::requests::request::{
    Life, Proposal, ReadRequest, Request, RequestBatch, RequestQueue, Stopped, wait_for_end,
};
use crate::base::requests::state::RaftState;
use crate::base::requests::upkeep::Upkeep;
use crate::base::requests::view::View;
use crate::lifecycle::standing::Standing;

/// Size up to which a command's memory is freed by the caller that waits for it, and not by the loop, in bytes.
///
/// The allocator keeps blocks of such sizes for the thread that frees them, and the caller is about to need another one. On
/// the loop's thread each would take the lock of the caller's heap. Larger commands are not kept for that long.
const FREED_BY_CALLER: usize = 1024;

/// Pause before a change of the membership that was refused for now is tried again.
const RETRY_CHANGE: Duration = Duration::from_millis(50);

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
    barriers: Arc<Barriers>,
}

/// What connects a handle with its group.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    pub(crate) requests: Arc<dyn RequestQueue>,
    pub(crate) leader: watch::Receiver<Option<NodeId>>,
    pub(crate) state: watch::Receiver<RaftState>,
    pub(crate) addresses: watch::Receiver<BTreeMap<NodeId, String>>,
    pub(crate) standing: watch::Receiver<Standing>,
    pub(crate) stopped: watch::Receiver<Stopped>,
    pub(crate) reports: Option<Reports>,
    pub(crate) forwarder: Option<Forwarder>,
    pub(crate) lost_entries: Arc<AtomicBool>,
    pub(crate) checks: watch::Sender<Checks>,
    pub(crate) advice: &'static dyn Advice,
}

impl Raft {
    pub(crate) fn new(id: NodeId, life: Life, address: Option<SocketAddr>, metrics: Metrics, links: Links) -> Self {
        Raft { id, life, address, metrics, links, barriers: Arc::default() }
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

    /// This node's term and role, its leader and the membership, as they change. The channel closes when the group stops.
    ///
    /// The node waits while a value is borrowed, so clone the value instead of keeping the borrow.
    pub fn watch(&self) -> watch::Receiver<RaftState> {
        self.links.state.clone()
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
    /// [`RequestError::OutcomeUnknown`]. With a [session](raft_node_api::sessions) it can be proposed again without being
    /// applied twice.
    ///
    /// # Errors
    /// See [`RequestError`]: it says whether the command may have taken effect.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Applied, RequestError> {
        let (responder, outcome) = OneShot::responder();
        let command: Bytes = command.into();
        let _freed_here = (command.len() <= FREED_BY_CALLER && command.is_unique()).then(|| command.clone());
        self.propose_all(RequestBatch::from([Proposal { command, responder }]));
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
        self.send(Request::Start { command: command.into(), term: None, responder: Responder::ignore(), placed });
        place.await.unwrap_or(Err(RequestError::ShuttingDown))
    }

    /// Like [`propose`](Self::propose), for a command that the leader of `term` has decided on. It is not proposed in
    /// another term, even if this node leads again.
    ///
    /// # Errors
    /// As for `propose`.
    pub async fn propose_in(&self, term: Term, command: Bytes) -> Result<Applied, RequestError> {
        let (responder, outcome) = OneShot::responder();
        self.send(Request::Start { command, term: Some(term), responder, placed: oneshot::channel().0 });
        outcome.await
    }

    /// Answers a query.
    ///
    /// # Errors
    /// A read has no effect, so it may be repeated after any error. After [`Busy`](RequestError::Busy) (too many reads
    /// wait already), wait for the time that the error names.
    pub async fn read(&self, query: impl Into<Bytes>, consistency: Consistency) -> Result<Bytes, RequestError> {
        let query: Bytes = query.into();
        if query.is_empty() && consistency == Consistency::Linearizable {
            return self.barriers.pass(|reads| self.send(Request::Read(reads))).await.map(|applied| applied.reply);
        }
        let (responder, outcome) = OneShot::responder();
        self.send(Request::Read(RequestBatch::from([ReadRequest { query, consistency, responder }])));
        outcome.await.map(|applied| applied.reply)
    }

    /// Changes the membership of the cluster, and waits until the new one is committed and the old one no longer
    /// counts.
    ///
    /// The information about each member is a [`MemberInfo`], so that the others know how to reach
    /// it.
    ///
    /// A node that joins should be named with its identity, too ([`Status::identity`] on the new node, which was started
    /// with [`join`](crate::Builder::join)). Otherwise the first node that answers under its id is the member.
    ///
    /// With a transport that passes on no `data_dir`, such a member campaigns only if it has heard a leader since its
    /// start.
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

    /// Makes a node that was started with [`join`](crate::Builder::join) a learner, and gives it a vote once it has caught
    /// up. This node must lead. `identity` is the new node's [`Status::identity`], and `address` is `host:port`.
    ///
    /// Waits for as long as the node takes to catch up, which may be for ever: put a timeout around the call. That needs a
    /// Tokio runtime with a timer.
    ///
    /// A node that was not started to join cannot be added. The error is `FoundedApart`, or `Silent` if the node
    /// refuses the connection because it has another cluster UUID. If the node has joined another group with this id,
    /// the promotion fails instead: remove the learner.
    ///
    /// # Errors
    /// As for [`change_membership`](Self::change_membership). The node may have become a learner. Repeating the call at
    /// the leader is safe, and does what is left.
    pub async fn add_voter(&self, id: NodeId, identity: u64, address: &str) -> Result<(), RequestError> {
        let status = self.status().await?;
        if status.leader != Some(self.id) {
            return Err(RequestError::NotLeader { hint: status.leader });
        }
        let members = Member::all_of(&status.membership);
        // All initial voters have the identity 0, also one that has lost its disk. The leader does not hear that one.
        let is_silent = |follower: &FollowerStatus| follower.id == id && follower.silent_for > status.election_timeout;
        if identity == 0 && status.membership.is_voter(id) && !status.quiesced && status.followers.iter().any(is_silent)
        {
            return Err(ChangeError::Silent(id).into());
        }
        let name = members.get(&id).map_or_default(|member| member.name.clone());
        let info = Some(MemberInfo { address: address.to_owned(), name });
        let goal = Goal { id, identity: Some(identity), info, votes: true, in_place_of: None };
        for step in goal.steps(&members).map_err(|_| ChangeError::OtherIdentity(id))? {
            loop {
                match self.change_membership(step.change.clone().into()).await {
                    Ok(_) | Err(RequestError::Change(ChangeError::NothingChanges)) => break,
                    Err(RequestError::Change(error)) if may_pass(&error) => tokio::time::sleep(RETRY_CHANGE).await,
                    Err(error) => return Err(error),
                }
                // Another caller may have added the node and given it its vote, which a second addition would take.
                if step.change.voters.is_empty() && step.is_made(&Member::all_of(&self.status().await?.membership)) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Proposes many commands at once; outcomes go to their responders. Never waits: what is too much is answered
    /// with [`Busy`](RequestError::Busy), which says when to try again.
    pub fn propose_batch(&self, proposals: Vec<Proposal>) {
        self.propose_all(proposals.into());
    }

    fn propose_all(&self, proposals: RequestBatch<Proposal>) {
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

    /// [`status`](Self::status) for threads outside of a runtime; `None` if the group has ended.
    pub(crate) fn blocking_status(&self) -> Option<Status> {
        let (sender, receiver) = oneshot::channel();
        self.send(Request::Status(sender));
        receiver.blocking_recv().ok()
    }

    /// Which members have applied the same entries as this node, and how far the [scrub](crate::Builder::scrub) has come.
    ///
    /// Nodes from [`Builder::start`](crate::Builder::start) compare themselves all the time, whatever their state
    /// machine, and one that differs from a majority ends with [`Fatal::Diverged`]. Other nodes find nothing.
    pub fn checks(&self) -> Checks {
        self.links.checks.borrow().clone()
    }

    pub(crate) fn note_checks(&self, change: impl FnOnce(&mut Checks)) {
        self.links.checks.send_modify(change);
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

    /// Takes a view of what is applied now. Unlike [`snapshot`](Self::snapshot), it writes no file and compacts nothing.
    ///
    /// # Errors
    /// The state machine has no snapshots, or the group stops.
    #[doc(hidden)]
    pub async fn view(&self) -> Result<View, SnapshotError> {
        let (sender, receiver) = oneshot::channel();
        self.send(Request::View(sender));
        receiver.await.unwrap_or(Err(SnapshotError::ShuttingDown))
    }

    /// Has the log compacted soon, to free space on the disk. Whatever the policy says, only entries stay that members
    /// still lack. A state machine without a disk writes a snapshot first.
    pub fn compact_log(&self) {
        self.send(Request::CompactLog);
    }

    /// Has snapshot files removed that are not in use, if the state machine has a disk of its own and so needs none.
    ///
    /// A file that a backup may want goes when it is `older_than` this. One that was made or received only to bring a
    /// member up to date goes after a minute at the latest.
    pub(crate) fn remove_spare_snapshots(&self, older_than: Duration) {
        self.send(Request::RemoveSpareSnapshots { older_than });
    }

    /// A way to exchange short reports with the other nodes. `None` with a transport of the user's.
    pub fn reports(&self) -> Option<&Reports> {
        self.links.reports.as_ref()
    }

    /// How this node calls the others. `None` with a transport of the user's.
    pub fn dialler(&self) -> Option<Dialler> {
        self.reports().map(Dialler::of_transport)
    }

    /// The way on which this node asks its members: the peers' own connections, where it can. Only a node that
    /// comes from [`Node::launch`](crate::Node::launch) has one.
    #[doc(hidden)]
    pub fn forwarder(&self) -> Option<&Forwarder> {
        self.links.forwarder.as_ref()
    }

    /// The founding ids of this node and its peers. With a transport of the user's there are none.
    #[doc(hidden)]
    pub fn foundings(&self) -> Foundings {
        self.reports().map_or_default(Reports::foundings)
    }

    /// Which commands a message about this node has to name.
    #[doc(hidden)]
    pub fn advice(&self) -> &'static dyn Advice {
        self.links.advice
    }

    /// Sets this node's priority as a leader, until it is restarted. A leader hands over to a voter of higher priority
    /// that keeps up. By default all have 0.
    pub fn set_priority(&self, priority: u8) {
        self.send(Request::SetPriority(priority));
    }

    /// Says where a peer is by a newer membership than the log has. That counts only while this node hears no leader.
    #[doc(hidden)]
    pub fn introduce(&self, peer: NodeId, address: String) {
        self.send(Request::Introduce(peer, address));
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

    /// Runs `work` on the thread of the state machine, between two batches of entries. It is for what each node does in
    /// its own time, so it must change no reply and no answer, and it does not count as a client's request.
    ///
    /// If `work` fails, or the machine is no `M`, the group stops.
    ///
    /// # Errors
    /// The group has stopped.
    pub async fn upkeep<M: StateMachine, T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut M) -> Result<T, M::Error> + Send + 'static,
    ) -> Result<T, RequestError> {
        let (upkeep, outcome) = Upkeep::new(work);
        self.send(Request::Upkeep(upkeep));
        outcome.await.map_err(|_| RequestError::ShuttingDown)
    }

    fn send(&self, request: Request) {
        self.links.requests.push(self.life, request);
    }
}

/// Proposes to this node, which must lead. Waits while it is [`Busy`](RequestError::Busy), which needs a Tokio runtime
/// with a timer.
///
/// If the node ceases to lead after a copy of the command has got into its log, the error is
/// [`OutcomeUnknown`](RequestError::OutcomeUnknown). The error of the next attempt says who leads.
impl Route for Raft {
    type Error = RequestError;

    async fn send(&self, command: Bytes) -> Result<Bytes, RequestError> {
        /// The time that is left, for the backoff: in practice no limit. A caller with less time drops the future.
        const LONG: Duration = Duration::from_hours(24);
        // After an unknown outcome, a second copy finds out whether the node still leads. If its outcome is unknown too, an
        // election does not explain that, and the caller is told.
        let mut retries = Retries::new(Rules::at_one_node(Repeat::Recognised, WaitsOut::Overload));
        let mut patience = Patience::default();
        loop {
            let is_in_doubt = retries.doubt().is_some();
            let error = match self.propose(command.clone()).await {
                // The session has expired, so nobody knows whether the first copy was carried out.
                Ok(applied) if is_in_doubt && has_expired(&applied.reply) => return Err(RequestError::OutcomeUnknown),
                Ok(applied) => return Ok(applied.reply),
                Err(error) => error,
            };
            let failure = judge(self.id(), Ok(Response::from_error(&error, |_| None))).err();
            match failure.map(|failure| retries.after(&failure, LONG)) {
                Some(Retry::Reroute) => {}
                Some(Retry::After(told)) => {
                    tokio::time::sleep(patience.after_busy(told, LONG, rand::random()).unwrap_or(told)).await;
                }
                // Nothing came of this copy; but an earlier one may be committed yet.
                _ if is_in_doubt => return Err(RequestError::OutcomeUnknown),
                _ => return Err(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::base::requests::reply::Outcome;

    impl RequestQueue for mpsc::UnboundedSender<Request> {
        fn push(&self, _: Life, request: Request) {
            self.send(request).expect("the test listens");
        }
    }

    /// The handle of a node that fails what is proposed, in this order.
    fn failing(errors: Vec<RequestError>) -> Raft {
        let (requests, mut asked) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            for error in errors {
                let Some(Request::Propose { proposals, .. }) = asked.recv().await else { return };
                proposals.into_iter().for_each(|proposal| proposal.responder.fail(error.clone()));
            }
        });
        raft(requests)
    }

    /// The handle of a node that does nothing.
    fn raft(requests: mpsc::UnboundedSender<Request>) -> Raft {
        let recovered = raft_core::Recovered::fresh(raft_core::Membership::of_voters([NodeId(1)]));
        let core =
            raft_core::Raft::new(raft_core::Config::new(NodeId(1), 0), recovered, raft_core::Instant(0)).unwrap();
        let links = Links {
            state: watch::channel(RaftState::of(&core, false)).1,
            requests: Arc::new(requests),
            leader: watch::channel(None).1,
            addresses: watch::channel(BTreeMap::new()).1,
            standing: watch::channel(Standing::default()).1,
            stopped: watch::channel(Stopped::default()).1,
            reports: None,
            forwarder: None,
            lost_entries: Arc::default(),
            checks: watch::Sender::default(),
            advice: Default::default(),
        };
        let life = Life { group: GroupId::FIRST, number: 1 };
        Raft::new(NodeId(1), life, None, Metrics::default(), links)
    }

    #[tokio::test]
    async fn nobody_is_told_that_nothing_happened_when_a_copy_may_be_in_the_log() {
        let elsewhere = || RequestError::NotLeader { hint: Some(NodeId(2)) };
        let busy = || RequestError::Busy { retry_after: Duration::from_millis(1) };
        let raft = failing(vec![busy(), RequestError::OutcomeUnknown, busy(), elsewhere(), elsewhere()]);
        let outcome = Route::send(&raft, "add".into()).await;
        assert_eq!(outcome, Err(RequestError::OutcomeUnknown));
        assert_eq!(Route::send(&raft, "add".into()).await, Err(elsewhere()), "and then who leads");
    }

    /// A state machine that pushes too few replies leaves all outcomes unknown, and each copy would take room in the log.
    #[tokio::test]
    async fn a_command_is_not_proposed_again_for_ever() {
        let elsewhere = || RequestError::NotLeader { hint: Some(NodeId(2)) };
        let raft = failing(vec![RequestError::OutcomeUnknown, RequestError::OutcomeUnknown, elsewhere()]);
        assert_eq!(Route::send(&raft, "add".into()).await, Err(RequestError::OutcomeUnknown));
        assert_eq!(Route::send(&raft, "add".into()).await, Err(elsewhere()), "there was no third copy");
    }

    /// The first copy may have been carried out, before the session gave way to others.
    #[tokio::test]
    async fn a_session_that_expires_between_two_copies_leaves_the_outcome_unknown() {
        let (requests, mut asked) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            for copy in 0..2 {
                let Some(Request::Propose { proposals, .. }) = asked.recv().await else { return };
                for Proposal { responder, .. } in proposals {
                    // As the state machine encodes it.
                    let reply = [1, 0];
                    assert!(has_expired(&reply));
                    if copy == 0 {
                        responder.fail(RequestError::OutcomeUnknown);
                    } else {
                        responder.reply(Outcome::Applied { term: Term(2), index: LogIndex(9), reply: &reply });
                    }
                }
            }
        });
        let raft = raft(requests);
        let outcome = Route::send(&raft, "add".into()).await;
        assert_eq!(outcome, Err(RequestError::OutcomeUnknown), "it was proposed once");
    }
}
