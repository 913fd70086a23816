//! Tests on real nodes, and what they share.

mod backups;
mod calls;
mod catch_up;
mod directories;
mod faults;
mod generations;
mod log_budget;
mod many;
mod members;
#[cfg(feature = "monitoring")]
mod monitoring;
mod moves;
mod on_disk;
mod own_address;
mod remotes;
mod repairs;
mod same_results;
mod scrub;
mod small_disks;
mod ways_out;
mod wipes;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft_core::NodeId;
use raft_net::TlsIdentity;
use raft_net::pki::{CertificateAuthority, DEFAULT_VALIDITY};
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{App, Queries, ReplicaError, Replicated};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{Placement, ShardId, Shards, ShardsBuilder};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_mins(1);
const SHARD: ShardId = ShardId(7);
/// The command at which a [`Counter`] panics.
const POISON: u64 = u64::MAX;

type Cluster = TestCluster<Shards<Counter>>;

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl App for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, add: u64) -> u64 {
        assert_ne!(add, POISON);
        self.0 += add;
        self.0
    }

    fn checksum(&self) -> Option<u64> {
        Some(self.0)
    }
}

impl Queries for Counter {
    type Query = ();
    type Answer = u64;

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

fn builder() -> ShardsBuilder<Counter> {
    Shards::builder(|_| Counter::default()).timeout(TIMEOUT).serve_clients(|_, shard, _| shard.is_some())
}

/// Starts so many nodes, and waits until all are in the map.
async fn start_with<A: Replicated>(
    nodes: u64,
    builder: impl Fn(NodeId) -> ShardsBuilder<A> + Send + Sync + 'static,
) -> TestCluster<Shards<A>> {
    let cluster = TestCluster::start_with(nodes, builder).await.unwrap();
    let first = node(&cluster, NodeId(1));
    until(async || first.placement().await.unwrap().nodes.len() as u64 == nodes).await;
    cluster
}

async fn start(nodes: u64) -> Cluster {
    start_with(nodes, |_| builder()).await
}

fn node<A: Replicated>(cluster: &TestCluster<Shards<A>>, id: NodeId) -> Shards<A> {
    cluster.node(id).unwrap()
}

/// A certificate that opens the directory of a stopped node. The other nodes do not accept it.
fn stopped_tls(id: NodeId) -> TlsIdentity {
    let authority = CertificateAuthority::generate(DEFAULT_VALIDITY).unwrap();
    let own = authority.issue_node("test", id, DEFAULT_VALIDITY).unwrap();
    TlsIdentity::from_pem(&authority.credentials().cert_pem, &own.cert_pem, &own.key_pem).unwrap()
}

/// Fails instead of hanging.
async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(2 * TIMEOUT, waiting).await.expect("the condition comes true");
}

/// Creates a shard. Returns the nodes with a copy, and then the others.
async fn create<A: Replicated>(node: &Shards<A>, shard: ShardId, copies: usize) -> (Vec<NodeId>, Vec<NodeId>) {
    node.create(shard, copies).await.unwrap();
    let placement = node.placement().await.unwrap();
    let wanted = placement.shards[&shard].wanted.clone();
    let others = placement.nodes.into_keys().filter(|id| !wanted.contains(id)).collect();
    (wanted, others)
}

/// Waits until all nodes in the map have the copies that it wants of them, and no others.
async fn settled<A: Replicated>(cluster: &TestCluster<Shards<A>>) -> Placement {
    let asked = cluster.leader().await.unwrap();
    until(async || {
        let placement = asked.placement().await.unwrap();
        let has_its_copies = |id: &NodeId| {
            let wanted = placement.shards.iter().filter(|(_, shard)| shard.wanted.contains(id));
            node(cluster, *id).local_shards().iter().eq(wanted.map(|(shard, _)| shard))
        };
        placement.shards.values().all(crate::ShardPlacement::is_settled) && placement.nodes.keys().all(has_its_copies)
    })
    .await;
    asked.placement().await.unwrap()
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, ReplicaError>, why: &str) {
    let error = outcome.unwrap_err();
    assert!(matches!(&error, ReplicaError::Refused(text) if text.contains(why)), "{error:?}");
}

/// Writers that each add 1 to a shard, again and again.
#[derive(Default)]
struct Load {
    is_over: Arc<AtomicBool>,
    writers: JoinSet<Vec<u64>>,
}

impl Load {
    fn add<F: Future<Output = Result<u64, ReplicaError>> + Send>(&mut self, submit: impl Fn() -> F + Send + 'static) {
        let is_over = self.is_over.clone();
        self.writers.spawn(async move {
            let mut sums = Vec::new();
            while sums.is_empty() || !is_over.load(Ordering::Relaxed) {
                sums.push(submit().await.unwrap());
                sleep(Duration::from_millis(2)).await;
            }
            sums
        });
    }

    fn add_at(&mut self, node: &Shards<Counter>) {
        let shard = node.shard(SHARD);
        self.add(move || {
            let shard = shard.clone();
            async move { shard.submit(1).await }
        });
    }

    /// Checks that each command has counted exactly once. Returns their number.
    async fn end(self) -> u64 {
        self.is_over.store(true, Ordering::Relaxed);
        let sums = self.writers.join_all().await.concat();
        let count = sums.len() as u64;
        assert_eq!(BTreeSet::from_iter(sums), (1..=count).collect());
        count
    }
}
