use std::assert_matches;
use std::fs;
use std::path::Path;
use std::time::Duration;

use raft_core::LogIndex;
use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::types::Value;
use rusqlite::{Batch, Connection};
use tempfile::{TempDir, tempdir};

use super::error::Error;
use super::guard::Access;
use super::pool::IDLE_LIMIT;
use super::store::FILE;
use super::{SqlApp, SqlQueries, Sqlite, Transaction, schema, wal};
use crate::{Answering, AppError, BackgroundReads as _, DiskApp, Rejected, TryQueries};

const FIRST: &str = "
    CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, v UNIQUE);
    CREATE TABLE child (parent REFERENCES t ON DELETE CASCADE);
    CREATE TABLE stamped (v, at DEFAULT CURRENT_TIMESTAMP);
    CREATE VIRTUAL TABLE words USING fts5(text);";
/// Rebuilds `t`, which `child` refers to.
const SECOND: &str = "
    CREATE TABLE new (id INTEGER PRIMARY KEY AUTOINCREMENT, v UNIQUE CHECK (v != 'bad'));
    INSERT INTO new SELECT * FROM t;
    DROP TABLE t;
    ALTER TABLE new RENAME TO t;
    ALTER TABLE t ADD COLUMN day CHECK (day = date(day));";
const PROGRAMS: [&[&str]; 3] = [&[FIRST], &[FIRST, SECOND], &["CREATE TABLE edited (v)", SECOND]];

/// Its commands and queries are SQL scripts. The result is the first column of all rows.
struct Scripts<const PROGRAM: usize>;
type Old = Scripts<0>;
type New = Scripts<1>;
type Edited = Scripts<2>;

fn run(db: &Connection, script: &str) -> rusqlite::Result<String> {
    let mut values = Vec::new();
    let mut batch = Batch::new(db, script);
    while let Some(mut statement) = batch.next()? {
        for value in statement.query_map([], |row| row.get(0))? {
            values.push(match value? {
                Value::Integer(integer) => integer.to_string(),
                Value::Text(text) => text,
                other => format!("{other:?}"),
            });
        }
    }
    Ok(values.join(" "))
}

impl<const PROGRAM: usize> SqlApp for Scripts<PROGRAM> {
    type Command = String;
    type Reply = String;
    const MIGRATIONS: &[&str] = PROGRAMS[PROGRAM];

    fn needs(script: &String) -> u32 {
        if script.contains("day") { 2 } else { 1 }
    }

    fn apply(tx: &Transaction, script: String) -> rusqlite::Result<String> {
        match script.strip_prefix("ignoring errors: ") {
            Some(scripts) => Ok(scripts.split(';').filter_map(|script| run(tx, script).ok()).collect()),
            None => run(tx, &script),
        }
    }
}

impl<const PROGRAM: usize> SqlQueries for Scripts<PROGRAM> {
    type Query = String;
    type Answer = String;
    const QUERY_TIMEOUT: Duration = Duration::from_millis(200);

    fn query(db: &Connection, script: String) -> rusqlite::Result<String> {
        run(db, &script)
    }
}

fn open<A: SqlApp>(dir: &Path, version: u32) -> Sqlite<A> {
    let mut db = Sqlite::open(dir).unwrap();
    db.begin().unwrap();
    db.migrate(version).unwrap();
    db.commit(&[]).unwrap();
    db
}

fn new<A: SqlApp>(version: u32) -> (TempDir, Sqlite<A>) {
    let dir = tempdir().unwrap();
    let db = open(dir.path(), version);
    (dir, db)
}

/// Applies a command in a transaction of its own, which is committed unless a node would stop.
fn apply<const P: usize>(db: &mut Sqlite<Scripts<P>>, script: &str) -> Result<String, AppError> {
    db.begin().unwrap();
    let outcome = db.apply(LogIndex(1), script.to_owned());
    if outcome.as_ref().err().is_none_or(|error| error.is::<Rejected>()) {
        db.commit(&[(7, vec![7])]).unwrap();
    }
    outcome
}

fn query<const P: usize>(db: &Sqlite<Scripts<P>>, script: &str) -> Result<String, AppError> {
    match db.try_query(script.to_owned())? {
        Answering::Now(answer) => Ok(answer),
        Answering::Later(answer) => answer(),
    }
}

