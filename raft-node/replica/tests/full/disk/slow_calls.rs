//! A large or slow state holds nothing up. Calls that a test holds stand for calls that take long.
//!
//! The tests' runtimes have one thread, so a call that blocks it stops the test.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::NodeId;
use raft_node_replica::testing::TestCluster;
use raft_node_replica::{Replica, ReplicaError};
use testkit::apps::{DiskCounter, DiskReader, Gates, http_get};
use testkit::{Site, eventually};
use tokio::time::sleep;

use crate::support::{ANY_PORT, address, on_disk};

#[tokio::test]
async fn commands_go_on_beside_a_background_checksum() {
    let gates = Arc::<Gates>::default();
    let shared = gates.clone();
    let cluster = TestCluster::start_with(3, move |_| on_disk(&shared)).await.unwrap();
    let node = cluster.follower().await.unwrap();
    let closed = gates.checksum.closed();
    let (verified, later) = tokio::join!(node.verify(), async {
        gates.checksum.holds(3).await;
        let (index, _) = node.submit_with_index(5).await.unwrap();
        assert_eq!(node.query(DiskReader::sum).await, Ok(5));
        drop(closed);
        index
    });
    assert!(verified.unwrap() < later);
}

#[tokio::test]
async fn verify_outlasts_its_timeout_and_no_node_looks_dead_while_commands_wait_for_a_checksum() {
    // The monitor takes a state machine for stuck after 10 s.
    const HELD_FOR: Duration = Duration::from_secs(13);
    let gates = Arc::<Gates>::default();
    let shared = gates.clone();
    let open = move |dir: &Path| {
        let mut counter = DiskCounter::open(dir)?;
        counter.gates = shared;
        counter.checksums_in_background = false;
        Ok(counter)
    };
    let monitored = move |_| Replica::on_disk(open.clone()).timeout(Duration::from_secs(10)).metrics(ANY_PORT);
    let cluster = TestCluster::start_with(3, monitored).await.unwrap();
    let node = cluster.follower().await.unwrap();
    let ports = [1, 2, 3].map(|id| cluster.node(NodeId(id)).unwrap().metrics_address().unwrap());
    let closed = gates.checksum.closed();
    let probes = async {
        gates.checksum.holds(3).await;
        let (end, reader) = (Instant::now() + HELD_FOR, node.clone());
        let read = tokio::spawn(async move { reader.read_stale_async(|_| ()).await });
        while Instant::now() < end {
            for port in ports {
                let answer = http_get(port, "/livez").await;
                assert!(answer.contains(" 200 "), "{answer}");
            }
            sleep(Duration::from_millis(200)).await;
        }
        for port in ports {
            eventually("it is healthy", async || http_get(port, "/health").await.contains(" 200 ")).await;
        }
        drop(closed);
        read.await.unwrap().unwrap();
    };
    tokio::join!(node.verify(), probes).0.unwrap();
}

