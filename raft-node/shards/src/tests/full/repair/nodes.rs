//! Nodes whose disk is corrupt, lost or replaced.

use raft_core::Membership;
use raft_node_replica::testing::TestError;
use raft_node_runtime::Damage;
use raft_node_runtime::repair::Departure;

use crate::tests::*;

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
    assert_matches!(blocked, Err(TestError::Start(error)) if error.is_damage());
    assert!(!dir.join("set-aside-1").exists());
    assert_eq!(sound.placement().await.unwrap().shards[&SHARD].voters.len(), 3, "no other shard has lost its copy");

    sound.delete(lone).await.unwrap();
    let copy = local_copy(&sound).await;
    let has_left = |members: &Membership| !members.contains(damaged) || members.identity(damaged) != 0;
    let leaves_the_shard_first = async {
        eventually("the node leaves the home group", async || has_left(&sound.raft().watch().borrow().membership))
            .await;
        // The removal needs both other copies. Unlike the watched state, the status cannot lag behind the log.
        assert!(has_left(&copy.raft().status().await.unwrap().membership));
    };
    let repairs = async { cluster.restart_with_repair(damaged).await.unwrap() };
    let (repaired, ()) = tokio::join!(repairs, leaves_the_shard_first);
    for folder in ["raft-groups/", "snapshots/group-"] {
        assert!(dir.join(format!("set-aside-1/{folder}{}", lone.group(1))).exists());
    }
    has_applied(&repaired, 5).await;
    assert_eq!(repaired.local_shards(), [SHARD]);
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
    reports(&first, |trouble| *trouble == Trouble::TooFewCopies { running: 2, wanted: 3 }).await;
    let (new, address) = cluster.start_spare().await.unwrap();
    first.replace_node(lost, new, &address).await.unwrap();
    assert!(first.placement().await.unwrap().shards[&SHARD].voters.iter().eq(&[NodeId(1), NodeId(2), new]));
    reports_only(&first, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_founder_joins_its_shards() {
    let mut cluster = start(3).await;
    let first = node(&cluster, NodeId(1));
    for shard in (0..3).map(ShardId) {
        first.create(shard, 3).await.unwrap();
        first.shard(shard).submit(5).await.unwrap();
    }
    let wiped = cluster.wipe(NodeId(2)).await.unwrap();
    for shard in (0..3).map(ShardId) {
        eventually("the new copy is a member", async || {
            wiped.local(shard).is_some_and(|copy| copy.raft().watch().borrow().identity != 0)
        })
        .await;
        assert_eq!(wiped.shard(shard).query(()).await, Ok(5));
    }
    settled(&cluster).await;
    cluster.crash(NodeId(3)).await.unwrap();
    assert_eq!(wiped.shard(ShardId(0)).submit(1).await, Ok(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_without_a_majority_does_not_keep_a_replaced_node_from_the_other_shards() {
    let mut cluster = start(3).await;
    let (sound, stuck) = (ShardId(1), SHARD);
    let (holders, others) = create(&node(&cluster, NodeId(1)), stuck, 2).await;
    let (left, lost) = (node(&cluster, holders[0]), holders[1]);
    left.create(sound, 3).await.unwrap();
    for shard in [sound, stuck] {
        assert_eq!(left.shard(shard).submit(1).await, Ok(1));
    }
    let successor = cluster.wipe(lost).await.unwrap();
    let has_rejoined = |copy: Replica<Counter>| {
        let state = copy.raft().watch().borrow().clone();
        // A joint configuration still needs both other voters.
        state.identity != 0 && !state.membership.is_joint() && state.is_membership_committed
    };
    eventually("the new copy votes", async || successor.local(sound).is_some_and(has_rejoined)).await;

    // Now the two nodes need each other: in the sound shard, in a new one, and in the home group.
    cluster.crash(others[0]).await.unwrap();
    assert_eq!(successor.shard(sound).submit(1).await, Ok(2));
    left.create(ShardId(2), 2).await.unwrap();
    assert_eq!(successor.shard(ShardId(2)).submit(1).await, Ok(1));
    left.recover(stuck, 2).await.unwrap();
    assert_eq!(successor.shard(stuck).submit(1).await, Ok(2));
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
