//! What can be wrong with a shard, and what an operator does about it.

use std::fmt;

use raft_core::{LogIndex, NodeId};
use serde::{Deserialize, Serialize};

use crate::node_list::list;

/// Why a copy has failed, for the ports without a login. It has no room for an application's text, which may quote data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// The application has panicked at this index.
    Panic(LogIndex),
    /// The application cannot decode the command at this index.
    UnknownCommand(LogIndex),
    /// The copy has stopped for another reason, and had applied this index.
    Stopped(LogIndex),
    /// The copy cannot be opened.
    CannotOpen,
    /// The node's disk should have the copy, and does not.
    Missing,
    /// A recovery has set the copy aside, and has not reached the map.
    SetAside,
}

impl fmt::Display for FailureKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FailureKind::Panic(index) => write!(f, "the command at index {index} has panicked"),
            FailureKind::UnknownCommand(index) => write!(f, "the command at index {index} cannot be decoded"),
            FailureKind::Stopped(index) => write!(f, "its copy has failed after index {index}"),
            FailureKind::CannotOpen => f.write_str("its copy cannot be opened"),
            FailureKind::Missing => f.write_str("its copy is missing, because the disk was reverted"),
            FailureKind::SetAside => f.write_str("an interrupted recovery has set its copy aside"),
        }
    }
}

/// What a node has found to be wrong with a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Trouble {
    /// All voters of the shard have lost their copies.
    NoCopies,
    /// No majority of the shard's voters runs and is in touch with the node.
    NoMajority {
        /// The voters that it is not in touch with, or whose copies have failed or are lost.
        missing: Vec<NodeId>,
    },
    /// The node gets no map from the home group. It keeps its copy closed if it has had none since its start. Otherwise
    /// it was removed, or other nodes have a newer map, and the copy runs unless they know it to be superseded.
    NoMap,
    /// The node's copy has known no leader for several election timeouts.
    NoLeader,
    /// The node's copy has stopped, or cannot be opened, for this reason. The reason may quote the application's data.
    Failed(String),
    /// The node's copy runs, but one of its snapshots is damaged.
    DamagedSnapshot(String),
    /// The shard serves, with fewer voters than it should have.
    TooFewCopies {
        /// The voters whose copies run, and that the node is in touch with, itself included.
        running: usize,
        /// The copies that the map asks for.
        wanted: usize,
    },
    /// The shard waits for a new copy, whose node runs a program that lacks the version or the agreed time that it requires.
    OlderProgram {
        /// The node that is to get the copy.
        node: NodeId,
    },
    /// The shard's voters are not those that the map asks for. That has lasted long, or a new voter is out of touch.
    StuckMove {
        /// The nodes that the map asks for.
        wanted: Vec<NodeId>,
    },
    /// The node keeps a copy of a shard that the map does not have.
    Unlisted,
    /// The node keeps a copy from before the shard was recovered.
    SetAside,
}

impl Trouble {
    /// All values of [`kind`](Self::kind), the worst first.
    #[doc(hidden)]
    pub const KINDS: [&str; 11] = [
        "no_copies",
        "no_majority",
        "no_map",
        "no_leader",
        "failed",
        "damaged_snapshot",
        "too_few_copies",
        "older_program",
        "stuck_move",
        "unlisted",
        "set_aside",
    ];

    /// The place of its kind in [`KINDS`](Self::KINDS).
    #[doc(hidden)]
    pub fn rank(&self) -> usize {
        match self {
            Trouble::NoCopies => 0,
            Trouble::NoMajority { .. } => 1,
            Trouble::NoMap => 2,
            Trouble::NoLeader => 3,
            Trouble::Failed(_) => 4,
            Trouble::DamagedSnapshot(_) => 5,
            Trouble::TooFewCopies { .. } => 6,
            Trouble::OlderProgram { .. } => 7,
            Trouble::StuckMove { .. } => 8,
            Trouble::Unlisted => 9,
            Trouble::SetAside => 10,
        }
    }

