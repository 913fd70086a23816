//! Snapshots with real processes: the log stays small, and a node that was away for too long gets a snapshot.

use std::ops::Range;
use std::path::Path;

use raft_core::NodeId;
use raft_node::Consistency;
use raft_node::client::Client;
use testkit::files::noise;
use testkit::{Cluster, Load, TIMEOUT, Writes, catches_up, eventually};
use tokio::task::JoinSet;

/// Settings with which the log is compacted after this many bytes, and little of it is kept.
fn often(bytes: u64) -> String {
    format!("[snapshot]\nbytes = {bytes}\nkeep_entries = 50\nkeep_bytes = {}\nlag_bytes = 0\n", bytes / 4)
}

async fn metric(client: &Client, id: NodeId, name: &str) -> u64 {
    client.status(id).await.ok().and_then(|status| status.metrics.get(name).copied()).unwrap_or(0)
}

fn size_of(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).map_or_default(|files| files.flatten().collect::<Vec<_>>());
    files.iter().filter_map(|file| file.metadata().ok()).map(|data| data.len()).sum()
}

/// Writes values of 16 KiB to the keys `fill-0` and so on, so that snapshots have a certain size.
async fn fill(cluster: &Cluster, keys: u64) {
    const AT_ONCE: u64 = 8;
    let mut writers = JoinSet::new();
    for first in 0..AT_ONCE {
        let client = cluster.client();
        let value: Vec<u8> = (0..16u32 << 10).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        writers.spawn(async move {
            for n in (first..keys).step_by(AT_ONCE as usize) {
                client.put(format!("fill-{n}").as_bytes(), &value).await.expect("written");
            }
        });
    }
    writers.join_all().await;
}

/// Writes random values of 16 KiB, which cannot be compressed. Returns the last one.
async fn put_noise(client: &Client, keys: Range<u32>) -> Vec<u8> {
    let mut value = Vec::new();
    for n in keys {
        value = noise(16 << 10);
        client.put(&n.to_be_bytes(), &value).await.expect("written");
    }
    value
}

/// The log is kept for a follower that was away for a short time.
///
/// To make, send and restore a snapshot would take longer than to send the entries that the follower lacks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_away_gets_what_it_lacks_from_the_log_although_that_was_to_be_compacted() {
    let kept = "[snapshot]\nbytes = 262144\nkeep_entries = 50\nkeep_bytes = 65536\n";
    let mut cluster = Cluster::start_with(3, kept).await;
    let client = cluster.client();
    let leader = cluster.leader().await;
    let away = cluster.others(leader)[0];
    cluster.kill(away);
    let last = client.status(leader).await.expect("it leads").last_index;
    let value = put_noise(&client, 0..200).await;
    eventually("it was to be compacted", async || cluster.log(leader).contains("the log is kept for a follower")).await;
    assert!(metric(&client, leader, "log.start").await <= last, "it has what the other node lacks");

    cluster.restart(away).await;
    catches_up(&client, away).await;
    let found = cluster.client_of(away).get(&199_u32.to_be_bytes(), Consistency::Stale).await.expect("it answers");
    assert!(found.is_some_and(|found| found.value[..] == value), "the last one");
    assert_eq!(metric(&client, away, "snapshot.restored").await, 0, "no snapshot was needed");
    eventually("then the log is compacted", async || metric(&client, leader, "log.start").await > last).await;
}

/// The log is kept for an absent follower even if leadership moves, for example in a rolling restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_away_gets_what_it_lacks_from_the_next_leader_too() {
    // With a long election timeout, leadership moves only on request.
    let kept =
        "[raft]\nelection_timeout_ms = 3000\n[snapshot]\nbytes = 262144\nkeep_entries = 50\nkeep_bytes = 65536\n";
    let mut cluster = Cluster::start_with(3, kept).await;
    let client = cluster.client_with(|config| config.timeout = TIMEOUT);
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    let (away, next) = (others[0], others[1]);
    cluster.kill(away);
    let last = client.status(leader).await.expect("it leads").last_index;
    put_noise(&client, 0..100).await;
    cluster.lead(&client, next).await;
    put_noise(&client, 100..200).await;
    for id in [leader, next] {
        eventually("it was to be compacted", async || cluster.log(id).contains("the log is kept for a follower")).await;
        assert!(metric(&client, id, "log.start").await <= last, "node {id} has what the other lacks");
    }
    // A node that restarts has not yet heard that the follower needs the log, and its log is due for compaction at
    // once.
    cluster.kill(leader);
    cluster.restart(leader).await;
    cluster.lead(&client, leader).await;
    assert!(metric(&client, leader, "log.start").await <= last, "it still has what the other lacks");
    cluster.restart(away).await;
    catches_up(&client, away).await;
    assert_eq!(metric(&client, away, "snapshot.restored").await, 0, "no snapshot was needed");
}

