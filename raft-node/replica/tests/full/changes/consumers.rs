//! Consumers with a stored cursor, under crashes, partitions and restarts that a seed chooses.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use parking_lot::Mutex;
use raft_core::{LogIndex, NodeId};
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{Call, Change, Remote, Replica, ReplicaError};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use testkit::apps::{AlarmCommand, Alarms, assert_refused};
use testkit::{eventually, soon};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::alarms;

const ROUNDS: u64 = 8;
/// A limit that about ten changes fill.
const SMALL: usize = 2 << 10;
const LARGE: usize = 1 << 20;
const WRITE_EVERY: Duration = Duration::from_millis(20);

type Notes = Alarms<false>;
type Client = Remote<AlarmCommand, Duration, (), Vec<u64>>;

/// What a consumer keeps across its restarts.
#[derive(Default)]
struct Stored {
    cursor: LogIndex,
    /// Its copy of the notes. It has a gap or a change twice if it is not the beginning of the cluster's notes.
    notes: Vec<u64>,
    changes: usize,
}

impl Stored {
    fn add(&mut self, change: &Change<AlarmCommand, Duration>) {
        let Some(AlarmCommand::Note(note)) = change.command else { panic!("{change:?}") };
        assert!(change.index > self.cursor, "{} after {}", change.index, self.cursor);
        self.cursor = change.index;
        self.notes.push(note);
        self.changes += 1;
    }

    fn replace(&mut self, cursor: LogIndex, notes: Vec<u64>) {
        assert!(notes.starts_with(&self.notes), "the copy is {:?}, and the state {notes:?}", self.notes);
        self.cursor = cursor;
        self.notes = notes;
    }
}

async fn consume_here(node: Replica<Notes>, stored: Arc<Mutex<Stored>>) {
    loop {
        let cursor = stored.lock().cursor;
        let mut changes = node.changes_after(cursor);
        while let Ok(change) = changes.next().await {
            stored.lock().add(&change);
        }
        match changes.read_view(|view| view.notes).await {
            Ok(notes) => stored.lock().replace(changes.position(), notes),
            Err(ReplicaError::Stopped) => return,
            Err(_) => {}
        }
    }
}

async fn consume_remotely(client: Client, stored: Arc<Mutex<Stored>>) {
    loop {
        let cursor = stored.lock().cursor;
        let mut changes = client.changes_after(cursor);
        loop {
            match changes.next().await {
                Ok(change) => stored.lock().add(&change),
                Err(ReplicaError::Missed { .. }) => break,
                Err(error) => assert!(matches!(error, ReplicaError::Unavailable(_)), "{error}"),
            }
        }
        if let Ok((cursor, notes)) = client.query_with_index(()).await {
            stored.lock().replace(cursor, notes);
        }
    }
}

/// Submits distinct notes from `first` on, until the node stops.
async fn write(node: Replica<Notes>, first: u64) {
    for note in first.. {
        if node.submit(AlarmCommand::Note(note)).await == Err(ReplicaError::Stopped) {
            return;
        }
        sleep(WRITE_EVERY).await;
    }
}

async fn inject_fault(cluster: &mut TestCluster<Notes>, random: &mut StdRng, note: u64) {
    let node = NodeId(random.random_range(1..=3));
    match random.random_range(0..4) {
        0 => _ = cluster.restart(node).await.unwrap(),
        1 => {
            let leader = cluster.leader().await.unwrap().id();
            cluster.restart(leader).await.unwrap();
        }
        2 => {
            let leader = cluster.leader().await.unwrap().id();
            cluster.isolate(leader);
            cluster.leader().await.unwrap().submit(AlarmCommand::Note(note)).await.unwrap();
            cluster.reconnect(leader);
        }
        // The node is sent a snapshot, unless it is back before the others have compacted their logs.
        _ => {
            cluster.isolate(node);
            cluster.leader().await.unwrap().submit(AlarmCommand::Note(note)).await.unwrap();
            for other in (1..=3).map(NodeId).filter(|other| *other != node) {
                cluster.node(other).unwrap().raft().snapshot().await.unwrap();
            }
            cluster.reconnect(node);
        }
    }
    cluster.node(node).unwrap().ready().await.unwrap();
}

/// Ends the tasks, and fails the test if one has panicked.
async fn kill(mut tasks: JoinSet<()>) {
    tasks.abort_all();
    while let Some(end) = tasks.join_next().await {
        assert!(!end.is_err_and(|error| error.is_panic()), "a task has panicked");
    }
}

