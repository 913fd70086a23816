//! The commands that messages advise. They depend on the way in which the node was started.

use raft_core::NodeId;

/// How a node was started, and so how its cluster is managed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartedAs {
    /// By a builder of this crate.
    #[default]
    Library,
    /// As a `Replica`.
    Replica,
    /// By `raft-node serve`.
    Program,
    /// In place of etcd.
    Etcd,
}

impl StartedAs {
    /// How to add a node that runs. `id` is its id, or a placeholder.
    pub fn add_member(self, id: impl std::fmt::Display) -> String {
        match self {
            StartedAs::Library => "`Raft::change_membership`".to_owned(),
            StartedAs::Replica => "`Replica::add_voter`".to_owned(),
            StartedAs::Program => format!("`raft-node member add {id} ADDRESS`"),
            StartedAs::Etcd => "`etcdctl member add`".to_owned(),
        }
    }

    /// How a node that is no member becomes one, without what it has on its disk.
    ///
    /// The directory is never to be emptied: it may hold the last copy of some writes.
    pub fn join(self, id: NodeId) -> String {
        let start = match self {
            StartedAs::Library | StartedAs::Replica => "`join(true)`",
            StartedAs::Program => "--join",
            StartedAs::Etcd => {
                return "move its data directory aside, run `etcdctl member add`, and start it with the flags that \
                        this prints"
                    .to_owned();
            }
        };
        format!("move its data directory aside, start it with {start}, then {}", self.add_member(id))
    }

    /// How the operator asks for a new cluster.
    pub fn ask_for_cluster(self) -> &'static str {
        match self {
            StartedAs::Library | StartedAs::Replica => "put a file NEW_CLUSTER into its data directory",
            StartedAs::Program => "run `raft-node new-cluster --config FILE`",
            StartedAs::Etcd => "run `raft-node new-cluster --data-dir DIR`",
        }
    }

    /// Why a node that is to join a cluster waits, and how to go on.
    pub fn awaits_cluster(self, id: NodeId) -> String {
        let add = format!("it belongs to no cluster yet: {}", self.add_member(id));
        // Only for `serve` is joining the default.
        if self != StartedAs::Program {
            return add;
        }
        format!(
            "{add} adds it to one (or is its disk not mounted?). To begin a new cluster with its `[peers]`, {} for each \
             of them, and restart them",
            self.ask_for_cluster()
        )
    }

    /// Why an empty founder waits for the `missing` founders, and how to go on.
    pub(crate) fn awaits_founders(self, missing: &[NodeId]) -> String {
        let name =
            |id: &NodeId| if self == StartedAs::Etcd { format!("member {:x}", id.0) } else { format!("node {id}") };
        format!(
            "it has no data, and begins no cluster until all founders have answered (is its disk mounted?). It waits for {}. \
             To begin a new cluster without that answer, {}, and restart this node",
            missing.iter().map(name).collect::<Vec<_>>().join(", "),
            self.ask_for_cluster()
        )
    }

    /// Why the lone founder `id` begins no cluster after a call from `peer`, and how to go on.
    pub fn is_sought(self, id: NodeId, peer: NodeId) -> String {
        let peer = if self == StartedAs::Etcd { format!("member {:x}", peer.0) } else { format!("node {peer}") };
        format!(
            "it has no data, and begins no cluster, because the cluster of {peer} has a member at its address (is its disk \
             mounted?). To return to that cluster: {}. To begin a new one, stop that cluster and restart this node",
            self.replace(id)
        )
    }

    /// How to remove a member.
    pub fn remove_member(self, id: NodeId) -> String {
        match self {
            StartedAs::Library => "remove it with `Raft::change_membership`".to_owned(),
            StartedAs::Replica => "`Replica::remove_member`".to_owned(),
            StartedAs::Program => format!("`raft-node member remove {id}`"),
            StartedAs::Etcd => format!("`etcdctl member remove {:x}`", id.0),
        }
    }

    /// How a member gets another data directory.
    pub fn replace(self, id: NodeId) -> String {
        format!("{}, {}", self.remove_member(id), self.join(id))
    }

    /// How one node goes on without the others.
    pub fn recover(self) -> &'static str {
        match self {
            StartedAs::Library => "`Builder::survivor`",
            StartedAs::Replica => "`ReplicaBuilder::survivor`",
            StartedAs::Program => "`raft-node recover`",
            StartedAs::Etcd => "`--force-new-cluster`",
        }
    }

    /// How the members' data are compared.
    pub fn verify(self) -> &'static str {
        match self {
            StartedAs::Library => "`Raft::checks`",
            StartedAs::Replica => "`Replica::verify`",
            StartedAs::Program => "`raft-node verify`",
            StartedAs::Etcd => "`etcdctl endpoint hashkv --cluster`",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_only_the_commands_of_its_own_way_and_never_an_emptied_directory() {
        let ways = [
            (StartedAs::Library, "Raft::"),
            (StartedAs::Replica, "Replica::"),
            (StartedAs::Program, "raft-node "),
            (StartedAs::Etcd, "etcdctl "),
        ];
        for (way, _) in ways {
            let all =
                [way.replace(NodeId(26)), way.add_member(26), way.recover().into(), way.verify().into()].join(" ");
            for (other, word) in ways {
                assert_eq!(all.contains(word), other == way, "{all}");
            }
            assert!(all.contains("move its data directory aside") && !all.contains("empty"), "{all}");
        }
        assert_eq!(StartedAs::Etcd.remove_member(NodeId(26)), "`etcdctl member remove 1a`");
    }
}
