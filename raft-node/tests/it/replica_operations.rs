//! A replica is compared, monitored, and met by the program's commands.

use std::collections::{BTreeSet, HashSet};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use raft_node::client::{Service, ServiceLimits};
use raft_node::testing::{TestCluster, TestError};
use raft_node::{App, NodeId, Raft, Replica, ReplicaError, TlsIdentity, VerifyError, pki};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use xtask_cluster::{Cluster, free_addresses};

use crate::groups::sleep::eventually;
use crate::replica::Site;

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Numbers<const HAS_CHECKSUM: bool = true>(HashSet<u32>);

#[derive(Serialize, Deserialize)]
enum Change {
    Fill,
    /// Takes those that come first, and so other ones in each process.
    TakeHalf,
    MakeSlow,
}

/// With this number in the set, a checksum takes 7 s.
const SLOW: u32 = u32::MAX;

impl<const HAS_CHECKSUM: bool> App for Numbers<HAS_CHECKSUM> {
    type Command = Change;
    type Reply = ();

    fn apply(&mut self, change: Change) {
        match change {
            Change::Fill => self.0.extend(0..200),
            Change::TakeHalf => self.0 = self.0.iter().copied().skip(100).collect(),
            Change::MakeSlow => self.0.extend([SLOW]),
        }
    }

    fn checksum(&self) -> Option<u64> {
        if self.0.contains(&SLOW) {
            std::thread::sleep(std::time::Duration::from_secs(7));
        }
        raft_node::checksum(&self.0.iter().collect::<BTreeSet<_>>()).filter(|_| HAS_CHECKSUM)
    }
}

#[tokio::test]
async fn an_apply_that_depends_on_the_order_of_a_hash_set_is_found() {
    let cluster = TestCluster::<Numbers>::start(3).await.unwrap();
    let follower = cluster.follower().await.unwrap();
    let (index, ()) = follower.submit_with_index(Change::Fill).await.unwrap();
    assert!(follower.verify().await.unwrap() > index);
    cluster.compare().await.unwrap();

    follower.submit(Change::TakeHalf).await.unwrap();
    let error = follower.verify().await.unwrap_err();
    assert_eq!(error.to_string(), "the states differ: node 1 against node 2 against node 3");
    assert!(matches!(cluster.verify().await, Err(TestError::Verify(VerifyError::Differ { .. }))));
    assert!(matches!(cluster.compare().await, Err(TestError::Differs(..))));
}

