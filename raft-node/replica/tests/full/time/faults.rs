//! Time, tasks and streams on three nodes, with clocks, crashes and partitions that a seed chooses.

use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use raft_core::NodeId;
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{Leadership, Replica, ReplicaError};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use testkit::apps::{AlarmCommand, Alarms};
use testkit::soon;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::{HOUR, YEAR, alarm_cluster, leave_behind, make_leader};

const ROUNDS: u64 = 12;

/// What a reader was told: the place of a change among all changes, and its time.
type Seen = Vec<(usize, Duration)>;

/// Counts the changes until the node stops. Each change is one call of `advance_time`.
async fn read_changes(node: Replica<Alarms>) -> Seen {
    let mut changes = node.changes();
    let mut seen = Seen::new();
    loop {
        let mut place = match changes.read(|alarms| alarms.times.len()).await {
            Ok(place) => place,
            Err(ReplicaError::Stopped) => return seen,
            Err(_) => continue,
        };
        while let Ok(change) = changes.next().await {
            assert!(change.reply.is_none() || change.reply == change.time);
            seen.push((place, change.time.unwrap()));
            place += 1;
        }
    }
}

/// Notes its fence until the node stops. It is spawned, so it goes on after its term.
async fn note_fence(leadership: Leadership<Alarms>) {
    while leadership.submit(AlarmCommand::Note(leadership.fence())).await != Err(ReplicaError::Stopped) {
        sleep(Duration::from_millis(30)).await;
    }
}

fn start_work(node: Replica<Alarms>, readers: &mut JoinSet<Seen>) {
    readers.spawn(read_changes(node.clone()));
    tokio::spawn(node.while_leading(|leadership| tokio::spawn(note_fence(leadership))));
}

async fn inject_fault(cluster: &mut TestCluster<Alarms>, readers: &mut JoinSet<Seen>, random: &mut StdRng) {
    let node = NodeId(random.random_range(1..=3));
    match random.random_range(0..6) {
        0 => start_work(cluster.restart(node).await.unwrap(), readers),
        1 => {
            let leader = cluster.leader().await.unwrap().id();
            start_work(cluster.restart(leader).await.unwrap(), readers);
        }
        2 => {
            let leader = cluster.leader().await.unwrap().id();
            cluster.isolate(leader);
            cluster.leader().await.unwrap();
            cluster.reconnect(leader);
        }
        3 => leave_behind(cluster, node, AlarmCommand::Set { id: 0, after: 100 * YEAR }).await,
        4 => make_leader(cluster, node).await,
        _ => cluster.advance_time(HOUR).await.unwrap(),
    }
}

async fn run(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = alarm_cluster::<true>().await;
    cluster.advance_time(Duration::ZERO).await.unwrap();
    let mut readers = JoinSet::new();
    (1..=3).for_each(|id| start_work(cluster.node(NodeId(id)).unwrap(), &mut readers));

    for id in 1..=ROUNDS {
        let skew = [Duration::from_millis(300), HOUR, YEAR][random.random_range(0..3)];
        let clock = SystemTime::now() - skew + 2 * skew * random.random_range(0..=100) / 100;
        cluster.set_clock(NodeId(random.random_range(1..=3)), clock);
        let after = [Duration::ZERO, Duration::from_millis(200), HOUR][random.random_range(0..3)];
        let node = cluster.node(NodeId(random.random_range(1..=3))).unwrap();
        node.submit(AlarmCommand::Set { id, after }).await.unwrap();
        inject_fault(&mut cluster, &mut readers, &mut random).await;
    }
    cluster.advance_time(2 * HOUR).await.unwrap();

    let mut states = Vec::new();
    for id in 1..=3 {
        states.push(cluster.node(NodeId(id)).unwrap().read(Alarms::clone).await.unwrap());
    }
    drop(cluster);
    let seen = soon("the readers end", readers.join_all()).await.concat();
    check(seed, &states, &seen);
}

/// The tasks have gone on while the states were read, so a state may be a little ahead of another.
fn check(seed: u64, states: &[Alarms], seen: &Seen) {
    let newest = states.iter().max_by_key(|state| state.times.len()).unwrap();
    assert!(newest.times.is_sorted(), "seed {seed}: the time has gone back");
    assert!(newest.notes.is_sorted(), "seed {seed}: a task's command was applied in a later term");
    assert!(newest.notes.first() < newest.notes.last(), "seed {seed}: only one task has run");
    for state in states {
        assert!(newest.times.starts_with(&state.times), "seed {seed}: the times differ");
        let mut rung = state.rung.clone();
        rung.sort_unstable();
        assert_eq!(rung, (1..=ROUNDS).collect::<Vec<_>>(), "seed {seed}");
    }
    assert!(seen.len() as u64 > ROUNDS, "seed {seed}: the streams are empty");
    for (place, time) in seen.iter().filter(|(place, _)| *place < newest.times.len()) {
        assert_eq!(newest.times[*place], *time, "seed {seed}: a stream has a gap before change {place}");
    }
}

#[tokio::test]
async fn time_tasks_and_streams_keep_their_promises_under_faults() {
    join_all((0..4).map(run)).await;
}
