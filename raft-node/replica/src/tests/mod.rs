//! Tests of the agreed time, the leader's tasks and the stream of changes, and the application that they share.

mod changes;
mod consumers;
mod cursors;
mod faults;
mod groups;
mod leadership;
mod refusals;
mod remote;
mod remote_queries;
mod stored_time;
mod time;
mod wrong_clocks;

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_core::NodeId;
use raft_node_runtime::SnapshotPolicy;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::app::App;
use crate::builder::ReplicaBuilder;
use crate::disk::{AppError, BackgroundReads};
use crate::handle::Replica;
use crate::testing::TestCluster;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const HOUR: Duration = Duration::from_hours(1);
const YEAR: Duration = Duration::from_hours(365 * 24);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Alarms<const USES_TIME: bool = true> {
    /// The time of each call of `advance_time`.
    times: Vec<Duration>,
    /// The deadline and the id of each alarm that is set.
    pending: BTreeSet<(Duration, u64)>,
    /// The id of each alarm that has rung.
    rung: Vec<u64>,
    notes: Vec<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Set { id: u64, after: Duration },
    Note(u64),
}

impl<const USES_TIME: bool> App for Alarms<USES_TIME> {
    type Command = Command;
    /// The time of the command.
    type Reply = Duration;
    const USES_TIME: bool = USES_TIME;

    fn apply(&mut self, command: Command) -> Duration {
        let now = self.times.last().copied().unwrap_or_default();
        match command {
            Command::Set { id, after } => _ = self.pending.insert((now + after, id)),
            Command::Note(note) => self.notes.push(note),
        }
        now
    }

    fn advance_time(&mut self, now: Duration) {
        self.times.push(now);
        self.rung.extend(self.pending.extract_if(.., |(deadline, _)| *deadline <= now).map(|(_, id)| id));
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.pending.first().map(|(deadline, _)| *deadline)
    }

    /// The ids of the alarms that ring.
    fn deadline_events(&self, now: Duration) -> Vec<impl Serialize> {
        self.pending.iter().take_while(|(deadline, _)| *deadline <= now).map(|(_, id)| *id).collect()
    }
}

impl<const USES_TIME: bool> BackgroundReads for Alarms<USES_TIME> {
    type View = Self;

    fn view(&self) -> Result<Self, AppError> {
        Ok(self.clone())
    }
}

/// A node that keeps no entries behind its snapshots, and holds none for a follower once it has applied another.
fn builder<const USES_TIME: bool>() -> ReplicaBuilder<Alarms<USES_TIME>> {
    let policy = SnapshotPolicy { keep_entries: 0, lag_bytes: 0, hold_bytes: 0, ..SnapshotPolicy::default() };
    Replica::builder(Alarms::default()).snapshot_policy(policy).timeout(Duration::from_mins(1))
}

async fn cluster<const USES_TIME: bool>() -> TestCluster<Alarms<USES_TIME>> {
    TestCluster::start_with(3, |_| builder()).await.unwrap()
}

fn system_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

/// Crashes all three nodes, and starts them again after the `downtime`.
async fn restart_all(cluster: &mut TestCluster<Alarms>, downtime: Duration) {
    for id in (1..=3).map(NodeId) {
        cluster.crash(id).await.unwrap();
    }
    sleep(downtime).await;
    for id in (1..=3).map(NodeId) {
        cluster.restart(id).await.unwrap();
    }
}

/// Fails instead of hanging.
async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_mins(1), future).await.expect("it takes less than a minute")
}

async fn make_leader<A: App>(cluster: &TestCluster<A>, id: NodeId) {
    loop {
        let leader = cluster.leader().await.unwrap();
        if leader.id() == id {
            return;
        }
        // A transfer may fail on a busy machine.
        let _ = leader.raft().transfer_leadership(Some(id)).await;
    }
}

/// Cuts a node off while the others apply a command and compact their logs, so that it is sent a snapshot.
async fn leave_behind<const USES_TIME: bool>(cluster: &TestCluster<Alarms<USES_TIME>>, id: NodeId, command: Command) {
    // Now the node needs no snapshot. If the leader still holds its log for an earlier one, the command ends that hold.
    cluster.node(id).unwrap().ready().await.unwrap();
    cluster.isolate(id);
    let others = (1..=3).map(NodeId).filter(|other| *other != id).map(|other| cluster.node(other).unwrap());
    let others: Vec<_> = others.collect();
    // A connection that is still open would deliver the command late.
    soon(async {
        while others.iter().any(|other| other.raft().reports().unwrap().connected_peers().contains(&id)) {
            sleep(POLL_INTERVAL).await;
        }
    })
    .await;
    others[0].submit(command).await.unwrap();
    for other in others {
        other.ready().await.unwrap();
        let snapshot = other.raft().snapshot().await.unwrap();
        soon(async {
            while other.raft().status().await.unwrap().log_start.index < snapshot {
                // `compact_log` would wait for the node that is cut off, until that has been silent for 30 s.
                other.raft().snapshot().await.unwrap();
                sleep(POLL_INTERVAL).await;
            }
        })
        .await;
    }
    cluster.reconnect(id);
}
