//! Which client may make which call.

use std::assert_matches;

use raft_core::NodeId;
use raft_node_api::protocol::MemberChange;
use raft_node_client::Error;
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{ReplicaError, checksum_request};
use testkit::apps::assert_refused;
use testkit::{Site, eventually};

use super::{ONE, cluster, refusal, remote};
use crate::calculator::{Calculator, CalculatorRemote, Command, Query};
use crate::support::HOUR;

/// Repeats an administrative call until its outcome is known, which must be that the closure has denied it.
async fn assert_denied<T: std::fmt::Debug>(call: impl AsyncFn() -> Result<T, Error>) {
    eventually("the outcome is known", async || match call().await {
        Err(Error::OutcomeUnknown { .. } | Error::Timeout { .. }) => false,
        Err(Error::BadRequest(why)) if why.contains("may not") => true,
        other => panic!("not denied: {other:?}"),
    })
    .await;
}

#[tokio::test]
async fn the_closure_decides_each_call_and_a_panic_stops_no_node() {
    let cluster = cluster::<false>().await;
    let (web, root) = (remote(&cluster, "web").await, remote(&cluster, "root").await);
    let (index, sum) = web.submit_with_index(Command::Add(7)).await.unwrap();
    assert_refused(refusal(&web, || Command::Divide(8)).await, "client `web` may not submit");
    assert_refused(web.query(Query::Filler(1)).await, "client `web` may not ask");
    assert_refused(web.query_stale(Query::Filler(1)).await, "client `web` may not ask");
    assert_eq!(web.query(Query::Panic).await, Err(ReplicaError::Refused("the query has panicked".to_owned())));
    let (reader, panic) = (remote(&cluster, "reader").await, remote(&cluster, "panic").await);
    assert_refused(reader.submit(ONE).await, "client `reader` may not submit");
    assert_refused(panic.submit(ONE).await, "has panicked");
    assert_refused(panic.query(Query::Sum).await, "has panicked");
    let (read_at, answer) = reader.query_with_index(Query::Sum).await.unwrap();
    assert!(read_at >= index);
    assert_eq!((sum, answer.as_str()), (7, "7"));
    assert_eq!(root.submit(Command::Divide(8)).await, Ok(0));

    let janitor = remote(&cluster, "janitor").await.client();
    let removal = MemberChange { removed: vec![NodeId(3)], forced: true, ..MemberChange::default() };
    for client in [web.client(), janitor.clone()] {
        assert_denied(async || client.change_membership(removal.clone()).await).await;
        assert_denied(async || client.transfer_leadership(None).await).await;
        let outcome = client.write(checksum_request(1)).await;
        assert_matches!(outcome, Err(Error::BadRequest(why)) if why.contains("may not ask for checksums"));
    }
    assert_denied(async || web.client().snapshot(NodeId(1), HOUR).await).await;
    cluster.node(NodeId(1)).unwrap().ready().await.unwrap();
    // On a busy machine, the node may not be reached at once.
    eventually("a snapshot", async || janitor.snapshot(NodeId(1), HOUR).await.is_ok_and(|last| last > index.0)).await;
    root.client().write(checksum_request(1)).await.unwrap();
    cluster.compare().await.unwrap();
}

#[tokio::test]
async fn by_default_no_remote_is_served_and_a_wrong_certificate_is_told_at_once() {
    let cluster = TestCluster::<Calculator>::start(3).await.unwrap();
    let web = remote(&cluster, "web").await;
    assert_refused(web.submit(ONE).await, "serve_clients");
    assert_refused(web.query_stale(Query::Sum).await, "serve_clients");

    let address = cluster.leader().await.unwrap().raft().address().unwrap().to_string();
    assert_refused(CalculatorRemote::connect([&address], Site::new().client_tls("web")).await, &address);
    assert_refused(CalculatorRemote::connect(["no-port"], cluster.client_tls("web").unwrap()).await, "host:port");
}

#[tokio::test]
async fn by_default_only_admin_administers() {
    let cluster = TestCluster::<Calculator>::start(3).await.unwrap();
    let web = remote(&cluster, "web").await.client();
    let removal = MemberChange { removed: vec![NodeId(3)], forced: true, ..MemberChange::default() };
    assert_denied(async || web.change_membership(removal.clone()).await).await;
    assert_denied(async || web.transfer_leadership(None).await).await;
    assert_denied(async || web.snapshot(NodeId(1), HOUR).await).await;
    assert_denied(async || web.write(checksum_request(1)).await).await;

    let admin = remote(&cluster, "admin").await.client();
    admin.write(checksum_request(1)).await.unwrap();
    eventually("a snapshot", async || admin.snapshot(NodeId(1), HOUR).await).await;
}
