//! What a rolling restart relies on: `status --can-stop --wait`, and the notification of systemd.

use std::os::unix::net::UnixDatagram;

use raft_core::NodeId;
use testkit::{Cluster, Run as _, Shell, TIMEOUT, free_address};

#[tokio::test]
async fn can_stop_waits_until_the_other_voters_are_back() {
    let mut cluster = Cluster::start(3).await;
    cluster.run("status --can-stop 1 --wait 2m").assert_code(0);
    // With this time to wait, the test would not end.
    cluster.run("status --can-stop 9 --wait 24h").assert_says(1, "not a member");
    cluster.run("status --wait 1s").assert_code(2);

    cluster.kill(NodeId(3));
    cluster.run("status --can-stop 3 --wait 2m --timeout 1s").assert_code(0);
    cluster.run("status --can-stop 1 --wait 3s --timeout 1s").assert_says(1, "node 3 does not answer");
    let mut waiting = cluster.command("status --can-stop 1 --wait 2m --timeout 1s").start();
    waiting.prints("waiting: ").await;
    assert_eq!(waiting.exited(), None);
    cluster.restart(NodeId(3)).await;
    assert_eq!(waiting.exit_code().await, 0);

    cluster.kill(NodeId(2));
    cluster.kill(NodeId(3));
    cluster.shell().eventually_says("status --can-stop 1", "no node that answers leads");
    cluster.run("status --can-stop 1 --wait 2s --timeout 1s").assert_code(4);
}

#[test]
fn systemd_is_notified_while_the_node_waits_for_a_cluster_and_again_after_its_bootstrap() {
    let shell = Shell::new();
    shell.init(1);
    let systemd = UnixDatagram::bind(shell.path("notify")).unwrap();
    systemd.set_read_timeout(Some(TIMEOUT)).unwrap();
    let notification = || {
        let mut message = [0; 64];
        let length = systemd.recv(&mut message).unwrap();
        message[..length].to_vec()
    };
    let mut serve = shell.command("serve --config out/node-1/node.toml");
    serve.env("RAFT_NODE_METRICS_LISTEN", free_address().to_string());
    let mut node = serve.env("NOTIFY_SOCKET", shell.path("notify")).start();
    assert_eq!(notification(), b"READY=1");
    let client = |line: &str| shell.run(&format!("{line} --timeout 60s --config out/client/client.toml"));
    client("status").assert_says(4, env!("CARGO_PKG_VERSION"));

    client("new-cluster").assert_code(0);
    assert_eq!(notification(), b"READY=1");
    assert_eq!(node.exited(), None, "systemd's main process is the same");
}
