//! Clocks that differ, or that were all ahead.

use std::time::{Duration, SystemTime};

use raft_core::NodeId;
use raft_node_api::facts::names::{APP_CLOCK, APP_TIME};
use raft_node_replica::testing::TestCluster;
use testkit::apps::{AlarmCommand, Alarms};
use testkit::eventually;

use crate::support::{HOUR, YEAR, alarm_cluster, make_leader, restart_all, system_time};

fn set_all_clocks(cluster: &mut TestCluster<Alarms>, ahead: Duration) {
    (1..=3).for_each(|id| cluster.set_clock(NodeId(id), SystemTime::now() + ahead));
}

/// A cluster whose clocks were all a year ahead for one command, and the time of that command.
async fn cluster_that_is_ahead() -> (TestCluster<Alarms>, Duration) {
    let mut cluster = alarm_cluster::<true>().await;
    set_all_clocks(&mut cluster, YEAR);
    let time = cluster.follower().await.unwrap().submit(AlarmCommand::Note(0)).await.unwrap();
    assert!(time > system_time() + YEAR / 2);
    set_all_clocks(&mut cluster, Duration::ZERO);
    (cluster, time)
}

#[tokio::test]
async fn a_command_has_the_majoritys_time_and_the_status_shows_the_wrong_clock() {
    let mut cluster = alarm_cluster::<true>().await;
    let (leader, follower) = (cluster.leader().await.unwrap(), cluster.follower().await.unwrap());
    let before = system_time();
    cluster.set_clock(leader.id(), SystemTime::now() + YEAR);
    for node in [&leader, &follower] {
        let time = node.submit(AlarmCommand::Note(1)).await.unwrap();
        assert!(time.abs_diff(before) < HOUR, "{time:?} after {before:?}");
    }
    let admin = cluster.remote("admin").await.unwrap().client();
    for (node, error) in [(&leader, YEAR), (&follower, Duration::ZERO)] {
        let with_time =
            async || admin.status(node.id()).await.ok().filter(|status| status.metrics.contains_key(APP_TIME));
        let counters = eventually("the node knows the time", with_time).await.metrics;
        let difference = Duration::from_nanos(counters[APP_CLOCK].abs_diff(counters[APP_TIME]));
        assert!(difference.abs_diff(error) < HOUR, "{difference:?}");
    }
}

#[tokio::test]
async fn commands_go_on_while_one_voter_is_down_and_the_other_clocks_differ() {
    let mut cluster = alarm_cluster::<true>().await;
    cluster.advance_time(Duration::ZERO).await.unwrap();
    cluster.set_clock(NodeId(1), SystemTime::now() + YEAR);
    cluster.crash(NodeId(3)).await.unwrap();
    let wrong = cluster.restart(NodeId(1)).await.unwrap();
    make_leader(&cluster, wrong.id()).await;
    assert!(wrong.submit(AlarmCommand::Note(1)).await.unwrap() < system_time() + HOUR);
}

#[tokio::test]
async fn the_time_goes_on_after_all_clocks_were_far_ahead() {
    let (cluster, _) = cluster_that_is_ahead().await;
    let node = cluster.follower().await.unwrap();
    make_leader(&cluster, node.id()).await;
    let after = Duration::from_millis(50);
    let set_at = node.submit(AlarmCommand::Set { id: 1, after }).await.unwrap();
    eventually("the alarm rings", async || node.read_stale(|alarms| alarms.rung == [1]).unwrap()).await;
    assert!(node.read_stale(Alarms::now).unwrap() >= set_at + after);
}

#[tokio::test]
async fn a_restart_keeps_the_idle_time_that_has_passed_while_the_time_is_ahead() {
    let (mut cluster, time) = cluster_that_is_ahead().await;
    let passed = time + Duration::from_secs(2);
    let node = cluster.leader().await.unwrap();
    eventually("the time passes", async || node.read_stale(Alarms::now).unwrap() >= passed).await;
    restart_all(&mut cluster, Duration::ZERO).await;
    assert!(cluster.leader().await.unwrap().submit(AlarmCommand::Note(1)).await.unwrap() >= passed);
}

#[tokio::test]
async fn an_application_without_the_time_stores_nothing_of_it() {
    let mut cluster = alarm_cluster::<false>().await;
    let node = cluster.follower().await.unwrap();
    cluster.advance_time(HOUR).await.unwrap();
    assert_eq!(node.submit(AlarmCommand::Note(0)).await.unwrap(), Duration::ZERO);
    node.ready().await.unwrap();
    let marker = std::fs::read_to_string(cluster.data_dir(node.id()).join("replica")).unwrap();
    assert!(marker.ends_with("\nrequired_version = 0\n"), "{marker}");
}
