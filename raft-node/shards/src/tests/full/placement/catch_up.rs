//! A move ends only when the new copy has the shard's data.

use testkit::apps::{Notes, keep_no_entries};

use super::*;

/// Few enough that a limit on the number of missing entries would let a copy vote without any.
const COMMANDS: usize = 16;
const COMMAND_BYTES: usize = 1 << 20;

/// Drains a node of a large shard, and moves the copy back. The other two copies could commit each move alone.
async fn move_a_large_shard(is_compacted: bool) {
    let builder = move |_| {
        let builder = Shards::builder(|_| Notes::default()).timeout(TIMEOUT);
        if is_compacted { builder.snapshot_policy(keep_no_entries()) } else { builder }
    };
    let cluster = start_with(4, builder).await;
    let (holders, others) = create(&node(&cluster, NodeId(1)), SHARD, 3).await;
    let (caller, from, to) = (node(&cluster, holders[0]), holders[2], others[0]);
    let mut written = raft_core::LogIndex::ZERO;
    for _ in 0..COMMANDS {
        (written, ()) = caller.shard(SHARD).submit_with_index("x".repeat(COMMAND_BYTES)).await.unwrap();
    }
    for holder in holders.iter().filter(|_| is_compacted) {
        let copy = node(&cluster, *holder).local(SHARD).unwrap();
        copy.wait_applied(written).await.unwrap();
        compact(&copy).await;
    }
    let assert_has_all = async |id| {
        let (_, copy) = node(&cluster, id).host.copies.get(SHARD).unwrap();
        let durable = copy.raft().status().await.unwrap().durable_index;
        assert!(durable >= written, "node {id} has {durable} of {written} entries");
    };

    caller.drain(from).await.unwrap();
    assert_has_all(to).await;
    settled(&cluster).await;
    caller.undrain(from).await.unwrap();
    caller.move_copy(SHARD, to, from).await.unwrap();
    assert_has_all(from).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_waits_for_a_few_large_entries() {
    move_a_large_shard(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_waits_for_a_snapshot() {
    move_a_large_shard(true).await;
}
