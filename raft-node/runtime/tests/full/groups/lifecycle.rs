//! Groups are opened, changed, stopped and deleted while others run.

use std::assert_matches;
use std::sync::atomic::Ordering;

use raft_core::{GroupId, MembershipChange};
use raft_node_runtime::{Consistency, GroupError, GroupOptions, RequestError, StartError};
use raft_storage::StorageError;
use testkit::machines::{Counter, List};
use testkit::nodes::{IDS, Nodes, ONE, THREE, TWO, assert_has, bootstrapped_by, catches_up, command};
use testkit::{Increments, Load, Outcome, eventually};

use super::open_alone;

#[tokio::test]
async fn who_asks_for_what_is_not_possible_is_told_so() {
    const GROUP: GroupId = GroupId(7);
    let nodes = Nodes::quic(IDS);
    let node = nodes.start_node(ONE).await;
    let create = async |options| node.create_group(GROUP, List::default(), options).await;
    assert_matches!(node.group(GROUP).await, Err(GroupError::Unknown { group: GROUP }));
    assert_matches!(node.stop_group(GROUP).await, Err(GroupError::Unknown { .. }));
    let too_large = bootstrapped_by([ONE]).tune(|config| config.max_entry_bytes = 1 << 30);
    assert_matches!(create(too_large).await, Err(GroupError::Start(StartError::FrameTooSmall { .. })));
    let too_much = bootstrapped_by([ONE]).tune(|config| config.max_inflight_bytes = 1 << 30);
    assert_matches!(create(too_much).await, Err(GroupError::Start(StartError::QueueTooSmall { .. })));
    // Founders that were stored before the settings were checked would refuse the next attempt, which names others.
    let too_slow = bootstrapped_by([ONE, TWO]).tune(|config| config.heartbeat_interval = config.election_timeout);
    assert_matches!(create(too_slow).await, Err(GroupError::Start(StartError::Config(_))));

    let raft = open_alone(&node, GROUP, List::default()).await;
    assert_matches!(create(bootstrapped_by([ONE])).await, Err(GroupError::Exists { .. }));
    node.stop_group(GROUP).await.expect("stopped");
    assert_eq!(raft.propose(command(1)).await, Err(RequestError::ShuttingDown));
    assert_matches!(create(bootstrapped_by([ONE, TWO])).await, Err(GroupError::Start(_)), "it began with others");
    let again = open_alone(&node, GROUP, List::default()).await;
    assert_eq!(raft.propose(command(1)).await, Err(RequestError::ShuttingDown), "a handle of its former life");
    again.propose(command(1)).await.expect("applied");

    nodes.stop(ONE).await;
    assert_matches!(node.groups().await, Err(GroupError::ShuttingDown));
    assert_matches!(create(bootstrapped_by([ONE])).await, Err(GroupError::ShuttingDown));
    again.stopped().await.expect("nothing failed");
}

#[tokio::test]
async fn groups_come_and_go_while_others_are_under_load() {
    const GROUP: GroupId = GroupId(3);
    let nodes = Nodes::quic(IDS).started().await;
    let mut load = Load::new();
    for id in [1, 2] {
        let group = nodes.open_everywhere(GroupId(id), GroupOptions::new).await;
        group.leader().await;
        load.spawn(&id.to_string(), move |number| {
            // Each node in turn. All but the leader refuse.
            let raft = group[number as usize % group.len()].clone();
            async move {
                match raft.propose(command(number)).await {
                    Ok(applied) => Outcome::Acknowledged(Some(Counter::decode(&applied.reply))),
                    Err(RequestError::OutcomeUnknown) => Outcome::InDoubt(None),
                    Err(_) => Outcome::Failed,
                }
            }
        });
    }
    for round in 0..5 {
        nodes.open_everywhere(GROUP, GroupOptions::new).await.write(round as u64).await;
        // In another order each time, so that leaders and followers are stopped.
        for id in IDS.into_iter().cycle().skip(round).take(3) {
            nodes.node(id).stop_group(GROUP).await.expect("it was open");
            assert_matches!(nodes.node(id).group(GROUP).await, Err(GroupError::Unknown { .. }));
        }
        load.progress(2).await;
    }
    let group = nodes.open_everywhere(GROUP, GroupOptions::new).await;
    group.write(5).await;
    assert_has(&group.leader().await, 0..=5).await;

    let history = load.finish().await;
    history.check::<Increments>();
    for id in [1, 2] {
        let last = history.objects()[&id.to_string()].iter().filter_map(|write| write.action).max();
        let leader = nodes.group(GroupId(id)).await.leader().await;
        let list = leader.read("", Consistency::Linearizable).await.expect("it leads");
        assert!(List::decode(&list).len() as u64 >= last.expect("a write"), "every write of group {id}");
    }
}

