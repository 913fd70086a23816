//! A recovery continues from the best copy, and gives up no command that it could find unless it is told to.

use std::fs;

use raft_core::{LogIndex, Term};
use testkit::apps::POISON;

use super::*;
use crate::copies::CopyState;
use crate::map::Reported;

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_without_a_majority_goes_on_from_its_best_copy() {
    let mut cluster = start(5).await;
    let (holders, _) = create(&node(&cluster, NodeId(1)), SHARD, 4).await;
    let [best, behind, lost @ ..] = <[NodeId; 4]>::try_from(holders).unwrap();
    settled(&cluster).await;
    assert_eq!(node(&cluster, best).shard(SHARD).submit(1).await, Ok(1));
    assert_refused(node(&cluster, best).recover(SHARD, 3).await, "a majority of shard 7 runs");

    has_applied(&node(&cluster, behind), 1).await;

    // The three others are needed for this command. After its restart, the best copy cannot lead and pass it on.
    cluster.crash(behind).await.unwrap();
    assert_eq!(node(&cluster, best).shard(SHARD).submit(1).await, Ok(2));
    for id in lost {
        cluster.crash(id).await.unwrap();
    }
    let best = cluster.restart(best).await.unwrap();
    let behind = cluster.restart(behind).await.unwrap();
    eventually("both copies run without a majority", async || {
        let kinds: Vec<_> = best.troubles().iter().map(|(_, trouble)| trouble.kind()).collect();
        kinds == ["no_majority", "no_leader"] && behind.host.copies.get(SHARD).is_some()
    })
    .await;
    let (elsewhere, too_many) = tokio::join!(behind.recover(SHARD, 3), best.recover(SHARD, 4));
    assert_refused(elsewhere, &format!("node {} has the best copy", best.id()));
    assert_refused(too_many, "needs 4 nodes");

    // As if a recovery by 0.4.0 had begun while the best copy was away, and had been interrupted.
    let held = behind.follower.hold(SHARD).await.unwrap();
    behind.follower.mark_as_set_aside(SHARD.group(1)).await.unwrap();
    drop(held);
    reports(&behind, |trouble| matches!(trouble, Trouble::Failed(_))).await;
    assert_refused(behind.recover(SHARD, 3).await, &format!("node {} has the best copy", best.id()));

    best.recover(SHARD, 3).await.unwrap();
    assert_eq!(behind.shard(SHARD).submit(1).await, Ok(3));
    let back = cluster.restart(lost[0]).await.unwrap();
    for node in [&best, &behind, &back] {
        reports_only(node, &[(SHARD, Trouble::SetAside)]).await;
    }
    assert_eq!(back.shard(SHARD).submit(1).await, Ok(4));
    let older = best.host.groups.folder(SHARD.group(1));
    assert!(older.exists());
    best.discard_older_copies(SHARD).await.unwrap();
    eventually("the older copy is deleted", async || best.troubles().is_empty() && !older.exists()).await;
    assert_eq!(best.shard(SHARD).submit(1).await, Ok(5));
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
    let (mut cluster, [lost, failed, behind], [other, _]) = start_with_shard(|_| on_disk()).await;
    cluster.crash(behind).await.unwrap();
    assert_eq!(node(&cluster, failed).shard(SHARD).submit(1).await, Ok(2));
    let file = state_file(&node(&cluster, failed));
    cluster.crash(lost).await.unwrap();
    cluster.crash(failed).await.unwrap();
    fs::write(&file, [0xc1]).unwrap();
    let failed = cluster.restart(failed).await.unwrap();
    let behind = cluster.restart(behind).await.unwrap();

    // Also a node without a copy knows that the failed one does not count.
    let other = node(&cluster, other);
    let missing = BTreeSet::from([lost, failed.id()]).into_iter().collect();
    reports_only(&other, &[(SHARD, Trouble::NoMajority { missing })]).await;
    assert_refused(behind.recover(SHARD, 3).await, &format!("node {} has the best copy", failed.id()));
    assert_matches!(failed.recover(SHARD, 3).await, Err(ReplicaError::Refused(_)));
    behind.recover_from_older_copy(SHARD, 3).await.unwrap();
    assert_eq!(other.shard(SHARD).submit(0).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_is_being_opened_does_not_count_as_lost() {
    let cluster = start(2).await;
    let (first, slow) = (node(&cluster, NodeId(1)), node(&cluster, NodeId(2)));
    first.create(SHARD, 2).await.unwrap();
    all_have_copies(&cluster, &[first.id(), slow.id()]).await;
    let held = slow.follower.hold(SHARD).await.unwrap();
    let recovery = tokio::spawn(async move { first.recover(SHARD, 1).await });
    // Longer than a recovery waits for a copy that is lost.
    sleep(Duration::from_secs(6)).await;
    drop(held);
    assert_refused(recovery.await.unwrap(), "a majority of shard 7 runs");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_goes_back_behind_a_generation_that_has_served_only_if_asked() {
    let cluster = start(2).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 1).await;
    let (holder, lost) = (node(&cluster, holders[0]), node(&cluster, others[0]).host.own);
    assert_eq!(holder.shard(SHARD).submit(5).await, Ok(5));
    // Begins a generation whose only copy is not on its founder's disk.
    let renew = async || {
        let after = Some(holder.host.newest_map().await.unwrap().shards[&SHARD].generation);
        let generation = holder.host.map().reserved_generation.max(1) + 1;
        holder.host.submit(Command::Reserve { generation }).await.unwrap();
        let (founder, disk) = (lost.id, lost.disk);
        let command = Command::Renew { shard: SHARD, after, generation, founder, disk, wanted: vec![founder] };
        holder.host.submit(command).await.unwrap();
        eventually("all copies are set aside", async || {
            holder.host.copies.all().iter().all(|(_, state)| matches!(state, CopyState::SetAside))
        })
        .await;
        generation
    };

    renew().await;
    holder.recover(SHARD, 1).await.unwrap();
    assert_eq!(holder.shard(SHARD).submit(1).await, Ok(6));

    let generation = renew().await;
    let members = Reported { term: Term(1), index: LogIndex(1), voters: [lost.id].into(), learners: [].into() };
    holder.host.submit(Command::Report { shard: SHARD, generation, members }).await.unwrap();
    assert_refused(holder.recover(SHARD, 1).await, &format!("lacks the commands of generation {generation}"));
    holder.recover_from_older_copy(SHARD, 1).await.unwrap();
    assert_eq!(holder.shard(SHARD).submit(1).await, Ok(7));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_after_one_that_has_never_served_compares_the_copies_that_were_set_aside() {
    let mut cluster = start(3).await;
    let [best, behind, founder] = [1, 2, 3].map(|id| node(&cluster, NodeId(id)));
    best.create(SHARD, 3).await.unwrap();
    assert_eq!(best.shard(SHARD).submit(1).await, Ok(1));
    ready_copy(&behind).await;
    let held = behind.follower.hold(SHARD).await.unwrap();
    assert_eq!(best.shard(SHARD).submit(1).await, Ok(2));
    // As if the third node had recovered the shard, and was lost before it had filled another copy.
    let crate::steps::Own { id, disk } = founder.host.own;
    cluster.crash(id).await.unwrap();
    let renew = Command::Renew { shard: SHARD, after: Some(1), generation: 2, founder: id, disk, wanted: vec![id] };
    for command in [Command::Reserve { generation: 2 }, renew] {
        behind.host.submit(command).await.unwrap();
    }
    drop(held);
    for node in [&best, &behind] {
        reports(node, |trouble| *trouble == Trouble::SetAside).await;
    }

    assert_refused(behind.recover(SHARD, 2).await, "node 1 has the best copy");
    best.recover(SHARD, 2).await.unwrap();
    assert_eq!(behind.shard(SHARD).submit(0).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_the_map_lacks_is_kept_served_reported_and_adopted() {
    let mut cluster = start(2).await;
    let host = node(&cluster, NodeId(1)).host;
    let options = host.groups.options().founders([NodeId(1)]);
    let copy = host.groups.open(SHARD.group(1), options, (host.open)(SHARD)).await.unwrap();
    assert_eq!(copy.submit(5).await, Ok(5));
    let holder = cluster.restart(NodeId(1)).await.unwrap();

    let other = node(&cluster, NodeId(2));
    eventually("the map knows the unlisted copy", async || {
        other.placement().await.unwrap().nodes[&NodeId(1)].unlisted.contains(&SHARD)
    })
    .await;
    assert_eq!(other.shard(SHARD).submit(1).await, Ok(6));
    reports_only(&holder, &[(SHARD, Trouble::Unlisted)]).await;
    assert_refused(other.create(SHARD, 1).await, "which the map lacks");
    assert_refused(other.back_up(cluster.data_dir(NodeId(2)).with_file_name("backup")).await, "which the map lacks");
    holder.recover(SHARD, 1).await.unwrap();
    assert_eq!(other.shard(SHARD).submit(1).await, Ok(7));
    other.delete(SHARD).await.unwrap();
    eventually("the copy is deleted", async || holder.local_shards().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_whose_command_has_stopped_all_copies_begins_empty_on_request() {
    let cluster = start(2).await;
    let first = node(&cluster, NodeId(1));
    first.create(SHARD, 2).await.unwrap();
    let (before, _) = first.shard(SHARD).submit_with_index(5).await.unwrap();
    assert_refused(first.begin_empty(SHARD, 2).await, "a majority of shard 7 runs");
    assert_refused(first.begin_empty(ShardId(1), 2).await, "there is no shard 1");
    let poisoned = first.shard(SHARD);
    let submitted = tokio::spawn(async move { poisoned.submit(POISON).await });
    // Just after the start, a node may also report no majority because it has old news of the other.
    let has_failed =
        |id| node(&cluster, id).troubles().iter().any(|(_, trouble)| matches!(trouble, Trouble::Failed(_)));
    eventually("a copy fails", async || has_failed(NodeId(1)) || has_failed(NodeId(2))).await;
    reports(&first, |trouble| matches!(trouble, Trouble::NoMajority { .. })).await;
    // It would repeat the command in the new generation.
    submitted.abort();

    first.begin_empty(SHARD, 2).await.unwrap();
    let (after, sum) = first.shard(SHARD).submit_with_index(1).await.unwrap();
    assert_eq!(sum, 1);
    assert!(after > before, "a reader of the changes must not take the new commands for known ones");
}
