//! Requests and clients beyond the limits of a node.

use std::assert_matches;

use bytes::Bytes;
use raft_core::NodeId;
use raft_node::client::Error;
use raft_node::client::protocol::MemberChange;
use testkit::Cluster;

#[tokio::test]
async fn a_request_over_the_limit_is_refused_and_disturbs_nobody_on_the_same_connection() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_with(|config| config.sessions = false);
    client.put(b"k", b"before").await.expect("written");
    let long = client.write(Bytes::from(vec![0; 9 << 20]));
    let (long, other) = tokio::join!(long, client.put(b"k", b"meanwhile"));
    assert_matches!(long, Err(Error::TooLarge { .. }));
    other.expect("the connection is as good as before");

    // No frame may hold this value.
    let refused = cluster.client().put(b"k", &vec![0; 20 << 20]).await;
    assert_matches!(refused, Err(Error::Refused(_) | Error::TooLarge { .. }));

    // This change would be decoded and checked on the leader's loop.
    let many = (10..100_000).map(NodeId);
    let (learners, identities) = (many.clone().collect(), many.map(|id| (id, 7)).collect());
    let refused = client.change_membership(MemberChange { learners, identities, ..MemberChange::default() }).await;
    assert_matches!(refused, Err(Error::TooLarge { limit: 65_536, .. }));
    client.put(b"k", b"after").await.expect("written");
}

#[tokio::test]
async fn clients_that_are_never_dropped_keep_nobody_out_and_come_back_by_themselves() {
    let cluster = Cluster::start_with(1, "[limits]\nmax_client_connections = 2").await;
    let leaked: Vec<_> = (0..5).map(|_| cluster.client()).collect();
    for client in leaked.iter().chain(&leaked) {
        client.put(b"k", b"v").await.expect("written");
    }
}
