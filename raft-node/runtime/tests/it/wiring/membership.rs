//! A node that joins a group.

use std::assert_matches;

use raft_core::{ChangeError, GroupId, NodeId};
use raft_node_runtime::{GroupError, GroupOptions, StartError};
use testkit::machines::List;
use testkit::nodes::{IDS, Nodes, assert_has, bootstrapped_by};

const GROUP: GroupId = GroupId(1);
const FOUR: NodeId = NodeId(4);

#[tokio::test]
async fn a_node_without_peers_that_forgets_to_join_is_told_so_and_can_still_join() {
    let nodes = Nodes::in_memory([]);
    for id in IDS {
        nodes.start_node(id).await;
    }
    let members = nodes.open_everywhere(GROUP, || bootstrapped_by(IDS)).await;
    members.write(10).await;
    let node = nodes.start_node(FOUR).await;
    let refused = node.create_group(GROUP, List::default(), GroupOptions::new()).await.expect_err("no founders");
    assert_matches!(refused, GroupError::Start(StartError::NoFounders { group: GROUP, .. }));
    assert!(refused.to_string().contains("`join(true)`"), "{refused}");
    assert_eq!(node.stored_groups().await.expect("it runs"), []);

    let joined = nodes.open(FOUR, GROUP, GroupOptions::new().join(true)).await;
    assert_eq!(members.add_voter(&joined).await, Ok(()));
    let added = members.leader().await.status().await.expect("it runs").membership;
    assert!(added.is_voter(FOUR) && !added.is_joint());
    assert_eq!(members.add_voter(&joined).await, Ok(()), "once more");

    let elsewhere = Nodes::in_memory([]);
    elsewhere.start_node(FOUR).await;
    let another = elsewhere.open(FOUR, GROUP, GroupOptions::new().join(true)).await;
    assert_eq!(members.add_voter(&another).await, Err(ChangeError::OtherIdentity(FOUR)));
    elsewhere.stop_all().await;

    assert_has(&joined, [10]).await;
    node.stop_group(GROUP).await.expect("stopped");
    assert_has(&nodes.open(FOUR, GROUP, GroupOptions::new()).await, [10]).await;
    nodes.stop_all().await;
}
