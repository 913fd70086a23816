//! Replicas that differ are noticed, and those that do not are left alone.

use std::fs;

use raft_core::NodeId;
use rocksdb::DB;
use testkit::files::{copy, replace};
use testkit::{Cluster, eventually, has_status};

use super::{KEEPS_NO_LOG, stops_for_good};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Waits until each of these nodes has compared itself with all that are connected, beyond a new write.
async fn are_found_equal(cluster: &Cluster, nodes: &[NodeId]) {
    let client = cluster.client();
    let index = client.put(b"compared", b"yes").await.unwrap();
    for id in nodes {
        has_status(&client, *id, "it is compared", |status| {
            let counters = &status.metrics;
            assert_eq!(counters["digest.differing_peers"], 0, "node {id}");
            counters["digest.index"] >= index && counters["digest.uncompared_peers"] == 0
        })
        .await;
    }
}

/// Node 1 and node 3 commit a write. Then node 2 and an older copy of node 3 commit another, as a rule in the same term.
#[tokio::test]
async fn a_node_with_another_history_stops_and_status_fails_until_it_is_removed() {
    let mut cluster = Cluster::start_with(3, &format!("{KEEPS_NO_LOG}[raft]\nelection_timeout_ms = 1000\n")).await;
    let [first, second, third] = NODES;
    are_found_equal(&cluster, &NODES).await;
    NODES.into_iter().for_each(|id| cluster.kill(id));
    let (data, old) = (cluster.file(third, "data"), cluster.file(third, "copy"));
    copy(&data, &old);
    let write_with_the_third = async |cluster: &mut Cluster, id, owner: &[u8]| {
        cluster.restart(id).await;
        cluster.restart(third).await;
        cluster.leader().await;
        cluster.client().put(b"owner", owner).await.unwrap();
    };
    write_with_the_third(&mut cluster, first, b"alice").await;
    // The digest has to outlast the entries, and the process.
    cluster.run("snapshot --node 1").assert_code(0);
    let alone = cluster.client().status(first).await.unwrap();
    [first, third].into_iter().for_each(|id| cluster.kill(id));
    replace(&data, &old);
    write_with_the_third(&mut cluster, second, b"bob").await;
    let client = cluster.client();
    while client.put(b"later", b"value").await.unwrap() < alone.last_index {}
    are_found_equal(&cluster, &[second, third]).await;

    cluster.spawn(first);
    stops_for_good(&mut cluster, first, "divergence");
    let kept = cluster.file(first, "data");
    assert!(kept.join("DIVERGED").exists() && !kept.join("DAMAGED").exists() && !kept.join("kv/DAMAGED").exists());
    cluster.run_on(first, "backup backup").assert_code(1);
    cluster.run_on(first, "backup --stale backup").assert_code(0);
    assert!(fs::read(cluster.dir().join("backup")).unwrap().windows(5).any(|bytes| bytes == b"alice"));
    let status_fails = |cluster: &Cluster| cluster.run("status --timeout 1s").says(1, "node 1 differs from node ");
    eventually("status fails", async || status_fails(&cluster)).await;
    for id in [second, third] {
        cluster.kill(id);
        cluster.restart(id).await;
    }
    eventually("status still fails", async || status_fails(&cluster)).await;
    cluster.leader().await;
    cluster.run("member remove 1").assert_code(0);
    eventually("status passes", async || cluster.run("status --timeout 1s").code == 0).await;
}

#[tokio::test]
async fn verify_names_a_store_that_differs_and_that_node_stops_as_damaged() {
    let mut cluster = Cluster::start(3).await;
    // From their next start on.
    cluster.ids().into_iter().for_each(|id| cluster.set(id, "repair = false"));
    let id = NodeId(2);
    cluster.client().put(b"key", b"right").await.unwrap();
    cluster.run("verify").assert_code(0);
    assert!(cluster.terminate(id).success());
    let db = DB::open_default(cluster.file(id, "data").join("kv")).unwrap();
    let key = [&1u64.to_be_bytes()[..], b"dkey"].concat();
    let revision = db.get(&key).unwrap().unwrap()[..8].to_vec();
    db.put(key, [&revision[..], b"wrong"].concat()).and_then(|()| db.flush()).unwrap();
    drop(db);
    cluster.restart(id).await;
    cluster.run("verify").assert_says(1, "node 2 against node 1, 3");
    stops_for_good(&mut cluster, id, "its content differs");
    let data = cluster.file(id, "data");
    assert!(data.join("kv/DAMAGED").exists() && !data.join("DIVERGED").exists());
    cluster.leader().await;
    cluster.run("verify --timeout 3s").assert_says(1, "node 2 could not be compared");
}

#[tokio::test]
async fn snapshots_restarts_lost_digests_and_a_recovery_raise_no_alarm() {
    let mut cluster = Cluster::prepare_to_grow(3, 4, KEEPS_NO_LOG);
    NODES.into_iter().for_each(|id| cluster.spawn(id));
    cluster.leader().await;
    are_found_equal(&cluster, &NODES).await;
    let behind = NodeId(3);
    cluster.kill(behind);
    cluster.leader().await;
    for _ in 0..5 {
        cluster.client().put(b"missed", b"by one node").await.unwrap();
    }
    for id in [1, 2] {
        cluster.run(&format!("snapshot --node {id}")).assert_code(0);
    }
    cluster.restart(behind).await;
    are_found_equal(&cluster, &NODES).await;
    assert!(cluster.client().status(behind).await.unwrap().metrics["snapshot.restored"] > 0);

    // As in a rolling upgrade: each node begins without a digest, and its log at another index.
    for id in NODES {
        cluster.client().put(b"before", b"its snapshot").await.unwrap();
        cluster.run(&format!("snapshot --node {id}")).assert_code(0);
    }
    NODES.into_iter().for_each(|id| cluster.kill(id));
    for id in NODES {
        fs::remove_file(cluster.file(id, "data").join("digest")).unwrap();
        cluster.spawn(id);
    }
    cluster.leader().await;
    are_found_equal(&cluster, &NODES).await;

    let (first, new) = (NodeId(1), NodeId(4));
    NODES.into_iter().for_each(|id| cluster.kill(id));
    cluster.run_on(first, "recover --force").assert_code(0);
    cluster.restart(first).await;
    cluster.restart(new).await;
    cluster.run(&format!("member add 4 {} --wait 30s", cluster.address(new))).assert_code(0);
    assert!(cluster.client().status(new).await.unwrap().metrics["snapshot.restored"] > 0);
    are_found_equal(&cluster, &[first, new]).await;
    cluster.kill(new);
    cluster.restart(new).await;
    are_found_equal(&cluster, &[first, new]).await;
    cluster.run("verify --timeout 2s").assert_code(0);
}
