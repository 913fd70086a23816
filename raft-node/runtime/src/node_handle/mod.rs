//! A node with any number of groups, which come and go at run time.

pub(crate) mod group_options;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use raft_core::{GroupId, NodeId};
use raft_node_api::StateMachine;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio_util::task::TaskTracker;

use self::group_options::GroupOptions;
use crate::base::disk_id::DiskId;
use crate::base::error::{Fatal, GroupError, StartError};
use crate::base::metrics::Metrics;
use crate::base::requests::request::{Stopped, wait_for_end};
use crate::event_loop::control::{Asked, Control, GroupStatus, NodeQueue};
use crate::event_loop::open::{self, Plan, Tools};
use crate::handle::Raft;
use crate::port::groups::GroupTable;
use crate::repair::Repair;
use crate::workers::chores::Deletion;

/// A running node to which groups can be added. Clones share it; it runs until [`shutdown`](Self::shutdown) is called or something fatal happens,
/// whether handles are left or not.
///
/// Its groups share one log (writes of all groups that come at the same time cost one sync), one connection to each other node, one timer, and the threads of
/// the node. Each has its own state machine, members, leader and snapshots.
///
/// A follower that is far behind gets `catch_up_bytes_per_second` from all leaders together. Each node sends a fixed
/// share of that rate, even if no other node sends: a half among three members, and a quarter among five.
///
/// A node that has lost its disk is admitted again only after it was removed from all of its groups, or replaced in the
/// home group. Each group that still has its former disk ignores it.
///
/// ```
/// use raft_core::{GroupId, NodeId};
/// use raft_net::{TlsIdentity, pki};
/// use raft_node_runtime::{GroupOptions, Node};
/// # use bytes::BytesMut;
/// # use raft_core::{Entries, EntryKind, LogIndex};
/// # use raft_node_runtime::{Replies, StateMachine};
/// # #[derive(Default)]
/// # struct Count { applied: LogIndex, count: u64 }
/// # impl StateMachine for Count {
/// #     type Error = std::convert::Infallible;
/// #     fn applied(&self) -> LogIndex { self.applied }
/// #     fn apply(&mut self, entries: &Entries, replies: &mut Replies) -> Result<(), Self::Error> {
/// #         for entry in entries.iter() {
/// #             if entry.kind == EntryKind::Command {
/// #                 self.count += 1;
/// #                 replies.push(self.count.to_string().as_bytes());
/// #             }
/// #             self.applied = entry.index;
/// #         }
/// #         Ok(())
/// #     }
/// #     fn query(&mut self, _: &[u8], _: &mut BytesMut) -> Result<(), Self::Error> { Ok(()) }
/// # }
///
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// # let ca = pki::CertificateAuthority::generate(pki::DEFAULT_VALIDITY)?;
/// # let own = ca.issue_node("demo", NodeId(1), pki::DEFAULT_VALIDITY)?;
/// # let tls = TlsIdentity::from_pem(&ca.credentials().cert_pem, &own.cert_pem, &own.key_pem)?;
/// # let dir = tempfile::tempdir()?;
/// // One node; the others of a larger cluster are given with `.peers(..)`.
/// let node = Node::builder()
///     .identity(NodeId(1), "demo")
///     .data_dir(dir.path())
///     .listen("127.0.0.1:0".parse()?)
///     .tls(tls)
///     .start()
///     .await?;
///
/// // `Count` is a state machine that counts commands: each group has one of its own.
/// for id in [1, 2, 70_000] {
///     let alone = GroupOptions::new().founders([node.id()]);
///     let raft = node.create_group(GroupId(id), Count::default(), alone).await?;
///     raft.leader().wait_for(Option::is_some).await?;
///     assert_eq!(raft.propose("command").await?.reply, "1");
/// }
/// node.stop_group(GroupId(2)).await?;
/// let open: Vec<u64> = node.groups().await?.iter().map(|status| status.group.0).collect();
/// assert_eq!(open, [1, 70_000]);
///
/// // Its log is on the disk, and it goes on where it was.
/// assert_eq!(node.stored_groups().await?, [1, 2, 70_000].map(GroupId));
/// let raft = node.create_group(GroupId(2), Count::default(), GroupOptions::new()).await?;
/// raft.leader().wait_for(Option::is_some).await?;
/// assert_eq!(raft.propose("command").await?.reply, "2");
///
/// // For good: what is deleted never comes back under this id.
/// node.stop_group(GroupId(1)).await?;
/// node.delete_group(GroupId(1)).await?;
/// assert_eq!(node.stored_groups().await?, [2, 70_000].map(GroupId));
///
/// node.shutdown();
/// node.stopped().await?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) id: NodeId,
    /// Random number of the data directory.
    pub(crate) disk: DiskId,
    pub(crate) home: Option<Raft>,
    pub(crate) queue: NodeQueue,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) metrics: Metrics,
    pub(crate) stopped: watch::Receiver<Stopped>,
    pub(crate) runtime: Handle,
    pub(crate) configured: Arc<BTreeMap<NodeId, String>>,
    /// Limits how many groups are opened at a time: each occupies one of the runtime's blocking threads, which other
    /// tasks need, too.
    pub(crate) opening: Arc<Semaphore>,
    /// The groups that its port serves.
    pub(crate) groups: Arc<GroupTable>,
    /// Those from [`spawn`](Self::spawn).
    pub(crate) tasks: TaskTracker,
    /// Only a node from [`launch`](Self::launch) has one.
    pub(crate) repair: Option<Repair>,
    /// See [`keep_free`](Self::keep_free).
    pub(crate) kept_free: Arc<AtomicU64>,
}

