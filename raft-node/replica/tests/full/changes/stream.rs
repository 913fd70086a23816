//! A reader of the changes at a member.

use std::time::Duration;

use raft_node_replica::ReplicaError;
use testkit::apps::AlarmCommand;
use testkit::soon;

use crate::support::{HOUR, alarm_cluster, leave_behind};

#[tokio::test]
async fn a_reader_that_a_restore_has_passed_is_told_where_to_go_on() {
    let cluster = alarm_cluster::<false>().await;
    let follower = cluster.follower().await.unwrap();
    let mut changes = follower.changes();
    leave_behind(&cluster, follower.id(), AlarmCommand::Note(1)).await;
    follower.ready().await.unwrap();
    let (index, _) = follower.submit_with_index(AlarmCommand::Note(2)).await.unwrap();

    let Err(ReplicaError::Missed { resume_after, .. }) = soon("a change", changes.next()).await else {
        panic!("no gap")
    };
    assert!(resume_after < index);
    assert_eq!(soon("a change", changes.next()).await.unwrap().index, index);

    follower.submit(AlarmCommand::Note(3)).await.unwrap();
    assert_eq!(changes.read(|alarms| alarms.notes.clone()).await.unwrap(), [1, 2, 3]);
    follower.submit(AlarmCommand::Note(4)).await.unwrap();
    assert_eq!(soon("a change", changes.next()).await.unwrap().command, Some(AlarmCommand::Note(4)));
}

#[tokio::test]
async fn a_reader_that_never_has_to_wait_can_be_cancelled() {
    let cluster = alarm_cluster::<false>().await;
    let leader = cluster.leader().await.unwrap();
    let changes = leader.changes();
    let before = changes.position();
    let (index, _) = leader.submit_with_index(AlarmCommand::Note(1)).await.unwrap();
    let read = async {
        for _ in 0..10_000 {
            assert_eq!(leader.changes_after(before).next().await.unwrap().index, index);
        }
    };
    tokio::select! {
        biased;
        () = read => panic!("the reader has kept its thread"),
        () = tokio::task::yield_now() => {}
    }
}

#[tokio::test]
async fn each_alarm_is_an_event_of_the_change_at_which_it_rings() {
    let mut cluster = alarm_cluster::<true>().await;
    let follower = cluster.follower().await.unwrap();
    let mut changes = follower.changes();
    // The time of the second command is past the first deadline, unless a tick comes first.
    for (id, after) in [(1, Duration::ZERO), (2, HOUR), (3, HOUR)] {
        follower.submit(AlarmCommand::Set { id, after }).await.unwrap();
    }
    cluster.advance_time(2 * HOUR).await.unwrap();
    let mut rung = Vec::new();
    let last = loop {
        let change = soon("a change", changes.next()).await.unwrap();
        rung.extend(change.events::<u64>().unwrap());
        if rung.len() >= 3 {
            break change;
        }
    };
    assert_eq!((rung, last.command), (vec![1, 2, 3], None));
}
