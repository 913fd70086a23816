//! What becomes of the groups of a node that stops.

use std::assert_matches;
use std::pin::pin;
use std::task::{Context, Waker};

use raft_core::GroupId;
use raft_node_runtime::{GroupError, GroupOptions, RequestError};
use testkit::machines::{Counter, Gate, Gated};
use testkit::nodes::{GatedLog, IDS, Nodes, ONE, TWO, bootstrapped_by, catches_up, command};
use testkit::soon;

use super::{exit_loop, is_blocked, open_alone};

const GROUP: GroupId = GroupId(1);

#[tokio::test]
async fn a_node_that_stops_hands_over_and_opens_its_groups_again() {
    let nodes = Nodes::serving_clients(IDS).started().await;
    let all: Vec<GroupId> = (1..=20).map(GroupId).collect();
    let mut groups = Vec::new();
    for id in &all {
        groups.push(nodes.open_everywhere(*id, GroupOptions::new).await);
    }
    for group in &groups {
        group.write(1).await;
    }
    // Node 2 leads at least two of the groups.
    for group in &groups[..2] {
        group.lead(TWO).await;
    }
    nodes.stop(TWO).await;
    for group in &groups {
        group[1].stopped().await.expect("nothing failed");
        assert_eq!(group[1].propose(command(2)).await, Err(RequestError::ShuttingDown));
        group.write(2).await;
    }

    let node = nodes.start_node(TWO).await;
    assert_eq!(node.groups().await.expect("it runs"), []);
    assert_eq!(node.stored_groups().await.expect("it runs"), all);
    for id in all {
        catches_up(&nodes.open(TWO, id, GroupOptions::new()).await, [1, 2]).await;
    }
    let group = nodes.group(GROUP).await;
    group.lead(TWO).await;
    group.write(3).await;
}

/// A node ends although its client service is opening a group.
///
/// The service has senders to the node's threads, and drops them only when it learns on the node's own thread that the
/// node ends.
#[tokio::test]
async fn a_node_ends_although_its_service_is_opening_a_group() {
    let nodes = Nodes::quic([]);
    let machine = Gated::counter();
    let opening = machine.probe().opening.clone();
    opening.close();
    let builder = nodes.node_builder(ONE).serve_clients(move |node, _clients| async move {
        // This fails if the node ends before.
        let _ = node.create_group(GROUP, machine, bootstrapped_by([ONE])).await;
    });
    let node = nodes.start_node_from(ONE, builder).await;
    opening.reached().await;
    assert_eq!(node.groups().await.expect("it runs"), [], "it is still being opened");
    exit_loop(&node).await;
    opening.open();
    nodes.stop(ONE).await;
}

/// A node ends although the caller keeps the future of `create_group`, and may never poll it again.
#[tokio::test]
async fn a_node_ends_although_somebody_keeps_a_group_that_is_being_opened() {
    for polls in 0..=2 {
        let nodes = Nodes::quic([]);
        let node = nodes.start_node(ONE).await;
        let machine = Gated::counter();
        let gate = machine.probe().opening.clone();
        gate.close();
        let mut opening = pin!(node.create_group(GROUP, machine, bootstrapped_by([ONE])));
        for _ in 0..polls {
            assert!(opening.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            gate.reached().await;
        }
        exit_loop(&node).await;
        gate.open();
        nodes.stop(ONE).await;
        assert_matches!(soon("there is an answer", opening).await, Err(GroupError::ShuttingDown), "{polls}");
    }
}

/// Otherwise a node would take minutes to stop while gigabytes are restored.
#[tokio::test]
async fn a_node_that_stops_does_not_finish_the_restore_of_a_group_that_is_being_opened() {
    let nodes = Nodes::in_memory([]);
    let node = nodes.start_node_from(ONE, nodes.node_builder(ONE).data_dir(nodes.site().dir())).await;
    let raft = open_alone(&node, GROUP, Counter::default()).await;
    raft.propose("a").await.expect("applied");
    raft.snapshot().await.expect("made");
    node.stop_group(GROUP).await.expect("stopped");
    let machine = Gated::counter();
    let probe = machine.probe();
    probe.restoring.close();
    let mut opening = pin!(node.create_group(GROUP, machine, GroupOptions::new()));
    assert!(is_blocked(&mut opening).await);
    probe.restoring.reached().await;
    exit_loop(&node).await;
    probe.restoring.open();
    nodes.stop(ONE).await;
    assert_eq!(probe.restores(), 0, "the rest was not read");
    assert_matches!(opening.await, Err(GroupError::ShuttingDown));
}

/// A node that stops completes the writes of its groups, if it has no peers. Otherwise it would report an unknown
/// outcome, although they are durable.
#[tokio::test]
async fn a_node_without_others_finishes_its_writes_before_it_ends() {
    let nodes = Nodes::in_memory([]);
    let writing = Gate::default();
    let (transport, inbox) = nodes.endpoint(ONE);
    let node = nodes.node_builder(ONE).start_with(GatedLog::new(&writing, false), transport, inbox).await;
    let node = nodes.adopt_node(node.expect("started"));
    let raft = open_alone(&node, GROUP, Counter::default()).await;
    raft.propose("first").await.expect("applied");
    writing.close();
    let mut written = pin!(raft.propose("second"));
    assert!(is_blocked(&mut written).await);
    writing.reached().await;
    node.shutdown();
    assert!(is_blocked(&mut written).await, "its outcome is not given up");
    writing.open();
    written.await.expect("it is durable");
    nodes.stop(ONE).await;
}
