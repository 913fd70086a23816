//! Lets a `TestCluster` run nodes with `Groups` and without shards.
//!
//! The tests in `tests/full/groups.rs` use this file too, so it takes the crate's names from the module that declares it.

use std::marker::PhantomData;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft_node_runtime::{NodeSettings, StartError};

use super::{App, Groups, Replica, ReplicaSettings, TestBuilder, Tested};

/// Nodes whose home group runs `H`, and whose other groups run `A`.
pub(crate) struct WithGroups<H, A>(PhantomData<(H, A)>);

#[derive(Default)]
pub(crate) struct GroupsBuilder<H, A> {
    node: NodeSettings,
    replica: ReplicaSettings<A>,
    home: H,
}

pub(crate) struct GroupsNode<H, A> {
    pub(crate) home: Replica<H>,
    pub(crate) groups: Groups<A>,
    /// Those whose clocks the cluster is to set.
    pub(crate) copies: Mutex<Vec<Replica<A>>>,
}

impl<H: App, A: App> TestBuilder for GroupsBuilder<H, A> {
    type Tested = WithGroups<H, A>;

    fn into_builder(mut self) -> Self {
        self.replica.set_timeout(testkit::TIMEOUT);
        self
    }
}

impl<H: App, A: App> Tested for WithGroups<H, A> {
    type Node = Arc<GroupsNode<H, A>>;
    type Builder = GroupsBuilder<H, A>;
    type App = A;
    type Home = H;

    fn settings(builder: &mut Self::Builder) -> (&mut NodeSettings, &mut ReplicaSettings<A>) {
        (&mut builder.node, &mut builder.replica)
    }

    fn start(builder: &(dyn Fn() -> Self::Builder + Sync), _: bool) -> BoxFuture<'_, Result<Self::Node, StartError>> {
        let GroupsBuilder { node, replica, home } = builder();
        Box::pin(async {
            let (groups, home) = Groups::start(node, replica, home, |_| None, |_| Arc::new(|_| Vec::new())).await?;
            Ok(Arc::new(GroupsNode { home, groups, copies: Mutex::default() }))
        })
    }

    fn home(node: &Self::Node) -> Replica<H> {
        node.home.clone()
    }

    fn copies(node: &Self::Node) -> Vec<Replica<A>> {
        node.copies.lock().clone()
    }
}
