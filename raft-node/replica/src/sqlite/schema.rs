//! The layer's tables, and the application's migrations. The file lies on disks, so a change needs a new [`FORMAT`].
//!
//! ```text
//! header           the application id "Raft"; the format as `user_version`
//! raft_migrations  the text of each migration that has run, from version 1 on
//! raft_records     the library's records, each under its key plus 1; row 0 means nothing
//! ```

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OptionalExtension as _};

use super::error::Error;
use super::guard::Guarded;
use crate::application::disk::Record;

const APPLICATION_ID: i32 = i32::from_be_bytes(*b"Raft");
const FORMAT: i32 = 1;

const TABLES: &str = "
    CREATE TABLE raft_migrations (version INTEGER PRIMARY KEY, sql TEXT NOT NULL);
    CREATE TABLE raft_records (key INTEGER PRIMARY KEY, record BLOB NOT NULL);";

/// Pairs of words in a schema that would let one command fail the transaction of a whole batch.
const FORBIDDEN_CLAUSES: [([&str; 2], &str); 4] = [
    (["INITIALLY", "DEFERRED"], "a deferred foreign key"),
    (["CONFLICT", "ROLLBACK"], "`ON CONFLICT ROLLBACK`"),
    (["RAISE", "ROLLBACK"], "`RAISE(ROLLBACK)`"),
    (["OR", "ROLLBACK"], "`OR ROLLBACK`"),
];

/// How many of the [migrations](super::SqlApp::MIGRATIONS) have run on the database. That is fewer than the program has during
/// a rolling upgrade, and while a node replays the log from before one.
///
/// # Errors
/// The database cannot be read.
pub fn schema_version(db: &Connection) -> rusqlite::Result<u32> {
    db.prepare_cached("SELECT coalesce(max(version), 0) FROM raft_migrations")?.query_one([], |row| row.get(0))
}

/// Gives an empty database the layer's tables.
pub(super) fn create_if_empty(db: &Connection) -> rusqlite::Result<()> {
    if db.prepare("SELECT 1 FROM sqlite_schema")?.exists([])? {
        return Ok(());
    }
    db.execute_batch(&format!(
        "PRAGMA page_size = 4096; PRAGMA journal_mode = WAL;
        BEGIN; PRAGMA application_id = {APPLICATION_ID}; PRAGMA user_version = {FORMAT}; {TABLES} COMMIT"
    ))
}

/// Returns the version of a database, unless the program with these `migrations` must not use it.
pub(super) fn check(db: &Connection, migrations: &[&str]) -> Result<u32, Error> {
    let header = |name| db.pragma_query_value(None::<&str>, name, |row| row.get::<_, i32>(0));
    if header("application_id")? != APPLICATION_ID || header("user_version")? != FORMAT {
        return Err(Error::Foreign);
    }
    let found = schema_version(db)?;
    let own = migrations.len() as u32;
    if found > own {
        return Err(Error::NewerSchema { found, own });
    }
    let mut has_run = db.prepare("SELECT 1 FROM raft_migrations WHERE version = ? AND sql = ?")?;
    for (version, sql) in (1..=found).zip(migrations) {
        if !has_run.exists((version, sql))? {
            return Err(Error::Edited(version));
        }
    }
    Ok(found)
}

/// Runs those of the `migrations` that the database lacks, within the writer's transaction.
pub(super) fn migrate(writer: &Guarded, migrations: &[&str]) -> Result<(), Error> {
    let done = schema_version(&writer.db)?;
    // Otherwise, to rebuild a table would delete the rows that refer to it. The pragma has no effect within a transaction.
    writer.db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
    for (version, sql) in (1..).zip(migrations).skip(done as usize) {
        migrate_once(writer, version, sql).map_err(|source| Error::Migration { version, source: source.into() })?;
    }
    writer.db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, true)?;
    Ok(())
}

fn migrate_once(writer: &Guarded, version: u32, sql: &str) -> Result<(), Error> {
    let db = &writer.db;
    reset_counters(writer)?;
    writer.lend(|db| db.execute_batch(sql))?;
    if let Some(table) = db.query_row("PRAGMA foreign_key_check", [], |row| row.get(0)).optional()? {
        return Err(Error::ForeignKey(table));
    }
    let schema: String =
        db.query_one("SELECT upper(group_concat(sql, char(10) || ';')) FROM sqlite_schema", [], |row| row.get(0))?;
    let schema = without_comments_and_quotes(&schema);
    let words: Vec<_> =
        schema.split(|c: char| c.is_whitespace() || "(),;".contains(c)).filter(|word| !word.is_empty()).collect();
    if let Some((_, what)) =
        FORBIDDEN_CLAUSES.iter().find(|(clause, _)| words.array_windows().any(|pair| pair == clause))
    {
        return Err(Error::Forbidden(what));
    }
    db.execute("INSERT INTO raft_migrations VALUES (?, ?)", (version, sql))?;
    Ok(())
}

/// Replaces each comment by a space, and each string and quoted name by a placeholder.
fn without_comments_and_quotes(mut sql: &str) -> String {
    const SPANS: [(&str, &str, &str); 6] = [
        ("--", "\n", " "),
        ("/*", "*/", " "),
        ("'", "'", " ? "),
        ("\"", "\"", " ? "),
        ("`", "`", " ? "),
        ("[", "]", " ? "),
    ];
    let mut code = String::new();
    while let Some(first) = sql.chars().next() {
        if let Some((open, close, replacement)) = SPANS.iter().find(|(open, ..)| sql.starts_with(open)) {
            sql = sql[open.len()..].split_once(close).map_or("", |(_, rest)| rest);
            code.push_str(replacement);
        } else {
            sql = &sql[first.len_utf8()..];
            code.push(first);
        }
    }
    code
}

/// Sets `last_insert_rowid()` to 0 and `changes()` to 1, so that they tell the application nothing of what the connection has
/// done before.
pub(super) fn reset_counters(writer: &Guarded) -> rusqlite::Result<()> {
    if writer.db.last_insert_rowid() == 0 && writer.db.changes() == 1 {
        return Ok(());
    }
    writer.run("REPLACE INTO raft_records VALUES (0, x'') -- raft")
}

pub(super) fn store_records(db: &Connection, records: &[Record]) -> rusqlite::Result<()> {
    let mut replace = db.prepare_cached("REPLACE INTO raft_records VALUES (? + 1, ?) -- raft")?;
    records.iter().try_for_each(|(key, record)| replace.execute((key, record)).map(drop))
}

pub(super) fn records(db: &Connection) -> rusqlite::Result<Vec<Record>> {
    db.prepare("SELECT key - 1, record FROM raft_records WHERE key > 0")?.query_map([], |row| row.try_into())?.collect()
}
