//! Groups that were bootstrapped apart under one id stay apart.

use raft_core::{ChangeError, GroupId, MembershipChange, NodeId};
use raft_node_runtime::{GroupOptions, MemberInfo, Raft};
use testkit::eventually;
use testkit::nodes::{Group, IDS, Nodes, ONE, THREE, TWO, assert_has, bootstrapped_by};

use super::FOUR;

const GROUP: GroupId = GroupId(1);
const FIVE: NodeId = NodeId(5);

/// Five nodes without peers, on a network in memory that passes on no data directories.
async fn start() -> Nodes {
    let nodes = Nodes::in_memory([]);
    for id in 1..=5 {
        nodes.start_node(NodeId(id)).await;
    }
    nodes
}

/// Has these nodes bootstrap the group, and write `number` to it.
async fn bootstrap(nodes: &Nodes, voters: &[NodeId], number: u64) -> Group {
    let mut members = Vec::new();
    for id in voters {
        members.push(nodes.open(*id, GROUP, bootstrapped_by(voters.to_vec())).await);
    }
    let group = Group::from_iter(members);
    group.write(number).await;
    group
}

async fn join(nodes: &Nodes, id: NodeId) -> Raft {
    nodes.open(id, GROUP, GroupOptions::new().join(true)).await
}

/// Has another member take over, so that the group's term is above that of a group that has just been founded.
async fn elect_again(group: &Group) {
    group.lead(group.without(group.leader().await.id())[0].id()).await;
}

fn without_identity(id: NodeId) -> MembershipChange {
    MembershipChange::new().learner(id).info(id, MemberInfo::at("memory:1").encode())
}

#[tokio::test]
async fn a_node_that_has_founded_the_group_alone_is_not_added() {
    let nodes = start().await;
    let members = bootstrap(&nodes, &IDS, 10).await;
    let alone = bootstrap(&nodes, &[FOUR], 0).await;
    elect_again(&members).await;
    assert_eq!(members.add_voter(&alone[0]).await, Err(ChangeError::FoundedApart(FOUR)));
    assert!(!members.leader().await.status().await.expect("it runs").membership.contains(FOUR));
    assert_eq!(alone.add_voter(&members[0]).await, Err(ChangeError::FoundedApart(ONE)));
    assert_has(&members[0], [10]).await;
    assert_has(&alone[0], [0]).await;
    nodes.stop_all().await;
}

/// The leader has never heard of the node, so it finds out only when it sends its first entries.
#[tokio::test]
async fn a_founder_of_another_group_that_is_added_without_its_identity_takes_no_entries_and_gets_no_vote() {
    for founders in [&[FOUR][..], &[FOUR, FIVE]] {
        let nodes = start().await;
        let members = bootstrap(&nodes, &IDS, 10).await;
        let others = bootstrap(&nodes, founders, 0).await;
        elect_again(&members).await;
        for (adding, id) in [(&members, FOUR), (&others, ONE)] {
            assert_eq!(adding.change(without_identity(id)).await, Ok(()));
            assert_eq!(adding.change(MembershipChange::new().voter(id)).await, Err(ChangeError::FoundedApart(id)));
        }
        members.write(11).await;
        others.write(1).await;
        assert_has(&members[0], [10, 11]).await;
        assert_has(&others[0], [0, 1]).await;
        nodes.stop_all().await;
    }
}

/// Neither the leader nor the node that it adds is a founder, so both know the founders only from their logs.
#[tokio::test]
async fn a_node_that_has_joined_one_group_takes_no_entries_of_the_other() {
    let nodes = start().await;
    let mut sides = Vec::new();
    for (founder, joiner, number) in [(ONE, TWO, 10), (FOUR, FIVE, 0)] {
        let members = bootstrap(&nodes, &[founder], number).await.with(&join(&nodes, joiner).await);
        assert_eq!(members.add_voter(&members[1]).await, Ok(()));
        members.lead(joiner).await;
        sides.push(members);
    }
    assert_eq!(sides[0].add_voter(&sides[1][1]).await, Err(ChangeError::FoundedApart(FIVE)));
    assert_has(&sides[0][1], [10]).await;
    assert_has(&sides[1][1], [0]).await;
    nodes.stop_all().await;
}

#[tokio::test]
async fn a_founder_and_a_node_that_was_added_without_its_identity_can_come_back_after_their_removal() {
    let nodes = start().await;
    let members = bootstrap(&nodes, &IDS, 10).await.with(&join(&nodes, FOUR).await);
    assert_eq!(members.change(without_identity(FOUR)).await, Ok(()));
    let identity = async || members[3].status().await.expect("it runs").identity;
    eventually("it takes the identity in the log", async || identity().await == 0).await;
    members.lead(ONE).await;
    assert_eq!(members.change(MembershipChange::new().remove(THREE).remove(FOUR)).await, Ok(()));
    eventually("it has its own identity again", async || identity().await != 0).await;
    for former in &members[2..] {
        assert_eq!(members.add_voter(former).await, Ok(()));
        assert_has(former, [10]).await;
    }
    nodes.stop_all().await;
}

/// Group 2 keeps the nodes connected.
#[tokio::test]
async fn groups_that_were_founded_apart_stay_apart_over_quic() {
    let nodes = Nodes::quic(IDS).started().await;
    nodes.open_everywhere(GroupId(2), GroupOptions::new).await.write(2).await;
    let members = bootstrap(&nodes, &[ONE, TWO], 10).await;
    let alone = bootstrap(&nodes, &[THREE], 0).await;
    elect_again(&members).await;
    assert_eq!(members.add_voter(&alone[0]).await, Err(ChangeError::FoundedApart(THREE)));

    let unnamed = MembershipChange::new().learner(THREE).info(THREE, MemberInfo::default().encode());
    assert_eq!(members.change(unnamed).await, Ok(()));
    assert_eq!(members.change(MembershipChange::new().voter(THREE)).await, Err(ChangeError::FoundedApart(THREE)));
    assert_has(&members[0], [10]).await;
    assert_has(&alone[0], [0]).await;
}
