//! A node is away, and misses writes in many groups: those of a node keep to one memory limit and one catch-up rate.

use std::time::{Duration, Instant};

use raft_core::GroupId;
use testkit::eventually;
use testkit::nodes::{IDS, Nodes, ONE, THREE, TWO, bootstrapped_by, catches_up, command};

const GROUPS: u64 = 16;
/// Commands that are missed in each group, and the bytes of each.
const MISSED: u64 = 16;
const SIZE: usize = 4096;
/// Memory for the entries of all groups: a quarter of what is missed.
const CACHED: usize = 256 << 10;
/// Bytes a second for catching up: what is missed takes two seconds.
const RATE: usize = 512 << 10;

#[tokio::test]
async fn groups_keep_to_one_memory_limit_while_a_node_is_away_and_to_one_rate_when_it_is_back() {
    let nodes = Nodes::in_memory([]);
    for id in IDS {
        nodes.start_node_from(id, nodes.node_builder(id).max_cached_bytes(CACHED)).await;
    }
    let options = || {
        bootstrapped_by(IDS).tune(|config| {
            // Throttling begins at a quarter of this, which no single group lacks.
            config.max_cached_bytes = 512 << 10;
            config.catch_up_bytes_per_second = RATE;
        })
    };
    let mut groups = Vec::new();
    for id in 1..=GROUPS {
        groups.push(nodes.open_everywhere(GroupId(id), options).await);
    }
    for group in &groups {
        group.lead(ONE).await;
        group.write(0).await;
    }

    let cached = async |id| nodes.node(id).cached_bytes().await.expect("it runs");
    nodes.network().isolate(THREE);
    for group in &groups {
        for number in 1..=MISSED {
            group.without(THREE).propose(command(number).repeat(SIZE / 8)).await;
        }
    }
    for id in [ONE, TWO] {
        let bytes = cached(id).await;
        assert!((CACHED / 2..=CACHED * 2).contains(&bytes), "node {id} has {bytes} bytes");
    }
    // Followers get a multiple of what was committed lately.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let begin = Instant::now();
    nodes.network().heal_all();
    for group in &groups {
        catches_up(&group[2], 0..=MISSED).await;
    }
    // A slow machine only makes it longer. After an election there would be two leaders, which may take a while to divide the rate.
    assert!(begin.elapsed() > Duration::from_millis(800), "all was sent in {:?}", begin.elapsed());
    for id in IDS {
        eventually("nothing is kept that all have", async || cached(id).await == 0).await;
    }
    nodes.stop_all().await;
}
