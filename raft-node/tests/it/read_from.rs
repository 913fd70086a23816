//! Clients that read at nodes of the user's choice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, NodeId};
use raft_node::Consistency::{self, Linearizable, Stale};
use raft_node::client::protocol::{Request, Response};
use raft_node::client::{Client, ClientConfig, Error, Missing};
use tokio::time::{sleep, timeout};

use crate::actor::Deed::{self, HangUp, Ignore, Say};
use crate::actor::{Actor, done, is_write, refers_to};
use crate::cluster::Cluster;

const PATIENCE: Duration = Duration::from_mins(1);

/// Settings with which no node is taken for failed because the machine is slow.
fn patient(config: &mut ClientConfig, nodes: &[u64]) {
    config.read_from = nodes.iter().copied().map(NodeId).collect();
    (config.timeout, config.attempt_timeout, config.silence_timeout) = (PATIENCE, PATIENCE, PATIENCE);
}

/// A client that knows node 1 as the leader.
async fn reading_from(cluster: &Cluster, nodes: &[u64], change: impl FnOnce(&mut ClientConfig)) -> Client {
    let client = cluster.client_with(|config| {
        patient(config, nodes);
        change(config);
    });
    assert_eq!(client.write(Bytes::new()).await.expect("an answer"), "1");
    client
}

fn leader(cluster: &Cluster) -> Actor {
    Actor::start(cluster, 1, |_| done(b"1"))
}

fn follower(cluster: &Cluster, id: u64, reads: impl Fn(Consistency) -> Deed + Send + Sync + 'static) -> Actor {
    let leader = cluster.address(NodeId(1));
    Actor::start(cluster, id, move |request| match request {
        Request::Read { consistency, .. } => reads(*consistency),
        _ => refers_to(1, &leader),
    })
}

/// The node that answers a read.
async fn read(client: &Client, consistency: Consistency) -> Bytes {
    client.read(Bytes::new(), consistency).await.expect("some node answers")
}

fn reads(actor: &Actor) -> usize {
    actor.asked(|request| matches!(request, Request::Read { .. }))
}

async fn until(mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !holds().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, wait).await.expect("in the end it does");
}

#[tokio::test]
async fn reads_stay_with_one_of_the_named_nodes_and_writes_go_to_the_leader() {
    let cluster = Cluster::prepare(3, "");
    let leader = leader(&cluster);
    let followers = [2, 3].map(|id| follower(&cluster, id, |_| done(b"")));
    let client = reading_from(&cluster, &[2, 3], |_| {}).await;
    for consistency in [Linearizable, Consistency::Lease, Stale].repeat(4) {
        read(&client, consistency).await;
        client.write(Bytes::new()).await.expect("an answer");
    }
    assert!(matches!(followers.each_ref().map(reads), [12, 0] | [0, 12]));
    assert!(followers.iter().all(|follower| follower.asked(is_write) <= 1), "only while the leader was sought");
    let other = client.group(GroupId(7));
    other.write(Bytes::new()).await.expect("an answer");
    read(&other, Stale).await;
    assert_eq!(reads(&leader), 0);
}

#[tokio::test]
async fn a_node_that_fails_gets_no_reads_until_it_answers_a_linearizable_one() {
    let failures: [fn() -> Deed; 4] = [
        || HangUp,
        || Say(Response::NotLeader { hint: None }),
        || Say(Response::NoGroup),
        || Say(Response::ShuttingDown),
    ];
    for failure in failures {
        let (cluster, is_well) = (Cluster::prepare(2, ""), Arc::new(AtomicBool::new(false)));
        let (_leader, well) = (leader(&cluster), is_well.clone());
        let script = move |asked| if asked == Stale || well.load(Ordering::Relaxed) { done(b"2") } else { failure() };
        let node = follower(&cluster, 2, script);
        let (client, begun) = (reading_from(&cluster, &[2], |_| {}).await, std::time::Instant::now());
        assert_eq!(read(&client, Linearizable).await, "1");
        for _ in 0..100 {
            assert_eq!(read(&client, Stale).await, "1");
        }
        assert!(reads(&node) as u64 <= 2 + begun.elapsed().as_secs(), "one read, and a check each second");
        is_well.store(true, Ordering::Relaxed);
        until(async || read(&client, Stale).await == "2").await;
    }
}

#[tokio::test]
async fn the_other_named_nodes_come_before_the_leader() {
    let cluster = Cluster::prepare(3, "");
    let _others = (leader(&cluster), follower(&cluster, 3, |_| done(b"3")));
    let failing = follower(&cluster, 2, |_| Say(Response::NoGroup));
    // Until a client has picked the one that fails.
    until(async || {
        let client = reading_from(&cluster, &[2, 3], |_| {}).await;
        read(&client, Stale).await;
        assert_eq!(read(&client, Stale).await, "3");
        reads(&failing) > 0
    })
    .await;
}

/// The client knows no leader, and is connected to that node alone.
#[tokio::test]
async fn a_read_is_not_repeated_at_the_same_node_because_the_others_take_a_while_to_connect() {
    for refusal in [Response::NoGroup, Response::Busy { retry_after: PATIENCE }] {
        let cluster = Cluster::prepare(2, "");
        let node = follower(&cluster, 2, move |_| Say(refusal.clone()));
        let client = cluster.client_with(|config| patient(config, &[2]));
        let late = async {
            until(async || reads(&node) > 0).await;
            sleep(Duration::from_millis(200)).await;
            leader(&cluster)
        };
        let (answer, _leader) = tokio::join!(read(&client, Linearizable), late);
        assert_eq!((&answer[..], reads(&node)), (&b"1"[..], 1));
    }
}

