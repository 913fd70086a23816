//! Nodes that come back with another address or name.

use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::protocol::Member;
use testkit::{Cluster, eventually, has_status};

/// Waits until the membership has an entry for this node that satisfies `what`, as all running nodes know it.
async fn log_says(cluster: &Cluster, id: NodeId, what: impl Fn(&Member) -> bool) {
    let client = cluster.client();
    eventually("all nodes have the member's entry", async || {
        let answers = client.status_of_all().await;
        let said: Vec<_> = answers.values().flatten().map(|status| status.members.get(&id)).collect();
        (!said.is_empty() && said.iter().all(|member| member.is_some_and(&what))).ok_or_else(|| format!("{said:?}"))
    })
    .await;
}

/// A cluster forms again although all its nodes have moved, and its compacted log has their old addresses only.
#[tokio::test]
async fn a_cluster_that_has_moved_as_a_whole_forms_again() {
    let mut cluster = Cluster::start_with(3, "[snapshot]\nkeep_entries = 1\nkeep_bytes = 1\n").await;
    let client = cluster.client();
    for n in 0..50_u32 {
        client.put(&n.to_be_bytes(), b"value").await.expect("written");
    }
    cluster.run("snapshot").assert_code(0);
    let ids = cluster.ids();
    for id in &ids {
        has_status(&client, *id, "the log is compacted", |status| status.metrics["log.start"] > 10).await;
    }
    cluster.kill_all();
    cluster.relocate(&ids, &ids);
    cluster.start_all().await;
    let found = cluster.client().get(&7_u32.to_be_bytes(), Consistency::Linearizable).await.expect("read");
    assert_eq!(&found.expect("kept").value[..], b"value");
    for id in ids {
        let address = cluster.address(id);
        log_says(&cluster, id, |member| member.address == address).await;
    }
}

/// A node that has moved tells the others its new address and name itself.
///
/// Of two nodes, the one with the lower id dials. So node 1 dials the others, and node 3 is dialled at the address from
/// which it knocks.
#[tokio::test]
async fn a_node_that_has_moved_says_so_itself() {
    let mut cluster = Cluster::start(3).await;
    cluster.client().put(b"k", b"v").await.expect("written");
    for id in [NodeId(1), NodeId(3)] {
        cluster.kill(id);
        cluster.relocate(&[id], &[id]);
        cluster.set(id, &format!("name = \"berlin-{id}\""));
        cluster.restart(id).await;
        let address = cluster.address(id);
        log_says(&cluster, id, |member| member.address == address && member.name == format!("berlin-{id}")).await;
    }
    // The log counts even on nodes whose configuration files have other addresses and names.
    let leader = cluster.leader().await;
    cluster.kill(leader);
    cluster.restart(leader).await;
    cluster.leader().await;
    cluster.run("member update 2 --name tokyo-2").assert_code(0);
    let listed = cluster.run("member list").assert_code(0).stdout;
    let rows: Vec<Vec<&str>> = listed.lines().map(|line| line.split_whitespace().take(4).collect()).collect();
    for (id, name) in [(1, "berlin-1"), (2, "tokyo-2"), (3, "berlin-3")] {
        assert_eq!(rows[id], [&*id.to_string(), name, "voter", &cluster.address(NodeId(id as u64))], "{listed}");
    }
}
