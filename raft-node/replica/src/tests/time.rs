use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{Alarms, Command, HOUR, YEAR, cluster, make_leader, soon};
use crate::handle::Replica;

fn system_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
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
async fn a_command_has_the_time_of_the_leaders_clock() {
    loop {
        let mut cluster = cluster::<true>().await;
        let term = cluster.leader().await.unwrap().raft().status().await.unwrap().current_term;
        let follower = cluster.follower().await.unwrap();
        cluster.set_clock(follower.id(), SystemTime::now() + YEAR);
        let before = system_time();
        let time = follower.submit(Command::Note(1)).await.unwrap();
        // After an election the follower may have led, and the test begins anew.
        if follower.raft().status().await.unwrap().current_term == term {
            assert!((before..before + HOUR).contains(&time), "{time:?} after {before:?}");
            return;
        }
    }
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
async fn the_time_goes_on_after_a_leader_whose_clock_was_far_ahead() {
    let mut cluster = cluster::<true>().await;
    let (wrong, right) = (cluster.leader().await.unwrap(), cluster.follower().await.unwrap());
    cluster.set_clock(wrong.id(), SystemTime::now() + YEAR);
    while right.submit(Command::Note(0)).await.unwrap() < system_time() + YEAR / 2 {
        make_leader(&cluster, wrong.id()).await;
    }
    cluster.set_clock(wrong.id(), SystemTime::now());
    make_leader(&cluster, right.id()).await;
    ring_after(&right, 1, Duration::from_millis(50)).await;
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
