//! What `raft-node member` concludes from the status of nodes.

use raft_node::client::protocol::SnapshotTransfer;

use super::*;

#[test]
fn a_node_that_gets_further_is_waited_for() {
    let transfer = |peer, bytes| SnapshotTransfer { peer: NodeId(peer), outgoing: true, bytes, total: 100 };
    let leader = |matched, snapshots| NodeStatus {
        node: NodeId(1),
        applied_index: 99,
        followers: [(NodeId(4), matched)].into(),
        snapshots,
        ..NodeStatus::default()
    };
    let mut got = Got::default();
    let mut grows = |status: &NodeStatus| got.grows(&Got::of(NodeId(4), [status].into_iter()));
    assert!(!grows(&leader(0, vec![transfer(5, 70)])), "that is another's");
    for (bytes, is_more) in [(10, true), (10, false), (90, true), (0, false), (90, false)] {
        assert_eq!(grows(&leader(0, vec![transfer(4, bytes)])), is_more, "{bytes}");
    }
    let shown = |status| catch_up(NodeId(4), &NodeStatus { last_index: 99, ..status }).map(|(_, amount)| amount);
    assert_eq!(shown(leader(0, vec![transfer(4, 10)])), Some(Amount::Bytes { done: 10, total: 100 }));
    assert_eq!(shown(leader(7, vec![transfer(5, 10)])), Some(Amount::Entries { done: 7, total: 99 }));
    assert_eq!(shown(NodeStatus::default()), None);
    assert!(grows(&leader(7, vec![])) && !grows(&leader(7, vec![])));
    assert!(grows(&NodeStatus { node: NodeId(4), applied_index: 8, ..NodeStatus::default() }));
}

#[test]
fn who_is_added_must_be_the_one_that_is_meant() {
    let member =
        |role: &str, identity| Member { role: role.into(), identity, address: "a:1".into(), name: String::new() };
    let node = |identity, term| NodeStatus { node: NodeId(4), identity, term, ..NodeStatus::default() };
    let obstacle = |known: Option<Member>, found: Option<NodeStatus>| {
        let members = known.into_iter().map(|member| (NodeId(4), member)).collect();
        let newest = NodeStatus { leader: Some(NodeId(1)), members, ..node(0, 3) };
        refusal(NodeId(4), found.as_ref(), &newest).unwrap_or_default()
    };
    assert_eq!(obstacle(None, Some(node(7, 0))), "");
    assert_eq!(obstacle(Some(member("learner", 7)), Some(node(7, 3))), "", "it goes on where it was");
    assert_eq!(obstacle(Some(member("learner", 7)), None), "", "the leader knows more");
    for role in ["learner", "voter"] {
        let other = obstacle(Some(member(role, 7)), Some(node(9, 0)));
        assert!(other.contains("another data directory"), "{other}");
        assert!(other.ends_with("run `raft-node member replace 4`"), "{other}");
    }
    let voter = obstacle(Some(member("voter", 0)), Some(node(0, 0)));
    assert!(voter.contains("is a member already: voter") && voter.contains("`raft-node member replace 4`"), "{voter}");
    let led = |id| NodeStatus { leader: Some(NodeId(id)), ..node(0, 3) };
    assert_eq!(obstacle(Some(member("voter", 0)), Some(led(1))), "", "it is as it should be");
    assert_ne!(obstacle(Some(member("voter", 0)), Some(led(4))), "", "it leads a cluster of its own");
    let founder = NodeStatus { members: [(NodeId(4), member("voter", 0))].into(), ..node(0, 0) };
    assert!(obstacle(None, Some(founder.clone())).contains("without `join = false`"));
    let leads = NodeStatus { term: 3, leader: Some(NodeId(4)), ..founder };
    assert!(obstacle(None, Some(leads)).contains("without `join = false`"), "it has elected itself meanwhile");
    let removed = NodeStatus { members: [(NodeId(1), member("voter", 0))].into(), ..node(0, 3) };
    assert_eq!(obstacle(None, Some(removed)), "", "it has learned that it was removed, and has nothing but our log");
}