/// Kills a follower, and writes until the entries that it lacks are compacted. Returns the leader and the follower.
async fn leave_behind(cluster: &mut Cluster, client: &Client) -> (NodeId, NodeId) {
    let leader = cluster.leader().await;
    let away = cluster.others(leader)[0];
    cluster.kill(away);
    let last = client.status(leader).await.expect("it leads").last_index;
    fill(cluster, 160).await;
    eventually("the log is compacted", async || metric(client, leader, "log.start").await > last).await;
    // A busy machine may have caused an election meanwhile.
    (cluster.leader().await, away)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_arrives_though_either_end_is_killed_in_the_middle() {
    // The snapshot is sent slowly, so that nodes can be killed while it is in flight.
    let mut cluster = Cluster::start_with(3, &(often(256 << 10) + "max_bytes_per_second = 1000000\n")).await;
    let client = cluster.client();
    let (leader, away) = leave_behind(&mut cluster, &client).await;
    let arrived = cluster.file(away, "data").join("snapshots");

    // The receiver is killed twice, each time after something more has arrived: it goes on where it was.
    let mut before = 0;
    for _ in 0..2 {
        cluster.spawn(away);
        eventually("a part of a snapshot arrives", async || size_of(&arrived) > before).await;
        // More of it arrives until the node is killed.
        cluster.kill(away);
        before = size_of(&arrived);
    }
    assert!(before < 160 << 14, "only a part: {before}");
    cluster.spawn(away);
    let progress = |id: NodeId| format!("snapshot.to.{id}.bytes");
    eventually("the leader's status shows how far it is", async || {
        metric(&client, leader, &progress(away)).await >= before
    })
    .await;
    eventually("it arrives for the third time", async || arrivals(&cluster.log(away)).len() >= 3).await;
    let offsets = arrivals(&cluster.log(away));
    assert!(offsets[0] == 0 && offsets.is_sorted_by(|a, b| a < b), "begun anew: {offsets:?}");

    // The sender is killed, too. The next one sends its own snapshot, from the beginning.
    cluster.kill(leader);
    cluster.restart(leader).await;
    cluster.leader().await;
    catches_up(&client, away).await;
    client.put(b"after", b"all").await.expect("written");
    catches_up(&client, away).await;
    for key in ["fill-0", "fill-159"] {
        let found = cluster.client_of(away).get(key.as_bytes(), Consistency::Stale).await.expect("it answers");
        assert_eq!(found.map(|found| found.value.len()), Some(16 << 10), "{key}");
    }
}

/// The file offsets at which transfers of a snapshot to a node began, from its log.
fn arrivals(log: &str) -> Vec<u64> {
    let lines = log.lines().filter(|line| line.contains("a snapshot arrives"));
    lines.filter_map(|line| line.split_once("offset=")?.1.split_whitespace().next()?.parse().ok()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_snapshot_is_enough_though_the_log_is_compacted_many_times_while_it_is_sent() {
    // The snapshot takes about three seconds to send. The log is compacted many times meanwhile.
    let mut cluster = Cluster::start_with(3, &(often(256 << 10) + "max_bytes_per_second = 1000000\n")).await;
    let client = cluster.client();
    let (leader, away) = leave_behind(&mut cluster, &client).await;

    let mut load = Load::new();
    for key in ["load-0", "load-1"] {
        load.write(cluster.client(), key, Writes { value_bytes: 4 << 10, ..Writes::default() });
    }
    cluster.restart(away).await;
    eventually("a snapshot is taken over", async || metric(&client, away, "snapshot.restored").await > 0).await;
    load.progress(300).await;
    catches_up(&client, away).await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(metric(&client, leader, "snapshot.sent").await, 1, "the log goes on where the snapshot ends");
    assert!(cluster.log(leader).contains("is_growing=true"), "it began while the snapshot was still being made");
    assert!(cluster.log(away).contains("was_staged=true"), "it was staged while it arrived");
    // Afterwards the log is compacted as usual.
    let caught_up = client.status(leader).await.expect("it leads").last_index;
    eventually("the log is compacted", async || metric(&client, leader, "log.start").await > caught_up).await;
    cluster.has_final_values(away, &load.verify(&client).await).await;
}
