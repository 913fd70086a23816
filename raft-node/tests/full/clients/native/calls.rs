//! Calls of the client to a healthy cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::CasOutcome;
use testkit::{Cluster, Relay};
use tokio::task::JoinSet;

#[tokio::test]
async fn many_callers_share_a_connection() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    let mut writers = JoinSet::new();
    for n in 0..1000_u64 {
        let client = client.clone();
        writers.spawn(async move { (n, client.put(format!("key-{n:04}").as_bytes(), &n.to_be_bytes()).await) });
    }
    let mut revisions = Vec::new();
    while let Some(done) = writers.join_next().await {
        let (n, revision) = done.expect("no panic");
        revisions.push(revision.expect("written"));
        let found = client.get(format!("key-{n:04}").as_bytes(), Consistency::Linearizable).await.expect("read");
        assert_eq!(found.map(|found| found.value), Some(Bytes::copy_from_slice(&n.to_be_bytes())));
    }
    revisions.sort_unstable();
    revisions.dedup();
    assert_eq!(revisions.len(), 1000, "each write has a revision of its own");
    let page = client.scan(b"key-0990", None, 100, Consistency::Linearizable).await.expect("read");
    assert_eq!((page.items.len(), page.more), (10, false));
    let status = cluster.client().status(cluster.leader().await).await.expect("reachable");
    assert!(status.metrics["log.syncs"] < 1000, "{} syncs for 1000 writes", status.metrics["log.syncs"]);
}

#[tokio::test]
async fn one_of_many_rivals_wins() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let mut rivals = JoinSet::new();
    for n in 0..50_u8 {
        let client = client.clone();
        rivals.spawn(async move { client.cas(b"lock", 0, &[n]).await.expect("an outcome") });
    }
    let outcomes = rivals.join_all().await;
    let won = outcomes.iter().filter(|outcome| matches!(outcome, CasOutcome::Written { .. })).count();
    assert_eq!((won, outcomes.len()), (1, 50));
}

#[tokio::test]
async fn a_client_that_may_only_read_is_told_so_when_it_writes() {
    let cluster = Cluster::start_with(1, "[access]\nreaders = [\"admin\"]\n").await;
    let client = cluster.client();
    assert_eq!(client.get(b"k", Consistency::Linearizable).await.expect("it may read"), None);
    let refused = client.put(b"k", b"1").await.expect_err("it may not write").to_string();
    assert!(refused.contains("the client `admin` may not write"), "{refused}");
    let refused = client.transfer_leadership(None).await.expect_err("it may not").to_string();
    assert!(refused.contains("may not administer the cluster"), "{refused}");
}

/// The limit on a node's silence does not apply while a large request is being sent: the node answers nothing before it
/// has all of it.
#[tokio::test]
async fn a_large_value_may_take_its_time_on_a_slow_link() {
    let cluster = Cluster::start(1).await;
    let node = cluster.address(NodeId(1)).parse().expect("an address");
    let slow = Relay::start(node, Duration::ZERO, Duration::from_secs(1) / 125_000).await;
    let client = cluster.client_with(|config| {
        config.nodes = BTreeMap::from([(NodeId(1), slow.address.to_string())]);
        // A tenth of the time that the value takes.
        config.silence_timeout = Duration::from_millis(400);
        config.timeout = Duration::from_secs(20);
        config.sessions = false;
    });
    let value = vec![7; 512 << 10];
    client.put(b"large", &value).await.expect("it is on its way all the time");
    let found = cluster.client().get(b"large", Consistency::Linearizable).await.expect("read").expect("written");
    assert_eq!(found.value.len(), value.len());
}

/// A lookup of a node's name may last longer than an attempt to connect, for example when name servers are down.
#[test]
fn a_node_is_asked_about_itself_once_its_name_is_known() {
    // Names are looked up on the runtime's blocking threads. There is one, and it is busy at first.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
    runtime.expect("a runtime").block_on(async {
        let cluster = Cluster::start(1).await;
        let client = cluster.client_with(|config| {
            config.nodes.values_mut().for_each(|address| *address = address.replace("127.0.0.1", "localhost"));
            (config.attempt_timeout, config.timeout) = (Duration::from_millis(500), Duration::from_secs(20));
        });
        let (free, busy) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || busy.recv());
        let asked = tokio::spawn(async move { client.status(NodeId(1)).await });
        tokio::time::sleep(Duration::from_secs(2)).await;
        let is_over = asked.is_finished();
        drop(free);
        assert!(!is_over, "the name is still being looked up");
        asked.await.expect("no panic").expect("it runs");
    });
}
