//! `raft-node shards`.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use raft_node::testing::TestCluster;
use raft_node::{NodeId, ShardId, Shards};
use serde_json::{Value, json};
use testkit::apps::Counter;
use testkit::{Run as _, TIMEOUT, eventually};

use crate::shards::{Order, Running, SECRET, SHARD, builder, json};

impl Running {
    /// Runs `raft-node shards` once, and checks its exit code.
    async fn shards(&self, line: &str, code: i32) -> String {
        self.cluster.command(&format!("shards {line} --timeout 2m")).run_async().await.assert_code(code).text()
    }

    async fn placement(&self) -> Value {
        json(&self.cluster, "shards placement --timeout 2m").await.1
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_are_created_moved_repaired_saved_and_restored() {
    let running = Running::start(4, builder).await;
    let (odd, spare) = (running.holders[2], running.others[0]);
    running.shards(&format!("move 7 {odd} {spare}"), 0).await;
    assert!(running.placement().await["shards"]["7"]["voters"].as_array().unwrap().contains(&json!(spare)));
    running.shards("create 0-1 3 --copies 2", 0).await;
    running.shards("create 0 --copies 3", 1).await;
    running.shards("create 1-0", 2).await;
    running.shards("delete 3", 6).await;
    assert!(running.placement().await["shards"]["3"].is_object());
    running.shards("delete 3 --force", 0).await;
    assert!(running.shards("placement", 0).await.contains("GENERATION"));

    running.shards("backup saved --except 1", 0).await;
    running.shards("backup saved", 1).await;

    running.submit(Order::AddOnlyAt(spare)).await;
    running.says("shards verify 7", 1, "differ").await;
    running.says("shards verify 0", 0, "CHECKSUM").await;
    running.shards("verify 3", 1).await;
    running.shards(&format!("repair 7 --node {spare}"), 0).await;
    running.submit(Order::PanicAt(spare)).await;
    running.says("shards troubles", 1, SECRET).await;
    let saved = running.cluster.path("saved");

    let restored = Running::start_empty(2, builder).await;
    restored.shards(&format!("restore {}", saved.display()), 1).await;
    restored.shards(&format!("restore {} --copies 2", saved.display()), 0).await;
    assert!(restored.placement().await["shards"].as_object().unwrap().keys().eq(["0", "7"]));
    assert_eq!(restored.nodes[&NodeId(1)].shard(SHARD).query(()).await, Ok(1));
    restored.says("shards troubles", 0, "shards: 2").await;
    restored.shards("drain 2", 1).await;
    for line in ["undrain 2", "balance"] {
        restored.shards(line, 0).await;
    }
    restored.end().await;
    running.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_gives_up_data_only_with_force() {
    let mut running = Running::start(5, builder).await;
    let survivor = running.holders[0];
    running.shards("backup saved", 0).await;
    for lost in running.holders.clone().into_iter().skip(1) {
        running.stop(lost).await;
    }
    running.says("shards troubles", 4, "`raft-node shards recover`").await;
    running.says("shards recover 7", 6, &format!("node {survivor}")).await;
    for line in ["begin-empty 7", "restore-shard saved 7", &format!("recover 7 --node {survivor} --from-older-copy")] {
        running.shards(line, 6).await;
    }
    assert_eq!(running.placement().await["shards"]["7"]["generation"], 1);

    running.shards("recover 7 --force", 0).await;
    assert_eq!(running.nodes[&survivor].shard(SHARD).query(()).await, Ok(1));
    assert_eq!(running.placement().await["shards"]["7"]["voters"].as_array().unwrap().len(), 3);
    running.shards("begin-empty 7 --force", 1).await;
    running.says("shards troubles", 1, "set_aside").await;
    running.shards(&format!("discard-older-copies 7 --node {survivor}"), 6).await;
    running.shards(&format!("discard-older-copies 7 --node {survivor} --force"), 0).await;
    running.says("shards troubles", 0, "").await;

    running.stop(running.others[0]).await;
    running.says("shards balance --timeout 1s", 4, "").await;
    running.shards(&format!("backup local --local {survivor}"), 0).await;
    assert!(running.cluster.path("local/shard-7").exists());
    running.end().await;
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The subscriber is that of the whole process, so the clients have names that no other test uses.
#[tokio::test]
async fn each_call_leaves_one_audit_line() {
    let log = Log::default();
    let written = log.clone();
    tracing_subscriber::fmt().json().with_env_filter("audit=info").with_writer(move || written.clone()).init();
    let builder =
        |_| Shards::builder(|_| Counter::default()).timeout(TIMEOUT).serve_clients(|name, _, _| name == "operator");
    let cluster = TestCluster::start_with(1, builder).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let admin = cluster.remote("operator").await.unwrap().admin();
    for shard in [ShardId(1), SHARD] {
        admin.create(shard, 1).await.unwrap();
    }
    admin.back_up(dir.path().join("backup")).await.unwrap();
    admin.restore(dir.path().join("backup")).await.unwrap_err();
    let stranger = cluster.remote("stranger").await.unwrap().admin();
    // Other tests may have used up the lines for denials.
    eventually("the denial is logged", async || {
        stranger.delete(SHARD).await.unwrap_err();
        String::from_utf8_lossy(&log.0.lock()).contains("stranger")
    })
    .await;

    let log = log.0.lock();
    let lines = serde_json::Deserializer::from_slice(&log).into_iter::<Value>().map(Result::unwrap);
    let audited: Vec<_> = lines
        .filter(|line| matches!(line["fields"]["user"].as_str(), Some("operator" | "stranger")))
        .map(|line| {
            let fields = &line["fields"];
            json!([fields["message"], fields["user"], fields.get("call").unwrap_or(&fields["reason"])])
        })
        .collect();
    let expected = json!([
        ["call started", "operator", "create shard 1 with 1 copies"],
        ["call started", "operator", "create shard 7 with 1 copies"],
        ["call started", "operator", "back up all shards"],
        ["call started", "operator", "restore a backup"],
        ["request denied", "stranger", "the client may not delete shard 7"],
    ]);
    assert_eq!(json!(audited), expected);
}
