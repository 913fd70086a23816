//! The queries of clients: what they may cost a node, and when they need a majority.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use raft_core::{GroupId, NodeId};
use raft_net::{ClientEndpoint, Limits};
use raft_node_api::Consistency;
use raft_node_api::protocol::Request;
use raft_node_remote::{RemoteOptions, wire};
use serde::{Deserialize, Serialize};
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{POLL_INTERVAL, soon};
use crate::app::App;
use crate::error::ReplicaError;
use crate::format;
use crate::handle::Replica;
use crate::rights::Queries;
use crate::testing::TestCluster;

const MEGABYTE: usize = 1 << 20;

/// Answers a query with so many bytes.
#[derive(Serialize, Deserialize)]
struct Filler;

impl App for Filler {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}
}

impl Queries for Filler {
    type Query = usize;
    type Answer = String;

    fn query(&self, bytes: usize) -> String {
        "x".repeat(bytes)
    }
}

#[tokio::test]
async fn a_client_that_takes_no_answers_gets_few_and_others_are_served() {
    let answered = Arc::new(AtomicUsize::new(0));
    let counting = answered.clone();
    let builder = move |_| {
        let counting = counting.clone();
        Replica::builder(Filler).serve_clients(move |name, _| {
            counting.fetch_add(usize::from(name == "deaf"), Ordering::Relaxed);
            true
        })
    };
    let cluster = TestCluster::start_with(3, builder).await.unwrap();
    let node = cluster.node(NodeId(1)).unwrap();
    node.ready().await.unwrap();

    let query = format::encode(wire::QUERY, &MEGABYTE).unwrap().into();
    let request = Request::Read { group: GroupId::FIRST, consistency: Consistency::Stale, query };
    let mut requests = BytesMut::new();
    (0..300).for_each(|id| request.encode_to(id, &mut requests).unwrap());
    let endpoint = ClientEndpoint::new(&cluster.client_tls("deaf").unwrap(), Limits::default()).unwrap();
    let address = node.raft().address().unwrap().to_string();
    // A busy machine may fail a handshake, or lose the connection.
    let mut connections = Vec::new();
    soon(async {
        while answered.load(Ordering::Relaxed) == 0 {
            let Ok(connection) = endpoint.connect(node.id(), &address).await else { continue };
            let Ok((mut send, unread)) = connection.open_bi().await else { continue };
            let _ = send.write_all(&requests).await;
            while answered.load(Ordering::Relaxed) == 0 && connection.close_reason().is_none() {
                sleep(POLL_INTERVAL).await;
            }
            connections.push((connection, send, unread));
        }
    })
    .await;

    // Each of these gives the node time for another of the queries above.
    let web = cluster.remote("web").await.unwrap();
    for _ in 0..150 {
        assert_eq!(web.query(1).await.unwrap(), "x");
    }
    let answered = answered.load(Ordering::Relaxed);
    assert!(answered < 64, "the node holds {answered} MiB for a client that reads nothing");
    let huge = web.query(wire::ANSWER_BYTES).await.map(|answer| answer.len());
    assert!(matches!(&huge, Err(ReplicaError::Refused(why)) if why.contains("more than")), "{huge:?}");
}

#[tokio::test]
async fn without_a_majority_only_a_stale_query_is_answered() {
    let builder = |_| Replica::builder(Filler).serve_clients(|_, _| true);
    let mut cluster = TestCluster::start_with(3, builder).await.unwrap();
    let web = cluster.remote("web").await.unwrap();
    cluster.node(NodeId(3)).unwrap().ready().await.unwrap();
    for id in [1, 2] {
        cluster.crash(NodeId(id)).await.unwrap();
    }
    assert_eq!(web.query_stale(2).await.unwrap(), "xx");
    assert!(timeout(Duration::from_secs(1), web.query(2)).await.is_err(), "it waits for a majority");
}

/// Counts its commands. Its slow queries last as long as the `gate` is locked.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Gated {
    count: u64,
    #[serde(skip)]
    gate: Arc<RwLock<()>>,
    #[serde(skip)]
    slow_queries: Arc<AtomicUsize>,
}

#[derive(Serialize, Deserialize)]
enum Count {
    Quickly,
    Slowly,
    WithPanic,
}

impl App for Gated {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {
        self.count += 1;
    }
}

impl Queries for Gated {
    type Query = Count;
    type Answer = u64;

    fn query(&self, _: Count) -> u64 {
        self.count
    }

    fn background_query(&self, query: &Count) -> Option<Box<dyn FnOnce() -> u64 + Send>> {
        let view = self.clone();
        match query {
            Count::Quickly => None,
            Count::Slowly => Some(Box::new(move || {
                view.slow_queries.fetch_add(1, Ordering::Relaxed);
                drop(view.gate.blocking_read());
                view.count
            })),
            Count::WithPanic => Some(Box::new(|| panic!("on purpose"))),
        }
    }
}

#[tokio::test]
async fn four_slow_queries_of_a_client_run_at_a_time_and_hold_up_neither_commands_nor_other_clients() {
    let app = Gated::default();
    let Gated { gate, slow_queries, .. } = app.clone();
    let builder = move |_| Replica::builder(app.clone()).serve_clients(|_, _| true);
    let cluster = TestCluster::start_with(1, builder).await.unwrap();
    let connect =
        async |name| cluster.remote_with(name, RemoteOptions::default().timeout(Duration::from_mins(2))).await.unwrap();
    let closed = gate.write().await;
    let mut slow = JoinSet::new();
    for client in [connect("report").await, connect("report").await] {
        for _ in 0..3 {
            let client = client.clone();
            slow.spawn(async move { client.query_with_index(Count::Slowly).await.unwrap() });
        }
    }
    soon(async {
        while slow_queries.load(Ordering::Relaxed) < 4 {
            sleep(POLL_INTERVAL).await;
        }
    })
    .await;

    let web = connect("web").await;
    let (written, ()) = web.submit_with_index(()).await.unwrap();
    assert_eq!(web.query(Count::Quickly).await, Ok(1));
    assert_eq!(web.query(Count::WithPanic).await, Err(ReplicaError::Refused("the query has panicked".to_owned())));
    assert_eq!(slow_queries.load(Ordering::Relaxed), 4);
    drop(closed);
    for (index, count) in slow.join_all().await {
        assert_eq!(count, u64::from(index >= written), "the index is that of the state that was read");
    }
}
