//! State on a disk: the bank of `docs/disk.md`, on real nodes in one process.

#[path = "../../examples/bank.rs"]
#[expect(dead_code, reason = "its `main` is not that of the tests")]
pub(crate) mod bank;

use std::fs;
use std::io::{self, Read};
use std::panic::catch_unwind;
use std::path::Path;

use bank::{Bank, Outcome, Transfer};
use raft_node::testing::{TestCluster, check_disk_app};
use raft_node::{AppError, DiskApp, LogIndex, NodeId, OnDisk, Record, Replica, SnapshotPolicy, SnapshotWriter};
use raft_node::{BackgroundChecksum, ConcurrentReads as _, ReplicaBuilder, ReplicaError, StartError};
use tokio::task::JoinSet;

use crate::groups::sleep::eventually;
use crate::replica::Site;

type Node = Replica<OnDisk<Bank>>;

fn deposit(to: u32, amount: u32) -> Transfer {
    Transfer { from: 0, to, amount }
}

async fn balance(node: &Node, account: u32) -> i64 {
    node.read(|bank| bank.balance(account)).await.unwrap().unwrap()
}

/// A node that keeps no entries behind its snapshots, so that others get those.
fn builder() -> ReplicaBuilder<OnDisk<Bank>> {
    let policy = SnapshotPolicy { keep_entries: 0, lag_bytes: 0, ..SnapshotPolicy::default() };
    Replica::on_disk(Bank::open).snapshot_policy(policy)
}

async fn compact(node: &Node) {
    // A node that is still applying may make a snapshot that reaches further than the compaction.
    node.ready().await.unwrap();
    let index = node.raft().snapshot().await.unwrap();
    let is_compacted = async || node.raft().status().await.ok().filter(|status| status.log_start.index >= index);
    eventually("the log is compacted", is_compacted).await;
}

