//! The program's commands meet a cluster of `Shards`.

use std::assert_matches;
use std::collections::BTreeMap;

use raft_node::{Admin, App, Call, NodeId, Queries, ShardId, Shards, ShardsBuilder, StartError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use testkit::apps::{Versioned, http_get};
use testkit::{Cluster, Run as _, TIMEOUT, eventually, free_address};

pub(crate) const SHARD: ShardId = ShardId(7);
/// The text of a panic, which no client may see.
pub(crate) const SECRET: &str = "the application's data";

/// Gives a node in this process the certificate and the directory that the `cluster` has prepared.
fn place<A: App>(cluster: &Cluster, builder: ShardsBuilder<A>, id: NodeId) -> ShardsBuilder<A> {
    builder.tls(cluster.node_tls(id)).data_dir(cluster.file(id, "data"))
}

/// Starts one of the initial members.
async fn start<A: App>(cluster: &Cluster, builder: ShardsBuilder<A>, id: NodeId) -> Result<Shards<A>, StartError> {
    let peers = cluster.ids().into_iter().map(|id| (id, cluster.address(id)));
    place(cluster, builder, id).peers(peers).start().await
}

/// The exit code and the output of a command with `--json`.
pub(crate) async fn json(cluster: &Cluster, line: &str) -> (i32, Value) {
    let outcome = cluster.command(line).arg("--json").run_async().await;
    (outcome.code, outcome.json())
}

/// An application that can misbehave at one node.
#[derive(Serialize, Deserialize)]
pub(crate) struct Sum {
    #[serde(skip)]
    node: u64,
    sum: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Order {
    Add,
    AddOnlyAt(NodeId),
    PanicAt(NodeId),
}

impl App for Sum {
    type Command = Order;
    type Reply = ();

    fn apply(&mut self, order: Order) {
        match order {
            Order::Add => self.sum += 1,
            Order::AddOnlyAt(node) => self.sum += u64::from(node.0 == self.node),
            Order::PanicAt(node) => assert!(node.0 != self.node, "{SECRET}"),
        }
    }

    fn checksum(&self) -> Option<u64> {
        Some(self.sum)
    }
}

impl Queries for Sum {
    type Query = ();
    type Answer = u64;

    fn query(&self, (): ()) -> u64 {
        self.sum
    }
}

pub(crate) fn builder(id: NodeId) -> ShardsBuilder<Sum> {
    Shards::builder(move |_| Sum { node: id.0, sum: 0 }).timeout(TIMEOUT).answer_queries()
}

/// Running nodes, with three copies of [`SHARD`].
pub(crate) struct Running {
    pub(crate) nodes: BTreeMap<NodeId, Shards<Sum>>,
    /// The first should lead.
    pub(crate) holders: Vec<NodeId>,
    pub(crate) others: Vec<NodeId>,
    pub(crate) cluster: Cluster,
}

impl Running {
    /// The nodes alone, without a shard.
    pub(crate) async fn start_empty(count: u64, builder: impl Fn(NodeId) -> ShardsBuilder<Sum>) -> Self {
        let cluster = Cluster::prepare(count, "");
        let mut nodes = BTreeMap::new();
        for id in cluster.ids() {
            nodes.insert(id, start(&cluster, builder(id), id).await.unwrap());
        }
        let first = &nodes[&NodeId(1)];
        eventually("all nodes are in the map", async || first.placement().await.unwrap().nodes.len() == nodes.len())
            .await;
        Running { nodes, holders: Vec::new(), others: Vec::new(), cluster }
    }

    pub(crate) async fn start(count: u64, builder: impl Fn(NodeId) -> ShardsBuilder<Sum>) -> Self {
        let Running { nodes, cluster, .. } = Self::start_empty(count, builder).await;
        let first = &nodes[&NodeId(1)];
        first.create(SHARD, 3).await.unwrap();
        first.shard(SHARD).submit(Order::Add).await.unwrap();
        let holders = first.placement().await.unwrap().shards[&SHARD].wanted.clone();
        let others = nodes.keys().copied().filter(|id| !holders.contains(id)).collect();
        Running { nodes, holders, others, cluster }
    }

    /// Repeats a command until it exits with this `code`, and has printed these `words`.
    pub(crate) async fn says(&self, line: &str, code: i32, words: &str) {
        eventually(line, async || self.cluster.command(line).run_async().await.says(code, words)).await;
    }

    pub(crate) async fn submit(&self, order: Order) {
        self.nodes[&self.holders[0]].shard(SHARD).submit(order).await.unwrap();
    }

    pub(crate) async fn stop(&mut self, id: NodeId) {
        self.nodes.remove(&id).unwrap().shutdown().await.unwrap();
    }

    pub(crate) async fn end(self) {
        for node in self.nodes.values() {
            node.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_knows_which_copies_run() {
    let mut running = Running::start(5, builder).await;
    let [first, second, third] = running.holders[..] else { panic!("there are three copies") };
    let can_stop = |id| format!("status --can-stop {id}");
    running.says("status", 0, "shards: 1").await;
    running.says(&can_stop(second), 0, "").await;

    // A rolling restart can go on, although nothing is written.
    running.stop(third).await;
    running.says(&can_stop(second), 1, "shard 7").await;
    running.nodes.insert(third, start(&running.cluster, builder(third), third).await.unwrap());
    running.says(&can_stop(second), 0, "").await;

    // The home group still has all its five voters.
    running.submit(Order::PanicAt(third)).await;
    running.says("status", 1, "`raft-node shards repair`").await;
    let (code, status) = json(&running.cluster, "status").await;
    let problems = status["shards"]["problems"].as_array().unwrap();
    let failed = problems.iter().find(|problem| problem["kind"] == "failed").unwrap();
    assert_eq!((code, &failed["shard"], &failed["nodes"]), (1, &json!(7), &json!([third])));
    assert!(!status.to_string().contains(SECRET));
    for needed in [first, second] {
        running.says(&can_stop(needed), 1, "shard 7").await;
    }
    for spare in [third, running.others[0]] {
        running.says(&can_stop(spare), 0, "").await;
    }

    running.stop(third).await;
    running.stop(second).await;
    running.says("status", 4, "no_majority").await;
    running.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_and_snapshot_cover_each_shard() {
    let running = Running::start(4, builder).await;
    let odd = running.holders[1];
    running.nodes[&odd].create(ShardId(1), 2).await.unwrap();
    running.says("verify", 0, "2 shards").await;
    let (code, made) = json(&running.cluster, "snapshot").await;
    let copies = made["nodes"].as_array().unwrap().iter().filter_map(|node| node["shards"].as_u64());
    assert_eq!((code, copies.sum::<u64>()), (0, 5), "{made}");
    running.says("backup file", 1, "`raft-node shards backup").await;

    running.submit(Order::AddOnlyAt(odd)).await;
    running.says("verify", 1, &format!("shard 7: the stores differ: node {odd} against")).await;
    let (code, found) = json(&running.cluster, "verify").await;
    assert_eq!((code, &found["shards"][1]["shard"]), (1, &json!(7)), "{found}");
    running.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_fails_without_the_right_in_a_shard() {
    let at_home = |_: &str, shard: Option<ShardId>, call: Call<'_, Order, ()>| {
        shard.is_none() && matches!(call, Call::Admin(Admin::Verify))
    };
    let running = Running::start(3, |id| builder(id).serve_clients(at_home)).await;
    running.says("verify", 1, "shard 7").await;
    running.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_removes_no_node_with_copies_but_replaces_a_lost_disk() {
    let mut running = Running::start(4, builder).await;
    let (lost, spare) = (running.holders[2], running.others[0]);
    for change in
        [format!("remove {spare} {lost}"), format!("demote {lost}"), format!("promote {spare} --replace {lost}")]
    {
        running.says(&format!("member {change}"), 1, "`raft-node shards remove-node`").await;
    }
    assert_eq!(running.nodes[&spare].raft().status().await.unwrap().membership.voters().len(), 4);

    for address in [running.cluster.address(lost), free_address().to_string()] {
        running.stop(lost).await;
        running.cluster.wipe(lost);
        let successor = place(&running.cluster, builder(lost), lost).join(true).listen(address.parse().unwrap());
        let successor = successor.start().await.unwrap();
        running.says(&format!("member remove {lost}"), 1, "`raft-node member replace").await;
        running.says(&format!("member replace {lost} --address {address}"), 0, "").await;
        let copy = successor.local(SHARD).expect("the command has waited for the copy");
        assert_eq!(copy.read(|state| state.sum).await, Ok(1));
        running.nodes.insert(lost, successor);
    }
    running.says(&format!("member remove {spare}"), 0, "").await;
    running.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_program_starts_only_until_a_copy_requires_the_newer_one() {
    let cluster = Cluster::prepare(1, "");
    let older = async || start(&cluster, Shards::builder(|_| Versioned::<1>(0)), NodeId(1)).await;
    let newer = async || {
        let builder = Shards::builder(|_| Versioned::<2>(0)).metrics("127.0.0.1:0".parse().unwrap());
        start(&cluster, builder, NodeId(1)).await.unwrap()
    };
    let node = newer().await;
    for shard in [ShardId(1), SHARD] {
        node.create(shard, 1).await.unwrap();
        node.shard(shard).submit(1).await.unwrap();
    }
    node.shutdown().await.unwrap();
    older().await.unwrap().shutdown().await.unwrap();

    let node = newer().await;
    let versions = async || {
        let (_, status) = json(&cluster, "status").await;
        ["app.version", "app.required_version"].map(|name| status["nodes"][0]["metrics"][name].as_u64())
    };
    assert_eq!(versions().await, [Some(2), Some(1)]);
    node.shard(SHARD).submit(2).await.unwrap();
    eventually("the status has the required version", async || versions().await == [Some(2), Some(2)]).await;
    let metrics = http_get(node.metrics_address().unwrap(), "/metrics").await;
    assert!(metrics.contains("\nraft_app_version 2\n") && metrics.contains("\nraft_app_required_version 2\n"));
    node.shutdown().await.unwrap();

    assert_matches!(older().await, Err(StartError::StateMachine(_)));
    newer().await.shutdown().await.unwrap();
}
