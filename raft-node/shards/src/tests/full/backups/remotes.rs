//! A `Remote` that keeps running while its cluster is replaced.

use futures_util::future::join_all;
use raft_node_replica::{Remote, RemoteOptions};

use crate::tests::*;

/// Starts a cluster with these `ids`, in new directories below `name`. Each cluster of a site has the same addresses.
async fn start_pair(site: &Site, name: &str, ids: [u64; 2]) -> Vec<Shards<Counter>> {
    let ids = ids.map(NodeId);
    let start = async |id: NodeId| {
        let builder = builder().keep_changes(1 << 20).tls(site.node_tls(id));
        let dir = site.dir().join(name).join(id.to_string());
        builder.data_dir(dir).peers(ids.into_iter().zip(addresses(site))).start().await.unwrap()
    };
    let nodes = join_all(ids.map(start)).await;
    map_has_nodes(&nodes[0], 2).await;
    nodes
}

fn addresses(site: &Site) -> [String; 2] {
    [1, 2].map(|id| site.address(NodeId(id)).to_string())
}

async fn connect(site: &Site, timeout: Duration) -> Remote<u64, u64, (), u64> {
    let connect = async || {
        Remote::connect_with(&addresses(site), site.client_tls("web"), RemoteOptions::default().timeout(timeout)).await
    };
    eventually("the remote connects", connect).await.shard(SHARD)
}

async fn stop(nodes: Vec<Shards<Counter>>) {
    for stopped in join_all(nodes.iter().map(Shards::shutdown)).await {
        stopped.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_remote_follows_each_restore() {
    let site = Site::new();
    let backup = site.dir().join("backup");
    let mut nodes = start_pair(&site, "original", [1, 2]).await;
    nodes[0].create(SHARD, 1).await.unwrap();
    let remote = connect(&site, TIMEOUT).await;
    assert_eq!(remote.submit(5).await, Ok(5));
    nodes[0].back_up(&backup).await.unwrap();

    for (name, ids) in [("same ids", [1, 2]), ("other ids", [3, 4])] {
        // The backup lacks this command.
        let (lost, _) = remote.submit_with_index(100).await.unwrap();
        let mut changes = remote.changes_after(lost);
        stop(nodes).await;
        nodes = start_pair(&site, name, ids).await;
        nodes[1].restore(&backup).await.unwrap();

        assert_eq!(remote.query(()).await, Ok(5), "{name}");
        assert_matches!(changes.next().await, Err(ReplicaError::Missed { .. }));
        assert_eq!(remote.submit(1).await, Ok(6));
        assert_eq!(changes.next().await.unwrap().reply, Some(6));
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_remote_does_not_follow_a_cluster_that_was_begun_empty() {
    let site = Site::new();
    let nodes = start_pair(&site, "original", [1, 2]).await;
    nodes[0].create(SHARD, 1).await.unwrap();
    let remote = connect(&site, Duration::from_secs(2)).await;
    // The client learns the id of its cluster beside its first calls.
    for _ in 0..10 {
        eventually("the remote gets an answer", async || remote.query(()).await).await;
        sleep(Duration::from_millis(20)).await;
    }
    stop(nodes).await;

    let nodes = start_pair(&site, "empty", [1, 2]).await;
    nodes[0].create(SHARD, 1).await.unwrap();
    let names_the_cause = async || match remote.query(()).await {
        Err(ReplicaError::Unavailable(why)) => why.contains("separate cluster"),
        other => panic!("{other:?}"),
    };
    eventually("the error names the cause", names_the_cause).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_waits_for_a_shard_that_is_yet_to_be_restored() {
    let cluster = start(2).await;
    let restore = Command::Restore { backup: 1, shards: [SHARD].into(), deleted: [].into() };
    node(&cluster, NodeId(1)).host.submit(restore).await.unwrap();
    let remote = cluster.remote_with("web", RemoteOptions::default().timeout(Duration::from_secs(2))).await.unwrap();
    assert_matches!(remote.shard(SHARD).submit(1).await, Err(ReplicaError::Unavailable(_)));
}