fn checksum(db: &impl DiskApp) -> u64 {
    db.background_checksum().unwrap().unwrap()().unwrap().unwrap()
}

fn snapshot(db: &impl DiskApp) -> Vec<u8> {
    let mut bytes = Vec::new();
    db.snapshot().unwrap()(&mut bytes).unwrap();
    bytes
}

fn restore(db: &mut impl DiskApp, mut snapshot: &[u8]) -> Result<(), AppError> {
    db.begin()?;
    db.restore(&mut snapshot)?;
    db.commit(&[(0, vec![1])])?;
    db.sync()
}

fn own(error: AppError) -> Error {
    *error.downcast().unwrap()
}

fn wal_bytes(dir: &TempDir) -> u64 {
    fs::metadata(dir.path().join("state.db-wal")).map_or(0, |file| file.len())
}

/// What a crash of the process would leave.
fn crash_image(dir: &TempDir) -> TempDir {
    let image = tempdir().unwrap();
    let copy = std::process::Command::new("cp").arg("-r").arg(dir.path().join(".")).arg(image.path()).status();
    assert!(copy.unwrap().success());
    image
}

#[test]
fn the_layer_keeps_the_contract_of_a_disk_app() {
    let commands = [
        "INSERT INTO t (v) VALUES ('a'), ('b') RETURNING id",
        "SELECT last_insert_rowid(); SELECT changes()",
        "INSERT INTO words VALUES ('one two'); INSERT INTO child VALUES (1)",
        "INSERT INTO t (v) VALUES ('c'); INSERT INTO t (v) VALUES ('a')",
        "INSERT INTO words VALUES ('two three')",
        "UPDATE t SET day = date('2024-02-28', '+1 day'); SELECT last_insert_rowid()",
        "SELECT text FROM words('two') ORDER BY rowid; SELECT count(*) FROM child",
    ];
    crate::testing::check_disk_app(Sqlite::<New>::open, &commands.map(str::to_owned));
}

#[test]
fn a_command_that_fails_on_every_node_is_rolled_back_alone() {
    let (_dir, mut db) = new::<New>(2);
    db.begin().unwrap();
    db.apply(LogIndex(1), "INSERT INTO t (v) VALUES ('kept')".into()).unwrap();
    for failing in [
        "INSERT INTO t (v) VALUES ('kept')",
        "INSERT INTO child VALUES (99)",
        "INSERT INTO t (id) VALUES ('text')",
        "SELECT json('{')",
        "SELECT * FROM missing",
        "SAVEPOINT own; nonsense",
    ] {
        let error = db.apply(LogIndex(2), format!("INSERT INTO t (v) VALUES ('undone'); {failing}")).unwrap_err();
        assert!(error.is::<Rejected>(), "{failing}: {error}");
    }
    db.commit(&[]).unwrap();
    assert_eq!(query(&db, "SELECT v FROM t").unwrap(), "kept");
}

#[test]
fn what_would_break_the_layer_or_differ_between_nodes_is_rejected() {
    let (_dir, mut db) = new::<New>(1);
    let before = checksum(&db);
    for forbidden in [
        "COMMIT",
        "ROLLBACK",
        "RELEASE raft_command",
        "ATTACH ':memory:' AS other",
        "PRAGMA defer_foreign_keys = ON",
        "SELECT * FROM pragma_page_count",
        "CREATE TEMP TABLE x (v)",
        "CREATE TABLE temp.x (v)",
        "CREATE TEMP VIEW x AS SELECT 1",
        "DELETE FROM raft_records",
        "SELECT count(*) FROM raft_records",
        "UPDATE RAFT_MIGRATIONS SET sql = ''",
        "DROP TABLE raft_migrations",
        "SELECT random()",
        "SELECT total_changes()",
        "INSERT INTO stamped (v) VALUES (1)",
        "SELECT unixepoch()",
        "SELECT datetime('NOW')",
        "SELECT strftime('%s')",
        "SELECT timediff('2024-01-01', 'now')",
        "SELECT datetime(0, 'unixepoch', 'localtime')",
        "INSERT INTO t (id) VALUES (9223372036854775807)",
        "INSERT INTO t (id) VALUES (9223372036854775806)",
    ] {
        let error = apply(&mut db, &format!("ignoring errors: INSERT INTO t (v) VALUES (1); {forbidden}"))
            .expect_err(forbidden);
        assert!(error.is::<Rejected>() && error.to_string().contains("is not allowed"), "{forbidden}: {error}");
    }
    assert_eq!(checksum(&db), before);
    let dates = "SELECT datetime(86400, 'unixepoch', 'subsec'); SELECT strftime('%Y', '2024-05-06')";
    assert_eq!(apply(&mut db, dates).unwrap(), "1970-01-02 00:00:00.000 2024");
}

