//! The library's handle for a disaster recovery.

use std::fmt;

use parking_lot::Mutex;
use raft_core::Status;
use raft_node_api::StateMachine;
#[cfg(doc)]
use raft_storage::StorageError;

use super::builder::{Builder, blocking};
use super::recover::StoppedNode;
use super::renumber::Renumbering;
use super::shortfall::Shortfall;
use crate::base::error::StartError;
use crate::base::raise::Raise;

/// A stopped node that can continue alone. Its data directory is locked, and its state machine is kept, meanwhile. Made by
/// [`Builder::survivor`].
pub struct Survivor {
    status: Status,
    is_alone: bool,
    shortfall: Option<Shortfall>,
    /// Owns the node, and hides the type of its state machine. The lock only makes the survivor `Sync`.
    recover: Mutex<Box<dyn FnOnce() -> Result<(), StartError> + Send>>,
}

impl Survivor {
    /// The status that the node would have if it were started now. Entries after the applied index may have been
    /// committed or not: nobody can tell.
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Whether the node is the only voter already, and has no [`shortfall`](Self::shortfall). Then it can simply be started.
    pub fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// What the files lack, if they show that the node had written more than its log has. A copy that was taken while
    /// the node ran is like that. A recovery goes on with what is there.
    pub fn shortfall(&self) -> Option<Shortfall> {
        self.shortfall
    }

    /// Makes this node the only voter. This cannot be undone.
    ///
    /// First the builder's peers and the members are asked, with its certificate and network settings, unless the
    /// recovery is [forced](Builder::force). That blocks the calling thread: for 2 s if a node does not answer, and up to
    /// ten election timeouts more while the others may elect a leader. A node that is silent counts as lost, and
    /// one that refuses the handshake does not.
    ///
    /// When the node is started the next time, it leads, and its whole log counts as committed. Then others can be
    /// added. Its term and its index come from the clock, and are above those of the others and of earlier recoveries.
    ///
    /// To raise the index, the state machine is given the whole log, and is then restored from a snapshot of itself. So
    /// the index stays, with a warning, if the machine has no snapshots, or takes its index from their data and not from
    /// the `meta` of [`restore`](StateMachine::restore).
    ///
    /// **What only the others had is lost**, acknowledged or not: see [`raft_core::Raft::recover_alone`]. The node gets a
    /// new founding id, so it takes nothing from the others any more. Those that find it at a member's address end with
    /// [`Fatal::RecoveredElsewhere`](crate::Fatal::RecoveredElsewhere), even if they are a majority.
    ///
    /// # Errors
    /// [`StartError::Conflict`] if the cluster has a leader, another member has been recovered, a node's log is
    /// more up to date than this one's, or a node cannot be asked: nothing was changed.
    /// After [`StartError::Storage`] it is not known whether the write has taken effect: make another [`Survivor`], and
    /// look. After [`StartError::RecoveryFailed`] or a crash, the next start finishes the recovery if the node has become
    /// the only voter.
    pub fn recover(self) -> Result<(), StartError> {
        self.recover.into_inner()()
    }

    /// Like [`recover`](Self::recover), on a thread for blocking work. The recovery goes on if the future is dropped.
    ///
    /// # Errors
    /// As there.
    pub async fn recover_async(self) -> Result<(), StartError> {
        blocking(|| self.recover()).await
    }
}

impl fmt::Debug for Survivor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Survivor").field("status", &self.status).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Builder<M> {
    /// Looks at what the node has on its disk, instead of starting it, to make it the only voter of its cluster.
    ///
    /// This is for when a majority of the voters is lost for good. Needs the identity, the data directory, and all
    /// other settings with which the node is started. Without a certificate, the [recovery](Survivor::recover) cannot ask
    /// the other nodes, and must be [forced](Self::force).
    ///
    /// The state machine is restored from a snapshot if a start would do that. It is also restored from a snapshot that
    /// was received completely and ends beyond the log, since there is no leader to send it again. As at a start,
    /// damaged snapshots are removed if they are not needed. One whose header is damaged is renamed, logged, and done
    /// without. Nothing else changes.
    ///
    /// # Errors
    /// The node runs ([`StorageError::InUse`]), or could not be started with what is there, for another reason than
    /// a [`Shortfall`].
    /// [`StartError::Snapshot`] if a snapshot with entries that the node lacks cannot be read to its end: mend that, or
    /// move it away to do without it.
    pub fn survivor(mut self) -> Result<Survivor, StartError> {
        let surveyor = self.node.surveyor()?;
        let node = StoppedNode::open(&mut self.node, self.machine, Renumbering::BySnapshot)?;
        Ok(Survivor {
            status: node.status().clone(),
            is_alone: node.is_alone(),
            shortfall: node.shortfall(),
            recover: Mutex::new(Box::new(move || {
                if let Some(surveyor) = surveyor {
                    surveyor.check_recovery(node.status(), node.cluster_id())?;
                }
                node.recover(&[], Raise::as_of_now()).map(drop)
            })),
        })
    }

    /// Like [`survivor`](Self::survivor), on a thread for blocking work.
    ///
    /// # Errors
    /// As there.
    pub async fn survivor_async(self) -> Result<Survivor, StartError> {
        blocking(|| self.survivor()).await
    }
}