    /// Its name in the metrics, such as `no_leader`.
    pub fn kind(&self) -> &'static str {
        Self::KINDS[self.rank()]
    }

    /// Whether the shard takes no commands, as far as this node can tell.
    pub fn is_outage(&self) -> bool {
        matches!(self, Trouble::NoCopies | Trouble::NoMajority { .. } | Trouble::NoLeader)
    }

    /// Whether it concerns the node's own copy. Other nodes do not list such a trouble.
    #[doc(hidden)]
    pub fn is_local(&self) -> bool {
        !matches!(
            self,
            Trouble::NoCopies
                | Trouble::NoMajority { .. }
                | Trouble::TooFewCopies { .. }
                | Trouble::OlderProgram { .. }
                | Trouble::StuckMove { .. }
        )
    }

    /// What an operator can do. Commands stand between backticks.
    pub fn remedy(&self) -> &'static str {
        match self {
            Trouble::NoCopies => {
                "Run `raft-node shards restore-shard` with a backup, or `raft-node shards begin-empty` without. A copy \
                 that was set aside may be newer: `raft-node shards recover --from-older-copy`."
            }
            Trouble::NoMajority { .. } => {
                "Start those nodes, or check the network. Only if their copies are lost, run `raft-node shards recover`, \
                 or `raft-node shards restore-shard` if none is left."
            }
            Trouble::NoMap => {
                "Start a majority of all nodes, or stop this one if it was removed. After quorum loss, \
                 `raft-node shards backup --local` saves its copies."
            }
            Trouble::NoLeader => "See the troubles that the nodes with its other copies list.",
            Trouble::DamagedSnapshot(_) => {
                "Check the disk, and run `raft-node shards repair` for this node, or `raft-node shards move` if the shard \
                 has no quorum without it."
            }
            Trouble::Failed(_) => {
                "Fix the cause. Then run `raft-node shards repair` for this node, or restart it if the shard has no \
                 quorum without it."
            }
            Trouble::TooFewCopies { .. } => {
                "Start the nodes that are down, and see the troubles that the others list. For a lost node, run \
                 `raft-node shards replace-node`."
            }
            Trouble::OlderProgram { .. } => {
                "Upgrade that node's program, or run `raft-node shards drain` for that node."
            }
            Trouble::StuckMove { .. } => {
                "Check that these nodes run and have free space, or choose another with `raft-node shards move`."
            }
            Trouble::Unlisted => {
                "`raft-node shards recover` for this node enters the copy into the map, and `raft-node shards delete` deletes \
                 the shard."
            }
            Trouble::SetAside => {
                "It may hold commands that the recovery has lost. `raft-node shards discard-older-copies` for this node \
                 deletes it."
            }
        }
    }
}

/// Completes a sentence that begins with the name of the shard.
impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trouble::NoCopies => f.write_str("has lost all its copies"),
            Trouble::NoMap => f.write_str("has a copy at this node, which gets no map from the home group"),
            Trouble::NoMajority { missing } => write!(f, "has no majority without the nodes {}", list(missing)),
            Trouble::NoLeader => f.write_str("has no leader"),
            Trouble::Failed(why) => write!(f, "has stopped at this node: {why}"),
            Trouble::DamagedSnapshot(why) => write!(f, "has a damaged snapshot at this node: {why}"),
            Trouble::TooFewCopies { running, wanted } => write!(f, "has only {running} of its {wanted} copies"),
            Trouble::OlderProgram { node } => write!(f, "cannot move to node {node}, whose program is too old for it"),
            Trouble::StuckMove { wanted } => write!(f, "does not finish its move to the nodes {}", list(wanted)),
            Trouble::Unlisted => f.write_str("is unknown to the map, but this node has a copy"),
            Trouble::SetAside => f.write_str("has a copy at this node from before its recovery"),
        }
    }
}
