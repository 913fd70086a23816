//! Nodes of `Shards` whose programs have different versions.

use std::assert_matches;
use std::time::Duration;

use raft_node::{App, NodeId, ReplicaError, ShardId, Shards, ShardsBuilder, StartError, Trouble};
use serde::{Deserialize, Serialize};

use crate::shards_commands::{Site, until};

const SHARD: ShardId = ShardId(7);

/// Each command is the version that it needs.
#[derive(Default, Serialize, Deserialize)]
struct Program<const VERSION: u32, const USES_TIME: bool = false>(u32);

impl<const VERSION: u32, const USES_TIME: bool> App for Program<VERSION, USES_TIME> {
    type Command = u32;
    type Reply = ();
    const VERSION: u32 = VERSION;
    const USES_TIME: bool = USES_TIME;

    fn apply(&mut self, version: u32) {
        self.0 = version;
    }

    fn needs(version: &u32) -> u32 {
        *version
    }
}

fn program<A: App + Default>() -> ShardsBuilder<A> {
    Shards::builder(|_| A::default())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_program_starts_only_until_a_copy_requires_the_newer_one() {
    let site = Site::new(1, 1);
    let newer = async || site.start(program::<Program<2>>().metrics("127.0.0.1:0".parse().unwrap()), 1).await.unwrap();
    let node = newer().await;
    for shard in [ShardId(1), SHARD] {
        node.create(shard, 1).await.unwrap();
        node.shard(shard).submit(1).await.unwrap();
    }
    node.shutdown().await.unwrap();
    site.start(program::<Program<1>>(), 1).await.unwrap().shutdown().await.unwrap();

    let node = newer().await;
    let versions = async || {
        let (_, status) = site.json("status").await;
        ["app.version", "app.required_version"].map(|name| status["nodes"][0]["metrics"][name].as_u64())
    };
    assert_eq!(versions().await, [Some(2), Some(1)]);
    node.shard(SHARD).submit(2).await.unwrap();
    until(async || versions().await == [Some(2), Some(2)]).await;
    let metrics = crate::replica_operations::get(node.metrics_address().unwrap(), "/metrics").await;
    assert!(metrics.contains("\nraft_app_version 2\n") && metrics.contains("\nraft_app_required_version 2\n"));
    node.shutdown().await.unwrap();

    assert_matches!(site.start(program::<Program<1>>(), 1).await, Err(StartError::StateMachine(_)));
    newer().await.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_without_the_agreed_time_does_not_start_beside_a_copy_that_has_it() {
    let site = Site::new(1, 1);
    let node = site.start(program::<Program<0, true>>(), 1).await.unwrap();
    node.create(SHARD, 1).await.unwrap();
    node.shard(SHARD).submit(0).await.unwrap();
    node.shutdown().await.unwrap();
    assert_matches!(site.start(program::<Program<0>>(), 1).await, Err(StartError::StateMachine(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_onto_an_older_program_says_why_it_waits_at_each_node() {
    let site = Site::new(1, 2);
    let (one, two, timeout) = (NodeId(1), NodeId(2), Duration::from_secs(2));
    let newer = site.start(program::<Program<1>>().timeout(timeout), 1).await.unwrap();
    let older = site.start(program::<Program<0>>().timeout(timeout), 2).await.unwrap();
    for shard in [SHARD, ShardId(8)] {
        until(async || newer.create(shard, 1).await.is_ok() && newer.shard(shard).submit(1).await.is_ok()).await;
    }
    until(async || newer.add_node(two, &site.address(2)).await.is_ok()).await;

    let is_explained = |outcome| {
        let cause = "to node 2, which has version 0 of the application, but the cluster requires version 1";
        matches!(outcome, Err(ReplicaError::OutcomeUnknown(why)) if why.contains(cause))
    };
    until(async || is_explained(newer.balance().await)).await;
    until(async || is_explained(newer.move_copy(SHARD, one, two).await)).await;
    until(async || is_explained(newer.drain(one).await)).await;
    until(async || is_explained(older.drain(one).await)).await;

    let trouble = (SHARD, Trouble::OlderProgram { node: two });
    until(async || newer.troubles().contains(&trouble) && older.troubles().contains(&trouble)).await;

    older.shutdown().await.unwrap();
    let upgraded = site.start(program::<Program<1>>(), 2).await.unwrap();
    until(async || upgraded.drain(one).await.is_ok()).await;
    until(async || newer.troubles().is_empty()).await;
    upgraded.shutdown().await.unwrap();
    newer.shutdown().await.unwrap();
}
