//! The program's commands, at a `Replica` and at a node with another state machine.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_node::client::{Service, ServiceLimits};
use raft_node::{Consistency, NodeId, Raft, Replica, TlsIdentity};
use testkit::apps::Gated;
use testkit::files::named;
use testkit::{CLUSTER, Cluster, Exited, Run as _, eventually, machines};
use tokio::time::sleep;

fn tls(files: &Cluster, id: NodeId) -> TlsIdentity {
    let file = |name: &str| files.dir().join("certs").join(name);
    TlsIdentity::load(&file("ca.pem"), &file(&format!("node-{id}.pem")), &file(&format!("node-{id}.key"))).unwrap()
}

/// Starts a replica in this process, with the certificate and the address of one of the prepared nodes.
async fn start(files: &Cluster, id: u64, app: Gated) -> Replica<Gated> {
    let peers = files.ids().into_iter().map(|id| (id, files.address(id)));
    let builder = Replica::builder(app).tls(tls(files, NodeId(id))).peers(peers);
    builder.data_dir(files.dir().join(format!("replica-{id}"))).start().await.unwrap()
}

async fn run(files: &Cluster, line: &str) -> Exited {
    files.command(line).run_async().await
}

#[tokio::test]
async fn the_program_verifies_a_replica_and_refuses_the_commands_of_the_store() {
    let files = Cluster::prepare(2, "");
    let one = start(&files, 1, Gated::default()).await;
    let two = start(&files, 2, Gated::default()).await;
    one.submit(1).await.unwrap();
    for command in ["status", "verify"] {
        run(&files, command).await.assert_code(0);
    }
    let last = one.raft().status().await.unwrap().last_log;
    for (command, call) in [
        ("put key value", "submit"),
        ("delete key", "submit"),
        ("get key", "read"),
        ("scan", "read"),
        ("history status", "read"),
    ] {
        run(&files, command).await.assert_says(1, &format!("`Replica::{call}`"));
    }
    assert_eq!(one.raft().status().await.unwrap().last_log, last);

    // Without a snapshot, node 2 replays its log onto another initial state.
    two.shutdown().await.unwrap();
    let two = start(&files, 2, Gated { sum: 7, ..Gated::default() }).await;
    two.ready().await.unwrap();
    run(&files, "verify").await.assert_says(1, "node 1 against node 2");
    run(&files, "snapshot").await.assert_code(0);
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();

    let names = || BTreeSet::from_iter(named(&files.dir().join("replica-1"), ""));
    let before = names();
    for (command, call) in [
        ("recover --force", "ReplicaBuilder::survivor"),
        ("backup new-file", "raft-node backup"),
        ("restore some-file", "ReplicaBuilder::restore"),
        ("serve", "ReplicaBuilder::start"),
    ] {
        files.run_on(NodeId(1), &format!("{command} --data-dir replica-1")).assert_says(1, &format!("`{call}`"));
    }
    assert_eq!(names(), before);
}

#[tokio::test]
async fn the_program_writes_a_backup_of_a_replica_that_its_builder_restores() {
    let files = Cluster::prepare(1, "");
    let node = start(&files, 1, Gated::default()).await;
    node.submit(5).await.unwrap();
    run(&files, "backup saved --timeout 2m").await.assert_code(0);
    node.back_up(files.path("own")).await.unwrap();
    for file in ["saved", "own"] {
        let inspected = run(&files, &format!("backup --inspect --json {file}")).await.assert_code(0).json();
        assert_eq!((inspected["cluster"].as_str(), inspected.get("keys")), (Some(CLUSTER), None), "{file}");
    }
    run(&files, "backup other --timeout 2m --format etcd").await.assert_says(1, "no keys");
    run(&files, "shards placement --timeout 2m").await.assert_says(1, "runs no `Shards`");
    node.shutdown().await.unwrap();

    let builder = || {
        let builder = Replica::builder(Gated::default()).tls(tls(&files, NodeId(1))).data_dir(files.path("restored"));
        builder.peers([(NodeId(1), files.address(NodeId(1)))])
    };
    builder().restore_async(files.path("saved")).await.unwrap();
    let restored = builder().start().await.unwrap();
    assert_eq!(restored.read(|state| state.sum).await, Ok(5));
    restored.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_program_waits_for_a_checksum_that_takes_longer_than_its_timeout() {
    let files = Cluster::prepare(1, "");
    let app = Gated::default();
    let gate = app.gates.checksum.clone();
    let node = start(&files, 1, app).await;
    node.ready().await.unwrap();
    let closed = gate.closed();
    let verify = files.command("verify --timeout 4s").run_async();
    gate.reached().await;
    sleep(Duration::from_secs(6)).await;
    drop(closed);
    verify.await.assert_code(0);
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_program_writes_nothing_into_the_log_of_another_state_machine() {
    let files = Cluster::prepare(1, "");
    let builder = Raft::builder(machines::Counter::default()).identity(NodeId(1), CLUSTER).tls(tls(&files, NodeId(1)));
    let builder = builder.data_dir(files.dir().join("own")).listen(files.address(NodeId(1)).parse().unwrap());
    let serve = |raft, clients| Service::new(raft, CLUSTER, ServiceLimits::default()).run(clients);
    let raft = builder.serve_clients(serve).start().await.unwrap();
    eventually("it leads", async || raft.read("", Consistency::Linearizable).await).await;
    let last = raft.status().await.unwrap().last_log;
    run(&files, "verify").await.assert_says(1, "no node computes checksums");
    for command in [
        "put key value",
        "put --no-session key value",
        "put --ttl 9s key value",
        "cas --expect 0 key value",
        "delete key",
        "history compact 1",
    ] {
        run(&files, command).await.assert_says(1, "node 1 has no key-value store");
    }
    assert_eq!(raft.status().await.unwrap().last_log, last);
    raft.shutdown();
    raft.stopped().await.unwrap();
}
