//! Lets a `TestCluster` run nodes with shards.

use futures_util::future::BoxFuture;
use raft_node_replica::groups::ReplicaSettings;
use raft_node_replica::testing::{TestBuilder, Tested};
use raft_node_replica::{Replica, Replicated};
use raft_node_runtime::{NodeSettings, StartError};

use crate::builder::ShardsBuilder;
use crate::copies::CopyState;
use crate::handle::Shards;
use crate::map::Map;

impl<A: Replicated> Tested for Shards<A> {
    type Node = Shards<A>;
    type Builder = ShardsBuilder<A>;
    type App = A;
    type Home = Map;

    fn settings(builder: &mut ShardsBuilder<A>) -> (&mut NodeSettings, &mut ReplicaSettings<A>) {
        (&mut builder.node, &mut builder.replica)
    }

    fn start(
        builder: &(dyn Fn() -> ShardsBuilder<A> + Sync),
        repairs: bool,
    ) -> BoxFuture<'_, Result<Shards<A>, StartError>> {
        if repairs { Box::pin(Shards::start_with_repair(builder)) } else { Box::pin(builder().start()) }
    }

    fn home(node: &Shards<A>) -> Replica<Map> {
        node.host.home.clone()
    }

    fn copies(node: &Shards<A>) -> Vec<Replica<A>> {
        let open = |(_, state)| if let CopyState::Open(copy) = state { Some(copy) } else { None };
        node.host.copies.all().into_iter().filter_map(open).collect()
    }
}

impl<A: Replicated> TestBuilder for ShardsBuilder<A> {
    type Tested = Shards<A>;

    fn into_builder(self) -> Self {
        self
    }
}
