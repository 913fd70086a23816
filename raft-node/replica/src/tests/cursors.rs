//! Readers that go on from a stored index.

use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use parking_lot::RwLock;
use raft_core::{LogIndex, NodeId};

use super::{Alarms, Command, builder, leave_behind, soon};
use crate::app::App;
use crate::changes::Changes;
use crate::error::ReplicaError;
use crate::handle::Replica;
use crate::peer_changes;
use crate::replicated::Application;
use crate::testing::TestCluster;

type Notes = Alarms<false>;

async fn cluster(nodes: u64) -> TestCluster<Notes> {
    TestCluster::start_with(nodes, |_| builder().keep_changes(1 << 20)).await.unwrap()
}

/// Returns the index of the note, once all `nodes` have applied it.
async fn note(cluster: &TestCluster<Notes>, nodes: u64, note: u64) -> LogIndex {
    let (index, _) = cluster.node(NodeId(1)).unwrap().submit_with_index(Command::Note(note)).await.unwrap();
    for id in (1..=nodes).map(NodeId) {
        soon(cluster.node(id).unwrap().wait_applied(index)).await.unwrap();
    }
    index
}

async fn expect_note(changes: &mut Changes<Notes>, note: u64) {
    assert_eq!(soon(changes.next()).await.unwrap().command, Some(Command::Note(note)));
}

/// Like [`expect_note`], for a note that only other members have. Asks again if a busy machine has made those too slow.
async fn expect_fetched_note(node: &Replica<Notes>, changes: &mut Changes<Notes>, note: u64) {
    let change = soon(async {
        loop {
            let position = changes.position();
            let begin = Instant::now();
            match changes.next().await {
                Err(ReplicaError::Missed { .. }) if begin.elapsed() >= peer_changes::TIMEOUT => {
                    *changes = node.changes_after(position);
                }
                outcome => break outcome,
            }
        }
    });
    assert_eq!(change.await.unwrap().command, Some(Command::Note(note)));
}

#[tokio::test]
async fn a_node_keeps_the_changes_of_its_replay_and_announces_those_in_its_snapshot() {
    let mut cluster = cluster(1).await;
    let first = note(&cluster, 1, 1).await;
    note(&cluster, 1, 2).await;
    let node = cluster.restart(NodeId(1)).await.unwrap();
    node.ready().await.unwrap();
    expect_note(&mut node.changes_after(first), 2).await;

    let resume_after = node.raft().snapshot().await.unwrap();
    note(&cluster, 1, 3).await;
    let mut changes = cluster.restart(NodeId(1)).await.unwrap().changes_after(first);
    assert_eq!(soon(changes.next()).await, Err(ReplicaError::missed(resume_after)));
    expect_note(&mut changes, 3).await;
}

#[tokio::test]
async fn a_node_gets_the_changes_in_its_snapshots_from_the_other_members() {
    let mut cluster = cluster(3).await;
    let first = note(&cluster, 3, 1).await;
    note(&cluster, 3, 2).await;
    let follower = cluster.follower().await.unwrap();
    follower.raft().snapshot().await.unwrap();
    let follower = cluster.restart(follower.id()).await.unwrap();
    let mut changes = follower.changes_after(first);
    expect_fetched_note(&follower, &mut changes, 2).await;

    leave_behind(&cluster, follower.id(), Command::Note(3)).await;
    note(&cluster, 3, 4).await;
    for note in [3, 4] {
        expect_fetched_note(&follower, &mut changes, note).await;
    }
}

#[tokio::test]
async fn a_node_that_lags_waits_for_the_index_and_an_index_that_no_node_has_is_a_gap() {
    let cluster = cluster(3).await;
    let follower = cluster.follower().await.unwrap();
    cluster.isolate(follower.id());
    let (index, _) = cluster.leader().await.unwrap().submit_with_index(Command::Note(1)).await.unwrap();
    let mut changes = follower.changes_after(index);
    assert!(changes.next().now_or_never().is_none());
    cluster.reconnect(follower.id());
    tokio::join!(expect_note(&mut changes, 2), note(&cluster, 3, 2));

    let mut changes = follower.changes_after(LogIndex(index.0 + 1000));
    assert!(matches!(soon(changes.next()).await, Err(ReplicaError::Missed { .. })));
    note(&cluster, 3, 3).await;
    expect_note(&mut changes, 3).await;
}

#[tokio::test]
async fn commands_go_on_while_a_view_is_read_and_the_stream_goes_on_behind_the_view() {
    let cluster = cluster(1).await;
    let mut changes = cluster.node(NodeId(1)).unwrap().changes();
    note(&cluster, 1, 1).await;
    let (tell, reads) = tokio::sync::oneshot::channel();
    let (end, may_end) = std::sync::mpsc::channel();
    let read = changes.read_view(move |view| {
        tell.send(()).unwrap();
        may_end.recv_timeout(Duration::from_mins(2)).unwrap();
        view.notes
    });
    let (notes, ()) = tokio::join!(read, async {
        reads.await.unwrap();
        note(&cluster, 1, 2).await;
        end.send(()).unwrap();
    });
    assert_eq!(notes.unwrap(), [1]);
    expect_note(&mut changes, 2).await;
}

#[test]
fn the_index_of_a_restored_state_is_set_before_a_reader_sees_that_state() {
    let mut snapshot = Vec::new();
    App::snapshot(&Notes::default()).write_to(&mut snapshot).unwrap();
    let state = RwLock::new(None);
    let mut was_locked = false;
    <Notes as Application>::restore(&state, &mut &snapshot[..], &[], || was_locked = state.is_locked_exclusive())
        .unwrap();
    assert!(was_locked);
}
