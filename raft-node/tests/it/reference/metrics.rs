//! Renders `docs/reference/metrics.md` and `metrics-etcd.md` from what running nodes export.

use std::collections::{BTreeMap, BTreeSet};

use prometheus_client::registry::Registry;
use raft_core::NodeId;
use raft_node::{Replica, ShardId, Trouble};
use raft_node_cluster::monitoring::Overview;
use testkit::apps::Alarms;
use testkit::etcd::{Api, Http};
use testkit::reference::{check, code, table};
use testkit::{Cluster, Site, eventually, free_address};

const SOURCE: &str = "the HELP lines of /metrics, which are written where each metric is registered";

/// The metrics that a leader has only some time after its start.
const LATE: [&str; 10] = [
    "etcd_debugging_mvcc_keys_total",
    "etcd_network_peer_round_trip_time_seconds",
    "raft_authority_expiry_timestamp_seconds",
    "raft_disk_slow",
    "raft_follower_missing_entries",
    "raft_history_revision",
    "raft_peer_over_tcp",
    "raft_space_left_bytes",
    "raft_store_keys",
    "raft_tolerated_failures",
];

#[derive(Default)]
struct Metric {
    help: String,
    kind: String,
    labels: BTreeSet<String>,
}

/// By name.
type Metrics = BTreeMap<String, Metric>;

#[tokio::test]
async fn the_pages_of_the_metrics_are_up_to_date() {
    let (mut server, mut library) = tokio::join!(of_server(), of_replica());
    library.append(&mut of_shards());
    library.retain(|name, _| !server.contains_key(name));
    let mut take = |prefix| rows(server.extract_if(.., |name, _| name.starts_with(prefix)).collect());
    let port = take("raft_etcd_");
    let store = ["raft_backup_", "raft_history_", "raft_store_"].map(&mut take).concat();
    let node = take("raft_");
    let list = |rows| table(["metric", "type", "meaning"], rows);

    let text = format!(
        "# Metrics\n\n\
         A node serves these at `/metrics` of its [metrics port](../server/monitoring.md). Timestamps are in seconds since \
         1970. A node with etcd's API has [further metrics](metrics-etcd.md).\n\n\
         ## Every node\n\n{}\
         ## The key-value server\n\nThe metrics of the history exist only while history is on.\n\n{}\
         ## `Replica` and `Shards`\n\n{}",
        list(node),
        list(store),
        list(rows(library)),
    );
    check("metrics.md", SOURCE, &text);
    let text = format!(
        "# Metrics of etcd's API\n\n\
         A node that serves etcd's API has these beside its [other metrics](metrics.md), at the etcd port and at the \
         metrics port.\n\n\
         ## The etcd port\n\n{}\
         ## Under etcd's names\n\n\
         etcd's published alerts and dashboard use these names. Some meanings differ from etcd's, and what cannot be \
         measured here is absent.\n\n{}",
        list(port),
        list(rows(server)),
    );
    check("metrics-etcd.md", SOURCE, &text);
}

/// Those of a leader that has a follower, and has answered a call at an etcd port with TLS.
async fn of_server() -> Metrics {
    let mut cluster = Cluster::prepare_for_etcd(2);
    let ports: BTreeMap<NodeId, _> = cluster.ids().into_iter().map(|id| (id, free_address())).collect();
    cluster.run("cert etcd --ca certs --host 127.0.0.1 --out certs").assert_code(0);
    for (&id, port) in &ports {
        let files = "ca = 'certs/ca.pem'\ncert = 'certs/etcd.pem'\nkey = 'certs/etcd.key'";
        let etcd = format!("[etcd]\nlisten = '{}'\n{files}\n", cluster.etcd_address(id));
        cluster.spawn_with_config(id, &format!("[metrics]\nlisten = '{port}'\n{etcd}"));
    }
    let (ca, admin) = (cluster.path("certs/ca.pem"), cluster.path("certs/client-admin"));
    for id in cluster.ids() {
        Api::with_tls(cluster.etcd_address(id), &ca, Some(&admin)).ready().await;
    }
    eventually("the leader has all metrics", async || {
        let metrics = parse(&Http::get(ports[&cluster.leader().await], "/metrics").await.text().await);
        LATE.into_iter().find(|name| !metrics.contains_key(*name)).map_or(Ok(metrics), Err)
    })
    .await
}

/// Those of a `Replica` that uses the agreed time.
async fn of_replica() -> Metrics {
    let (site, port) = (Site::for_one(), free_address());
    let node = site.place(Replica::builder(Alarms::<true>::default()), 1, &[1]).metrics(port).start().await.unwrap();
    let scrape = async || {
        let metrics = parse(&Http::try_get(port, "/metrics").await?.text().await);
        metrics.contains_key("raft_agreed_time_offset_seconds").then_some(metrics)
    };
    let metrics = eventually("the time is agreed", scrape).await;
    node.shutdown().await.unwrap();
    metrics
}

/// Those that shards add while one of them has a problem.
fn of_shards() -> Metrics {
    let mut registry = Registry::with_prefix("raft");
    registry.register_collector(Box::new(Overview::of(&[(ShardId(0), Trouble::SetAside)], &BTreeMap::new())));
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    parse(&text)
}

/// The metrics that have a sample in this `text` of Prometheus.
fn parse(text: &str) -> Metrics {
    let mut metrics = Metrics::new();
    for family in text.split("# HELP ").skip(1) {
        let mut lines = family.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();
        for sample in lines.filter(|line| !line.starts_with('#')) {
            let described = || Metric { help: help.to_owned(), kind: kind.to_owned(), ..Metric::default() };
            let labels = sample.split(['{', ',']).filter_map(|pair| Some(pair.split_once("=\"")?.0));
            let labels = labels.filter(|label| *label != "le").map(str::to_owned);
            metrics.entry(name.to_owned()).or_insert_with(described).labels.extend(labels);
        }
    }
    metrics
}

fn rows(metrics: Metrics) -> Vec<[String; 3]> {
    let row = |(name, Metric { help, kind, labels })| {
        let labels = Vec::from_iter(labels).join(", ");
        let series: String = if labels.is_empty() { name } else { format!("{name}{{{labels}}}") };
        [code(&series), kind, format!("{}.", help.trim_end_matches('.'))]
    };
    metrics.into_iter().map(row).collect()
}
