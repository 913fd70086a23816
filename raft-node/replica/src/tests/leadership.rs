use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{mpsc, oneshot};

use super::{Alarms, Command, cluster, make_leader, soon};
use crate::error::ReplicaError;
use crate::format;
use crate::handle::Replica;
use crate::leadership::Leadership;
use crate::testing::TestCluster;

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
    let cluster = cluster::<false>().await;
    let (node, other) = (cluster.leader().await.unwrap(), cluster.follower().await.unwrap());
    let mut begun = spawn_task(&node);
    make_leader(&cluster, node.id()).await;
    let first = soon(begun.recv()).await.unwrap();

    make_leader(&cluster, other.id()).await;
    soon(first.is_running).await.unwrap_err();
    assert_eq!(first.leadership.submit(Command::Note(1)).await, Err(ReplicaError::NotLeader));

    make_leader(&cluster, node.id()).await;
    let second = soon(begun.recv()).await.unwrap();
    assert!(second.leadership.fence() > first.leadership.fence());
    assert_eq!(first.leadership.submit(Command::Note(2)).await, Err(ReplicaError::NotLeader));
    assert!(node.read(|alarms| alarms.notes.is_empty()).await.unwrap());

    node.shutdown().await.unwrap();
    while soon(begun.recv()).await.is_some() {}
}

#[tokio::test]
async fn a_task_begins_when_the_earlier_commands_are_applied() {
    let cluster = TestCluster::<Alarms<false>>::start(1).await.unwrap();
    let node = cluster.leader().await.unwrap();
    node.submit(Command::Note(1)).await.unwrap();

    // A query keeps the node from applying the next command, which is in its log.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (holding, holds) = oneshot::channel();
    let reader = node.clone();
    std::thread::spawn(move || reader.read_stale(|_| (holding.send(()), released.recv())));
    holds.await.unwrap();
    let note = format::encode(format::COMMAND, &Command::Note(2)).unwrap();
    let index = node.raft().start(note).await.unwrap().first;

    let (tell, mut begun) = mpsc::unbounded_channel();
    tokio::spawn(node.clone().while_leading(move |leadership| {
        std::future::ready(tell.send(leadership.replica().node.shared.feed.state_index()))
    }));
    while begun.is_empty() && node.raft().status().await.unwrap().last_log.index == index {}
    drop(release);
    assert!(soon(begun.recv()).await.unwrap() >= index);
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
            leadership.submit(Command::Note(has_failed.into())).await.unwrap();
            if has_failed { Ok(()) } else { Err("the first run fails") }
        }
    }));
    for note in [0, 1] {
        assert_eq!(soon(changes.next()).await.unwrap().command, Some(Command::Note(note)));
    }
    assert_eq!(soon(spawn_task(&node).recv()).await.unwrap().notes, [0, 1]);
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
            leadership.submit(Command::Note(runs)).await?;
            assert!(runs != 2, "the second run panics in its future");
            Ok::<(), ReplicaError>(())
        }
    }));
    for note in [2, 3] {
        assert_eq!(soon(changes.next()).await.unwrap().command, Some(Command::Note(note)));
    }
    node.shutdown().await.unwrap();
    soon(work).await.unwrap();
}

#[tokio::test]
async fn a_task_that_panics_when_it_is_cancelled_runs_in_the_next_term() {
    struct PanicsWhenDropped;

    impl Drop for PanicsWhenDropped {
        fn drop(&mut self) {
            assert!(std::thread::panicking(), "the task is cancelled");
        }
    }

    let cluster = cluster::<false>().await;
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
        let is_running = soon(begun.recv()).await.expect("`while_leading` goes on");
        make_leader(&cluster, other.id()).await;
        soon(is_running).await.unwrap_err();
    }
}
