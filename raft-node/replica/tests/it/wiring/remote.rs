//! A client that is no member.

use raft_core::NodeId;
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{Remote, RemoteOptions, Replica};
use testkit::apps::Counter;

#[tokio::test]
async fn a_remote_submits_and_queries_over_udp_and_over_tcp() {
    let builder = |_| Replica::builder(Counter(0)).tcp(true).serve_clients(|_, _| true);
    let cluster = TestCluster::start_with(3, builder).await.unwrap();
    // The relays of the test cluster carry only UDP.
    let addresses = [1, 2, 3].map(|id| cluster.node(NodeId(id)).unwrap().raft().address().unwrap().to_string());
    for (sum, is_tcp) in [(1, false), (2, true)] {
        let options = RemoteOptions::default().tcp_at_once(is_tcp);
        let tls = cluster.client_tls("web").unwrap();
        let web = Remote::<u64, u64, (), u64>::connect_with(&addresses, tls, options).await.unwrap();
        assert_eq!(web.submit(1).await, Ok(sum));
        assert_eq!(web.query(()).await, Ok(sum));
    }
}