impl Node {
    /// Id of this node.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The identity of this node's data directory, with which it is [added](raft_core::MembershipChange::identity) to a
    /// group that it joins. A node that has lost its disk has another one.
    pub fn disk_id(&self) -> u64 {
        self.disk.identity()
    }

    /// The node's [home group](crate::NodeBuilder::home_group), if it has one. Its [`shutdown`](Raft::shutdown) and
    /// [`stopped`](Raft::stopped) are those of the node.
    pub fn home(&self) -> Option<&Raft> {
        self.home.as_ref()
    }

    /// Where the node listens, if it does.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Counters of the parts that all groups share.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Opens a group: begins a new one, or resumes the one on the disk.
    ///
    /// Each member has to open the group; it has no leader until a majority has.
    ///
    /// Once this future has been polled, the node itself does the work. The group is opened and keeps running even if
    /// the caller drops the future or the handle. A future that is never polled again does not delay the node's end.
    ///
    /// # Errors
    /// See [`GroupError`]. The state machine has been dropped, and nothing of the attempt is left in memory. (After
    /// [`GroupError::ShuttingDown`], this may take until the node has [stopped](Self::stopped).) But the
    /// [founders](GroupOptions::founders) may have been stored: then the next attempt must name the same.
    pub async fn create_group<M: StateMachine>(
        &self,
        group: GroupId,
        machine: M,
        options: GroupOptions,
    ) -> Result<Raft, GroupError> {
        let plan = options.plan(self.id, group, &self.configured);
        let node = self.clone();
        // A task of the node's runtime, because `Tools` keep the node's threads alive, and a caller may keep this
        // future without ever polling it again.
        let opening = self.runtime.spawn(async move { node.open(group, machine, plan).await });
        opening.await.unwrap_or(Err(GroupError::ShuttingDown))
    }

    async fn open<M: StateMachine>(&self, group: GroupId, machine: M, plan: Plan) -> Result<Raft, GroupError> {
        // The semaphore is never closed.
        let _place = self.opening.acquire().await;
        let (tools, reservation) = self.queue.ask(|reserved| Control::Reserve { group, reserved }).await??;
        // This blocks: the state machine may have to be restored from a snapshot.
        let opening = self.runtime.spawn_blocking(move || open::open(&tools, reservation, machine, plan));
        let opened = match opening.await {
            // The writer is gone, or the restore was broken off: the node stops.
            Ok(Err(StartError::Died)) => return Err(GroupError::ShuttingDown),
            Ok(opened) => opened?,
            Err(error) if error.is_panic() => return Err(StartError::Restore("it panicked".into()).into()),
            Err(_) => return Err(GroupError::ShuttingDown),
        };
        let raft = opened.group.raft.clone();
        self.queue.ask(|installed| Control::Install { opened: Box::new(opened), installed }).await??;
        Ok(raft)
    }

    /// The handle of a group that is open.
    ///
    /// # Errors
    /// [`GroupError::Unknown`] or [`GroupError::ShuttingDown`].
    pub async fn group(&self, group: GroupId) -> Result<Raft, GroupError> {
        self.queue.ask(|found| Control::Find { group, found }).await?.ok_or(GroupError::Unknown { group })
    }

    /// The groups that are open, in the order of their ids.
    ///
    /// # Errors
    /// Only [`GroupError::ShuttingDown`].
    pub async fn groups(&self) -> Result<Vec<GroupStatus>, GroupError> {
        self.queue.ask(Control::List).await
    }

    /// The groups on the disk, open or not. After a restart, these have to be opened again.
    ///
    /// # Errors
    /// Only [`GroupError::ShuttingDown`].
    pub async fn stored_groups(&self) -> Result<Vec<GroupId>, GroupError> {
        self.queue.ask(Control::Stored).await
    }

    /// Bytes of memory that the newest entries of all groups take now; approximate. See
    /// [`NodeBuilder::max_cached_bytes`](crate::NodeBuilder::max_cached_bytes).
    ///
    /// # Errors
    /// Only [`GroupError::ShuttingDown`].
    pub async fn cached_bytes(&self) -> Result<usize, GroupError> {
        self.queue.ask(Control::CachedBytes).await
    }

    /// Stops a group on this node, and waits until it has ended and its state machine has been dropped.
    ///
    /// If this node leads the group, it first hands over leadership, which takes two election timeouts at most.
    /// Requests in progress are answered. What is on the disk stays there, so the group can be opened again. Other
    /// groups are not affected.
    ///
    /// # Errors
    /// [`GroupError::Unknown`], [`GroupError::Home`], [`GroupError::ShuttingDown`], or [`GroupError::Failed`] if a
    /// failure has ended the group.
    pub async fn stop_group(&self, group: GroupId) -> Result<(), GroupError> {
        if self.home.is_some() && group == GroupId::FIRST {
            return Err(GroupError::Home);
        }
        let raft = self.group(group).await?;
        raft.shutdown();
        raft.stopped().await.map_err(GroupError::Failed)
    }

