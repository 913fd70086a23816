//! The native client, its sessions, and the commands with which a user begins.

use std::fs;
use std::net::UdpSocket;
use std::process::Stdio;

use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::Error;
use rustix::process::Signal;
use serde_json::{Value, json};
use testkit::files::{copy, replace};
use testkit::{Cluster, Shell, eventually, free_address};

#[tokio::test]
async fn one_address_is_enough_to_find_the_leader() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    let client = cluster.client_of(follower);
    client.put(b"k", b"v").await.expect("the follower names the leader");
    assert_eq!((client.leader(), client.nodes().len()), (Some(leader), 2));
    let alone = cluster.client_of(follower);
    let stale = async || alone.get(b"k", Consistency::Stale).await.expect("a follower answers");
    eventually("the follower learns of the commit", stale).await;
    assert_eq!(alone.leader(), None, "a stale read says nothing about who leads");
}

/// A session of a cluster that was wiped is not taken for a new one with the same number.
///
/// Sessions are numbered by the log, which begins anew, so another client has the same number now.
#[tokio::test]
async fn a_client_that_outlives_its_cluster_is_not_told_the_replies_of_others() {
    let mut cluster = Cluster::start(1).await;
    let (data, saved) = (cluster.file(NodeId(1), "data"), cluster.dir().join("copy"));
    // The copy has the founding id, so the clients cannot tell that the log has begun anew.
    cluster.client_with(|config| config.sessions = false).put(b"a", b"0").await.expect("written");
    cluster.kill(NodeId(1));
    copy(&data, &saved);
    cluster.restart(NodeId(1)).await;
    cluster.leader().await;
    let (old, hasty) = (cluster.client(), cluster.client());
    for client in [&old, &hasty] {
        client.put(b"a", b"1").await.expect("written");
    }
    cluster.kill(NodeId(1));
    replace(&data, &saved);
    cluster.restart(NodeId(1)).await;
    cluster.leader().await;
    let new = cluster.client();
    for key in [b"b", b"c"] {
        new.put(key, b"2").await.expect("written");
    }
    // The first copy leaves on the connection to the process that was killed. It is lost, but no client can know that.
    match hasty.put(b"hasty", b"3").await {
        Ok(_) => assert!(new.get(b"hasty", Consistency::Linearizable).await.expect("read").is_some()),
        Err(error) => assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error}"),
    }
    // This one is connected to the new process before it writes, so that there is only one copy.
    old.status(NodeId(1)).await.expect("it runs");
    old.put(b"mine", b"3").await.expect("it has a session of its own in the end");
    let found = new.get(b"mine", Consistency::Linearizable).await.expect("read").expect("it was written");
    assert_eq!(&found.value[..], b"3");
}

#[tokio::test]
async fn keys_can_be_written_and_read() {
    let cluster = Cluster::start(1).await;
    let json = |line: &str, code| cluster.run(&format!("{line} --json")).assert_code(code).json();
    assert_eq!(json("status", 0)["nodes"][0]["role"], "leader");
    let put = cluster.run("put greeting hello").assert_code(0);
    assert_eq!(put.stderr, "");
    let revision: u64 = put.stdout.trim().strip_prefix("revision ").expect("the revision").parse().expect("a number");
    assert_eq!(cluster.run("get greeting").parts(), (0, "hello", ""));
    assert_eq!(json("get greeting", 0), json!({ "key": "greeting", "revision": revision, "value": "hello" }));
    assert_eq!(cluster.run("get nobody").parts(), (3, "", "no such key\n"));
    assert_eq!(json("get nobody", 3), Value::Null);

    assert_eq!(json("cas greeting --expect 0 other", 3), json!({ "written": false, "current": revision }));
    // The exit code is right even if nobody reads the output. Otherwise a script that uses `cas` as a lock could
    // believe that it won.
    let mut unheard = cluster.command("cas greeting --expect 0 other --json").stdout(Stdio::piped()).spawn().unwrap();
    drop(unheard.stdout.take());
    assert_eq!(unheard.wait().unwrap().code(), Some(3));
    let won = json(&format!("cas greeting other --expect {revision}"), 0);
    assert!(won["written"] == true && won["revision"].as_u64() > Some(revision), "{won}");

    cluster.run("put greeting-2 x").assert_code(0);
    cluster.run("put other y").assert_code(0);
    let page = json("scan --prefix greeting", 0);
    let keys: Vec<_> = page["items"].as_array().expect("items").iter().map(|item| item["key"].clone()).collect();
    assert_eq!((keys, &page["more"]), (vec![json!("greeting"), json!("greeting-2")], &json!(false)));
    let page = json("scan --limit 1", 0);
    assert_eq!((page["items"].as_array().map(Vec::len), &page["more"]), (Some(1), &json!(true)));

    cluster.run("delete greeting").assert_code(0);
    cluster.run("delete greeting").assert_code(3);
}

#[test]
fn a_node_waits_by_default_and_begins_a_cluster_once_that_is_asked_for() {
    let shell = Shell::new();
    shell.init(1);
    // As in a file that was written by hand.
    let file = shell.path("out/node-1/node.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("join = true\n", "")).unwrap();
    let (serve, ask) = ("serve --config out/node-1/node.toml", "new-cluster --config out/node-1/node.toml");
    let node = shell.serve(serve);
    shell.eventually_says("status --config out/client/client.toml", "raft-node new-cluster");
    shell.run(ask).assert_says(0, "NEW_CLUSTER is written");
    shell.eventually_says("put k kept --config out/client/client.toml", "revision");
    shell.run(ask).assert_says(7, "belongs to a cluster already");
    drop(node);
    // As in a directory that has not run since it got a founding id.
    fs::remove_file(shell.path("out/node-1/data/founding")).unwrap();
    shell.run(ask).assert_says(7, "belongs to a cluster already");
    assert!(!shell.path("out/node-1/data/NEW_CLUSTER").exists());
}

#[tokio::test]
async fn dev_refuses_bad_input_and_ends_on_sigterm() {
    let (shell, port) = (Shell::new(), free_address().port());
    let taken = UdpSocket::bind(("127.0.0.1", port)).unwrap();
    let flags = format!("{} --nodes 1", port - 1);
    shell
        .run(&format!("dev --dir demo --base-port {flags}"))
        .assert_says(1, &format!("cannot listen on 127.0.0.1:{port}"));
    drop(taken);
    shell.run("dev --dir demo --nodes 0").assert_says(2, "--nodes");
    shell.run("dev --dir demo --base-port 65535").assert_says(1, "too high");
    shell.run("dev --dir demo --log-level loud").assert_says(1, "--log-level");
    shell
        .run(&format!("RAFT_NODE_LOG_FORMAT=xml dev --dir demo --base-port {flags}"))
        .assert_says(1, "RAFT_NODE_LOG_FORMAT");
    let mut dev = shell.dev(&format!("--base-port {flags}")).await;
    dev.process.signal(Signal::TERM);
    assert_eq!(dev.process.exit_code().await, 0);
    assert!(dev.nodes_are_gone());
    assert!(fs::read_to_string(shell.path("demo/node-1.log")).unwrap().trim_end().ends_with("stopped"));
    fs::write(shell.path("demo/cluster.json"), "{").unwrap();
    shell.run("dev --dir demo").assert_says(1, "cluster.json is corrupt");
}
