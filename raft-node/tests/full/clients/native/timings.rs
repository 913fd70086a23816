//! The stages of writes, which a node measures with the setting `timings`.

use std::collections::BTreeMap;

use raft_core::NodeId;
use raft_node::Stage;
use testkit::{Cluster, has_status};

/// With `timings`, every node measures the stages of writes. On the leader, each stage lies within the whole.
#[tokio::test]
async fn a_node_tells_where_the_time_of_writes_goes_if_it_is_asked_to() {
    let cluster = Cluster::start_with(3, "[metrics]\ntimings = true\n").await;
    let client = cluster.client();
    for n in 0..50u32 {
        client.put(b"key", &n.to_be_bytes()).await.expect("written");
    }
    let leader = cluster.leader().await;
    // All writes may be done before the first heartbeat is due.
    let beats = format!("timings.{}.count", Stage::Heartbeat.name());
    has_status(&client, leader, "heartbeats are answered", |status| status.metrics.get(&beats) > Some(&0)).await;
    let mut stages = BTreeMap::new();
    for id in cluster.ids() {
        let metrics = client.status(id).await.expect("reachable").metrics;
        for stage in Stage::ALL {
            let figure = |what: &str| metrics.get(&format!("timings.{}.{what}", stage.name())).copied();
            if let Some(count) = figure("count") {
                let times = ["p50_ns", "p99_ns", "max_ns"].map(|what| figure(what).expect("measured"));
                assert!(count > 0 && times.is_sorted(), "{id} {stage:?} {count} {times:?}");
                stages.insert((id, stage), (count, times[0]));
            }
        }
    }
    let found = |id: NodeId, stage: Stage| stages.get(&(id, stage)).copied().unwrap_or_default();
    let (whole, median) = found(leader, Stage::Whole);
    // One write is measured at a time, so some may be missed. Opening the session and the leader's no-op count, too.
    assert!((20..=55).contains(&whole), "{whole} of 50 writes were followed");
    for stage in [
        Stage::Queued,
        Stage::Sent,
        Stage::Durable,
        Stage::Acknowledged,
        Stage::Committed,
        Stage::Applied,
        Stage::Answered,
    ] {
        let (count, part) = found(leader, stage);
        assert_eq!(count, whole, "{stage:?}");
        assert!(part <= 2 * median, "{stage:?} took {part} ns of {median}");
    }
    for id in cluster.ids() {
        assert!(found(id, Stage::WriterSynced).0 > 0 && found(id, Stage::WriterNoticed).0 > 0, "{stages:?}");
        let followed = [Stage::Ordered, Stage::Stored, Stage::Confirmed].map(|stage| found(id, stage).0);
        assert!(id == leader || followed.iter().all(|count| *count >= 20), "{id}: {followed:?}");
    }
    cluster.run("status --timings").assert_says(0, "leader.whole").assert_says(0, "follower.durable");
}

/// A node that is alone measures the stages as well, except for acknowledgements: there are none.
#[tokio::test]
async fn a_lone_node_tells_where_the_time_goes_too() {
    let cluster = Cluster::start_with(1, "[metrics]\ntimings = true\n").await;
    for _ in 0..5 {
        cluster.client().put(b"key", b"value").await.expect("written");
    }
    let metrics = cluster.client().status(NodeId(1)).await.expect("reachable").metrics;
    let count = |stage: Stage| metrics.get(&format!("timings.{}.count", stage.name())).copied().unwrap_or(0);
    assert!(count(Stage::Whole) > 0 && count(Stage::Acknowledged) == 0, "{metrics:?}");
}

/// Without the setting `timings`, nothing is measured.
#[tokio::test]
async fn without_timings_there_are_none() {
    let cluster = Cluster::start(1).await;
    cluster.client().put(b"key", b"value").await.expect("written");
    let metrics = cluster.client().status(NodeId(1)).await.expect("reachable").metrics;
    assert!(metrics.keys().all(|name| !name.starts_with("timings")), "{metrics:?}");
}
