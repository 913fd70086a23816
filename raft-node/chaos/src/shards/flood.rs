//! The round in which the log of each node gets several times the bytes of its disk. The commands change no state, so
//! the nodes must keep taking them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use futures_util::future::try_join_all;
use raft_core::sim::schedule::Dice;
use raft_node::{ReplicaError, ShardId};
use tokio::time::sleep;

use super::client::StoreRemote;
use super::nodes::{DISK_BYTES, IDS, NODES, PAUSE};
use super::orders::{Map, no_op};
use super::rounds::Stage;
use crate::arena::RECOVERY_WITHIN;

pub(super) const OVERWRITTEN: &str = "small disks overwritten";

/// What each node gets at least.
const BYTES_PER_NODE: u64 = 3 * DISK_BYTES;
/// Commands of this size fill a disk long before a shard has enough entries for a compaction of its own.
const COMMAND_BYTES: usize = 256 << 10;
const WRITERS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(10);

struct Flood<'a> {
    stage: Stage<'a>,
    map: &'a Map,
    remote: StoreRemote,
    padding: String,
    dice: RefCell<Dice>,
    /// For each node, the bytes of the acknowledged commands of its shards.
    written: RefCell<BTreeMap<u64, u64>>,
    last_acknowledged: Cell<Instant>,
    most_used_bytes: Cell<u64>,
}

pub(super) async fn play(stage: Stage<'_>, map: &Map, mut dice: Dice) -> Result<()> {
    if stage.notes.borrow().skipped.contains_key(OVERWRITTEN) {
        stage.say("skipped: the disks are not small");
        return Ok(());
    }
    let victim = dice.between(1, NODES);
    let killed_at_bytes = dice.between(DISK_BYTES / 2, 2 * DISK_BYTES);
    let flood = Flood {
        stage,
        map,
        remote: stage.nodes.remote(TIMEOUT).await?,
        padding: (0..COMMAND_BYTES).map(|_| char::from(b'a' + dice.pick(26) as u8)).collect(),
        dice: RefCell::new(dice),
        written: RefCell::new(IDS.map(|id| (id, 0)).collect()),
        last_acknowledged: Cell::new(Instant::now()),
        most_used_bytes: Cell::new(0),
    };
    tokio::try_join!(try_join_all((0..WRITERS).map(|_| flood.write())), flood.restart(victim, killed_at_bytes))?;
    stage.deed(OVERWRITTEN);
    stage.notes.borrow_mut().figures.push(format!(
        "each node got at least {} MiB, and used at most {} of the {} MiB of its disk",
        BYTES_PER_NODE >> 20,
        flood.most_used_bytes.get() >> 20,
        DISK_BYTES >> 20
    ));
    Ok(())
}

impl Flood<'_> {
    /// A shard of the node that has got the least, unless all have got enough.
    fn next_shard(&self) -> Result<Option<u32>> {
        let written = self.written.borrow();
        let lacking = written.iter().filter(|(_, bytes)| **bytes < BYTES_PER_NODE);
        let Some((node, _)) = lacking.min_by_key(|(_, bytes)| **bytes) else { return Ok(None) };
        let shards = self.map.wanted.iter().filter(|(_, nodes)| nodes.contains(node));
        let shards: Vec<u32> = shards.map(|(shard, _)| *shard).collect();
        ensure!(!shards.is_empty(), "node {node} has no copy");
        Ok(Some(shards[self.dice.borrow_mut().pick(shards.len())]))
    }

    async fn write(&self) -> Result<()> {
        let nodes = self.stage.nodes;
        while let Some(shard) = self.next_shard()? {
            match self.remote.shard(ShardId(shard)).submit(no_op(self.padding.clone())).await {
                Ok(_) => {
                    self.last_acknowledged.set(Instant::now());
                    for node in &self.map.wanted[&shard] {
                        *self.written.borrow_mut().entry(*node).or_default() += COMMAND_BYTES as u64;
                    }
                }
                Err(error @ (ReplicaError::Unavailable(_) | ReplicaError::OutcomeUnknown(_))) => {
                    let is_in_time = self.last_acknowledged.get().elapsed() < RECOVERY_WITHIN;
                    ensure!(is_in_time, "the shards take no large command any more: {error}");
                    sleep(PAUSE).await;
                }
                Err(error) => bail!("a large command for shard {shard} fails: {error}"),
            }
            nodes.check_processes()?;
            self.most_used_bytes.set(self.most_used_bytes.get().max(nodes.most_used_bytes()?));
        }
        Ok(())
    }

    /// Kills a node once it has got so many `bytes`. It must start again, with whatever is on its disk.
    async fn restart(&self, id: u64, bytes: u64) -> Result<()> {
        while self.written.borrow()[&id] < bytes {
            sleep(PAUSE).await;
        }
        self.stage.say(&format!("node {id} is killed after {} MiB, and started again", bytes >> 20));
        self.stage.nodes.kill(id)?;
        self.stage.nodes.start(id)
    }
}
