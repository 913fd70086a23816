//! A client whose nodes stop, hang or return.

use std::net::UdpSocket;
use std::time::Duration;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node::Consistency::{self, Linearizable, Stale};
use raft_node::client::{Error, Missing};
use testkit::{Cluster, TIMEOUT, eventually, has_status};
use tokio::time::timeout;

#[tokio::test]
async fn a_paused_node_is_left_and_its_write_reported_as_unknown() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client_with(|config| config.sessions = false);
    client.put(b"k", b"1").await.expect("written");
    let leader = client.leader().expect("just used");
    // The link's watchdog dozes off meanwhile: the next request has to wake it.
    tokio::time::sleep(Duration::from_millis(300)).await;
    cluster.pause(leader);
    let error = client.put(b"k", b"2").await.expect_err("nobody can say");
    assert!(matches!(&error, Error::OutcomeUnknown { why } if why.contains("silent")), "{error}");
    client.put(b"k", b"3").await.expect("the others go on");
    assert_ne!(client.leader(), Some(leader));
    cluster.resume(leader);
    let repeating = cluster.client();
    repeating.put(b"k", b"4").await.expect("written");
    cluster.pause(repeating.leader().expect("just used"));
    repeating.put(b"k", b"5").await.expect("repeated at the next leader");
    let read = repeating.get(b"k", Consistency::Linearizable).await.expect("read");
    assert_eq!(read.map(|found| found.value), Some(Bytes::from_static(b"5")));
}

/// Nodes that are gone for good do not delay the search for the next leader. A client that has run for months knows
/// many that were replaced.
#[tokio::test]
async fn nodes_that_are_gone_for_good_do_not_use_up_the_time_when_the_leader_dies() {
    let mut cluster = Cluster::start(3).await;
    let last = NodeId(3);
    let client = cluster.client_with(|config| config.timeout = Duration::from_secs(20));
    cluster.lead(&client, last).await;
    client.put(b"k", b"1").await.expect("written");
    // These sockets receive everything and answer nothing.
    let gone: Vec<_> = (10..40).map(|id| (id, UdpSocket::bind("127.0.0.1:0").expect("a port"))).collect();
    for (id, socket) in &gone {
        client.add_node(NodeId(*id), socket.local_addr().expect("bound").to_string());
    }
    cluster.kill(last);
    client.put(b"k", b"2").await.expect("others are there");
}

/// The first request to a node that was killed and restarted succeeds.
///
/// The client still has a connection to the killed process, and finds out that it is lost only when it uses it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_killed_and_is_back_answers_the_first_question() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let id = cluster.leader().await;
    for _ in 0..5 {
        client.status(id).await.expect("it is there");
        cluster.kill(id);
        cluster.restart(id).await;
        client.status(id).await.expect("it is there again");
    }
}

/// A program that writes seldom dialled its old leader, and waited for a whole attempt before it asked another node.
#[tokio::test]
async fn a_leader_that_went_while_the_client_was_idle_is_not_waited_for() {
    let mut cluster = Cluster::start(3).await;
    // Less time than the transport takes to give up a handshake. So a client that waited for one would fail.
    let limit = Duration::from_millis(2500);
    let client = cluster.client_with(|config| (config.attempt_timeout, config.timeout) = (limit, limit));
    client.put(b"k", b"1").await.expect("written");
    let old = client.leader().expect("just used");
    assert!(cluster.terminate(old).success());
    cluster.client().put(b"k", b"2").await.expect("the others go on");
    client.put(b"k", b"3").await.expect("it asks the others");
}

/// A client does not wait for a node that is down, even if it tries that one first: packets to it are lost without an
/// error.
#[tokio::test]
async fn nodes_that_are_down_do_not_delay_the_first_contact() {
    let cluster = Cluster::start(1).await;
    let silent: Vec<_> = (2..=6).map(|id| (NodeId(id), UdpSocket::bind("127.0.0.1:0").expect("a port"))).collect();
    for _ in 0..5 {
        let client = cluster.client_with(|config| {
            let address = |socket: &UdpSocket| socket.local_addr().expect("it is bound").to_string();
            config.nodes.extend(silent.iter().map(|(id, socket)| (*id, address(socket))));
            // Less time than the transport takes to give up a connection. So a client that waited for one would fail.
            config.attempt_timeout = Duration::from_millis(2500);
            config.timeout = config.attempt_timeout;
        });
        client.put(b"k", b"v").await.expect("one of them is there");
        client.close().await;
    }
}

/// The client needs a thread of its own: waiting for the process blocks this one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_still_answers() {
    let mut cluster = Cluster::start_with(2, "[raft]\ncheck_quorum = false").await;
    let leader = cluster.leader().await;
    // With a session the client would repeat the write, and might report another error.
    let client = cluster.client_with(|config| (config.sessions, config.timeout) = (false, Duration::from_secs(10)));
    client.put(b"k", b"1").await.expect("written");
    cluster.kill(cluster.others(leader)[0]);
    let before = client.status(leader).await.expect("it runs").last_index;
    let write = tokio::spawn({
        let client = client.clone();
        async move { client.put(b"k", b"2").await }
    });
    has_status(&client, leader, "it has appended the write", |status| status.last_index > before).await;
    assert!(cluster.terminate(leader).success());
    let error = write.await.expect("no panic").expect_err("there is no majority");
    let Error::OutcomeUnknown { why } = &error else { panic!("{error}") };
    assert!(!why.contains("connection lost"), "{why}");
}

#[tokio::test]
async fn a_read_without_an_answer_does_not_claim_that_nobody_was_there() {
    let mut cluster = Cluster::start_with(2, "[raft]\ncheck_quorum = false").await;
    let leader = cluster.leader().await;
    cluster.client().put(b"k", b"1").await.expect("written");
    cluster.kill(cluster.others(leader)[0]);
    let client = cluster.client_with(|config| {
        config.nodes.retain(|&id, _| id == leader);
        config.timeout = Duration::from_secs(2);
    });
    let error = client.get(b"k", Consistency::Linearizable).await.expect_err("there is no majority");
    assert!(!matches!(error, Error::Timeout { reason: Missing::Nodes, .. }), "{error}");
}

#[tokio::test]
async fn reads_see_each_write_while_their_follower_dies_and_comes_back() {
    let mut cluster = Cluster::start(3).await;
    let follower = NodeId(cluster.leader().await.0 % 3 + 1);
    let client = cluster.client_with(|config| (config.read_from, config.timeout) = ([follower].into(), TIMEOUT));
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
    let others = cluster.others(follower);
    eventually("the follower gets reads again", async || {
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
