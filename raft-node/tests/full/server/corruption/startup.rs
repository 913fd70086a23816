//! Nodes whose files are damaged, gone, or older than what they have acknowledged.

use std::fs;
use std::path::Path;
use std::process::Command;

use raft_core::NodeId;
use raft_node::Consistency;
use rocksdb::{DB, Options, SstFileWriter};
use testkit::files::{copy, flip_a_bit, largest, named, noise, replace};
use testkit::{Cluster, eventually, has_status};

use super::{KEEPS_NO_LOG, does_not_start, stops_for_good};

/// Three nodes with 3 MB of values in their files and in a snapshot, and a fourth that is yet to be added.
async fn filled() -> Cluster {
    let mut cluster = Cluster::prepare_to_grow(3, 4, KEEPS_NO_LOG);
    cluster.set(NodeId(1), "repair = false");
    (1..=3).for_each(|id| cluster.spawn(NodeId(id)));
    cluster.leader().await;
    let client = cluster.client();
    for key in 0..1000u32 {
        client.put(&key.to_be_bytes(), &noise(3000)).await.unwrap();
    }
    client.close().await;
    cluster.run("snapshot --node 1").assert_code(0);
    cluster
}

/// Has node 1 lead, and then adds node 4, which needs a snapshot.
async fn add_a_node_through_the_first(cluster: &mut Cluster) {
    cluster.lead(&cluster.client(), NodeId(1)).await;
    cluster.restart(NodeId(4)).await;
    cluster.run(&format!("member add 4 {} --wait 30s", cluster.address(NodeId(4)))).assert_code(0);
}

#[tokio::test]
async fn a_leader_that_finds_its_store_damaged_stops_and_another_sends_the_snapshot() {
    let (mut cluster, id) = (filled().await, NodeId(1));
    assert!(cluster.terminate(id).success());
    let data = cluster.file(id, "data");
    fs::remove_dir_all(data.join("snapshots")).unwrap();
    // Near the end: the node slowly counts its keys, and must not get there before it leads.
    flip_a_bit(&largest(&data.join("kv"), ".sst"), |size| size / 10 * 9);
    cluster.restart(id).await;
    add_a_node_through_the_first(&mut cluster).await;
    stops_for_good(&mut cluster, id, "Corruption");
}

#[tokio::test]
async fn a_leader_that_finds_its_snapshot_damaged_stops() {
    let (mut cluster, id) = (filled().await, NodeId(1));
    let snapshot = largest(&cluster.file(id, "data").join("snapshots"), "snapshot-");
    flip_a_bit(&snapshot, |_| 100_000);
    add_a_node_through_the_first(&mut cluster).await;
    stops_for_good(&mut cluster, id, "not a whole snapshot");
}

/// With few descriptors, RocksDB itself looks at only some files when it opens.
#[tokio::test]
async fn a_node_does_not_start_without_any_one_table_file_of_its_store() {
    let (mut cluster, id) = (Cluster::start(1).await, NodeId(1));
    assert!(cluster.terminate(id).success());
    // Files with one key each, none of which a start has to read.
    let (db, options) = (DB::open_default(cluster.file(id, "data").join("kv")).unwrap(), Options::default());
    for key in 0..20u8 {
        let (mut table, path) = (SstFileWriter::create(&options), cluster.file(id, "table"));
        table.open(&path).unwrap();
        table.put([&1u64.to_be_bytes()[..], b"d", &[key]].concat(), 1u64.to_be_bytes()).unwrap();
        table.finish().and_then(|()| db.ingest_external_file(vec![path])).unwrap();
    }
    drop(db);
    cluster.restart(id).await;
    assert!(cluster.client().get(&[19], Consistency::Stale).await.unwrap().is_some());
    assert!(cluster.terminate(id).success());
    let tables = named(&cluster.file(id, "data").join("kv"), ".sst");
    assert!(tables.len() >= 20, "{tables:?}");
    for table in tables {
        let aside = cluster.file(id, "aside");
        fs::rename(&table, &aside).unwrap();
        let mut limited = Command::new("sh");
        limited.args(["-c", "ulimit -n 64 && exec \"$@\"", "sh"]);
        cluster.spawn_in(id, &limited);
        assert_eq!(cluster.ended(id).code(), Some(1));
        let (log, name) = (cluster.log(id), table.file_name().unwrap().to_string_lossy().into_owned());
        let said = log.rsplit_once("\nerror: ").unwrap_or_default().1;
        assert!(said.contains(&name) && said.contains("member replace"), "{log}");
        fs::rename(aside, table).unwrap();
    }
}

