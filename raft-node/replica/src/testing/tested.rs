//! The kinds of node that a [`TestCluster`](super::TestCluster) can run.

use futures_util::future::BoxFuture;
use raft_node_runtime::{NodeSettings, StartError};

use crate::settings::ReplicaSettings;
use crate::{Replica, ReplicaBuilder, Replicated};

/// What a [`TestCluster`](super::TestCluster) tests: an application, whose nodes are [`Replica`]s, or `Shards` of one.
///
/// Only the cluster calls the methods.
pub trait Tested: Sized + 'static {
    /// The handle of a node.
    type Node: Clone + Send + Sync;
    /// The builder of a node.
    type Builder: Send;
    /// The user's application.
    type App: Replicated;
    /// The application of the group that has all nodes.
    type Home: Replicated;

    /// The settings in a builder.
    #[doc(hidden)]
    fn settings(builder: &mut Self::Builder) -> (&mut NodeSettings, &mut ReplicaSettings<Self::App>);

    /// Starts the node that `builder` describes. If it `repairs`, as [`Replica::start_with_repair`] does.
    fn start(
        builder: &(dyn Fn() -> Self::Builder + Sync),
        repairs: bool,
    ) -> BoxFuture<'_, Result<Self::Node, StartError>>;

    /// The node's replica in the group that has all nodes.
    fn home(node: &Self::Node) -> Replica<Self::Home>;

    /// The replicas that are open beside that one.
    fn copies(node: &Self::Node) -> Vec<Replica<Self::App>>;
}

/// The builder of a node in a [`TestCluster`](super::TestCluster): a [`ReplicaBuilder`] or a `ShardsBuilder`.
pub trait TestBuilder {
    /// What its node runs.
    type Tested: Tested;

    /// The builder itself.
    fn into_builder(self) -> <Self::Tested as Tested>::Builder;
}

impl<A: Replicated> Tested for A {
    type Node = Replica<A>;
    type Builder = ReplicaBuilder<A>;
    type App = A;
    type Home = A;

    fn settings(builder: &mut ReplicaBuilder<A>) -> (&mut NodeSettings, &mut ReplicaSettings<A>) {
        (&mut builder.node, &mut builder.replica)
    }

    fn start(
        builder: &(dyn Fn() -> ReplicaBuilder<A> + Sync),
        repairs: bool,
    ) -> BoxFuture<'_, Result<Replica<A>, StartError>> {
        if repairs { Box::pin(Replica::start_with_repair(builder)) } else { Box::pin(builder().start()) }
    }

    fn home(node: &Replica<A>) -> Replica<A> {
        node.clone()
    }

    fn copies(_: &Replica<A>) -> Vec<Replica<A>> {
        Vec::new()
    }
}

impl<A: Replicated> TestBuilder for ReplicaBuilder<A> {
    type Tested = A;

    fn into_builder(self) -> Self {
        self
    }
}
