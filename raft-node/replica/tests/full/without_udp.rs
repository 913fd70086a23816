//! Replicas with `tcp_at_once`, whose addresses drop all UDP.

use std::collections::BTreeMap;

use raft_node_replica::{NodeId, Replica};
use raft_node_runtime::Damage;
use testkit::apps::{Counter, never_leads};
use testkit::{Site, TcpOnly, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_forwards_a_write_and_is_repaired() {
    let site = Site::new();
    let mut gates = BTreeMap::new();
    for (id, address) in site.peers([1, 2, 3].map(NodeId)) {
        gates.insert(id, TcpOnly::to(address).await);
    }
    let builder = |id| {
        let peers = gates.iter().map(|(id, gate)| (*id, gate.address()));
        site.builder(Counter(0), id, &[1, 2, 3]).peers(peers).tcp(true).tcp_at_once(true)
    };
    let others = [builder(1).start().await.unwrap(), builder(2).start().await.unwrap()];
    let follower = builder(3).tune(never_leads).start().await.unwrap();
    assert_eq!(follower.submit(1).await, Ok(1));

    let dir = site.data_dir(NodeId(3));
    eventually("it has a record", async || dir.join("member").exists()).await;
    follower.shutdown().await.unwrap();
    Damage::record(&dir, "a bad block");
    let repaired = Replica::start_with_repair(|| builder(3).tune(never_leads)).await.unwrap();
    let votes = async || {
        let status = repaired.raft().status().await.ok()?;
        let is_member = status.identity != 0 && status.membership.identity(status.id) == status.identity;
        (is_member && status.membership.is_voter(status.id)).then_some(())
    };
    eventually("it votes again", votes).await;
    assert_eq!(repaired.submit(1).await, Ok(2));
    // First, or it would be handed the leadership, and take its long election timeout to hand that on.
    for node in [&repaired].into_iter().chain(&others) {
        node.shutdown().await.unwrap();
    }
    gates.values().for_each(TcpOnly::assert_no_udp_came);
}
