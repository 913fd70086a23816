//! Single clocks that jump, on leaders, on nodes that are about to be elected, and across restarts of all nodes.

use std::time::{Duration, Instant, SystemTime};

use futures_util::future::join_all;
use raft_core::NodeId;
use raft_node_api::facts::names::APP_TIME;
use raft_node_replica::Replica;
use raft_node_replica::testing::TestCluster;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use testkit::apps::{AlarmCommand, Alarms};
use testkit::{eventually, soon};

use crate::support::{YEAR, alarm_cluster, make_leader, restart_all, system_time};

/// How far a stamp may be from the true time.
const BOUND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const ROUNDS: u64 = 8;

#[derive(Clone, Copy, Debug)]
enum Fault {
    OnLeader,
    BeforeElection,
    BeforeLeaderCrashes,
    AcrossRestartOfAll,
}

/// Each seed has each of these, in this order from a place that the seed chooses.
const FAULTS: [Fault; 4] =
    [Fault::OnLeader, Fault::BeforeElection, Fault::BeforeLeaderCrashes, Fault::AcrossRestartOfAll];

/// Makes one clock wrong, and returns its node.
async fn inject(cluster: &mut TestCluster<Alarms>, fault: Fault, random: &mut StdRng) -> NodeId {
    let error = [MINUTE, YEAR][random.random_range(0..2)] * random.random_range(1..=20);
    let is_ahead = random.random_bool(0.5);
    let leader = cluster.leader().await.unwrap().id();
    let follower = NodeId((leader.0 + random.random_range(0..2)) % 3 + 1);
    let wrong = if matches!(fault, Fault::OnLeader) { leader } else { follower };
    cluster.set_clock(wrong, if is_ahead { SystemTime::now() + error } else { SystemTime::now() - error });
    match fault {
        Fault::OnLeader => {}
        Fault::BeforeElection => make_leader(cluster, wrong).await,
        Fault::BeforeLeaderCrashes => _ = cluster.restart(leader).await.unwrap(),
        Fault::AcrossRestartOfAll => {
            // After this downtime, the time in the log is too old for a stamp.
            let downtime = 2 * BOUND;
            let begin = Instant::now();
            restart_all(cluster, downtime).await;
            if begin.elapsed() > downtime + 2 * BOUND {
                // On a slow machine, two nodes have run for a while without a majority of right clocks.
                until_all_know_the_time(cluster).await;
            }
            make_leader(cluster, wrong).await;
        }
    }
    wrong
}

async fn until_all_know_the_time(cluster: &TestCluster<Alarms>) {
    let admin = cluster.remote("admin").await.unwrap().client();
    for id in (1..=3).map(NodeId) {
        eventually("the node knows the time", async || {
            let time = admin.status(id).await.ok().and_then(|status| status.metrics.get(APP_TIME).copied());
            time.is_some_and(|time| Duration::from_nanos(time) + BOUND / 2 > system_time())
        })
        .await;
    }
}

/// Submits a command, and returns its time, which must be the true time within the bound.
async fn submit(node: &Replica<Alarms>, command: AlarmCommand, what: &str) -> Duration {
    let before = system_time();
    let time = node.submit(command).await.unwrap();
    let after = system_time();
    assert!(time <= after + BOUND, "{what}: the time is {:?} ahead", time.saturating_sub(after));
    assert!(time + BOUND >= before, "{what}: the time is {:?} behind", before.saturating_sub(time));
    time
}

async fn run(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = alarm_cluster::<true>().await;
    let faults = FAULTS.into_iter().cycle().skip(random.random_range(0..FAULTS.len()));
    for (id, fault) in (1..=ROUNDS).zip(faults) {
        let what = format!("seed {seed}, round {id}, {fault:?}");
        let after = Duration::from_millis(random.random_range(1200..2000));
        let through = NodeId(random.random_range(1..=3));
        let set_at = submit(&cluster.node(through).unwrap(), AlarmCommand::Set { id, after }, &what).await;

        let wrong = inject(&mut cluster, fault, &mut random).await;
        let node = cluster.node(through).unwrap();
        submit(&node, AlarmCommand::Note(id), &what).await;

        // The alarm needs no command, while the clock is still wrong.
        let mut changes = node.changes();
        while !node.read(|alarms| alarms.rung.contains(&id)).await.unwrap() {
            let _ = soon("a change", changes.next()).await;
        }
        assert!(system_time() + BOUND >= set_at + after, "{what}: the alarm is early");
        // A command rings all alarms up to its time, so a time that is not behind shows that no alarm is late.
        submit(&node, AlarmCommand::Note(id), &what).await;
        cluster.set_clock(wrong, SystemTime::now());
    }
    cluster.compare().await.unwrap();
}

#[tokio::test]
async fn a_single_wrong_clock_moves_neither_the_time_nor_a_deadline() {
    join_all((0..4).map(run)).await;
}