#[test]
fn a_rollback_of_the_whole_transaction_stops_the_node_and_commits_nothing() {
    let (dir, mut db) = new::<New>(2);
    let script = "ignoring errors: INSERT OR ROLLBACK INTO t (v) VALUES ('bad'); INSERT INTO t (v) VALUES ('alone')";
    assert_matches!(own(apply(&mut db, script).unwrap_err()), Error::RolledBack);
    drop(db);
    assert_eq!(query(&open::<New>(dir.path(), 2), "SELECT count(*) FROM t").unwrap(), "0");
}

#[test]
fn a_full_disk_and_a_statement_that_is_ahead_of_the_schema_stop_the_node() {
    let (_dir, mut db) = new::<New>(1);
    assert_matches!(own(apply(&mut db, "SELECT day FROM t").unwrap_err()), Error::OlderSchema { version: 1, .. });

    let (_dir, db) = new::<New>(2);
    let writer = db.database().connect(Access::Write).unwrap();
    writer.db.execute_batch("PRAGMA max_page_count = 1; BEGIN").unwrap();
    let error = writer.lend(|db| run(db, "INSERT INTO t (v) VALUES (zeroblob(1000000))")).unwrap_err();
    assert_eq!(error.cause(), super::error::Cause::Node, "{error}");
}

#[test]
fn a_bad_value_stops_no_node_that_has_a_pending_migration() {
    let (_dir, mut db) = new::<New>(1);
    apply(&mut db, "INSERT INTO words VALUES ('one')").unwrap();
    for script in [
        "SELECT json('{')",
        "SELECT json_extract('{}', 'x')",
        "SELECT json_array(x'ff00')",
        "SELECT json_object(1, 2)",
        "SELECT abs(-9223372036854775807 - 1)",
        "SELECT 'a' LIKE hex(zeroblob(50000))",
        "SELECT 'a' LIKE 'a' ESCAPE 'too long'",
        "SELECT text FROM words('AND')",
        "SELECT text FROM words('\"')",
        "SELECT text FROM words('*x')",
    ] {
        let error = apply(&mut db, script).expect_err(script);
        assert!(error.is::<Rejected>(), "{script}: {error}");
    }
}

#[test]
fn a_migration_keeps_the_rows_that_refer_to_a_rebuilt_table() {
    let (dir, mut db) = new::<Old>(1);
    apply(&mut db, "INSERT INTO t (v) VALUES ('a'); INSERT INTO child VALUES (1)").unwrap();
    drop(db);
    let mut db = open::<New>(dir.path(), 2);
    assert_eq!(apply(&mut db, "SELECT count(*) FROM child; DELETE FROM t; SELECT count(*) FROM child").unwrap(), "1 0");
}

#[test]
fn a_program_with_other_migrations_refuses_the_database_and_its_snapshot() {
    let (dir, db) = new::<New>(2);
    let bytes = snapshot(&db);
    drop(db);
    assert_matches!(own(Sqlite::<Old>::open(dir.path()).unwrap_err()), Error::NewerSchema { found: 2, own: 1 });
    assert_matches!(own(Sqlite::<Edited>::open(dir.path()).unwrap_err()), Error::Edited(1));
    assert_matches!(own(restore(&mut new::<Old>(1).1, &bytes).unwrap_err()), Error::NewerSchema { .. });
}

#[test]
fn a_pending_migration_that_would_fail_keeps_the_node_from_starting_and_changes_nothing() {
    let (dir, mut db) = new::<Old>(1);
    apply(&mut db, "INSERT INTO t (v) VALUES ('bad')").unwrap();
    drop(db);
    assert_matches!(own(Sqlite::<New>::open(dir.path()).unwrap_err()), Error::Migration { version: 2, .. });
    apply(&mut open::<Old>(dir.path(), 1), "DELETE FROM t").unwrap();
    drop(Sqlite::<New>::open(dir.path()).unwrap());
    Sqlite::<Old>::open(dir.path()).unwrap();
}