#[tokio::test]
async fn a_recovered_replica_has_its_state_and_tells_a_reader_of_lost_changes_that_it_has_missed_some() {
    let site = Site::new(2);
    let builder = || site.builder(Numbers::<true>::default(), 1, &[1]).keep_changes(1 << 20);
    let one = builder().start().await.unwrap();
    let (last, ()) = one.submit_with_index(Change::Fill).await.unwrap();
    one.shutdown().await.unwrap();
    builder().survivor_async().await.unwrap().recover_async().await.unwrap();

    let one = builder().start().await.unwrap();
    for _ in 0..10 {
        one.submit(Change::MakeSlow).await.unwrap();
    }
    let lost = raft_node::LogIndex(last.0 + 5);
    assert!(matches!(one.changes_after(lost).next().await, Err(ReplicaError::Missed { .. })));
    let two = site.builder(Numbers::<true>::default(), 2, &[]).start().await.unwrap();
    one.add_voter(two.id(), site.address(2)).await.unwrap();
    assert_eq!(two.read(|numbers| numbers.0.len()).await, Ok(201));
    two.shutdown().await.unwrap();
    one.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_member_without_a_checksum_is_never_taken_for_equal() {
    let mut cluster = TestCluster::<Numbers<false>>::start(1).await.unwrap();
    let error = cluster.verify().await.unwrap_err();
    assert_eq!(error.to_string(), "node 1 is not compared: its application gives no `checksum`");
    cluster.crash(NodeId(1)).await.unwrap();

    let mut cluster = TestCluster::<Numbers>::start(3).await.unwrap();
    let down = cluster.follower().await.unwrap().id();
    cluster.crash(down).await.unwrap();
    let outcome = cluster.leader().await.unwrap().verify().await;
    assert!(matches!(&outcome, Err(VerifyError::NotCompared { nodes, .. }) if nodes.keys().eq([&down])), "{outcome:?}");
}

pub(crate) async fn get(address: SocketAddr, path: &str) -> String {
    let (mut stream, mut response) = (tokio::net::TcpStream::connect(address).await.unwrap(), String::new());
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn a_replica_serves_metrics_health_and_the_status_page() {
    let site = Site::new(2);
    let builder = |id, address| {
        site.builder(Numbers::<true>::default(), id, &[1, 2]).metrics(address).scrub(1 << 30, std::time::Duration::ZERO)
    };
    let any = "127.0.0.1:0".parse().unwrap();
    let (one, two) = (builder(1, any).start().await.unwrap(), builder(2, any).start().await.unwrap());
    let (address, leader) = (one.metrics_address().unwrap(), one.ready().await.unwrap());
    for (path, words) in [
        ("/health", "\r\nready\n"),
        ("/readyz", "\r\nok\n"),
        ("/", &format!("Node {leader} leads")),
        ("/metrics", "\nraft_ready 1\n"),
        ("/metrics", "\nraft_app_version 0\n"),
        ("/metrics", "\nraft_disk_free_bytes "),
    ] {
        eventually(words, async || get(address, path).await.contains(words).then_some(())).await;
    }
    let has_scrubbed =
        async || (!get(address, "/metrics").await.contains("\nraft_scrub_passes_total 0\n")).then_some(());
    eventually("the scrub has read all", has_scrubbed).await;

    two.raft().snapshot().await.unwrap();
    let snapshot = crate::damage::largest(&site.dir.path().join("2/snapshots"), "snapshot-");
    crate::damage::flip_a_bit(&snapshot, |length| length - 1);
    let health = async || get(two.metrics_address().unwrap(), "/health").await;
    eventually("the damage is told", async || health().await.contains("make a new snapshot").then_some(())).await;

    two.shutdown().await.unwrap();
    let taken = builder(2, address).start().await.unwrap_err().to_string();
    assert!(taken.contains(&format!("cannot listen at {address} for `metrics`")), "{taken}");
    eventually("it is unhealthy", async || get(address, "/health").await.contains(" 503 ").then_some(())).await;
    one.shutdown().await.unwrap();
    builder(1, address).start().await.unwrap().shutdown().await.unwrap();
}

/// The certificates and configuration files of a cluster, whose nodes run in this process.
struct Files {
    cluster: Cluster,
    _dir: TempDir,
}

impl Files {
    fn new(nodes: u64) -> Self {
        let (dir, program) = (tempfile::tempdir().unwrap(), Path::new(env!("CARGO_BIN_EXE_raft-node")));
        let cluster = Cluster::create(dir.path(), program, "numbers", free_addresses(nodes).unwrap()).unwrap();
        Files { cluster, _dir: dir }
    }

    fn tls(&self, id: u64) -> TlsIdentity {
        let [ca, cert, key] = self.cluster.certificate(&format!("node-{id}"));
        TlsIdentity::load(&ca, &cert, &key).unwrap()
    }

    async fn start(&self, id: u64) -> Replica<Numbers> {
        let peers = self.cluster.addresses.iter().map(|(id, address)| (NodeId(*id), address.to_string()));
        let builder = Replica::builder(Numbers::default()).tls(self.tls(id)).peers(peers);
        builder.data_dir(self.cluster.dir().join(format!("replica-{id}"))).start().await.unwrap()
    }

    /// Runs the program with this configuration file. Returns what it has printed, as an error if it has failed.
    async fn run(&self, config: &str, arguments: &str) -> Result<String, String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_raft-node"));
        command.args(arguments.split(' ')).args(["--config", config]).current_dir(self.cluster.dir());
        let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }
}

#[tokio::test]
async fn the_program_verifies_a_replica_and_refuses_the_commands_of_the_store() {
    let files = Files::new(2);
    let (one, two) = (files.start(1).await, files.start(2).await);
    one.submit(Change::Fill).await.unwrap();
    for command in ["status", "snapshot", "verify"] {
        files.run("client.toml", command).await.unwrap();
    }
    let last = one.raft().status().await.unwrap().last_log;
    for (command, call) in [
        ("put key value", "submit"),
        ("delete key", "submit"),
        ("get key", "read"),
        ("scan", "read"),
        ("history status", "read"),
    ] {
        let refusal = files.run("client.toml", command).await.unwrap_err();
        assert!(refusal.contains(&format!("`Replica::{call}`")), "{command}: {refusal}");
    }
    assert_eq!(one.raft().status().await.unwrap().last_log, last);

    one.submit(Change::TakeHalf).await.unwrap();
    let differs = files.run("client.toml", "verify").await.unwrap_err();
    assert!(differs.contains("node 1 against node 2"), "{differs}");
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();

    let names = || {
        let entries = std::fs::read_dir(files.cluster.dir().join("replica-1")).unwrap();
        entries.map(|entry| entry.unwrap().file_name()).collect::<BTreeSet<_>>()
    };
    let before = names();
    files.cluster.configure(1, &files.cluster.addresses, "").unwrap();
    for (command, call) in [
        ("recover --force", "ReplicaBuilder::survivor"),
        ("backup new-file", "Replica::back_up"),
        ("restore some-file", "ReplicaBuilder::restore"),
        ("serve", "ReplicaBuilder::start"),
    ] {
        let refusal = files.run("node-1.toml", &format!("{command} --data-dir replica-1")).await.unwrap_err();
        assert!(refusal.contains(&format!("`{call}`")), "{command}: {refusal}");
    }
    assert_eq!(names(), before);
}

#[tokio::test]
async fn the_program_waits_for_a_checksum_that_takes_longer_than_its_timeout() {
    let files = Files::new(1);
    let node = files.start(1).await;
    node.submit(Change::MakeSlow).await.unwrap();
    files.run("client.toml", "verify --timeout 4s").await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_program_writes_nothing_into_the_log_of_another_state_machine() {
    let files = Files::new(1);
    let builder = Raft::builder(crate::guest::Forgetful::default()).identity(NodeId(1), "numbers").tls(files.tls(1));
    let builder = builder.data_dir(files.cluster.dir().join("own")).listen(files.cluster.addresses[&1]);
    let serve = |raft, clients| Service::new(raft, "numbers", ServiceLimits::default()).run(clients);
    let raft = builder.serve_clients(serve).start().await.unwrap();
    eventually("it leads", async || raft.read("", raft_node::Consistency::Linearizable).await.ok()).await;
    let last = raft.status().await.unwrap().last_log;
    let refusal = files.run("client.toml", "verify").await.unwrap_err();
    assert!(refusal.contains("no node computes checksums"), "{refusal}");
    for command in [
        "put key value",
        "put --no-session key value",
        "put --ttl 9s key value",
        "cas --expect 0 key value",
        "delete key",
        "history compact 1",
    ] {
        let refusal = files.run("client.toml", command).await.unwrap_err();
        assert!(refusal.contains("node 1 has no key-value store"), "{command}: {refusal}");
    }
    assert_eq!(raft.status().await.unwrap().last_log, last);
    raft.shutdown();
    raft.stopped().await.unwrap();
}

#[test]
fn processes_that_start_together_share_one_authority() {
    let dir = tempfile::tempdir().unwrap();
    let certs = dir.path().join("certs");
    let authority_seen_by = |id| {
        let tls = pki::local(&certs, "demo", NodeId(id)).unwrap();
        assert_eq!(tls.name().identity, raft_net::PeerIdentity::Node(NodeId(id)));
        std::fs::read(certs.join("ca.pem")).unwrap()
    };
    let seen = std::thread::scope(|scope| {
        [1, 2, 3, 4].map(|id| scope.spawn(move || authority_seen_by(id))).map(|thread| thread.join().unwrap())
    });
    assert_eq!(BTreeSet::from(seen).len(), 1);
}
