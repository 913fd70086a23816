//! How a remote finds the members, and renews its certificate.

use std::time::Duration;

use raft_core::NodeId;
use raft_node_api::Consistency;
use raft_node_remote::{format, wire};
use raft_node_replica::Replica;
use raft_node_replica::testing::TestCluster;
use testkit::apps::assert_refused;
use testkit::{Site, eventually};

use super::{ONE, cluster, remote};
use crate::calculator::{Calculator, CalculatorRemote, Query};

#[tokio::test]
async fn a_remote_finds_the_members_from_one_address_and_follows_them() {
    let mut cluster = cluster::<false>().await;
    let first = cluster.node(NodeId(1)).unwrap();
    first.ready().await.unwrap();
    let address = first.raft().addresses().borrow()[&NodeId(1)].clone();
    let web = CalculatorRemote::connect([address], cluster.client_tls("web").unwrap()).await.unwrap();
    assert_eq!(web.client().nodes(), [1, 2, 3].map(NodeId));

    let (spare, address) = cluster.start_spare().await.unwrap();
    let direct = remote(&cluster, "web").await.client();
    eventually("it knows the spare node", async || direct.nodes().contains(&spare)).await;
    let sum = format::encode(wire::QUERY, &Query::Sum).unwrap();
    let stale = direct.with_timeout(Duration::from_secs(1)).read_at(spare, sum.into(), Consistency::Stale).await;
    assert!(stale.is_err(), "a node that is no member has answered from its empty state");

    first.add_voter(spare, &address).await.unwrap();
    eventually("it knows the new member", async || web.client().nodes().contains(&spare)).await;
    cluster.crash(NodeId(1)).await.unwrap();
    assert_eq!(web.submit(ONE).await, Ok(1));
}

#[tokio::test]
async fn a_remote_makes_new_connections_with_its_renewed_certificate() {
    let builder = |_| Replica::builder(<Calculator>::default()).serve_clients(|_, _| true);
    let mut cluster = TestCluster::start_with(1, builder).await.unwrap();
    let web = remote(&cluster, "web").await;
    assert_eq!(web.submit(ONE).await, Ok(1));
    assert_refused(web.renew_tls(&cluster.client_tls("root").unwrap()), "the new certificate is for");

    web.clone().renew_tls(&Site::new().client_tls("web")).unwrap();
    cluster.restart(NodeId(1)).await.unwrap();
    let impatient = web.client().with_timeout(Duration::from_secs(2));
    let is_refused =
        async || impatient.status(NodeId(1)).await.is_err_and(|why| why.to_string().contains("certificate"));
    eventually("the certificate is refused", is_refused).await;
    web.renew_tls(&cluster.client_tls("web").unwrap()).unwrap();
    assert_eq!(web.submit(ONE).await, Ok(2));
}