    /// Deletes the log and the snapshots of a group that is not open from this node's disk, so that the group may return.
    ///
    /// Files that the state machine keeps elsewhere are left to the caller. Remove the node from the group's members
    /// first ([`Raft::change_membership`]); otherwise it counts as a member that is down.
    ///
    /// The node keeps its term, its vote and the id of its last entry. To let the group return, open it with an empty
    /// state machine and [`join(true)`](GroupOptions::join), and add the node as any other. Until the new log is as
    /// up-to-date as the deleted one, the node does not stand for election, nor vote for a log that is less so.
    ///
    /// So voters that were deleted by mistake can return, and elect a copy that has all their entries. If no such copy
    /// is left, the group has no leader until it is recovered.
    ///
    /// Once this future has been polled, the node itself does the work. After a crash or an error, call this again to
    /// finish the deletion. On a storage of your own that lacks [`vacate`](raft_storage::Storage::vacate), it is final.
    ///
    /// # Errors
    /// [`GroupError::Exists`] if the group is open, or has not quite ended yet: wait for its end ([`Raft::stopped`]).
    /// [`GroupError::Unknown`] if it has never been on the disk.
    pub async fn vacate_group(&self, group: GroupId) -> Result<(), GroupError> {
        self.delete(group, Deletion::Vacate).await
    }

    /// Like [`vacate_group`](Self::vacate_group), but **final**: a group with this id can never be opened on this node again.
    ///
    /// The exception is a node that is still a member by its own log, beside other voters. These may need it for a
    /// majority, so the group is only vacated, and the mistake can be undone. A vacated group stays vacated.
    ///
    /// # Errors
    /// As for [`vacate_group`](Self::vacate_group).
    pub async fn delete_group(&self, group: GroupId) -> Result<(), GroupError> {
        self.delete(group, Deletion::UnlessNeeded(self.id)).await
    }

    /// Like [`delete_group`](Self::delete_group), but always final, also for a member and for a vacated group. This is for
    /// a group that ends on all its nodes.
    ///
    /// # Errors
    /// As for [`vacate_group`](Self::vacate_group).
    pub async fn force_delete_group(&self, group: GroupId) -> Result<(), GroupError> {
        self.delete(group, Deletion::Final).await
    }

    async fn delete(&self, group: GroupId, deletion: Deletion) -> Result<(), GroupError> {
        self.with_closed(vec![group], move |tools| open::delete(tools, group, deletion)).await
    }

    /// Does blocking `work` on the files of `groups`, which must not be open, and cannot be opened meanwhile.
    pub(crate) async fn with_closed<T: Send + 'static>(
        &self,
        groups: Vec<GroupId>,
        work: impl FnOnce(&Tools) -> Result<T, GroupError> + Send + 'static,
    ) -> Result<T, GroupError> {
        let node = self.clone();
        // A task of the node's runtime, for the same reason as in `create_group`.
        let working = self.runtime.spawn(async move {
            let mut reserved = Vec::new();
            for group in groups {
                reserved.push(node.queue.ask(|reserved| Control::Reserve { group, reserved }).await??);
            }
            // All reservations come with the same tools.
            let work = move || reserved.first().map_or(Err(GroupError::ShuttingDown), |(tools, _)| work(tools));
            match node.runtime.spawn_blocking(work).await {
                Ok(Err(GroupError::Start(StartError::Died))) => Err(GroupError::ShuttingDown),
                Ok(outcome) => outcome,
                Err(error) if error.is_panic() => Err(StartError::Restore("it panicked".into()).into()),
                Err(_) => Err(GroupError::ShuttingDown),
            }
        });
        working.await.unwrap_or(Err(GroupError::ShuttingDown))
    }

    /// Asks the node to stop, with all its groups. It first hands over the groups that it leads.
    pub fn shutdown(&self) {
        // An error means that the loop has ended already.
        let _ = self.queue.0.send(Asked::Node(Control::Shutdown));
    }

    /// Waits until the node has stopped and its threads and [tasks](Self::spawn) are gone.
    ///
    /// # Errors
    /// What made it stop, if nobody asked for it.
    pub async fn stopped(&self) -> Result<(), Arc<Fatal>> {
        let end = wait_for_end(self.stopped.clone()).await;
        self.tasks.close();
        self.tasks.wait().await;
        self.groups.clear();
        end
    }

    /// Runs a task on the calling Tokio runtime, and cancels it when the node has stopped.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_until(wait_for_end(self.stopped.clone()), task);
    }

    pub(crate) fn spawn_until(
        &self,
        end: impl Future + Send + 'static,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.tasks.spawn(async move {
            tokio::select! {
                biased;
                _ = end => {}
                () = task => {}
            }
        });
    }
}
