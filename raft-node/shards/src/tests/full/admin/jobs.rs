//! Calls outlast their connections and their nodes, and none that gives up data runs twice.

use std::sync::Arc;

use parking_lot::Mutex;
use raft_node_remote::format;
use raft_node_remote::job::{Ask, JobState, Operation};
use raft_node_replica::{Admin, Call};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_client_grows_drains_and_shrinks_a_cluster() {
    let mut cluster = start_with(2, |_| plain()).await;
    let admin = admin(&cluster).await;
    let [first, second] = [1, 2].map(NodeId);
    for shard in [SHARD, ShardId(1), ShardId(2), ShardId(3)] {
        admin.create(shard, 2).await.unwrap();
    }
    assert_refused(admin.create(SHARD, 1).await, "exists already");
    admin.delete(ShardId(3)).await.unwrap();
    assert_eq!(node(&cluster, first).shard(SHARD).submit(5).await, Ok(5));

    let (third, address) = cluster.start_spare().await.unwrap();
    admin.add_node(third, &address).await.unwrap();
    admin.balance().await.unwrap();
    eventually("the new node has its share", async || admin.local_shards(third).await.unwrap().len() == 2).await;
    admin.drain(second).await.unwrap();
    assert!(admin.placement().await.unwrap().nodes[&second].is_draining);
    admin.undrain(second).await.unwrap();
    // The client's first node cannot remove itself.
    admin.remove_node(first).await.unwrap();

    let placement = admin.placement().await.unwrap();
    assert!(placement.nodes.keys().eq(&[second, third]) && placement.shards.len() == 3);
    eventually("the copies agree", async || admin.verify(SHARD).await).await;
    assert_eq!(node(&cluster, third).shard(SHARD).query(()).await, Ok(5));
    assert_refused(admin.troubles(NodeId(9)).await, "there is no node 9");
}

#[tokio::test(flavor = "multi_thread")]
async fn another_node_takes_over_a_move_whose_node_is_lost() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let noted = asked.clone();
    let mut cluster = start_with(5, move |id| {
        let noted = noted.clone();
        plain().serve_clients(move |_, shard, call| {
            noted.lock().extend((shard.is_none() && matches!(call, Call::Admin(Admin::MoveCopies))).then_some(id));
            true
        })
    })
    .await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    let remote = connect(&cluster, "admin", Duration::from_secs(10)).await;
    let (admin, told) = observed(remote.admin());
    let (from, to) = (holders[2], others[1]);
    cluster.crash(to).await.unwrap();
    cluster.leader().await.unwrap();

    let moved = tokio::spawn(async move {
        loop {
            match admin.move_copy(SHARD, from, to).await {
                // On a busy machine the call may not begin within its timeout.
                Err(ReplicaError::Unavailable(_)) => {}
                outcome => return outcome,
            }
        }
    });
    is_working(&told).await;
    let serving = *asked.lock().last().unwrap();
    cluster.crash(serving).await.unwrap();
    eventually("another node has the call", async || asked.lock().last() != Some(&serving)).await;
    assert!(!moved.is_finished());
    for id in [to, serving] {
        cluster.restart(id).await.unwrap();
    }
    moved.await.unwrap().unwrap();
    let voters = &node(&cluster, to).placement().await.unwrap().shards[&SHARD].voters;
    assert!(voters.contains(&to) && !voters.contains(&from));
}

/// Three nodes. [`SHARD`] has the sum 5, and has lost one of its two copies. Returns the node with the other.
async fn start_without_majority() -> (Cluster, NodeId, Remote<(), ()>) {
    let mut cluster = start_with(3, |_| plain()).await;
    let (holders, _) = create(&node(&cluster, NodeId(1)), SHARD, 2).await;
    assert_eq!(node(&cluster, holders[0]).shard(SHARD).submit(5).await, Ok(5));
    let remote = connect(&cluster, "admin", TIMEOUT).await;
    cluster.crash(holders[1]).await.unwrap();
    (cluster, holders[0], remote)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_outlasts_a_lost_connection_and_runs_once() {
    let (cluster, survivor, remote) = start_without_majority().await;
    let best = eventually("the lost node counts as lost", async || remote.admin().best_copy(SHARD).await).await;
    assert_eq!(best, Some(survivor));
    let (admin, told) = observed(remote.admin());
    let recovered = tokio::spawn(async move { admin.recover(survivor, SHARD, 2).await });
    is_working(&told).await;
    cluster.isolate_remote(&remote);
    let survivor = node(&cluster, survivor);
    let is_done = || survivor.host.map().shards[&SHARD].last_served() == 2;
    eventually("the job goes on without its client", async || is_done()).await;
    cluster.reconnect_remote(&remote);

    recovered.await.unwrap().unwrap();
    assert_eq!(survivor.host.map().reserved_generation, 2);
    assert_eq!(survivor.shard(SHARD).submit(1).await, Ok(6));
    reports(&survivor, |trouble| *trouble == Trouble::SetAside).await;
    assert!(remote.admin().troubles(survivor.id()).await.unwrap().contains(&(SHARD, Trouble::SetAside)));
    remote.admin().discard_older_copies(survivor.id(), SHARD).await.unwrap();
    reports_only(&survivor, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_is_not_repeated_at_a_node_that_has_restarted() {
    let (mut cluster, survivor, remote) = start_without_majority().await;
    // The recovery cannot get past this.
    let stuck = node(&cluster, survivor);
    let scratch = stuck.host.scratch.lock().await;
    let (admin, told) = observed(remote.admin());
    let recovered = tokio::spawn(async move { admin.recover(survivor, SHARD, 2).await });
    is_working(&told).await;
    let survivor = cluster.restart(survivor).await.unwrap();
    drop(scratch);
    assert_matches!(recovered.await.unwrap(), Err(ReplicaError::OutcomeUnknown(_)));
    assert_eq!(survivor.placement().await.unwrap().shards[&SHARD].generation, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_starts_only_at_a_poll_of_the_client_that_has_opened_it() {
    let cluster = start_with(1, |_| plain().serve_clients(|_, _, _| true)).await;
    let only = node(&cluster, NodeId(1));
    let [owner, other] = [connect(&cluster, "admin", TIMEOUT).await, connect(&cluster, "web", TIMEOUT).await];
    let ask = async |remote: &Remote<(), ()>, ask: Ask| -> JobState {
        let body = format::encode(*b"\xf5sa1", &ask).unwrap();
        rmp_serde::from_slice(&remote.client().write_at(NodeId(1), body.into()).await.unwrap()).unwrap()
    };
    let open = async || match ask(&owner, Ask::Open { operation: Operation::Balance, wait: TIMEOUT }).await {
        JobState::Opened(job) => job,
        other => panic!("{other:?}"),
    };
    let forgotten = open().await;
    for _ in 0..100 {
        open().await;
    }
    let job = open().await;
    assert_eq!(ask(&owner, Ask::Poll(forgotten)).await, JobState::Lost);
    assert_eq!(ask(&other, Ask::Poll(job)).await, JobState::Lost);
    assert_eq!(only.host.newest_map().await.unwrap().balances_asked, 0);
    for _ in 0..2 {
        eventually("the job is done", async || matches!(ask(&owner, Ask::Poll(job)).await, JobState::Done(_))).await;
    }
    assert_eq!(only.host.newest_map().await.unwrap().balances_asked, 1);
}
