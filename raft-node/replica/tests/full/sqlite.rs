//! The SQLite layer on real nodes.

use std::time::Duration;

use raft_node_replica::sqlite::{Connection, SqlApp, SqlQueries, Sqlite, Transaction, rusqlite, schema_version};
use raft_node_replica::testing::{TestCluster, check_disk_app};
use raft_node_replica::{NodeId, OnDisk, Replica, ReplicaBuilder};
use serde::{Deserialize, Serialize};
use testkit::apps::{assert_refused, http_get, sees};
use testkit::{Site, eventually};

const VOTERS: [u64; 3] = [1, 2, 3];
/// The second depends on the rows that it meets, so it must have the same place in the log on every node.
const MIGRATIONS: [&str; 2] =
    ["CREATE TABLE names (name TEXT PRIMARY KEY)", "CREATE TABLE early AS SELECT name FROM names"];

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Add(String),
    /// Since version 2.
    CountEarly,
}

struct Names<const VERSION: usize>;
type Node<const VERSION: usize> = Replica<OnDisk<Sqlite<Names<VERSION>>>>;

fn count(db: &Connection, table: &str) -> rusqlite::Result<u32> {
    db.query_one(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0))
}

fn add(name: &str) -> Command {
    Command::Add(name.to_owned())
}

impl<const VERSION: usize> SqlApp for Names<VERSION> {
    type Command = Command;
    type Reply = u32;
    const MIGRATIONS: &[&str] = MIGRATIONS.split_at(VERSION).0;

    fn needs(command: &Command) -> u32 {
        if *command == Command::CountEarly { 2 } else { 1 }
    }

    fn apply(tx: &Transaction, command: Command) -> rusqlite::Result<u32> {
        let Command::Add(name) = command else { return count(tx, "early") };
        tx.execute("INSERT INTO names VALUES (?)", [name])?;
        count(tx, "names")
    }
}

impl<const VERSION: usize> SqlQueries for Names<VERSION> {
    type Query = String;
    type Answer = u32;

    fn query(db: &Connection, table: String) -> rusqlite::Result<u32> {
        count(db, &table)
    }

    fn is_quick(table: &String) -> bool {
        table.starts_with('n')
    }
}

fn builder<const VERSION: usize>(
    site: &Site,
    id: u64,
    voters: &[u64],
) -> ReplicaBuilder<OnDisk<Sqlite<Names<VERSION>>>> {
    site.place(Replica::sqlite::<Names<VERSION>>(), id, voters).timeout(Duration::from_mins(1))
}

async fn change<const FROM: usize, const TO: usize>(site: &Site, node: Node<FROM>) -> Node<TO> {
    node.shutdown().await.unwrap();
    builder(site, node.id().0, &VOTERS).start().await.unwrap()
}

