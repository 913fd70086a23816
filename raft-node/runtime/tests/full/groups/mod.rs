//! Many groups on the nodes of one cluster.

mod bootstrap;
mod budgets;
mod clients;
mod failures;
mod home;
mod lifecycle;
mod lost_disks;
mod quiescence;
mod returning;
mod shutdown;
mod threads;

use std::time::Duration;

use raft_core::{GroupId, NodeId};
use raft_node_runtime::{GroupOptions, Node, Raft, StateMachine};
use testkit::eventually;
use testkit::nodes::{IDS, Nodes, bootstrapped_by, elected};

const FOUR: NodeId = NodeId(4);

/// Opens a group whose only member is this node, and waits until the node leads it.
async fn open_alone(node: &Node, group: GroupId, machine: impl StateMachine) -> Raft {
    let raft = node.create_group(group, machine, bootstrapped_by([node.id()])).await.expect("opened");
    elected(&raft).await;
    raft
}

/// Options of a group of three that sleeps after two idle heartbeat intervals.
fn sleepy() -> GroupOptions {
    bootstrapped_by(IDS).tune(|config| {
        assert!(config.align_timers && !config.keep_spare_entries, "the defaults for one of many groups");
        config.quiesce_after = Some(config.heartbeat_interval * 2);
    })
}

/// Waits until all groups sleep on three nodes.
async fn all_asleep(nodes: &Nodes) {
    eventually("all fall asleep", async || {
        let mut asleep = true;
        for id in IDS {
            asleep &= nodes.node(id).groups().await.expect("it runs").iter().all(|status| status.quiesced);
        }
        asleep
    })
    .await;
}

/// Starts a node's shutdown, and waits until its loop has exited. Its other threads may still run.
async fn exit_loop(node: &Node) {
    node.shutdown();
    eventually("the loop exits", async || node.groups().await.is_err()).await;
}

/// Whether `future` is still pending after a time that would be enough if nothing blocked it.
async fn is_blocked(future: impl Future) -> bool {
    tokio::time::timeout(Duration::from_millis(50), future).await.is_err()
}
