//! Tasks that run while their node leads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_node_replica::testing::TestCluster;
use raft_node_replica::{Leadership, Replica, ReplicaError};
use testkit::apps::{AlarmCommand, Alarms};
use testkit::soon;
use tokio::sync::{mpsc, oneshot};

use crate::support::{alarm_cluster, make_leader};

/// A task that has begun.
struct Begun {
    leadership: Leadership<Alarms<false>>,
    /// The notes that its node had applied by then.
    notes: Vec<u64>,
    /// Closes when the task is cancelled.
    is_running: oneshot::Receiver<()>,
}

fn spawn_task(node: &Replica<Alarms<false>>) -> mpsc::UnboundedReceiver<Begun> {
    let (tell, begun) = mpsc::unbounded_channel();
    tokio::spawn(node.clone().while_leading(move |leadership| {
        let tell = tell.clone();
        async move {
            let notes = leadership.replica().read_stale(|alarms| alarms.notes.clone())?;
            let (_running, is_running) = oneshot::channel();
            let _ = tell.send(Begun { leadership, notes, is_running });
            std::future::pending::<Result<(), ReplicaError>>().await
        }
    }));
    begun
}

#[tokio::test]
async fn a_task_ends_with_its_term_and_its_commands_have_no_effect_in_a_later_one() {
    let cluster = alarm_cluster::<false>().await;
    let (node, other) = (cluster.leader().await.unwrap(), cluster.follower().await.unwrap());
    let mut begun = spawn_task(&node);
    make_leader(&cluster, node.id()).await;
    let first = soon("the task begins", begun.recv()).await.unwrap();

    make_leader(&cluster, other.id()).await;
    soon("the task is cancelled", first.is_running).await.unwrap_err();
    assert_eq!(first.leadership.submit(AlarmCommand::Note(1)).await, Err(ReplicaError::NotLeader));

    make_leader(&cluster, node.id()).await;
    let second = soon("the task begins", begun.recv()).await.unwrap();
    assert!(second.leadership.fence() > first.leadership.fence());
    assert_eq!(first.leadership.submit(AlarmCommand::Note(2)).await, Err(ReplicaError::NotLeader));
    assert!(node.read(|alarms| alarms.notes.is_empty()).await.unwrap());

    node.shutdown().await.unwrap();
    while soon("the task begins", begun.recv()).await.is_some() {}
}

#[tokio::test]
async fn a_task_that_fails_begins_again_and_sees_its_commands() {
    let cluster = TestCluster::<Alarms<false>>::start(1).await.unwrap();
    let node = cluster.leader().await.unwrap();
    let has_failed = Arc::new(AtomicBool::new(false));
    let mut changes = node.changes();
    tokio::spawn(node.clone().while_leading(move |leadership| {
        let has_failed = has_failed.swap(true, Ordering::Relaxed);
        async move {
            leadership.submit(AlarmCommand::Note(has_failed.into())).await.unwrap();
            if has_failed { Ok(()) } else { Err("the first run fails") }
        }
    }));
    for note in [0, 1] {
        assert_eq!(soon("a change", changes.next()).await.unwrap().command, Some(AlarmCommand::Note(note)));
    }
    assert_eq!(soon("the task begins", spawn_task(&node).recv()).await.unwrap().notes, [0, 1]);
}

#[tokio::test]
async fn a_task_that_panics_when_it_is_cancelled_runs_in_the_next_term() {
    struct PanicsWhenDropped;

    impl Drop for PanicsWhenDropped {
        fn drop(&mut self) {
            assert!(std::thread::panicking(), "the task is cancelled");
        }
    }

    let cluster = alarm_cluster::<false>().await;
    let (node, other) = (cluster.leader().await.unwrap(), cluster.follower().await.unwrap());
    let (tell, mut begun) = mpsc::unbounded_channel();
    tokio::spawn(node.clone().while_leading(move |_| {
        let tell = tell.clone();
        async move {
            let _guard = PanicsWhenDropped;
            let (_running, is_running) = oneshot::channel::<()>();
            let _ = tell.send(is_running);
            std::future::pending::<Result<(), ReplicaError>>().await
        }
    }));
    for _ in 0..2 {
        make_leader(&cluster, node.id()).await;
        let is_running = soon("the task begins", begun.recv()).await.expect("`while_leading` goes on");
        make_leader(&cluster, other.id()).await;
        soon("the task is cancelled", is_running).await.unwrap_err();
    }
}

#[tokio::test]
async fn a_task_that_panics_begins_again() {
    let cluster = TestCluster::<Alarms<false>>::start(1).await.unwrap();
    let node = cluster.leader().await.unwrap();
    let mut changes = node.changes();
    let mut runs = 0;
    let work = tokio::spawn(node.clone().while_leading(move |leadership| {
        runs += 1;
        assert!(runs != 1, "the first run panics before it has a future");
        async move {
            leadership.submit(AlarmCommand::Note(runs)).await?;
            assert!(runs != 2, "the second run panics in its future");
            Ok::<(), ReplicaError>(())
        }
    }));
    for note in [2, 3] {
        assert_eq!(soon("a change", changes.next()).await.unwrap().command, Some(AlarmCommand::Note(note)));
    }
    node.shutdown().await.unwrap();
    soon("`while_leading` returns", work).await.unwrap();
}
