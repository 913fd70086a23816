//! A `Replica` and `Shards` behind one interface.

use std::net::SocketAddr;
use std::sync::Arc;

use raft_node_replica::{Replica, ReplicaBuilder, Replicated};
use raft_node_runtime::{Fatal, NodeSettings, Raft, StartError};
use raft_node_shards::{Shards, ShardsBuilder};

/// What [`run`](super::run) starts: a [`ReplicaBuilder`] or a [`ShardsBuilder`]. `B::Node` is the `Replica` or the `Shards`.
pub trait ServiceBuilder: Kind {}

impl<B: Kind> ServiceBuilder for B {}

/// Cannot be named outside the crate. Each function is the method of that name.
pub trait Kind: Sized {
    type Node: Clone;

    fn node_settings(self, change: impl FnOnce(&mut NodeSettings)) -> Self;
    fn metrics(self, address: Option<SocketAddr>) -> Self;
    fn start(self) -> impl Future<Output = Result<Self::Node, StartError>>;
    fn start_with_repair(builder: impl FnMut() -> Self) -> impl Future<Output = Result<Self::Node, StartError>>;
    fn raft(node: &Self::Node) -> &Raft;
    fn stopped(node: &Self::Node) -> impl Future<Output = Result<(), Arc<Fatal>>>;
    fn shutdown(node: &Self::Node) -> impl Future<Output = Result<(), Arc<Fatal>>>;
}

macro_rules! kind {
    ($builder:ident, $node:ident) => {
        impl<A: Replicated> Kind for $builder<A> {
            type Node = $node<A>;

            fn node_settings(self, change: impl FnOnce(&mut NodeSettings)) -> Self {
                $builder::node_settings(self, change)
            }

            fn metrics(self, address: Option<SocketAddr>) -> Self {
                match address {
                    #[cfg(feature = "monitoring")]
                    Some(address) => $builder::metrics(self, address),
                    // Without the feature, a file with an address is refused.
                    _ => self,
                }
            }

            async fn start(self) -> Result<Self::Node, StartError> {
                $builder::start(self).await
            }

            async fn start_with_repair(builder: impl FnMut() -> Self) -> Result<Self::Node, StartError> {
                $node::start_with_repair(builder).await
            }

            fn raft(node: &Self::Node) -> &Raft {
                node.raft()
            }

            async fn stopped(node: &Self::Node) -> Result<(), Arc<Fatal>> {
                node.stopped().await
            }

            async fn shutdown(node: &Self::Node) -> Result<(), Arc<Fatal>> {
                node.shutdown().await
            }
        }
    };
}

kind!(ReplicaBuilder, Replica);
kind!(ShardsBuilder, Shards);