#[tokio::test]
async fn a_change_of_one_group_leaves_the_links_of_others_alone() {
    let nodes = Nodes::quic(IDS).started().await;
    let changed = nodes.open_everywhere(GroupId(1), GroupOptions::new).await;
    let other = nodes.open_everywhere(GroupId(2), GroupOptions::new).await;
    other.lead(ONE).await;
    let leader = changed.lead(ONE).await;
    let net = leader.metrics().net.clone().expect("QUIC");
    eventually("all are connected", async || net.snapshot().peers_connected == 2).await;
    let before = net.snapshot();
    // The leader stays in touch with a removed member for a while. The second change ends that for the first member.
    for gone in [THREE, TWO] {
        assert_eq!(changed.change(MembershipChange::new().remove(gone)).await, Ok(()));
    }
    for number in 0..10 {
        changed.write(number).await;
        other.write(number).await;
    }
    catches_up(&other[2], 0..10).await;
    let after = net.snapshot();
    assert_eq!((after.connects, after.disconnects), (before.connects, before.disconnects));
}

#[tokio::test]
async fn messages_for_a_group_that_is_not_here_are_counted_and_dropped() {
    const LATE: GroupId = GroupId(9);
    let nodes = Nodes::quic(IDS).started().await;
    nodes.open_everywhere(GroupId(1), GroupOptions::new).await;
    for id in [ONE, TWO] {
        nodes.open(id, LATE, GroupOptions::new()).await;
    }
    nodes.group(LATE).await.write(1).await;
    eventually("counted", async || nodes.node(THREE).metrics().strays.load(Ordering::Relaxed) > 0).await;
    // The node opens the group late, and gets everything.
    catches_up(&nodes.open(THREE, LATE, GroupOptions::new()).await, [1]).await;
}

#[tokio::test]
async fn a_group_is_deleted_when_it_is_stopped_and_never_comes_back() {
    let nodes = Nodes::in_memory([]);
    let dir = nodes.site().dir();
    let node = nodes.start_node_from(ONE, nodes.node_builder(ONE).data_dir(dir)).await;
    let files = |of: &str| std::fs::read_dir(dir.join(of)).map_or(0, Iterator::count);
    let mut groups = Vec::new();
    for id in [1, 2, 3] {
        let raft = open_alone(&node, GroupId(id), List::default()).await;
        raft.propose("a").await.expect("applied");
        raft.snapshot().await.expect("made");
        groups.push(raft);
    }
    assert_matches!(node.delete_group(GroupId(2)).await, Err(GroupError::Exists { .. }), "it runs");
    assert_matches!(node.delete_group(GroupId(4)).await, Err(GroupError::Unknown { .. }));
    assert_eq!((files("snapshots"), files("snapshots/group-2")), (3, 1), "two folders, and a file of the first group");
    let backup = dir.join("snapshots/snapshot-2026-01-01.db");
    std::fs::write(&backup, "somebody's").expect("written");
    for id in [1, 2] {
        node.stop_group(GroupId(id)).await.expect("stopped");
        node.delete_group(GroupId(id)).await.expect("deleted");
        node.delete_group(GroupId(id)).await.expect("it is");
    }
    assert_eq!(node.stored_groups().await.expect("it runs"), [GroupId(3)]);
    std::fs::remove_file(backup).expect("it was left alone");
    assert_eq!((files("snapshots"), files("snapshots/group-3")), (1, 1));
    let refused = node.create_group(GroupId(2), List::default(), bootstrapped_by([ONE])).await;
    assert_matches!(refused, Err(GroupError::Start(StartError::Storage(StorageError::Deleted { .. }))));
    assert_eq!(Counter::decode(&groups[2].propose("b").await.expect("applied").reply), 2, "the others go on");
    nodes.stop_all().await;
}
