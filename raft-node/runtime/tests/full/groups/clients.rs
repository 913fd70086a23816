//! Clients that use several groups of one cluster.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use raft_core::GroupId;
use raft_node_client::{Client, Error, Missing};
use raft_node_runtime::{Consistency, GroupOptions};
use testkit::nodes::{IDS, Nodes, ONE, THREE, TWO, bootstrapped_by, command, numbers};
use testkit::{TIMEOUT, eventually, soon};

const GROUP: GroupId = GroupId(3);

async fn read(client: &Client) -> BTreeSet<u64> {
    numbers(&client.read(Bytes::new(), Consistency::Linearizable).await.expect("answered"))
}

#[tokio::test]
async fn a_client_finds_each_group_where_it_is() {
    let nodes = Nodes::serving_clients(IDS).started().await;
    nodes.open_everywhere(GroupId(1), GroupOptions::new).await.lead(ONE).await;
    nodes.open_everywhere(GroupId(2), GroupOptions::new).await.lead(TWO).await;
    // This group is on the third node only.
    nodes.open(THREE, GroupId(7), bootstrapped_by([THREE])).await;

    let first = nodes.client(TIMEOUT);
    let clients = [first.clone(), first.group(GroupId(2)), first.group(GroupId(7))];
    for (number, client) in (0..30).zip(clients.iter().cycle()) {
        client.write(command(number)).await.expect("written");
    }
    for (client, lowest) in clients.iter().zip(0..) {
        assert_eq!(read(client).await, (lowest..30).step_by(3).collect(), "group {}", client.group_id());
    }
    assert_eq!(clients.map(|client| client.leader()), IDS.map(Some), "each has its own");
    assert_eq!(first.group(GroupId(2)).status(ONE).await.expect("it is there").leader, Some(TWO));
}

#[tokio::test]
async fn a_group_that_was_stopped_is_found_again_once_it_is_open() {
    let nodes = Nodes::serving_clients(IDS).started().await;
    let client = nodes.client(TIMEOUT).group(GROUP);
    nodes.open(ONE, GROUP, bootstrapped_by([ONE])).await;
    client.write(command(1)).await.expect("written");
    nodes.node(ONE).stop_group(GROUP).await.expect("stopped");
    let (written, _) = tokio::join!(client.write(command(2)), nodes.open(ONE, GROUP, bootstrapped_by([ONE])));
    written.expect("written");
    assert_eq!(read(&client).await, [1, 2].into());
}

#[tokio::test]
async fn who_asks_for_a_group_that_nobody_has_is_told_so() {
    let nodes = Nodes::serving_clients(IDS).started().await;
    let client = nodes.client(Duration::from_hours(1)).group(GroupId(9));
    let error = soon("an answer before its timeout", client.write(command(1))).await.expect_err("no such group");
    assert_matches!(error, Error::Timeout { reason: Missing::Group, .. });
    assert!(error.to_string().contains("group 9 is not open there"), "{error}");
}

#[tokio::test]
async fn the_status_of_a_closed_group_says_that_it_is_not_open() {
    let nodes = Nodes::serving_clients(IDS).started().await;
    nodes.open(ONE, GROUP, bootstrapped_by([ONE])).await;
    nodes.node(ONE).stop_group(GROUP).await.expect("stopped");
    let error = nodes.client(TIMEOUT).group(GROUP).status(ONE).await.expect_err("it is closed");
    assert!(error.to_string().contains("group 3 is not open there"), "{error}");
}

#[tokio::test]
async fn a_group_that_is_closed_on_its_only_node_is_waited_for() {
    let nodes = Nodes::serving_clients(IDS).started().await;
    nodes.open(ONE, GROUP, bootstrapped_by([ONE])).await;
    nodes.node(ONE).stop_group(GROUP).await.expect("stopped");
    let client = nodes.client(Duration::from_secs(1)).group(GROUP);
    // On a busy machine the node may not be reached in time.
    eventually("the client waits for a leader", async || {
        let read = client.read(Bytes::new(), Consistency::Linearizable).await;
        matches!(read, Err(Error::Timeout { reason: Missing::Leader, .. }))
    })
    .await;
}
