//! Tests of how nodes are dialled, avoided, and found again.

mod full;

use raft_net::{NetConfig, QuicTransport};
use raft_node_api::protocol::{Request, Response};
use testkit::{Site, eventually, soon};
use tokio::sync::mpsc;

use super::*;
use crate::retry::{Failure, Repeat, judge};
use crate::search::{self, Search};
use crate::span::Span;
use crate::{Client, ClientConfig};

const DAY: Duration = Duration::from_hours(24);
const NODE: NodeId = NodeId(1);

/// A node that clients can reach, as long as the ends are kept.
pub(crate) fn listening(site: &Site) -> (QuicTransport, impl Sized + use<>) {
    let ((inbound, inbox), (clients, connections)) = (mpsc::channel(1), mpsc::channel(1));
    let config = NetConfig::new(NODE, "test", "127.0.0.1:0".parse().unwrap(), site.node_tls(NODE));
    (QuicTransport::bind(config, inbound, clients).unwrap(), (inbox, connections))
}

/// Otherwise a request right after the new address was learned would get the old address's error.
#[tokio::test]
async fn a_failure_is_forgotten_when_the_node_may_be_somewhere_else() {
    let site = Site::new();
    let (transport, _ends) = listening(&site);
    // That fails at once.
    let before = [(NODE, "nowhere".to_owned())].into();
    let nodes = Nodes::new(before, &site.client_tls("client"), Duration::from_secs(10), DAY).unwrap();
    assert!(nodes.link(NODE).await.is_err());
    nodes.learn(NODE, transport.local_addr().unwrap().to_string());
    nodes.link(NODE).await.expect("it is there");
}

/// A connection that a request made did not end the suspicion. For up to a second the client ignored other nodes'
/// hints that this node leads.
#[tokio::test]
async fn a_node_that_a_request_reaches_is_no_longer_suspect() {
    let site = Site::new();
    let (transport, _ends) = listening(&site);
    let address = transport.local_addr().unwrap().to_string();
    let nodes = Nodes::new([(NODE, address)].into(), &site.client_tls("client"), Duration::from_secs(10), DAY).unwrap();
    *nodes.lock()[&NODE].suspect_until() = Some(Instant::now() + DAY);
    nodes.link(NODE).await.expect("it is there");
    assert!(!nodes.is_suspect(NODE));
}

#[tokio::test]
async fn nodes_that_were_only_heard_of_are_forgotten_when_there_are_too_many() {
    let site = Site::new();
    let client = site.client_tls("client");
    let (transport, _ends) = listening(&site);
    let (configured, added, named_again, named_once) = (NodeId(2), NodeId(3), NodeId(4), NodeId(5));
    let client = Client::new(ClientConfig::new([(configured, "a:1".to_owned())].into(), client)).unwrap();
    let nodes = &client.inner.nodes;
    nodes.learn(NODE, transport.local_addr().unwrap().to_string());
    nodes.link(NODE).await.expect("it is there");
    client.add_node(added, "b:1");
    for id in [configured, added, named_once] {
        nodes.learn(id, "c:1".to_owned());
    }
    for id in 100..100 + 2 * HEARD_OF as u64 {
        nodes.learn(named_again, "d:1".to_owned());
        nodes.learn(NodeId(id), "e:1".to_owned());
        assert_eq!(nodes.ids()[..4], [NODE, configured, added, named_again]);
    }
    assert_eq!(nodes.count(), 3 + HEARD_OF);
    assert!(!nodes.learn(named_once, "f".repeat(LONGEST_ADDRESS + 1)));
    assert!(!nodes.ids().contains(&named_once));
}

/// A node that was killed may be the next leader a moment after it is back.
#[tokio::test]
async fn a_node_that_failed_is_avoided_until_it_is_back() {
    let site = Site::new();
    let server = site.node_tls(NODE);
    // A port on which nobody listens yet, so that the address is known before the node is there.
    let address = site.address(NODE);
    let nodes =
        Nodes::new([(NODE, address.to_string())].into(), &site.client_tls("client"), Duration::from_secs(5), DAY)
            .unwrap();
    assert!(!nodes.is_suspect(NODE));
    nodes.suspect(NODE);
    let slot = nodes.lock().get(&NODE).cloned().unwrap();
    assert!(slot.suspect_until().is_some());
    // From now on only reaching the node can end the suspicion, however long this program is kept from running.
    *slot.suspect_until() = Some(Instant::now() + DAY);
    nodes.seek(NODE);
    tokio::time::sleep(2 * BETWEEN_TRIES).await;
    assert!(nodes.is_suspect(NODE), "nobody is there");
    let (inbound, _messages) = mpsc::channel(1);
    let (clients, _connections) = mpsc::channel(1);
    let transport = QuicTransport::bind(NetConfig::new(NODE, "test", address, server), inbound, clients).unwrap();
    eventually("it is reached once it is back", async || !nodes.is_suspect(NODE)).await;
    assert!(slot.open_link().is_some(), "whoever asks next need not dial");
    drop(transport);
}

