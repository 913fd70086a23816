//! The calls and commands that the messages of a [`Replica`](crate::Replica), and of a node with shards, advise.

use std::fmt::Display;

use raft_core::NodeId;
use raft_node_runtime::Advice;

pub(crate) struct ForReplica;

impl Advice for ForReplica {
    fn add_member(&self, _id: &dyn Display) -> String {
        "`Replica::add_voter`".to_owned()
    }

    fn remove_member(&self, _id: NodeId) -> String {
        "`Replica::remove_member`".to_owned()
    }

    fn recover(&self) -> &'static str {
        "`ReplicaBuilder::survivor`"
    }

    fn verify(&self) -> &'static str {
        "`Replica::verify`"
    }
}

pub(crate) struct ForShards;

impl Advice for ForShards {
    fn add_member(&self, _id: &dyn Display) -> String {
        "`raft-node shards add-node`".to_owned()
    }

    fn remove_member(&self, _id: NodeId) -> String {
        "`raft-node shards remove-node`".to_owned()
    }

    fn replace(&self, id: NodeId) -> String {
        format!("move its data directory aside, start it with `join(true)`, then {}", self.take_over(id))
    }

    // A removal would drain the node, for which the cluster may have too few others.
    fn take_over(&self, _id: NodeId) -> String {
        "`raft-node shards replace-node`".to_owned()
    }

    fn recover(&self) -> &'static str {
        "`raft-node shards recover` for a shard, or `ShardsBuilder::survivor_async` for the home group"
    }

    fn verify(&self) -> &'static str {
        "`raft-node shards verify`"
    }
}
