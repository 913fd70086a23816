//! `raft-node dev` with several nodes.

use rustix::process::{Pid, Signal, kill_process};
use testkit::{Shell, eventually};

#[tokio::test]
async fn dev_keeps_its_data_and_leaves_no_process() {
    let shell = Shell::new();
    let mut dev = shell.dev("--base-port 0").await;
    assert_eq!(dev.nodes.len(), 3);
    shell.run(&format!("{} put k kept --timeout 30s", dev.variable)).assert_code(0);
    shell.run("dev --dir demo").assert_says(1, "a cluster is running in demo");
    kill_process(Pid::from_raw(dev.nodes[0].cast_signed()).unwrap(), Signal::KILL).unwrap();
    assert!(dev.process.prints("To start it again").await.ends_with("node-1.toml"));
    shell.eventually_says(&format!("{} get k", dev.variable), "kept");
    dev.process.signal(Signal::INT);
    assert_eq!(dev.process.exit_code().await, 0);
    assert!(dev.nodes_are_gone());

    shell.run("dev --dir demo --nodes 2").assert_says(1, "--nodes 3");
    let mut dev = shell.dev("--base-port 0").await;
    shell.eventually_says(&format!("{} get k", dev.variable), "kept");
    dev.process.signal(Signal::KILL);
    eventually("the nodes exit", async || dev.nodes_are_gone()).await;
}
