//! A group is founded only if that is meant, and groups that were founded apart under one id stay apart.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_core::{ChangeError, GroupId, MembershipChange, NodeId};
use raft_net::memory::MemoryNetwork;
use raft_node::{Consistency, GroupError, GroupOptions, MemberInfo, Node, Raft, RequestError, StartError};
use raft_storage::MemoryStorage;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::IDS;
use super::machine::Numbers;
use super::nodes::{Trio, numbers, write};
use super::sleep::eventually;

const GROUP: GroupId = GroupId(1);
const FOUR: NodeId = NodeId(4);
const FIVE: NodeId = NodeId(5);

/// Nodes without peers, on a network in memory that passes on no data directories.
#[derive(Default)]
struct Site {
    network: MemoryNetwork,
    nodes: Vec<Node>,
}

impl Site {
    async fn start(&mut self, id: NodeId) -> Node {
        let (inbound, inbox) = mpsc::channel(4096);
        let builder = Node::builder().identity(id, "groups");
        let node = builder.start_with(MemoryStorage::new(), self.network.endpoint(id, inbound), inbox).await;
        self.nodes.push(node.expect("started"));
        self.nodes[self.nodes.len() - 1].clone()
    }

    async fn open(&mut self, id: NodeId, options: GroupOptions) -> Raft {
        self.start(id).await.create_group(GROUP, Numbers::default(), options).await.expect("opened")
    }

    /// Has these nodes found the group, and write `number` to it.
    async fn found(&mut self, founders: &[NodeId], number: u64) -> Vec<Raft> {
        let mut members = Vec::new();
        for id in founders {
            members.push(self.open(*id, GroupOptions::new().founders(founders.to_vec())).await);
        }
        put(&members, number).await;
        members
    }

    async fn stop(self) {
        for node in self.nodes {
            node.shutdown();
            node.stopped().await.expect("nothing failed");
        }
    }
}

pub(super) async fn leader_of(members: &[Raft]) -> Raft {
    let leads = |raft: &&Raft| *raft.leader().borrow() == Some(raft.id());
    eventually("a leader", async || members.iter().find(leads).cloned()).await
}

pub(super) async fn put(members: &[Raft], number: u64) {
    eventually("a write", async || leader_of(members).await.propose(Numbers::command(number)).await.ok()).await;
}

pub(super) async fn has(raft: &Raft, expected: &[u64]) {
    let found = eventually("a read", async || numbers(raft, Consistency::Linearizable).await).await;
    assert_eq!(found, expected.iter().copied().collect::<BTreeSet<_>>(), "at node {}", raft.id());
}

/// Repeats a change as long as it is refused for a reason that may pass.
pub(super) async fn change(members: &[Raft], change: MembershipChange) -> Result<(), ChangeError> {
    eventually("a change", async || match leader_of(members).await.change_membership(change.clone()).await {
        Ok(_) | Err(RequestError::Change(ChangeError::NothingChanges)) => Some(Ok(())),
        Err(RequestError::Change(error @ ChangeError::FoundedApart(_))) => Some(Err(error)),
        Err(_) => None,
    })
    .await
}

/// Adds a node as the manual says, and again if the leader changes meanwhile.
pub(super) async fn add_voter(members: &[Raft], new: &Raft) -> Result<(), ChangeError> {
    let identity = new.status().await.expect("it runs").identity;
    eventually("a new voter", async || {
        let leader = leader_of(members).await;
        match timeout(Duration::from_secs(5), leader.add_voter(new.id(), identity, "memory:1")).await {
            Ok(Ok(())) => Some(Ok(())),
            Ok(Err(RequestError::Change(error))) => Some(Err(error)),
            Ok(Err(_)) | Err(_) => None,
        }
    })
    .await
}

pub(super) async fn lead(members: &[Raft], id: NodeId) {
    eventually("leadership moves", async || {
        let leader = leader_of(members).await;
        (leader.id() == id || leader.transfer_leadership(Some(id)).await == Ok(id)).then_some(())
    })
    .await;
}

/// Has another member take over, so that the group's term is above that of a group that has just been founded.
async fn elect_again(members: &[Raft]) {
    let first = leader_of(members).await.id();
    lead(members, members.iter().map(Raft::id).find(|id| *id != first).expect("there are several")).await;
}

fn without_identity(id: NodeId) -> MembershipChange {
    MembershipChange::new().learner(id).info(id, MemberInfo::at("memory:1").encode())
}

#[tokio::test]
async fn a_node_without_peers_that_forgets_to_join_is_told_so_and_can_still_join() {
    let mut site = Site::default();
    let (members, node) = (site.found(&IDS, 10).await, site.start(FOUR).await);
    let refused = node.create_group(GROUP, Numbers::default(), GroupOptions::new()).await.expect_err("no founders");
    assert!(matches!(refused, GroupError::Start(StartError::NoFounders { group: GROUP, .. })), "{refused}");
    assert!(refused.to_string().contains("`join(true)`"), "{refused}");
    assert_eq!(node.stored_groups().await.expect("it runs"), []);

    let joined = node.create_group(GROUP, Numbers::default(), GroupOptions::new().join(true)).await.expect("opened");
    assert_eq!(add_voter(&members, &joined).await, Ok(()));
    let added = leader_of(&members).await.status().await.expect("it runs").membership;
    assert!(added.is_voter(FOUR) && !added.is_joint());
    assert_eq!(add_voter(&members, &joined).await, Ok(()), "once more");
    let mut elsewhere = Site::default();
    let another = elsewhere.open(FOUR, GroupOptions::new().join(true)).await;
    assert_eq!(add_voter(&members, &another).await, Err(ChangeError::OtherIdentity(FOUR)));
    elsewhere.stop().await;
    has(&joined, &[10]).await;
    node.stop_group(GROUP).await.expect("stopped");
    let again = node.create_group(GROUP, Numbers::default(), GroupOptions::new()).await.expect("it is on the disk");
    has(&again, &[10]).await;
    site.stop().await;
}

