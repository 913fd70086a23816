//! Why a node, a group, a snapshot or a transfer of leadership has failed.

mod conflict;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use raft_core::driver::RequestError;
use raft_core::{ConfigError, GroupId, LogIndex, NodeId, TransferError};
use raft_net::NetError;
use raft_storage::StorageError;

pub use self::conflict::{Conflict, ConflictKind};
use super::files::damage::Damage;
use super::files::divergence::Divergence;

/// Why a node did not start. Nothing of it is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is missing.
    #[error("`{0}` must be set before the node can start")]
    Missing(&'static str),
    /// A setting cannot work. The text names it, and says why.
    #[error("{0}")]
    Setting(String),
    /// A new group was to be opened on a [`Node`](crate::Node) without peers, and its options say neither that it joins
    /// nor who the founders are. Nothing was stored.
    #[error(
        "{:#} is not on the disk, and this node has no peers\n\
         open it with `join(true)` if it runs on other nodes, or with `founders(..)` to bootstrap it",
        group.name()
    )]
    #[non_exhaustive]
    NoFounders {
        /// The group.
        group: GroupId,
    },
    /// The node's name is not valid.
    #[error("`{name}` cannot be the name of a node: it {problem}")]
    Name {
        /// The name.
        name: String,
        /// What is wrong with it.
        problem: &'static str,
    },
    /// A snapshot cannot be read, or its directory cannot be.
    #[error(transparent)]
    Snapshot(#[from] SnapshotFileError),
    /// The state machine cannot be restored from a snapshot.
    #[error("the state machine cannot be restored: {0}")]
    Restore(Box<dyn std::error::Error + Send + Sync>),
    /// The application of a `Replica` cannot be opened, or is too old for the data directory.
    #[error("{0}")]
    StateMachine(Box<dyn std::error::Error + Send + Sync>),
    /// The log's directory cannot be opened, or what is in it must not be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The network cannot be set up.
    #[error(transparent)]
    Net(#[from] NetError),
    /// Settings of the protocol, or the recovered state, contradict themselves.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The operating system refused a thread or a runtime.
    #[error("cannot start the node's threads: {0}")]
    Threads(#[from] std::io::Error),
    /// Messages with entries would be longer than what the network takes.
    #[error("messages with entries may have {needed} bytes, but `max_append_frame` of the network is {limit}")]
    FrameTooSmall {
        /// What the settings of the group ask for, in bytes.
        needed: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The messages in flight to one follower would not fit into the network's queue.
    #[error(
        "messages with entries for one follower may have {needed} bytes in all (`max_inflight_bytes` and one message more), but \
         `append_queue_bytes` of the network is {limit}"
    )]
    QueueTooSmall {
        /// What the settings of the group ask for, in bytes.
        needed: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// A backup was to be restored, but the data directory holds a node's log, or the state machine is not empty.
    #[error("{}: a node was here already\nrestore the backup into an empty directory", .0.display())]
    NotEmpty(std::path::PathBuf),
    /// A recovery or a restore is refused, because of what another node has answered.
    #[error(transparent)]
    Conflict(#[from] Conflict),
    /// A recovery has failed after it had made the node the only voter, for lack of space, say.
    #[error(
        "the node is the only voter now, but its recovery is not finished: {0}\n\
         fix the cause, then start the node or repeat the recovery"
    )]
    RecoveryFailed(Box<StartError>),
    /// A recovery has failed or was interrupted, so new entries could get the indexes of lost ones. A start finishes it,
    /// unless the node has no home group, or has a storage of the user's.
    #[error("the recovery of this node is not finished\nrepeat the recovery, and then start the node")]
    RecoveryUnfinished,
    /// Clients were to be served with a transport of the user's: they are accepted by the built-in transport only.
    #[error("with another transport the node has no clients to serve: run the client service with its handle")]
    NoClients,
    /// The node has found damage before. Replace it as if its disk was lost.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The node was stopped because its history differs from that of the others. A person has to choose between them.
    #[error(transparent)]
    Diverged(#[from] Divergence),
    /// The data directory cannot be made or used.
    #[error("cannot use {} as the data directory: {source}", dir.display())]
    #[non_exhaustive]
    DataDir {
        /// The directory.
        dir: std::path::PathBuf,
        /// What the operating system says.
        source: std::io::Error,
    },
    /// The node's thread died while starting.
    #[error("the node's thread ended while starting")]
    Died,
}

impl StartError {
    #[doc(hidden)]
    pub fn data_dir(dir: &std::path::Path, source: io::Error) -> Self {
        StartError::DataDir { dir: dir.to_owned(), source }
    }

    /// Whether the node's files cannot be trusted, so that another start is no remedy.
    pub fn is_damage(&self) -> bool {
        match self {
            StartError::Storage(error) => error.is_damage(),
            StartError::Damaged(_)
            | StartError::Config(ConfigError::Recovered(_))
            | StartError::Snapshot(SnapshotFileError::Damaged { .. }) => true,
            _ => false,
        }
    }
}

/// Why a group was not opened, not stopped, or not deleted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// The group is open on this node, or being opened, or being stopped: wait for its end ([`Raft::stopped`](crate::Raft::stopped)).
    /// Or it was to be founded from a state, and is on the disk.
    #[error("{:#} is open already, or exists where a new one is needed", group.name())]
    Exists {
        /// Id of the group.
        group: GroupId,
    },
    /// The group is not open on this node. Or it was to be deleted or recovered, and is not on the disk.
    #[error("{:#} is not open on this node", group.name())]
    Unknown {
        /// Id of the group.
        group: GroupId,
    },
    /// The [home group](crate::NodeBuilder::home_group) was to be stopped alone.
    #[error("the home group ends only with its node")]
    Home,
    /// The node is stopping, or has stopped.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The group cannot be opened or deleted. Nothing of it is left in memory, and other groups are not affected.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The group has stopped because of a failure, and not because it was asked to.
    #[error("the group has failed: {0}")]
    Failed(Arc<Fatal>),
}

/// Why a node, or one of its groups, cannot go on. It acknowledges nothing any more and stops.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Fatal {
    /// A write, a sync or a read of the log failed. What is on the disk is not known: look at the disk, then restart. It ends the node, with all its
    /// groups, since they share the log's database.
    #[error("the log's storage failed: {0}")]
    Storage(#[source] StorageError),
    /// The state machine failed. It ends the group that it belongs to; the others go on.
    #[error("the state machine failed: {0}")]
    StateMachine(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The network socket failed: the node could neither be heard nor hear anybody. It ends the node; start it again.
    #[error("the network socket has failed")]
    Network,
    /// A thread of the node ended unexpectedly (it panicked). It ends the node.
    #[error("the {0} thread is gone")]
    ThreadLost(&'static str),
    /// The log's folder, or the data directory around it, was taken away while the node ran. It ends the node. Writes of
    /// the last second may be lost here although this node has acknowledged them.
    #[error("the log in {} has been deleted, moved, replaced or unmounted while the node ran", .0.display())]
    LogGone(PathBuf),
    /// Another node contradicts an entry that is committed here, so the cluster has two histories. It ends the node,
    /// whose files may hold the only copy of acknowledged writes: keep them.
    #[error(
        "divergence: the log of node {from} conflicts with entry {index} of {:#}, which is committed here",
        group.name()
    )]
    #[non_exhaustive]
    CommittedConflict {
        /// The group.
        group: GroupId,
        /// The other node.
        from: NodeId,
        /// The entry.
        index: LogIndex,
    },
    /// A majority of the voters has applied other entries than this node. It ends the node, whose files may hold the
    /// only copy of acknowledged writes: keep them.
    #[error(
        "divergence: a majority (node {}) has applied other entries than this node up to index {index}",
        majority.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    #[non_exhaustive]
    Diverged {
        /// The voters that agree with each other.
        majority: Vec<NodeId>,
        /// The histories part at this entry, or before it.
        index: LogIndex,
    },
    /// The node at a member's address was [recovered](crate::Survivor) or restored, and goes on without the other
    /// members. It ends the node, whose files may hold the only copy of acknowledged writes: keep them.
    #[error("split brain: the node at {address} was recovered or restored without this node")]
    #[non_exhaustive]
    RecoveredElsewhere {
        /// The member's address.
        address: String,
        /// Whether this node had a leader just before, and so knows that the address is still a member's. Otherwise
        /// nothing is [on record](crate::Divergence), and the node can be started again.
        is_certain: bool,
    },
    /// This cluster was restored, but the cluster that has a member at the same address was serving first, and goes on.
    /// It ends the node, whose files may hold the only copy of acknowledged writes: keep them.
    #[error("split brain: this cluster was restored, but the cluster of node {node} was serving first")]
    #[non_exhaustive]
    OriginalGoesOn {
        /// A node of the other cluster.
        node: NodeId,
    },
}

impl Fatal {
    /// Whether the cluster has two histories, between which a person has to choose. With the built-in storage that is
    /// [on record](crate::Divergence) in the data directory.
    pub fn is_divergence(&self) -> bool {
        self.other_history().is_some()
            || matches!(self, Fatal::RecoveredElsewhere { is_certain: true, .. } | Fatal::OriginalGoesOn { .. })
    }

    /// The nodes that have another history, and the index at which that was found.
    pub(crate) fn other_history(&self) -> Option<(&[NodeId], LogIndex)> {
        match self {
            Fatal::CommittedConflict { from, index, .. } => Some((std::slice::from_ref(from), *index)),
            Fatal::Diverged { majority, index } => Some((majority, *index)),
            _ => None,
        }
    }

    /// Whether the node's log cannot be trusted, so that a restart is no remedy: replace the node as if its disk was
    /// lost. With the built-in storage that is [on record](crate::Damage) in the data directory, if that still exists.
    pub fn is_damage(&self) -> bool {
        match self {
            Fatal::Storage(error) => error.is_damage(),
            Fatal::LogGone(_) => true,
            Fatal::StateMachine(_)
            | Fatal::Network
            | Fatal::ThreadLost(_)
            | Fatal::CommittedConflict { .. }
            | Fatal::Diverged { .. }
            | Fatal::RecoveredElsewhere { .. }
            | Fatal::OriginalGoesOn { .. } => false,
        }
    }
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
    #[error("the leadership transfer to node {to} has timed out")]
    TimedOut {
        /// The node that was to take over.
        to: NodeId,
    },
    /// The node, or the group, is stopping or has stopped.
    #[error("the node is shutting down")]
    ShuttingDown,
}

/// Why there is no snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The state machine cannot be cut, or there is no directory to keep snapshots in.
    #[error("this node makes no snapshots")]
    Unsupported,
    /// The snapshot could not be made. The node goes on and tries again later.
    #[error("the snapshot could not be made: {0}")]
    Failed(String),
    /// The node is stopping, or has stopped.
    #[error("the node is shutting down")]
    ShuttingDown,
}

