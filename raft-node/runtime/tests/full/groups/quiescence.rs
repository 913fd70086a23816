//! Groups in which nothing happens: they cost nothing, and wake when they are needed.

use std::assert_matches;
use std::time::Duration;

use raft_core::GroupId;
use raft_node_runtime::{Consistency, Fatal, GroupOptions};
use testkit::machines::Gated;
use testkit::nodes::{Group, IDS, Nodes, ONE, assert_has};

use super::{all_asleep, sleepy};

/// Opens so many groups that sleep soon, with the ids from 1.
async fn open_sleepy(nodes: &Nodes, count: u64) -> Vec<Group> {
    let mut groups = Vec::new();
    for id in 1..=count {
        groups.push(nodes.open_everywhere(GroupId(id), sleepy).await);
    }
    groups
}

fn frames(nodes: &Nodes) -> u64 {
    let sent = |id| nodes.node(id).metrics().net.clone().expect("QUIC").snapshot().sent;
    IDS.into_iter().flat_map(sent).map(|traffic| traffic.frames).sum()
}

#[tokio::test]
async fn groups_that_sleep_send_nothing_and_wake_for_a_write() {
    let nodes = Nodes::quic(IDS).started().await;
    let groups = open_sleepy(&nodes, 20).await;
    for group in &groups {
        group.write(1).await;
    }
    all_asleep(&nodes).await;
    let before = frames(&nodes);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(frames(&nodes), before, "not one message in two seconds");
    groups[6].write(2).await;
    assert!(frames(&nodes) > before);
    let awake = groups[6].leader().await;
    let listed = nodes.node(awake.id()).groups().await.expect("it runs");
    let mut others = listed.iter().filter(|status| status.group != awake.group());
    assert!(others.all(|status| status.quiesced), "the others sleep on: {listed:?}");
}

#[tokio::test]
async fn whoever_stops_or_fails_does_not_leave_the_others_asleep() {
    let nodes = Nodes::quic(IDS).started().await;
    // This group keeps the links open. If a link was closed, all groups would wake.
    nodes.open_everywhere(GroupId(3), GroupOptions::new).await;
    let stopped = nodes.open_everywhere(GroupId(1), sleepy).await;
    for id in IDS {
        let machine = Gated::counter();
        machine.probe().querying.fail();
        nodes.node(id).create_group(GroupId(2), machine, sleepy()).await.expect("opened");
    }
    let failed = nodes.group(GroupId(2)).await;
    stopped.lead(ONE).await;
    let raft = failed.lead(ONE).await;
    all_asleep(&nodes).await;
    nodes.node(ONE).stop_group(GroupId(1)).await.expect("stopped");
    stopped.write(1).await;
    // A stale read asks nobody else, and wakes nobody.
    assert!(raft.read("", Consistency::Stale).await.is_err());
    assert_matches!(*raft.stopped().await.expect_err("it failed"), Fatal::StateMachine(_));
    failed.write(1).await;
}

#[tokio::test]
async fn a_link_that_is_lost_wakes_all_groups_that_relied_on_it() {
    all_wake(Nodes::in_memory(IDS), 30).await;
}

/// With a transport of the user's own, nodes need no addresses.
#[tokio::test]
async fn a_link_that_is_lost_wakes_groups_whose_members_have_no_addresses() {
    all_wake(Nodes::in_memory([]), 3).await;
}

async fn all_wake(nodes: Nodes, count: u64) {
    for id in IDS {
        nodes.start_node(id).await;
    }
    let groups = open_sleepy(&nodes, count).await;
    for group in &groups {
        group.lead(ONE).await;
        group.write(1).await;
    }
    all_asleep(&nodes).await;
    let delivered = nodes.network().delivered();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(nodes.network().delivered(), delivered, "all sleep");
    nodes.network().isolate(ONE);
    for group in &groups {
        group.without(ONE).write(2).await;
    }
    nodes.network().heal_all();
    for group in &groups {
        assert_has(&group[0], [1, 2]).await;
    }
    nodes.stop_all().await;
}
