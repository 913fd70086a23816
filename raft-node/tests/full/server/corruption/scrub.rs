//! The scrub finds damage in files that nobody reads, and finds none in files that come and go.

use std::fs;
use std::path::Path;

use raft_core::NodeId;
use testkit::files::{flip_within, largest, noise};
use testkit::{Cluster, has_status, rounds};

use super::stops_for_good;

/// One node with this engine, that scrubs all the time.
async fn node(id: NodeId, more: &str) -> Cluster {
    let mut cluster = Cluster::prepare_founded_by(id.0..=id.0, id.0, &format!("scrub_pause_ms = 50\n{more}"));
    cluster.restart(id).await;
    cluster
}

async fn passes(cluster: &Cluster, id: NodeId) {
    let client = cluster.client();
    let before = client.status(id).await.unwrap().metrics["scrub.passes"];
    has_status(&client, id, "two passes", |status| {
        let counters = &status.metrics;
        counters["scrub.passes"] >= before + 2 && counters["scrub.finished"] > 0 && counters["scrub.bytes"] > 0
    })
    .await;
}

#[tokio::test]
async fn damage_in_log_store_and_snapshot_is_found_without_a_request() {
    type Harm = fn(&Path, &[u8]);
    // Node 2 has a journal.
    let cases: [(u64, usize, &str, Harm); 6] = [
        (1, 3000, "is not what was written", |data, value| flip_within(&data.join("log"), ".log", value)),
        (2, 3000, "fails its checksum", |data, value| flip_within(&data.join("log"), ".journal", value)),
        (1, 3000, "Corruption", |data, value| flip_within(&data.join("kv"), ".sst", value)),
        (1, 9000, "Corruption", |data, value| flip_within(&data.join("kv"), ".blob", value)),
        (1, 3000, "missing", |data, _| fs::remove_file(largest(&data.join("kv"), "MANIFEST")).unwrap()),
        (1, 3000, "not a whole snapshot", |data, value| flip_within(&data.join("snapshots"), "snapshot-", value)),
    ];
    for (id, length, cause, harm) in cases {
        let (id, value) = (NodeId(id), noise(length));
        let mut cluster = node(id, "").await;
        // In the middle: RocksDB has the first and the last block of a new file in its cache.
        let client = cluster.client();
        for key in 0..9 {
            client.put(&[key], &if key == 4 { value.clone() } else { noise(3000) }).await.unwrap();
        }
        client.snapshot(id, std::time::Duration::from_secs(30)).await.unwrap();
        passes(&cluster, id).await;
        harm(&cluster.file(id, "data"), &value[100..]);
        stops_for_good(&mut cluster, id, cause);
    }
}

#[tokio::test]
async fn files_that_come_and_go_are_no_damage() {
    let busy = "write_buffer_bytes = \"1MiB\"\nscrub_bytes_per_second = \"50MB\"\n[snapshot]\nkeep_entries = 20\n";
    for id in [1, 2].map(NodeId) {
        let cluster = node(id, busy).await;
        let client = cluster.client();
        for round in 0..rounds(100, 3000) {
            client.put(&[(round % 30) as u8], &noise(100_000)).await.unwrap();
            if round % 10 == 0 {
                client.snapshot(id, std::time::Duration::from_secs(30)).await.unwrap();
            }
        }
        passes(&cluster, id).await;
    }
}
