//! Groups that leave a node and return to it, and groups that are founded from a backup or from a surviving copy.

use std::assert_matches;

use raft_core::{GroupId, LogIndex, MembershipChange, NodeId, Term};
use raft_node_runtime::{GroupError, GroupOptions, Node, Raft, StartError, StateMachine, back_up_group};
use raft_storage::StorageError;
use testkit::eventually;
use testkit::machines::{Gated, List};
use testkit::nodes::{IDS, Nodes, ONE, THREE, TWO, bootstrapped_by, catches_up};

const GROUP: GroupId = GroupId(7);
const NEW: GroupId = GroupId(8);

async fn join(node: &Node, group: GroupId) -> Result<Raft, GroupError> {
    node.create_group(group, List::default(), GroupOptions::new().join(true)).await
}

/// Has the group's leader make a change, and waits until that is committed with the node `id` in this role.
async fn change(nodes: &Nodes, group: GroupId, id: NodeId, change: MembershipChange) {
    let (is_member, votes) = (change.removed.is_empty(), !change.voters.is_empty());
    eventually("the membership changes", async || {
        let leader = nodes.group(group).await.leader().await;
        // It is refused while the node catches up, and once an earlier attempt has made it.
        let _ = leader.change_membership(change.clone()).await;
        leader.status().await.is_ok_and(|status| {
            let members = &status.membership;
            let is_settled = status.membership_index <= status.commit_index && !members.is_joint();
            is_settled && members.contains(id) == is_member && members.is_voter(id) == votes
        })
    })
    .await;
}

async fn add(nodes: &Nodes, group: GroupId, id: NodeId) {
    change(nodes, group, id, MembershipChange::new().learner(id).identity(id, nodes.node(id).disk_id())).await;
    change(nodes, group, id, MembershipChange::new().voter(id)).await;
}

/// Writes a number, and waits until all three nodes have it and the numbers before it.
async fn write_everywhere(nodes: &Nodes, number: u64) {
    nodes.group(GROUP).await.write(number).await;
    for id in IDS {
        catches_up(&nodes.node(id).group(GROUP).await.unwrap(), 1..=number).await;
    }
}

#[tokio::test]
async fn a_group_returns_to_its_founder_again_and_again() {
    let nodes = Nodes::quic(IDS).started().await;
    let id = THREE;
    nodes.open_everywhere(GROUP, GroupOptions::new).await;
    for number in 1..=2 {
        write_everywhere(&nodes, number).await;
        change(&nodes, GROUP, id, MembershipChange::new().remove(id)).await;
        let term = nodes.node(id).group(GROUP).await.unwrap().status().await.unwrap().current_term;
        nodes.node(id).stop_group(GROUP).await.unwrap();
        nodes.node(id).vacate_group(GROUP).await.unwrap();
        if number == 2 {
            nodes.stop(id).await;
            nodes.start_node(id).await;
        }
        let node = nodes.node(id);
        assert_eq!(node.stored_groups().await.unwrap(), []);
        let refused = node.create_group(GROUP, List::default(), GroupOptions::new()).await;
        assert_matches!(refused, Err(GroupError::Start(StartError::Storage(StorageError::Deleted { .. }))));
        let raft = join(&node, GROUP).await.unwrap();
        assert!(raft.status().await.unwrap().current_term >= term);
        add(&nodes, GROUP, id).await;
        nodes.group(GROUP).await.lead(id).await;
    }
    write_everywhere(&nodes, 3).await;
}

#[tokio::test]
async fn voters_that_were_deleted_return_and_elect_no_copy_that_lacks_their_entries() {
    let nodes = Nodes::quic(IDS).started().await;
    let [stale, deleted, whole] = IDS.map(|id| nodes.node(id));
    nodes.open_everywhere(GROUP, GroupOptions::new).await;
    write_everywhere(&nodes, 1).await;
    stale.stop_group(GROUP).await.unwrap();
    nodes.group(GROUP).await.write(2).await;
    deleted.stop_group(GROUP).await.unwrap();
    whole.stop_group(GROUP).await.unwrap();
    for _ in 0..2 {
        deleted.delete_group(GROUP).await.unwrap();
    }

    // These two are a majority, and neither has the number 2.
    join(&deleted, GROUP).await.unwrap();
    let candidate = nodes.open(stale.id(), GROUP, GroupOptions::new()).await;
    eventually("the stale copy is refused", async || {
        let status = candidate.status().await.unwrap();
        assert_eq!(status.leader, None);
        status.votes.get(&deleted.id()) == Some(&false)
    })
    .await;

    // Now the whole copy needs two that were deleted.
    stale.stop_group(GROUP).await.unwrap();
    stale.delete_group(GROUP).await.unwrap();
    join(&stale, GROUP).await.unwrap();
    nodes.open(whole.id(), GROUP, GroupOptions::new()).await;
    write_everywhere(&nodes, 3).await;

    stale.stop_group(GROUP).await.unwrap();
    stale.force_delete_group(GROUP).await.unwrap();
    assert!(join(&stale, GROUP).await.is_err());
}

