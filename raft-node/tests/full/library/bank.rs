//! The example `bank` of `docs/library/sqlite.md`, with its SQLite database, on real nodes.

#[path = "../../../examples/bank.rs"]
#[expect(dead_code, reason = "its `main` is not that of the tests")]
mod example;

use raft_node::sqlite::rusqlite::{self, ffi};
use raft_node::sqlite::{SqlApp, Sqlite, Transaction};
use raft_node::testing::TestCluster;
use raft_node::{NodeId, OnDisk, Replica, ReplicaBuilder, ReplicaError};

use self::example::{Bank, Outcome, Transfer};
use testkit::apps::keep_no_entries;
use testkit::{Load, Site, eventually};

type Node = Replica<OnDisk<Sqlite<Bank>>>;

fn deposit(to: u32, amount: u32) -> Transfer {
    Transfer { from: 0, to, amount }
}

async fn balance(node: &Node, account: u32) -> i64 {
    node.query(move |db| example::balance(db, account)).await.unwrap()
}

/// A node that keeps no entries behind its snapshots, so that others get those.
fn builder() -> ReplicaBuilder<OnDisk<Sqlite<Bank>>> {
    Replica::sqlite::<Bank>().snapshot_policy(keep_no_entries())
}

async fn compact(node: &Node) {
    // A node that is still applying may make a snapshot that reaches further than the compaction.
    node.ready().await.unwrap();
    let index = node.raft().snapshot().await.unwrap();
    let is_compacted = async || node.raft().status().await.ok().filter(|status| status.log_start.index >= index);
    eventually("the log is compacted", is_compacted).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_transfer_is_applied_once_across_crashes_a_wiped_node_and_a_fourth_voter() {
    let mut cluster = TestCluster::start_with(3, |_| builder()).await.unwrap();
    let steady = cluster.follower().await.unwrap();
    let mut load = Load::new();
    for account in 1..=8 {
        let node = steady.clone();
        load.spawn(&account.to_string(), move |_| {
            let node = node.clone();
            async move {
                assert_eq!(node.submit(deposit(account, 1)).await, Ok(Outcome::Done));
                testkit::Outcome::Acknowledged(())
            }
        });
    }
    let others: Vec<_> = (1..=3).map(NodeId).filter(|id| *id != steady.id()).collect();
    for id in &others {
        cluster.restart(*id).await.unwrap().ready().await.unwrap();
    }
    let history = load.finish().await;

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
        for (account, deposits) in history.objects() {
            let balance = balance(&cluster.node(id).unwrap(), account.parse().unwrap()).await;
            assert_eq!(usize::try_from(balance), Ok(deposits.len()), "node {id}, account {account}");
        }
    }
    cluster.verify().await.unwrap();
}

/// The bank, on a disk that is full at the fifth account.
struct SmallDisk;

impl SqlApp for SmallDisk {
    type Command = Transfer;
    type Reply = Outcome;
    const MIGRATIONS: &[&str] = Bank::MIGRATIONS;

    fn apply(tx: &Transaction, transfer: Transfer) -> rusqlite::Result<Outcome> {
        let is_full = transfer.to == 5;
        let outcome = Bank::apply(tx, transfer)?;
        if is_full { Err(rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_FULL), None)) } else { Ok(outcome) }
    }
}

#[tokio::test]
async fn a_full_database_stops_the_node_and_loses_nothing() {
    let site = Site::new();
    let node = site.place(Replica::sqlite::<SmallDisk>(), 1, &[1]).start().await.unwrap();
    let mut last = 1;
    let error = loop {
        match node.submit(deposit(last, u32::MAX)).await {
            Ok(_) => last += 1,
            Err(error) => break error,
        }
    };
    assert!(error.may_have_effect(), "{error}");
    let failure = node.stopped().await.unwrap_err().to_string();
    assert!(failure.contains("is full") && failure.contains("restart the node"), "{failure}");
    assert_eq!(node.read_stale(|_| ()), Err(ReplicaError::Stopped));

    let node = site.place(builder(), 1, &[1]).start().await.unwrap();
    assert_eq!(balance(&node, 0).await, -i64::from(last) * i64::from(u32::MAX));
    node.shutdown().await.unwrap();
}