#[tokio::test]
async fn a_node_that_is_down_leaves_time_for_the_others() {
    let cluster = Cluster::prepare(2, "");
    let _leader = leader(&cluster);
    let client = reading_from(&cluster, &[2], |config| config.timeout = Duration::from_secs(8)).await;
    assert_eq!(read(&client, Linearizable).await, "1");
}

#[tokio::test]
async fn callers_get_away_from_a_node_that_does_not_answer_even_if_they_give_up_early() {
    for patience in [PATIENCE, Duration::from_millis(50)] {
        let cluster = Cluster::prepare(2, "");
        let (_leader, node) = (leader(&cluster), follower(&cluster, 2, |_| Ignore));
        let client = reading_from(&cluster, &[2], |config| config.attempt_timeout = Duration::from_secs(2)).await;
        until(async || timeout(patience, read(&client, Linearizable)).await.is_ok() && reads(&node) > 0).await;
    }
}

#[tokio::test]
async fn a_busy_node_and_one_that_refuses_a_bad_query_stay_in_use() {
    let cluster = Cluster::prepare(2, "");
    let _leader = leader(&cluster);
    let _node = follower(&cluster, 2, |asked| match asked {
        Linearizable => Say(Response::Busy { retry_after: PATIENCE }),
        Consistency::Lease => Say(Response::BadRequest("bad".into())),
        Stale => done(b"2"),
    });
    let client = reading_from(&cluster, &[2], |_| {}).await;
    assert_eq!(read(&client, Linearizable).await, "1");
    assert_eq!(client.read(Bytes::new(), Consistency::Lease).await, Err(Error::BadRequest("bad".into())));
    assert_eq!(read(&client, Stale).await, "2");
}

#[tokio::test]
async fn a_busy_leader_is_not_asked_again_before_its_time_because_it_is_named() {
    let cluster = Cluster::prepare(1, "");
    let busy = Response::Busy { retry_after: 2 * PATIENCE };
    let leader = Actor::start(&cluster, 1, move |asked| if is_write(asked) { done(b"1") } else { Say(busy.clone()) });
    let client = reading_from(&cluster, &[1], |_| {}).await;
    let refused = client.read(Bytes::new(), Linearizable).await;
    assert!(matches!(refused, Err(Error::Timeout { reason: Missing::Room { .. }, .. })), "{refused:?}");
    assert_eq!(reads(&leader), 1);
}

#[tokio::test]
async fn stale_reads_leave_a_node_that_is_cut_off_when_the_others_are_back() {
    let cluster = Cluster::prepare(2, "");
    let cut_off = |asked| if asked == Stale { done(b"2") } else { Say(Response::NotLeader { hint: None }) };
    let _node = follower(&cluster, 2, cut_off);
    let client = cluster.client_with(|config| (config.read_from, config.timeout) = ([NodeId(2)].into(), PATIENCE));
    timeout(Duration::from_secs(2), read(&client, Linearizable)).await.expect_err("there is no leader");
    // Until all attempts to connect have failed.
    sleep(Duration::from_secs(2)).await;
    assert_eq!(read(&client, Stale).await, "2", "it is better than none");
    let _leader = leader(&cluster);
    until(async || read(&client, Stale).await == "1").await;
}

#[tokio::test]
async fn a_node_without_an_address_is_refused() {
    let cluster = Cluster::prepare(1, "");
    let mut config = ClientConfig::new([(NodeId(1), cluster.address(NodeId(1)))].into(), cluster.tls().clone());
    config.read_from = [NodeId(4)].into();
    let refused = Client::new(config).err();
    assert!(matches!(&refused, Some(Error::Config(why)) if why.contains("node 4")), "{refused:?}");
}

#[tokio::test]
async fn reads_see_each_write_while_their_follower_dies_and_comes_back() {
    let mut cluster = Cluster::start(3).await;
    let follower = NodeId(cluster.leader().await.0 % 3 + 1);
    let client = cluster.client_with(|config| (config.read_from, config.timeout) = ([follower].into(), PATIENCE));
    for round in 0..300 {
        match round {
            100 => cluster.kill(follower),
            200 => cluster.restart(follower).await,
            _ => {}
        }
        let revision = client.put(b"k", b"v").await.expect("a majority is there");
        let found = client.get(b"k", Linearizable).await.expect("some node answers");
        assert_eq!(found.map(|found| found.revision), Some(revision));
    }
    // It is asked again: no other node could answer, and a read elsewhere would wait for one first.
    let others: Vec<_> = cluster.ids().into_iter().filter(|id| *id != follower).collect();
    until(async || {
        cluster.lead(&client, others[0]).await;
        client.put(b"k", b"v").await.expect("all are there");
        client.get(b"k", Linearizable).await.expect("some node answers");
        others.iter().for_each(|id| cluster.pause(*id));
        let is_answered = timeout(Duration::from_millis(100), client.get(b"k", Stale)).await.is_ok();
        others.iter().for_each(|id| cluster.resume(*id));
        is_answered
    })
    .await;
}
