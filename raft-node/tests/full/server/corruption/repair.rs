//! Damaged nodes that are rebuilt from the others, without a person or by one command.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use raft_core::NodeId;
use raft_core::sim::linearizability::Action;
use raft_node::Consistency;
use raft_node::client::protocol::NodeStatus;
use raft_node::client::{Client, Error};
use testkit::files::{contents, copy, flip_a_bit, largest, named, noise, replace};
use testkit::{Cluster, Load, TIMEOUT, Writes, eventually, rounds};

/// The scrub begins soon, the log is soon too short for a new node, and a leader outlasts a busy machine.
const SETTINGS: &str =
    "scrub_pause_ms = 1000\n[snapshot]\nkeep_entries = 50\nlag_bytes = 0\n[raft]\nelection_timeout_ms = 1500\n";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Part {
    Log,
    Table,
    Manifest,
    Snapshot,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Harm {
    Flip,
    Cut,
    Removal,
}

/// A client that writes a new key every 20 ms.
fn start_load(cluster: &Cluster) -> Load<Action> {
    let mut load = Load::new();
    let writes = Writes { may_fail: true, new_keys: true, pause: Duration::from_millis(20), ..Writes::default() };
    load.write(cluster.client(), "key", writes);
    load
}

/// Stops the load, and checks that each node has every acknowledged write.
async fn finish(load: Load<Action>, cluster: &Cluster) {
    let history = load.verify(&cluster.client()).await;
    for id in cluster.ids() {
        cluster.has_final_values(id, &history).await;
    }
}

fn patient(cluster: &Cluster) -> Client {
    cluster.client_with(|config| config.timeout = TIMEOUT)
}

/// A cluster whose nodes all know which member they are.
async fn started(count: u64) -> Cluster {
    let cluster = Cluster::start_with(count, SETTINGS).await;
    let is_noted = |id: &NodeId| cluster.file(*id, "data").join("member").exists();
    eventually("the records are written", async || cluster.ids().iter().all(is_noted)).await;
    cluster
}

/// Waits until all nodes are voters that can serve, and their statuses are as `wanted`.
async fn healthy(cluster: &Cluster, wanted: impl Fn(&BTreeMap<NodeId, NodeStatus>) -> bool) {
    let client = cluster.client();
    let count = cluster.ids().len();
    let is_well = |status: &NodeStatus| {
        let voters = status.members.values().filter(|member| member.role == "voter").count();
        voters == count && status.not_ready.is_empty() && status.metrics["repair.running"] == 0
    };
    eventually("all nodes are healthy", async || {
        let answers = client.status_of_all().await.into_iter();
        let all: BTreeMap<_, _> = answers.filter_map(|(id, status)| Some((id, status.ok()?))).collect();
        (all.len() == count && all.values().all(is_well) && wanted(&all)).ok_or(all)
    })
    .await;
    client.close().await;
}

/// Runs `raft-node verify`. It fails as well if the machine is too busy, or a new node has not been compared yet.
async fn verify(cluster: &Cluster) {
    eventually("verify succeeds", async || {
        let verified = cluster.run("verify --timeout 30s");
        assert!(verified.code == 0 || !verified.text().contains("differ"), "{verified:?}");
        (verified.code == 0).ok_or(verified)
    })
    .await;
}

fn set_aside(data: &Path) -> Vec<PathBuf> {
    named(data, "set-aside-")
}

/// Waits until a write is on the disk of node `id`, and the leader knows that.
async fn write_through(cluster: &Cluster, id: NodeId, value: &[u8]) {
    let client = cluster.client();
    let revision = patient(cluster).put(b"marker", value).await.unwrap();
    let is_counted = |status: &NodeStatus| {
        let own = (status.node == id && status.role == "leader").then_some(&status.durable_index);
        own.or(status.followers.get(&id)).is_some_and(|index| *index >= revision)
    };
    eventually("it has the write", async || client.status_of_all().await.values().flatten().any(is_counted)).await;
    client.close().await;
}

/// Kills a node, and damages one of its files. Returns its path within the data directory.
async fn damage(cluster: &mut Cluster, id: NodeId, part: Part, harm: Harm) -> PathBuf {
    let (data, marker) = (cluster.file(id, "data"), noise(32));
    write_through(cluster, id, &noise(30_000)).await;
    eventually("a snapshot", async || patient(cluster).snapshot(id, TIMEOUT).await.ok()).await;
    // Far from the end of the log, and covered by its mark: a crash does not explain the damage.
    write_through(cluster, id, &marker).await;
    let mark = || fs::read(data.join("log.mark")).unwrap();
    for _ in 0..2 {
        let before = mark();
        write_through(cluster, id, &noise(5000)).await;
        eventually("the mark moves", async || mark() != before).await;
    }
    cluster.kill(id);
    let middle = |file: PathBuf| (fs::metadata(&file).unwrap().len() as usize / 2, file);
    let (at, file) = match part {
        Part::Log => {
            let mut all = contents(&data.join("log")).into_iter().rev();
            all.find_map(|(file, bytes)| {
                Some((bytes.windows(16).position(|it| marker.windows(16).step_by(16).any(|half| half == it))?, file))
            })
            .unwrap()
        }
        Part::Table => middle(largest(&data.join("kv"), ".sst")),
        Part::Manifest => middle(largest(&data.join("kv"), "MANIFEST-")),
        Part::Snapshot => middle(largest(&data.join("snapshots"), "snapshot-")),
    };
    match harm {
        Harm::Flip => flip_a_bit(&file, |_| at),
        Harm::Cut => fs::File::options().write(true).open(&file).unwrap().set_len(at as u64).unwrap(),
        Harm::Removal => fs::remove_file(&file).unwrap(),
    }
    file.strip_prefix(data).unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_node_is_rebuilt_under_load() {
    let mut cluster = started(3).await;
    let (load, client) = (start_load(&cluster), patient(&cluster));
    // Nodes 1 and 3 keep their logs in RocksDB, and node 2 in a journal.
    let cases = [
        (2, Part::Log, Harm::Flip),
        (1, Part::Table, Harm::Removal),
        (3, Part::Snapshot, Harm::Flip),
        (1, Part::Snapshot, Harm::Cut),
        (2, Part::Table, Harm::Flip),
        (3, Part::Log, Harm::Flip),
        (2, Part::Log, Harm::Cut),
        (1, Part::Log, Harm::Cut),
        (2, Part::Log, Harm::Removal),
        (3, Part::Log, Harm::Removal),
        (1, Part::Table, Harm::Cut),
        (3, Part::Manifest, Harm::Flip),
        (1, Part::Manifest, Harm::Cut),
        (2, Part::Manifest, Harm::Removal),
        (3, Part::Snapshot, Harm::Removal),
    ];
    for (id, part, harm) in cases.into_iter().take(rounds(2, 15) as usize) {
        let (id, data) = (NodeId(id), cluster.file(NodeId(id), "data"));
        let before = client.status(id).await.unwrap();
        let file = damage(&mut cluster, id, part, harm).await;
        let damaged = fs::read(data.join(&file)).ok();
        cluster.spawn(id);
        // A snapshot is made again when one is needed. A store that has lost the end of its manifest may be an earlier
        // one, for which the log still has all entries.
        let may_be_harmless = matches!((part, harm), (Part::Snapshot, Harm::Removal) | (Part::Manifest, Harm::Cut));
        let is_rebuilt = |status: &NodeStatus| status.metrics["repair.count"] == before.metrics["repair.count"] + 1;
        healthy(&cluster, |all| may_be_harmless || is_rebuilt(&all[&id])).await;
        let after = client.status(id).await.unwrap();
        println!("{part:?}, {harm:?}, node {id}: rebuilt: {}", is_rebuilt(&after));
        if is_rebuilt(&after) {
            assert_ne!(after.identity, before.identity);
            let counter = |name: &str| after.metrics[&format!("repair.{name}")];
            assert!(
                counter("started") > 0 && counter("finished") >= counter("started") && counter("set_aside_bytes") > 0
            );
            let [folder] = &set_aside(&data)[..] else { panic!("one folder is set aside") };
            // A damaged snapshot gets another name.
            assert!(
                damaged.is_none_or(|damaged| contents(folder).values().any(|kept| *kept == damaged)),
                "{file:?} is kept"
            );
            fs::remove_dir_all(folder).unwrap();
        }
        verify(&cluster).await;
    }
    finish(load, &cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reverted_node_is_rebuilt_under_load() {
    let mut cluster = started(3).await;
    let (load, leader) = (start_load(&cluster), cluster.leader().await);
    let id = cluster.others(leader)[0];
    let (data, old) = (cluster.file(id, "data"), cluster.file(id, "copy"));
    cluster.kill(id);
    copy(&data, &old);
    cluster.restart(id).await;
    write_through(&cluster, id, b"new").await;
    cluster.kill(id);
    replace(&data, &old);
    cluster.spawn(id);
    healthy(&cluster, |all| all[&id].identity != 0).await;
    assert_eq!(set_aside(&data).len(), 1);
    verify(&cluster).await;
    finish(load, &cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_two_of_three_damaged_nothing_is_served_and_nothing_is_deleted() {
    let mut cluster = started(3).await;
    let (load, damaged) = (start_load(&cluster), [2, 3].map(NodeId));
    damage(&mut cluster, damaged[0], Part::Log, Harm::Flip).await;
    damage(&mut cluster, damaged[1], Part::Log, Harm::Flip).await;
    drop(load);
    let logs = |cluster: &Cluster| {
        let mut all: BTreeMap<_, _> = damaged.iter().flat_map(|id| contents(&cluster.file(*id, "data"))).collect();
        // RocksDB writes other files of its own whenever it is opened.
        all.retain(|path, _| {
            path.parent().is_some_and(|it| it.ends_with("log"))
                && path.extension().is_some_and(|it| it == "log" || it == "journal")
        });
        all
    };
    let before = logs(&cluster);
    damaged.into_iter().for_each(|id| cluster.spawn(id));
    let client = cluster.client();
    assert!(matches!(client.get(b"marker", Consistency::Linearizable).await, Err(Error::Timeout { .. })));
    assert!(client.put(b"k", b"v").await.is_err());
    for id in damaged {
        assert_eq!(cluster.ended(id).code(), Some(1));
        assert!(cluster.log(id).contains("does not repair itself: no majority"));
        assert_eq!(set_aside(&cluster.file(id, "data")), [] as [PathBuf; 0]);
    }
    assert!(!before.is_empty() && logs(&cluster) == before);
    assert_eq!(client.status(NodeId(1)).await.unwrap().members.len(), 3);
}

fn record_damage(cluster: &mut Cluster, id: NodeId) {
    cluster.kill(id);
    fs::write(cluster.file(id, "data").join("DAMAGED"), "a test says so").unwrap();
}

fn is_not_repaired(cluster: &mut Cluster, id: NodeId, why: &str) {
    cluster.spawn(id);
    assert_eq!(cluster.ended(id).code(), Some(1));
    let log = cluster.log(id);
    let (_, said) = log.rsplit_once("does not repair itself: ").unwrap_or_default();
    assert!(said.lines().next().is_some_and(|line| line.contains(why)) && said.contains("member replace"), "{log}");
}

#[tokio::test]
async fn two_of_five_are_rebuilt_one_after_the_other() {
    let (mut cluster, damaged) = (started(5).await, [1, 4].map(NodeId));
    damaged.into_iter().for_each(|id| record_damage(&mut cluster, id));
    damaged.into_iter().for_each(|id| cluster.spawn(id));
    healthy(&cluster, |all| damaged.iter().all(|id| all[id].identity != 0)).await;
    assert!(damaged.iter().any(|id| cluster.log(*id).contains("is being repaired")));
}

#[tokio::test]
async fn a_repair_goes_on_after_all_nodes_have_crashed_and_a_copy_does_not_repeat_it() {
    let (mut cluster, id) = (started(3).await, NodeId(3));
    let (data, old) = (cluster.file(id, "data"), cluster.file(id, "copy"));
    record_damage(&mut cluster, id);
    copy(&data, &old);
    cluster.spawn(id);
    eventually("it is removed", async || !set_aside(&data).is_empty()).await;
    cluster.kill_all();
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    healthy(&cluster, |all| all[&id].metrics["repair.count"] == 1).await;

    cluster.kill(id);
    replace(&data, &old);
    is_not_repaired(&mut cluster, id, "another data directory");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn what_is_not_repaired_takes_one_command() {
    let (mut cluster, id) = (started(3).await, NodeId(3));
    let (load, data) = (start_load(&cluster), cluster.file(id, "data"));
    let replace = |cluster: &Cluster| cluster.run("member replace 3 --timeout 30s");
    healthy(&cluster, |_| true).await;
    replace(&cluster).assert_says(1, "nothing to replace");
    record_damage(&mut cluster, id);
    fs::remove_file(data.join("member")).unwrap();
    is_not_repaired(&mut cluster, id, "which member it is");
    // As an initial voter, and then with `--join`.
    for spawn in [Cluster::spawn, Cluster::spawn_joining] {
        cluster.wipe(id);
        spawn(&mut cluster, id);
        cluster.is_not_ready(id, "another data directory").await;
        replace(&cluster).assert_says(0, "node 3 is a voter");
        healthy(&cluster, |all| all[&id].identity != 0).await;
        cluster.kill(id);
    }
    cluster.restart(id).await;
    finish(load, &cluster).await;
    cluster.set(id, "repair = false");
    record_damage(&mut cluster, id);
    is_not_repaired(&mut cluster, id, "turned off");
}

#[tokio::test]
async fn a_healthy_learner_is_not_replaced() {
    let (mut cluster, learner) = (Cluster::prepare_to_grow(1, 2, ""), NodeId(2));
    cluster.restart(NodeId(1)).await;
    cluster.restart(learner).await;
    cluster.run(&format!("member add 2 {} --learner", cluster.address(learner))).assert_code(0);
    cluster.run("member replace 2").assert_says(1, "nothing to replace").assert_says(1, "member promote");
    assert_eq!(cluster.client().status(NodeId(1)).await.unwrap().members[&learner].role, "learner");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_settings_came_through_a_pipe_is_rebuilt() {
    let mut cluster = started(3).await;
    let id = NodeId(1);
    damage(&mut cluster, id, Part::Table, Harm::Removal).await;
    let mut shell = Command::new("bash");
    let script = r#"cd "$(dirname "$3")" && exec "$0" serve --data-dir node-1.data --config - < <(cat "$3")"#;
    cluster.spawn_in(id, shell.args(["-c", script]));
    healthy(&cluster, |all| all[&id].metrics["repair.count"] == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_says_that_it_is_being_repaired() {
    // The snapshot that it needs takes minutes to arrive.
    let settings = SETTINGS.replace("keep_entries = 50", "keep_entries = 0\nmax_bytes_per_second = 100000");
    let mut cluster = Cluster::start_with(3, &settings).await;
    let (id, client) = (NodeId(1), patient(&cluster));
    for key in 0..20 {
        client.put(&[key], &noise(1_000_000)).await.unwrap();
    }
    eventually("the record is written", async || cluster.file(id, "data").join("member").exists()).await;
    for id in cluster.ids() {
        eventually("a snapshot", async || client.snapshot(id, TIMEOUT).await.ok()).await;
    }
    damage(&mut cluster, id, Part::Table, Harm::Removal).await;
    cluster.spawn(id);
    cluster.is_not_ready(id, "it is being repaired").await;
}
