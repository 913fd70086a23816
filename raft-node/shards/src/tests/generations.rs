//! A recovery gives up no command that it could find, and the generation that it replaces acknowledges no more.

use std::{assert_matches, fs};

use super::on_disk::Tally;
use super::*;
use crate::Trouble;

/// Five nodes. The shard has the sum 1 on each of the three nodes that are returned first.
async fn start_with_shard<A>(
    builder: impl Fn(NodeId) -> ShardsBuilder<A> + Send + Sync + 'static,
) -> (TestCluster<Shards<A>>, [NodeId; 3], [NodeId; 2])
where
    A: Replicated<Command = u64, Reply = u64>,
{
    let cluster = start_with(5, builder).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    assert_eq!(node(&cluster, holders[0]).shard(SHARD).submit(1).await, Ok(1));
    for holder in holders.iter().map(|id| node(&cluster, *id)) {
        until(async || holder.local(SHARD).is_some()).await;
        holder.local(SHARD).unwrap().ready().await.unwrap();
    }
    (cluster, holders.try_into().unwrap(), others.try_into().unwrap())
}

/// Makes a node the leader of the home group.
async fn lead_home(cluster: &Cluster, id: NodeId) {
    until(async || {
        let leader = cluster.leader().await.unwrap();
        leader.id() == id || leader.raft().transfer_leadership(Some(id)).await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_is_refused_beside_a_majority_that_only_other_nodes_reach() {
    let (cluster, [a, b, c], [d, _]) = start_with_shard(|_| builder()).await;
    lead_home(&cluster, d).await;
    cluster.cut_link(c, a);
    cluster.cut_link(c, b);
    assert_eq!(node(&cluster, a).shard(SHARD).submit(1).await, Ok(2));
    let cut_off = node(&cluster, c);
    let (recovered, emptied) = tokio::join!(cut_off.recover(SHARD, 3), cut_off.begin_empty(SHARD, 3));
    assert_refused(recovered, "is connected to node");
    assert_refused(emptied, "is connected to node");
    assert_eq!(node(&cluster, d).shard(SHARD).submit(1).await, Ok(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_counts_the_log_of_a_failed_copy() {
    let builder = |_| Shards::on_disk(|_, dir| Tally::open(dir)).timeout(TIMEOUT);
    let (mut cluster, [lost, failed, behind], [other, _]) = start_with_shard(builder).await;
    cluster.crash(behind).await.unwrap();
    assert_eq!(node(&cluster, failed).shard(SHARD).submit(1).await, Ok(2));
    let file = node(&cluster, failed).host.groups.folder(SHARD.group(1)).join("state/sum");
    cluster.crash(lost).await.unwrap();
    cluster.crash(failed).await.unwrap();
    fs::write(&file, [0xc1]).unwrap();
    let failed = cluster.restart(failed).await.unwrap();
    let behind = cluster.restart(behind).await.unwrap();

    // Also a node without a copy knows that the failed one does not count.
    let other = node(&cluster, other);
    let missing: Vec<_> = BTreeSet::from([lost, failed.id()]).into_iter().collect();
    until(async || other.troubles() == [(SHARD, Trouble::NoMajority { missing: missing.clone() })]).await;
    assert_refused(behind.recover(SHARD, 3).await, &format!("node {} has the best copy", failed.id()));
    assert_matches!(failed.recover(SHARD, 3).await, Err(ReplicaError::Refused(_)));
    behind.recover_from_older_copy(SHARD, 3).await.unwrap();
    assert_eq!(other.shard(SHARD).submit(0).await, Ok(1));
}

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
        until(async || is_closed() || node.local(SHARD).is_some()).await;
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
    until(async || returned.troubles().contains(&(SHARD, Trouble::SetAside))).await;
    let left = node(&cluster, a).local(SHARD).unwrap();
    tokio::select! {
        outcome = left.submit(10_500) => assert!(outcome.is_err()),
        () = until(async || left.raft().leader().borrow().is_none()) => {}
    }
    // By its own map, the shard would have no majority.
    until(async || returned.troubles() == [(SHARD, Trouble::NoMap), (SHARD, Trouble::SetAside)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_lists_no_map_only_while_it_misses_changes_of_the_map() {
    let (cluster, [a, ..], [leader, _]) = start_with_shard(|_| builder()).await;
    lead_home(&cluster, leader).await;
    cluster.cut_link(a, leader);
    let behind = node(&cluster, a);
    until(async || {
        // A busy machine may have caused an election.
        lead_home(&cluster, leader).await;
        node(&cluster, leader).undrain(a).await.unwrap();
        behind.troubles() == [(SHARD, Trouble::NoMap)]
    })
    .await;
    assert_eq!(behind.shard(SHARD).submit(1).await, Ok(2));
    cluster.restore_link(a, leader);
    until(async || behind.troubles().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_map_saves_its_copies_for_a_new_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    let builder = |_| Shards::on_disk(|_, dir| Tally::open(dir)).timeout(TIMEOUT);
    let mut cluster = start_with(2, builder).await;
    let first = node(&cluster, NodeId(1));
    first.create(SHARD, 2).await.unwrap();
    assert_eq!(first.shard(SHARD).submit(5).await, Ok(5));
    settled(&cluster).await;
    let file = first.host.groups.folder(SHARD.group(1)).join("state/sum");
    first.local(SHARD).unwrap().ready().await.unwrap();
    let behind = fs::read(&file).unwrap();
    assert_eq!(first.shard(SHARD).submit(1).await, Ok(6));
    cluster.crash(NodeId(2)).await.unwrap();
    cluster.crash(NodeId(1)).await.unwrap();
    // As after a power failure: only the log has the last command.
    fs::write(&file, &behind).unwrap();

    let left = cluster.restart(NodeId(1)).await.unwrap();
    assert_refused(left.back_up_local_copies(&backup, [ShardId(1)]).await, "has no copy of shard 1");
    let saved = left.back_up_local_copies(&backup, left.local_shards()).await.unwrap();
    assert!(saved.keys().eq(&[SHARD]));
    assert_eq!(fs::read(&file).unwrap(), behind, "the copy has got no entry that may be uncommitted");
    until(async || left.troubles() == [(SHARD, Trouble::NoMap)]).await;

    let new = start_with(2, builder).await;
    let first = node(&new, NodeId(1));
    first.restore(&backup).await.unwrap();
    assert_eq!(first.shard(SHARD).submit(1).await, Ok(7));
    assert_eq!(first.placement().await.unwrap().shards[&SHARD].voters.len(), 2);
}