#[tokio::test]
async fn a_node_is_alive_during_a_long_transaction_however_many_reads_wait() {
    let (site, gates) = (Site::for_one(), Arc::<Gates>::default());
    let monitored = on_disk(&gates).timeout(Duration::from_mins(2)).metrics(ANY_PORT);
    let node = site.place(monitored, 1, &[1]).start().await.unwrap();
    let port = node.metrics_address().unwrap();
    node.submit(1).await.unwrap();
    let closed = gates.apply.closed();
    let (submitted, reads) = tokio::join!(node.submit(2), async {
        gates.apply.reached().await;
        // If each of them blocked the thread for a moment, the gate's timeout would pass before the probe is answered.
        let mut reads = tokio::task::JoinSet::new();
        for reader in std::iter::repeat_n(node.clone(), 20_000) {
            reads.spawn(async move { reader.read_stale_async(|_| ()).await });
        }
        tokio::task::yield_now().await;
        let answer = http_get(port, "/livez").await;
        assert!(answer.contains(" 200 "), "{answer}");
        let answer = http_get(port, "/readyz").await;
        assert!(answer.contains(" 503 "), "{answer}");
        drop(closed);
        reads.join_all().await
    });
    submitted.unwrap();
    assert!(reads.iter().all(Result::is_ok));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_long_restore_blocks_no_thread_counts_as_progress_and_renews_the_reader() {
    const LIMIT: Duration = Duration::from_secs(5);
    let (site, gates) = (Site::for_one(), Arc::<Gates>::default());
    let one = site.place(on_disk(&gates), 1, &[1]).timeout(LIMIT).start().await.unwrap();
    let two = site.place(on_disk(&gates), 2, &[]).start().await.unwrap();
    one.submit(5).await.unwrap();
    let index = one.raft().snapshot().await.unwrap();
    let is_compacted = async || one.raft().status().await.ok().filter(|status| status.log_start.index >= index);
    eventually("the log is compacted", is_compacted).await;
    assert_eq!(two.query_stale(|reader| reader.restores).await, Ok(0));

    let closed = gates.restore.closed();
    let at_two = address(&site, 2);
    let (added, ()) = tokio::join!(one.add_voter(two.id(), &at_two), async {
        gates.restore.reached().await;
        let reader = two.clone();
        let read = tokio::spawn(async move { reader.read_stale_async(|counter| counter.sum).await });
        assert_eq!(two.query_stale(DiskReader::sum).await, Ok(0));
        // `add_voter` gives up after a whole timeout without progress.
        sleep(LIMIT * 5 / 2).await;
        drop(closed);
        assert_eq!(read.await.unwrap(), Ok(5));
    });
    added.unwrap();
    assert_eq!(two.query(|reader| (reader.restores, reader.sum())).await, Ok((1, 5)));
    two.shutdown().await.unwrap();
    one.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_first_query_gives_up_after_the_timeout_if_the_state_is_busy() {
    let (site, gates) = (Site::for_one(), Arc::<Gates>::default());
    let leader = site.place(on_disk(&Arc::default()), 1, &[1]).start().await.unwrap();
    let node = site.place(on_disk(&gates), 2, &[]).timeout(Duration::from_secs(1)).start().await.unwrap();
    leader.add_learner(node.id(), &address(&site, 2)).await.unwrap();
    let closed = gates.apply.closed();
    leader.submit(2).await.unwrap();
    gates.apply.reached().await;
    let error = node.query_stale(DiskReader::sum).await.unwrap_err();
    assert_matches!(error, ReplicaError::Unavailable(why) if why.contains("busy"));
    drop(closed);
    node.shutdown().await.unwrap();
    leader.shutdown().await.unwrap();
}

#[tokio::test]
async fn queries_run_beside_each_other_and_beside_commands_and_are_linearizable() {
    let (site, gates) = (Site::for_one(), Arc::<Gates>::default());
    let leader = site.place(on_disk(&Arc::default()), 1, &[1]).start().await.unwrap();
    let node = site.place(on_disk(&gates), 2, &[]).start().await.unwrap();
    leader.add_learner(node.id(), &address(&site, 2)).await.unwrap();

    let (held_query, querier, shared) = (gates.query.closed(), node.clone(), gates.clone());
    let long = tokio::spawn(async move { querier.query(move |_| shared.query.pass().unwrap()).await });
    gates.query.reached().await;
    node.submit(5).await.unwrap();
    assert_eq!(node.query(DiskReader::sum).await, Ok(5));

    let held_command = gates.apply.closed();
    leader.submit(2).await.unwrap();
    gates.apply.reached().await;
    let (linearizable, ()) = tokio::join!(biased; node.query(DiskReader::sum), async {
        for _ in 0..10 {
            assert_eq!(node.query_stale(DiskReader::sum).await, Ok(5));
        }
        drop(held_command);
    });
    assert_eq!(linearizable, Ok(7));

    drop(held_query);
    long.await.unwrap().unwrap();
    node.shutdown().await.unwrap();
    assert_eq!(node.query_stale(DiskReader::sum).await, Err(ReplicaError::Stopped));
    leader.shutdown().await.unwrap();
}

/// Programs spawn these calls, so their futures must stay `Send`.
#[tokio::test]
async fn the_calls_for_a_large_state_can_be_spawned() {
    let site = Site::for_one();
    let node = tokio::spawn(site.place(on_disk(&Arc::default()), 1, &[1]).start()).await.unwrap().unwrap();
    let calls = async move {
        node.submit(5).await.unwrap();
        node.verify().await.unwrap();
        node.add_voter(node.id(), &address(&site, 1)).await.unwrap();
        assert_eq!(node.read(|counter| counter.sum).await, Ok(5));
        node.shutdown().await.unwrap();
    };
    tokio::spawn(calls).await.unwrap();
}
