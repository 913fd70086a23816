//! The commands `member` and `transfer`, against scripted nodes.

use std::sync::atomic::{AtomicUsize, Ordering};

use raft_core::NodeId;
use raft_node::client::protocol::{Member, NodeStatus, Request, Response};
use serde_json::{Value, json};
use testkit::scripted::Action::{HangUp, Ignore, Say};
use testkit::scripted::{ScriptedNode, done, follower, status};
use testkit::{Cluster, Run as _};

#[tokio::test]
async fn a_transfer_has_failed_when_another_node_took_over() {
    let cluster = Cluster::prepare(1, "");
    let _node = ScriptedNode::start(&cluster, 1, |_| done(&[3, 0, 0, 0, 0, 0, 0, 0]));
    cluster.command("transfer --to 3").run_async().await.assert_code(0);
    let other = cluster.command("transfer --to 2").run_async().await.assert_code(1);
    assert_eq!(other.stderr, "error: node 3 leads now, not node 2\n");
}

/// The status of a leader whose membership has node 2 in this role, or not at all.
fn leader_with(role: Option<&str>) -> NodeStatus {
    let member = |role: &str| {
        (NodeId(2), Member { role: role.into(), address: "two:1".into(), name: String::new(), identity: 5 })
    };
    let (commit_index, membership_index) = (9, 7);
    let members = role.into_iter().map(member).collect();
    NodeStatus {
        node: NodeId(1),
        role: "leader".into(),
        commit_index,
        membership_index,
        members,
        ..NodeStatus::default()
    }
}

/// Changes are tried again if they are refused for a passing reason: the leader is new, or another change is
/// in progress.
#[tokio::test]
async fn changes_of_the_membership_are_tried_again_as_long_as_there_is_time() {
    let cluster = Cluster::prepare(1, "");
    let refusals = AtomicUsize::new(0);
    let _leader = ScriptedNode::start(&cluster, 1, move |request| match request {
        Request::Member { .. } if refusals.fetch_add(1, Ordering::Relaxed) % 3 < 2 => {
            Say(Response::Refused { later: true, why: "there is another change".into() })
        }
        Request::Member { .. } => done(&[42]),
        _ => Ignore,
    });
    for (command, role) in [("remove", "removed"), ("promote", "voter")] {
        let changed =
            cluster.command(&format!("member {command} 2 --json --timeout 30s")).run_async().await.assert_code(0);
        assert_eq!(changed.json(), json!({ "node": 2, "role": role, "index": 42 }));
        let told: Value = serde_json::from_str(&changed.stderr).expect("JSON, and only once");
        assert_eq!(told, json!({ "waiting": "there is another change" }));
    }
}

/// A change that is in effect already counts as done. The answer to an earlier attempt may have been lost.
#[tokio::test]
async fn a_change_that_was_made_before_is_done() {
    for (command, role, code) in [
        ("remove", None, 0),
        ("remove", Some("voter"), 1),
        ("promote", Some("voter"), 0),
        ("promote", Some("learner"), 1),
        ("promote", None, 1),
    ] {
        let cluster = Cluster::prepare(1, "");
        let known = leader_with(role);
        let _leader = ScriptedNode::start(&cluster, 1, move |request| match request {
            Request::Member { .. } => Say(Response::Refused { later: false, why: "it makes no sense".into() }),
            _ => status(&known),
        });
        let changed = cluster.command(&format!("member {command} 2")).run_async().await;
        assert_eq!(changed.code, code, "{command} {role:?}: {changed:?}");
    }
}

#[tokio::test]
async fn a_change_is_made_although_nobody_can_be_reached_afterwards() {
    let cluster = Cluster::prepare(1, "");
    let looks = AtomicUsize::new(0);
    let _leader = ScriptedNode::start(&cluster, 1, move |request| match request {
        Request::Member { .. } => done(&[42]),
        // The command looks once before the change, and its client asks twice for a founding id.
        _ if looks.fetch_add(1, Ordering::Relaxed) > 2 => HangUp,
        _ => status(&leader_with(Some("voter"))),
    });
    cluster.command("member update 2 --name two").run_async().await.assert_code(0);
}

/// `member add` asks the node at the given address for its identity. The client's configuration names the
/// machine that node 2 was on before, where somebody still answers.
#[tokio::test]
async fn who_is_added_is_asked_at_the_address_that_is_given() {
    let cluster = Cluster::prepare(2, "");
    let leader = ScriptedNode::start(&cluster, 1, |request| match request {
        Request::Member { .. } => done(&[42]),
        _ => status(&leader_with(None)),
    });
    let node = |identity| follower(NodeStatus { node: NodeId(2), identity, ..NodeStatus::default() });
    let _old = ScriptedNode::start(&cluster, 2, node(7));
    let new = ScriptedNode::start_elsewhere(&cluster, 2, node(8));
    cluster.command(&format!("member add 2 {} --learner", new.address)).run_async().await.assert_code(0);
    let is_right =
        |request: &Request| matches!(request, Request::Member { change, .. } if change.identities == [(NodeId(2), 8)]);
    assert_eq!((leader.asked(is_right), leader.asked(|request| matches!(request, Request::Member { .. }))), (1, 1));
}

#[tokio::test]
async fn adding_a_member_again_is_no_error_if_the_cluster_knows_it() {
    for (follows, code) in [(Some(NodeId(1)), 0), (None, 1)] {
        let cluster = Cluster::prepare(2, "");
        let address = cluster.address(NodeId(2));
        let mut known = NodeStatus { leader: Some(NodeId(1)), ..leader_with(Some("voter")) };
        known.members.get_mut(&NodeId(2)).expect("a voter").address.clone_from(&address);
        let _leader = ScriptedNode::start(&cluster, 1, move |request| match request {
            Request::Member { .. } => Say(Response::Refused { later: false, why: "nothing changes".into() }),
            _ => status(&known),
        });
        let node = NodeStatus { node: NodeId(2), identity: 5, leader: follows, ..NodeStatus::default() };
        let _node = ScriptedNode::start(&cluster, 2, follower(node));
        cluster.command(&format!("member add 2 {address}")).run_async().await.assert_code(code);
    }
}

#[tokio::test]
async fn without_any_node_there_are_no_members_to_list() {
    let cluster = Cluster::prepare(2, "");
    cluster
        .run("member list --timeout 300ms")
        .assert_says(4, "no node accepted a connection")
        .assert_says(4, "node 1, 2: ");
}
