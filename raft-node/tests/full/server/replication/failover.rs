//! Crashes of real processes under load: nothing acknowledged is lost, and every key behaves like a register.

use std::time::Duration;

use raft_core::sim::linearizability::Action;
use testkit::{Cluster, Load, Writes, eventually};

const WRITERS: usize = 4;

fn start_load(cluster: &Cluster, new_keys: bool) -> Load<Action> {
    let mut load = Load::new();
    for n in 0..WRITERS {
        load.write(cluster.client(), &format!("key-{n}"), Writes { may_fail: true, new_keys, ..Writes::default() });
    }
    load
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_killed_at_once_lose_nothing() {
    let mut cluster = Cluster::start(3).await;
    let mut load = start_load(&cluster, true);
    for _ in 0..3 {
        load.progress(200).await;
        cluster.kill_all();
        cluster.start_all().await;
    }
    load.verify(&cluster.client()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_paused_leader_serves_no_stale_read() {
    let mut cluster = Cluster::start(3).await;
    let mut load = start_load(&cluster, false);
    for _ in 0..3 {
        load.progress(5 * WRITERS).await;
        let leader = cluster.leader().await;
        cluster.pause(leader);
        eventually("another node leads", async || cluster.leader().await != leader).await;
        load.progress(50 * WRITERS).await;
        cluster.resume(leader);
        // For an instant the old leader still takes itself for the leader. These reads go to it alone.
        let alone = cluster.client_with(|config| {
            config.nodes.retain(|id, _| *id == leader);
            config.timeout = Duration::from_millis(500);
        });
        for n in 0..WRITERS {
            load.read(&alone, &format!("key-{n}")).await;
        }
    }
    load.verify(&cluster.client()).await;
}