#[tokio::test]
async fn a_migration_runs_at_one_index_once_all_members_have_it() {
    let site = Site::new();
    let old = async |id| builder::<1>(&site, id, &VOTERS).start().await.unwrap();
    let (one, two, three) = (old(1).await, old(2).await, old(3).await);
    assert_eq!(one.submit(add("a")).await, Ok(1));

    let one: Node<2> = change(&site, one).await;
    let two: Node<2> = change(&site, two).await;
    assert_eq!(one.submit(add("b")).await, Ok(2));
    assert_refused(one.submit(Command::CountEarly).await, "node 3 has version 1");
    assert_eq!(one.query(schema_version).await, Ok(1));
    assert_refused(one.query(|db| count(db, "early")).await, "no such table");
    let two: Node<1> = change(&site, two).await;
    assert_eq!(two.submit(add("c")).await, Ok(3));
    three.verify().await.unwrap();

    let two: Node<2> = change(&site, two).await;
    let three: Node<2> = change(&site, three).await;
    sees(&three, |view| view.required_version == 2).await;
    assert_eq!(two.submit(add("d")).await, Ok(4));
    assert_eq!(one.submit(Command::CountEarly).await, Ok(3));

    // Without its database, the node replays the whole log.
    three.shutdown().await.unwrap();
    let refusal = builder::<1>(&site, 3, &VOTERS).start().await.unwrap_err().to_string();
    assert!(refusal.contains("requires version 2"), "{refusal}");
    std::fs::remove_dir_all(site.data_dir(three.id()).join("state")).unwrap();
    let three = builder::<2>(&site, 3, &VOTERS).start().await.unwrap();
    assert_eq!(three.query(|db| count(db, "early")).await, Ok(3));
    one.verify().await.unwrap();
    for node in [one, two, three] {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_new_cluster_has_all_migrations_without_its_last_member_which_stops_if_it_is_older() {
    let site = Site::new();
    let new = async |id| {
        // The node bootstraps without an answer from all initial members.
        let dir = site.data_dir(NodeId(id));
        std::fs::create_dir(&dir).and_then(|()| std::fs::write(dir.join("NEW_CLUSTER"), "")).unwrap();
        builder::<2>(&site, id, &VOTERS).start().await.unwrap()
    };
    let (one, two) = (new(1).await, new(2).await);
    assert_eq!(two.query(|db| count(db, "early")).await, Ok(0));
    let three = builder::<1>(&site, 3, &VOTERS).start().await.unwrap();
    let failure = three.stopped().await.unwrap_err().to_string();
    assert!(failure.contains("requires version 2"), "{failure}");
    for node in [one, two] {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn an_older_backup_is_migrated_and_a_newer_one_is_refused() {
    let site = Site::for_one();
    let [older, newer] = ["older", "newer"].map(|name| site.dir().join(name));
    let node = builder::<1>(&site, 1, &[1]).start().await.unwrap();
    node.submit(add("a")).await.unwrap();
    node.back_up(&older).await.unwrap();
    node.shutdown().await.unwrap();

    builder::<2>(&site, 2, &[2]).restore_async(&older).await.unwrap();
    let node = builder::<2>(&site, 2, &[2]).start().await.unwrap();
    assert_eq!(node.submit(Command::CountEarly).await, Ok(1));
    node.back_up(&newer).await.unwrap();
    node.shutdown().await.unwrap();

    let error = builder::<1>(&site, 3, &[3]).restore_async(&newer).await.unwrap_err().to_string();
    assert!(error.contains("requires version 2"), "{error}");
}

#[tokio::test]
async fn a_remote_is_told_of_a_failed_query_and_of_a_rolled_back_command_which_is_no_change() {
    let serving = |_| Replica::sqlite::<Names<2>>().serve_clients(|_, _| true);
    let cluster = TestCluster::start_with(3, serving).await.unwrap();
    let remote = cluster.remote("web").await.unwrap();
    assert_eq!(remote.query("early".into()).await, Ok(0));
    for missing in ["none, quick", "missing"] {
        assert_refused(remote.query(missing.into()).await, "no such table");
    }

    let follower = cluster.follower().await.unwrap();
    let mut changes = follower.changes();
    assert_eq!(remote.submit(add("a")).await, Ok(1));
    assert_eq!(changes.read_view(|view| count(&view, "names")).await, Ok(Ok(1)));
    assert_refused(remote.submit(add("a")).await, "UNIQUE constraint failed");
    assert_refused(follower.submit(add("a")).await, "UNIQUE constraint failed");
    assert_eq!(remote.submit(add("b")).await, Ok(2));
    assert_eq!(changes.next().await.unwrap().command, Some(add("b")));
    assert_eq!(remote.query("names".into()).await, Ok(2));
    cluster.verify().await.unwrap();
}

/// Follows version 1 of `Names`. A command takes the lock with its name, for 100 ms.
struct Locks<const USES_TIME: bool = true>;

impl<const USES_TIME: bool> SqlApp for Locks<USES_TIME> {
    type Command = String;
    type Reply = ();
    const MIGRATIONS: &[&str] = &[MIGRATIONS[0], "CREATE TABLE locks (name TEXT PRIMARY KEY, until INTEGER NOT NULL)"];
    const USES_TIME: bool = USES_TIME;

    fn apply(tx: &Transaction, name: String) -> rusqlite::Result<()> {
        let now = if USES_TIME { tx.now()? } else { Duration::ZERO };
        tx.execute("INSERT INTO locks VALUES (?, ? + 100)", (name, millis(now))).map(drop)
    }

    fn advance_time(tx: &Transaction, now: Duration) -> rusqlite::Result<()> {
        tx.execute("DELETE FROM locks WHERE until <= ?", [millis(now)]).map(drop)
    }

    fn next_deadline(db: &Connection) -> rusqlite::Result<Option<Duration>> {
        let until: Option<i64> = db.query_one("SELECT min(until) FROM locks", [], |row| row.get(0))?;
        Ok(until.map(|until| Duration::from_millis(until as u64)))
    }

    fn deadline_events(db: &Connection, now: Duration) -> rusqlite::Result<Vec<impl Serialize + use<USES_TIME>>> {
        let mut due = db.prepare_cached("SELECT name FROM locks WHERE until <= ? ORDER BY name")?;
        due.query_map([millis(now)], |row| row.get::<_, String>(0))?.collect()
    }
}

fn millis(time: Duration) -> i64 {
    time.as_millis().try_into().unwrap()
}

#[tokio::test]
async fn a_deadline_passes_without_a_command_and_has_its_events() {
    check_disk_app(Sqlite::<Locks>::open, &["a", "b", "a"].map(str::to_owned));
    let site = Site::for_one();
    let node = site.place(Replica::sqlite::<Locks>(), 1, &[1]).start().await.unwrap();
    let mut changes = node.changes();
    node.submit("door".into()).await.unwrap();
    while changes.next().await.unwrap().events::<String>().unwrap() != ["door"] {}
    assert_eq!(node.query(|db| count(db, "locks")).await, Ok(0));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn an_upgrade_can_bring_the_time_together_with_the_table_of_its_deadlines() {
    let site = Site::for_one();
    let node = builder::<1>(&site, 1, &[1]).start().await.unwrap();
    assert_eq!(node.query(schema_version).await, Ok(1));
    node.shutdown().await.unwrap();
    let node = site.place(Replica::sqlite::<Locks>(), 1, &[1]).start().await.unwrap();
    node.submit("door".into()).await.unwrap();
    eventually("the lock expires", async || node.query(|db| count(db, "locks")).await == Ok(0)).await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_deadline_without_the_time_is_noticed_in_the_table_of_a_later_migration() {
    let site = Site::for_one();
    let node = builder::<1>(&site, 1, &[1]).start().await.unwrap();
    assert_eq!(node.query(schema_version).await, Ok(1));
    node.shutdown().await.unwrap();
    let metrics = testkit::free_address();
    let node = site.place(Replica::sqlite::<Locks<false>>(), 1, &[1]).metrics(metrics).start().await.unwrap();
    node.submit("door".into()).await.unwrap();
    eventually("the probe fails", async || http_get(metrics, "/health").await.contains("USES_TIME")).await;
    node.shutdown().await.unwrap();
}
