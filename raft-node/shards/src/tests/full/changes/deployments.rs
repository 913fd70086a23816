//! Nodes of a `Replica` and of `Shards` behind one interface, so that the same scenario runs on both.

use std::path::Path;

use futures_util::future::join_all;
use raft_node_replica::{Change, Changes, Cursor, Queries, Remote, RemoteChanges, ReplicaBuilder};
use raft_node_runtime::Raft;
use testkit::apps::keep_no_entries;

use super::KEPT_BYTES;
use crate::tests::*;

pub(super) const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

pub(super) type Client = Remote<u64, u64, (), u64>;

/// [`Counter`] or [`DiskCounter`].
pub(super) trait Sum: Replicated<Command = u64, Reply = u64, State: Queries> {
    fn replica() -> ReplicaBuilder<Self>;
    fn shards() -> ShardsBuilder<Self>;
}

impl Sum for Counter {
    fn replica() -> ReplicaBuilder<Self> {
        Replica::builder(Counter(0))
    }

    fn shards() -> ShardsBuilder<Self> {
        builder()
    }
}

impl Sum for OnDisk<DiskCounter> {
    fn replica() -> ReplicaBuilder<Self> {
        Replica::on_disk(DiskCounter::open)
    }

    fn shards() -> ShardsBuilder<Self> {
        on_disk()
    }
}

/// A stream in a node's process, or at a client.
pub(super) trait Stream {
    async fn next(&mut self) -> Result<Change<u64, u64>, ReplicaError>;
}

impl<A: Sum> Stream for Changes<A> {
    async fn next(&mut self) -> Result<Change<u64, u64>, ReplicaError> {
        Changes::next(self).await
    }
}

impl<Answer> Stream for RemoteChanges<u64, u64, (), Answer> {
    async fn next(&mut self) -> Result<Change<u64, u64>, ReplicaError> {
        RemoteChanges::next(self).await
    }
}

/// One of three nodes, whose directories are below `dir`.
pub(super) trait Node: Sized {
    /// Starts a cluster, which is empty or has the state of a `backup`.
    async fn bootstrap(site: &Site, dir: &Path, backup: Option<&Path>) -> Vec<Self>;
    async fn start(site: &Site, dir: &Path, id: NodeId) -> Self;
    async fn ready(&self);
    async fn stop(&self, is_orderly: bool);
    /// The group with the sum, once this node has all of its commands.
    async fn group(&self) -> Raft;
    async fn back_up(&self, to: &Path);
    fn changes_from(&self, cursor: Cursor) -> impl Stream;
    fn narrow(client: Client) -> Client;
}

fn replica<A: Sum>(site: &Site, dir: &Path, id: NodeId) -> ReplicaBuilder<A> {
    let builder = A::replica().timeout(TIMEOUT).keep_changes(KEPT_BYTES).snapshot_policy(keep_no_entries());
    builder.serve_clients(|_, _| true).tls(site.node_tls(id)).data_dir(dir.join(id.to_string()))
}

impl<A: Sum> Node for Replica<A> {
    async fn bootstrap(site: &Site, dir: &Path, backup: Option<&Path>) -> Vec<Self> {
        let Some(backup) = backup else { return join_all(IDS.map(|id| Self::start(site, dir, id))).await };
        let alone = |id| replica::<A>(site, dir, id).peers(site.peers([id]));
        alone(IDS[0]).force(true).restore_async(backup).await.unwrap();
        let mut nodes = vec![alone(IDS[0]).start().await.unwrap()];
        for id in IDS.into_iter().skip(1) {
            nodes.push(alone(id).join(true).start().await.unwrap());
            nodes[0].add_voter(id, &site.address(id).to_string()).await.unwrap();
        }
        nodes
    }

    async fn start(site: &Site, dir: &Path, id: NodeId) -> Self {
        replica(site, dir, id).peers(site.peers(IDS)).start().await.unwrap()
    }

    async fn ready(&self) {
        Replica::ready(self).await.unwrap();
    }

    async fn stop(&self, is_orderly: bool) {
        if !is_orderly {
            self.raft().shutdown();
        }
        self.shutdown().await.unwrap();
    }

    async fn group(&self) -> Raft {
        Node::ready(self).await;
        self.raft().clone()
    }

    async fn back_up(&self, to: &Path) {
        Replica::back_up(self, to).await.unwrap();
    }

    fn changes_from(&self, cursor: Cursor) -> impl Stream {
        Replica::changes_from(self, cursor)
    }

    fn narrow(client: Client) -> Client {
        client
    }
}

impl<A: Sum> Node for Shards<A> {
    async fn bootstrap(site: &Site, dir: &Path, backup: Option<&Path>) -> Vec<Self> {
        let nodes = join_all(IDS.map(|id| Self::start(site, dir, id))).await;
        map_has_nodes(&nodes[0], 3).await;
        match backup {
            Some(backup) => nodes[0].restore(backup).await.unwrap(),
            None => nodes[0].create(SHARD, 3).await.unwrap(),
        }
        nodes
    }

    async fn start(site: &Site, dir: &Path, id: NodeId) -> Self {
        let builder = A::shards().keep_changes(KEPT_BYTES).snapshot_policy(keep_no_entries());
        let builder = builder.serve_clients(|_, _, _| true).tls(site.node_tls(id));
        builder.data_dir(dir.join(id.to_string())).peers(site.peers(IDS)).start().await.unwrap()
    }

    async fn ready(&self) {
        Shards::ready(self).await.unwrap();
    }

    async fn stop(&self, is_orderly: bool) {
        if !is_orderly {
            self.raft().shutdown();
        }
        self.shutdown().await.unwrap();
    }

    async fn group(&self) -> Raft {
        ready_copy(self).await.raft().clone()
    }

    async fn back_up(&self, to: &Path) {
        Shards::back_up(self, to).await.unwrap();
    }

    fn changes_from(&self, cursor: Cursor) -> impl Stream {
        self.shard(SHARD).changes_from(cursor)
    }

    fn narrow(client: Client) -> Client {
        client.shard(SHARD)
    }
}
