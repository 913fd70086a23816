//! Data directories that are not what the node takes them for.

use std::fs;
use std::path::Path;

use raft_node_runtime::layout::{MEMBER, MEMBER_UNFINISHED};

use crate::tests::*;

/// The files in `dir`, with their contents. Not the record for a repair, which a stopped node may still be writing.
fn files(dir: &Path) -> BTreeSet<(PathBuf, Vec<u8>)> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| !path.ends_with(MEMBER) && !path.ends_with(MEMBER_UNFINISHED));
    paths
        .flat_map(|path| if path.is_dir() { files(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_and_a_replica_refuse_the_directory_of_the_other() {
    let id = NodeId(1);
    let (mut shards, mut replicas) = (start(1).await, TestCluster::<Counter>::start(1).await.unwrap());
    shards.crash(id).await.unwrap();
    replicas.crash(id).await.unwrap();
    let (of_shards, of_replica) = (shards.data_dir(id), replicas.data_dir(id));
    let before = (files(&of_shards), files(&of_replica));

    let any_port = "127.0.0.1:0".parse().unwrap();
    let mistaken_shards = || builder().tls(Site::new().node_tls(id)).data_dir(&of_replica).join(true).listen(any_port);
    let mistaken_replica = || {
        Replica::builder(Counter::default())
            .tls(Site::new().node_tls(id))
            .data_dir(&of_shards)
            .join(true)
            .listen(any_port)
    };
    for (error, why) in [
        (mistaken_shards().start().await.err(), "is that of a `Replica`"),
        (mistaken_shards().survivor_async().await.err(), "is that of a `Replica`"),
        (mistaken_replica().start().await.err(), "is that of `Shards`"),
        (mistaken_replica().survivor_async().await.err(), "is that of `Shards`"),
    ] {
        assert_matches!(error, Some(error) if error.to_string().contains(why));
    }
    assert!(before == (files(&of_shards), files(&of_replica)), "the contents differ");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_from_before_the_founding_does_not_found_a_shard_again() {
    let mut cluster = start(2).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), ShardId(1), 1).await;
    let (reverted, dir) = (others[0], cluster.data_dir(others[0]));
    cluster.crash(reverted).await.unwrap();
    let image = files(&dir);
    // `create` passes over a node whose map is not confirmed yet.
    cluster.restart(reverted).await.unwrap().placement().await.unwrap();
    let other = node(&cluster, holders[0]);
    assert_eq!(create(&other, SHARD, 1).await.0, [reverted]);
    assert_eq!(other.shard(SHARD).submit(5).await, Ok(5));

    // The other node knows the shard, and its log is the longer one. So it leads the home group.
    cluster.crash(reverted).await.unwrap();
    cluster.crash(other.id()).await.unwrap();
    fs::remove_dir_all(&dir).unwrap();
    for (path, bytes) in image {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    cluster.restart(other.id()).await.unwrap();
    let reverted = cluster.restart(reverted).await.unwrap();
    reports(&reverted, |trouble| matches!(trouble, Trouble::Failed(_))).await;
    assert!(reverted.local(SHARD).is_none());
    reverted.delete(SHARD).await.unwrap();
    eventually("the copy is deleted", async || reverted.local_shards().is_empty()).await;
}
