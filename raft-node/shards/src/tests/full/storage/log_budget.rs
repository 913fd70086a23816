//! The budget that all shards of a node have for their logs.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_node_runtime::GroupStatus;

use super::*;

const BUDGET: u64 = 1 << 20;
/// Bytes in a command.
const VALUE: usize = 16 << 10;

async fn status<A: Replicated>(node: &Shards<A>, shard: ShardId) -> GroupStatus {
    let groups = node.host.groups.node().groups().await.unwrap();
    groups.into_iter().find(|status| status.group == shard.group(1)).unwrap()
}

/// The bytes that are allocated for `path` and all below it. Files may vanish meanwhile.
fn allocated(path: &Path) -> u64 {
    let own = path.metadata().map_or(0, |file| file.blocks() * 512);
    let children = std::fs::read_dir(path).into_iter().flatten().flatten();
    own + children.map(|child| allocated(&child.path())).sum::<u64>()
}

/// With a small budget, and files to match.
async fn start_small(nodes: u64, engine: Engine) -> TestCluster<Shards<Register>> {
    let mut options = with_engine(engine);
    options.rocksdb.write_buffer_bytes = 128 << 10;
    options.rocksdb.max_wal_bytes = BUDGET;
    options.journal.segment_bytes = 256 << 10;
    start_with(nodes, move |_| registers().max_log_bytes(BUDGET).storage_options(options.clone())).await
}

/// So many commands have 24 times the budget.
const MANY: u32 = (24 * BUDGET / VALUE as u64) as u32;

/// The files of a log shrink along with later writes.
async fn log_shrinks(cluster: &TestCluster<Shards<Register>>, id: NodeId) {
    eventually("the log shrinks", async || {
        write(&node(cluster, id), std::iter::once(0), 1).await;
        let bytes = allocated(&cluster.data_dir(id).join("log"));
        (bytes < 12 * BUDGET).ok_or(bytes)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_keeps_to_its_budget_under_even_and_skewed_load_beside_an_idle_shard() {
    const IDLE: u32 = 10;
    for engine in ENGINES {
        let cluster = start_small(1, engine).await;
        let only = node(&cluster, NodeId(1));
        create_all(&only, IDLE + 1, 1).await;
        // Its few entries are in the oldest file.
        write(&only, std::iter::once(IDLE), 100).await;
        for busy in [IDLE, 1] {
            write(&only, (0..MANY).map(|number| number % busy), VALUE).await;
            log_shrinks(&cluster, NodeId(1)).await;
        }
        assert_eq!(log_start(&only, ShardId(IDLE)).await, LogIndex::ZERO, "a snapshot would free next to nothing");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_sleeps_gives_up_its_long_log_also_after_a_restart() {
    let commands = |percent: u64| (BUDGET * percent / 100) as usize / VALUE;
    for restarts in [false, true] {
        let mut cluster = start_small(1, Engine::RocksDb).await;
        create_all(&node(&cluster, NodeId(1)), 2, 1).await;
        write(&node(&cluster, NodeId(1)), std::iter::repeat_n(0, commands(80)), VALUE).await;
        if restarts {
            cluster.restart(NodeId(1)).await.unwrap();
            write(&node(&cluster, NodeId(1)), std::iter::once(0), 1).await;
        }
        let only = node(&cluster, NodeId(1));
        eventually("the shard sleeps", async || status(&only, ShardId(0)).await.quiesced).await;
        assert_eq!(log_start(&only, ShardId(0)).await, LogIndex::ZERO);
        write(&only, std::iter::repeat_n(1, commands(40)), VALUE).await;
        eventually("the log is compacted", async || log_start(&only, ShardId(0)).await > LogIndex::ZERO).await;
        assert_eq!(log_start(&only, ShardId(1)).await, LogIndex::ZERO, "the longer log goes first");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_down_does_not_lift_the_budget_and_catches_up() {
    let mut cluster = start_small(3, Engine::RocksDb).await;
    create_all(&node(&cluster, NodeId(1)), 4, 3).await;
    cluster.crash(NodeId(3)).await.unwrap();
    write(&node(&cluster, NodeId(1)), (0..MANY).map(|number| number % 4), VALUE).await;
    for id in [NodeId(1), NodeId(2)] {
        log_shrinks(&cluster, id).await;
    }
    cluster.restart(NodeId(3)).await.unwrap();
    settled(&cluster).await;
    verifies(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_state_is_written_only_to_free_more_than_its_size() {
    const STATE: usize = 512 << 10;
    const COMMANDS: usize = 4 * STATE / VALUE;
    let cluster = start_with(1, |_| registers().max_log_bytes(VALUE as u64)).await;
    let only = node(&cluster, NodeId(1));
    create_all(&only, 1, 1).await;
    write(&only, std::iter::once(0), STATE).await;
    eventually("the state is in a snapshot", async || status(&only, ShardId(0)).await.compaction_bytes >= STATE as u64)
        .await;
    let made = || only.local(ShardId(0)).unwrap().raft().metrics().snapshots.snapshot().made;
    let before = made();
    for _ in 0..COMMANDS {
        only.shard(ShardId(0)).submit(" ".repeat(VALUE)).await.unwrap();
    }
    eventually("another snapshot is made", async || made() > before).await;
    assert!(made() - before <= 4, "{} snapshots", made() - before);
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_of_a_disk_app_keep_to_the_log_budget() {
    let builder = |_| on_disk().max_log_bytes(4 << 10);
    let cluster = start_with(1, builder).await;
    let only = node(&cluster, NodeId(1));
    create(&only, SHARD, 1).await;
    for _ in 0..300 {
        only.shard(SHARD).submit(1).await.unwrap();
    }
    eventually("the log is compacted", async || log_start(&only, SHARD).await > LogIndex::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes 3 GB"]
async fn a_hundred_shards_with_25_mib_of_state_stay_below_600_mb() {
    for engine in ENGINES {
        let cluster = start_with(1, move |_| registers().storage_options(with_engine(engine))).await;
        let only = node(&cluster, NodeId(1));
        create_all(&only, 100, 1).await;
        let (dir, is_over) = (cluster.data_dir(NodeId(1)), Arc::new(AtomicBool::new(false)));
        let sampler = std::thread::spawn({
            let is_over = is_over.clone();
            move || {
                let mut peak = 0;
                while !is_over.load(Ordering::Relaxed) {
                    peak = allocated(&dir).max(peak);
                    std::thread::sleep(Duration::from_millis(20));
                }
                peak
            }
        });
        write(&only, (0..6000).map(|number| number % 100), 256 << 10).await;
        is_over.store(true, Ordering::Relaxed);
        let peak = sampler.join().unwrap();
        println!("{engine}: at most {} MB", peak / 1_000_000);
        assert!(peak < 600_000_000, "{engine}: {peak}");
    }
}
