//! The number of shards.

use raft_node_replica::{Remote, RemoteOptions};
use raft_node_runtime::{Fatal, StartError};
use testkit::soon;

use crate::tests::*;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

/// A node that joins, unless it is among the `initial` members.
fn program(site: &Site, id: NodeId, initial: &[NodeId], count: Option<u32>) -> ShardsBuilder<Counter> {
    let builder = builder().keep_changes(1 << 20).tls(site.node_tls(id)).data_dir(site.data_dir(id));
    let builder = builder.peers(site.peers(initial.iter().copied().chain([id]))).join(!initial.contains(&id));
    count.into_iter().fold(builder, ShardsBuilder::shard_count)
}

async fn start_pair(site: &Site, counts: [Option<u32>; 2]) -> [Shards<Counter>; 2] {
    let start = async |id, count| Box::pin(program(site, id, &[ONE, TWO], count).start()).await.unwrap();
    tokio::join!(start(ONE, counts[0]), start(TWO, counts[1])).into()
}

async fn stored(node: &Shards<Counter>) -> Option<u32> {
    node.placement().await.unwrap().shard_count
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_number_keeps_other_programs_and_ids_out() {
    let site = Site::new();
    for count in [0, 10_001] {
        assert_matches!(program(&site, ONE, &[ONE], Some(count)).start().await, Err(StartError::Setting(_)));
    }
    let first = program(&site, ONE, &[ONE], Some(2)).start().await.unwrap();
    first.create(ShardId(1), 1).await.unwrap();
    assert_eq!(stored(&first).await, Some(2));
    assert_refused(first.create(ShardId(2), 1).await, "outside `shard_count(2)`");

    let address = site.address(TWO).to_string();
    for count in [Some(3), None] {
        let other = program(&site, TWO, &[ONE], count).start().await.unwrap();
        assert_refused(first.add_node(TWO, &address).await, "does not set `shard_count(2)`");
        other.shutdown().await.unwrap();
    }
    let second = program(&site, TWO, &[ONE], Some(2)).start().await.unwrap();
    first.add_node(TWO, &address).await.unwrap();
    assert_eq!(second.shard(ShardId(1)).submit(5).await, Ok(5));
    second.shutdown().await.unwrap();
    for count in [Some(3), None] {
        assert_matches!(program(&site, TWO, &[ONE], count).start().await, Err(StartError::StateMachine(_)));
    }

    // Without its file the node learns the number from the log. A call must not slip through before that.
    std::fs::remove_file(site.data_dir(TWO).join("replica")).unwrap();
    if let Ok(wrong) = program(&site, TWO, &[ONE], Some(3)).start().await {
        assert_eq!(wrong.shard(ShardId(1)).submit(100).await, Err(ReplicaError::Stopped));
        assert_matches!(*soon("the node stops", wrong.stopped()).await.unwrap_err(), Fatal::StateMachine(_));
    }
    assert_eq!(first.shard(ShardId(1)).query(()).await, Ok(5));
    first.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn initial_members_with_different_numbers_store_none_and_create_no_shard() {
    let site = Site::new();
    let impatient = program(&site, ONE, &[ONE, TWO], Some(2)).timeout(Duration::from_secs(1));
    let (first, second) = tokio::join!(impatient.start(), program(&site, TWO, &[ONE, TWO], Some(3)).start());
    let (first, second) = (first.unwrap(), second.unwrap());
    eventually("the error names the other node", async || {
        let error = first.create(ShardId(0), 1).await.unwrap_err();
        matches!(&error, ReplicaError::Unavailable(why) if why.contains("node 2 sets 3")).ok_or(error)
    })
    .await;
    assert_eq!(stored(&second).await, None);

    second.shutdown().await.unwrap();
    let second = program(&site, TWO, &[ONE, TWO], Some(2)).start().await.unwrap();
    eventually("the number is stored without a call", async || stored(&second).await == Some(2)).await;
    assert!(second.placement().await.unwrap().shards.is_empty());
    for node in [first, second] {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_adopts_only_the_number_that_it_has() {
    let site = Site::new();
    let start = async |id, count| program(&site, id, &[ONE, TWO], count).start().await.unwrap();
    let [first, second] = start_pair(&site, [None, None]).await;
    for shard in [0, 1].map(ShardId) {
        first.create(shard, 1).await.unwrap();
    }
    second.shutdown().await.unwrap();
    for count in [1, 4] {
        let wrong = start(TWO, Some(count)).await;
        assert_eq!(wrong.shard(ShardId(0)).submit(100).await, Err(ReplicaError::Stopped));
        let failure = soon("the node stops", wrong.stopped()).await.unwrap_err();
        assert!(failure.to_string().contains(&format!("`shard_count({count})`")), "{failure}");
    }

    // Until the last node sets the number, the cluster serves, and a node may go back.
    for (count, sum) in [(Some(2), 1), (None, 2), (Some(2), 3)] {
        let second = start(TWO, count).await;
        second.create(ShardId(0), 1).await.unwrap();
        assert_eq!(second.shard(ShardId(0)).submit(1).await, Ok(sum));
        assert_eq!(stored(&second).await, None);
        assert_eq!(first.host.home.events().borrow().required_version, 0);
        second.shutdown().await.unwrap();
    }
    first.shutdown().await.unwrap();
    let nodes = start_pair(&site, [Some(2), Some(2)]).await;
    eventually("the number is stored", async || stored(&nodes[0]).await == Some(2)).await;
    assert_eq!(nodes[1].shard(ShardId(0)).query(()).await, Ok(3));
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

async fn connect(site: &Site, count: Option<u32>) -> Result<Remote<u64, u64, (), u64>, ReplicaError> {
    let options = count.into_iter().fold(RemoteOptions::default().timeout(TIMEOUT), RemoteOptions::shard_count);
    Remote::connect_with([site.address(ONE).to_string()], site.client_tls("web"), options).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_another_number_is_refused_whenever_it_has_connected() {
    let site = Site::new();
    let shard = ShardId(0);
    let node = program(&site, ONE, &[ONE], None).start().await.unwrap();
    node.create(shard, 1).await.unwrap();
    let wrong = connect(&site, Some(2)).await.unwrap().shard(shard);
    let right = connect(&site, Some(1)).await.unwrap().shard(shard);
    let plain = connect(&site, None).await.unwrap().shard(shard);
    assert_eq!(plain.shard_count().await, Ok(None));
    assert_refused(right.query(()).await, "node 1 sets none");

    node.shutdown().await.unwrap();
    let node = program(&site, ONE, &[ONE], Some(1)).start().await.unwrap();
    eventually("a client learns the number", async || plain.shard_count().await == Ok(Some(1))).await;
    let cause = "sets `shard_count(2)`, but node 1 sets 1";
    assert_refused(wrong.submit(100).await, cause);
    assert_refused(wrong.query(()).await, cause);
    assert_refused(wrong.query_stale(()).await, cause);
    assert_refused(wrong.changes().await.map(drop), cause);
    assert_refused(connect(&site, Some(2)).await, "the cluster has 1 shards");
    assert_refused(connect(&site, Some(0)).await, "at least 1");

    let mut changes = right.changes().await.unwrap();
    assert_eq!(right.submit(5).await, Ok(5));
    assert_eq!(changes.next().await.unwrap().reply, Some(5));
    assert_eq!(plain.submit(1).await, Ok(6));
    assert_eq!(right.query(()).await, Ok(6));
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_restored_only_under_its_number() {
    let site = Site::new();
    let start = async |name: &str, count| {
        program(&site, ONE, &[ONE], count).data_dir(site.dir().join(name)).start().await.unwrap()
    };
    let [plain, counted, local] = ["plain", "counted", "local"].map(|name| site.dir().join(name));
    let node = start("original", None).await;
    for shard in [0, 1].map(ShardId) {
        node.create(shard, 1).await.unwrap();
    }
    node.shard(ShardId(1)).submit(5).await.unwrap();
    node.back_up(&plain).await.unwrap();
    node.shutdown().await.unwrap();
    let node = start("original", Some(2)).await;
    eventually("the number is stored", async || stored(&node).await == Some(2)).await;
    node.back_up(&counted).await.unwrap();
    node.back_up_local_copies(&local, [ShardId(0)]).await.unwrap();
    node.shutdown().await.unwrap();

    for (name, count, cause) in [("fewer", Some(1), "outside"), ("more", Some(3), "missing"), ("none", None, "")] {
        let node = start(name, count).await;
        for backup in [&counted, &local] {
            assert_refused(node.restore(backup).await, "a cluster with 2 shards");
            assert_refused(node.restore_shard(backup, ShardId(0), 1).await, "a cluster with 2 shards");
        }
        if count.is_some() {
            assert_refused(node.restore(&plain).await, cause);
        }
        let map = node.host.newest_map().await.unwrap();
        assert!(map.restore.is_none() && map.shards.len() == 0, "{name}");
        node.shutdown().await.unwrap();
    }
    for (name, backup) in [("from format 1", plain), ("from format 2", counted)] {
        let node = start(name, Some(2)).await;
        node.restore(backup).await.unwrap();
        assert_eq!((stored(&node).await, node.shard(ShardId(1)).query(()).await), (Some(2), Ok(5)));
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_shard_is_not_restored_before_the_number_is_stored() {
    let site = Site::new();
    let backup = site.dir().join("backup");
    let original = program(&site, ONE, &[ONE], Some(2)).data_dir(site.dir().join("original"));
    let original = Box::pin(original.start()).await.unwrap();
    original.create(ShardId(0), 1).await.unwrap();
    original.back_up(&backup).await.unwrap();
    original.shutdown().await.unwrap();

    let first = program(&site, ONE, &[ONE, TWO], Some(2)).timeout(Duration::from_secs(5));
    let second = program(&site, TWO, &[ONE, TWO], None);
    let (first, second) = tokio::try_join!(Box::pin(first.start()), Box::pin(second.start())).unwrap();
    second.placement().await.unwrap();
    assert_matches!(first.restore_shard(&backup, ShardId(0), 1).await, Err(ReplicaError::Unavailable(_)));
    assert_eq!(second.placement().await.unwrap().shards.len(), 0);
    for node in [first, second] {
        node.shutdown().await.unwrap();
    }
}
