//! Clusters of server processes: restart, failover, join, snapshot, repair, recovery, backup and restore.

use std::collections::BTreeMap;
use std::fs;

use raft_core::NodeId;
use raft_node::{Consistency, Damage};
use testkit::files::{copy, noise, replace};
use testkit::{Cluster, Load, TcpOnly, Writes, catches_up, eventually, has_status, rounds};

/// Who belongs to the cluster is in its log: the configuration file is only for the first start.
#[tokio::test]
async fn a_grown_cluster_survives_a_restart_of_all() {
    let mut cluster = Cluster::prepare_to_grow(1, 3, "");
    cluster.start_all().await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    cluster.add_voter(NodeId(2)).await;
    cluster.add_voter(NodeId(3)).await;
    cluster.kill_all();
    for id in [2, 3] {
        cluster.spawn(NodeId(id));
    }
    let leader = cluster.leader().await;
    assert_ne!(leader, NodeId(1), "it does not run");
    let again = cluster.client();
    let found = again.get(b"k", Consistency::Linearizable).await.expect("read").expect("kept");
    assert_eq!(&found.value[..], b"1");
    cluster.restart(NodeId(1)).await;
    catches_up(&again, NodeId(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn killed_leaders_lose_nothing() {
    let mut cluster = Cluster::start(3).await;
    let mut load = Load::new();
    for n in 0..4 {
        load.write(cluster.client(), &format!("key-{n}"), Writes { may_fail: true, ..Writes::default() });
    }
    for _ in 0..rounds(3, 20) {
        load.progress(20).await;
        let leader = cluster.leader().await;
        cluster.kill(leader);
        load.progress(20).await;
        cluster.restart(leader).await;
    }
    println!("longest pause {:?}", load.verify(&cluster.client()).await.longest_pause());
}

/// A node that joins need not know any member, whether its id is lower or higher than theirs.
///
/// Of two nodes the lower id dials the other, but a node that knows nobody is found in either case.
#[tokio::test]
async fn who_joins_need_not_know_anybody() {
    let mut cluster = Cluster::prepare_founded_by(2..=3, 4, "");
    cluster.start_all().await;
    let client = cluster.client();
    client.put(b"k", b"1").await.expect("written");
    for id in [1, 4].map(NodeId) {
        cluster.add_voter(id).await;
        catches_up(&client, id).await;
    }
    for id in cluster.ids() {
        let log = cluster.log(id);
        assert!(!log.contains("refuses this node"), "nobody was taken for a stranger:\n{log}");
    }
    // Each pair is connected: every node can lead all others.
    for id in cluster.ids() {
        cluster.lead(&client, id).await;
        client.put(b"k", &id.0.to_be_bytes()).await.expect("written");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn under_load_the_log_is_compacted_and_a_node_that_was_away_is_brought_up_by_a_snapshot() {
    let often = "[snapshot]\nbytes = 1048576\nkeep_entries = 50\nkeep_bytes = 262144\nlag_bytes = 0\n";
    let mut cluster = Cluster::start_with(3, often).await;
    let client = cluster.client();
    for key in 0..64 {
        client.put(&[key], &noise(16 << 10)).await.expect("written");
    }
    let mut load = Load::new();
    for n in 0..4 {
        load.write(cluster.client(), &format!("key-{n}"), Writes { value_bytes: 4 << 10, ..Writes::default() });
    }
    let leader = cluster.leader().await;
    let away = cluster.others(leader)[0];
    cluster.kill(away);
    let last = client.status(leader).await.expect("it leads").last_index;
    load.progress(600).await;
    has_status(&client, leader, "the log is compacted", |status| status.metrics["log.start"] > last).await;

    cluster.restart(away).await;
    catches_up(&client, away).await;
    let metrics = client.status(away).await.expect("it answers").metrics;
    assert!(metrics["snapshot.restored"] >= 1 && metrics["log.start"] >= last, "{metrics:?}");
    let history = load.verify(&client).await;
    cluster.has_final_values(away, &history).await;

    // After a restart the node goes on from the snapshot that it has restored, and needs no other.
    cluster.kill(away);
    cluster.restart(away).await;
    catches_up(&client, away).await;
    cluster.has_final_values(away, &history).await;
    assert_eq!(client.status(away).await.expect("it answers").metrics["snapshot.restored"], 0);
    let log = fs::read_dir(cluster.file(leader, "data").join("log")).expect("a directory").flatten();
    let bytes: u64 = log.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    assert!(bytes < 400 << 20, "{bytes} bytes of log");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_udp_a_node_is_refused_a_recovery_and_is_repaired() {
    let mut cluster = Cluster::prepare(3, "");
    let mut proxies = BTreeMap::new();
    for id in cluster.ids() {
        proxies.insert(id, TcpOnly::to(cluster.address(id)).await);
    }
    for id in cluster.ids() {
        let file = cluster.file(id, "toml");
        let mut text = fs::read_to_string(&file).unwrap();
        for (peer, proxy) in &proxies {
            // `[peers]` comes before the address at which the node listens.
            text = text.replacen(&cluster.address(*peer), proxy.address(), 1);
        }
        fs::write(&file, text).unwrap();
        cluster.set(id, "tcp_at_once = true");
        cluster.spawn(id);
    }
    let (id, client) = (NodeId(3), cluster.client_with(|config| config.tcp_at_once = true));
    eventually("a put", async || client.put(b"k", b"1").await).await;
    let data = cluster.file(id, "data");
    eventually("it has a record", async || data.join("member").exists()).await;
    cluster.terminate(id);
    cluster.run_on(id, "recover --force").assert_says(1, "leads this cluster");

    Damage::record(&data, "a bad block");
    cluster.spawn(id);
    has_status(&client, id, "it is repaired", |status| status.metrics.get("repair.finished") > Some(&0)).await;
    proxies.values().for_each(TcpOnly::assert_no_udp_came);
}

#[tokio::test]
async fn a_copy_of_the_only_voter_gets_a_raised_revision_also_if_it_has_a_learner() {
    let (id, learner) = (NodeId(1), NodeId(2));
    let mut cluster = Cluster::prepare_to_grow(1, 2, "");
    cluster.start_all().await;
    let put = async |cluster: &Cluster, key: &[u8]| cluster.client_of(id).put(key, b"").await.expect("written");
    put(&cluster, b"before").await;
    cluster.add_learner(learner).await;
    let (data, older) = (cluster.file(id, "data"), cluster.file(id, "copy"));
    cluster.pause(id);
    copy(&data, &older);
    cluster.resume(id);
    let known = put(&cluster, b"lost").await;
    cluster.kill_all();
    replace(&data, &older);
    cluster.run_on(id, "recover --force").assert_code(0);
    cluster.restart(id).await;
    assert!(put(&cluster, b"after").await > known + 1_000_000_000);
}

/// A variable names the client's file.
#[tokio::test]
async fn a_restored_backup_has_what_was_acknowledged_before_it() {
    let old = Cluster::start(1).await;
    old.client().put(b"k", b"acknowledged").await.expect("written");
    old.run("RAFT_CLIENT_CONFIG=client.toml backup --timeout 60s backup").assert_code(0);
    let mut new = Cluster::prepare(1, "");
    new.run_on(NodeId(1), &format!("restore {}", old.dir().join("backup").display())).assert_code(0);
    new.start_all().await;
    let found = new.client().get(b"k", Consistency::Linearizable).await.expect("read");
    assert_eq!(found.expect("kept").value, "acknowledged");
}

#[tokio::test]
async fn a_wrong_certificate_changes_no_file() {
    let cluster = Cluster::prepare(2, "");
    let id = NodeId(1);
    cluster.edit(id, "certs/node-1.pem", "certs/node-2.pem");
    cluster.edit(id, "certs/node-1.key", "certs/node-2.key");
    let files = || fs::read_dir(cluster.file(id, "data")).map_or(0, Iterator::count);
    cluster.ask_for_cluster(id);
    let before = files();
    for line in ["serve", "serve --join"] {
        cluster.run_on(id, line).assert_says(1, "the certificate is for node 2");
        assert_eq!(files(), before, "{line}");
    }
}
