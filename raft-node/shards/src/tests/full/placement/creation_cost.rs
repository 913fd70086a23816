//! What a creation costs in a cluster that has many shards already.

use std::time::Instant;

use futures_util::{StreamExt as _, stream};

use crate::map::MAX_SHARDS;
use crate::tests::*;

/// Creations that are timed together.
const ROUND: u32 = 500;
const AT_A_TIME: usize = 32;

/// The processor time of this process so far. Only Linux tells it, in hundredths of a second.
fn processor_time() -> Option<Duration> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let in_program_and_kernel = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    let ticks = in_program_and_kernel.map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<u64>>()?;
    Some(Duration::from_millis(10 * ticks))
}

/// Prints the cost of a creation in each round, on three nodes. `SHARDS` in the environment sets a smaller number.
///
/// ```sh
/// cargo test --release -p raft-node-shards --lib cost_of_creating -- --ignored --nocapture
/// ```
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn the_cost_of_creating_the_first_and_the_last_shards() {
    let shards = std::env::var("SHARDS").map_or(MAX_SHARDS as u32, |shards| shards.parse().unwrap());
    let cluster = start(3).await;
    let first = node(&cluster, NodeId(1));
    let mut costs = Vec::new();
    for begin in (0..shards / ROUND).map(|round| round * ROUND) {
        let (began, used) = (Instant::now(), processor_time());
        let create = async |shard| first.create(ShardId(shard), 3).await.unwrap();
        stream::iter(begin..begin + ROUND).for_each_concurrent(AT_A_TIME, create).await;
        let elapsed = began.elapsed() / ROUND;
        let used = processor_time().zip(used).map_or_default(|(now, before)| now.saturating_sub(before) / ROUND);
        println!("from shard {begin:>5}: {elapsed:.2?} for a creation, and {used:.2?} of processor time");
        costs.push(elapsed);
    }
    if let [first, .., last] = costs[..] {
        println!("the last {ROUND} cost {:.2} times the first", last.div_duration_f64(first));
    }
}
