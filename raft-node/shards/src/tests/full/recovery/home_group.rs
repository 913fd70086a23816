//! Nodes that miss the map, and a home group that has lost its majority.

use std::fs;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_member_lists_no_map_only_while_it_misses_changes_of_the_map() {
    let (cluster, [a, ..], [leader, _]) = start_with_shard(|_| builder()).await;
    lead_home(&cluster, leader).await;
    cluster.cut_link(a, leader);
    let behind = node(&cluster, a);
    eventually("the node reports no map", async || {
        // A busy machine may have caused an election.
        lead_home(&cluster, leader).await;
        node(&cluster, leader).undrain(a).await.unwrap();
        behind.troubles() == [(SHARD, Trouble::NoMap)]
    })
    .await;
    assert_eq!(behind.shard(SHARD).submit(1).await, Ok(2));
    cluster.restore_link(a, leader);
    reports_only(&behind, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_majority_names_the_call_that_recovers_the_home_group() {
    let mut cluster = start(2).await;
    cluster.crash(NodeId(2)).await.unwrap();
    let left = node(&cluster, NodeId(1));
    let advises = |why: String| why.contains("`ShardsBuilder::survivor_async`");
    eventually("the node gives the advice", async || left.raft().not_ready().await.unwrap().is_some_and(advises)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_goes_on_from_the_one_node_that_is_left() {
    let mut cluster = start(2).await;
    let (left, lost) = (NodeId(1), NodeId(2));
    node(&cluster, left).create(SHARD, 2).await.unwrap();
    assert_eq!(node(&cluster, left).shard(SHARD).submit(5).await, Ok(5));
    cluster.crash(lost).await.unwrap();
    cluster.crash(left).await.unwrap();

    let stopped = builder().tls(Site::new().node_tls(left)).data_dir(cluster.data_dir(left)).force(true);
    stopped.survivor_async().await.unwrap().recover_async().await.unwrap();

    let left = cluster.restart(left).await.unwrap();
    let (new, address) = cluster.start_spare().await.unwrap();
    left.add_node(new, &address).await.unwrap();
    left.recover(SHARD, 2).await.unwrap();
    left.remove_node(lost).await.unwrap();
    assert_eq!(node(&cluster, new).shard(SHARD).submit(1).await, Ok(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_map_saves_its_copies_for_a_new_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    let mut cluster = start_with(2, |_| on_disk()).await;
    let first = node(&cluster, NodeId(1));
    first.create(SHARD, 2).await.unwrap();
    assert_eq!(first.shard(SHARD).submit(5).await, Ok(5));
    settled(&cluster).await;
    let file = state_file(&first);
    ready_copy(&first).await;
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
    reports_only(&left, &[(SHARD, Trouble::NoMap)]).await;

    let new = start_with(2, |_| on_disk()).await;
    let first = node(&new, NodeId(1));
    first.restore(&backup).await.unwrap();
    assert_eq!(first.shard(SHARD).submit(1).await, Ok(7));
    assert_eq!(first.placement().await.unwrap().shards[&SHARD].voters.len(), 2);
}
