//! Damaged and lost nodes, damaged copies, and shards without a majority.

use std::fs;

use raft_core::{LogIndex, Membership, Term};
use raft_node_cluster::repair::Departure;
use raft_node_replica::testing::TestError;
use raft_node_runtime::Damage;

use super::on_disk::Tally;
use super::*;
use crate::Trouble;
use crate::copies::CopyState;
use crate::map::{Command, Reported};

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_node_is_repaired_only_when_no_shard_needs_it() {
    let mut cluster = start(3).await;
    let (lone, first) = (ShardId(1), node(&cluster, NodeId(1)));
    first.create(SHARD, 3).await.unwrap();
    let (holders, others) = create(&first, lone, 1).await;
    let (damaged, sound) = (holders[0], node(&cluster, others[0]));
    assert_eq!(sound.shard(SHARD).submit(5).await, Ok(5));
    settled(&cluster).await;

    let asking = node(&cluster, damaged);
    let forwarder = &asking.host.groups.home_router().forwarder;
    let departure = Departure { id: damaged, forwarder, others, timeout: Duration::ZERO };
    let refusal = departure.check(&[lone.group(1)].into()).await.unwrap_err();
    assert!(refusal.starts_with("shard 1 (generation 1) has no majority without this node"), "{refusal}");

    let dir = cluster.data_dir(damaged);
    cluster.crash(damaged).await.unwrap();
    Damage::record(&dir, "a bad block");
    let blocked = cluster.restart_with_repair(damaged).await;
    assert!(matches!(&blocked, Err(TestError::Start(error)) if error.is_damage()), "{blocked:?}");
    assert!(!dir.join("set-aside-1").exists());
    assert_eq!(sound.placement().await.unwrap().shards[&SHARD].voters.len(), 3, "no other shard has lost its copy");

    sound.delete(lone).await.unwrap();
    until(async || sound.local(SHARD).is_some()).await;
    let copy = sound.local(SHARD).unwrap();
    let has_left = |members: &Membership| !members.contains(damaged) || members.identity(damaged) != 0;
    let leaves_the_shard_first = async {
        until(async || has_left(&sound.raft().watch().borrow().membership)).await;
        // The removal needs both other copies. Unlike the watched state, the status cannot lag behind the log.
        assert!(has_left(&copy.raft().status().await.unwrap().membership));
    };
    let repairs = async { cluster.restart_with_repair(damaged).await.unwrap() };
    let (repaired, ()) = tokio::join!(repairs, leaves_the_shard_first);
    for folder in ["raft-groups/", "snapshots/group-"] {
        assert!(dir.join(format!("set-aside-1/{folder}{}", lone.group(1))).exists());
    }
    until(async || repaired.local(SHARD).is_some_and(|copy| copy.read_stale(|counter| counter.0) == Ok(5))).await;
    assert_eq!(repaired.local_shards(), [SHARD]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_a_damaged_database_is_reported_and_rebuilt() {
    let mut cluster = start_with(3, |_| Shards::on_disk(|_, dir| Tally::open(dir)).timeout(TIMEOUT)).await;
    let first = node(&cluster, NodeId(1));
    first.create(SHARD, 3).await.unwrap();
    assert_eq!(first.shard(SHARD).submit(5).await, Ok(5));
    let (pair, _) = create(&first, ShardId(1), 2).await;
    settled(&cluster).await;
    assert_refused(node(&cluster, pair[0]).repair_copy(ShardId(1)).await, "no majority without");

    let file = first.host.groups.folder(SHARD.group(1)).join("state/sum");
    until(async || file.exists()).await;
    cluster.crash(first.id()).await.unwrap();
    fs::write(&file, [0xc1]).unwrap();
    let first = cluster.restart(first.id()).await.unwrap();
    until(async || first.troubles().iter().any(|found| matches!(found, (SHARD, Trouble::Failed(_))))).await;
    assert_eq!(first.shard(SHARD).submit(1).await, Ok(6));

    first.repair_copy(SHARD).await.unwrap();
    until(async || first.troubles().is_empty() && first.local(SHARD).is_some()).await;
    assert_eq!(first.local(SHARD).unwrap().read(|state| state.sum).await, Ok(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_node_is_replaced_under_its_own_id_or_another() {
    let mut cluster = start(3).await;
    let (first, lost) = (node(&cluster, NodeId(1)), NodeId(3));
    first.create(SHARD, 3).await.unwrap();
    assert_eq!(first.shard(SHARD).submit(5).await, Ok(5));

    let address = first.host.address(lost).unwrap();
    let successor = cluster.wipe(lost).await.unwrap();
    first.replace_node(lost, lost, &address).await.unwrap();
    let (_, copy) = successor.host.copies.get(SHARD).unwrap();
    assert_eq!(copy.read(|counter| counter.0).await, Ok(5));

    cluster.crash(lost).await.unwrap();
    until(async || first.troubles().contains(&(SHARD, Trouble::TooFewCopies { running: 2, wanted: 3 }))).await;
    let (new, address) = cluster.start_spare().await.unwrap();
    first.replace_node(lost, new, &address).await.unwrap();
    assert!(first.placement().await.unwrap().shards[&SHARD].voters.iter().eq(&[NodeId(1), NodeId(2), new]));
    until(async || first.troubles().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_without_a_majority_goes_on_from_its_best_copy() {
    let mut cluster = start(5).await;
    let (holders, _) = create(&node(&cluster, NodeId(1)), SHARD, 4).await;
    let [best, behind, lost @ ..] = <[NodeId; 4]>::try_from(holders).unwrap();
    settled(&cluster).await;
    assert_eq!(node(&cluster, best).shard(SHARD).submit(1).await, Ok(1));
    assert_refused(node(&cluster, best).recover(SHARD, 3).await, "a majority of shard 7 runs");

    until(async || node(&cluster, behind).local(SHARD).is_some_and(|copy| copy.read_stale(|it| it.0) == Ok(1))).await;

    // The three others are needed for this command. After its restart, the best copy cannot lead and pass it on.
    cluster.crash(behind).await.unwrap();
    assert_eq!(node(&cluster, best).shard(SHARD).submit(1).await, Ok(2));
    for id in lost {
        cluster.crash(id).await.unwrap();
    }
    let best = cluster.restart(best).await.unwrap();
    let behind = cluster.restart(behind).await.unwrap();
    until(async || {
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
    until(async || behind.troubles().iter().any(|(_, trouble)| matches!(trouble, Trouble::Failed(_)))).await;
    assert_refused(behind.recover(SHARD, 3).await, &format!("node {} has the best copy", best.id()));

    best.recover(SHARD, 3).await.unwrap();
    assert_eq!(behind.shard(SHARD).submit(1).await, Ok(3));
    let back = cluster.restart(lost[0]).await.unwrap();
    for node in [&best, &behind, &back] {
        until(async || node.troubles() == [(SHARD, Trouble::SetAside)]).await;
    }
    assert_eq!(back.shard(SHARD).submit(1).await, Ok(4));
    let older = best.host.groups.folder(SHARD.group(1));
    assert!(older.exists());
    best.discard_older_copies(SHARD).await.unwrap();
    until(async || best.troubles().is_empty() && !older.exists()).await;
    assert_eq!(best.shard(SHARD).submit(1).await, Ok(5));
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
        until(async || holder.host.copies.all().iter().all(|(_, state)| matches!(state, CopyState::SetAside))).await;
        generation
    };

    renew().await;
    holder.recover(SHARD, 1).await.unwrap();
    assert_eq!(holder.shard(SHARD).submit(1).await, Ok(6));

    let generation = renew().await;
    let members = Reported { term: Term(1), index: LogIndex(1), voters: [lost.id].into(), learners: [].into() };
    holder.host.submit(Command::Report { shard: SHARD, generation, members }).await.unwrap();
    assert_refused(holder.recover(SHARD, 1).await, &format!("lacks all that generation {generation} has acknowledged"));
    holder.recover_from_older_copy(SHARD, 1).await.unwrap();
    assert_eq!(holder.shard(SHARD).submit(1).await, Ok(7));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_is_being_opened_does_not_count_as_lost() {
    let cluster = start(2).await;
    let (first, slow) = (node(&cluster, NodeId(1)), node(&cluster, NodeId(2)));
    first.create(SHARD, 2).await.unwrap();
    until(async || first.local(SHARD).is_some() && slow.local(SHARD).is_some()).await;
    let held = slow.follower.hold(SHARD).await.unwrap();
    let recovery = tokio::spawn(async move { first.recover(SHARD, 1).await });
    // Longer than a recovery waits for a copy that is lost.
    sleep(Duration::from_secs(6)).await;
    drop(held);
    assert_refused(recovery.await.unwrap(), "a majority of shard 7 runs");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_goes_on_from_the_one_node_that_is_left() {
    let mut cluster = start(2).await;
    let (left, lost) = (NodeId(1), NodeId(2));
    node(&cluster, left).create(SHARD, 2).await.unwrap();
    assert_eq!(node(&cluster, left).shard(SHARD).submit(5).await, Ok(5));
    cluster.crash(lost).await.unwrap();
    cluster.crash(left).await.unwrap();

    let stopped = builder().tls(stopped_tls(left)).data_dir(cluster.data_dir(left)).force(true);
    stopped.survivor_async().await.unwrap().recover_async().await.unwrap();

    let left = cluster.restart(left).await.unwrap();
    let (new, address) = cluster.start_spare().await.unwrap();
    left.add_node(new, &address).await.unwrap();
    left.recover(SHARD, 2).await.unwrap();
    left.remove_node(lost).await.unwrap();
    assert_eq!(node(&cluster, new).shard(SHARD).submit(1).await, Ok(6));
}

/// Programs make these calls in tasks of their own.
#[allow(dead_code)]
fn the_calls_of_an_operator_can_be_spawned(node: Shards<Counter>) {
    tokio::spawn(Shards::start_with_repair(builder));
    tokio::spawn(async move {
        node.back_up("backup").await?;
        node.back_up_except("backup", [SHARD]).await?;
        node.back_up_local_copies("backup", node.local_shards()).await?;
        node.create(SHARD, 3).await?;
        node.restore("backup").await?;
        node.restore_shard("backup", SHARD, 3).await?;
        node.begin_empty(SHARD, 3).await?;
        node.recover(SHARD, 3).await?;
        node.discard_older_copies(SHARD).await?;
        node.repair_copy(SHARD).await?;
        node.replace_node(NodeId(1), NodeId(2), "host:1").await
    });
}
