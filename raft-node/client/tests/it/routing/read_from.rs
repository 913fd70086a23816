//! Clients that read at nodes of the user's choice.

use std::time::Duration;

use bytes::Bytes;
use raft_core::{GroupId, NodeId};
use raft_node_client::Consistency::{self, Linearizable, Stale};
use raft_node_client::protocol::{Request, Response};
use raft_node_client::{Client, ClientConfig, Error, Missing};
use testkit::scripted::Action::{self, Say};
use testkit::scripted::{ScriptedNode, done, is_write, refers_to};
use testkit::{Site, TIMEOUT, eventually};
use tokio::time::sleep;

use crate::client_with;

/// Settings with which no node is taken for failed because the machine is slow.
fn patient(config: &mut ClientConfig, nodes: &[u64]) {
    config.read_from = nodes.iter().copied().map(NodeId).collect();
    (config.timeout, config.attempt_timeout, config.silence_timeout) = (TIMEOUT, TIMEOUT, TIMEOUT);
}

/// A client of the nodes from 1 to the last of `nodes`, which knows node 1 as the leader.
pub(crate) async fn reading_from(site: &Site, nodes: &[u64], change: impl FnOnce(&mut ClientConfig)) -> Client {
    let all: Vec<u64> = (1..=nodes[nodes.len() - 1]).collect();
    let client = client_with(site, &all, |config| {
        patient(config, nodes);
        change(config);
    });
    assert_eq!(client.write(Bytes::new()).await.expect("an answer"), "1");
    client
}

pub(crate) fn leader(site: &Site) -> ScriptedNode {
    ScriptedNode::start(site, 1, |_| done(b"1"))
}

pub(crate) fn follower(
    site: &Site,
    id: u64,
    reads: impl Fn(Consistency) -> Action + Send + Sync + 'static,
) -> ScriptedNode {
    let leader = site.address(NodeId(1)).to_string();
    ScriptedNode::start(site, id, move |request| match request {
        Request::Read { consistency, .. } => reads(*consistency),
        _ => refers_to(1, &leader),
    })
}

/// The node that answers a read.
pub(crate) async fn read(client: &Client, consistency: Consistency) -> Bytes {
    client.read(Bytes::new(), consistency).await.expect("some node answers")
}

pub(crate) fn reads(node: &ScriptedNode) -> usize {
    node.asked(|request| matches!(request, Request::Read { .. }))
}

#[tokio::test]
async fn reads_stay_with_one_of_the_named_nodes_and_writes_go_to_the_leader() {
    let site = Site::new();
    let leader = leader(&site);
    let followers = [2, 3].map(|id| follower(&site, id, |_| done(b"")));
    let client = reading_from(&site, &[2, 3], |_| {}).await;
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
async fn the_other_named_nodes_come_before_the_leader() {
    let site = Site::new();
    let _others = (leader(&site), follower(&site, 3, |_| done(b"3")));
    let failing = follower(&site, 2, |_| Say(Response::NoGroup));
    eventually("a client picks the node that fails", async || {
        let client = reading_from(&site, &[2, 3], |_| {}).await;
        read(&client, Stale).await;
        assert_eq!(read(&client, Stale).await, "3");
        reads(&failing) > 0
    })
    .await;
}

/// The client knows no leader, and is connected to that node alone.
#[tokio::test]
async fn a_read_is_not_repeated_at_the_same_node_because_the_others_take_a_while_to_connect() {
    for refusal in [Response::NoGroup, Response::Busy { retry_after: TIMEOUT }] {
        let site = Site::new();
        let node = follower(&site, 2, move |_| Say(refusal.clone()));
        let client = client_with(&site, &[1, 2], |config| patient(config, &[2]));
        let late = async {
            eventually("the node is asked", async || reads(&node) > 0).await;
            sleep(Duration::from_millis(200)).await;
            leader(&site)
        };
        let (answer, _leader) = tokio::join!(read(&client, Linearizable), late);
        assert_eq!((&answer[..], reads(&node)), (&b"1"[..], 1));
    }
}

#[tokio::test]
async fn a_busy_node_and_one_that_refuses_a_bad_query_stay_in_use() {
    let site = Site::new();
    let _leader = leader(&site);
    let _node = follower(&site, 2, |asked| match asked {
        Linearizable => Say(Response::Busy { retry_after: TIMEOUT }),
        Consistency::Lease => Say(Response::BadRequest("bad".into())),
        Stale => done(b"2"),
    });
    let client = reading_from(&site, &[2], |_| {}).await;
    assert_eq!(read(&client, Linearizable).await, "1");
    assert_eq!(client.read(Bytes::new(), Consistency::Lease).await, Err(Error::BadRequest("bad".into())));
    assert_eq!(read(&client, Stale).await, "2");
}

#[tokio::test]
async fn a_busy_leader_is_not_asked_again_before_its_time_because_it_is_named() {
    let site = Site::new();
    let busy = Response::Busy { retry_after: 2 * TIMEOUT };
    let leader =
        ScriptedNode::start(&site, 1, move |asked| if is_write(asked) { done(b"1") } else { Say(busy.clone()) });
    let client = reading_from(&site, &[1], |_| {}).await;
    let refused = client.read(Bytes::new(), Linearizable).await;
    assert!(matches!(refused, Err(Error::Timeout { reason: Missing::Room { .. }, .. })), "{refused:?}");
    assert_eq!(reads(&leader), 1);
}

#[tokio::test]
async fn a_node_without_an_address_is_refused() {
    let site = Site::new();
    let mut config = ClientConfig::new(site.peers([NodeId(1)]), site.client_tls("admin"));
    config.read_from = [NodeId(4)].into();
    let refused = Client::new(config).err();
    assert!(matches!(&refused, Some(Error::Config(why)) if why.contains("node 4")), "{refused:?}");
}
