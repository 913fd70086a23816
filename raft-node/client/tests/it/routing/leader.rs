//! How a client finds the leader, and the address of a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use raft_core::NodeId;
use raft_node_client::Consistency;
use raft_node_client::protocol::{Member, NodeStatus, Response};
use testkit::Site;
use testkit::scripted::Action::Say;
use testkit::scripted::{ScriptedNode, done, follower, is_write, refers_to};

use crate::{client_with, without_sessions};

/// A client follows a hint to a node's new address. Here the machine of node 2 was replaced,
/// and the old one still runs.
#[tokio::test]
async fn a_node_is_asked_where_the_others_say_that_it_is() {
    let site = Site::new();
    let old = ScriptedNode::start(&site, 2, |_| Say(Response::NotLeader { hint: None }));
    let new = ScriptedNode::start_elsewhere(&site, 2, |_| done(b"new"));
    let (was, is, hints) = (old.address.clone(), new.address.clone(), AtomicUsize::new(0));
    let _other = ScriptedNode::start(&site, 1, move |_| {
        refers_to(2, if hints.fetch_add(1, Ordering::Relaxed) == 0 { &was } else { &is })
    });
    for configured in [&[1][..], &[1, 2]] {
        let client = without_sessions(&site, configured);
        let reply = client.write(Bytes::from_static(b"a")).await.expect("the new one leads");
        assert_eq!((&reply[..], client.leader()), (&b"new"[..], Some(NodeId(2))));
    }
    assert!(old.asked(is_write) > 0, "it was believed to be there once");
}

#[tokio::test]
async fn the_status_of_a_node_that_moved_is_its_own() {
    let site = Site::new();
    let told = |node: u64, identity: u64, members: &[(u64, &ScriptedNode, u64)]| {
        let member = |node: &ScriptedNode, identity| Member {
            role: "voter".into(),
            address: node.address.clone(),
            name: String::new(),
            identity,
        };
        let members = members.iter().map(|(id, node, identity)| (NodeId(*id), member(node, *identity))).collect();
        NodeStatus { node: NodeId(node), identity, members, membership_index: identity, ..NodeStatus::default() }
    };
    let _old = ScriptedNode::start(&site, 2, follower(told(2, 7, &[])));
    let new = ScriptedNode::start_elsewhere(&site, 2, follower(told(2, 8, &[])));
    let leader = NodeStatus { membership_index: 9, ..told(1, 0, &[(2, &new, 8)]) };
    let _leader = ScriptedNode::start(&site, 1, follower(leader));
    let all = client_with(&site, &[1, 2], |_| {}).status_of_all().await;
    assert_eq!(all[&NodeId(2)].as_ref().expect("it answers").identity, 8);
}

#[tokio::test]
async fn who_answers_a_read_need_not_lead() {
    let site = Site::new();
    let _follower = ScriptedNode::start(&site, 1, |_| done(b""));
    let client = client_with(&site, &[1], |_| {});
    client.read(Bytes::new(), Consistency::Linearizable).await.expect("an answer");
    assert_eq!(client.leader(), None);
    client.write(Bytes::new()).await.expect("an answer");
    assert_eq!(client.leader(), Some(NodeId(1)));
}

/// The others know it by another address. All requests on that connection would end with an unknown outcome.
#[tokio::test]
async fn the_winner_of_an_election_is_not_doubted_for_what_it_said_before() {
    let site = Site::new();
    let (denials, is_named) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let (denied, leads) = (denials.clone(), is_named.clone());
    let winner = ScriptedNode::start(&site, 2, move |_| {
        denied.fetch_add(1, Ordering::Relaxed);
        if leads.load(Ordering::Relaxed) { done(b"won") } else { Say(Response::NotLeader { hint: None }) }
    });
    let alias = winner.address.replace("127.0.0.1", "localhost");
    let is_first = AtomicBool::new(true);
    let _other = ScriptedNode::start(&site, 1, move |_| {
        // It has led before, too.
        if is_first.swap(false, Ordering::Relaxed) {
            return refers_to(2, &alias);
        }
        is_named.store(denials.load(Ordering::Relaxed) >= 4, Ordering::Relaxed);
        if is_named.load(Ordering::Relaxed) { refers_to(2, &alias) } else { Say(Response::NotLeader { hint: None }) }
    });
    assert_eq!(without_sessions(&site, &[1, 2]).write(Bytes::new()).await.expect("it has won"), "won");
    assert_eq!(winner.connections(), 1);
}
