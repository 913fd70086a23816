//! Many groups on three nodes, over QUIC.

use raft_core::GroupId;
use raft_node_runtime::GroupOptions;
use testkit::eventually;
use testkit::nodes::{IDS, Nodes, ONE, catches_up};

#[tokio::test]
async fn groups_share_a_node_and_nothing_else() {
    let nodes = Nodes::quic(IDS).started().await;
    let net = nodes.node(ONE).metrics().net.clone().expect("QUIC");
    let mut groups = vec![nodes.open_everywhere(GroupId(1), GroupOptions::new).await];
    eventually("all are connected", async || net.snapshot().peers_connected == 2).await;
    let first = net.snapshot();
    for id in 2..=5 {
        groups.push(nodes.open_everywhere(GroupId(id), GroupOptions::new).await);
    }
    for number in 0..20 {
        for (group, id) in groups.iter().zip(1..) {
            group.write(id * 1000 + number).await;
        }
    }
    for (group, id) in groups.iter().zip(1..) {
        for raft in group.iter() {
            catches_up(raft, id * 1000..id * 1000 + 20).await;
        }
    }
    let listed = nodes.node(ONE).groups().await.expect("it runs");
    assert_eq!(listed.iter().map(|status| status.group.0).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    assert!(listed.iter().all(|status| status.leader.is_some() && status.commit_index.0 >= 20), "{listed:?}");
    let all = net.snapshot();
    assert_eq!((all.peers_connected, all.connects), (2, first.connects), "one connection to each other node");
}
