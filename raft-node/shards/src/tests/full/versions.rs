//! Nodes whose programs have different versions.

use raft_node_runtime::StartError;
use testkit::apps::Versioned;

use crate::tests::*;

/// Node 1 is the only initial member. Any other joins.
fn program<A: App + Default>(site: &Site, id: u64) -> ShardsBuilder<A> {
    let node = NodeId(id);
    let builder = Shards::builder(|_| A::default()).tls(site.node_tls(node)).data_dir(site.data_dir(node));
    builder.peers(site.peers([NodeId(1), node])).join(id != 1)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_without_the_agreed_time_does_not_start_beside_a_copy_that_has_it() {
    let site = Site::new();
    let node = program::<Versioned<0, true>>(&site, 1).start().await.unwrap();
    node.create(SHARD, 1).await.unwrap();
    node.shard(SHARD).submit(0).await.unwrap();
    node.shutdown().await.unwrap();
    assert_matches!(program::<Versioned<0>>(&site, 1).start().await, Err(StartError::StateMachine(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_onto_an_older_program_says_why_it_waits_at_each_node() {
    let site = Site::new();
    let (one, two, timeout) = (NodeId(1), NodeId(2), Duration::from_secs(2));
    let newer = program::<Versioned<1>>(&site, 1).timeout(timeout).start().await.unwrap();
    let older = program::<Versioned<0>>(&site, 2).timeout(timeout).start().await.unwrap();
    for shard in [SHARD, ShardId(8)] {
        eventually("the shard is created", async || newer.create(shard, 1).await).await;
        eventually("the shard requires version 1", async || newer.shard(shard).submit(1).await).await;
    }
    eventually("the older node is added", async || newer.add_node(two, &site.address(two).to_string()).await).await;

    let is_explained = |outcome| {
        let cause = "to node 2, which has version 0 of the application, but the cluster requires version 1";
        matches!(outcome, Err(ReplicaError::OutcomeUnknown(why)) if why.contains(cause))
    };
    eventually("a balance says why it waits", async || is_explained(newer.balance().await)).await;
    eventually("a move says why it waits", async || is_explained(newer.move_copy(SHARD, one, two).await)).await;
    eventually("a drain says why it waits", async || is_explained(newer.drain(one).await)).await;
    eventually("a drain at the older node says why it waits", async || is_explained(older.drain(one).await)).await;

    let is_older_program = |trouble: &Trouble| *trouble == Trouble::OlderProgram { node: two };
    reports(&newer, is_older_program).await;
    reports(&older, is_older_program).await;

    older.shutdown().await.unwrap();
    let upgraded = program::<Versioned<1>>(&site, 2).start().await.unwrap();
    eventually("the copies move", async || upgraded.drain(one).await).await;
    reports_only(&newer, &[]).await;
    upgraded.shutdown().await.unwrap();
    newer.shutdown().await.unwrap();
}
