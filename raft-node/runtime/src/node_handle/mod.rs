//! A node with any number of groups, which come and go at run time.

pub(crate) mod group_options;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use raft_core::{GroupId, NodeId};
use raft_node_api::StateMachine;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::sync::{Semaphore, oneshot, watch};

use self::group_options::GroupOptions;
use crate::base::error::{Fatal, GroupError, StartError};
use crate::base::metrics::Metrics;
use crate::base::request::{Stopped, wait_for_end};
use crate::event_loop::control::{Asked, Control, GroupStatus};
use crate::event_loop::open::{self, Plan};
use crate::handle::Raft;

/// A running node to which groups can be added. Clones share it; it runs until [`shutdown`](Self::shutdown) is called or something fatal happens,
/// whether handles are left or not.
///
/// Its groups share one log (writes of all groups that come at the same time cost one sync), one connection to each other node, one timer, and the threads of
/// the node. Each has its own state machine, members, leader and snapshots.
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
    pub(crate) home: Option<Raft>,
    pub(crate) requests: UnboundedSender<Asked>,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) metrics: Metrics,
    pub(crate) stopped: watch::Receiver<Stopped>,
    pub(crate) runtime: Handle,
    pub(crate) configured: Arc<BTreeMap<NodeId, String>>,
    /// Limits how many groups are opened at a time: each occupies one of the runtime's blocking threads, which other
    /// tasks need, too.
    pub(crate) opening: Arc<Semaphore>,
}

impl Node {
    /// Id of this node.
    pub fn id(&self) -> NodeId {
        self.id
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
        let (tools, reservation) = self.ask(|reserved| Control::Reserve { group, reserved }).await??;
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
        self.ask(|installed| Control::Install { opened: Box::new(opened), installed }).await??;
        Ok(raft)
    }

    /// The handle of a group that is open.
    ///
    /// # Errors
    /// [`GroupError::Unknown`] or [`GroupError::ShuttingDown`].
    pub async fn group(&self, group: GroupId) -> Result<Raft, GroupError> {
        self.ask(|found| Control::Find { group, found }).await?.ok_or(GroupError::Unknown { group })
    }

    /// The groups that are open, in the order of their ids.
    ///
    /// # Errors
    /// Only [`GroupError::ShuttingDown`].
    pub async fn groups(&self) -> Result<Vec<GroupStatus>, GroupError> {
        self.ask(Control::List).await
    }

    /// The groups on the disk, open or not. After a restart, these have to be opened again.
    ///
    /// # Errors
    /// Only [`GroupError::ShuttingDown`].
    pub async fn stored_groups(&self) -> Result<Vec<GroupId>, GroupError> {
        self.ask(Control::Stored).await
    }

    /// Bytes of memory that the newest entries of all groups take now; approximate. See
    /// [`NodeBuilder::max_cached_bytes`](crate::NodeBuilder::max_cached_bytes).
    ///
    /// # Errors
    /// Only [`GroupError::ShuttingDown`].
    pub async fn cached_bytes(&self) -> Result<usize, GroupError> {
        self.ask(Control::CachedBytes).await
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

    /// Deletes the log and the snapshots of a group that is not open from this node's disk.
    ///
    /// Files that the state machine keeps elsewhere are left to the caller.
    ///
    /// **This is final.** The node forgets its vote and its acknowledgements in the group, as if its disk had been
    /// lost. So a group with this id can never be opened on this node again: one that is to begin anew, or to move back
    /// here, needs another id. Remove the node from the group's members first ([`Raft::change_membership`]); otherwise
    /// it counts as a member that is down for ever.
    ///
    /// Once this future has been polled, the node itself does the work. After a crash or an error, call this again to
    /// finish the deletion.
    ///
    /// # Errors
    /// [`GroupError::Exists`] if the group is open, or has not quite ended yet: wait for its end ([`Raft::stopped`]).
    /// [`GroupError::Unknown`] if there is nothing of it on the disk.
    pub async fn delete_group(&self, group: GroupId) -> Result<(), GroupError> {
        let node = self.clone();
        let deleting = self.runtime.spawn(async move {
            let (tools, reservation) = node.ask(|reserved| Control::Reserve { group, reserved }).await??;
            let deleting = node.runtime.spawn_blocking(move || open::delete(&tools, &reservation));
            deleting.await.unwrap_or(Err(GroupError::ShuttingDown))
        });
        deleting.await.unwrap_or(Err(GroupError::ShuttingDown))
    }

    /// Asks the node to stop, with all its groups. It first hands over the groups that it leads.
    pub fn shutdown(&self) {
        // An error means that the loop has ended already.
        let _ = self.requests.send(Asked::Node(Control::Shutdown));
    }

    /// Waits until the node has stopped and its threads are gone.
    ///
    /// # Errors
    /// What made it stop, if nobody asked for it.
    pub async fn stopped(&self) -> Result<(), Arc<Fatal>> {
        wait_for_end(self.stopped.clone()).await
    }

    async fn ask<R>(&self, question: impl FnOnce(oneshot::Sender<R>) -> Control) -> Result<R, GroupError> {
        let (sender, answer) = oneshot::channel();
        if let Err(mpsc::error::SendError(asked)) = self.requests.send(Asked::Node(question(sender))) {
            asked.refuse();
        }
        answer.await.map_err(|_| GroupError::ShuttingDown)
    }
}
