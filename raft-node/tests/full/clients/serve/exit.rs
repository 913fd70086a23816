//! What ends a node, what does not, and what is left of its data.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use raft_core::NodeId;
use raft_node::Consistency;
use testkit::{Cluster, eventually};
use tokio::task::JoinSet;

#[tokio::test]
async fn a_signal_ends_a_node_in_order_a_second_one_at_once_and_its_data_survives() {
    let mut cluster = Cluster::start(1).await;
    let node = NodeId(1);
    cluster.client().put(b"k", b"1").await.expect("written");
    assert!(cluster.terminate(node).success());
    cluster.restart(node).await;
    assert_eq!(cluster.run("get k").parts(), (0, "1", ""));

    cluster.client().put(b"k", b"2").await.expect("written");
    assert_eq!(cluster.insist(node).signal(), Some(9));
    assert!(cluster.log(node).contains("ending at once"));
    cluster.restart(node).await;
    assert_eq!(cluster.run("get k").parts(), (0, "2", ""));
}

/// A node goes on when the process that reads its log has ended.
#[tokio::test]
async fn a_node_outlives_the_reader_of_its_log() {
    let mut cluster = Cluster::prepare(1, "");
    cluster.spawn_with_broken_log(NodeId(1));
    cluster.leader().await;
    cluster.client().put(b"k", b"v").await.expect("written");
    assert!(cluster.terminate(NodeId(1)).success());
}

/// A node goes on when the reader of its log hangs, such as a pager that was stopped.
#[tokio::test]
async fn a_node_does_not_wait_for_the_reader_of_its_log() {
    let mut cluster = Cluster::prepare(1, "");
    let _reader = cluster.spawn_with_log_that_is_not_read(NodeId(1));
    cluster.leader().await;
    let client = cluster.client();
    // Each write is logged with more bytes than its value has.
    for _ in 0..200 {
        client.put(b"k", &[7; 1000]).await.expect("written");
    }
    assert!(cluster.terminate(NodeId(1)).success());
}

/// All nodes are killed while their stores write to disk. The values are so large that this happens every few dozen
/// writes.
#[tokio::test]
async fn stores_that_were_killed_while_writing_are_the_same_everywhere() {
    let mut cluster = Cluster::start(3).await;
    let mut written: BTreeMap<Vec<u8>, u64> = BTreeMap::new();
    for round in 0..3_u64 {
        let mut writers = JoinSet::new();
        for n in 0..8_u64 {
            let client = cluster.client_with(|config| config.timeout = Duration::from_secs(2));
            writers.spawn(async move {
                let mut done = BTreeMap::new();
                for i in 0..40 {
                    let key = format!("key-{n}-{}", i % 7).into_bytes();
                    let value = vec![(round * 40 + i) as u8; 200_000 + (i as usize * 997)];
                    match client.put(&key, &value).await {
                        Ok(revision) => drop(done.insert(key, revision)),
                        Err(_) => break,
                    }
                }
                done
            });
        }
        tokio::time::sleep(Duration::from_millis(700 + round * 150)).await;
        cluster.kill_all();
        for done in writers.join_all().await {
            for (key, revision) in done {
                let newest = written.entry(key).or_default();
                *newest = revision.max(*newest);
            }
        }
        for id in cluster.ids() {
            cluster.restart(id).await;
        }
        cluster.leader().await;
    }
    let mut states = Vec::new();
    let fence = cluster.client().put(b"fence", b"").await.expect("written");
    for id in cluster.ids() {
        let client = cluster.client_of(id);
        let revision = async || client.get(b"fence", Consistency::Stale).await.expect("read").map(|it| it.revision);
        eventually("the node has applied the fence", async || revision().await >= Some(fence)).await;
        let mut state = BTreeMap::new();
        for key in written.keys() {
            let found = client.get(key, Consistency::Stale).await.expect("read").expect("acknowledged");
            assert!(found.revision >= written[key], "node {id} lost a write");
            state.insert(key.clone(), (found.revision, found.value));
        }
        states.push(state);
    }
    assert!(states.windows(2).all(|pair| pair[0] == pair[1]), "the stores differ");
}
