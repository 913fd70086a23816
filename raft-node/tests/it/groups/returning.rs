//! Groups that leave a node and return to it, and groups that are founded from a backup or from a surviving copy.

use std::collections::BTreeSet;

use raft_core::{GroupId, LogIndex, MembershipChange, NodeId, Term};
use raft_node::{Consistency, GroupError, GroupOptions, Node, Raft, StartError, back_up_group};

use super::IDS;
use super::machine::Numbers;
use super::nodes::{Trio, numbers, write};

const GROUP: GroupId = GroupId(7);
const NEW: GroupId = GroupId(8);

async fn join(node: &Node, group: GroupId) -> Result<Raft, GroupError> {
    node.create_group(group, Numbers::default(), GroupOptions::new().join(true)).await
}

/// Has the group's leader make a change, and waits until that is committed with the node `id` in this role.
async fn change(trio: &Trio, group: GroupId, id: NodeId, change: MembershipChange) {
    let (is_member, votes) = (change.removed.is_empty(), !change.voters.is_empty());
    trio.eventually("the membership changes", async || {
        let leader = trio.leader(group).await;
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

async fn add(trio: &Trio, group: GroupId, id: NodeId) {
    change(trio, group, id, MembershipChange::new().learner(id).identity(id, trio.node(id).disk_id())).await;
    change(trio, group, id, MembershipChange::new().voter(id)).await;
}

async fn has(trio: &Trio, raft: &Raft, expected: impl IntoIterator<Item = u64>) {
    let expected = Some(BTreeSet::from_iter(expected));
    trio.eventually("the numbers arrive", async || numbers(raft, Consistency::Stale).await == expected).await;
}

/// Writes a number, and waits until all three nodes have it and the numbers before it.
async fn write_everywhere(trio: &Trio, number: u64) {
    write(trio, GROUP, number).await;
    for id in IDS {
        has(trio, &trio.node(id).group(GROUP).await.unwrap(), 1..=number).await;
    }
}

#[tokio::test]
async fn a_group_returns_to_its_founder_again_and_again() {
    let (mut trio, id) = (Trio::start().await, IDS[2]);
    trio.create_everywhere(GROUP).await;
    for number in 1..=2 {
        write_everywhere(&trio, number).await;
        change(&trio, GROUP, id, MembershipChange::new().remove(id)).await;
        let term = trio.node(id).group(GROUP).await.unwrap().status().await.unwrap().current_term;
        trio.node(id).stop_group(GROUP).await.unwrap();
        trio.node(id).vacate_group(GROUP).await.unwrap();
        if number == 2 {
            trio.stop(id).await;
            trio.restart(id).await;
        }
        let node = trio.node(id);
        assert_eq!(node.stored_groups().await.unwrap(), []);
        let refused = node.create_group(GROUP, Numbers::default(), GroupOptions::new()).await.unwrap_err();
        assert!(refused.to_string().contains("opened to join"), "{refused}");
        let raft = join(node, GROUP).await.unwrap();
        assert!(raft.status().await.unwrap().current_term >= term);
        add(&trio, GROUP, id).await;
        trio.lead(GROUP, id).await;
    }
    write_everywhere(&trio, 3).await;
}

#[tokio::test]
async fn voters_that_were_deleted_return_and_elect_no_copy_that_lacks_their_entries() {
    let trio = Trio::start().await;
    let [stale, deleted, whole] = IDS.map(|id| trio.node(id));
    trio.create_everywhere(GROUP).await;
    write_everywhere(&trio, 1).await;
    stale.stop_group(GROUP).await.unwrap();
    write(&trio, GROUP, 2).await;
    deleted.stop_group(GROUP).await.unwrap();
    whole.stop_group(GROUP).await.unwrap();
    for _ in 0..2 {
        deleted.delete_group(GROUP).await.unwrap();
    }

    // These two are a majority, and neither has the number 2.
    join(deleted, GROUP).await.unwrap();
    let candidate = trio.create(stale.id(), GROUP).await;
    trio.eventually("the stale copy is refused", async || {
        let status = candidate.status().await.unwrap();
        assert_eq!(status.leader, None);
        status.votes.get(&deleted.id()) == Some(&false)
    })
    .await;

    // Now the whole copy needs two that were deleted.
    stale.stop_group(GROUP).await.unwrap();
    stale.delete_group(GROUP).await.unwrap();
    join(stale, GROUP).await.unwrap();
    trio.create(whole.id(), GROUP).await;
    write_everywhere(&trio, 3).await;

    stale.stop_group(GROUP).await.unwrap();
    stale.force_delete_group(GROUP).await.unwrap();
    assert!(join(stale, GROUP).await.is_err());
}

#[tokio::test]
async fn the_deletion_of_a_group_that_no_other_voter_needs_is_final() {
    let trio = Trio::start().await;
    let node = trio.node(IDS[0]);
    node.create_group(GROUP, Numbers::default(), GroupOptions::new().founders([node.id()])).await.unwrap();
    write(&trio, GROUP, 1).await;
    node.stop_group(GROUP).await.unwrap();
    node.delete_group(GROUP).await.unwrap();
    assert!(join(node, GROUP).await.is_err());
}

/// Opens the group that `node` has founded from a state with these numbers, and adds a second voter.
async fn goes_on(trio: &Trio, node: &Node, machine: Numbers, last: u64) {
    let raft = node.create_group(NEW, machine, GroupOptions::new().join(true)).await.unwrap();
    let status = raft.status().await.unwrap();
    assert!(status.log_start.term > Term(1_000_000) && status.log_start.index > LogIndex(1_000_000), "{status:?}");
    let other = join(trio.node(IDS[2]), NEW).await.unwrap();
    add(trio, NEW, IDS[2]).await;
    write(trio, NEW, last + 1).await;
    has(trio, &other, 1..=last + 1).await;
}

#[tokio::test]
async fn a_group_is_founded_from_the_backup_of_another() {
    let (trio, dir) = (Trio::start().await, tempfile::tempdir().unwrap());
    trio.create_everywhere(GROUP).await;
    write_everywhere(&trio, 1).await;
    trio.node(IDS[0]).group(GROUP).await.unwrap().snapshot().await.unwrap();
    let [file, cut] = ["backup", "cut"].map(|name| dir.path().join(name));
    let backup = back_up_group(&trio.data_dir(IDS[0]), GROUP, &file).unwrap().unwrap();

    let node = trio.node(IDS[1]);
    std::fs::write(&cut, &std::fs::read(&file).unwrap()[..backup.bytes as usize - 1]).unwrap();
    assert!(matches!(node.restore_group(NEW, &cut).await, Err(GroupError::Start(StartError::Snapshot(_)))));
    assert_eq!(node.restore_group(NEW, &file).await.unwrap().last, backup.last);
    assert!(matches!(node.restore_group(NEW, &file).await, Err(GroupError::Exists { group: NEW })));

    // Crashes leave the snapshot as a seed: at the founder after the write of its log, and at another node before that.
    let [own, seed] = ["", "seed"].map(|name| trio.data_dir(IDS[1]).join("snapshots/group-8").join(name));
    let abandoned = trio.data_dir(IDS[2]).join("snapshots/group-8/seed");
    let snapshot = std::fs::read_dir(own).unwrap().next().unwrap().unwrap();
    for folder in [&seed, &abandoned] {
        std::fs::create_dir_all(folder).unwrap();
        std::fs::copy(snapshot.path(), folder.join(snapshot.file_name())).unwrap();
    }
    std::fs::remove_file(snapshot.path()).unwrap();
    assert_eq!(join(trio.node(IDS[2]), NEW).await.unwrap().status().await.unwrap().last_log.index, LogIndex::ZERO);
    trio.node(IDS[2]).stop_group(NEW).await.unwrap();
    goes_on(&trio, node, Numbers::durable(), 1).await;
}

#[tokio::test]
async fn a_group_is_founded_from_the_whole_log_of_a_surviving_copy() {
    let trio = Trio::start().await;
    trio.create_everywhere(GROUP).await;
    let node = trio.node(IDS[0]);
    write_everywhere(&trio, 1).await;
    node.group(GROUP).await.unwrap().snapshot().await.unwrap();
    write_everywhere(&trio, 2).await;
    let recover = |old| node.recover_group(old, Numbers::default(), NEW);
    assert!(matches!(recover(GROUP).await, Err(GroupError::Exists { group: GROUP })));
    assert!(matches!(recover(GroupId(9)).await, Err(GroupError::Unknown { .. })));
    for id in IDS {
        trio.node(id).stop_group(GROUP).await.unwrap();
    }
    recover(GROUP).await.unwrap();
    assert!(matches!(recover(GROUP).await, Err(GroupError::Exists { group: NEW })));
    assert_eq!(node.stored_groups().await.unwrap(), [GROUP, NEW]);
    goes_on(&trio, node, Numbers::default(), 2).await;
}