async fn cluster(kept_bytes: usize, may_watch: bool) -> TestCluster<Notes> {
    let serving = move |_| {
        alarms().keep_changes(kept_bytes).serve_clients(move |_, call| may_watch || !matches!(call, Call::Watch))
    };
    TestCluster::start_with(3, serving).await.unwrap()
}

async fn run(seed: u64, kept_bytes: usize) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = cluster(kept_bytes, true).await;
    let client: Client = cluster.remote("consumer").await.unwrap();
    let [here, remote] = std::array::from_fn(|_| Arc::<Mutex<Stored>>::default());
    let start_consumers = |cluster: &TestCluster<Notes>, random: &mut StdRng| {
        let mut tasks = JoinSet::new();
        tasks.spawn(consume_here(cluster.node(NodeId(random.random_range(1..=3))).unwrap(), here.clone()));
        tasks.spawn(consume_remotely(client.clone(), remote.clone()));
        tasks
    };
    // With the small limit, no node has the first of these notes when the consumers begin.
    join_all((0..20).map(|note| client.submit(AlarmCommand::Note(note))))
        .await
        .into_iter()
        .for_each(|reply| _ = reply.unwrap());
    for id in (1..=3).map(NodeId) {
        cluster.node(id).unwrap().ready().await.unwrap();
    }
    assert_eq!(client.changes_after(LogIndex::ZERO).next().await.is_ok(), kept_bytes == LARGE, "seed {seed}");

    for round in 1..=ROUNDS {
        let mut tasks = start_consumers(&cluster, &mut random);
        tasks.spawn(write(cluster.node(NodeId(random.random_range(1..=3))).unwrap(), round << 32));
        inject_fault(&mut cluster, &mut random, 100 + round).await;
        kill(tasks).await;
    }

    // The consumers catch up with the first note, perhaps by reading the state. The second must come as a change.
    let tasks = start_consumers(&cluster, &mut random);
    for note in [200, 201] {
        client.submit(AlarmCommand::Note(note)).await.unwrap();
        let has_note = |stored: &Arc<Mutex<Stored>>| stored.lock().notes.contains(&note);
        eventually(&format!("seed {seed}: both catch up"), async || has_note(&here) && has_note(&remote)).await;
    }
    kill(tasks).await;
    let notes = client.query(()).await.unwrap();
    for stored in [here, remote] {
        let stored = stored.lock();
        assert!(notes.starts_with(&stored.notes), "seed {seed}: the copy is {:?}, the state {notes:?}", stored.notes);
        assert!(stored.changes > 0, "seed {seed}");
    }
}

#[tokio::test]
async fn consumers_get_no_change_twice_and_no_gap_that_is_not_announced() {
    join_all((0..).zip([SMALL, LARGE, LARGE]).map(|(seed, kept_bytes)| run(seed, kept_bytes))).await;
}

#[tokio::test]
async fn a_remote_stream_goes_on_without_a_gap_whichever_node_is_cut_off() {
    let cluster = cluster(LARGE, true).await;
    let client: Client = cluster.remote("consumer").await.unwrap();
    client.submit(AlarmCommand::Note(0)).await.unwrap();
    let mut changes = client.changes().await.unwrap();
    for id in 1..=3 {
        cluster.isolate(NodeId(id));
        let (index, _) = cluster.leader().await.unwrap().submit_with_index(AlarmCommand::Note(id)).await.unwrap();
        // A poll outlasts the futures that are dropped.
        let change = eventually("a change", async || changes.next().now_or_never()).await.unwrap();
        assert_eq!((change.index, change.command), (index, Some(AlarmCommand::Note(id))));
        cluster.reconnect(NodeId(id));
    }
    let beyond = LogIndex(changes.position().0 + 1000);
    assert_matches!(soon("a change", client.changes_after(beyond).next()).await, Err(ReplicaError::Missed { .. }));
}

#[tokio::test]
async fn a_remote_stream_needs_the_right_to_watch_and_kept_changes() {
    for (kept_bytes, may_watch, cause) in [(LARGE, false, "may not read the changes"), (0, true, "keep_changes")] {
        let cluster = cluster(kept_bytes, may_watch).await;
        let client: Client = cluster.remote("consumer").await.unwrap();
        assert_refused(soon("a refusal", client.changes_after(LogIndex::ZERO).next()).await, cause);
    }
}
