//! A node is away, and misses writes in many groups: those of a node keep to one memory limit and one catch-up rate.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_core::{GroupId, NodeId};
use raft_net::memory::MemoryNetwork;
use raft_node::{Consistency, GroupOptions, Node};
use raft_storage::MemoryStorage;
use tokio::sync::mpsc;

use super::IDS;
use super::machine::Numbers;
use super::nodes::numbers;
use super::sleep::{eventually, lead, leader};

const GROUPS: u64 = 16;
/// Commands that are missed in each group, and the bytes of each.
const MISSED: u64 = 16;
const SIZE: usize = 4096;
/// Memory for the entries of all groups: a quarter of what is missed.
const CACHED: usize = 256 << 10;
/// Bytes a second for catching up: what is missed takes two seconds.
const RATE: usize = 512 << 10;
const AWAY: NodeId = NodeId(3);

fn groups() -> impl Iterator<Item = GroupId> {
    (1..=GROUPS).map(GroupId)
}

/// Three nodes, of which the first leads all groups.
async fn start(network: &MemoryNetwork) -> BTreeMap<NodeId, Node> {
    let mut nodes = BTreeMap::new();
    for id in IDS {
        let (inbound, inbox) = mpsc::channel(4096);
        let builder = Node::builder().identity(id, "groups").max_cached_bytes(CACHED);
        let node = builder.start_with(MemoryStorage::new(), network.endpoint(id, inbound), inbox).await;
        nodes.insert(id, node.expect("started"));
    }
    for group in groups() {
        for node in nodes.values() {
            let options = GroupOptions::new().founders(IDS).tune(|config| {
                // Throttling begins at a quarter of this, which no single group lacks.
                (config.max_cached_bytes, config.catch_up_bytes_per_second) = (512 << 10, RATE);
            });
            node.create_group(group, Numbers::default(), options).await.expect("opened");
        }
    }
    for group in groups() {
        lead(&nodes, group, IDS[0]).await;
    }
    nodes
}

/// Writes the number, in a command of [`SIZE`] bytes.
async fn write(nodes: &BTreeMap<NodeId, Node>, group: GroupId, number: u64) {
    let command = Numbers::command(number).repeat(SIZE / 8);
    // After a pause of the machine, the other node may lead.
    let propose = async || leader(nodes, &IDS[..2], group).await.propose(command.clone()).await.ok();
    eventually("it is written", propose).await;
}

#[tokio::test]
async fn groups_keep_to_one_memory_limit_while_a_node_is_away_and_to_one_rate_when_it_is_back() {
    let network = MemoryNetwork::new();
    let nodes = start(&network).await;
    let cached = async |id| nodes[&id].cached_bytes().await.expect("it runs");
    network.isolate(AWAY);
    for group in groups() {
        for number in 0..MISSED {
            write(&nodes, group, 100 + number).await;
        }
    }
    for id in &IDS[..2] {
        let bytes = cached(*id).await;
        assert!((CACHED / 2..=CACHED * 2).contains(&bytes), "node {id} has {bytes} bytes");
    }
    // Followers get a multiple of what was committed lately.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let begin = Instant::now();
    network.heal_all();
    for group in groups() {
        let raft = nodes[&AWAY].group(group).await.expect("open");
        let has_all = async || numbers(&raft, Consistency::Stale).await?.contains(&(99 + MISSED)).then_some(());
        eventually("it catches up", has_all).await;
    }
    // A slow machine only makes it longer. After an election there would be two leaders, which may take a while to divide the rate.
    assert!(begin.elapsed() > Duration::from_millis(800), "all was sent in {:?}", begin.elapsed());
    for id in IDS {
        eventually("nothing is kept that all have", async || (cached(id).await == 0).then_some(())).await;
    }
    for node in nodes.values() {
        node.shutdown();
        node.stopped().await.expect("nothing failed");
    }
}
