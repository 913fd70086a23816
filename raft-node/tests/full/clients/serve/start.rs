//! A node that has run before refuses to start, and says why.

use raft_core::NodeId;
use testkit::{Cluster, Run as _, program_path, require_strace, strace};

/// Runs `serve` for node 1, which must fail with these `words`.
#[track_caller]
fn assert_refuses(cluster: &Cluster, flags: &str, words: &str) {
    assert_eq!(cluster.run_on(NodeId(1), &format!("serve {flags}")).assert_says(1, words).stdout, "");
}

#[tokio::test]
async fn the_data_of_another_node_is_refused() {
    let mut cluster = Cluster::prepare(2, "");
    cluster.restart(NodeId(2)).await;
    assert_refuses(&cluster, "--data-dir node-2.data", "in use");
    assert!(cluster.terminate(NodeId(2)).success());
    assert_refuses(&cluster, "--data-dir node-2.data", "belongs to node 2 of cluster `test`, not to node 1");
}

/// A node of three that was started again as a cluster of one would elect itself and acknowledge writes alone.
#[tokio::test]
async fn other_voters_than_at_the_first_start_are_refused() {
    let mut cluster = Cluster::start(3).await;
    assert!(cluster.terminate(NodeId(1)).success());
    for peer in ["2 = ", "3 = "] {
        cluster.edit(NodeId(1), &format!("\n{peer}"), &format!("\n# {peer}"));
    }
    assert_refuses(&cluster, "", "bootstrapped with the voters 1, 2, 3, not with 1");
}

/// RocksDB would abort the process.
#[tokio::test]
async fn a_lack_of_threads_is_an_error_with_a_remedy() {
    require_strace();
    let mut cluster = Cluster::start(1).await;
    cluster.kill(NodeId(1));
    for arguments in [&["serve"][..], &["recover"], &["restore", "monday.backup"]] {
        let mut command = strace();
        command.args(["-o", "/dev/null", "-e", "inject=clone,?clone3:error=EAGAIN:when=11+"]);
        command.arg(program_path()).args(arguments).args(["--config", "node-1.toml"]);
        command.current_dir(cluster.dir()).run().assert_says(1, "only 10 can be started: raise");
    }
}