#[tokio::test]
async fn a_node_stops_when_its_files_vanish_and_does_not_begin_anew() {
    let ways: [fn(&Path); 3] = [
        |data| fs::rename(data, data.with_extension("moved")).unwrap(),
        |data| fs::rename(data.join("log"), data.with_extension("moved")).unwrap(),
        |data| fs::remove_file(largest(&data.join("log"), ".log")).unwrap(),
    ];
    for take_away in ways {
        let (mut cluster, id) = (Cluster::start(1).await, NodeId(1));
        cluster.client().put(b"k", b"v").await.unwrap();
        take_away(&cluster.file(id, "data"));
        stops_for_good(&mut cluster, id, "deleted, moved");
    }
}

#[tokio::test]
async fn a_service_manager_can_tell_damage_from_other_failures() {
    let (mut cluster, id) = (Cluster::start(1).await, NodeId(1));
    let serve = "serve --damage-exit-code 65";
    let said = cluster.run_on(id, serve).assert_code(1).text();
    assert!(!said.contains("member replace"), "the directory is only in use: {said}");
    let data = cluster.file(id, "data");
    fs::rename(data.join("log"), data.with_extension("moved")).unwrap();
    assert_eq!(cluster.ended(id).code(), Some(1));
    cluster.run_on(id, serve).assert_says(65, "member replace 1");
}

#[tokio::test]
async fn an_older_copy_of_the_log_alone_is_refused_with_either_engine() {
    let mut cluster = Cluster::start(2).await;
    let paths = |cluster: &Cluster, id| [cluster.file(id, "data").join("log"), cluster.file(id, "copy")];
    for id in cluster.ids() {
        cluster.kill(id);
        let [log, old] = paths(&cluster, id);
        copy(&log, &old);
        cluster.restart(id).await;
    }
    cluster.leader().await;
    cluster.client().put(b"k", b"v").await.unwrap();
    for id in cluster.ids() {
        assert!(cluster.terminate(id).success());
        let [log, old] = paths(&cluster, id);
        replace(&log, &old);
        cluster.spawn(id);
        does_not_start(&mut cluster, id, "mark");
    }
}

#[tokio::test]
async fn a_follower_that_is_reverted_to_an_older_copy_catches_up() {
    let mut cluster = Cluster::start_with(3, "[raft]\nelection_timeout_ms = 2000\n").await;
    let (client, leader) = (cluster.client(), cluster.leader().await);
    let id = cluster.others(leader)[0];
    let (data, old) = (cluster.file(id, "data"), cluster.file(id, "copy"));
    client.put(b"k", b"old").await.unwrap();
    cluster.set(id, "repair = false");
    cluster.kill(id);
    copy(&data, &old);
    cluster.restart(id).await;
    let revision = client.put(b"k", b"new").await.unwrap();
    has_status(&client, leader, "the follower acknowledges", |it| it.followers.get(&id) >= Some(&revision)).await;
    cluster.kill(id);
    replace(&data, &old);
    cluster.restart(id).await;
    let there = cluster.client_of(id);
    let has_it = async || there.get(b"k", Consistency::Stale).await.ok()?.filter(|found| found.value == "new");
    eventually("it has the write again", has_it).await;
}