#[test]
fn a_migration_must_not_let_a_command_fail_its_whole_batch() {
    for sql in [
        "CREATE TABLE x (v REFERENCES t DEFERRABLE initially\ndeferred)",
        "CREATE TABLE x (v UNIQUE ON CONFLICT ROLLBACK)",
        "CREATE TRIGGER x BEFORE INSERT ON t BEGIN SELECT RAISE(ROLLBACK, 'no'); END",
        "CREATE TRIGGER x BEFORE INSERT ON t BEGIN SELECT RAISE(/* it's all */ ROLLBACK, 'no'); END",
        "INSERT INTO child VALUES (99)",
        "COMMIT",
    ] {
        let (_dir, db) = new::<Old>(1);
        let writer = db.database().connect(Access::Write).unwrap();
        writer.run("BEGIN").unwrap();
        let Err(Error::Migration { version: 2, source }) = schema::migrate(&writer, &[FIRST, sql]) else {
            panic!("{sql}")
        };
        assert_matches!(*source, Error::Forbidden(_) | Error::ForeignKey(_), "{sql}");
    }
}

#[test]
fn a_comment_or_a_string_in_a_migration_may_have_any_words() {
    let (_dir, db) = new::<Old>(1);
    let writer = db.database().connect(Access::Write).unwrap();
    writer.run("BEGIN").unwrap();
    let sql = "CREATE TABLE x (v DEFAULT 'commit or rollback it' -- initially deferred\n)";
    schema::migrate(&writer, &[FIRST, sql]).unwrap();
}

#[test]
fn a_restore_is_atomic_and_leaves_an_open_view_its_state() {
    let (_source_dir, mut source) = new::<Old>(1);
    apply(&mut source, "INSERT INTO t (v) VALUES ('restored'); INSERT INTO child SELECT NULL FROM t").unwrap();
    let (dir, mut db) = new::<New>(2);
    apply(&mut db, "INSERT INTO t (v) VALUES ('former')").unwrap();
    let view = db.view().unwrap();

    db.begin().unwrap();
    db.restore(&mut &snapshot(&source)[..]).unwrap();
    let before_commit = crash_image(&dir);
    db.commit(&[(0, vec![1])]).unwrap();
    let after_commit = crash_image(&dir);
    let torn = crash_image(&dir);
    let wal = fs::File::options().write(true).open(torn.path().join("state.db-wal")).unwrap();
    wal.set_len(wal_bytes(&dir) - 1).unwrap();

    assert_eq!(run(&view, "SELECT v FROM t").unwrap(), "former");
    assert_eq!(checksum(&db), checksum(&source));
    for (image, value, key) in [(before_commit, "former", 7), (torn, "former", 7), (after_commit, "restored", 0)] {
        let db = Sqlite::<New>::open(image.path()).unwrap();
        assert_eq!(query(&db, "SELECT v FROM t").unwrap(), value);
        assert_eq!(db.records().unwrap().into_iter().map(|(key, _)| key).collect::<Vec<_>>(), [key]);
        drop(db);
        assert_eq!(fs::read_dir(image.path()).unwrap().count(), 1, "only the database is left");
    }
}

#[test]
fn a_truncated_corrupt_or_foreign_snapshot_is_refused() {
    let (dir, mut db) = new::<Old>(1);
    apply(&mut db, "INSERT INTO t (v) VALUES ('kept')").unwrap();
    let whole = snapshot(&db);
    drop(db);
    let mut corrupt = whole.clone();
    corrupt[whole.len() - 4096..].fill(0xff);
    let foreign = dir.path().join("foreign");
    Connection::open(&foreign).unwrap().execute_batch(FIRST).unwrap();
    let cut = |bytes: usize| whole[..whole.len() - bytes].to_vec();
    for bytes in [Vec::new(), b"1 10\n".to_vec(), cut(1), cut(4096), corrupt, fs::read(foreign).unwrap()] {
        let mut db = open::<Old>(dir.path(), 1);
        restore(&mut db, &bytes).unwrap_err();
        assert_eq!(query(&db, "SELECT v FROM t").unwrap(), "kept");
    }
}

