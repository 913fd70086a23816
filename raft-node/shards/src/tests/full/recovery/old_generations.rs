//! The generation that a recovery has replaced acknowledges nothing more, and its callers move to the new one.

use raft_node_replica::RemoteOptions;

use super::*;
use crate::copies::CopyState;

/// Recovers the shard without the `lost` nodes, and removes those.
async fn recover_and_remove(cluster: &Cluster, survivor: NodeId, lost: [NodeId; 2]) {
    let survivor = node(cluster, survivor);
    survivor.recover(SHARD, 3).await.unwrap();
    for id in lost {
        survivor.remove_node(id).await.unwrap();
    }
    assert_eq!(survivor.shard(SHARD).submit(100).await, Ok(101));
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_nodes_that_start_again_do_not_run_the_older_generation() {
    let (mut cluster, [a, b, c], _) = start_with_shard(|_| builder()).await;
    for id in [a, b] {
        cluster.crash(id).await.unwrap();
    }
    recover_and_remove(&cluster, c, [a, b]).await;
    let returned = [cluster.restart(a).await.unwrap(), cluster.restart(b).await.unwrap()];
    for node in returned {
        // The leader may still send its log to the node that it has removed last.
        let is_closed = || node.troubles().first() == Some(&(SHARD, Trouble::NoMap));
        eventually("the node has no map, or the new copy", async || is_closed() || node.local(SHARD).is_some()).await;
        assert!(node.host.copies.get(SHARD).is_none());
    }
    assert_eq!(node(&cluster, c).shard(SHARD).query(()).await, Ok(101));
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_nodes_that_have_never_stopped_close_the_older_generation_when_they_reach_a_node() {
    let (cluster, [a, b, c], [spare, witness]) = start_with_shard(|_| builder()).await;
    for (one, other) in [a, b].into_iter().flat_map(|lost| [c, spare, witness].map(|other| (lost, other))) {
        cluster.cut_link(one, other);
    }
    recover_and_remove(&cluster, c, [a, b]).await;
    // One link is enough, whichever of the two leads.
    cluster.restore_link(b, witness);
    let returned = node(&cluster, b);
    reports(&returned, |trouble| *trouble == Trouble::SetAside).await;
    let left = node(&cluster, a).local(SHARD).unwrap();
    tokio::select! {
        outcome = left.submit(10_500) => assert!(outcome.is_err()),
        () = eventually("the old generation has no leader", async || left.raft().leader().borrow().is_none()) => {}
    }
    // By its own map, the shard would have no majority.
    reports_only(&returned, &[(SHARD, Trouble::NoMap), (SHARD, Trouble::SetAside)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_an_older_generation_stays_closed_without_a_map() {
    let mut cluster = start(2).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 1).await;
    let founder = node(&cluster, others[0]).host;
    let (id, disk) = (founder.own.id, founder.own.disk);
    founder
        .submit(Command::Renew { shard: SHARD, after: Some(1), generation: 2, founder: id, disk, wanted: vec![id] })
        .await
        .unwrap();
    let is_aside = |node: &Shards<Counter>| matches!(node.host.copies.all()[..], [(_, CopyState::SetAside)]);
    eventually("the copy is set aside", async || is_aside(&node(&cluster, holders[0]))).await;

    cluster.crash(id).await.unwrap();
    let holder = cluster.restart(holders[0]).await.unwrap();
    eventually("the copy is set aside again", async || is_aside(&holder)).await;
    assert!(holder.host.groups.node().stored_groups().await.unwrap().contains(&SHARD.group(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_and_streams_go_on_in_a_new_generation() {
    let mut cluster = start_with(3, |_| builder().keep_changes(1 << 20)).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 2).await;
    let [survivor, elsewhere] = [holders[0], others[0]].map(|id| node(&cluster, id));
    let (with_copy, without_copy) = (survivor.shard(SHARD), elsewhere.shard(SHARD));
    let remote = cluster.remote_with("web", RemoteOptions::default().timeout(TIMEOUT)).await.unwrap().shard(SHARD);
    let submit_everywhere = async || {
        let sums = tokio::join!(with_copy.submit(1), without_copy.submit(1), remote.submit(1));
        BTreeSet::from(<[_; 3]>::from(sums).map(Result::unwrap))
    };
    assert_eq!(submit_everywhere().await, [1, 2, 3].into());
    let (index, _) = with_copy.query_with_index(()).await.unwrap();
    let mut changes = remote.changes_after(index);

    cluster.crash(holders[1]).await.unwrap();
    let copy = survivor.local(SHARD).unwrap();
    // A read wakes the copy if it sleeps, so that it notices the loss.
    eventually("the copy has no leader", async || {
        let _ = tokio::time::timeout(Duration::from_millis(20), copy.ready()).await;
        copy.raft().leader().borrow().is_none()
    })
    .await;
    // These calls begin in the old generation, with its sessions.
    let (sums, answer, recovered) = tokio::join!(submit_everywhere(), with_copy.query(()), survivor.recover(SHARD, 1));
    recovered.unwrap();
    assert_eq!(sums, [4, 5, 6].into());
    assert_matches!(answer, Ok(3..=6));
    assert_matches!(changes.next().await, Err(ReplicaError::Missed { .. }));
    for sum in 4..=6 {
        assert_eq!(changes.next().await.unwrap().reply, Some(sum));
    }
}
