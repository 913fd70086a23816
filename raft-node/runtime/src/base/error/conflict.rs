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
                "{other} leads this cluster, so nothing was changed. A recovery is for a cluster that has lost its \
                 majority: {}, or stop all other members first",
                advice.start_unrecovered()
            ),
            ConflictKind::GoesOn => format!(
                "{other} has been recovered or restored already, and goes on in place of this cluster, so nothing was \
                 changed. Add this node to that cluster with an empty data directory, or stop that cluster first"
            ),
            ConflictKind::HasMore(index) => format!(
                "{other} has entries that this node lacks, up to entry {index}, so nothing was changed. Stop that \
                 node, and recover it instead. If you recover this node while that one is stopped, those writes are lost"
            ),
            ConflictKind::LeadsOriginal => format!(
                "{other} leads a cluster that has or had a member at this node's address, so nothing was restored: \
                 clients would reach both clusters. To go back to the backup, stop all members first. To give this node \
                 the cluster's data, {}. For a drill, give the node an address of its own",
                advice.fill_empty(own)
            ),
            ConflictKind::HasOriginal => format!(
                "{other} has data of a cluster that has or had a member at this node's address, so nothing was restored: \
                 they may be newer than the backup. To keep them, recover that node with {}. To go back to the backup, \
                 stop all members first",
                advice.recover()
            ),
            ConflictKind::Refuses => format!(
                "{other} is alive and may have newer data, but has not told its status ({why}), so nothing was changed. \
                 Fix the certificates or the secret, or stop that node. If it is no member of this cluster, {}",
                advice.assume_lost()
            ),
            ConflictKind::CannotAsk => format!(
                "this node cannot ask whether the other members are alive ({why}), so nothing was changed. Fix that, or \
                 make sure that they are stopped, and {}",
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