/// The first tries were broken off after 50 and 100 ms, when a busy node had already done its part of the handshake.
#[tokio::test]
async fn a_node_that_is_slow_to_answer_is_given_time() {
    let site = Site::new();
    let silent = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let nodes =
        Nodes::new([(NODE, silent.local_addr().unwrap().to_string())].into(), &site.client_tls("client"), DAY, DAY)
            .unwrap();
    let begin = Instant::now();
    nodes.suspect(NODE);
    nodes.seek(NODE);
    *nodes.lock()[&NODE].suspect_until() = Some(begin + DAY);
    let (mut packet, mut ids) = ([0; 1500], std::collections::BTreeSet::new());
    while ids.len() < 2 {
        soon("it tries again", silent.recv(&mut packet)).await.unwrap();
        // A long header: flags, version, and the length of the connection id, which each try makes up anew.
        ids.insert(packet[6..][..usize::from(packet[5])].to_vec());
    }
    assert!(begin.elapsed() >= Duration::from_millis(300), "{:?}", begin.elapsed());
}

/// Otherwise hundreds of clients for which the leader has no room keep the followers busy.
#[tokio::test]
async fn a_client_that_the_leader_refuses_waits_and_stays_with_its_contact() {
    const FOLLOWER: NodeId = NodeId(2);
    let client = search::tests::client(DAY);
    let nodes = &client.inner.nodes;
    let slot = nodes.lock()[&NODE].clone();
    // It stands however long this program is kept from running.
    let (later, places) = (Instant::now() + DAY, slot.places().in_order());
    let failure =
        FailedDial { begun: later, ended: later, places: places.clone(), cause: Unreachable::refusal("full".into()) };
    slot.failures().add(failure, 0.0);
    let _another_request = slot.dialling.lock().await;
    let request = Request::Status { group: raft_core::GroupId::FIRST };
    let mut search = Search::new(&client, &request, Repeat::Harmless, Span::from_now(DAY));
    search.after(&client, NODE, &Failure::NotSent(NODE, "full".into()));
    assert!(!nodes.is_suspect(NODE), "it need not be sought");
    search.after(&client, FOLLOWER, &Failure::NotLeader(FOLLOWER, Some((NODE, places[0].clone()))));
    assert!(search.is_locked_out, "it waits before it asks on");
    assert_eq!(search.next_node(&client), FOLLOWER);
    assert!(search.give_up().to_string().contains("node 1: full"));
}

/// All clients dialled a dead leader, just when they had to connect to the next one.
#[tokio::test]
async fn a_node_that_failed_is_only_sought_when_it_is_said_to_lead() {
    let client = search::tests::client(DAY);
    let slot = client.inner.nodes.lock()[&NODE].clone();
    let request = Request::Status { group: raft_core::GroupId::FIRST };
    let mut search = Search::new(&client, &request, Repeat::Harmless, Span::from_now(DAY));
    search.after(&client, NODE, &Failure::InDoubt(NODE, "silent".into()));
    slot.suspect_until().replace(Instant::now() + DAY).expect("it is suspect");
    for (named, is_sought) in [(NodeId(3), false), (NODE, true)] {
        let hint = Some((named, "127.0.0.1:1".to_owned()));
        search.after(&client, NodeId(2), &Failure::NotLeader(NodeId(2), hint));
        assert_eq!(slot.is_sought.load(Ordering::Relaxed), is_sought, "{named}");
    }
}

/// How often a request with this time limit pauses before it dials another node, if the connected one always answers so.
async fn pauses_before_dialling(limit: Duration, answer: impl Fn() -> Response) -> usize {
    let site = Site::new();
    let tls = site.client_tls("client");
    let (transport, _ends) = listening(&site);
    let addresses = [(NODE, transport.local_addr().unwrap().to_string()), (NodeId(2), "127.0.0.1:1".to_owned())];
    let config = ClientConfig::new(addresses.into(), tls);
    let client = Client::new(ClientConfig { attempt_timeout: DAY, ..config }).unwrap();
    client.inner.nodes.link(NODE).await.expect("it is there");
    let request = Request::Status { group: raft_core::GroupId::FIRST };
    let mut search = Search::new(&client, &request, Repeat::Harmless, Span::from_now(limit));
    for pauses in 0..10 {
        search.asked.push(NODE);
        search.after(&client, NODE, &judge(NODE, Ok(answer())).unwrap_err());
        assert!(!client.next_contact(&search).await);
        if client.inner.is_searching.load(Ordering::Relaxed) {
            return pauses;
        }
        search.pause().await;
    }
    panic!("it never dials");
}

/// Clients dialled the loser of an election that was about to end.
#[tokio::test]
async fn dialling_other_nodes_is_put_off_only_during_an_election_and_if_there_is_time() {
    let no_leader = || Response::NotLeader { hint: None };
    assert_eq!(pauses_before_dialling(DAY, no_leader).await, 5);
    assert_eq!(pauses_before_dialling(Duration::from_millis(50), no_leader).await, 0);
    assert_eq!(pauses_before_dialling(DAY, || Response::NoGroup).await, 0);
    assert_eq!(pauses_before_dialling(DAY, || Response::ShuttingDown).await, 0);
}
