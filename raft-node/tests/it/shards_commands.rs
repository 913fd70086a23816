//! The program's commands meet a cluster of `Shards`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use raft_node::{Admin, App, Call, NodeId, Queries, ShardId, Shards, ShardsBuilder, StartError, TlsIdentity};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::TempDir;
use xtask_cluster::{Cluster, free_addresses};

const SHARD: ShardId = ShardId(7);
const TIMEOUT: Duration = Duration::from_mins(2);
/// The text of a panic, which no client may see.
const SECRET: &str = "the application's data";

/// The certificates, addresses and directories of nodes that run in this process.
pub(crate) struct Site {
    cluster: Cluster,
    /// The nodes up to this id are the initial members. The others join.
    initial: u64,
    _dir: TempDir,
}

impl Site {
    pub(crate) fn new(initial: u64, nodes: u64) -> Self {
        let (dir, program) = (tempfile::tempdir().unwrap(), Path::new(env!("CARGO_BIN_EXE_raft-node")));
        let cluster = Cluster::create(dir.path(), program, "shards", free_addresses(nodes).unwrap()).unwrap();
        Site { cluster, initial, _dir: dir }
    }

    pub(crate) fn address(&self, id: u64) -> String {
        self.cluster.addresses[&id].to_string()
    }

    fn data_dir(&self, id: u64) -> PathBuf {
        self.cluster.dir().join(format!("shards-{id}"))
    }

    fn prepare<A: App>(&self, builder: ShardsBuilder<A>, id: u64) -> ShardsBuilder<A> {
        let [ca, cert, key] = self.cluster.certificate(&format!("node-{id}"));
        builder.tls(TlsIdentity::load(&ca, &cert, &key).unwrap()).data_dir(self.data_dir(id))
    }

    pub(crate) async fn start<A: App>(&self, builder: ShardsBuilder<A>, id: u64) -> Result<Shards<A>, StartError> {
        let peers = (1..=self.initial).chain([id]).map(|id| (NodeId(id), self.address(id)));
        self.prepare(builder, id).peers(peers).join(id > self.initial).start().await
    }

    /// Runs the program as the client `admin`. Returns its exit code, its output, and its error output.
    async fn run(&self, arguments: &str) -> (i32, String, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_raft-node"));
        command.args(arguments.split(' ')).args(["--config", "client.toml"]).current_dir(self.cluster.dir());
        let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }

    pub(crate) async fn json(&self, arguments: &str) -> (i32, Value) {
        let (code, output, _) = self.run(&format!("{arguments} --json")).await;
        (code, serde_json::from_str(&output).unwrap_or_default())
    }

    /// Repeats a command until it ends with this `code`, and has printed these `words`.
    async fn until_it_says(&self, arguments: &str, code: i32, words: &str) {
        until(async || {
            let (found, output, error) = self.run(arguments).await;
            println!("`{arguments}` ends with {found}:\n{output}{error}");
            found == code && (output + &error).contains(words)
        })
        .await;
    }
}

/// Fails instead of hanging.
pub(crate) async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waiting).await.expect("the condition comes true");
}

/// An application that can misbehave at one node.
#[derive(Serialize, Deserialize)]
struct Sum {
    #[serde(skip)]
    node: u64,
    sum: u64,
}

#[derive(Serialize, Deserialize)]
enum Order {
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

fn builder(node: u64) -> ShardsBuilder<Sum> {
    Shards::builder(move |_| Sum { node, sum: 0 }).timeout(TIMEOUT)
}

/// Running nodes, with three copies of [`SHARD`].
struct Running {
    nodes: BTreeMap<NodeId, Shards<Sum>>,
    /// The first should lead.
    holders: Vec<NodeId>,
    others: Vec<NodeId>,
    site: Site,
}

impl Running {
    async fn start(count: u64, builder: impl Fn(u64) -> ShardsBuilder<Sum>) -> Self {
        let site = Site::new(count, count);
        let mut nodes = BTreeMap::new();
        for id in 1..=count {
            nodes.insert(NodeId(id), site.start(builder(id), id).await.unwrap());
        }
        let first = &nodes[&NodeId(1)];
        until(async || first.placement().await.unwrap().nodes.len() == nodes.len()).await;
        first.create(SHARD, 3).await.unwrap();
        first.shard(SHARD).submit(Order::Add).await.unwrap();
        let holders = first.placement().await.unwrap().shards[&SHARD].wanted.clone();
        let others = nodes.keys().copied().filter(|id| !holders.contains(id)).collect();
        Running { nodes, holders, others, site }
    }

