//! The monitoring port of a replica.

use std::assert_matches;
use std::time::Duration;

use raft_core::NodeId;
use raft_node_replica::testing::TestCluster;
use raft_node_runtime::StartError;
use testkit::apps::{AlarmCommand, Counter, http_get};
use testkit::files::{flip_a_bit, largest};
use testkit::{Site, eventually};

use crate::support::{ANY_PORT, alarms};

#[tokio::test]
async fn a_replica_serves_metrics_health_and_the_status_page() {
    let site = Site::new();
    let builder =
        |id, address| site.builder(Counter::default(), id, &[1, 2]).metrics(address).scrub(1 << 30, Duration::ZERO);
    let (one, two) = (builder(1, ANY_PORT).start().await.unwrap(), builder(2, ANY_PORT).start().await.unwrap());
    let (address, leader) = (one.metrics_address().unwrap(), one.ready().await.unwrap());
    for (path, words) in [
        ("/health", "\r\nready\n"),
        ("/readyz", "\r\nok\n"),
        ("/", &format!("Node {leader} leads")),
        ("/metrics", "\nraft_ready 1\n"),
        ("/metrics", "\nraft_app_version 0\n"),
        ("/metrics", "\nraft_disk_free_bytes "),
    ] {
        eventually(words, async || http_get(address, path).await.contains(words)).await;
    }
    let has_scrubbed = async || !http_get(address, "/metrics").await.contains("\nraft_scrub_passes_total 0\n");
    eventually("the scrub has read all", has_scrubbed).await;

    two.raft().snapshot().await.unwrap();
    let snapshot = largest(&site.data_dir(NodeId(2)).join("snapshots"), "snapshot-");
    flip_a_bit(&snapshot, |length| length - 1);
    let health = async || http_get(two.metrics_address().unwrap(), "/health").await;
    eventually("the damage is told", async || health().await.contains("make a new snapshot")).await;

    two.shutdown().await.unwrap();
    assert_matches!(builder(2, address).start().await, Err(StartError::Setting(why)) if why.contains("`metrics`"));
    eventually("it is unhealthy", async || http_get(address, "/health").await.contains(" 503 ")).await;
    one.shutdown().await.unwrap();
    builder(1, address).start().await.unwrap().shutdown().await.unwrap();
}

#[tokio::test]
async fn the_difference_between_the_agreed_time_and_the_clock_is_a_metric() {
    let site = Site::for_one();
    let builder = site.place(alarms::<true>(), 1, &[1]).metrics(ANY_PORT);
    let node = builder.start().await.unwrap();
    let offset = async || {
        let metrics = http_get(node.metrics_address().unwrap(), "/metrics").await;
        metrics.lines().find_map(|line| line.strip_prefix("raft_agreed_time_offset_seconds ")?.parse::<f64>().ok())
    };
    let seconds = eventually("the metric is there", offset).await;
    assert!(seconds.abs() < 1.0, "{seconds}");
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_deadline_without_the_time_fails_health_but_not_the_other_probes() {
    let site = Site::for_one();
    let node = site.place(alarms::<false>(), 1, &[1]).metrics(ANY_PORT).start().await.unwrap();
    let get = async |path| http_get(node.metrics_address().unwrap(), path).await;
    eventually("it is healthy", async || get("/health").await.contains(" 200 ")).await;

    node.submit(AlarmCommand::Set { id: 1, after: Duration::ZERO }).await.unwrap();
    eventually("it names the remedy", async || {
        let response = get("/health").await;
        (response.contains(" 503 ") && response.contains("USES_TIME")).ok_or(response)
    })
    .await;
    for path in ["/readyz", "/livez", "/health?exclude=NOSPACE", "/health?serializable=true"] {
        eventually(path, async || get(path).await.contains(" 200 ")).await;
    }
    node.shutdown().await.unwrap();
}

#[tokio::test]
#[should_panic(expected = "does not set `USES_TIME`")]
async fn a_deadline_without_the_time_fails_a_test_cluster_even_if_its_node_is_gone() {
    let mut cluster = TestCluster::start_with(1, |_| alarms::<false>()).await.unwrap();
    let _ = cluster.leader().await.unwrap().submit(AlarmCommand::Set { id: 1, after: Duration::ZERO }).await;
    cluster.crash(NodeId(1)).await.unwrap();
}
