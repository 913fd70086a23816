//! Several nodes in each zone, as on machines with many cores.

use crate::tests::*;

const ZONES: u64 = 3;
const SHARDS: u32 = 12;

/// Nodes 1, 4 and 7 share a zone, and so do 2 and 5, and 3 and 6.
fn zone_of(node: NodeId) -> u64 {
    node.0 % ZONES
}

fn shards() -> impl Iterator<Item = ShardId> {
    (0..SHARDS).map(ShardId)
}

/// Starts two nodes in each zone, and creates the shards with three copies.
async fn start_in_zones() -> Cluster {
    let cluster = start_with(2 * ZONES, |id| builder().zone(format!("machine-{}", zone_of(id)))).await;
    for shard in shards() {
        node(&cluster, NodeId(2)).create(shard, 3).await.unwrap();
    }
    cluster
}

/// Waits until the copies have settled, and checks that each shard has one in each zone. Returns how many each node has.
async fn copies_by_node(cluster: &Cluster) -> Vec<usize> {
    let placement = settled(cluster).await;
    for shard in placement.shards.values() {
        let zones: BTreeSet<_> = shard.voters.iter().copied().map(zone_of).collect();
        assert_eq!((shard.voters.len(), zones.len()), (3, 3), "{placement:?}");
    }
    placement.nodes.keys().map(|id| node(cluster, *id).local_shards().len()).collect()
}

/// Waits until each node leads two shards, give or take one.
async fn leaders_spread(cluster: &Cluster) {
    eventually("the leaders are spread", async || {
        let placement = node(cluster, NodeId(2)).placement().await.unwrap();
        let mut leaders = Vec::new();
        for (shard, placed) in &placement.shards {
            // `ready` keeps the shard awake. After a transfer that has failed, a sleeping shard would keep its leader.
            if let Some(copy) = node(cluster, placed.wanted[0]).local(*shard) {
                leaders.extend(copy.ready().await);
            }
        }
        let mut led = placement.nodes.keys().map(|id| leaders.iter().filter(|leader| *leader == id).count());
        let is_even = led.all(|shards| (1..=3).contains(&shards));
        (is_even && leaders.len() == placement.shards.len()).ok_or(leaders)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_stay_in_different_zones_and_spread_within_each_while_nodes_come_and_go() {
    let mut cluster = start_in_zones().await;
    let asked = node(&cluster, NodeId(2));
    assert_eq!(copies_by_node(&cluster).await, [6; 6]);
    leaders_spread(&cluster).await;

    let (new, address) = cluster.start_spare().await.unwrap();
    asked.add_node(new, &address).await.unwrap();
    asked.balance().await.unwrap();
    assert_eq!(copies_by_node(&cluster).await, [4, 6, 6, 4, 6, 6, 4]);
    leaders_spread(&cluster).await;

    // Node 6 takes all its copies, although it then has more than any other.
    asked.remove_node(NodeId(3)).await.unwrap();
    cluster.crash(NodeId(3)).await.unwrap();
    asked.balance().await.unwrap();
    assert_eq!(copies_by_node(&cluster).await, [4, 6, 4, 6, 12, 4]);
    leaders_spread(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_shards_and_the_home_group_stay_available_when_a_zone_stops() {
    let mut cluster = start_in_zones().await;
    copies_by_node(&cluster).await;
    let lost = zone_of(cluster.leader().await.unwrap().id());
    let (stopped, running): (Vec<_>, Vec<_>) = (1..=2 * ZONES).map(NodeId).partition(|id| zone_of(*id) == lost);
    for id in &stopped {
        cluster.crash(*id).await.unwrap();
    }
    for (sum, id) in (1..).zip(&running) {
        for shard in shards() {
            assert_eq!(node(&cluster, *id).shard(shard).submit(1).await, Ok(sum));
        }
    }

    // Both need the home group. The new shard has two copies in one zone, until the next balance.
    create(&node(&cluster, running[0]), ShardId(SHARDS), 3).await;
    let restarted = cluster.restart(running[0]).await.unwrap();
    for shard in shards() {
        assert_eq!(restarted.shard(shard).query(()).await, Ok(running.len() as u64));
    }

    for id in &stopped {
        cluster.restart(*id).await.unwrap();
    }
    restarted.balance().await.unwrap();
    copies_by_node(&cluster).await;
}