    async fn submit(&self, order: Order) {
        self.nodes[&self.holders[0]].shard(SHARD).submit(order).await.unwrap();
    }

    async fn stop(&mut self, id: NodeId) {
        self.nodes.remove(&id).unwrap().shutdown().await.unwrap();
    }

    async fn end(self) {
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
    running.site.until_it_says("status", 0, "shards: 1").await;
    running.site.until_it_says(&can_stop(second), 0, "").await;

    // A rolling restart can go on, although nothing is written.
    running.stop(third).await;
    running.site.until_it_says(&can_stop(second), 1, "shard 7").await;
    running.nodes.insert(third, running.site.start(builder(third.0), third.0).await.unwrap());
    running.site.until_it_says(&can_stop(second), 0, "").await;

    // The home group still has all its five voters.
    running.submit(Order::PanicAt(third)).await;
    running.site.until_it_says("status", 1, "repair_copy").await;
    let (code, status) = running.site.json("status").await;
    let problems = status["shards"]["problems"].as_array().unwrap();
    let failed = problems.iter().find(|problem| problem["kind"] == "failed").unwrap();
    assert_eq!((code, &failed["shard"], &failed["nodes"]), (1, &json!(7), &json!([third])));
    assert!(!status.to_string().contains(SECRET));
    for needed in [first, second] {
        running.site.until_it_says(&can_stop(needed), 1, "shard 7").await;
    }
    for spare in [third, running.others[0]] {
        running.site.until_it_says(&can_stop(spare), 0, "").await;
    }

    running.stop(third).await;
    running.stop(second).await;
    running.site.until_it_says("status", 4, "no_majority").await;
    running.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_and_snapshot_cover_each_shard() {
    let running = Running::start(4, builder).await;
    let (site, odd) = (&running.site, running.holders[1]);
    running.nodes[&odd].create(ShardId(1), 2).await.unwrap();
    site.until_it_says("verify", 0, "2 shards").await;
    let (code, made) = site.json("snapshot").await;
    let copies = made["nodes"].as_array().unwrap().iter().filter_map(|node| node["shards"].as_u64());
    assert_eq!((code, copies.sum::<u64>()), (0, 5), "{made}");
    site.until_it_says("backup file", 1, "`Shards::back_up`").await;

    running.submit(Order::AddOnlyAt(odd)).await;
    site.until_it_says("verify", 1, &format!("shard 7: the stores differ: node {odd} against")).await;
    let (code, found) = site.json("verify").await;
    assert_eq!((code, &found["shards"][1]["shard"]), (1, &json!(7)), "{found}");
    running.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_fails_without_the_right_in_a_shard() {
    let at_home = |_: &str, shard: Option<ShardId>, call: Call<'_, Order, ()>| {
        shard.is_none() && matches!(call, Call::Admin(Admin::Verify))
    };
    let running = Running::start(3, |id| builder(id).serve_clients(at_home)).await;
    running.site.until_it_says("verify", 1, "shard 7").await;
    running.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_removes_no_node_with_copies_but_replaces_a_lost_disk() {
    let mut running = Running::start(4, builder).await;
    let (lost, spare) = (running.holders[2], running.others[0]);
    for change in
        [format!("remove {spare} {lost}"), format!("demote {lost}"), format!("promote {spare} --replace {lost}")]
    {
        running.site.until_it_says(&format!("member {change}"), 1, "`Shards::remove_node`").await;
    }
    assert_eq!(running.nodes[&spare].raft().status().await.unwrap().membership.voters().len(), 4);

    let elsewhere = free_addresses(1).unwrap()[&1].to_string();
    for address in [running.site.address(lost.0), elsewhere] {
        running.stop(lost).await;
        let site = &running.site;
        std::fs::remove_dir_all(site.data_dir(lost.0)).unwrap();
        let successor = site.prepare(builder(lost.0), lost.0).join(true).listen(address.parse().unwrap());
        let successor = successor.start().await.unwrap();
        site.until_it_says(&format!("member remove {lost}"), 1, "`raft-node member replace").await;
        site.until_it_says(&format!("member replace {lost} --address {address}"), 0, "").await;
        let copy = successor.local(SHARD).expect("the command has waited for the copy");
        assert_eq!(copy.read(|state| state.sum).await, Ok(1));
        running.nodes.insert(lost, successor);
    }
    running.site.until_it_says(&format!("member remove {spare}"), 0, "").await;
    running.end().await;
}
