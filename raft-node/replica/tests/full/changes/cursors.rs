//! Readers that go on from a stored index or cursor.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use raft_core::{LogIndex, NodeId};
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{Changes, GapCause, ReplicaError};
use testkit::apps::{AlarmCommand, Alarms};
use testkit::{Site, soon};

use crate::support::{alarms, leave_behind, on_disk};

type Notes = Alarms<false>;

async fn cluster(nodes: u64) -> TestCluster<Notes> {
    TestCluster::start_with(nodes, |_| alarms().keep_changes(1 << 20)).await.unwrap()
}

/// Returns the index of the note, once all `nodes` have applied it.
async fn note(cluster: &TestCluster<Notes>, nodes: u64, note: u64) -> LogIndex {
    let (index, _) = cluster.node(NodeId(1)).unwrap().submit_with_index(AlarmCommand::Note(note)).await.unwrap();
    for id in (1..=nodes).map(NodeId) {
        soon("the note is applied", cluster.node(id).unwrap().wait_applied(index)).await.unwrap();
    }
    index
}

async fn expect_note(changes: &mut Changes<Notes>, note: u64) {
    assert_eq!(soon("a change", changes.next()).await.unwrap().command, Some(AlarmCommand::Note(note)));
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
    expect_note(&mut changes, 2).await;

    leave_behind(&cluster, follower.id(), AlarmCommand::Note(3)).await;
    note(&cluster, 3, 4).await;
    for note in [3, 4] {
        expect_note(&mut changes, note).await;
    }
}

#[tokio::test]
async fn a_node_that_lags_waits_for_the_index_and_an_index_that_no_node_has_is_a_gap() {
    let cluster = cluster(3).await;
    let follower = cluster.follower().await.unwrap();
    cluster.isolate(follower.id());
    let (index, _) = cluster.leader().await.unwrap().submit_with_index(AlarmCommand::Note(1)).await.unwrap();
    let mut changes = follower.changes_after(index);
    assert!(changes.next().now_or_never().is_none());
    cluster.reconnect(follower.id());
    tokio::join!(expect_note(&mut changes, 2), note(&cluster, 3, 2));

    let mut changes = follower.changes_after(LogIndex(index.0 + 1000));
    assert_matches!(soon("a change", changes.next()).await, Err(ReplicaError::Missed { .. }));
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

/// A database replays nothing at a start, so the node itself has none of the earlier changes.
#[tokio::test]
async fn a_reader_goes_on_after_a_restart_and_reads_a_view_beside_commands() {
    let mut cluster = TestCluster::start_with(3, |_| on_disk(&Arc::default()).keep_changes(1 << 20)).await.unwrap();
    let node = cluster.follower().await.unwrap();
    let (cursor, _) = node.submit_with_index(1).await.unwrap();
    node.submit(2).await.unwrap();
    for id in (1..=3).map(NodeId) {
        cluster.node(id).unwrap().ready().await.unwrap();
    }
    let node = cluster.restart(node.id()).await.unwrap();
    let mut changes = node.changes_after(cursor);
    assert_eq!(soon("a change", changes.next()).await.unwrap().command, Some(2));

    let (writer, runtime) = (node.clone(), tokio::runtime::Handle::current());
    let seen = changes.read_view(move |view| {
        runtime.block_on(writer.submit(4)).unwrap();
        runtime.block_on(writer.ready()).unwrap();
        view
    });
    assert_eq!(seen.await, Ok(3));
    assert_eq!(changes.next().await.unwrap().command, Some(4));
}

#[tokio::test]
async fn a_read_moves_the_cursor_which_only_its_own_cluster_takes_and_a_recovery_keeps() {
    let (site, anew) = (Site::for_one(), Site::for_one());
    let builder = |site: &Site| site.place(alarms::<false>().keep_changes(1 << 20), 1, &[1]);
    let node = builder(&site).start().await.unwrap();
    let mut changes = node.changes();
    for note in [1, 2] {
        node.submit(AlarmCommand::Note(note)).await.unwrap();
    }
    let behind = changes.next().await.unwrap().cursor;
    assert_eq!(changes.cursor(), behind);
    changes.read(|_| ()).await.unwrap();
    let last = changes.cursor();
    node.shutdown().await.unwrap();
    builder(&site).survivor_async().await.unwrap().recover_async().await.unwrap();

    let (node, other) = (builder(&site).start().await.unwrap(), builder(&anew).start().await.unwrap());
    for node in [&node, &other] {
        node.submit(AlarmCommand::Note(3)).await.unwrap();
    }
    expect_note(&mut node.changes_from(last), 3).await;
    assert_matches!(node.changes_from(behind).next().await, Err(ReplicaError::Missed { cause: GapCause::NotKept, .. }));
    assert_matches!(other.changes_from(behind).next().await, Err(ReplicaError::ForeignCursor(_)));
    node.shutdown().await.unwrap();
    other.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_reply_of_another_type_is_a_gap_unless_the_reader_ignores_replies() {
    let serving = |_| alarms::<false>().keep_changes(1 << 20).serve_clients(|_, _| true);
    let cluster = TestCluster::start_with(1, serving).await.unwrap();
    let older = cluster.remote("web").await.unwrap().with_types::<AlarmCommand, String, (), Vec<u64>>();
    let (cursor, _) = older.query_with_cursor(()).await.unwrap();
    note(&cluster, 1, 1).await;
    let gap = older.changes_from(cursor).next().await;
    assert_matches!(gap, Err(ReplicaError::Missed { cause: GapCause::Undecodable, .. }));
    let change = older.changes_from(cursor).ignore_replies().next().await.unwrap();
    assert_eq!((change.command, change.reply), (Some(AlarmCommand::Note(1)), None));
}