#[tokio::test]
async fn a_node_that_has_founded_the_group_alone_is_not_added() {
    let mut site = Site::default();
    let (members, alone) = (site.found(&IDS, 10).await, site.found(&[FOUR], 0).await);
    elect_again(&members).await;
    assert_eq!(add_voter(&members, &alone[0]).await, Err(ChangeError::FoundedApart(FOUR)));
    assert!(!leader_of(&members).await.status().await.expect("it runs").membership.contains(FOUR));
    assert_eq!(add_voter(&alone, &members[0]).await, Err(ChangeError::FoundedApart(IDS[0])));
    has(&members[0], &[10]).await;
    has(&alone[0], &[0]).await;
    site.stop().await;
}

/// The leader has never heard of the node, so it finds out only when it sends its first entries.
#[tokio::test]
async fn a_founder_of_another_group_that_is_added_without_its_identity_takes_no_entries_and_gets_no_vote() {
    for founders in [&[FOUR][..], &[FOUR, FIVE]] {
        let mut site = Site::default();
        let (members, others) = (site.found(&IDS, 10).await, site.found(founders, 0).await);
        elect_again(&members).await;
        for (adding, id) in [(&members, FOUR), (&others, IDS[0])] {
            assert_eq!(change(adding, without_identity(id)).await, Ok(()));
            assert_eq!(change(adding, MembershipChange::new().voter(id)).await, Err(ChangeError::FoundedApart(id)));
        }
        put(&members, 11).await;
        put(&others, 1).await;
        has(&members[0], &[10, 11]).await;
        has(&others[0], &[0, 1]).await;
        site.stop().await;
    }
}

/// Neither the leader nor the node that it adds is a founder, so both know the founders only from their logs.
#[tokio::test]
async fn a_node_that_has_joined_one_group_takes_no_entries_of_the_other() {
    let mut site = Site::default();
    let mut sides = Vec::new();
    for (founder, joiner, number) in [(IDS[0], IDS[1], 10), (FOUR, FIVE, 0)] {
        let mut members = site.found(&[founder], number).await;
        members.push(site.open(joiner, GroupOptions::new().join(true)).await);
        assert_eq!(add_voter(&members, &members[1]).await, Ok(()));
        lead(&members, joiner).await;
        sides.push(members);
    }
    assert_eq!(add_voter(&sides[0], &sides[1][1]).await, Err(ChangeError::FoundedApart(FIVE)));
    has(&sides[0][1], &[10]).await;
    has(&sides[1][1], &[0]).await;
    site.stop().await;
}

#[tokio::test]
async fn a_founder_and_a_node_that_was_added_without_its_identity_can_come_back_after_their_removal() {
    let mut site = Site::default();
    let mut members = site.found(&IDS, 10).await;
    members.push(site.open(FOUR, GroupOptions::new().join(true)).await);
    assert_eq!(change(&members, without_identity(FOUR)).await, Ok(()));
    let identity = async || members[3].status().await.expect("it runs").identity;
    eventually("it takes the identity in the log", async || (identity().await == 0).then_some(())).await;
    lead(&members, IDS[0]).await;
    assert_eq!(change(&members, MembershipChange::new().remove(IDS[2]).remove(FOUR)).await, Ok(()));
    eventually("it has its own identity again", async || (identity().await != 0).then_some(())).await;
    for former in &members[2..] {
        assert_eq!(add_voter(&members, former).await, Ok(()));
        has(former, &[10]).await;
    }
    site.stop().await;
}

/// Group 2 keeps the nodes connected.
#[tokio::test]
async fn groups_that_were_founded_apart_stay_apart_over_quic() {
    let (trio, [one, two, three]) = (Trio::start().await, IDS);
    trio.create_everywhere(GroupId(2)).await;
    write(&trio, GroupId(2), 2).await;
    let open = async |id, founders: &[NodeId]| {
        let options = GroupOptions::new().founders(founders.to_vec());
        trio.node(id).create_group(GROUP, Numbers::default(), options).await.expect("opened")
    };
    let members = [open(one, &[one, two]).await, open(two, &[one, two]).await];
    let alone = [open(three, &[three]).await];
    put(&members, 10).await;
    put(&alone, 0).await;
    elect_again(&members).await;
    assert_eq!(add_voter(&members, &alone[0]).await, Err(ChangeError::FoundedApart(three)));

    let unnamed = MembershipChange::new().learner(three).info(three, MemberInfo::default().encode());
    assert_eq!(change(&members, unnamed).await, Ok(()));
    assert_eq!(change(&members, MembershipChange::new().voter(three)).await, Err(ChangeError::FoundedApart(three)));
    has(&members[0], &[10]).await;
    has(&alone[0], &[0]).await;
}
