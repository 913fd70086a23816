//! Changes of the members that would bypass the map.

use std::assert_matches;

use raft_node_api::joining::{promotion, removal};
use raft_node_api::protocol::MemberChange;
use raft_node_client::{Client, Error};

use super::*;

/// Repeats a change until a leader has decided about it. A client may first ask a node that has crashed.
async fn decide(client: &Client, change: MemberChange) -> Result<u64, Error> {
    let mut outcome = Ok(0);
    until(async || {
        outcome = client.change_membership(change.clone()).await;
        !matches!(
            outcome,
            Err(Error::OutcomeUnknown { .. } | Error::Timeout { .. } | Error::ChangeRefused { later: true, .. })
        )
    })
    .await;
    outcome
}

async fn start_open_to_all(nodes: u64) -> Cluster {
    start_with(nodes, |_| builder().serve_clients(|_, _, _| true)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_client_nor_a_local_copy_changes_the_members_of_a_shard() {
    let cluster = start_open_to_all(4).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    let holder = node(&cluster, holders[0]);
    until(async || holder.local(SHARD).is_some()).await;
    let copy = holder.local(SHARD).unwrap();
    copy.ready().await.unwrap();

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
        assert_matches!(outcome, Err(Error::BadRequest(why)) if why.contains("`Shards::remove_node`"));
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
    until(async || client.change_membership(removal(holder)).await.is_ok()).await;
}
