//! Why a recovery or a restore is refused.

use raft_core::{LogIndex, NodeId};

use crate::base::advice::Advice;

/// Another node rules out a recovery or a restore, by its answer or because it cannot be asked. The message says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Conflict {
    kind: ConflictKind,
    node: NodeId,
    message: String,
}

/// What the other node of a [`Conflict`] has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConflictKind {
    /// It leads the cluster of the node that was to be recovered.
    Leads,
    /// It has been recovered or restored already, and goes on in place of that cluster.
    GoesOn,
    /// Its log ends at this index, and is more up to date than that of the node that was to be recovered.
    HasMore(LogIndex),
    /// It leads a cluster that has or had a member at the address of the node that was to be restored.
    LeadsOriginal,
    /// It has data of such a cluster, and does not lead it.
    HasOriginal,
    /// It is alive, and has not told its status. As a rule, one of the two nodes refuses the other's certificate.
    Refuses,
    /// Nothing: the node that was to be recovered or restored cannot call it. It lacks a valid certificate, or cannot
    /// resolve the other's host name.
    CannotAsk,
}

impl Conflict {
    /// The node `own` is refused because of the `node` at `address`. `why` is the reason for which that has told no status.
    pub(crate) fn new(
        kind: ConflictKind,
        (node, address): (NodeId, &str),
        why: &str,
        own: NodeId,
        advice: &dyn Advice,
    ) -> Self {
        let other = format!("{} at {}", advice.name(node), raft_net::harmless(address));
        let why = raft_net::harmless(why);
        let message = match kind {
            ConflictKind::Leads => format!(
                "{other} leads this cluster, so nothing was changed\n\
                 recovery is for quorum loss: {}, or stop all other members first",
                advice.start_unrecovered()
            ),
            ConflictKind::GoesOn => format!(
                "{other} has been recovered or restored already, so nothing was changed\n\
                 move this node's data aside and add the node there; only to give up that cluster, stop it first"
            ),
            ConflictKind::HasMore(index) => format!(
                "{other} has entries that this node lacks, up to entry {index}, so nothing was changed\n\
                 stop that node, and recover it instead: a recovery of this node loses those writes"
            ),
            ConflictKind::LeadsOriginal => format!(
                "nothing was restored: {other} leads a cluster with this address\n\
                 to roll back, stop all members; for a drill, use another address; to rejoin, {}",
                advice.fill_empty(own)
            ),
            ConflictKind::HasOriginal => format!(
                "{other} may have newer data than the backup, so nothing was restored\n\
                 to keep them, recover that node with {}; to roll back, stop all members",
                advice.recover()
            ),
            ConflictKind::Refuses => format!(
                "{other} is alive, but gives no status ({why}); nothing was changed\n\
                 fix that or stop that node; if it is no member, {}",
                advice.assume_lost()
            ),
            ConflictKind::CannotAsk => format!(
                "this node cannot ask the other members ({why}), so nothing was changed\n\
                 fix that, or stop them and {}",
                advice.assume_lost()
            ),
        };
        Conflict { kind, node, message }
    }

    /// What the other node has shown.
    pub fn kind(&self) -> ConflictKind {
        self.kind
    }

    /// The id of the other node.
    pub fn node(&self) -> NodeId {
        self.node
    }
}
