//! The kinds of node that a [`TestCluster`](super::TestCluster) can run.

use futures_util::future::BoxFuture;
use raft_node_runtime::StartError;

use crate::{Replica, ReplicaBuilder, Replicated};

/// What a [`TestCluster`](super::TestCluster) tests: an application, whose nodes are [`Replica`]s, or `Shards` of one.
pub trait Tested: Sized + 'static {
    /// The handle of a node.
    type Node: Clone + Send + Sync;
    /// The user's application.
    type App: Replicated;
    /// The application of the group that has all nodes.
    #[doc(hidden)]
    type Home: Replicated;

    /// The node's replicas of the user's application.
    #[doc(hidden)]
    fn replicas(node: &Self::Node) -> Vec<Replica<Self::App>>;
}

/// The builder of a node in a [`TestCluster`](super::TestCluster): a [`ReplicaBuilder`] or a `ShardsBuilder`.
pub trait TestBuilder {
    /// What its node runs.
    type Tested: Tested;

    #[doc(hidden)]
    fn into_parts(self) -> Result<Parts<Self::Tested>, StartError>;
}

type Finish<T> =
    Box<dyn FnOnce(Replica<<T as Tested>::Home>) -> BoxFuture<'static, Result<<T as Tested>::Node, StartError>> + Send>;

/// A node before its start.
#[doc(hidden)]
pub struct Parts<T: Tested> {
    pub home: ReplicaBuilder<T::Home>,
    /// Makes the node of the home group, once that runs.
    pub finish: Finish<T>,
}

impl<A: Replicated> Tested for A {
    type Node = Replica<A>;
    type App = A;
    type Home = A;

    fn replicas(node: &Replica<A>) -> Vec<Replica<A>> {
        vec![node.clone()]
    }
}

impl<A: Replicated> TestBuilder for ReplicaBuilder<A> {
    type Tested = A;

    fn into_parts(self) -> Result<Parts<A>, StartError> {
        Ok(Parts { home: self, finish: Box::new(|replica| Box::pin(async { Ok(replica) })) })
    }
}
