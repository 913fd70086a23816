//! What a client cannot do with bytes of its own making.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use raft_node_api::Consistency;
use raft_node_api::sessions::{Envelope, Refused, SessionAnswer};
use raft_node_client::retry::Repeat;
use raft_node_client::{Client, Error};
use raft_node_remote::wire::{Place, Submission};
use raft_node_remote::{RemoteOptions, wire};
use testkit::{TIMEOUT, eventually};

use crate::application::format::{self, Entry};
use crate::application::stamp;
use crate::handle::Replica;
use crate::port::rights::{Call, Queries};
use crate::testing::TestCluster;
use crate::tests::{Alarms, Command};

const NOTE: Command = Command::Note(1);

impl Queries for Alarms {
    type Query = ();
    type Answer = ();

    fn query(&self, (): ()) {}
}

/// The node's refusal of a raw write.
async fn refusal_of(client: &Client, body: impl Into<Bytes>) -> String {
    match client.write_until(body.into(), Repeat::Harmless, client.deadline()).await {
        Err(Error::BadRequest(why)) => why,
        other => panic!("not refused: {other:?}"),
    }
}

fn encoded(command: &Command) -> Vec<u8> {
    format::encode(format::COMMAND, command).unwrap()
}

async fn send(client: &Client, place: Option<Place>, command: &[u8]) -> Bytes {
    eventually("the node takes the command", async || {
        match client.write_until(Submission { place, command }.encode(), Repeat::Harmless, client.deadline()).await {
            Err(Error::ChangeRefused { later: true, .. }) => None,
            outcome => Some(outcome.unwrap().0),
        }
    })
    .await
}

async fn open_session(client: &Client) -> u64 {
    let Some(SessionAnswer::Opened { session }) = SessionAnswer::decode(&send(client, None, &encoded(&NOTE)).await)
    else {
        panic!()
    };
    session
}

#[tokio::test]
async fn a_remote_puts_only_its_own_well_formed_commands_into_the_log() {
    let builder = |_| {
        Replica::builder(<Alarms>::default()).timeout(TIMEOUT).serve_clients(|_, call| !matches!(call, Call::Admin(_)))
    };
    let cluster = TestCluster::start_with(3, builder).await.unwrap();
    let connect = async |name| cluster.remote_with(name, RemoteOptions::default().timeout(TIMEOUT)).await.unwrap();
    let web = connect("web").await.client();
    let other = connect("other").await.client();
    let session = open_session(&web).await;
    let place = Some(Place { session, serial: 5 });
    let first = send(&web, place, &encoded(&NOTE)).await;

    let deep = [&format::COMMAND[..], &b"\x81\xa6Ignore".repeat(50_000), b"\x81\xa4Note\x01"].concat();
    let long_name = [&format::COMMAND[..], b"\xda\xff\xff", &vec![b'x'; 0xffff]].concat();
    let forged: [Bytes; 8] = [
        stamp::stamped(Duration::MAX, &encoded(&NOTE)),
        stamp::stamped(Duration::MAX, &format::TICK),
        Entry::require_version(9),
        Envelope::End { session }.encode(),
        Envelope::Open.encode(),
        [&encoded(&NOTE)[..], b"x"].concat().into(),
        deep.into(),
        long_name.into(),
    ];
    for bytes in forged {
        assert!(refusal_of(&web, bytes.clone()).await.contains("this node is a `Replica`"));
        let why = refusal_of(&web, Submission { place, command: &bytes }.encode()).await;
        assert!(why.contains("cannot be decoded") && why.len() <= 1000, "{why}");
    }
    let high = Submission { place: Some(Place { session, serial: u64::MAX }), command: &encoded(&NOTE) }.encode();
    assert!(refusal_of(&web, high).await.contains("serial number"));
    let no_query = web.read([&wire::QUERY[..], b"\xc1"].concat().into(), Consistency::Stale).await;
    assert_matches!(no_query, Err(Error::ChangeRefused { later: false, why }) if why.contains("cannot be decoded"));

    // The second leader knows the owner only from the state.
    for _ in 0..2 {
        for serial in [5, 6] {
            let answer = send(&other, Some(Place { session, serial }), &encoded(&NOTE)).await;
            assert_eq!(SessionAnswer::decode(&answer), Some(SessionAnswer::Refused(Refused::SessionExpired)));
        }
        assert_eq!(send(&web, place, &encoded(&NOTE)).await, first);
        let next = cluster.follower().await.unwrap().id();
        eventually("another node leads", async || {
            let _ = cluster.leader().await.unwrap().raft().transfer_leadership(Some(next)).await;
            cluster.leader().await.unwrap().id() == next
        })
        .await;
    }
    assert_eq!(cluster.leader().await.unwrap().read(|alarms| alarms.notes.clone()).await, Ok(vec![1]));
    cluster.compare().await.unwrap();
}
