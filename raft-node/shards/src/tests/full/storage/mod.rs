//! The data directory and the disk that the shards of a node share.

mod directories;
mod log_budget;
mod small_disks;

use futures_util::{StreamExt as _, stream};
use raft_core::LogIndex;
use raft_storage::Engine;
use raft_storage::StoreOptions;
use serde::{Deserialize, Serialize};

use crate::tests::*;

const ENGINES: [Engine; 2] = [Engine::RocksDb, Engine::Journal];

/// One value, and how often it was replaced.
#[derive(Default, Serialize, Deserialize)]
struct Register {
    value: String,
    writes: u64,
}

impl App for Register {
    /// A blank one leaves the value as it is.
    type Command = String;
    type Reply = u64;

    fn apply(&mut self, value: String) -> u64 {
        if !value.trim_ascii_start().is_empty() {
            self.value = value;
        }
        self.writes += 1;
        self.writes
    }

    fn checksum(&self) -> Option<u64> {
        Some(self.writes)
    }
}

fn with_engine(engine: Engine) -> StoreOptions {
    let mut options = StoreOptions::default();
    options.engine = Some(engine);
    options
}

fn registers() -> ShardsBuilder<Register> {
    Shards::builder(|_| Register::default()).timeout(TIMEOUT)
}

async fn create_all<A: Replicated>(node: &Shards<A>, shards: u32, copies: usize) {
    for shard in (0..shards).map(ShardId) {
        node.create(shard, copies).await.unwrap();
    }
}

/// Submits a command of so many `bytes` to each of the `shards`, eight at a time.
async fn write(node: &Shards<Register>, shards: impl Iterator<Item = u32>, bytes: usize) {
    let submit = async |shard| {
        node.shard(ShardId(shard)).submit("x".repeat(bytes)).await.unwrap();
    };
    stream::iter(shards).for_each_concurrent(8, submit).await;
}

async fn log_start<A: Replicated>(node: &Shards<A>, shard: ShardId) -> LogIndex {
    node.local(shard).unwrap().raft().status().await.unwrap().log_start.index
}