#[tokio::test]
async fn a_killed_node_applies_what_it_had_applied_before_without_a_leader() {
    let mut cluster = Cluster::start(2).await;
    cluster.client().put(b"k", b"v").await.unwrap();
    let index = cluster.client().put(b"k", b"last").await.unwrap();
    for id in cluster.ids() {
        let file = cluster.file(id, "data").join("digest");
        eventually("the digest has the entry", async || last_in_digest(&file) >= Some(index)).await;
    }
    cluster.kill_all();
    for id in cluster.ids() {
        cluster.restart(id).await;
        let client = cluster.client();
        assert!(client.status(id).await.unwrap().commit_index >= index, "node {id}");
        let has_it = async || client.get(b"k", Consistency::Stale).await.ok()?.filter(|found| found.value == "last");
        eventually("it has the write", has_it).await;
        cluster.kill(id);
    }
}

/// The index of the last entry that the file `digest` covers.
fn last_in_digest(file: &Path) -> Option<u64> {
    let (_format, _incarnation, _origin, _term, index): (u8, u128, u64, u64, u64) =
        postcard::from_bytes(fs::read(file).ok()?.get(4..)?).ok()?;
    Some(index)
}

#[tokio::test]
async fn a_node_whose_committed_entries_are_contradicted_stops_and_keeps_them() {
    is_contradicted(true).await;
}

#[tokio::test]
async fn a_node_whose_store_has_lost_the_contradicted_entries_in_a_crash_stops_and_keeps_them() {
    is_contradicted(false).await;
}

/// Node 1 and a later copy of node 3 commit a write. Then nodes 2 and 3 commit another in its place. `is_flushed`: the
/// store of node 1 has made the write durable before that node is killed.
async fn is_contradicted(is_flushed: bool) {
    let mut cluster = Cluster::start(3).await;
    let [first, second, third] = [1, 2, 3].map(NodeId);
    let (data, old) = (cluster.file(third, "data"), cluster.file(third, "copy"));
    cluster.client().put(b"owner", b"nobody").await.unwrap();
    cluster.lead(&cluster.client(), first).await;
    [second, third].into_iter().for_each(|id| cluster.kill(id));
    copy(&data, &old);
    cluster.restart(third).await;
    cluster.leader().await;
    // The others will begin a new term at each index. The later the write, the less likely that its term is theirs.
    let client = cluster.client();
    for _ in 0..2 {
        client.put(b"filler", b"").await.unwrap();
    }
    let index = client.put(b"owner", b"alice").await.unwrap();
    if is_flushed {
        cluster.run("snapshot --node 1").assert_code(0);
    }
    let digest = cluster.file(first, "data").join("digest");
    eventually("the digest has the entry", async || last_in_digest(&digest) >= Some(index)).await;
    [first, third].into_iter().for_each(|id| cluster.kill(id));
    replace(&data, &old);
    for id in [second, third] {
        cluster.restart(id).await;
    }
    // Terms beyond those of node 1, and entries of these terms at its indexes.
    for id in [second, third, second, third, second, third] {
        cluster.lead(&cluster.client(), id).await;
    }
    cluster.client().put(b"owner", b"bob").await.unwrap();
    cluster.spawn(first);
    stops_for_good(&mut cluster, first, "divergence");
    assert!(!cluster.file(first, "data").join("DAMAGED").exists(), "it must not be repaired");
    cluster.run("status --timeout 3s").assert_says(1, "node 1 differs from node ");
    assert!(cluster.log(first).contains("does not repair itself: the logs have diverged"));
    if is_flushed {
        cluster.run_on(first, "backup --stale backup").assert_code(0);
        assert!(fs::read(cluster.dir().join("backup")).unwrap().windows(5).any(|bytes| bytes == b"alice"));
    }
    [second, third].into_iter().for_each(|id| cluster.kill(id));
    fs::remove_file(cluster.file(first, "data").join("DIVERGED")).unwrap();
    cluster.restart(first).await;
    let client = cluster.client();
    let has_it = async || client.get(b"owner", Consistency::Stale).await.ok()?.filter(|found| found.value == "alice");
    eventually("it still has the write", has_it).await;
}
