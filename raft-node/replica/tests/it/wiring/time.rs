//! Deadlines in the agreed time.

use std::time::Duration;

use raft_node_replica::testing::TestCluster;
use testkit::apps::{AlarmCommand, Alarms};
use testkit::eventually;

const HOUR: Duration = Duration::from_hours(1);

#[tokio::test]
async fn a_deadline_is_met_without_a_command_and_a_test_can_skip_to_it() {
    let mut cluster = TestCluster::<Alarms>::start(3).await.unwrap();
    let follower = cluster.follower().await.unwrap();
    follower.submit(AlarmCommand::Set { id: 1, after: 2 * HOUR }).await.unwrap();
    let after = Duration::from_millis(50);
    let set_at = follower.submit(AlarmCommand::Set { id: 2, after }).await.unwrap();
    eventually("the alarm rings", async || follower.read_stale(|alarms| alarms.rung == [2]).unwrap()).await;
    assert!(follower.read_stale(Alarms::now).unwrap() >= set_at + after);
    cluster.advance_time(HOUR).await.unwrap();
    assert_eq!(follower.read(|alarms| alarms.rung.clone()).await.unwrap(), [2]);
    cluster.advance_time(HOUR).await.unwrap();
    assert_eq!(follower.read(|alarms| alarms.rung.clone()).await.unwrap(), [2, 1]);
    cluster.compare().await.unwrap();
}