#[test]
fn the_checksum_covers_schema_and_rows_but_neither_layout_nor_records() {
    let (_dir, mut db) = new::<Old>(1);
    let mut seen = vec![checksum(&db)];
    apply(&mut db, "INSERT INTO child VALUES (NULL); INSERT INTO stamped VALUES (zeroblob(99999), 0)").unwrap();
    apply(&mut db, "DELETE FROM child; DELETE FROM stamped").unwrap();
    assert_eq!(checksum(&db), seen[0]);
    for change in [
        "INSERT INTO stamped VALUES (1, 2)",
        "UPDATE stamped SET v = '1'",
        "UPDATE stamped SET v = 2, at = 1",
        "INSERT INTO words VALUES ('a')",
        "CREATE INDEX i ON stamped (v)",
        "INSERT INTO t (v) VALUES (1); DELETE FROM t",
    ] {
        apply(&mut db, change).unwrap();
        assert!(!seen.contains(&checksum(&db)), "{change}");
        seen.push(checksum(&db));
    }
}

#[test]
fn the_stored_form_and_the_checksum_stay_as_they_are() {
    let (dir, mut db) = new::<Old>(1);
    apply(&mut db, "INSERT INTO stamped VALUES (1, 'a'), (0.5, x'00'), (NULL, NULL)").unwrap();
    let bytes = snapshot(&db);
    assert_eq!(
        (&bytes[..18], &bytes[60..64], &bytes[68..72]),
        (&b"SQLite format 3\0\x10\0"[..], &b"\0\0\0\x01"[..], &b"Raft"[..])
    );
    let file = Connection::open(dir.path().join(FILE)).unwrap();
    assert_eq!(run(&file, "SELECT key || ':' || hex(record) FROM raft_records").unwrap(), "0: 8:07");
    assert_eq!(run(&file, "SELECT version || sql FROM raft_migrations").unwrap(), format!("1{FIRST}"));
    assert_eq!(checksum(&db), 26_073_330_189);
}

#[test]
fn a_query_changes_nothing_and_has_a_time_limit() {
    let (_dir, db) = new::<Old>(1);
    for script in ["INSERT INTO t (v) VALUES (1)", "COMMIT", "CREATE TEMP TABLE x (v)", "PRAGMA cache_size = 1"] {
        query(&db, script).expect_err(script);
    }
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n";
    assert_eq!(query(&db, endless).unwrap_err().to_string(), "it takes more than 200ms");
    let long = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9999) SELECT count(*) FROM n";
    assert_eq!(run(&db.view().unwrap(), long).unwrap(), "9999", "the next reader has no limit");
}

#[test]
fn the_wal_stays_short_and_its_space_is_given_back_after_a_long_reader() {
    let (dir, mut db) = new::<Old>(1);
    let write_16_mib = |db: &mut Sqlite<Old>| {
        for _ in 0..16 {
            apply(db, "INSERT INTO stamped VALUES (zeroblob(1 << 20), 0)").unwrap();
        }
    };
    write_16_mib(&mut db);
    assert!(wal_bytes(&dir) <= wal::KEPT_BYTES);
    let view = db.view().unwrap();
    write_16_mib(&mut db);
    db.sync().unwrap();
    assert!(wal_bytes(&dir) > wal::KEPT_BYTES);
    drop(view);
    db.sync().unwrap();
    assert_eq!(wal_bytes(&dir), 0);
}

mod full {
    use super::*;

    #[test]
    fn idle_databases_share_a_limited_number_of_connections() {
        let mut all: Vec<_> = (0..*IDLE_LIMIT + 20).map(|_| new::<Old>(1)).collect();
        // A database has a WAL for as long as its writer is open.
        assert!(all.iter().filter(|(dir, _)| wal_bytes(dir) > 0).count() <= *IDLE_LIMIT);
        let (dir, first) = &mut all[0];
        assert_eq!(wal_bytes(dir), 0);
        first.sync().unwrap();
        assert_eq!(query(first, "SELECT count(*) FROM t").unwrap(), "0");
        apply(first, "INSERT INTO t (v) VALUES (1)").unwrap();
        assert_eq!(query(first, "SELECT count(*) FROM t").unwrap(), "1");
    }
}