#[tokio::test]
async fn the_deletion_of_a_group_that_no_other_voter_needs_is_final() {
    let nodes = Nodes::quic(IDS).started().await;
    let node = nodes.node(ONE);
    node.create_group(GROUP, List::default(), bootstrapped_by([ONE])).await.unwrap();
    nodes.group(GROUP).await.write(1).await;
    node.stop_group(GROUP).await.unwrap();
    node.delete_group(GROUP).await.unwrap();
    assert!(join(&node, GROUP).await.is_err());
}

/// Opens the group that `node` has founded from a state with these numbers, and adds a second voter.
async fn goes_on(nodes: &Nodes, node: &Node, machine: impl StateMachine, last: u64) {
    let raft = node.create_group(NEW, machine, GroupOptions::new().join(true)).await.unwrap();
    let status = raft.status().await.unwrap();
    assert!(status.log_start.term > Term(1_000_000) && status.log_start.index > LogIndex(1_000_000), "{status:?}");
    let other = join(&nodes.node(THREE), NEW).await.unwrap();
    add(nodes, NEW, THREE).await;
    nodes.group(NEW).await.write(last + 1).await;
    catches_up(&other, 1..=last + 1).await;
}

#[tokio::test]
async fn a_group_is_founded_from_the_backup_of_another() {
    let nodes = Nodes::quic(IDS).started().await;
    nodes.open_everywhere(GROUP, GroupOptions::new).await;
    write_everywhere(&nodes, 1).await;
    nodes.node(ONE).group(GROUP).await.unwrap().snapshot().await.unwrap();
    let [file, cut] = ["backup", "cut"].map(|name| nodes.site().dir().join(name));
    let backup = back_up_group(&nodes.site().data_dir(ONE), GROUP, &file).unwrap().unwrap();

    let node = nodes.node(TWO);
    std::fs::write(&cut, &std::fs::read(&file).unwrap()[..backup.bytes as usize - 1]).unwrap();
    assert_matches!(node.restore_group(NEW, &cut).await, Err(GroupError::Start(StartError::Snapshot(_))));
    assert_eq!(node.restore_group(NEW, &file).await.unwrap().last, backup.last);
    assert_matches!(node.restore_group(NEW, &file).await, Err(GroupError::Exists { group: NEW }));

    // Crashes leave the snapshot as a seed: at the founder after the write of its log, and at another node before that.
    let [own, seed] = ["", "seed"].map(|name| nodes.site().data_dir(TWO).join("snapshots/group-8").join(name));
    let abandoned = nodes.site().data_dir(THREE).join("snapshots/group-8/seed");
    let snapshot = std::fs::read_dir(own).unwrap().next().unwrap().unwrap();
    for folder in [&seed, &abandoned] {
        std::fs::create_dir_all(folder).unwrap();
        std::fs::copy(snapshot.path(), folder.join(snapshot.file_name())).unwrap();
    }
    std::fs::remove_file(snapshot.path()).unwrap();
    assert_eq!(join(&nodes.node(THREE), NEW).await.unwrap().status().await.unwrap().last_log.index, LogIndex::ZERO);
    nodes.node(THREE).stop_group(NEW).await.unwrap();
    goes_on(&nodes, &node, Gated::new(List::default()).on_disk(), 1).await;
}

#[tokio::test]
async fn a_group_is_founded_from_the_whole_log_of_a_surviving_copy() {
    let nodes = Nodes::quic(IDS).started().await;
    nodes.open_everywhere(GROUP, GroupOptions::new).await;
    let node = nodes.node(ONE);
    write_everywhere(&nodes, 1).await;
    node.group(GROUP).await.unwrap().snapshot().await.unwrap();
    write_everywhere(&nodes, 2).await;
    let recover = |old| node.recover_group(old, List::default(), NEW);
    assert_matches!(recover(GROUP).await, Err(GroupError::Exists { group: GROUP }));
    assert_matches!(recover(GroupId(9)).await, Err(GroupError::Unknown { .. }));
    for id in IDS {
        nodes.node(id).stop_group(GROUP).await.unwrap();
    }
    recover(GROUP).await.unwrap();
    assert_matches!(recover(GROUP).await, Err(GroupError::Exists { group: NEW }));
    assert_eq!(node.stored_groups().await.unwrap(), [GROUP, NEW]);
    goes_on(&nodes, &node, List::default(), 2).await;
}
