//! Replicas that differ are noticed, and those that do not are left alone.

use std::fs;

use raft_core::NodeId;
use rocksdb::DB;

use crate::cluster::Cluster;
use crate::damage::{copy, stops_for_good};
use crate::groups::sleep::eventually;

const KEEPS_NO_LOG: &str = "[snapshot]\nkeep_entries = 1\nlag_bytes = 0\n";
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Waits until each of these nodes has compared itself with all that are connected, beyond a new write.
async fn are_found_equal(cluster: &Cluster, nodes: &[NodeId]) {
    let client = cluster.client();
    let index = client.put(b"compared", b"yes").await.unwrap();
    for id in nodes {
        eventually("it is compared", async || {
            let counters = client.status(*id).await.ok()?.metrics;
            assert_eq!(counters["digest.differing_peers"], 0, "node {id}");
            (counters["digest.index"] >= index && counters["digest.uncompared_peers"] == 0).then_some(())
        })
        .await;
    }
}

fn succeeds(cluster: &Cluster, node: Option<NodeId>, words: &[&str]) {
    let (code, said) = cluster.run(node, words);
    assert_eq!(code, 0, "{words:?}: {said}");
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
    succeeds(&cluster, None, &["snapshot", "--node", "1"]);
    let alone = cluster.client().status(first).await.unwrap();
    [first, third].into_iter().for_each(|id| cluster.kill(id));
    fs::remove_dir_all(&data).and_then(|()| fs::rename(old, &data)).unwrap();
    write_with_the_third(&mut cluster, second, b"bob").await;
    let client = cluster.client();
    while client.put(b"later", b"value").await.unwrap() < alone.last_index {}
    are_found_equal(&cluster, &[second, third]).await;

    cluster.spawn(first);
    stops_for_good(&mut cluster, first, "histories differ");
    let kept = cluster.file(first, "data");
    assert!(kept.join("DIVERGED").exists() && !kept.join("DAMAGED").exists() && !kept.join("kv/DAMAGED").exists());
    assert_eq!(cluster.run(Some(first), &["backup", "backup"]).0, 1);
    succeeds(&cluster, Some(first), &["backup", "--stale", "backup"]);
    assert!(fs::read(cluster.dir().join("backup")).unwrap().windows(5).any(|bytes| bytes == b"alice"));
    let status_fails = async |cluster: &Cluster| {
        let (code, said) = cluster.run(None, &["status", "--timeout", "1s"]);
        (code == 1 && said.contains("node 1 differs from node ")).then_some(())
    };
    eventually("status fails", async || status_fails(&cluster).await).await;
    for id in [second, third] {
        cluster.kill(id);
        cluster.restart(id).await;
    }
    eventually("status still fails", async || status_fails(&cluster).await).await;
    cluster.leader().await;
    succeeds(&cluster, None, &["member", "remove", "1"]);
    eventually("status passes", async || (cluster.run(None, &["status", "--timeout", "1s"]).0 == 0).then_some(()))
        .await;
}

#[tokio::test]
async fn verify_names_a_store_that_differs_and_that_node_stops_as_damaged() {
    let mut cluster = Cluster::start(3).await;
    // From their next start on.
    cluster.ids().into_iter().for_each(|id| cluster.set(id, "repair = false"));
    let id = NodeId(2);
    cluster.client().put(b"key", b"right").await.unwrap();
    succeeds(&cluster, None, &["verify"]);
    assert!(cluster.terminate(id).success());
    let db = DB::open_default(cluster.file(id, "data").join("kv")).unwrap();
    let key = [&1u64.to_be_bytes()[..], b"dkey"].concat();
    let revision = db.get(&key).unwrap().unwrap()[..8].to_vec();
    db.put(key, [&revision[..], b"wrong"].concat()).and_then(|()| db.flush()).unwrap();
    drop(db);
    cluster.restart(id).await;
    let (code, said) = cluster.run(None, &["verify"]);
    assert!(code == 1 && said.contains("node 2 against node 1, 3"), "{said}");
    stops_for_good(&mut cluster, id, "its content differs");
    let data = cluster.file(id, "data");
    assert!(data.join("kv/DAMAGED").exists() && !data.join("DIVERGED").exists());
    cluster.leader().await;
    let (code, said) = cluster.run(None, &["verify", "--timeout", "3s"]);
    assert!(code == 1 && said.contains("node 2 could not be compared"), "{said}");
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
    ["1", "2"].into_iter().for_each(|id| succeeds(&cluster, None, &["snapshot", "--node", id]));
    cluster.restart(behind).await;
    are_found_equal(&cluster, &NODES).await;
    assert!(cluster.client().status(behind).await.unwrap().metrics["snapshot.restored"] > 0);

    // As in a rolling upgrade: each node begins without a digest, and its log at another index.
    for id in NODES {
        cluster.client().put(b"before", b"its snapshot").await.unwrap();
        succeeds(&cluster, None, &["snapshot", "--node", &id.to_string()]);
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
    succeeds(&cluster, Some(first), &["recover", "--force"]);
    cluster.restart(first).await;
    cluster.restart(new).await;
    succeeds(&cluster, None, &["member", "add", "4", &cluster.address(new), "--wait", "30s"]);
    assert!(cluster.client().status(new).await.unwrap().metrics["snapshot.restored"] > 0);
    are_found_equal(&cluster, &[first, new]).await;
    cluster.kill(new);
    cluster.restart(new).await;
    are_found_equal(&cluster, &[first, new]).await;
    succeeds(&cluster, None, &["verify", "--timeout", "2s"]);
}
