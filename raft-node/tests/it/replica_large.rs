//! A large or slow state holds nothing up. Calls that a test holds stand for calls that take long.
//!
//! The tests' runtimes have one thread, so a call that blocks it stops the test.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use raft_node::testing::TestCluster;
use raft_node::{
    App, AppError, BackgroundChecksum, ConcurrentReads, DiskApp, LogIndex, NodeId, OnDisk, Record, Replica,
    ReplicaBuilder, ReplicaError, SnapshotPolicy, SnapshotWriter,
};
use serde::{Deserialize, Deserializer, Serialize};
use tokio::time::{Instant, sleep};

use crate::groups::sleep::eventually;
use crate::replica::Site;
use crate::replica_disk::bank::{Bank, Outcome, Transfer};
use crate::replica_operations::get;

/// Counts calls, and holds them while it is closed.
#[derive(Default)]
struct Gate {
    is_closed: Mutex<bool>,
    opened: Condvar,
    calls: AtomicUsize,
}

/// The gate opens when this is dropped, also by a test that fails.
struct Closed<'a>(&'a Gate);

impl Gate {
    fn close(&self) -> Closed<'_> {
        self.calls.store(0, SeqCst);
        *self.is_closed.lock() = true;
        Closed(self)
    }

    fn pass(&self) {
        self.calls.fetch_add(1, SeqCst);
        let waited = self.opened.wait_while_for(&mut self.is_closed.lock(), |closed| *closed, Duration::from_mins(2));
        assert!(!waited.timed_out(), "the test has not opened the gate: is its thread blocked?");
    }

    async fn holds(&self, calls: usize) {
        eventually("the calls have begun", async || (self.calls.load(SeqCst) >= calls).then_some(())).await;
    }
}

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        *self.0.is_closed.lock() = false;
        self.0.opened.notify_all();
    }
}

#[derive(Default)]
struct Gates {
    apply: Gate,
    checksum: Gate,
    query: Gate,
    restore: Gate,
}

/// A bank whose calls pass gates.
struct Held {
    bank: Bank,
    gates: Arc<Gates>,
    checksums_in_background: bool,
    restores: usize,
}

impl DiskApp for Held {
    type Command = Transfer;
    type Reply = Outcome;

    fn begin(&mut self) -> Result<(), AppError> {
        self.bank.begin()
    }

    fn apply(&mut self, index: LogIndex, transfer: Transfer) -> Result<Outcome, AppError> {
        let outcome = self.bank.apply(index, transfer);
        self.gates.apply.pass();
        outcome
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), AppError> {
        self.bank.commit(records)
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        self.bank.records()
    }

    fn sync(&mut self) -> Result<(), AppError> {
        self.bank.sync()
    }

    fn snapshot(&self) -> Result<SnapshotWriter, AppError> {
        self.bank.snapshot()
    }

    fn restore(&mut self, data: &mut dyn Read) -> Result<(), AppError> {
        self.gates.restore.pass();
        self.restores += 1;
        self.bank.restore(data)
    }

    fn checksum(&self) -> Result<Option<u64>, AppError> {
        self.gates.checksum.pass();
        self.bank.background_checksum()?.ok_or("the bank has one")?()
    }

    fn background_checksum(&self) -> Result<Option<BackgroundChecksum>, AppError> {
        if !self.checksums_in_background {
            return Ok(None);
        }
        let (gates, compute) = (self.gates.clone(), self.bank.background_checksum()?.ok_or("the bank has one")?);
        Ok(Some(Box::new(move || {
            gates.checksum.pass();
            compute()
        })))
    }
}

struct Reader {
    file: PathBuf,
    restores: usize,
}

impl ConcurrentReads for Held {
    type Reader = Reader;

    fn reader(&self) -> Reader {
        Reader { file: self.bank.reader(), restores: self.restores }
    }
}

fn balance(reader: &Reader) -> i64 {
    Bank(rusqlite::Connection::open(&reader.file).unwrap()).balance(1).unwrap()
}

fn deposit(amount: u32) -> Transfer {
    Transfer { from: 0, to: 1, amount }
}

fn builder(gates: &Arc<Gates>, checksums_in_background: bool) -> ReplicaBuilder<OnDisk<Held>> {
    let gates = gates.clone();
    let open = move |dir: &Path| Ok(Held { bank: Bank::open(dir)?, gates, checksums_in_background, restores: 0 });
    Replica::on_disk(open).snapshot_policy(SnapshotPolicy {
        keep_entries: 0,
        lag_bytes: 0,
        ..SnapshotPolicy::default()
    })
}

