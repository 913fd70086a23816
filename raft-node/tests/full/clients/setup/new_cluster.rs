//! How the nodes from `init` bootstrap a cluster.

use std::fs::{self, File};
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::Value;
use testkit::{Shell, eventually_blocking};

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn folders_from_init_serve_wherever_they_are_and_emptied_disks_wait_to_be_added() {
    let shell = Shell::new();
    let ports = shell.init(3);
    for secret in ["ca", "ca/ca.key", "node-1", "node-1/node-1.key", "client/client-admin.key"] {
        assert_eq!(fs::metadata(shell.path("out").join(secret)).unwrap().permissions().mode() & 0o077, 0, "{secret}");
    }
    assert_eq!(names(&shell.path("out/node-2")), ["ca.pem", "crl.pem", "node-2.key", "node-2.pem", "node.toml"]);
    for name in ["node-1", "node-2", "node-3", "client"] {
        fs::rename(shell.path("out").join(name), shell.path(name)).unwrap();
    }
    fs::remove_dir_all(shell.path("out")).unwrap();
    let serve = |id| shell.serve(&format!("serve --config node-{id}/node.toml"));
    let client = |words: &str| format!("RAFT_CLIENT_CONFIG=client/client.toml {words}");
    let empty = |id| fs::remove_dir_all(shell.path(&format!("node-{id}/data"))).unwrap();
    let [one, two, three] = [1, 2, 3].map(serve);
    shell.run(&client("new-cluster --timeout 30s")).assert_says(0, "the voters 1, 2, 3");
    shell.run(&client("put k v --timeout 30s")).assert_says(0, "revision");
    shell.run(&client("new-cluster --timeout 30s")).assert_code(7);
    eventually_blocking("the file is gone", || !shell.path("node-1/data/NEW_CLUSTER").exists());

    drop(three);
    empty(3);
    shell.run(&client("member remove 3 --timeout 30s")).assert_says(0, "is no member");
    let three = serve(3);
    shell.run(&client(&format!("member add 3 127.0.0.1:{} --timeout 30s", ports[2]))).assert_says(0, "is a voter");

    // A majority loses its disks, and nobody is there to tell.
    drop((one, two, three));
    [1, 2].into_iter().for_each(empty);
    let _nodes = [1, 2].map(serve);
    eventually_blocking("both answer", || {
        let said = shell.run(&client("status --json --timeout 1s")).stdout;
        let status: Value = serde_json::from_str(said.lines().next()?).unwrap();
        let waits = |at: usize| status["nodes"][at]["members"] == serde_json::json!({});
        (waits(0) && waits(1)).then_some(())
    });
    shell.run(&client("new-cluster --timeout 1s")).assert_says(4, "--without 3");
    let _three = serve(3);
    shell.run(&client("new-cluster --timeout 30s --without 3")).assert_says(7, "node 3");
    assert!(!shell.path("node-1/data/NEW_CLUSTER").exists());
}

#[test]
fn new_cluster_finds_all_initial_members_and_goes_on_without_one_only_if_told_to() {
    let shell = Shell::new();
    let ports = shell.init(3);
    let serve = |id| shell.serve(&format!("serve --config out/node-{id}/node.toml"));
    let knowing_one = format!("RAFT_CLIENT_NODES=1=127.0.0.1:{} new-cluster --config out/client/client.toml", ports[0]);
    let _nodes = [1, 2].map(serve);
    shell.run("init client shop --ca out/ca --like out/client/client.toml --out shop").assert_code(0);
    shell.run("new-cluster --config shop/client.toml --without 3").assert_says(1, "administer");
    shell.run(&knowing_one).assert_says(4, "node 3");
    shell.run(&format!("{knowing_one} --without 2,3")).assert_says(1, "no quorum");
    assert!(!shell.path("out/node-1/data/NEW_CLUSTER").exists());
    shell.run(&format!("{knowing_one} --without 3 --json")).assert_says(0, r#""voters":[1,2,3]"#);

    // The late member needs no further step.
    let _three = serve(3);
    shell.eventually_says("transfer --to 3 --config out/client/client.toml", "node 3 leads");
}

#[test]
fn a_first_start_that_fails_or_is_cut_short_can_be_repeated() {
    let shell = Shell::new();
    let ports = shell.init(1);
    let (serve, marker) = ("serve --config out/node-1/node.toml", shell.path("out/node-1/data/NEW_CLUSTER"));
    shell.run("new-cluster --config out/node-1/node.toml").assert_code(0);
    shell.run(&format!("{serve} --check")).assert_says(0, "bootstrap a cluster with the voters 1");
    assert_eq!(names(marker.parent().unwrap()), ["NEW_CLUSTER"]);
    let taken = UdpSocket::bind(("127.0.0.1", ports[0])).unwrap();
    shell.run(serve).assert_says(1, &ports[0].to_string());
    drop(taken);
    assert!(marker.exists());
    let node = shell.serve(serve);
    shell.eventually_says("put k kept --config out/client/client.toml", "revision");
    shell.run(&format!("{serve} --check")).assert_says(0, "continue with the data");
    drop(node);
    // As after a crash just before the file is deleted.
    File::create_new(&marker).unwrap();
    let _node = shell.serve(serve);
    shell.eventually_says("get k --config out/client/client.toml", "kept");
    assert!(!marker.exists());
}

#[test]
fn a_node_with_join_deletes_a_request_for_a_cluster_and_takes_none() {
    let shell = Shell::new();
    shell.init(1);
    let serve = "serve --config out/node-1/node.toml --data-dir var";
    shell.run(&format!("{serve} --check")).assert_says(0, "wait to be added");
    fs::create_dir(shell.path("var")).unwrap();
    File::create_new(shell.path("var/NEW_CLUSTER")).unwrap();
    shell.run(&format!("{serve} --check")).assert_says(0, "bootstrap a cluster");
    let _node = shell.serve(&format!("{serve} --join"));
    shell.eventually_says("status --config out/client/client.toml", "belongs to no cluster yet");
    shell.run("new-cluster --config out/client/client.toml").assert_says(1, "no node is an initial member");
    assert!(!shell.path("var/NEW_CLUSTER").exists());
    shell
        .run("new-cluster --config out/node-1/node.toml --data-dir var")
        .assert_says(0, "Unless it was started to join");
    eventually_blocking("the request is deleted", || !shell.path("var/NEW_CLUSTER").exists());
    shell.eventually_says("status --config out/client/client.toml", "belongs to no cluster yet");
}
