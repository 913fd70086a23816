//! Commands that a follower forwards to its leader.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use raft_core::NodeId;
use raft_net::NetSettings;
use raft_node_api::protocol::{Request, Response};
use raft_node_api::sessions::{Once, Session, SessionLimits};
use raft_node_client::{Client, ClientConfig, Dialler, Error};
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{Replica, ReplicaError};
use raft_node_runtime::Raft;
use testkit::apps::{Counter, Gated, Gates, assert_refused, http_get, never_leads, sees};
use testkit::{Site, eventually, machines};

use crate::calculator::{Calculator, Command, DECODERS, Text};
use crate::support::{ANY_PORT, address};

/// A node from `Raft::builder` takes no forwarded requests.
#[tokio::test]
async fn a_leader_that_takes_no_forwarded_requests_is_named() {
    let site = Site::new();
    let machine = Once::new(machines::Counter::default());
    let builder = Raft::builder(machine).identity(NodeId(1), testkit::CLUSTER).tls(site.node_tls(NodeId(1)));
    let builder = builder.data_dir(site.data_dir(NodeId(1))).listen(site.address(NodeId(1)));
    let old = builder.peers(site.peers([1, 2].map(NodeId))).start().await.unwrap();
    let new = site.builder(Counter::default(), 2, &[1, 2]).metrics(ANY_PORT);
    let new = new.tune(never_leads).start().await.unwrap();
    assert_refused(new.submit(1).await, "node 1 takes no requests from other nodes: it was not started as a `Replica`");
    assert_eq!(new.read(|state| state.0).await, Ok(0));
    let is_unhealthy = async || {
        let health = http_get(new.metrics_address().unwrap(), "/health").await;
        health.contains("it cannot forward writes to its leader: node 1 takes no requests")
    };
    eventually("its health says so", is_unhealthy).await;
    new.shutdown().await.unwrap();
    old.shutdown();
    old.stopped().await.unwrap();
}

/// Submits a command at a follower that does not get the reply, and is cut off until `meanwhile` is done.
async fn with_a_lost_reply(
    cluster: &TestCluster<Gated>,
    gates: &Gates,
    meanwhile: impl AsyncFnOnce(),
) -> Result<u64, ReplicaError> {
    let follower = cluster.follower().await.unwrap();
    let closed = gates.apply.closed();
    let lose = async {
        gates.apply.reached().await;
        cluster.isolate(follower.id());
        drop(closed);
        sees(&follower, |view| view.leader.is_none()).await;
        meanwhile().await;
        cluster.reconnect(follower.id());
    };
    tokio::join!(follower.submit(1), lose).0
}

#[tokio::test]
async fn a_command_whose_reply_is_lost_is_applied_once_also_if_its_session_expires() {
    let app = Gated::default();
    let gates = app.gates.clone();
    let builder = move |_| Replica::builder(app.clone()).timeout(Duration::from_mins(3));
    let cluster = TestCluster::start_with(3, builder).await.unwrap();
    assert_eq!(with_a_lost_reply(&cluster, &gates, async || {}).await, Ok(1));
    for id in 1..=3 {
        assert_eq!(cluster.node(NodeId(id)).unwrap().submit(1).await, Ok(1 + id));
    }
    for id in 1..=3 {
        assert_eq!(cluster.node(NodeId(id)).unwrap().read(|state| state.sum).await, Ok(4));
    }

    let expire = async || {
        let mut missing = SessionLimits::default().sessions;
        // On a busy machine the leader may change meanwhile.
        eventually("other sessions take all places", async || {
            let leader = cluster.leader().await.unwrap();
            let opened = join_all((0..missing).map(|_| Session::open(leader.raft()))).await;
            missing -= opened.iter().flatten().count();
            missing == 0
        })
        .await;
    };
    let outcome = with_a_lost_reply(&cluster, &gates, expire).await;
    assert_matches!(outcome, Err(ReplicaError::OutcomeUnknown(why)) if why.contains("expired"));
    // The other nodes find their idle sessions expired, and open new ones.
    for id in 1..=3 {
        assert_eq!(cluster.node(NodeId(id)).unwrap().submit(1).await, Ok(5 + id));
    }
}

#[tokio::test]
async fn only_members_write_and_a_client_needs_a_certificate_of_its_own() {
    let site = Site::for_one();
    let node = site.builder(Counter::default(), 1, &[1]).start().await.unwrap();
    node.ready().await.unwrap();
    let client = |tls| {
        let mut config = ClientConfig::new(site.peers([node.id()]), tls);
        config.timeout = Duration::from_secs(30);
        Client::new(config)
    };
    assert_matches!(client(site.node_tls(NodeId(1))).map(drop), Err(Error::Config(why)) if why.contains("needs a client's"));
    let admin = client(site.client_tls("admin")).unwrap();
    assert_eq!(admin.status(node.id()).await.unwrap().role, "leader");
    assert_matches!(admin.put(b"key", b"value").await, Err(Error::BadRequest(why)) if why.contains("`Replica`"));

    let stranger = Dialler::new(NetSettings::default(), site.node_tls(NodeId(7))).forwarder().unwrap();
    stranger.locate(node.id(), address(&site, 1));
    let write = Request::Write { group: node.raft().group(), command: "x".into() };
    let response = stranger.ask(node.id(), &write, tokio::time::Instant::now() + Duration::from_secs(30)).await;
    assert_matches!(response, Ok(Response::BadRequest(why)) if why.contains("no member"));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_forwarded_command_may_be_as_large_as_an_entry_and_is_not_decoded_on_the_raft_thread() {
    let site = Site::for_one();
    let start = |id, voters| {
        site.builder(<Calculator>::default(), id, voters).tune(|config| config.max_entry_bytes = 10 << 20).start()
    };
    let (leader, learner) = (start(1, &[1]).await.unwrap(), start(2, &[]).await.unwrap());
    leader.add_learner(learner.id(), &address(&site, 2)).await.unwrap();
    let text = |bytes| Command::AddLength(Text("x".repeat(bytes)));
    assert_eq!(learner.submit(text(9 << 20)).await, Ok(9 << 20));
    assert_refused(learner.submit(text(11 << 20)).await, "over the limit of 10485760");
    let threads = DECODERS.lock().clone();
    assert!(!threads.contains("raft-node-1"), "{threads:?}");
    learner.shutdown().await.unwrap();
    leader.shutdown().await.unwrap();
}
