//! What the commands say when nodes are down, unknown or silent.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use raft_core::NodeId;
use raft_node::client::protocol::{Request, Response};
use serde_json::json;
use testkit::scripted::Action::{HangUp, Say};
use testkit::scripted::ScriptedNode;
use testkit::{Cluster, Run as _, catches_up};

#[tokio::test]
async fn without_a_majority_the_error_says_so() {
    let mut cluster = Cluster::start(3).await;
    let survivor = cluster.leader().await;
    cluster.others(survivor).into_iter().for_each(|id| cluster.kill(id));
    // At first the survivor may still lead, and accept a command that it cannot commit. That one opens the session, so
    // the put itself was never sent.
    let put = cluster.run("put k v --timeout 5");
    let said = put.assert_says(4, "no leader was found within").text();
    assert!(said.contains(&format!("\n  node {survivor}: no quorum without node ")), "{said}");
    assert!(said.lines().map(|line| line.trim().len()).sum::<usize>() <= 200, "{said}");
    let status = cluster.run("status --json").assert_code(4).json();
    let reachable = status["nodes"].as_array().expect("nodes").iter().filter(|node| node["reachable"] == json!(true));
    assert_eq!(reachable.count(), 1);
    let log = cluster.log(survivor);
    let (_, since_no_leader) = log.rsplit_once("no leader group").expect("it has lost its majority");
    assert_eq!(since_no_leader.matches("campaigning").count(), 1, "{log}");
    assert!(since_no_leader.contains("campaigning: no leader since this node stepped down"), "{log}");

    cluster.prints(survivor, "writes have stopped at this node: no leader").await;
    cluster.spawn(cluster.others(survivor)[0]);
    cluster.prints(survivor, "writes have resumed after").await;
    assert_eq!(cluster.log(survivor).matches("writes have stopped").count(), 1);
}

#[tokio::test]
async fn the_first_node_of_a_new_cluster_is_not_ready_and_is_not_told_to_recover() {
    let (mut cluster, first) = (Cluster::prepare(3, ""), NodeId(1));
    let data = cluster.file(first, "data");
    fs::create_dir_all(&data).and_then(|()| fs::write(data.join("NEW_CLUSTER"), "")).expect("writable");
    cluster.spawn(first);
    cluster.prints(first, "node started").await;
    let status = cluster.is_not_ready(first, "no quorum without node 2, 3").await;
    assert!(!status.not_ready.contains("recover"), "{status:?}");
    assert!(!cluster.log(first).contains("ready to serve"));
    cluster.others(first).into_iter().for_each(|id| cluster.spawn(id));
    cluster.prints(first, "ready to serve clients").await;
}

/// The command line also finds members that the client's configuration does not name: that is seldom changed when a
/// node is added.
#[tokio::test]
async fn members_that_the_configuration_does_not_name_are_found() {
    let mut cluster = Cluster::prepare_to_grow(1, 2, "");
    cluster.spawn(NodeId(1));
    cluster.leader().await;
    cluster.restart(NodeId(2)).await;
    cluster.add_learner(NodeId(2)).await;

    // A node makes no snapshot before it has applied something.
    catches_up(&cluster.client(), NodeId(2)).await;
    let text = fs::read_to_string(cluster.dir().join("client.toml")).expect("it is there");
    let without = |line: &&str| !line.starts_with("2 = ");
    let few = text.lines().filter(without).collect::<Vec<_>>().join("\n");
    fs::write(cluster.dir().join("few.toml"), few).expect("writable");
    let status = cluster.run("status --json --config few.toml").assert_code(0).json();
    assert_eq!((&status["nodes"][1]["node"], &status["nodes"][1]["reachable"]), (&json!(2), &json!(true)));
    cluster.run("snapshot --node 2 --config few.toml").assert_says(0, "node 2: everything up to index");

    // If one node cannot be reached, the others make their snapshots all the same.
    cluster.kill(NodeId(2));
    let made = cluster.run("snapshot --timeout 2s --config few.toml").assert_code(4);
    assert!(made.stdout.contains("node 1: everything up to index"), "{made:?}");
    assert!(made.stderr.contains("no snapshot at node 2") && made.stderr.contains("did not answer"), "{made:?}");
}

/// A host name that cannot be resolved is an error, and no panic.
///
/// The time for each attempt to reach a node must stay bounded. If it grew without end, the client would panic after
/// two seconds.
#[tokio::test]
async fn names_that_nobody_knows_are_an_error() {
    let cluster = Cluster::prepare(1, "");
    let get = cluster.run("RAFT_CLIENT_NODES=1=no-such-host.invalid:7401 get k --timeout 3s").assert_code(4);
    assert!(!get.stderr.contains("panicked"), "{get:?}");
}

/// The answer to a change is lost, and a repeat is refused. If no node says who the members are, the outcome is
/// unknown.
#[tokio::test]
async fn a_change_may_have_been_made_if_nobody_can_be_asked_about_it() {
    let cluster = Cluster::prepare(1, "");
    let changes = AtomicUsize::new(0);
    let _leader = ScriptedNode::start(&cluster, 1, move |request| match request {
        Request::Member { .. } if changes.fetch_add(1, Ordering::Relaxed) > 0 => {
            Say(Response::Refused { later: false, why: "nothing changes".into() })
        }
        _ => HangUp,
    });
    cluster.command("member remove 2 --timeout 1s").run_async().await.assert_code(5);
}
