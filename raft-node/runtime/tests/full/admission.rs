//! However members were added, they elect another leader when theirs is gone.

use raft_core::{GroupId, MembershipChange, NodeId};
use raft_net::memory::MemoryNetwork;
use raft_node_api::MemberInfo;
use raft_node_runtime::{GroupOptions, Node, Raft};
use raft_storage::MemoryStorage;
use testkit::machines::Counter;
use testkit::{CLUSTER, Site, eventually};
use tokio::sync::mpsc;

const ONE: NodeId = NodeId(1);
const OTHERS: [NodeId; 2] = [NodeId(2), NodeId(3)];

/// Has whichever of the nodes leads make the change.
async fn change(nodes: &[&Raft], change: MembershipChange) {
    eventually("a change", async || {
        let leader = nodes.iter().find(|raft| *raft.leader().borrow() == Some(raft.id())).unwrap_or(&nodes[0]);
        leader.change_membership(change.clone()).await
    })
    .await;
}

async fn one_of_them_leads(nodes: &[Raft; 2]) {
    eventually("a leader", async || nodes[0].propose("x").await.or(nodes[1].propose("x").await)).await;
}

async fn stop(raft: &Raft) {
    raft.shutdown();
    raft.stopped().await.expect("nothing failed");
}

async fn start(site: &Site, id: NodeId, joins: bool) -> Raft {
    let builder = Raft::builder(Counter::default()).identity(id, CLUSTER).tls(site.node_tls(id)).join(joins);
    builder.data_dir(site.data_dir(id)).listen(site.address(id)).start().await.expect("it starts")
}

async fn join_others(site: &Site) -> [Raft; 2] {
    [start(site, OTHERS[0], true).await, start(site, OTHERS[1], true).await]
}

/// The change, with the address of `id` and without its identity.
fn at(site: &Site, id: NodeId, change: MembershipChange) -> MembershipChange {
    change.info(id, MemberInfo::at(site.address(id).to_string()).encode())
}

async fn add_others(site: &Site, leader: &Raft) {
    for id in OTHERS {
        change(&[leader], at(site, id, MembershipChange::new().learner(id))).await;
    }
    change(&[leader], MembershipChange::new().voter(OTHERS[0]).voter(OTHERS[1])).await;
}

#[tokio::test]
async fn learners_that_were_added_without_their_identity_take_over() {
    let site = Site::new();
    let (first, others) = (start(&site, ONE, false).await, join_others(&site).await);
    add_others(&site, &first).await;
    stop(&first).await;
    one_of_them_leads(&others).await;
    for raft in &others {
        stop(raft).await;
    }
}

/// They have only their logs to go by. A leader that has joined writes no identities into the log by itself.
#[tokio::test]
async fn members_without_an_identity_take_over_after_a_restart_also_if_their_leader_was_no_founder() {
    let (site, four) = (Site::new(), NodeId(4));
    let (founder, leader) = (start(&site, ONE, false).await, start(&site, four, true).await);
    let identity = leader.status().await.expect("it runs").identity;
    change(&[&founder], at(&site, four, MembershipChange::new().learner(four).identity(four, identity))).await;
    change(&[&founder], MembershipChange::new().voter(four).remove(ONE)).await;
    let others = join_others(&site).await;
    add_others(&site, &leader).await;
    for raft in &others {
        let votes = async || {
            let membership = raft.status().await.expect("it runs").membership;
            (membership.voters().len() == 3 && !membership.is_joint()).ok_or(membership)
        };
        eventually("the change has arrived", votes).await;
    }
    for raft in others.iter().chain([&leader, &founder]) {
        stop(raft).await;
    }
    let others = join_others(&site).await;
    one_of_them_leads(&others).await;
    for raft in &others {
        stop(raft).await;
    }
}

#[tokio::test]
async fn a_voter_that_was_forced_in_before_it_ran_can_lead() {
    let (site, [two, three]) = (Site::new(), OTHERS);
    let (first, second) = (start(&site, ONE, false).await, start(&site, two, true).await);
    change(&[&first], at(&site, two, MembershipChange::new().learner(two))).await;
    change(&[&first], MembershipChange::new().voter(two)).await;
    change(&[&first, &second], at(&site, three, MembershipChange::new().voter(three).forced())).await;
    let third = start(&site, three, true).await;
    eventually("a transfer", async || {
        first.transfer_leadership(Some(three)).await.or(second.transfer_leadership(Some(three)).await)
    })
    .await;
    eventually("a write", async || third.propose("x").await).await;
    for raft in [first, second, third] {
        stop(&raft).await;
    }
}

#[tokio::test]
async fn members_without_an_identity_take_over_on_nodes_with_many_groups() {
    let (site, mut nodes, mut groups) = (Site::new(), Vec::new(), Vec::new());
    for id in [ONE, OTHERS[0], OTHERS[1]] {
        let builder = Node::builder().identity(id, CLUSTER).tls(site.node_tls(id));
        let builder = builder.data_dir(site.data_dir(id));
        let node = builder.listen(site.address(id)).start().await.expect("it starts");
        let options = GroupOptions::new().founders([ONE]).join(id != ONE);
        groups.push(node.create_group(GroupId(7), Counter::default(), options).await.expect("it opens"));
        nodes.push(node);
    }
    add_others(&site, &groups[0]).await;
    nodes[0].shutdown();
    nodes[0].stopped().await.expect("nothing failed");
    one_of_them_leads(&[groups[1].clone(), groups[2].clone()]).await;
    for node in nodes {
        node.shutdown();
        node.stopped().await.expect("nothing failed");
    }
}

/// No leader learns of data directories, since this transport passes none on.
#[tokio::test]
async fn members_without_an_identity_take_over_with_a_transport_of_the_users() {
    let (site, network) = (Site::new(), MemoryNetwork::new());
    let start = async |id| {
        let (inbound, inbox) = mpsc::channel(1024);
        let builder = Raft::builder(Counter::default()).identity(id, CLUSTER).join(id != ONE);
        let builder = if id == ONE { builder } else { builder.peers(site.peers((1..=4).map(NodeId))) };
        builder.start_with(MemoryStorage::new(), network.endpoint(id, inbound), inbox).await.expect("it starts")
    };
    let (first, others) = (start(ONE).await, [start(OTHERS[0]).await, start(OTHERS[1]).await]);
    add_others(&site, &first).await;
    stop(&first).await;
    one_of_them_leads(&others).await;
    for raft in &others {
        stop(raft).await;
    }
}