#[tokio::test]
async fn commands_go_on_beside_a_background_checksum() {
    let gates = Arc::<Gates>::default();
    let shared = gates.clone();
    let cluster = TestCluster::start_with(3, move |_| builder(&shared, true)).await.unwrap();
    let node = cluster.follower().await.unwrap();
    let closed = gates.checksum.close();
    let (verified, later) = tokio::join!(node.verify(), async {
        gates.checksum.holds(3).await;
        let (index, _) = node.submit_with_index(deposit(5)).await.unwrap();
        assert_eq!(node.query(balance).await, Ok(5));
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
    let monitored =
        move |_| builder(&shared, false).timeout(Duration::from_secs(10)).metrics("127.0.0.1:0".parse().unwrap());
    let cluster = TestCluster::start_with(3, monitored).await.unwrap();
    let node = cluster.follower().await.unwrap();
    let ports = [1, 2, 3].map(|id| cluster.node(NodeId(id)).unwrap().metrics_address().unwrap());
    let closed = gates.checksum.close();
    let probes = async {
        gates.checksum.holds(3).await;
        let (end, reader) = (Instant::now() + HELD_FOR, node.clone());
        let read = tokio::spawn(async move { reader.read_stale_async(|_| ()).await });
        while Instant::now() < end {
            for port in ports {
                let answer = get(port, "/livez").await;
                assert!(answer.contains(" 200 "), "{answer}");
            }
            sleep(Duration::from_millis(200)).await;
        }
        for port in ports {
            eventually("it is healthy", async || get(port, "/health").await.contains(" 200 ").then_some(())).await;
        }
        drop(closed);
        read.await.unwrap().unwrap();
    };
    tokio::join!(node.verify(), probes).0.unwrap();
}

#[tokio::test]
async fn a_node_is_alive_during_a_long_transaction_however_many_reads_wait() {
    let (site, gates) = (Site::new(1), Arc::<Gates>::default());
    let monitored = builder(&gates, true).timeout(Duration::from_mins(2)).metrics("127.0.0.1:0".parse().unwrap());
    let node = site.place(monitored, 1, &[1]).start().await.unwrap();
    let port = node.metrics_address().unwrap();
    node.submit(deposit(1)).await.unwrap();
    let closed = gates.apply.close();
    let (submitted, reads) = tokio::join!(node.submit(deposit(2)), async {
        gates.apply.holds(1).await;
        // If each of them blocked the thread for a moment, the gate's timeout would pass before the probe is answered.
        let mut reads = tokio::task::JoinSet::new();
        for reader in std::iter::repeat_n(node.clone(), 20_000) {
            reads.spawn(async move { reader.read_stale_async(|_| ()).await });
        }
        tokio::task::yield_now().await;
        let answer = get(port, "/livez").await;
        assert!(answer.contains(" 200 "), "{answer}");
        let answer = get(port, "/readyz").await;
        assert!(answer.contains(" 503 "), "{answer}");
        drop(closed);
        reads.join_all().await
    });
    submitted.unwrap();
    assert!(reads.iter().all(Result::is_ok));
    node.shutdown().await.unwrap();
}

/// Counts the checksums that are computed of it.
#[derive(Default, Serialize, Deserialize)]
struct Counted {
    #[serde(skip)]
    checksums: Arc<AtomicUsize>,
}

impl App for Counted {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}

    fn checksum(&self) -> Option<u64> {
        self.checksums.fetch_add(1, SeqCst);
        Some(7)
    }
}

#[tokio::test]
async fn a_restart_computes_no_old_checksum_but_the_next_one() {
    let count = Arc::<AtomicUsize>::default();
    let shared = count.clone();
    let mut cluster =
        TestCluster::start_with(3, move |_| Replica::builder(Counted { checksums: shared.clone() })).await.unwrap();
    cluster.verify().await.unwrap();
    let id = cluster.follower().await.unwrap().id();
    cluster.crash(id).await.unwrap();
    // The node finds the first request in its log, and gets this one from the leader.
    cluster.verify().await.unwrap_err();
    assert_eq!(count.swap(0, SeqCst), 5);
    cluster.restart(id).await.unwrap();
    cluster.verify().await.unwrap();
    assert_eq!(count.load(SeqCst), 3);
}

#[tokio::test]
async fn a_long_restore_blocks_no_thread_counts_as_progress_and_renews_the_reader() {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let (site, gates) = (Site::new(2), Arc::<Gates>::default());
    let one = site.place(builder(&gates, true), 1, &[1]).timeout(TIMEOUT).start().await.unwrap();
    let two = site.place(builder(&gates, true), 2, &[]).start().await.unwrap();
    one.submit(deposit(5)).await.unwrap();
    let index = one.raft().snapshot().await.unwrap();
    let is_compacted = async || one.raft().status().await.ok().filter(|status| status.log_start.index >= index);
    eventually("the log is compacted", is_compacted).await;
    assert_eq!(two.query_stale(|reader| reader.restores).await, Ok(0));

    let closed = gates.restore.close();
    let (added, ()) = tokio::join!(one.add_voter(two.id(), site.address(2)), async {
        gates.restore.holds(1).await;
        let reader = two.clone();
        let read = tokio::spawn(async move { reader.read_stale_async(|held| held.bank.balance(1).unwrap()).await });
        assert_eq!(two.query_stale(balance).await, Ok(0));
        // `add_voter` gives up after a whole timeout without progress.
        sleep(TIMEOUT * 5 / 2).await;
        drop(closed);
        assert_eq!(read.await.unwrap(), Ok(5));
    });
    added.unwrap();
    assert_eq!(two.query(|reader| (reader.restores, balance(reader))).await, Ok((1, 5)));
    two.shutdown().await.unwrap();
    one.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_first_query_gives_up_after_the_timeout_if_the_state_is_busy() {
    let (site, gates) = (Site::new(2), Arc::<Gates>::default());
    let leader = site.place(builder(&Arc::default(), true), 1, &[1]).start().await.unwrap();
    let node = site.place(builder(&gates, true), 2, &[]).timeout(Duration::from_secs(1)).start().await.unwrap();
    leader.add_learner(node.id(), site.address(2)).await.unwrap();
    let closed = gates.apply.close();
    leader.submit(deposit(2)).await.unwrap();
    gates.apply.holds(1).await;
    let error = node.query_stale(balance).await.unwrap_err();
    assert!(matches!(&error, ReplicaError::Unavailable(why) if why.contains("busy")), "{error}");
    drop(closed);
    node.shutdown().await.unwrap();
    leader.shutdown().await.unwrap();
}

#[tokio::test]
async fn queries_run_beside_each_other_and_beside_commands_and_are_linearizable() {
    let (site, gates) = (Site::new(2), Arc::<Gates>::default());
    let leader = site.place(builder(&Arc::default(), true), 1, &[1]).start().await.unwrap();
    let node = site.place(builder(&gates, true), 2, &[]).start().await.unwrap();
    leader.add_learner(node.id(), site.address(2)).await.unwrap();

    let (held_query, querier, shared) = (gates.query.close(), node.clone(), gates.clone());
    let long = tokio::spawn(async move { querier.query(move |_| shared.query.pass()).await });
    gates.query.holds(1).await;
    node.submit(deposit(5)).await.unwrap();
    assert_eq!(node.query(balance).await, Ok(5));

    let held_command = gates.apply.close();
    leader.submit(deposit(2)).await.unwrap();
    gates.apply.holds(1).await;
    let (linearizable, ()) = tokio::join!(biased; node.query(balance), async {
        for _ in 0..10 {
            assert_eq!(node.query_stale(balance).await, Ok(5));
        }
        drop(held_command);
    });
    assert_eq!(linearizable, Ok(7));

    drop(held_query);
    long.await.unwrap().unwrap();
    node.shutdown().await.unwrap();
    assert_eq!(node.query_stale(balance).await, Err(ReplicaError::Stopped));
    leader.shutdown().await.unwrap();
}

/// The names of the threads that have decoded a [`Text`].
static DECODERS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

#[derive(Serialize)]
struct Text(String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        DECODERS.lock().insert(std::thread::current().name().unwrap_or_default().to_owned());
        String::deserialize(deserializer).map(Text)
    }
}

#[derive(Serialize, Deserialize)]
struct Length;

impl App for Length {
    type Command = Text;
    type Reply = usize;

    fn apply(&mut self, text: Text) -> usize {
        text.0.len()
    }
}

#[tokio::test]
async fn a_forwarded_command_may_be_as_large_as_an_entry_and_is_not_decoded_on_the_raft_thread() {
    let site = Site::new(2);
    let start = |id, voters| site.builder(Length, id, voters).tune(|config| config.max_entry_bytes = 10 << 20).start();
    let (leader, learner) = (start(1, &[1]).await.unwrap(), start(2, &[]).await.unwrap());
    leader.add_learner(learner.id(), site.address(2)).await.unwrap();
    assert_eq!(learner.submit(Text("x".repeat(9 << 20))).await, Ok(9 << 20));
    crate::replica::assert_refused(learner.submit(Text("x".repeat(11 << 20))).await, "over the limit of 10485760");
    let threads = DECODERS.lock().clone();
    assert!(threads.contains("raft-checker") && !threads.contains("raft-node-1"), "{threads:?}");
    learner.shutdown().await.unwrap();
    leader.shutdown().await.unwrap();
}

/// Programs spawn these calls, so their futures must stay `Send`.
#[tokio::test]
async fn the_calls_for_a_large_state_can_be_spawned() {
    let site = Site::new(1);
    let node = tokio::spawn(site.place(builder(&Arc::default(), true), 1, &[1]).start()).await.unwrap().unwrap();
    let calls = async move {
        node.submit(deposit(5)).await.unwrap();
        node.verify().await.unwrap();
        node.add_voter(node.id(), site.address(1)).await.unwrap();
        assert_eq!(node.read(|held| held.bank.balance(1).unwrap()).await, Ok(5));
        node.shutdown().await.unwrap();
    };
    tokio::spawn(calls).await.unwrap();
}
