use std::time::{Duration, SystemTime};

use raft_core::NodeId;
use raft_node_cluster::status::{APP_CLOCK, APP_TIME};
use tokio::time::sleep;

use super::{Alarms, Command, HOUR, POLL_INTERVAL, YEAR, cluster, make_leader, restart_all, soon, system_time};
use crate::error::ReplicaError;
use crate::handle::Replica;
use crate::testing::TestCluster;

fn set_all_clocks(cluster: &mut TestCluster<Alarms>, ahead: Duration) {
    (1..=3).for_each(|id| cluster.set_clock(NodeId(id), SystemTime::now() + ahead));
}

/// A cluster whose clocks were all a year ahead for one command, and the time of that command.
async fn cluster_that_is_ahead() -> (TestCluster<Alarms>, Duration) {
    let mut cluster = cluster::<true>().await;
    set_all_clocks(&mut cluster, YEAR);
    let time = cluster.follower().await.unwrap().submit(Command::Note(0)).await.unwrap();
    assert!(time > system_time() + YEAR / 2);
    set_all_clocks(&mut cluster, Duration::ZERO);
    (cluster, time)
}

async fn ring_after(node: &Replica<Alarms>, id: u64, after: Duration) {
    let mut changes = node.changes();
    let set_at = node.submit(Command::Set { id, after }).await.unwrap();
    while !node.read_stale(|alarms| alarms.rung.contains(&id)).unwrap() {
        soon(changes.next()).await.unwrap();
    }
    assert!(node.read_stale(|alarms| alarms.times.last() >= Some(&(set_at + after))).unwrap());
}

#[tokio::test]
async fn a_command_has_the_majoritys_time_and_the_status_shows_the_wrong_clock() {
    let mut cluster = cluster::<true>().await;
    let (leader, follower) = (cluster.leader().await.unwrap(), cluster.follower().await.unwrap());
    let before = system_time();
    cluster.set_clock(leader.id(), SystemTime::now() + YEAR);
    for node in [&leader, &follower] {
        let time = node.submit(Command::Note(1)).await.unwrap();
        assert!(time.abs_diff(before) < HOUR, "{time:?} after {before:?}");
    }
    for (node, error) in [(&leader, YEAR), (&follower, Duration::ZERO)] {
        while !node.node.shared.metrics().contains_key(APP_TIME) {
            sleep(POLL_INTERVAL).await;
        }
        let counters = node.node.shared.metrics();
        let difference = Duration::from_nanos(counters[APP_CLOCK].abs_diff(counters[APP_TIME]));
        assert!(difference.abs_diff(error) < HOUR, "{difference:?}");
    }
}

#[tokio::test]
async fn commands_go_on_while_one_voter_is_down_and_the_other_clocks_differ() {
    let mut cluster = cluster::<true>().await;
    cluster.advance_time(Duration::ZERO).await.unwrap();
    cluster.set_clock(NodeId(1), SystemTime::now() + YEAR);
    cluster.crash(NodeId(3)).await.unwrap();
    let wrong = cluster.restart(NodeId(1)).await.unwrap();
    make_leader(&cluster, wrong.id()).await;
    assert!(wrong.submit(Command::Note(1)).await.unwrap() < system_time() + HOUR);
}

#[tokio::test]
async fn a_leader_that_has_not_heard_a_majority_proposes_nothing() {
    let builder = |_| Replica::builder(Alarms::<true>::default()).timeout(Duration::from_secs(5));
    let mut cluster = TestCluster::start_with(1, builder).await.unwrap();
    cluster.advance_time(Duration::ZERO).await.unwrap();
    let node = cluster.leader().await.unwrap();
    node.submit(Command::Note(1)).await.unwrap();

    node.node.shared.clock.doubt_for(HOUR);
    let error = node.submit(Command::Note(2)).await.unwrap_err();
    assert!(matches!(&error, ReplicaError::Unavailable(why) if why.contains("clocks of a majority")), "{error}");
    assert_eq!(node.read(|alarms| alarms.notes.clone()).await.unwrap(), [1]);
}

#[tokio::test]
async fn a_deadline_is_met_without_a_command_and_a_test_can_skip_to_it() {
    let mut cluster = cluster::<true>().await;
    let follower = cluster.follower().await.unwrap();
    follower.submit(Command::Set { id: 1, after: 2 * HOUR }).await.unwrap();
    ring_after(&follower, 2, Duration::from_millis(50)).await;
    cluster.advance_time(HOUR).await.unwrap();
    assert_eq!(follower.read(|alarms| alarms.rung.clone()).await.unwrap(), [2]);
    cluster.advance_time(HOUR).await.unwrap();
    assert_eq!(follower.read(|alarms| alarms.rung.clone()).await.unwrap(), [2, 1]);
    cluster.compare().await.unwrap();
}

#[tokio::test]
async fn the_time_goes_on_after_all_clocks_were_far_ahead() {
    let (cluster, _) = cluster_that_is_ahead().await;
    let node = cluster.follower().await.unwrap();
    make_leader(&cluster, node.id()).await;
    ring_after(&node, 1, Duration::from_millis(50)).await;
}

#[tokio::test]
async fn a_restart_keeps_the_idle_time_that_has_passed_while_the_time_is_ahead() {
    let (mut cluster, time) = cluster_that_is_ahead().await;
    let passed = time + Duration::from_secs(2);
    let node = cluster.leader().await.unwrap();
    soon(async {
        while node.read_stale(|alarms| alarms.times.last() < Some(&passed)).unwrap() {
            sleep(POLL_INTERVAL).await;
        }
    })
    .await;
    restart_all(&mut cluster, Duration::ZERO).await;
    assert!(cluster.leader().await.unwrap().submit(Command::Note(1)).await.unwrap() >= passed);
}

#[tokio::test]
async fn an_application_without_the_time_stores_nothing_of_it() {
    let mut cluster = cluster::<false>().await;
    let node = cluster.follower().await.unwrap();
    cluster.advance_time(HOUR).await.unwrap();
    assert_eq!(node.submit(Command::Note(0)).await.unwrap(), Duration::ZERO);
    node.ready().await.unwrap();
    let marker = std::fs::read_to_string(cluster.data_dir(node.id()).join("replica")).unwrap();
    assert!(marker.ends_with("\nrequired_version = 0\n"), "{marker}");
}
