//! Lets a `TestCluster` run nodes with shards.

use raft_node_replica::testing::{Parts, TestBuilder, Tested};
use raft_node_replica::{Replica, Replicated};
use raft_node_runtime::StartError;

use crate::builder::ShardsBuilder;
use crate::handle::Shards;
use crate::map::Map;

impl<A: Replicated> Tested for Shards<A> {
    type Node = Shards<A>;
    type App = A;
    type Home = Map;

    fn replicas(node: &Shards<A>) -> Vec<Replica<A>> {
        node.local_shards().into_iter().filter_map(|shard| node.local(shard)).collect()
    }
}

impl<A: Replicated> TestBuilder for ShardsBuilder<A> {
    type Tested = Shards<A>;

    fn into_parts(self) -> Result<Parts<Shards<A>>, StartError> {
        let (home, rest) = self.split()?;
        Ok(Parts { home, finish: Box::new(|home| Box::pin(rest.start(home))) })
    }
}
