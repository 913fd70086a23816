//! Watches and serializable reads through outages, and when memory is short.

use std::time::Duration;

use raft_core::NodeId;
use raft_node_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use raft_node_etcd_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, WatchCreateRequest};
use testkit::etcd::{Api, one, watch_all};
use testkit::{Cluster, eventually, soon};
use tokio::time::sleep;

#[tokio::test]
async fn a_node_without_a_majority_serves_serializable_reads_and_watches() {
    let mut cluster = Cluster::start_with_etcd(3, "").await;
    let revision = cluster.api(NodeId(1)).put("key", "value").await.unwrap();
    // No client asks this process anything while it has a majority.
    cluster.spawn_with_etcd(NodeId(1), "");
    let api = cluster.api(NodeId(1));
    let has_applied = async || {
        api.status().await.is_ok_and(|status| status.leader != 0 && status.header.unwrap().revision == revision)
    };
    eventually("it is up to date", has_applied).await;
    sleep(Duration::from_secs(2)).await;
    cluster.others(NodeId(1)).into_iter().for_each(|id| cluster.kill(id));
    let found = api.range(RangeRequest { serializable: true, ..one("key") }).await.unwrap();
    assert_eq!(found.kvs[0].value, "value");
    assert_eq!(api.watch(watch_all(revision)).await.next().await.events.len(), 1);
}

#[tokio::test]
async fn a_watch_waits_for_a_cluster_that_starts_slowly() {
    let mut cluster = Cluster::start_with_etcd(3, "").await;
    let revision = cluster.api(NodeId(1)).put("key", "before").await.unwrap();
    cluster.kill_all();
    cluster.spawn_with_etcd(NodeId(1), "");
    eventually("the port is open", async || tokio::net::TcpStream::connect(cluster.etcd_address(NodeId(1))).await)
        .await;
    let api = cluster.api(NodeId(1));
    let others_start = async {
        sleep(Duration::from_secs(1)).await;
        // The watch has waited for longer than any request does.
        assert!(api.range(one("key")).await.is_err());
        cluster.others(NodeId(1)).into_iter().for_each(|id| cluster.spawn_with_etcd(id, ""));
    };
    let (mut watch, ()) = tokio::join!(api.watch(watch_all(revision + 1)), others_start);
    api.put("key", "after").await.unwrap();
    assert_eq!(watch.next().await.events[0].kv.as_ref().unwrap().value, "after");
}

#[tokio::test]
async fn a_revision_that_exhausts_the_memory_of_a_connection_is_sent_all_the_same() {
    // The timer for progress has the stream look at its memory while the revision is being read.
    let cluster = Cluster::start_with_etcd(1, "max_buffered_bytes = \"16MiB\"\nprogress_interval_ms = 100\n").await;
    let api = cluster.api(NodeId(1));
    for key in 0..60 {
        api.put(&format!("b/{key}"), vec![7; 1 << 20]).await.unwrap();
    }
    let slow = Api::with_window(cluster.etcd_address(NodeId(1)), 1 << 16);
    let mut watch = slow.watch(WatchCreateRequest { key: "t".into(), ..Default::default() }).await;
    let large = WatchCreateRequest { key: "b/".into(), range_end: "b0".into(), prev_kv: true, ..Default::default() };
    watch.send(RequestUnion::CreateRequest(large));
    assert!(watch.next().await.created);
    for number in 0..90 {
        api.put("t", vec![7; 20_000]).await.unwrap();
        if number == 30 {
            let all = DeleteRangeRequest { key: "b/".into(), range_end: "b0".into(), ..Default::default() };
            api.kv().delete_range(all).await.unwrap();
        }
    }
    let mut events = 0;
    while events < 90 + 60 {
        events += watch.next().await.events.len();
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_watch_from_a_negative_revision_is_cancelled_as_compacted_and_its_stream_goes_on() {
    let cluster = Cluster::start_with_etcd(1, "").await;
    let api = cluster.api(NodeId(1));
    let mut watches = api.watch(watch_all(0)).await;
    for revision in [-1, -2, i64::MIN] {
        watches.send(RequestUnion::CreateRequest(watch_all(revision)));
        let refused = watches.next().await;
        assert!(refused.created && refused.canceled && refused.watch_id == -1, "{refused:?}");
        assert_eq!(refused.cancel_reason, "etcdserver: mvcc: required revision has been compacted");
    }
    api.put("key", "after").await.unwrap();
    assert_eq!(watches.next().await.events[0].kv.as_ref().unwrap().value, "after");
}

#[tokio::test]
async fn progress_is_notified_at_the_interval_that_is_set() {
    let cluster = Cluster::start_with_etcd(1, "progress_interval_ms = 100\n").await;
    let mut watch = cluster.api(NodeId(1)).watch(WatchCreateRequest { progress_notify: true, ..watch_all(0) }).await;
    // By default these would take longer than a test waits.
    let many = async {
        for _ in 0..20 {
            assert_eq!(watch.next().await.events, []);
        }
    };
    soon("a reply", many).await;
}
