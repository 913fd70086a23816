//! What a node's handles see of its lifecycle.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::NodeId;
use raft_net::CloseCode;

/// Why a peer refuses this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refusal {
    /// What is wrong with this node.
    pub code: CloseCode,
    /// The peer's explanation, for people: a few hundred printable ASCII characters at most.
    pub reason: String,
}

/// Which nodes refuse this one, and why. See [`Raft::standing`](crate::Raft::standing).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Standing {
    /// The peers that refuse this node. A peer stays here until it lets this node in.
    pub refusals: BTreeMap<NodeId, Refusal>,
    /// The first peer since the start that knew this node with another data directory, if there was one.
    ///
    /// This node then takes no part in groups that it should have founded and of which its disk has nothing:
    ///
    /// - in groups that are open at that moment, until the node is started again;
    /// - in groups that are opened later, if one of the peers that said so has not let it in by then.
    ///
    /// Remove the node from these groups, move its data directory aside, and start it to join them.
    pub barred: Option<(NodeId, Refusal)>,
    /// For a founder with an empty disk: a peer at whose address a cluster runs that does not admit this node. For a lone
    /// founder: a node whose cluster has a member at this node's address.
    ///
    /// This node then begins no cluster. That lasts until it is started again, or gets another answer from that peer.
    pub kept_out_by: Option<NodeId>,
    /// For a founder without any data: the other founders that have not answered yet. This node begins no cluster
    /// without their answers.
    pub awaited: BTreeSet<NodeId>,
    /// Whether this node is a lone founder without any data that still listens for members of a former cluster.
    pub is_listening: bool,
    /// Whether groups wait for the [home group](crate::NodeBuilder::home_group) to give this node its founding id.
    pub awaits_home: bool,
}
