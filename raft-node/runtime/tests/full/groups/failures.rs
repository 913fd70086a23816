//! A state machine that fails stops its group. A log that fails stops the node.

use std::assert_matches;
use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::pin::pin;

use raft_core::{Envelope, GroupId, NodeId};
use raft_net::Transport;
use raft_net::memory::MemoryTransport;
use raft_node_runtime::{Fatal, GroupError, GroupOptions, RequestError};
use testkit::machines::{Counter, Fault, Gate, Gated, List};
use testkit::nodes::{GatedLog, IDS, Nodes, ONE, THREE, TWO, catches_up, command};

use super::{all_asleep, is_blocked, open_alone, sleepy};

/// Whether the cause of a failure is the one that a [`Gated`] machine gives.
fn is_injected(fatal: &Fatal) -> bool {
    matches!(fatal, Fatal::StateMachine(cause) if cause.to_string().contains("as asked"))
}

#[tokio::test]
async fn a_state_machine_that_fails_ends_its_group_on_this_node_only() {
    let nodes = Nodes::quic(IDS).started().await;
    let node = nodes.node(TWO);
    let healthy = nodes.open_everywhere(GroupId(1), GroupOptions::new).await;
    let cases = [(Fault::Error, false), (Fault::Panic, false), (Fault::Error, true), (Fault::Panic, true)];
    for ((fault, is_prompt), id) in cases.into_iter().zip((2..).map(GroupId)) {
        let machine = Gated::new(List::default()).with_fault(command(13), fault);
        let machine = if is_prompt { machine.prompt() } else { machine };
        node.create_group(id, machine, GroupOptions::new()).await.expect("opened");
        for other in [ONE, THREE] {
            nodes.open(other, id, GroupOptions::new()).await;
        }
        let group = nodes.group(id).await;
        let raft = group.lead(TWO).await;
        assert_eq!(raft.propose(command(13)).await, Err(RequestError::OutcomeUnknown), "{fault:?}, {is_prompt}");
        assert_matches!(raft.stopped().await, Err(fatal) if is_injected(&fatal));
        assert_matches!(node.group(id).await, Err(GroupError::Unknown { .. }));
        // The others go on without it, and the node with its other groups.
        group.write(1).await;
        healthy.lead(TWO).await;
        healthy.write(1).await;
        // A state machine without the defect goes on with the same log.
        catches_up(&nodes.open(TWO, id, GroupOptions::new()).await, [1, 13]).await;
    }
}

#[tokio::test]
async fn a_machine_that_fails_while_its_group_is_being_stopped_has_failed() {
    let nodes = Nodes::quic([]);
    let node = nodes.start_node(ONE).await;
    let machine = Gated::counter();
    let applying = machine.probe().applying.clone();
    let raft = open_alone(&node, GroupId(1), machine).await;
    applying.close();
    raft.start("a").await.expect("it leads");
    applying.reached().await;
    let mut stopping = pin!(node.stop_group(GroupId(1)));
    assert!(is_blocked(&mut stopping).await, "its machine is at work");
    applying.fail();
    applying.open();
    assert_matches!(stopping.await, Err(GroupError::Failed(fatal)) if is_injected(&fatal));
    assert!(raft.stopped().await.is_err());
    // It was the group's failure, not the node's.
    nodes.stop(ONE).await;
}

#[tokio::test]
async fn a_log_that_fails_ends_the_node_with_all_its_groups() {
    for is_prompt in [false, true] {
        let nodes = Nodes::in_memory([]);
        let writing = Gate::default();
        let (transport, inbox) = nodes.endpoint(ONE);
        let node = nodes.node_builder(ONE).start_with(GatedLog::new(&writing, is_prompt), transport, inbox).await;
        let node = nodes.adopt_node(node.expect("started"));
        let mut rafts = Vec::new();
        for id in 1..=5 {
            let raft = open_alone(&node, GroupId(id), Counter::default()).await;
            raft.propose("a").await.expect("applied");
            rafts.push(raft);
        }
        writing.fail();
        assert_eq!(rafts[2].propose("b").await, Err(RequestError::OutcomeUnknown), "{is_prompt}");
        for raft in &rafts {
            assert_matches!(*raft.stopped().await.expect_err("it failed"), Fatal::Storage(_));
            assert_eq!(raft.propose("c").await, Err(RequestError::ShuttingDown));
        }
        assert_matches!(*node.stopped().await.expect_err("it failed"), Fatal::Storage(_));
    }
}

/// A transport that keeps its links after the node has ended, as in a node whose threads still have much to finish.
struct Lingering(ManuallyDrop<MemoryTransport>);

impl Transport for Lingering {
    fn send(&mut self, group: GroupId, messages: &mut Vec<Envelope>) {
        self.0.send(group, messages);
    }

    fn set_peers(&mut self, peers: &BTreeMap<NodeId, String>) {
        self.0.set_peers(peers);
    }
}

#[tokio::test]
async fn a_log_that_fails_does_not_leave_followers_asleep() {
    let nodes = Nodes::in_memory(IDS);
    let writing = IDS.map(|_| Gate::default());
    for (id, gate) in IDS.into_iter().zip(&writing) {
        let (transport, inbox) = nodes.endpoint(id);
        let transport = Lingering(ManuallyDrop::new(transport));
        let node = nodes.node_builder(id).start_with(GatedLog::new(gate, false), transport, inbox).await;
        nodes.adopt_node(node.expect("started"));
    }
    let asleep = nodes.open_everywhere(GroupId(1), sleepy).await;
    asleep.lead(ONE).await;
    asleep.write(1).await;
    all_asleep(&nodes).await;
    let raft = open_alone(&nodes.node(ONE), GroupId(2), Counter::default()).await;
    writing[0].fail();
    // The log may have failed before, with the no-op of the new leader.
    raft.propose("a").await.expect_err("the log has failed");
    asleep.without(ONE).write(2).await;
}
