use std::time::Duration;

use super::{Command, HOUR, cluster, leave_behind, soon};
use crate::error::ReplicaError;

#[tokio::test]
async fn each_node_streams_the_commands_with_their_indexes_until_it_stops() {
    let cluster = cluster::<false>().await;
    let (leader, follower) = (cluster.leader().await.unwrap(), cluster.follower().await.unwrap());
    let streams = [leader.changes(), follower.changes()];
    let mut indexes = Vec::new();
    for note in 0..3 {
        indexes.push(follower.submit_with_index(Command::Note(note)).await.unwrap().0);
        // This fails if another node leads by now.
        let _ = leader.raft().propose("no command").await;
    }
    follower.ready().await.unwrap();
    assert_eq!(follower.changes_after(indexes[1]).next().await.unwrap().index, indexes[2]);

    leader.ready().await.unwrap();
    follower.shutdown().await.unwrap();
    leader.raft().shutdown();
    for mut changes in streams {
        for (note, index) in (0..).zip(&indexes) {
            let change = soon(changes.next()).await.unwrap();
            assert_eq!((change.index, change.command), (*index, Some(Command::Note(note))));
            assert_eq!((change.time, change.reply), (None, Some(Duration::ZERO)));
        }
        assert_eq!(soon(changes.next()).await, Err(ReplicaError::Stopped));
    }
}

#[tokio::test]
async fn a_reader_that_a_restore_has_passed_is_told_where_to_go_on() {
    let cluster = cluster::<false>().await;
    let follower = cluster.follower().await.unwrap();
    let mut changes = follower.changes();
    leave_behind(&cluster, follower.id(), Command::Note(1)).await;
    follower.ready().await.unwrap();
    let (index, _) = follower.submit_with_index(Command::Note(2)).await.unwrap();

    let Err(ReplicaError::Missed { resume_after, .. }) = soon(changes.next()).await else { panic!("no gap") };
    assert!(resume_after < index);
    assert_eq!(soon(changes.next()).await.unwrap().index, index);

    follower.submit(Command::Note(3)).await.unwrap();
    assert_eq!(changes.read(|alarms| alarms.notes.clone()).await.unwrap(), [1, 2, 3]);
    follower.submit(Command::Note(4)).await.unwrap();
    assert_eq!(soon(changes.next()).await.unwrap().command, Some(Command::Note(4)));
}

#[tokio::test]
async fn a_reader_that_never_has_to_wait_can_be_cancelled() {
    let cluster = cluster::<false>().await;
    let leader = cluster.leader().await.unwrap();
    let changes = leader.changes();
    let before = changes.position();
    let (index, _) = leader.submit_with_index(Command::Note(1)).await.unwrap();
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
    let mut cluster = cluster::<true>().await;
    let follower = cluster.follower().await.unwrap();
    let mut changes = follower.changes();
    // The time of the second command is past the first deadline, unless a tick comes first.
    for (id, after) in [(1, Duration::ZERO), (2, HOUR), (3, HOUR)] {
        follower.submit(Command::Set { id, after }).await.unwrap();
    }
    cluster.advance_time(2 * HOUR).await.unwrap();
    let mut rung = Vec::new();
    let last = loop {
        let change = soon(changes.next()).await.unwrap();
        rung.extend(change.events::<u64>().unwrap());
        if rung.len() >= 3 {
            break change;
        }
    };
    assert_eq!((rung, last.command), (vec![1, 2, 3], None));
}
