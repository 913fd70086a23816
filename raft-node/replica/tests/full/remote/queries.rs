//! The queries of clients: what they may cost a node, and when they need a majority.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use raft_core::{GroupId, NodeId};
use raft_net::{ClientEndpoint, Limits};
use raft_node_api::Consistency;
use raft_node_api::protocol::Request;
use raft_node_remote::{format, wire};
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{RemoteOptions, Replica, ReplicaError};
use testkit::apps::{Gated, GatedQuery, assert_refused};
use testkit::eventually;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::calculator::{Calculator, Query};

const MEGABYTE: usize = 1 << 20;

#[tokio::test]
async fn a_client_that_takes_no_answers_gets_few_and_others_are_served() {
    let answered = Arc::new(AtomicUsize::new(0));
    let counting = answered.clone();
    let builder = move |_| {
        let counting = counting.clone();
        Replica::builder(<Calculator>::default()).serve_clients(move |name, _| {
            counting.fetch_add(usize::from(name == "deaf"), Ordering::Relaxed);
            true
        })
    };
    let cluster = TestCluster::start_with(3, builder).await.unwrap();
    let node = cluster.node(NodeId(1)).unwrap();
    node.ready().await.unwrap();

    let query = format::encode(wire::QUERY, &Query::Filler(MEGABYTE)).unwrap().into();
    let request = Request::Read { group: GroupId::FIRST, consistency: Consistency::Stale, query };
    let mut requests = BytesMut::new();
    (0..300).for_each(|id| request.encode_to(id, &mut requests).unwrap());
    let endpoint = ClientEndpoint::new(&cluster.client_tls("deaf").unwrap(), Limits::default()).unwrap();
    let address = node.raft().address().unwrap().to_string();
    // A busy machine may fail a handshake, or lose the connection.
    let mut connections = Vec::new();
    let is_answered = || answered.load(Ordering::Relaxed) > 0;
    eventually("a query is answered", async || {
        let Ok(connection) = endpoint.connect(node.id(), &address).await else { return false };
        let Ok((mut send, unread)) = connection.open_bi().await else { return false };
        let _ = send.write_all(&requests).await;
        eventually("an answer or a close", async || is_answered() || connection.close_reason().is_some()).await;
        connections.push((connection, send, unread));
        is_answered()
    })
    .await;

    // Each of these gives the node time for another of the queries above.
    let web = cluster.remote("web").await.unwrap();
    for _ in 0..150 {
        assert_eq!(web.query(Query::Filler(1)).await.unwrap(), "x");
    }
    let answered = answered.load(Ordering::Relaxed);
    assert!(answered < 64, "the node holds {answered} MiB for a client that reads nothing");
    assert_refused(web.query(Query::Filler(wire::ANSWER_BYTES)).await.map(|answer| answer.len()), "more than");
}

#[tokio::test]
async fn without_a_majority_only_a_stale_query_is_answered() {
    let builder = |_| Replica::builder(<Calculator>::default()).serve_clients(|_, _| true);
    let mut cluster = TestCluster::start_with(3, builder).await.unwrap();
    let web = cluster.remote("web").await.unwrap();
    cluster.node(NodeId(3)).unwrap().ready().await.unwrap();
    for id in [1, 2] {
        cluster.crash(NodeId(id)).await.unwrap();
    }
    assert_eq!(web.query_stale(Query::Sum).await.unwrap(), "0");
    assert!(timeout(Duration::from_secs(1), web.query(Query::Sum)).await.is_err(), "it waits for a majority");
}

#[tokio::test]
async fn four_slow_queries_of_a_client_run_at_a_time_and_hold_up_neither_commands_nor_other_clients() {
    let app = Gated::default();
    let gate = app.gates.query.clone();
    let builder = move |_| Replica::builder(app.clone()).serve_clients(|_, _| true);
    let cluster = TestCluster::start_with(1, builder).await.unwrap();
    let connect =
        async |name| cluster.remote_with(name, RemoteOptions::default().timeout(Duration::from_mins(2))).await.unwrap();
    let closed = gate.closed();
    let mut slow = JoinSet::new();
    for client in [connect("report").await, connect("report").await] {
        for _ in 0..3 {
            let client = client.clone();
            slow.spawn(async move { client.query_with_index(GatedQuery::BehindGate).await.unwrap() });
        }
    }
    gate.holds(4).await;

    let web = connect("web").await;
    let (written, _) = web.submit_with_index(1).await.unwrap();
    assert_eq!(web.query(GatedQuery::AtOnce).await, Ok(1));
    assert_eq!(web.query(GatedQuery::Panic).await, Err(ReplicaError::Refused("the query has panicked".to_owned())));
    assert_eq!(gate.calls(), 4);
    drop(closed);
    for (index, count) in slow.join_all().await {
        assert_eq!(count, u64::from(index >= written), "the index is that of the state that was read");
    }
}
