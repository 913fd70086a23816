//! Builders and faults that the tests of several subjects share.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_core::NodeId;
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{App, OnDisk, Replica, ReplicaBuilder};
use raft_node_runtime::SnapshotPolicy;
use testkit::apps::{AlarmCommand, Alarms, DiskCounter, Gates, keep_no_entries};
use testkit::{Site, eventually};
use tokio::time::sleep;

pub(crate) const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
pub(crate) const HOUR: Duration = Duration::from_hours(1);
pub(crate) const YEAR: Duration = Duration::from_hours(365 * 24);

/// A node's address, as the calls that change the membership take it.
pub(crate) fn address(site: &Site, id: u64) -> String {
    site.address(NodeId(id)).to_string()
}

/// A node that keeps no entries behind its snapshots, and holds none for a follower once it has applied another.
pub(crate) fn alarms<const USES_TIME: bool>() -> ReplicaBuilder<Alarms<USES_TIME>> {
    let policy = SnapshotPolicy { hold_bytes: 0, ..keep_no_entries() };
    Replica::builder(Alarms::default()).snapshot_policy(policy).timeout(Duration::from_mins(1))
}

pub(crate) async fn alarm_cluster<const USES_TIME: bool>() -> TestCluster<Alarms<USES_TIME>> {
    TestCluster::start_with(3, |_| alarms()).await.unwrap()
}

/// A node on a disk that keeps no entries behind its snapshots, and whose calls pass these gates.
pub(crate) fn on_disk(gates: &Arc<Gates>) -> ReplicaBuilder<OnDisk<DiskCounter>> {
    let gates = gates.clone();
    let open = move |dir: &Path| {
        let mut counter = DiskCounter::open(dir)?;
        counter.gates = gates;
        Ok(counter)
    };
    Replica::on_disk(open).snapshot_policy(keep_no_entries())
}

pub(crate) fn system_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

/// Crashes all three nodes, and starts them again after the `downtime`.
pub(crate) async fn restart_all(cluster: &mut TestCluster<Alarms>, downtime: Duration) {
    for id in (1..=3).map(NodeId) {
        cluster.crash(id).await.unwrap();
    }
    sleep(downtime).await;
    for id in (1..=3).map(NodeId) {
        cluster.restart(id).await.unwrap();
    }
}

pub(crate) async fn make_leader<A: App>(cluster: &TestCluster<A>, id: NodeId) {
    eventually("the node leads", async || {
        let leader = cluster.leader().await.unwrap();
        if leader.id() != id {
            // A transfer may fail on a busy machine.
            let _ = leader.raft().transfer_leadership(Some(id)).await;
        }
        leader.id() == id
    })
    .await;
}

/// Cuts a node off while the others apply a command and compact their logs, so that it is sent a snapshot.
pub(crate) async fn leave_behind<const USES_TIME: bool>(
    cluster: &TestCluster<Alarms<USES_TIME>>,
    id: NodeId,
    command: AlarmCommand,
) {
    // Now the node needs no snapshot. If the leader still holds its log for an earlier one, the command ends that hold.
    cluster.node(id).unwrap().ready().await.unwrap();
    cluster.isolate(id);
    let others = (1..=3).map(NodeId).filter(|other| *other != id).map(|other| cluster.node(other).unwrap());
    let others: Vec<_> = others.collect();
    // A connection that is still open would deliver the command late.
    let is_connected = |other: &Replica<_>| other.raft().reports().unwrap().connected_peers().contains(&id);
    eventually("its connections close", async || !others.iter().any(is_connected)).await;
    others[0].submit(command).await.unwrap();
    for other in others {
        other.ready().await.unwrap();
        let snapshot = other.raft().snapshot().await.unwrap();
        eventually("the log is compacted", async || {
            // `compact_log` would wait for the node that is cut off, until that has been silent for 30 s.
            other.raft().snapshot().await.unwrap();
            other.raft().status().await.unwrap().log_start.index >= snapshot
        })
        .await;
    }
    cluster.reconnect(id);
}