/// Why [`Raft::back_up`](crate::Raft::back_up) has made no backup.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The linearizable read has failed, so the node may lack acknowledged commands. Try again, or at another node.
    #[error("no quorum has confirmed that this node has all acknowledged commands: {0}")]
    Unconfirmed(RequestError),
    /// The state machine has given no state.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The file exists already, or cannot be written.
    #[error(transparent)]
    File(#[from] SnapshotFileError),
}

/// The newest format of snapshot files and backups.
pub(crate) const FORMAT: u32 = 2;

/// Why a snapshot file cannot be written, read or used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotFileError {
    /// The file is damaged, or is no snapshot. Remove it: another snapshot can be made or fetched.
    #[error("{}: not a whole snapshot: {what}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// A newer version wrote it.
    #[error("{}: format {found} of a snapshot is newer than {FORMAT}, the newest that this version knows", path.display())]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// A backup holds only the first group, and the data directory has another.
    #[error("{}: the node has {:#}, but a backup can hold only group 1", dir.display(), group.name())]
    OtherGroup {
        /// The data directory.
        dir: PathBuf,
        /// One of its other groups.
        group: GroupId,
    },
    /// The newest snapshot of a stopped node lacks commands that the node has, so a backup of it would lose them.
    #[error(
        "{}: this snapshot ends at entry {last}, but the node has later commands\n\
         start it and call `Raft::back_up`, or copy this file to lose them",
        snapshot.display()
    )]
    Stale {
        /// The file.
        snapshot: PathBuf,
        /// The last entry in it.
        last: LogIndex,
    },
    /// The file cannot be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}
