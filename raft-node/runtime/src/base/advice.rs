//! The steps that messages advise. The program that starts a node says what its own commands for them are.

use std::collections::BTreeMap;
use std::fmt::Display;

use raft_core::{LogIndex, NodeId};

/// The words in which a node's messages tell an operator what to do. The defaults name the calls of this crate.
///
/// Commands stand between backticks. A message has the form `cause; remedy`, and about 200 characters at most.
pub trait Advice: Sync {
    /// What the operator calls the node `id`.
    fn name(&self, id: NodeId) -> String {
        format!("node {id}")
    }

    /// Whether ids are long hashes, which the operator's tools take in hexadecimal. The status page then shows them so.
    fn has_hashed_ids(&self) -> bool {
        false
    }

    /// How to add a node that runs. `id` is its id, or a placeholder.
    fn add_member(&self, _id: &dyn Display) -> String {
        "`Raft::add_voter`".to_owned()
    }

    /// Whether a node that is removed and added again keeps its id. If so, an empty node that waits to be added need not
    /// be started anew for that.
    fn keeps_ids(&self) -> bool {
        true
    }

    /// How a node that is no member becomes one, without what it has on its disk.
    ///
    /// The directory is never to be emptied: it may hold the last copy of some writes.
    fn join(&self, id: NodeId) -> String {
        format!("move its data directory aside, start with `join(true)`, then {}", self.add_member(&id))
    }

    /// How to remove a member.
    fn remove_member(&self, _id: NodeId) -> String {
        "remove it with `Raft::change_membership`".to_owned()
    }

    /// How a member gets another data directory.
    fn replace(&self, id: NodeId) -> String {
        format!("{}, {}", self.remove_member(id), self.join(id))
    }

    /// How a node that waits to be added takes the place of the member with its `id`.
    fn take_over(&self, id: NodeId) -> String {
        format!("{}, then {}", self.remove_member(id), self.add_member(&id))
    }

    /// A sentence on what to do if the member `id`, which does not answer, has lost its disk.
    fn if_disk_is_lost(&self, id: NodeId) -> String {
        format!("If its disk is lost: {}.", self.replace(id))
    }

    /// How a member whose data directory is empty gets the cluster's data.
    fn fill_empty(&self, id: NodeId) -> String {
        self.replace(id)
    }

    /// How the operator asks for a new cluster.
    fn ask_for_cluster(&self) -> &'static str {
        "put a file NEW_CLUSTER into its data directory, and restart this node"
    }

    /// Why a node that is to join a cluster waits, and how to go on.
    fn awaits_cluster(&self, id: NodeId) -> String {
        format!("it belongs to no cluster yet; add it with {}", self.add_member(&id))
    }

    /// How one node goes on without the others.
    fn recover(&self) -> &'static str {
        "`Builder::survivor`"
    }

    /// How a recovery or a restore goes ahead although other nodes cannot be asked.
    fn assume_lost(&self) -> &'static str {
        "call `force(true)` on the builder"
    }

    /// How a node is started whose recovery was refused.
    fn start_unrecovered(&self) -> &'static str {
        "start this node as it is"
    }

    /// How the members' data are compared.
    fn verify(&self) -> &'static str {
        "`Raft::checks`"
    }

    /// A sentence on how to renew the certificate of the node `id`.
    fn renew_certificate(&self, _id: NodeId) -> String {
        "Have its CA issue a new one, and pass that to `renewed_tls`.".to_owned()
    }

    /// The same for the certificate of a further port, at which the program serves clients.
    fn renew_port_certificate(&self, id: NodeId) -> String {
        self.renew_certificate(id)
    }
}

impl dyn Advice + '_ {
    /// Why an empty initial member waits for the `missing` ones, and how to go on.
    pub(crate) fn awaits_founders(&self, missing: &[NodeId], addresses: &BTreeMap<NodeId, String>) -> String {
        let named = |id: &NodeId| match addresses.get(id) {
            Some(address) => format!("{} at {}", self.name(*id), raft_net::harmless(address)),
            None => self.name(*id),
        };
        format!(
            "it is empty (disk not mounted?), and waits for {}; to bootstrap without them, {}",
            missing.iter().map(named).collect::<Vec<_>>().join(", "),
            self.ask_for_cluster()
        )
    }

    /// Why the lone initial member `id` does not bootstrap after a call from `peer`, and how to go on.
    pub fn is_sought(&self, id: NodeId, peer: NodeId) -> String {
        format!(
            "it is empty (disk not mounted?), but the cluster of {} has a member here; if the disk is lost: {}",
            self.name(peer),
            self.replace(id)
        )
    }
}

/// Whether a node without a quorum, whose log ends at `last`, is told of disaster recovery. The first node of a new cluster
/// has at most the snapshot that it was given, and only waits for the others to start.
pub fn has_data_to_recover(last: LogIndex) -> bool {
    last > LogIndex(1)
}

impl std::fmt::Debug for dyn Advice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Advice")
    }
}

/// The advice of a node that a builder of this crate has started.
struct ForLibrary;

impl Advice for ForLibrary {}

impl Default for &'static dyn Advice {
    fn default() -> Self {
        &ForLibrary
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_disk_is_replaced_with_one_call_to_remove_and_another_to_add() {
        assert_eq!(
            ForLibrary.replace(NodeId(2)),
            "remove it with `Raft::change_membership`, move its data directory aside, start with `join(true)`, then \
             `Raft::add_voter`"
        );
    }
}
