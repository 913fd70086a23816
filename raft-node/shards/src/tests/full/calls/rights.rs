//! Who may administer a group, and the changes of members that nobody may make because they would bypass the map.

use raft_node_api::joining::{promotion, removal};
use raft_node_api::protocol::MemberChange;
use raft_node_client::{Client, Error};

use crate::tests::*;

#[tokio::test(flavor = "multi_thread")]
async fn by_default_only_admin_administers_the_home_group_and_the_shards() {
    let cluster = start_with(1, |_| Shards::builder(|_| Counter::default()).timeout(TIMEOUT)).await;
    let first = node(&cluster, NodeId(1));
    create(&first, SHARD, 1).await;
    first.shard(SHARD).submit(1).await.unwrap();
    let web = cluster.remote("web").await.unwrap().client();
    let admin = cluster.remote("admin").await.unwrap().client();
    for group in [raft_core::GroupId::FIRST, first.local(SHARD).unwrap().raft().group()] {
        eventually("the admin gets a snapshot", async || admin.group(group).snapshot(NodeId(1), TIMEOUT).await).await;
        assert_matches!(web.group(group).snapshot(NodeId(1), TIMEOUT).await, Err(Error::BadRequest(_)));
    }
}

/// Repeats a change until a leader has decided about it. A client may first ask a node that has crashed.
async fn decide(client: &Client, change: MemberChange) -> Result<u64, Error> {
    eventually("a leader decides", async || match client.change_membership(change.clone()).await {
        Err(
            error @ (Error::OutcomeUnknown { .. } | Error::Timeout { .. } | Error::ChangeRefused { later: true, .. }),
        ) => Err(error),
        decided => Ok(decided),
    })
    .await
}

async fn start_open_to_all(nodes: u64) -> Cluster {
    start_with(nodes, |_| builder().serve_clients(|_, _, _| true)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_client_nor_a_local_copy_changes_the_members_of_a_shard() {
    let cluster = start_open_to_all(4).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    let holder = node(&cluster, holders[0]);
    let copy = ready_copy(&holder).await;

    let client = cluster.remote("web").await.unwrap().client();
    for group in [SHARD.group(1), SHARD.any_generation()] {
        assert_matches!(decide(&client.group(group), removal(holders[2])).await, Err(Error::BadRequest(_)));
    }
    let (new, address) = (others[0], holder.host.address(others[0]).unwrap());
    for outcome in [
        copy.remove_member(holders[2]).await,
        copy.add_learner(new, &address).await,
        copy.add_voter(new, &address).await,
        copy.replace_member(holders[2], new, &address).await,
        copy.update_address(holders[2], &address).await,
    ] {
        assert_refused(outcome, "`Shards::move_copy`");
    }
    let members = copy.raft().status().await.unwrap().membership.members();
    assert_eq!(BTreeSet::from_iter(members), BTreeSet::from_iter(holders));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_removes_or_demotes_only_nodes_without_copies() {
    let mut cluster = start_open_to_all(4).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    let client = cluster.remote("admin").await.unwrap().client();
    assert_eq!(client.has_shards(NodeId(1)).await, Ok(true));
    let is_refused = async |change| {
        let outcome = decide(&client, change).await;
        assert_matches!(outcome, Err(Error::BadRequest(why)) if why.contains("`raft-node shards remove-node`"));
    };
    let holder = holders[1];
    for change in [
        removal(holder),
        MemberChange { removed: vec![others[0], holder], forced: true, ..MemberChange::default() },
        MemberChange { learners: vec![holder], ..MemberChange::default() },
        MemberChange { removed: vec![holder], ..promotion(others[0]) },
    ] {
        is_refused(change).await;
    }
    cluster.crash(holder).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    is_refused(removal(holder)).await;

    leader.drain(holder).await.unwrap();
    eventually("the drained node is removed", async || client.change_membership(removal(holder)).await).await;
}
