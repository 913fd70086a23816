//! The calls that the messages of a [`Replica`](crate::Replica) advise.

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
