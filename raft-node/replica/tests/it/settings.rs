//! The settings of a `ReplicaBuilder`.

use std::time::Duration;

use raft_core::NodeId;
use raft_node_replica::Replica;
use testkit::Site;
use testkit::apps::Counter;

#[tokio::test]
async fn wrong_settings_are_named_and_tunings_add_up() {
    let site = Site::for_one();
    let builder = || site.builder(Counter::default(), 1, &[1]);
    for (builder, part) in [
        (Replica::builder(Counter::default()), "`tls` must be set"),
        (builder().tls(site.client_tls("admin")), "a node needs a node's"),
        (site.builder(Counter::default(), 1, &[2]), "node 1 is not among its `peers`"),
        (builder().peers([(NodeId(2), "no-port")]), "the address `no-port` of node 2"),
    ] {
        let error = builder.start().await.unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    }
    let tuned = builder().tune(|config| config.election_timeout = Duration::from_secs(1));
    let node = tuned.tune(|config| config.election_timeout *= 2).start().await.unwrap();
    assert_eq!(node.raft().status().await.unwrap().election_timeout, Duration::from_secs(2));
    node.shutdown().await.unwrap();
}