#[test]
fn the_page_shows_the_example() {
    let (page, program) = (include_str!("../../../docs/disk.md"), include_str!("../../examples/bank.rs"));
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let blocks: Vec<_> = page.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert_ne!(blocks, [] as [&str; 0]);
    for block in blocks {
        assert!(words(program).contains(&words(block)), "{block}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_transfer_is_applied_once_across_crashes_a_wiped_node_and_a_fourth_voter() {
    let mut cluster = TestCluster::start_with(3, |_| builder()).await.unwrap();
    let (steady, mut tasks) = (cluster.follower().await.unwrap(), JoinSet::new());
    let (stop, stops) = tokio::sync::watch::channel(false);
    for account in 1..=8 {
        let (node, stops) = (steady.clone(), stops.clone());
        tasks.spawn(async move {
            let mut sum = 0;
            while sum == 0 || !*stops.borrow() {
                assert_eq!(node.submit(deposit(account, 1)).await, Ok(Outcome::Done));
                sum += 1;
            }
            (account, sum)
        });
    }
    let others: Vec<_> = (1..=3).map(NodeId).filter(|id| *id != steady.id()).collect();
    for id in &others {
        cluster.restart(*id).await.unwrap().ready().await.unwrap();
    }
    stop.send_replace(true);
    let sums = tasks.join_all().await;

    for id in 1..=3 {
        compact(&cluster.node(NodeId(id)).unwrap()).await;
    }
    let wiped = cluster.wipe(others[0]).await.unwrap();
    assert_eq!(wiped.events().borrow().restores, 1);
    let (fourth, address) = cluster.start_spare().await.unwrap();
    wiped.add_voter(fourth, &address).await.unwrap();
    for id in (1..=4).map(NodeId) {
        cluster.restart(id).await.unwrap().ready().await.unwrap();
    }
    for id in (1..=4).map(NodeId) {
        for (account, sum) in &sums {
            assert_eq!(balance(&cluster.node(id).unwrap(), *account).await, *sum, "node {id}, account {account}");
        }
    }
    cluster.verify().await.unwrap();
}

#[tokio::test]
async fn a_full_database_stops_the_node_and_loses_nothing() {
    let site = Site::new(1);
    let limited = |dir: &Path| {
        let bank = Bank::open(dir)?;
        bank.0.execute_batch("PRAGMA max_page_count = 4")?;
        Ok(bank)
    };
    let node = site.place(Replica::on_disk(limited), 1, &[1]).start().await.unwrap();
    let mut last = 1;
    let error = loop {
        match node.submit(deposit(last, u32::MAX)).await {
            Ok(_) => last += 1,
            Err(error) => break error,
        }
    };
    assert!(error.may_have_effect(), "{error}");
    let failure = node.stopped().await.unwrap_err().to_string();
    assert!(failure.contains("disk is full") && failure.contains("start the node again"), "{failure}");
    assert_eq!(node.read_stale(|_| ()), Err(ReplicaError::Stopped));

    let node = site.place(builder(), 1, &[1]).start().await.unwrap();
    assert_eq!(balance(&node, 0).await, -i64::from(last) * i64::from(u32::MAX));
    node.shutdown().await.unwrap();
}

/// It would read records that the first node is about to outdate.
#[tokio::test]
async fn a_second_node_does_not_open_a_database_that_is_in_use() {
    let site = Site::new(1);
    let node = site.place(builder(), 1, &[1]).start().await.unwrap();
    let refuse = |_: &Path| Err::<Bank, _>("it was opened".into());
    let error = site.place(Replica::on_disk(refuse), 1, &[1]).start().await.unwrap_err().to_string();
    assert!(error.contains("in use") && !error.contains("it was opened"), "{error}");
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_database_or_a_log_that_is_lost_is_named() {
    let site = Site::new(1);
    let (dir, aside) = (site.dir.path().join("1"), site.dir.path().join("aside"));
    let start = async || site.place(builder(), 1, &[1]).start().await;
    let node = start().await.unwrap();
    node.submit(deposit(1, 5)).await.unwrap();
    node.shutdown().await.unwrap();

    // The log is whole, and fills a new database.
    fs::remove_dir_all(dir.join("state")).unwrap();
    let node = start().await.unwrap();
    assert_eq!(balance(&node, 1).await, 5);
    compact(&node).await;
    node.shutdown().await.unwrap();

    fs::remove_dir_all(dir.join("snapshots")).unwrap();
    fs::rename(dir.join("state"), &aside).unwrap();
    let error = start().await.unwrap_err();
    assert!(error.is_damage() && error.to_string().contains("its own files are lost"), "{error}");

    // The database is back, and all the rest is gone.
    fs::remove_dir_all(&dir).and_then(|()| fs::create_dir(&dir)).unwrap();
    fs::rename(&aside, dir.join("state")).unwrap();
    let error = start().await.unwrap_err();
    assert!(error.is_damage() && error.to_string().contains("the log is lost"), "{error}");
    assert_eq!(Bank::open(&dir.join("state")).unwrap().balance(1).unwrap(), 5);
}

#[tokio::test]
async fn a_cluster_begins_again_from_a_backup_or_from_one_node() {
    let site = Site::new(3);
    let one = site.place(builder(), 1, &[1, 2]).start().await.unwrap();
    let two = site.place(builder(), 2, &[1, 2]).start().await.unwrap();
    one.submit(deposit(1, 5)).await.unwrap();
    let file = site.dir.path().join("backup");
    two.back_up(&file).await.unwrap();
    crate::replica::assert_refused(two.back_up(&file).await, "exists");
    two.submit(deposit(1, 2)).await.unwrap();
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();

    site.place(builder(), 3, &[3]).restore_async(&file).await.unwrap();
    site.place(builder(), 1, &[1, 2]).survivor_async().await.unwrap().recover().unwrap();
    for (id, expected) in [(3, 6), (1, 8)] {
        let node = site.place(builder(), id, &[id]).start().await.unwrap();
        node.submit(deposit(1, 1)).await.unwrap();
        assert_eq!(balance(&node, 1).await, expected);
        node.shutdown().await.unwrap();
    }
}

/// A database replays nothing at a start, so the node itself has none of the earlier changes.
#[tokio::test]
async fn a_reader_goes_on_after_a_restart_and_reads_a_view_beside_commands() {
    let mut cluster = TestCluster::start_with(3, |_| builder().keep_changes(1 << 20)).await.unwrap();
    let node = cluster.follower().await.unwrap();
    let (cursor, _) = node.submit_with_index(deposit(1, 1)).await.unwrap();
    node.submit(deposit(1, 2)).await.unwrap();
    for id in (1..=3).map(NodeId) {
        cluster.node(id).unwrap().ready().await.unwrap();
    }
    let node = cluster.restart(node.id()).await.unwrap();
    // On a busy machine the other members may answer too late, and the reader is told of a gap.
    let (mut changes, change) = eventually("another member sends the change", async || {
        let mut changes = node.changes_after(cursor);
        let change = changes.next().await.ok()?;
        Some((changes, change))
    })
    .await;
    assert_eq!(change.command.unwrap().amount, 2);

    let (writer, runtime) = (node.clone(), tokio::runtime::Handle::current());
    let seen = changes.read_view(move |view| {
        runtime.block_on(writer.submit(deposit(1, 4))).unwrap();
        runtime.block_on(writer.ready()).unwrap();
        Bank(view).balance(1).unwrap()
    });
    assert_eq!(seen.await, Ok(3));
    assert_eq!(changes.next().await.unwrap().command.unwrap().amount, 4);
}

/// The fence of a node that leads, or is about to.
async fn fence(node: &Node) -> u64 {
    let (tell, mut fences) = tokio::sync::mpsc::unbounded_channel();
    let task =
        tokio::spawn(node.clone().while_leading(move |leadership| std::future::ready(tell.send(leadership.fence()))));
    let fence = fences.recv().await.unwrap();
    task.abort();
    fence
}

#[tokio::test]
async fn fences_and_indexes_rise_across_two_restores_of_one_backup_and_two_recoveries_of_one_copy() {
    let site = Site::new(3);
    let place = |id| site.place(builder(), id, &[id]);
    let (file, copy) = (site.dir.path().join("backup"), site.dir.path().join("copy"));
    let first = place(1).start().await.unwrap();
    first.submit(deposit(1, 5)).await.unwrap();
    first.back_up(&file).await.unwrap();
    let mut known = first.submit_with_index(deposit(1, 1)).await.unwrap().0;
    let mut fences = vec![fence(&first).await];
    first.shutdown().await.unwrap();

    for id in [2, 3] {
        place(id).restore_async(&file).await.unwrap();
        let node = place(id).start().await.unwrap();
        fences.push(fence(&node).await);
        let index = node.submit_with_index(deposit(1, 1)).await.unwrap().0;
        assert!(index > known, "{index} after {known}");
        assert!(matches!(node.changes_after(known).next().await, Err(ReplicaError::Missed { .. })));
        known = index;
        node.shutdown().await.unwrap();
    }

    let dir = site.dir.path().join("3");
    assert!(std::process::Command::new("cp").arg("-a").args([&dir, &copy]).status().unwrap().success());
    for is_copy in [false, true] {
        if is_copy {
            fs::remove_dir_all(&dir).and_then(|()| fs::rename(&copy, &dir)).unwrap();
        }
        place(3).survivor_async().await.unwrap().recover().unwrap();
        let node = place(3).start().await.unwrap();
        fences.push(fence(&node).await);
        let index = node.submit_with_index(deposit(1, 1)).await.unwrap().0;
        assert!(index > known, "{index} after {known}");
        assert!(matches!(node.changes_after(known).next().await, Err(ReplicaError::Missed { .. })));
        assert_eq!(balance(&node, 1).await, 7);
        known = index;
        node.shutdown().await.unwrap();
    }
    assert!(fences.is_sorted_by(|earlier, later| earlier < later), "{fences:?}");
}

#[tokio::test]
async fn a_node_whose_recovery_is_not_finished_does_not_start_and_loses_nothing() {
    let site = Site::new(2);
    let place = |id| site.place(builder(), id, &[1, 2]);
    let dir = site.dir.path().join("1");
    let (one, two) = (place(1).start().await.unwrap(), place(2).start().await.unwrap());
    let (known, _) = one.submit_with_index(deposit(1, 5)).await.unwrap();
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();

    // A crash before the recovery's write leaves the node a member.
    fs::write(dir.join("RECOVERING"), "").unwrap();
    place(1).start().await.unwrap().shutdown().await.unwrap();
    assert!(!dir.join("RECOVERING").exists());

    let open = |dir: &Path| Ok(Faulty { bank: Bank::open(dir)?, fault: Fault::FillsTheDisk, in_memory: [].into() });
    let survivor = site.place(Replica::on_disk(open), 1, &[1, 2]).force(true).survivor_async().await.unwrap();
    let error = survivor.recover_async().await.unwrap_err().to_string();
    assert!(error.contains("the disk is full") && error.contains("repeat the recovery"), "{error}");
    assert_eq!(fs::read_dir(dir.join("snapshots")).unwrap().count(), 0);
    for is_last_step_undone in [true, false] {
        let error = place(1).start().await.unwrap_err();
        assert!(matches!(error, StartError::RecoveryUnfinished) && !error.is_damage(), "{error}");
        place(1).force(true).survivor_async().await.unwrap().recover_async().await.unwrap();
        if is_last_step_undone {
            fs::write(dir.join("RECOVERING"), "").unwrap();
        }
    }

    let one = place(1).start().await.unwrap();
    assert_eq!(balance(&one, 1).await, 5);
    let lost = LogIndex(known.0 + 100);
    assert!(one.submit_with_index(deposit(1, 1)).await.unwrap().0 > lost);
    assert!(matches!(one.changes_after(lost).next().await, Err(ReplicaError::Missed { .. })));
    one.shutdown().await.unwrap();
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    StoresNoRecords,
    KeepsRecordsInMemory,
    StoresOnlyTheFirstRecord,
    RestoresOnTop,
    FixesItsViewTooLate,
    FillsTheDisk,
}

struct Faulty {
    bank: Bank,
    fault: Fault,
    in_memory: std::collections::BTreeMap<u32, Vec<u8>>,
}

impl DiskApp for Faulty {
    type Command = Transfer;
    type Reply = Outcome;

    fn begin(&mut self) -> Result<(), AppError> {
        self.bank.begin()
    }

    fn apply(&mut self, index: LogIndex, transfer: Transfer) -> Result<Outcome, AppError> {
        self.bank.apply(index, transfer)
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), AppError> {
        self.in_memory.extend(records.iter().cloned());
        self.bank.commit(match self.fault {
            Fault::StoresNoRecords | Fault::KeepsRecordsInMemory => &[],
            Fault::StoresOnlyTheFirstRecord => &records[..1],
            Fault::RestoresOnTop | Fault::FixesItsViewTooLate | Fault::FillsTheDisk => records,
        })
    }

    fn records(&self) -> Result<Vec<Record>, AppError> {
        match self.fault {
            Fault::KeepsRecordsInMemory => Ok(self.in_memory.clone().into_iter().collect()),
            _ => self.bank.records(),
        }
    }

    fn sync(&mut self) -> Result<(), AppError> {
        self.bank.sync()
    }

    fn snapshot(&self) -> Result<SnapshotWriter, AppError> {
        if self.fault == Fault::FillsTheDisk {
            return Ok(Box::new(|out| {
                out.write_all(&vec![0; 4 << 20])?;
                Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is full").into())
            }));
        }
        self.bank.snapshot()
    }

    fn restore(&mut self, data: &mut dyn Read) -> Result<(), AppError> {
        if self.fault == Fault::RestoresOnTop {
            let mut old = Vec::new();
            self.bank.snapshot()?(&mut old)?;
            return self.bank.restore(&mut old.chain(data));
        }
        self.bank.restore(data)
    }

    fn background_checksum(&self) -> Result<Option<BackgroundChecksum>, AppError> {
        if self.fault == Fault::FixesItsViewTooLate {
            let file = self.bank.reader();
            let open = move || Ok::<_, AppError>(Bank(rusqlite::Connection::open(file)?));
            return Ok(Some(Box::new(move || open()?.background_checksum()?.ok_or("no checksum")?())));
        }
        self.bank.background_checksum()
    }
}

#[test]
fn an_application_that_forgets_its_records_fails_the_conformance_test() {
    for (fault, complaint) in [
        (Fault::StoresNoRecords, "`records` does not return what its `commit` was given"),
        (Fault::KeepsRecordsInMemory, "is it stored?"),
        (Fault::StoresOnlyTheFirstRecord, "damaged or incomplete"),
        (Fault::RestoresOnTop, "one that had a state"),
        (Fault::FixesItsViewTooLate, "sees a later command"),
    ] {
        let open = move |dir: &Path| Ok(Faulty { bank: Bank::open(dir)?, fault, in_memory: [].into() });
        let transfers = [deposit(1, 5), deposit(2, 3), deposit(1, 1), deposit(3, 4)];
        let panic = catch_unwind(|| check_disk_app(open, &transfers)).expect_err("it is not right");
        let message = panic.downcast_ref::<String>().cloned().unwrap_or_default();
        assert!(message.contains(complaint), "{fault:?}: {message}");
    }
}

/// It would read the records while the first node is still applying, and so apply those commands again.
#[tokio::test]
async fn a_second_node_in_the_same_directory_does_not_open_the_database() {
    let site = Site::new(1);
    let _first = site.place(builder(), 1, &[1]).start().await.unwrap();
    let second = Replica::on_disk(|_: &Path| Err::<Bank, _>("it was opened".into()));
    let error = site.place(second, 1, &[1]).start().await.map(drop).unwrap_err().to_string();
    assert!(error.contains("in use"), "{error}");
}
