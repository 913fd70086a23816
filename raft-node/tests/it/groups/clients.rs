//! Clients that use several groups of one cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use raft_node::client::{Client, Error, Missing};
use raft_node::{Consistency, GroupOptions};

use super::machine::Numbers;
use super::nodes::{PATIENCE, Trio};
use super::{IDS, group};

async fn write(client: &Client, number: u64) {
    client.write(Numbers::command(number).into()).await.expect("written");
}

async fn numbers(client: &Client) -> BTreeSet<u64> {
    Numbers::answer(&client.read(Bytes::new(), Consistency::Linearizable).await.expect("answered"))
}

#[tokio::test]
async fn a_client_finds_each_group_where_it_is() {
    let trio = Trio::start().await;
    trio.create_everywhere(group(1)).await;
    trio.create_everywhere(group(2)).await;
    trio.lead(group(1), IDS[0]).await;
    trio.lead(group(2), IDS[1]).await;
    // This group is on the third node only.
    let alone = GroupOptions::new().founders([IDS[2]]);
    trio.node(IDS[2]).create_group(group(7), Numbers::default(), alone).await.expect("opened");

    let first = trio.client(PATIENCE);
    let clients = [first.clone(), first.group(group(2)), first.group(group(7))];
    for (number, client) in (0..30).zip(clients.iter().cycle()) {
        write(client, number).await;
    }
    for (rest, client) in clients.iter().enumerate() {
        let expected = (0..30).filter(|number| number % 3 == rest as u64).collect();
        assert_eq!(numbers(client).await, expected, "group {}", client.group_id());
    }
    assert_eq!(clients.map(|client| client.leader()), IDS.map(Some), "each has its own");
    assert_eq!(first.group(group(2)).status(IDS[0]).await.expect("it is there").leader, Some(IDS[1]));
}

#[tokio::test]
async fn a_group_that_was_stopped_is_found_again_once_it_is_open() {
    let trio = Trio::start().await;
    let (client, alone) = (trio.client(PATIENCE).group(group(3)), || GroupOptions::new().founders([IDS[0]]));
    let node = trio.node(IDS[0]);
    node.create_group(group(3), Numbers::default(), alone()).await.expect("opened");
    write(&client, 1).await;
    node.stop_group(group(3)).await.expect("stopped");
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { write(&client, 2).await }
    });
    node.create_group(group(3), Numbers::default(), alone()).await.expect("opened again");
    waiting.await.expect("written");
    assert_eq!(numbers(&client).await, [1, 2].into());
}

#[tokio::test]
async fn who_asks_for_a_group_that_nobody_has_is_told_so() {
    let trio = Trio::start().await;
    let client = trio.client(Duration::from_hours(1)).group(group(9));
    let written = tokio::time::timeout(PATIENCE, client.write(Numbers::command(1).into())).await;
    let error = written.expect("it does not wait for its timeout").expect_err("there is no such group");
    assert!(matches!(error, Error::Timeout { reason: Missing::Group, .. }), "{error:?}");
    assert!(error.to_string().contains("group 9 is not open there"), "{error}");
}

#[tokio::test]
async fn a_group_that_is_closed_on_its_only_node_is_waited_for() {
    let trio = Trio::start().await;
    let node = trio.node(IDS[0]);
    node.create_group(group(3), Numbers::default(), GroupOptions::new().founders([IDS[0]])).await.expect("opened");
    node.stop_group(group(3)).await.expect("stopped");
    let client = trio.client(Duration::from_secs(1)).group(group(3));
    // On a busy machine the node may not be reached in time.
    trio.eventually("the client waits for a leader", async || {
        let read = client.read(Bytes::new(), Consistency::Linearizable).await;
        matches!(read, Err(Error::Timeout { reason: Missing::Leader, .. }))
    })
    .await;
}
